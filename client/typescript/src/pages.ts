// Reads scans, histories and queries page by page.

import type { RequestOptions } from "./call.js";
import type { Cluster } from "./cluster.js";
import { type Key, type Query, checkOptions, checkedKey, segment, toJson } from "./encoding.js";
import { Refused, Unavailable } from "./errors.js";
import { Decimal, stringify } from "./numbers.js";
import type { HistoryOptions, PageOptions, QueryOptions, Scalar, ScanOptions } from "./options.js";
import { type Fields, type Index, type Page, Row } from "./rows.js";
import { takeConditions } from "./selection.js";

/** How long a query spends after its timeout on finding the cause. */
const DIAGNOSIS_MS = 500;

export interface Listing {
  path: string;
  query: Query;
  options: PageOptions;
  /** The fields that all rows have, and that the node therefore leaves out. */
  shared?: Partial<Fields>;
  index?: string;
  /** The query to send instead, if the node refuses this one and the index turns out to have only one field. */
  forOneField?: Query;
}

function scalar(value?: Scalar): string | undefined {
  if (value === undefined) return undefined;
  const json = stringify(value);
  // A node would take an object or an array for its JSON text.
  if (/^[[{]/.test(json)) throw new TypeError("expected a string, a number or a boolean as a bound");
  return json;
}

export function history(key: Key, { after, since, until, fromRevision, descending, level, ...options }: HistoryOptions = {}): Listing {
  const query = { key: checkedKey(key), after, from: since, to: until, from_revision: fromRevision, reverse: descending, level };
  return { path: "history", query, options, shared: { key: toJson(key) } };
}

export function scan(prefix: Key, { gte, lt, at, descending, level, ...others }: ScanOptions = {}): Listing {
  const { where, rest: options } = takeConditions(others);
  return { path: "keys", query: { prefix: checkedKey(prefix), from: gte, before: lt, at, descending, level, where }, options };
}

const isBounds = (wanted: unknown): wanted is QueryOptions =>
  typeof wanted === "object" && wanted !== null && ![Array, Date, Decimal].some((kind) => wanted instanceof kind);

const isScalar = (value: unknown): boolean => value instanceof Decimal || (value !== undefined && typeof value !== "object");
const bounds = ({ gte, gt, lte, lt }: QueryOptions): Query => ({ from: scalar(gte), after: scalar(gt), to: scalar(lte), before: scalar(lt) });

/** Encodes the values to look for. One that is missing or is an object by mistake must not select everything. */
function valuesOf(wanted: QueryOptions["equalTo"]): string[] {
  const values = [wanted].flat();
  if (values.length === 0 || !values.every(isScalar)) throw new TypeError("expected a value to look for: a string, a number or a boolean");
  return values.map((value) => String(scalar(value)));
}

export function query(index: string, wanted: Scalar | readonly Scalar[] | QueryOptions, more?: QueryOptions): Listing {
  // Options follow a value, so an empty object before them was meant as one.
  const isValue = !isBounds(wanted) || (more !== undefined && Object.keys(wanted).length === 0);
  const all: QueryOptions = isValue ? { ...more } : { ...wanted, ...more };
  if (isValue && "equalTo" in all) throw new TypeError("expected either a value or equalTo");
  const { equalTo, gte, gt, lte, lt, descending, wait, ...others } = all;
  const { where, rest: options } = takeConditions(others);
  const value = isValue ? valuesOf(wanted as Scalar) : "equalTo" in all ? valuesOf(equalTo) : undefined;
  const listing: Listing = { path: `indexes/${segment(index)}/keys`, query: { value, ...bounds(all), descending, wait, where }, options, index };
  // In an index of one field, a single value is the range from itself to itself, and a bound replaces one end of that.
  if (isScalar(wanted) && [gte, gt, lte, lt].some((bound) => bound !== undefined)) {
    listing.forOneField = { ...bounds({ gte: wanted as Scalar, lte: wanted as Scalar, ...more }), descending, wait, where };
  }
  return listing;
}

async function hasOneField(cluster: Cluster, keyspace: string, { index = "", options: { timeout, signal } }: Listing): Promise<boolean> {
  const { fields } = await cluster.json<Index>({ path: `${keyspace}/indexes/${segment(index)}`, timeout, signal });
  return !fields || fields.length === 1;
}

/** A node says nothing while a query waits for its index, so this asks whether the index was the cause. */
async function explain(cluster: Cluster, keyspace: string, { index, query }: Listing, error: unknown, { signal }: RequestOptions): Promise<unknown> {
  if (!index || !(error instanceof Unavailable && ["NoAnswer", "Busy"].includes(error.code ?? ""))) return error;
  const answer = await cluster.requestNow({ path: `${keyspace}/indexes/${segment(index)}`, timeout: DIAGNOSIS_MS, signal }).catch(() => {});
  if (!answer) return error;
  const { ready, lag }: Index = JSON.parse(answer.text);
  if (!ready) return new Unavailable(`the index "${index}" is still being built`, "IndexBuilding");
  return lag && query.wait !== false ? new Unavailable(`the index "${index}" is behind: try again, or do not wait`, "IndexBehind") : error;
}

/** A page as a node sends it. */
interface Answer {
  keys?: Fields[];
  versions?: Fields[];
  count?: number;
  cursor: string | null;
  note?: string;
}

async function ask(cluster: Cluster, keyspace: string, listing: Listing, more: Query): Promise<Answer> {
  const { pageSize, timeout, signal, ...rest } = listing.options;
  checkOptions(rest, "cursor");
  try {
    return await cluster.json<Answer>({ path: `${keyspace}/${listing.path}`, query: { ...listing.query, limit: pageSize, ...more }, answer: "slow", timeout, signal });
  } catch (error) {
    if (!(error instanceof Refused && listing.forOneField && (await hasOneField(cluster, keyspace, listing)))) throw await explain(cluster, keyspace, listing, error, { signal });
    // Later pages of this listing need not be refused first.
    listing.query = listing.forOneField;
    listing.forOneField = undefined;
    return ask(cluster, keyspace, listing, more);
  }
}

/** Reads the first page from `cursor` on that has rows, or else the last one. */
export async function page(cluster: Cluster, keyspace: string, listing: Listing, cursor = listing.options.cursor): Promise<Page> {
  for (;;) {
    const answer = await ask(cluster, keyspace, listing, { cursor: cursor ?? undefined });
    if (answer.note) cluster.warn(`index "${listing.index}": ${answer.note}`);
    const rows = (answer.keys ?? answer.versions ?? []).map((row) => new Row(Object.assign(row, listing.shared)));
    cursor = answer.cursor ?? undefined;
    if (rows.length > 0 || cursor === undefined) return { rows, cursor };
  }
}

export async function count(cluster: Cluster, keyspace: string, listing: Listing): Promise<number> {
  let total = 0;
  let cursor = listing.options.cursor;
  do {
    const answer = await ask(cluster, keyspace, listing, { count: true, cursor });
    total += answer.count ?? 0;
    cursor = answer.cursor ?? undefined;
  } while (cursor !== undefined);
  return total;
}

export async function* rows(cluster: Cluster, keyspace: string, listing: Listing): AsyncGenerator<Row> {
  let cursor = listing.options.cursor;
  do {
    const next = await page(cluster, keyspace, listing, cursor);
    for (const row of next.rows) yield row;
    cursor = next.cursor;
  } while (cursor !== undefined);
}
