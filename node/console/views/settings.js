// The dialogs that create and alter a keyspace, and the editor of settings that they share with queues.

/** @import {Keyspace} from "../types.js" */
import { address, go } from "../address.js";
import { Problem, pathOf, request } from "../api.js";
import { KINDS } from "../catalog.js";
import { box, h } from "../dom.js";
import { ask, field, note, select } from "../widgets.js";

/** @type {Record<string, Record<string, number>>} */
const UNITS = {
  time: { d: 86_400_000, h: 3_600_000, m: 60_000, s: 1000, ms: 1 },
  size: { GiB: 2 ** 30, MiB: 2 ** 20, KiB: 2 ** 10, B: 1 },
  count: { "": 1 },
};

/** The name, the label, the units or the choices, and what an empty field means. @typedef {[string, string, string | string[], string]} Setting */
/** @type {Setting[]} */
const FIXED = [
  ["replication", "Replicas", "count", "default"],
  ["partitions", "Partitions", "count", "default"],
  ["key_separator", "Key separator", ["#", "/", ":"], "none"],
];
/** @type {Setting[]} */
const ALTERABLE = [
  ["write_level", "Write level", ["one", "quorum", "all"], "default"],
  ["read_level", "Read level", ["one", "quorum", "all"], "default"],
  ["durability", "Durability", ["sync", "interval"], "default"],
  ["history_versions_max", "Versions kept", "count", "all"],
  ["history_age_ms_max", "History kept", "time", "forever"],
  ["ttl_ms", "Time to live", "time", "forever"],
  ["log_age_ms", "Log kept", "time", "as nodes choose"],
  ["log_bytes", "Log size per partition", "size", "any"],
];

/** @param {Setting} setting @param {string} text */
function parse([name, label, units], text) {
  if (!text || Array.isArray(units)) return text || null;
  if (text === "forever" && units === "time") return name === "log_age_ms" ? text : null;
  const [, digits, unit] = /^(\d+) ?(\w*)$/.exec(text) ?? [];
  const value = Number(digits) * UNITS[units][unit];
  if (!Number.isSafeInteger(value)) throw new Error(`${label}: expected a whole number, such as ${Object.keys(UNITS[units]).map((it) => `3${it}`).join(", ")}.`);
  return value;
}

/** @param {Setting} setting @param {string | number} value */
function control([, , units, placeholder], value) {
  if (Array.isArray(units)) return select([...new Set([String(value), ...units])], String(value), placeholder);
  const exact = typeof value === "number" && Object.entries(UNITS[units]).find(([, factor]) => value % factor === 0);
  return h("input", { placeholder, value: exact ? `${Number(value) / exact[1]}${exact[0]}` : String(value) });
}

/** The fields, and a function that returns the settings that were changed in them. @param {Setting[]} settings @param {object} current */
export function editor(settings, current) {
  const controls = settings.map((it) => control(it, Reflect.get(current, it[0]) ?? ""));
  const before = controls.map((it) => it.value);
  const changed = () => Object.fromEntries(settings.flatMap((it, at) => (controls[at].value === before[at] ? [] : [[it[0], parse(it, controls[at].value.trim())]])));
  return { fields: box("fields", ...settings.map(([, label], at) => field(label, controls[at]))), changed };
}

export function askCreate() {
  const [name, kind] = [h("input", { required: true }), select(Object.keys(KINDS), "Ordinary keyspace")];
  const { fields, changed } = editor([...FIXED, ...ALTERABLE], {});
  const create = async () => {
    const body = JSON.stringify({ ...KINDS[kind.value], ...changed() });
    await request(pathOf("keyspaces", name.value), {}, { method: "PUT", body, headers: { "if-none-match": "*" } }).catch((error) => {
      throw error instanceof Problem && error.status === 412 ? new Error("A keyspace of this name exists.") : error;
    });
    go(address("keyspace", { name: name.value }));
  };
  ask("Create the keyspace", create, box("fields", field("Name", name), field("Kind", kind)), fields, note("Write times as 30m, 7d or forever, and sizes as 10GiB."));
}

/** @param {Keyspace} keyspace */
export function askAlter({ path, settings, isProtected }) {
  const { fields, changed } = editor(ALTERABLE, settings);
  const protection = select(["no", "yes"], isProtected ? "yes" : "no");
  fields.append(field("Protected from drops", protection));
  const alter = async () => {
    await request(path, {}, { method: "PUT", body: JSON.stringify(changed()), headers: { "if-match": "*" } });
    if (isProtected !== (protection.value === "yes")) await request(`${path}/protection`, {}, { method: isProtected ? "DELETE" : "PUT" });
    go();
  };
  ask("Save the settings", alter, fields, note("Write times as 30m, 7d or forever, and sizes as 10GiB. Keeping less deletes the rest for good."));
}
