// Finds the records of a keyspace. Nodes do not search in values, so the page reads them, a bounded number at a time.

/** @import {Bytes, Keyspace, Row} from "./types.js" */
import { Problem, lines, request } from "./api.js";

/** @typedef {{prefix: string, text: string, index: string, values: string[], from: string, to: string, descending: string}} Search */
/** @typedef {{rows: Row[], cursor: string | null, size: number, hasGap?: boolean, note?: string}} Page */

const PAGE_MAX = 250;
/** Of all answers together, in characters. */
const SIZE_MAX = 32 << 20;
/** A page may be empty although more keys follow. */
const EMPTY_PAGES_MAX = 20;

/** @param {Bytes} bytes */
const textOf = (bytes) => (typeof bytes === "string" ? bytes : new TextDecoder().decode(Uint8Array.from(atob(bytes.base64), (it) => it.charCodeAt(0))));

/** @param {string} path @param {Search} search @param {string | null} cursor @param {number} limit @returns {AsyncGenerator<Page>} */
async function* keyPages(path, { prefix, index, values, from, to, descending }, cursor, limit) {
  const [below, query] = index ? [`indexes/${encodeURIComponent(index)}/keys`, { value: values, from, to, descending }] : ["keys", { prefix }];
  do {
    const text = await (await request(`${path}/${below}`, { ...query, cursor, limit: String(limit) })).text();
    const page = JSON.parse(text);
    cursor = page.cursor;
    yield { rows: page.keys, cursor, size: text.length, note: page.note };
  } while (cursor);
}

/** @param {string} path @param {string | null} from @param {AbortSignal} signal @returns {AsyncGenerator<Page>} */
async function* logPages(path, from, signal) {
  for await (const batch of lines(`${path}/changes`, { from, follow: "false", marks: "true" }, signal)) {
    for (const line of batch) {
      const { cursor, ...item } = JSON.parse(line);
      if (item.problem) throw new Problem(item.problem.status, item.problem.detail);
      yield { rows: item.key === undefined ? [] : [item], cursor: item.end ? null : cursor, size: line.length, hasGap: "gap" in item };
    }
  }
}

/**
 * Reads until it has `wanted` records, or has read `most`. With a `cursor` in the result, there may be more.
 * @param {Keyspace} keyspace @param {Search} search @param {{cursor: string | null, wanted: number, most: number}} extent @param {AbortSignal} signal
 */
export async function find({ path, hasKeys }, search, { cursor, wanted, most }, signal) {
  const [text, limit] = [search.text.toLowerCase(), search.text || (search.index && search.prefix) ? PAGE_MAX : Math.min(wanted, PAGE_MAX)];
  const found = { rows: /** @type {Row[]} */ ([]), cursor, read: 0, hasGap: false, note: "" };
  let [size, emptyPages] = [0, 0];
  for await (const page of hasKeys ? keyPages(path, search, cursor, limit) : logPages(path, cursor, signal)) {
    found.rows.push(...page.rows.filter((it) => textOf(it.key).startsWith(search.prefix) && (!text || textOf(it.payload).toLowerCase().includes(text))));
    found.cursor = page.cursor;
    found.read += page.rows.length;
    found.hasGap ||= page.hasGap ?? false;
    found.note ||= page.note ?? "";
    size += page.size;
    emptyPages += Number(!page.rows.length);
    if (found.rows.length >= wanted || found.read >= most || size >= SIZE_MAX || emptyPages >= EMPTY_PAGES_MAX || signal.aborted) break;
  }
  return found;
}
