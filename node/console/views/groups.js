// The list of consumer groups, and their lag over time.

/** @import {GroupSummary, View} from "../types.js" */
import { address } from "../address.js";
import { get } from "../api.js";
import { show } from "../bytes.js";
import { SPAN_MS, chart } from "../chart.js";
import { box } from "../dom.js";
import { compact, number, sum } from "../format.js";
import { badge, bar, card, heading, link, live, table } from "../widgets.js";

/** Nodes keep no past lags, so these are what this page has seen. @type {Map<string, [ms: number, lag: number][]>} */
const seen = new Map();

/** Notes the lags of some groups, and draws them. @param {{group: string, lag: number}[]} lags */
export function lagChart(lags) {
  const now = Date.now();
  const series = lags.map(({ group, lag }, at) => {
    const points = (seen.get(group) ?? []).filter(([ms]) => now - ms < SPAN_MS);
    seen.set(group, points);
    points.push([now, lag]);
    return { name: show(group, 40), colour: `c${at}`, points: points.map(([ms, lag]) => /** @type {[number, number]} */ ([now - ms, lag])) };
  });
  return card("Lag, in events", chart("Lag", series, compact, 1210));
}

/** @param {string | null} state */
export const stateBadge = (state) => badge(state ?? "unknown", state === "stable" ? "good" : state === "empty" ? "muted" : "warn");

async function overview() {
  /** @type {{groups: GroupSummary[]}} */
  const { groups } = await get("groups");
  const all = groups.map((it) => ({ ...it, lag: sum(it.keyspaces.map(({ lag }) => lag)) })).sort((one, other) => other.lag - one.lag);
  const rows = all.map((it) => [
    link(address("group", { name: it.group }), show(it.group)),
    stateBadge(it.state),
    it.keyspaces.map(({ keyspace }) => keyspace).join(", "),
    String(it.members ?? "–"),
    it.keyspaces.length ? number(it.lag) : "–",
    bar(it.lag, all[0].lag),
  ]);
  const list = table(["Group", "State", "Reads", "#Members", "#Lag", "Compared"], rows, "No consumer groups yet. `starling changes KEYSPACE --group NAME` starts one.");
  return [box("card", list), all.length > 0 && lagChart(all.slice(0, 8))];
}

/** @type {View} */
export const groups = (_, signal) => [heading("Groups", "Consumer groups, with the one that lags most first."), live(signal, overview)];
