// What kind each keyspace is, and what the user may do with it.

/** @import {Catalog, Keyspace, Settings} from "./types.js" */
import { get, pathOf } from "./api.js";

/** The settings that make each kind. A later one is a special case of those before it. @type {Record<string, Partial<Settings>>} */
export const KINDS = {
  "Ordinary keyspace": {},
  "Ordered keyspace": { ordered: true },
  "Conditional-only keyspace": { conditional_only: true },
  Topic: { topic: true },
  "Topic without a key index": { topic: true, key_index: false },
  "Compacted topic": { topic: true, compacted: true },
};

/** @param {Settings} settings */
export const kindOf = (settings) =>
  String(Object.keys(KINDS).findLast((kind) => Object.entries(KINDS[kind]).every(([name, value]) => Reflect.get(settings, name) === value)));

/** @param {string} name @returns {Promise<Keyspace>} */
export async function describe(name) {
  const path = pathOf("keyspaces", name);
  /** @type {[Settings, Catalog]} */
  const [settings, catalog] = await Promise.all([get(path), get("catalog")]);
  const entry = catalog.keyspaces.find((it) => it.name === name && it.stage === "live");
  const may = (/** @type {string} */ right) => entry?.rights.includes(right) ?? false;
  return { name, path, settings, hasKeys: settings.key_index !== false, isProtected: entry?.protected ?? false, mayWrite: may("write"), isAdmin: may("admin") };
}
