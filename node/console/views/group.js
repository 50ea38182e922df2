// One consumer group: its members, its progress, and a reset that shows its effect first.

/** @import {Group, Reset, View} from "../types.js" */
import { address, go } from "../address.js";
import { get, pathOf, request } from "../api.js";
import { show } from "../bytes.js";
import { h } from "../dom.js";
import { count, duration, number, sum } from "../format.js";
import { askName, card, data, field, form, heading, link, live, notice, table } from "../widgets.js";
import { lagChart, stateBadge } from "./groups.js";

/** @param {string} name @param {string} keyspace @param {string} to */
async function preview(name, keyspace, to) {
  const path = `${pathOf("groups", name)}/reset`;
  /** @type {Reset} */
  const plan = await (await request(path, { keyspace, to, dry_run: "true" }, { method: "POST" })).json();
  const moved = plan.partitions.filter((it) => it.to !== (it.from ?? 0));
  const events = (/** @type {number} */ sign) => count(sum(moved.map((it) => Math.max(0, sign * (it.to - (it.from ?? 0))))), "event");
  const rows = moved.map((it) => [String(it.partition), it.from === null ? "–" : number(it.from), number(it.to), number(it.end - it.to)]);
  // By the cursor, so that an age or `latest` means what was shown.
  const reset = () => request(path, { keyspace, to: plan.cursor }, { method: "POST" }).then(() => go());
  const effect = h("p", {}, `The group will read ${events(-1)} again, and skip ${events(1)}.`);
  askName("Reset the group", name, reset, effect, table(["Partition", "#From", "#To", "#Lag then"], rows, "No offset changes."));
}

/** @type {View} */
export function group(query, signal) {
  const name = query.get("name") ?? "";
  const keyspace = h("input", { required: true });
  const to = h("input", { required: true, placeholder: "earliest, latest, 5m, or a time", size: 28 });
  const load = async () => {
    /** @type {Group} */
    const { state, members, partitions, missed = [] } = await get(pathOf("groups", name));
    keyspace.defaultValue = partitions[0]?.keyspace ?? "";
    const rows = partitions.map((it) => [
      `${it.keyspace} / ${it.partition}`,
      it.offset === null ? "–" : number(it.offset),
      number(it.end),
      number(it.lag) + (it.lost ? ` (${number(it.lost)} more expired)` : ""),
      it.behind_ms === null ? "–" : duration(it.behind_ms),
      data(show(it.member ?? "")),
    ]);
    const present = table(["Member", "Client"], members.map((it) => [data(show(it.member)), show(it.client)]), "Nobody is consuming.");
    const warnings = missed.map((it) => {
      const found = `It never got ${number(it.keys)} of the ${count(it.checked, "key")} checked in ${it.keyspace}.`;
      return notice("warn", "The group started on a log that lacks keys", `${found} To send them, run: starling republish -k ${it.keyspace}`);
    });
    return [
      ...warnings,
      lagChart([{ group: name, lag: sum(partitions.map((it) => it.lag)) }]),
      card("Members", h("p", {}, stateBadge(state)), present),
      card("Partitions", table(["Partition", "#Offset", "#End", "#Lag", "#Behind", "Member"], rows, "It reads no keyspace that you may read.")),
    ];
  };
  const submit = () => preview(name, keyspace.value, to.value.trim());
  return [
    heading(show(name), link(address("groups"), "All groups")),
    live(signal, load),
    card("Reset", h("p", { className: "muted" }, "Stop its members first."), form("row", submit, field("Keyspace", keyspace), field("Go on from", to), h("button", {}, "Preview"))),
  ];
}
