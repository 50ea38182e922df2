// The list of work queues, and the dialogs that create and alter one.

/** @import {Queue, QueueCounts, QueueName, View} from "../types.js" */
/** @import {Setting} from "./settings.js" */
import { address, go } from "../address.js";
import { get, pathOf, request } from "../api.js";
import { box, h } from "../dom.js";
import { duration, number } from "../format.js";
import { ask, badge, button, field, form, heading, link, live, note, select, table } from "../widgets.js";
import { editor } from "./settings.js";

/** Each queue's figures take a request, so the list has them only for this many. */
const DESCRIBED_MAX = 50;
const UNITS_NOTE = "Write times as 500ms, 30s or 5m.";

/** @type {Setting[]} */
const ALTERABLE = [
  ["lease_ms", "Lease", "time", "30s"],
  ["attempts", "Attempts", "count", "5"],
  ["backoff_ms", "First backoff", "time", "1s"],
  ["backoff_ms_max", "Longest backoff", "time", "5m"],
  ["unfinished_max", "Unfinished jobs per partition", "count", "2000"],
];

/** @param {QueueName} name */
export const queuePath = ({ keyspace, queue }) => `${pathOf("keyspaces", keyspace)}/${pathOf("queues", queue)}`;

/** How long ago the event of the oldest unfinished job was written. @param {QueueCounts} counts */
export const oldestAge = ({ oldest }) => (oldest ? duration(Math.max(0, Date.now() - Date.parse(oldest))) : "–");

/** @param {QueueName} name @param {"create" | "alter"} mode @param {object} settings */
export async function putQueue(name, mode, settings) {
  // An editor has `null` for a field that was emptied, or says `forever`. The node would ignore it.
  if (Object.values(settings).includes(null)) throw new Error(`Each setting needs a number. ${UNITS_NOTE}`);
  await request(queuePath(name), { mode }, { method: "PUT", body: JSON.stringify(settings) });
}

/** @param {string} chosen The keyspace to suggest. */
function askCreate(chosen) {
  const keyspace = h("input", { required: true, value: chosen || "default" });
  const queue = h("input", { required: true });
  const start = select(["earliest", "latest"], "earliest");
  const order = select(["by key", "none"], "by key");
  const { fields, changed } = editor(ALTERABLE, {});
  const create = async () => {
    const name = { keyspace: keyspace.value, queue: queue.value };
    await putQueue(name, "create", { ...changed(), from_latest: start.value === "latest", unordered: order.value === "none" });
    go(address("queue", { keyspace: name.keyspace, name: name.queue }));
  };
  const fixed = box("fields", field("Keyspace", keyspace), field("Name", queue), field("Start", start), field("Order", order));
  ask("Create the queue", create, fixed, fields, note(`${UNITS_NOTE} The start and the order cannot change later.`));
}

/** @param {Queue} queue */
export function askAlter(queue) {
  const { fields, changed } = editor(ALTERABLE, queue.settings);
  ask("Save the settings", () => putQueue(queue, "alter", changed()).then(() => go()), fields, note(UNITS_NOTE));
}

/** @param {Queue} queue */
export function stateBadge(queue) {
  if (queue.settings.paused) return badge("paused", "warn");
  if (queue.full) return badge("full", "warn");
  return queue.backlog ? badge("has jobs", "good") : badge("idle", "muted");
}

/** @param {string} keyspace Empty for all. */
async function overview(keyspace) {
  /** @type {{queues: QueueName[]}} */
  const { queues } = await get(keyspace ? `${pathOf("keyspaces", keyspace)}/queues` : "queues");
  /** @type {(name: QueueName) => Promise<Queue>} */
  const describe = async (name) => get(queuePath(name));
  // A queue that does not answer must not hide the others.
  const described = await Promise.allSettled(queues.slice(0, DESCRIBED_MAX).map(describe));
  const rows = queues.map((name, at) => {
    const names = [link(address("queue", { keyspace: name.keyspace, name: name.queue }), name.queue), name.keyspace];
    const answer = described.at(at);
    if (answer?.status !== "fulfilled") return [...names, answer ? badge("unknown", "warn") : "–", "–", "–", "–", "–"];
    const queue = answer.value;
    return [...names, stateBadge(queue), number(queue.backlog), oldestAge(queue), number(queue.retrying), queue.dead ? badge(number(queue.dead), "bad") : "0"];
  });
  const columns = ["Queue", "Keyspace", "State", "#Backlog", "#Oldest job", "#Retrying", "#Dead letters"];
  return [box("card", table(columns, rows, "No queues yet. A worker's first use creates one."))];
}

/** @type {View} */
export function queues(query, signal) {
  const chosen = query.get("keyspace") ?? "";
  const keyspace = h("input", { value: chosen, placeholder: "all keyspaces" });
  const choose = () => go(address("queues", { keyspace: keyspace.value.trim() }));
  return [
    heading("Queues", "Work queues hand out single events to workers, and retry those that fail."),
    form("row", choose, field("Only of", keyspace), h("button", {}, "Show"), button("New queue", () => askCreate(chosen), "primary")),
    live(signal, () => overview(chosen)),
  ];
}
