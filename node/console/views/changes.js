// The live tail of a keyspace. It continues at its cursor after a pause, and after a broken connection.

/** @import {Change, Placement, Settings, View} from "../types.js" */
import { address, go, keyAddress } from "../address.js";
import { Problem, get, lines, pathOf, pause } from "../api.js";
import { show } from "../bytes.js";
import { box, fill, h } from "../dom.js";
import { count, time } from "../format.js";
import { actionBadge, badge, button, data, empty, field, form, heading, link, loaded, notice, problem, select, table } from "../widgets.js";

const ROWS_MAX = 100;
const RENDER_MS = 250;

/** After a jump, it pauses at each full page. @param {string} keyspace @param {Record<string, string>} wanted @param {AbortSignal} signal */
function tail(keyspace, wanted, signal) {
  const path = `${pathOf("keyspaces", keyspace)}/changes`;
  const [list, trouble, gaps, state] = [box("card"), box("stack"), box("stack"), box("row")];
  /** @type {Change[]} */
  const changes = [];
  let [from, seen, isFresh, running] = [wanted.from || "latest", 0, true, new AbortController()];
  const toggle = button("Pause", () => (running.signal.aborted ? run() : running.abort()));
  /** @param {string} line */
  const take = (line) => {
    const item = JSON.parse(line);
    from = item.cursor ?? from;
    if (item.problem) throw new Problem(item.problem.status, item.problem.detail);
    if (item.gap) fill(gaps, notice("warn", "Events are missing", `Partition ${item.gap.partition} no longer has the offsets from ${item.gap.from} to ${item.gap.to}.`));
    if (item.lost) fill(trouble, notice("warn", "Partitions are unavailable", item.lost.join(", ")));
    if (item.key === undefined) return;
    changes.push({ ...item, payload: show(item.payload), headers: [] });
    if (changes.length > ROWS_MAX) changes.shift();
    isFresh = true;
    if (++seen % ROWS_MAX === 0 && (wanted.from || wanted.offset)) running.abort();
  };
  const run = async () => {
    running = new AbortController();
    const stop = AbortSignal.any([signal, running.signal]);
    for (; !stop.aborted; await pause(1000)) {
      try {
        for await (const batch of lines(path, { ...wanted, from }, stop)) {
          fill(trouble);
          for (const line of batch) if (!stop.aborted) take(line);
        }
      } catch (error) {
        if (stop.aborted) return;
        fill(trouble, problem(error instanceof Problem ? error : new Problem(0, "The stream will go on where it broke off.")));
        if (error instanceof Problem && error.status >= 400 && error.status < 500) running.abort();
      }
    }
  };
  const render = () => {
    const isPaused = running.signal.aborted;
    toggle.textContent = isPaused ? "Continue" : "Pause";
    fill(state, isPaused ? badge("Paused", "warn") : trouble.firstChild ? badge("Waiting", "bad") : badge("Live", "good"), count(seen, "event"));
    if (!isFresh) return;
    isFresh = false;
    const rows = changes.toReversed().map((it) => [
      link(keyAddress(keyspace, it.key), data(show(it.key))),
      actionBadge(it),
      data(String(it.payload)),
      time(it.stamp),
      `${it.partition} / ${it.offset}`,
    ]);
    fill(list, table(["Key", "Action", "Value", "Time", "#Partition / offset"], rows, "Waiting for events…"));
  };
  const timer = setInterval(() => (signal.aborted ? clearInterval(timer) : render()), RENDER_MS);
  render();
  run();
  return [box("row middle", toggle, state), trouble, gaps, list];
}

/** The one with the most data. @param {string[]} names */
async function fullest(names) {
  /** @type {Placement} */
  const { keyspaces } = await get("ring/placement");
  const sizes = new Map(keyspaces.map((it) => [it.keyspace, it.bytes]));
  return names.filter((name) => !name.startsWith("_")).sort((one, other) => (sizes.get(other) ?? 0) - (sizes.get(one) ?? 0))[0];
}

/** @type {View} */
export function changes(query, signal) {
  const load = async () => {
    /** @type {{keyspaces: Settings[]}} */
    const { keyspaces } = await get("keyspaces");
    const names = keyspaces.map((it) => it.name);
    const keyspace = query.get("keyspace") ?? (await fullest(names));
    if (!keyspace) return [empty("There is no keyspace that you may read.")];
    const input = (/** @type {string} */ name, size = 14, placeholder = "") => h("input", { value: query.get(name) ?? "", size, placeholder });
    const only = select(["", "put", "delete"], query.get("only") ?? "");
    const inputs = { prefix: input("prefix"), only, partition: input("partition", 5, "all"), from: input("from", 18, "now, or 5m, or a time"), offset: input("offset", 7) };
    const wanted = () => Object.fromEntries(Object.entries(inputs).map(([name, { value }]) => [name, value]));
    const chosen = select(names, keyspace);
    const labels = ["Key prefix", "Action", "Partition", "From time", "From offset"];
    const fields = Object.values(inputs).map((control, at) => field(labels[at], control));
    const apply = () => go(address("changes", { keyspace: chosen.value, ...wanted() }));
    return [form("row", apply, field("Keyspace", chosen), ...fields, h("button", { className: "primary" }, "Apply")), ...tail(keyspace, wanted(), signal)];
  };
  return [heading("Changes", "The events of a keyspace as they arrive, the latest on top."), loaded(load)];
}
