// One work queue: its backlog, rates, settings, jobs, dead letters and partitions.

/** @import {Queue, View} from "../types.js" */
import { address, go } from "../address.js";
import { get, request } from "../api.js";
import { show } from "../bytes.js";
import { box, fill, h } from "../dom.js";
import { count, duration, number } from "../format.js";
import { askName, badge, button, card, data, form, heading, link, live, loaded, notice, table, tiles } from "../widgets.js";
import { deadLetters } from "./dead.js";
import { openJobs } from "./jobs.js";
import { queueCharts } from "./queue-rates.js";
import { askAlter, oldestAge, putQueue, queuePath, stateBadge } from "./queues.js";

const FILTER_SHOWN_MAX = 1000;

/** @param {number} ms */
const span = (ms) => (ms < 10_000 && ms % 1000 ? `${ms} ms` : duration(ms));

/** @param {Queue} queue */
function askDrop(queue) {
  const drop = () => request(queuePath(queue), {}, { method: "DELETE" }).then(() => go(address("queues", { keyspace: queue.keyspace })));
  askName("Drop the queue", queue.queue, drop, h("p", {}, "Its progress and its dead letters are lost for good. The keyspace keeps its events."));
}

/** @param {Queue} queue */
function settingsCard(queue) {
  const { settings } = queue;
  const shown = [
    ["Start", settings.from_latest ? "latest" : "earliest"],
    ["Order", settings.unordered ? "none" : "by key"],
    ["Lease", span(settings.lease_ms)],
    ["Attempts", number(settings.attempts)],
    ["Backoff", `${span(settings.backoff_ms)}, up to ${span(settings.backoff_ms_max)}`],
    ["Unfinished jobs per partition", number(settings.unfinished_max)],
  ];
  const list = h("dl", { className: "wide" }, ...shown.map(([name, value]) => h("div", {}, h("dt", {}, name), h("dd", {}, value))));
  const toggle = () => putQueue(queue, "alter", { paused: !settings.paused }).then(() => go());
  const pause = h("button", {}, settings.paused ? "Resume" : "Pause");
  const filter = queue.filter && h("p", {}, "Its filter is ", data(show(JSON.stringify(queue.filter), FILTER_SHOWN_MAX)));
  return card("Settings", list, filter, form("row", toggle, pause, button("Alter", () => askAlter(queue)), button("Drop queue", () => askDrop(queue), "danger")));
}

/** @param {Queue} queue */
function partitionsCard(queue) {
  const rows = queue.partitions.map((it) => [
    h("span", {}, `${it.partition} `, it.full && badge("full", "warn")),
    ...[it.offset, it.end, it.backlog, it.leased, it.retrying, it.dead].map(number),
    oldestAge(it),
  ]);
  const columns = ["Partition", "#Offset", "#End", "#Backlog", "#Leased", "#Retrying", "#Dead", "#Oldest job"];
  return card("Partitions", table(columns, rows));
}

/** @param {Queue} queue */
function summary(queue) {
  return [
    h("p", {}, stateBadge(queue)),
    queue.lost > 0 && notice("bad", "Jobs were lost", `Retention or compaction has removed ${count(queue.lost, "unfinished job")}.`),
    queue.missed > 0 && notice("warn", "The queue began late", `Retention had removed ${count(queue.missed, "offset")} by then, so some keys may never have had a job.`),
    queue.log_losses > 0 && notice("bad", "A log was lost", "The jobs and dead letters of the lost events are gone. The queue has gone on with the first new event."),
    queue.full && notice("warn", "A partition is full", "It has as many unfinished jobs as the queue allows, so its later events wait. Look for a busy key, or for jobs that keep failing."),
    tiles([
      ["Backlog", number(queue.backlog)],
      ["Oldest job", oldestAge(queue)],
      ["Leased", number(queue.leased)],
      ["Retrying", number(queue.retrying)],
      ["Failed attempts", number(queue.failures)],
      ["Dead letters", number(queue.dead)],
    ]),
  ];
}

/** @type {View} */
export function queue(query, signal) {
  const name = { keyspace: query.get("keyspace") ?? "", queue: query.get("name") ?? "" };
  const path = queuePath(name);
  // At the end of the page, because there may be hundreds.
  const partitions = box("stack");
  const charts = queueCharts();
  const load = async () => {
    /** @type {Queue} */
    const described = await get(path);
    fill(partitions, partitionsCard(described));
    return [...summary(described), charts(described)];
  };
  return [
    heading(show(name.queue), link(address("queues"), "All queues"), " · ", link(address("keyspace", { name: name.keyspace }), show(name.keyspace))),
    live(signal, load),
    loaded(async () => [settingsCard(await get(path))]),
    openJobs(name),
    deadLetters(name, { text: query.get("text") ?? "", cursor: query.get("cursor") ?? "" }),
    partitions,
  ];
}
