// The events of one transaction. Nothing indexes them, so they are looked for in the logs, around a time.

/** @import {Change, Settings, View} from "../types.js" */
import { address, go, keyAddress } from "../address.js";
import { Problem, get, lines, pathOf } from "../api.js";
import { pretty, show } from "../bytes.js";
import { box, h } from "../dom.js";
import { count, number, time } from "../format.js";
import { actionBadge, card, data, empty, field, form, heading, link, loaded, note, notice } from "../widgets.js";
import { TRANSACTION_HEADER } from "./events.js";

const COUNT_HEADER = "starling.transaction.events";
/** The events of a transaction are written within milliseconds, unless a node has failed meanwhile. */
const MARGINS_MS = [500, 60_000];
const READ_MAX = 200_000;

/** @param {Change} change @param {string} name */
const header = ({ headers }, name) => headers.findLast(([other]) => other === name)?.[1];

class Search {
  /** By keyspace, partition and offset. @type {Map<string, Change & {keyspace: string}>} */
  found = new Map();
  /** How many events the transaction has written: known once the first event is found. */
  total = Infinity;
  read = 0;

  /** @param {string} id @param {AbortSignal} signal */
  constructor(id, signal) {
    this.id = id;
    this.signal = signal;
  }

  isOver() {
    return this.total <= this.found.size || READ_MAX <= this.read;
  }

  /** @param {string} keyspace @param {string} from @param {number} untilMs */
  async inLog(keyspace, from, untilMs) {
    for await (const batch of lines(`${pathOf("keyspaces", keyspace)}/changes`, { from, follow: "false", watermarks: "true" }, this.signal)) {
      for (const item of batch.map((line) => JSON.parse(line))) {
        if (item.problem) throw new Problem(item.problem.status, item.problem.detail);
        if (this.isOver() || (item.watermark && untilMs < parseInt(item.watermark))) return;
        this.read++;
        if (item.key === undefined || header(item, TRANSACTION_HEADER) !== this.id) continue;
        this.found.set(`${keyspace}/${item.partition}/${item.offset}`, { ...item, keyspace });
        this.total = Number(header(item, COUNT_HEADER));
      }
    }
  }

  /** @param {string} at The stamp of one of its events, or else a time from which to look. */
  async run(at) {
    /** @type {{keyspaces: Settings[]}} */
    const { keyspaces } = await get("keyspaces");
    const names = keyspaces.filter((it) => (it.ordered || it.conditional_only) && !it.name.startsWith("_")).map((it) => it.name);
    const aroundMs = /^\d+\.\d+@\d+$/.test(at) ? parseInt(at) : undefined;
    /** @type {[from: string, untilMs: number][]} */
    const spans = aroundMs ? MARGINS_MS.map((ms) => [new Date(aroundMs - ms).toISOString(), aroundMs + ms]) : [[at, Infinity]];
    for (const [from, untilMs] of spans) {
      for (const name of names) if (!this.isOver()) await this.inLog(name, from, untilMs);
    }
  }
}

/** @param {Change & {keyspace: string}} event */
function eventBox(event) {
  const key = link(keyAddress(event.keyspace, event.key, event.stamp), data(show(event.key)));
  const head = box("row middle", h("strong", {}, event.keyspace), key, actionBadge(event), note(time(event.stamp)));
  return box("event", head, event.action === "put" && h("pre", {}, pretty(event.payload)));
}

/** @param {string} id @param {string} at @param {AbortSignal} signal */
async function results(id, at, signal) {
  const search = new Search(id, signal);
  await search.run(at);
  const events = [...search.found.values()];
  const isCut = READ_MAX <= search.read;
  const reason = isCut ? `The search stopped after ${count(READ_MAX, "event")}. Enter a time closer to the transaction.` : "The others are in keyspaces that you may not read, or are no longer in their logs.";
  if (!events.length) return [empty(isCut ? reason : "No event since that time has this id.")];
  return [
    events.length < search.total && notice("warn", `${number(events.length)} of its ${number(search.total)} events were found`, reason),
    card(count(events.length, "event"), box("append", ...events.map(eventBox))),
  ];
}

/** @type {View} */
export function transaction(query, signal) {
  const id = query.get("id") ?? "";
  const at = query.get("at") ?? "5m";
  const idInput = h("input", { value: id, size: 34, required: true });
  const atInput = h("input", { value: at, size: 24, required: true });
  const find = () => go(address("transaction", { id: idInput.value.trim(), at: atInput.value.trim() }));
  return [
    heading("Transaction", "The events that one transaction has written, in all keyspaces."),
    form("row", find, field("Id", idInput), field("Since, or the stamp of an event", atInput), h("button", { className: "primary" }, "Find")),
    ...(id ? [loaded(() => results(id, at, signal))] : []),
  ];
}
