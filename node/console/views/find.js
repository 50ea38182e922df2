// The records of a keyspace: by a prefix, a text or an index, on the page or as a file.

/** @import {Search} from "../search.js" */
/** @import {Index, Keyspace} from "../types.js" */
import { address, go } from "../address.js";
import { visible } from "../bytes.js";
import { box, fill, h } from "../dom.js";
import { count } from "../format.js";
import { pathOfField } from "../json.js";
import { find } from "../search.js";
import { card, field, form, link, loaded, note, notice, select } from "../widgets.js";
import { listIndexes } from "./indexes.js";
import { recordTable } from "./records.js";

const SHOWN = { wanted: 15, most: 10_000 };
const DOWNLOADED = { wanted: Infinity, most: 100_000 };
/** The names in an address for the values of an index's fields. */
const VALUES = ["value", "value2", "value3", "value4"];

const gap = () => notice("warn", "Records are missing", "The log has dropped some that were not read yet.");

/** Each press saves the next part. @param {Keyspace} keyspace @param {Search} search @param {AbortSignal} signal */
function download(keyspace, search, signal) {
  const [press, told] = [h("button", {}, "Download"), box("stack")];
  let cursor = /** @type {string | null} */ (null);
  const save = async () => {
    fill(told, note("Reading…"));
    const found = await find(keyspace, search, { cursor, ...DOWNLOADED }, signal).finally(() => fill(told));
    if (signal.aborted) return;
    const href = URL.createObjectURL(new Blob(found.rows.map((it) => `${JSON.stringify(it)}\n`), { type: "application/x-ndjson" }));
    h("a", { href, download: `${keyspace.name}.jsonl` }).click();
    URL.revokeObjectURL(href);
    cursor = found.cursor;
    press.textContent = cursor ? "Download the next part" : "Download";
    fill(told, note(`Saved ${count(found.rows.length, "record")}. ${cursor ? "There may be more." : "There are no more."}`), found.hasGap && gap());
  };
  return form("row middle", save, press, told);
}

/** @param {string} name @param {Search} search */
function searchAddress(name, { values, ...rest }, cursor = "") {
  return address("keyspace", { name, ...rest, ...Object.fromEntries(values.map((value, at) => [VALUES[at], value])), cursor });
}

/** @param {URLSearchParams} query @returns {Search} */
function searchOf(query) {
  const [prefix, text, index, from, to, descending] = ["prefix", "text", "index", "from", "to", "descending"].map((name) => query.get(name) ?? "");
  return { prefix, text, index, values: VALUES.flatMap((name) => query.get(name) || []), from, to, descending };
}

/** @param {Keyspace} keyspace @param {Search} search @param {Promise<Index[]>} indexes @param {string | null} from @param {AbortSignal} signal */
async function results(keyspace, search, indexes, from, signal) {
  const { name } = keyspace;
  const { rows, cursor, read, hasGap, note: mismatch } = await find(keyspace, search, { cursor: from, ...SHOWN }, signal);
  const index = search.index ? (await indexes.catch(() => [])).find((it) => it.name === search.index) : undefined;
  const searched = { fields: index?.fields.map(pathOfField) ?? [], text: search.text };
  const next = cursor && link(searchAddress(name, search, cursor), rows.length < read ? "Search further" : "Next page");
  return [
    hasGap && gap(),
    mismatch && notice("warn", "The index may not fit the query", mismatch),
    ...recordTable(name, rows, searched, cursor ? "Nothing so far." : "No keys here."),
    box("row middle", download(keyspace, search, signal), rows.length < read && note(`Searched ${count(read, "record")}.`), next),
  ];
}

/** @param {string} value */
const input = (value = "") => h("input", { type: "search", value, size: 12 });

/** The inputs of a query: a value for each of the first fields, and a range of the next one. @param {Index[]} indexes @param {Search} search */
function queryInputs(indexes, search) {
  const index = select(["", ...indexes.map((it) => it.name)], search.index, "none");
  const values = VALUES.map((_, at) => input(search.values[at]));
  const from = input(search.from);
  const to = input(search.to);
  const order = select(["ascending", "descending"], search.descending ? "descending" : "ascending");
  const fields = () => indexes.find((it) => it.name === index.value)?.fields ?? [];
  const fixed = () => [...values.slice(0, fields().length).map((it) => it.value), ""].findIndex((value) => !value);
  const controls = box("row");
  const enable = () => {
    values.forEach((it, at) => (it.disabled = at > fixed()));
    from.disabled = to.disabled = fixed() === fields().length;
  };
  const show = () => {
    const equal = fields().map((name, at) => field(`${visible(name)} equals`, values[at]));
    fill(controls, ...(index.value ? [...equal, field(equal.length > 1 ? "Next field from" : "From", from), field("Up to", to), field("Order", order)] : []));
    enable();
  };
  index.onchange = () => {
    for (const it of [...values, from, to]) it.value = "";
    show();
  };
  controls.oninput = enable;
  show();
  const read = () => ({
    index: index.value,
    values: values.slice(0, fixed()).map((it) => it.value),
    from: from.disabled ? "" : from.value,
    to: to.disabled ? "" : to.value,
    descending: index.value && order.value === "descending" ? "true" : "",
  });
  return { elements: [field("Index", index), controls], read };
}

/** @param {Keyspace} keyspace @param {URLSearchParams} query @param {AbortSignal} signal */
export function records(keyspace, query, signal) {
  const search = searchOf(query);
  const prefix = input(search.prefix);
  const text = input(search.text);
  const byIndex = box("row");
  let readQuery = () => ({});
  const indexes = listIndexes(keyspace);
  // The other searches work without this list.
  indexes.then(
    (all) => {
      const { elements, read } = queryInputs(all, search);
      readQuery = read;
      if (all.length) fill(byIndex, ...elements);
    },
    () => fill(byIndex, note("The indexes could not be listed.")),
  );
  const submit = () => go(searchAddress(keyspace.name, { ...search, prefix: prefix.value, text: text.value, ...readQuery() }));
  return card(
    keyspace.hasKeys ? "Keys" : "Records",
    form("row", submit, field("Prefix", prefix), field("Contains", text), byIndex, h("button", {}, "Search")),
    loaded(() => results(keyspace, search, indexes, query.get("cursor"), signal)),
  );
}
