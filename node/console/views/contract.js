// What a keyspace promises, and to whom: its owner, its schema, and the groups, queues and indexes that read it.

/** @import {Child} from "../dom.js" */
/** @import {Contract, GroupSummary, Keyspace, QueueName, SchemaField} from "../types.js" */
import { address } from "../address.js";
import { Problem, get } from "../api.js";
import { pretty, show, visible } from "../bytes.js";
import { box, h } from "../dom.js";
import { count, number, shortTime } from "../format.js";
import { badge, card, data, link, loaded, note, table } from "../widgets.js";
import { listIndexes, mayHaveIndexes } from "./indexes.js";

/** So many readers of each kind are named. */
const READERS_MAX = 20;
/** A longer list of fields begins folded, because it would push the keys far down the page. */
const OPEN_FIELDS_MAX = 30;

/** @param {string} name @param {Child[]} value */
const entry = (name, ...value) => box("", h("dt", {}, name), h("dd", {}, ...value));
/** @param {string} text */
const muted = (text) => h("span", { className: "muted" }, text);

/** @param {Keyspace} keyspace */
async function groupLinks({ name }) {
  /** @type {{groups: GroupSummary[]}} */
  const { groups } = await get("groups");
  const readers = groups.filter((it) => it.keyspaces.some(({ keyspace }) => keyspace === name));
  return readers.map((it) => link(address("group", { name: it.group }), show(it.group)));
}

/** @param {Keyspace} keyspace */
async function queueLinks({ name, path }) {
  /** @type {{queues: QueueName[]}} */
  const { queues } = await get(`${path}/queues`);
  return queues.map((it) => link(address("queue", { keyspace: name, name: it.queue }), show(it.queue)));
}

/** @param {Keyspace} keyspace */
async function indexLinks(keyspace) {
  const indexes = await listIndexes(keyspace);
  return indexes.map((it) => link(address("keyspace", { name: keyspace.name, index: it.name }), it.name));
}

/** Each kind is filled in by itself, so that a list which is slow or forbidden does not hide the others. @param {string} kind @param {Promise<Node[]>} links */
function readers(kind, links) {
  const list = h("span", {}, muted("Loading…"));
  /** @param {Node[]} all */
  const named = (all) => {
    const shown = all.slice(0, READERS_MAX).flatMap((it, at) => (at ? [", ", it] : [it]));
    const others = all.length > READERS_MAX ? [` and ${number(all.length - READERS_MAX)} more`] : [];
    list.replaceChildren(...(all.length ? [...shown, ...others] : [muted("none")]));
  };
  /** @param {Error} error */
  const failed = (error) => {
    const text = error instanceof Problem && error.status === 403 ? "not allowed" : "unknown";
    list.replaceChildren(Object.assign(badge(text, "warn"), { title: error.message }));
  };
  links.then(named, failed);
  return entry(kind, list);
}

/** @param {SchemaField} field */
function fieldRow({ name, type, required, nullable, description }) {
  return [
    Object.assign(data(show(name, Infinity)), { title: visible(name) }),
    visible(type) + (nullable && type !== "any" ? " or null" : ""),
    required ? "required" : muted("optional"),
    description && h("span", { className: "prose" }, visible(description)),
  ];
}

/** @param {Contract} contract */
function versionOf({ version, schema, versions }) {
  const current = versions.find((it) => it.version === version);
  if (!current) return [muted("none")];
  const since = h("p", { className: "muted" }, `since ${shortTime(current.created)}`);
  if (schema === null) return [`removed in version ${version}`, since];
  return [`version ${version} `, current.forced && badge("forced", "warn"), since];
}

/** @param {Keyspace} keyspace @param {Contract} contract */
function schemaParts({ name, isAdmin }, { schema, fields }) {
  if (schema === null) return [isAdmin && note("It takes any value. ", h("code", {}, `starling schema infer ${name}`), " proposes a schema from those that it has.")];
  const list = box("stack described", table(["Field", "Type", "Presence", "Description"], fields.map(fieldRow)));
  return [
    fields.length > 0 && h("details", { open: fields.length <= OPEN_FIELDS_MAX }, h("summary", {}, count(fields.length, "field")), list),
    h("details", { open: !fields.length }, h("summary", {}, "As JSON Schema"), box("stack", h("pre", {}, pretty(JSON.stringify(schema))))),
  ];
}

/** @param {Keyspace} keyspace */
export function contract(keyspace) {
  const load = async () => {
    /** @type {Contract} */
    const found = await get(`${keyspace.path}/schema`);
    const facts = [
      entry("Owner", found.owner === null ? muted("none") : visible(found.owner)),
      entry("Schema", ...versionOf(found)),
      readers("Read by groups", groupLinks(keyspace)),
      readers("Read by queues", queueLinks(keyspace)),
      mayHaveIndexes(keyspace) && readers("Read by indexes", indexLinks(keyspace)),
    ];
    return [h("dl", { className: "wide" }, ...facts), ...schemaParts(keyspace, found)];
  };
  return card("Owner, schema and readers", loaded(load));
}
