// A table of records. The fields of JSON values are its columns, and a row opens in place.

/** @import {Row} from "../types.js" */
import { keyAddress } from "../address.js";
import { pretty, show } from "../bytes.js";
import { h } from "../dom.js";
import { count, time } from "../format.js";
import { leaves, members, textAt } from "../json.js";
import { data, empty, link, note, opener, table } from "../widgets.js";
import { headerLines } from "./events.js";

const COLUMNS_MAX = 6;
const CELL_MAX = 60;

/** A string has no quotes, unless it would then pass for another type. @param {string | undefined} json */
function cell(json = "") {
  const text = json.startsWith('"') ? JSON.parse(json) : json;
  const isMistakable = json.startsWith('"') && /^(-?\d[\d.eE+-]*|true|false|null|)$/.test(text);
  return h("span", { className: json === "null" ? "muted" : "" }, show(isMistakable ? json : text, CELL_MAX));
}

/**
 * The paths of the columns: first the searched fields, then those that have the searched text, then the others.
 * @param {(Map<string, string> | null)[]} objects @param {string[][]} searched @param {string} text
 */
function columnsOf(objects, searched, text) {
  const all = objects.flatMap((object) => leaves(object).map((path) => ({ object, path })));
  const matching = text ? all.filter((it) => textAt(it.object, it.path)?.toLowerCase().includes(text.toLowerCase())) : [];
  const paths = [...searched, ...[...matching, ...all].map((it) => it.path)];
  return [...new Map(paths.map((path) => [JSON.stringify(path), path])).values()];
}

/** @param {string} keyspace @param {Row[]} records @param {{fields: string[][], text: string}} searched @param {string} none */
export function recordTable(keyspace, records, searched, none) {
  if (!records.length) return [empty(none)];
  const objects = records.map((it) => members(it.payload));
  const repeatsKey = (/** @type {string[]} */ path) => records.every((it, at) => textAt(objects[at], path) === JSON.stringify(it.key));
  const all = columnsOf(objects, searched.fields, searched.text).filter((path) => !repeatsKey(path));
  const paths = all.slice(0, COLUMNS_MAX);
  const hasOthers = objects.some((it) => !it?.size);
  const hasNumbers = (/** @type {string[]} */ path) => objects.every((it) => /^(-?\d|null$|$)/.test(textAt(it, path) ?? ""));
  // A word joiner keeps a field's own `#` from being read as the mark for numbers.
  const names = paths.map((path) => (hasNumbers(path) ? "#" : "") + show(path.join("."), CELL_MAX).replace(/^#/, "\u2060#"));
  const rows = records.map((record, at) => [
    h("span", {}, opener(show(record.key, CELL_MAX), () => [h("pre", {}, pretty(record.payload)), ...headerLines(record)]), link(keyAddress(keyspace, record.key), data(show(record.key)))),
    ...paths.map((path) => cell(textAt(objects[at], path))),
    ...(hasOthers ? [!objects[at]?.size && data(show(record.payload))] : []),
    time(record.stamp),
  ]);
  const hidden = all.length - paths.length;
  return [table(["Key", ...names, ...(hasOthers ? ["Value"] : []), "Written"], rows), hidden > 0 && note(`Open a row to see ${count(hidden, "more field")}.`)];
}
