// The health of the nodes, their rates and latencies, and the hottest keys.

/** @import {Catalog, Finding, Health, Hot, NodeLoad, Process, Status, View} from "../types.js" */
import { address } from "../address.js";
import { get } from "../api.js";
import { chart } from "../chart.js";
import { box, h } from "../dom.js";
import { compact, duration, latency, size, sum } from "../format.js";
import { badge, card, colour, dotted, heading, link, live, notice, table, tiles } from "../widgets.js";
import { erasures } from "./erasures.js";
import { hotKeys } from "./hot.js";

/** @param {Finding} finding */
function advice({ serious, problem, advice }) {
  const parts = advice.split("`").map((part, at) => (at % 2 ? h("code", {}, part) : part));
  return notice(serious ? "bad" : "warn", problem[0].toUpperCase() + problem.slice(1), ...parts);
}

/** How long a node's syncs take, and when its first certificate expires. @param {Health | null} [health] */
function vitals(health) {
  if (!health) return ["–", "–"];
  const syncs = health.sync_pending_ms < 1000 ? latency(health.sync_mean_us) : `one for ${duration(health.sync_pending_ms)}`;
  return [syncs, health.certificates_until?.split("T")[0] ?? "–"];
}

/** @param {Status} status @param {Process[]} processes */
function nodes(status, processes) {
  const rows = status.topology.members.map(({ node, address, zone }) => {
    const report = status.nodes.find((it) => it.node === node);
    const name = dotted(`Node ${node}`, colour(node));
    if (!report) return [name, badge("Does not answer", "bad"), address, zone, "–", "–", "–", "–", "–", ...vitals()];
    const health = status.attention.some((it) => it.node === node) ? badge("Needs attention", "warn") : badge("Healthy", "good");
    const { table_bytes, wal_bytes, change_bytes, free_bytes } = report.storage;
    const process = processes.find((it) => it.node === node);
    const memory = [process?.memory_bytes, process?.memory_bytes_max].flatMap((it) => (it ? [size(it)] : [])).join(" of ") || "–";
    const release = `${report.version} ${report.release.commit?.slice(0, 8) ?? ""}`;
    return [name, health, address, zone, release, duration(report.uptime_ms), ...vitals(report.health), memory, size(table_bytes + wal_bytes + change_bytes), size(free_bytes)];
  });
  return card("Nodes", table(["Node", "Health", "Address", "Zone", "Release", "#Up", "#Syncs", "#Certified until", "#Memory", "#On disk", "#Free disk"], rows));
}

/** What each node does for transactions. Empty until the cluster has had one. @param {Status} status */
function transactions(status) {
  const counts = status.nodes.flatMap(({ node, health }) => (health ? [{ node, ...health.transactions }] : []));
  if (!counts.some((it) => it.running + it.waiting + it.committed + it.refused + it.resolved)) return [];
  const rows = counts.map((it) => [
    dotted(`Node ${it.node}`, colour(it.node)),
    compact(it.running),
    compact(it.waiting),
    it.waiting ? duration(it.longest_wait_ms) : "–",
    ...[it.committed, it.refused, it.resolved].map((count) => compact(count)),
  ]);
  return [card("Transactions", table(["Node", "#Running", "#Waiting for a lock", "#Longest wait", "#Done", "#Refused", "#Overdue"], rows), link(address("transaction"), "Find a transaction by its id"))];
}

/** A backup may have left out some keyspaces. @param {Catalog} catalog @returns {[string, string]} */
function lastBackup({ keyspaces }) {
  const ages = keyspaces.filter((it) => it.stage === "live").map((it) => it.backup_age_ms ?? Infinity);
  const last = Math.min(...ages);
  const covered = ages.filter((age) => age === last).length;
  return [covered < ages.length ? `Last backup, ${covered} of ${ages.length} keyspaces` : "Last backup", last < Infinity ? `${duration(last)} ago` : "None"];
}

/** @param {NodeLoad[]} loads @param {string} title @param {(load: NodeLoad) => (number | null)[]} values @param {(value: number) => string} format */
function byNode(loads, title, values, format) {
  const series = loads.map((load) => ({
    name: `Node ${load.node}`,
    colour: colour(load.node),
    points: values(load).map((value, at, all) => /** @type {[number, number | null]} */ ([(all.length - 1 - at) * load.interval_ms, value])),
  }));
  return card(title, chart(title, series, format));
}

/** @returns {Promise<Node[]>} */
async function overview() {
  /** @type {[Status, {nodes: NodeLoad[]}, Hot, {nodes: Process[]}, Catalog, Node | null]} */
  const [status, { nodes: loads }, hot, processes, catalog, erased] = await Promise.all([get("status"), get("load"), get("hot", { limit: "5" }), get("nodes"), get("catalog"), erasures()]);
  const now = (/** @type {(load: NodeLoad) => number[]} */ of) => compact(sum(loads.map((load) => of(load).at(-1) ?? 0)));
  return [
    ...status.attention.map(advice),
    tiles([
      ["Nodes up", `${status.nodes.length} of ${status.topology.members.length}`],
      ["Reads per second", now((load) => load.reads.per_second)],
      ["Writes per second", now((load) => load.writes.per_second)],
      ["Errors per second", now((load) => load.errors_per_second)],
      lastBackup(catalog),
    ]),
    nodes(status, processes.nodes),
    ...transactions(status),
    ...(erased ? [erased] : []),
    hotKeys(hot.keys),
    box(
      "columns",
      byNode(loads, "Reads per second", (load) => load.reads.per_second, compact),
      byNode(loads, "Writes per second", (load) => load.writes.per_second, compact),
      byNode(loads, "Read latency, 99th percentile", (load) => load.reads.p99_us, latency),
      byNode(loads, "Write latency, 99th percentile", (load) => load.writes.p99_us, latency),
    ),
  ];
}

/** @type {View} */
export const cluster = (_, signal) => [heading("Cluster", "Health and load of every node."), live(signal, overview)];
