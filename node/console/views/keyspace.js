// One keyspace: its contract, its keys, its settings, what each node keeps, and the load of its partitions.

/** @import {Hot, Keyspace, NodeUsage, Place, Settings, Usage, View} from "../types.js" */
import { address, go, keyAddress } from "../address.js";
import { get, pathOf, request } from "../api.js";
import { describe, kindOf } from "../catalog.js";
import { box, h } from "../dom.js";
import { duration, number, size } from "../format.js";
import { ask, askName, badge, bar, button, card, field, heading, link, live, loaded, notice, table, ttlInput } from "../widgets.js";
import { contract } from "./contract.js";
import { records } from "./find.js";
import { hotKeys, rateCells, total } from "./hot.js";
import { indexes, mayHaveIndexes } from "./indexes.js";
import { askAlter } from "./settings.js";

/** @param {Settings} it */
function logKept({ log_age_ms: age, log_bytes: bytes }) {
  const own = [typeof age === "number" && duration(age), bytes !== null && `${size(bytes)} per partition`];
  return own.filter(Boolean).join(" or ") || (age === "forever" ? age : "as nodes choose");
}

/** @param {Settings} it */
function settings(it) {
  const entries = Object.entries({
    Kind: kindOf(it),
    Replicas: String(it.replication),
    Partitions: String(it.partitions),
    "Write level": it.write_level,
    "Read level": it.read_level,
    Durability: it.durability,
    "Key separator": it.key_separator ?? "none",
    "Read-only": it.read_only ? "yes" : "no",
    "Versions kept": String(it.history_versions_max ?? "all"),
    "History kept": it.history_age_ms_max === null ? "forever" : duration(it.history_age_ms_max),
    "Time to live": it.ttl_ms === undefined ? "forever" : duration(it.ttl_ms),
    "Log kept": logKept(it),
  });
  return card("Settings", h("dl", {}, ...entries.map(([name, value]) => box("", h("dt", {}, name), h("dd", {}, value)))));
}

/** @param {string} name */
async function details(name) {
  const path = pathOf("keyspaces", name);
  /** @type {[Settings, {partitions: Place[]}, Hot, HTMLElement]} */
  const [own, { partitions }, hot, kept] = await Promise.all([get(path), get(`${path}/partitions`), get("hot", { keyspace: name, limit: "4096" }), retention(name)]);
  const rates = new Map(hot.partitions.map((it) => [it.partition, it]));
  const rows = partitions.map((it, at) => [number(at), it.replicas.join(", "), size(it.bytes), ...rateCells(rates.get(at)), bar(total(rates.get(at)), total(hot.partitions[0]))]);
  const load = card("Partitions", table(["Partition", "Nodes", "#Size", "#Reads/s", "#Writes/s", "Load"], rows));
  return [kept, box("columns", load, box("stack", settings(own), hotKeys(hot.keys.slice(0, 10))))];
}

/** @param {NodeUsage} it */
function bounds(it) {
  const all = [
    it.age_ms_max !== null && duration(it.age_ms_max),
    it.partition_bytes_max !== null && `${size(it.partition_bytes_max)} per partition`,
    it.node_bytes_max !== null && `${size(it.node_bytes_max)} of archives`,
  ];
  return all.filter(Boolean).join(" or ") || "any age and size";
}

/** @param {NodeUsage} it */
function state(it) {
  if (it.lacking_logs) return badge("Fetching records", "bad");
  return it.files_given_up ? badge("Shortened by a full disk", "warn") : badge("Whole", "good");
}

/** @param {string} name */
async function retention(name) {
  /** @type {Usage} */
  const { nodes, unreported, old_versions_percent: old } = await get(`${pathOf("keyspaces", name)}/usage`);
  const rows = [
    ...nodes.map((it) => [String(it.node), state(it), size(it.table_bytes), size(it.change_bytes + it.archive_bytes), it.oldest?.replace("T", " ") ?? "–", bounds(it)]),
    ...unreported.map((node) => [String(node), badge("No report", "warn"), "–", "–", "–", "–"]),
  ].sort(([one], [other]) => Number(one) - Number(other));
  const advice = "It was set before data format 4. To enforce it, set the log's age or size again.";
  const notices = nodes.some((it) => it.unenforced_bound) ? [notice("warn", "A bound is not enforced", advice)] : [];
  if (old) {
    const remedy = "If you do not need them, keep fewer: change the settings “Versions kept” or “History kept” (history_versions_max, history_age_ms_max).";
    notices.push(notice("warn", `Old versions take about ${old} % of the tables`, remedy));
  }
  return card("Retention", ...notices, table(["Node", "State", "#Tables", "#Log", "Oldest record", "Keeps"], rows));
}

/** @param {Keyspace} keyspace */
function actions(keyspace) {
  const { name, path, isAdmin, isProtected } = keyspace;
  const add = () => {
    const [key, value, ttl] = [h("input", { required: true }), h("textarea"), ttlInput()];
    const put = async () => {
      const headers = new Headers({ "if-none-match": "*" });
      if (ttl.value.trim()) headers.set("starling-ttl", ttl.value);
      await request(`${path}/keys`, { key: key.value }, { method: "PUT", body: new Blob([value.value]), headers });
      go(keyAddress(name, key.value));
    };
    ask("Add the key", put, field("Key", key), field("Value", value), field("Time to live", ttl));
  };
  const drop = () => request(path, {}, { method: "DELETE" }).then(() => go(address("keyspaces")));
  const askDrop = () => askName("Drop the keyspace", name, drop, h("p", {}, "This deletes all of its keys and their history. It can be brought back for a day."));
  return box(
    "row middle",
    badge(kindOf(keyspace.settings), "muted"),
    isProtected && badge("Protected", "good"),
    keyspace.mayWrite && keyspace.hasKeys && button("New key", add),
    isAdmin && button("Change settings", () => askAlter(keyspace)),
    isAdmin && !isProtected && name !== "default" && button("Drop keyspace", askDrop, "danger"),
  );
}

/** @type {View} */
export function keyspace(query, signal) {
  const name = query.get("name") ?? "";
  const load = async () => {
    const keyspace = await describe(name);
    return [
      actions(keyspace),
      !name.startsWith("_") && contract(keyspace),
      records(keyspace, query, signal),
      mayHaveIndexes(keyspace) && indexes(keyspace, signal),
      live(signal, () => details(name)),
    ];
  };
  return [heading(name, link(address("keyspaces"), "All keyspaces"), " · ", link(address("changes", { keyspace: name }), "Follow its changes")), loaded(load)];
}
