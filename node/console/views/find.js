// The records of a keyspace: by a prefix, a text or an index, on the page or as a file.

/** @import {Search} from "../search.js" */
/** @import {Keyspace} from "../types.js" */
import { address, go, keyAddress } from "../address.js";
import { get } from "../api.js";
import { show } from "../bytes.js";
import { box, fill, h } from "../dom.js";
import { count, time } from "../format.js";
import { find } from "../search.js";
import { card, data, field, form, link, loaded, note, notice, select, table } from "../widgets.js";

const SHOWN = { wanted: 15, most: 10_000 };
const DOWNLOADED = { wanted: Infinity, most: 100_000 };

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

/** @param {Keyspace} keyspace @param {Search} search @param {string | null} from @param {AbortSignal} signal */
async function results(keyspace, search, from, signal) {
  const { name } = keyspace;
  const { rows, cursor, read, hasGap } = await find(keyspace, search, { cursor: from, ...SHOWN }, signal);
  const cells = rows.map((it) => [link(keyAddress(name, it.key), data(show(it.key))), data(show(it.payload)), time(it.stamp)]);
  const next = cursor && link(address("keyspace", { name, ...search, cursor }), rows.length < read ? "Search further" : "Next page");
  return [
    hasGap && gap(),
    table(["Key", "Value", "Written"], cells, cursor ? "Nothing so far." : "No keys here."),
    box("row middle", download(keyspace, search, signal), rows.length < read && note(`Searched ${count(read, "record")}.`), next),
  ];
}

/** @param {Keyspace} keyspace @param {URLSearchParams} query @param {AbortSignal} signal */
export function records(keyspace, query, signal) {
  const [prefix, text, from, to] = ["prefix", "text", "from", "to"].map((name) => h("input", { type: "search", value: query.get(name) ?? "", size: 14 }));
  const chosen = query.get("index") ?? "";
  let index = select([chosen], chosen);
  const byIndex = box("row");
  // The other searches work without this list.
  get(`${keyspace.path}/indexes`).then((/** @type {{indexes: {name: string}[]}} */ { indexes }) => {
    index = select(["", ...indexes.map((it) => it.name)], chosen, "none");
    index.onchange = () => (from.disabled = to.disabled = !index.value);
    from.disabled = to.disabled = !index.value;
    if (indexes.length) fill(byIndex, field("Index", index), field("Equals, or from", from), field("Up to", to));
  }, () => fill(byIndex, note("The indexes could not be listed.")));
  const search = () => ({ prefix: prefix.value, text: text.value, index: index.value, from: from.value, to: to.value });
  const submit = () => go(address("keyspace", { name: keyspace.name, ...search() }));
  return card(
    keyspace.hasKeys ? "Keys" : "Records",
    form("row", submit, field("Prefix", prefix), field("Contains", text), byIndex, h("button", {}, "Search")),
    loaded(() => results(keyspace, search(), query.get("cursor"), signal)),
  );
}
