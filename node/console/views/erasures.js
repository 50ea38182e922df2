// How far the nodes are with removing erased values from their disks.

/** @import {Erasures} from "../types.js" */
import { get } from "../api.js";
import { number } from "../format.js";
import { badge, card, note, table } from "../widgets.js";

/** By the stage of a node's purge. @type {Record<string, string>} */
const STAGES = {
  done: "Nothing to do",
  scheduled: "Begins within a day",
  rewriting: "Rewrites its files",
  indexes: "Waits for all replicas of an index",
  hints: "Waits until other nodes take its hints",
  "change-log": "Waits for its change log to drop the values",
  repair: "Waits for a repair",
  unknown: "No answer",
};

/** Nothing if no key was ever erased, or if the state cannot be read. */
export async function erasures() {
  /** @type {Erasures | null} */
  const state = await get("erasures").catch(() => null);
  if (!state?.nodes.some((it) => it.erasures)) return null;
  const figure = (/** @type {number | undefined} */ value) => (value === undefined ? "–" : number(value));
  const rows = state.nodes.map((it) => [String(it.node), figure(it.erasures), figure(it.purged), STAGES[it.stage] ?? it.stage]);
  const summary = state.done
    ? note(badge("Done", "good"), " No erased value is on any disk.")
    : note(badge("Under way", "warn"), " No request returns the erased values, but they may still be on disk. To hurry, run “starling erase --now”.");
  return card("Erasures", summary, table(["Node", "#Erasures", "#Removed from disk", "State"], rows));
}
