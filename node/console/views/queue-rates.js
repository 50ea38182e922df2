// Charts of a queue's rates and backlog, from the figures that the page has read since it was opened.

/** @import {Queue} from "../types.js" */
import { SPAN_MS, chart } from "../chart.js";
import { box } from "../dom.js";
import { compact, sum } from "../format.js";
import { card } from "../widgets.js";

/** @typedef {{atMs: number, written: number, finished: number, failures: number, backlog: number}} Sample */

/** @type {[name: string, colour: string, counter: "written" | "finished" | "failures"][]} */
const RATES = [
  ["Written", "c0", "written"],
  ["Done, dead or passed over", "c1", "finished"],
  ["Failed attempts", "c3", "failures"],
];

/** Returns a function that takes each new description of a queue, and draws the charts. */
export function queueCharts() {
  /** @type {Sample[]} */
  let samples = [];
  return (/** @type {Queue} */ { partitions, backlog, failures }) => {
    const nowMs = performance.now();
    const written = sum(partitions.map((partition) => partition.end));
    samples = [...samples.filter((sample) => nowMs - sample.atMs < SPAN_MS), { atMs: nowMs, written, finished: written - backlog, failures, backlog }];
    const rates = RATES.map(([name, colour, counter]) => {
      /** @type {[number, number][]} */
      const points = samples.slice(1).map((sample, at) => {
        // Dead letters that are retried make the count of finished events fall.
        const increase = Math.max(0, sample[counter] - samples[at][counter]);
        return [nowMs - sample.atMs, (1000 * increase) / (sample.atMs - samples[at].atMs)];
      });
      return { name, colour, points };
    });
    /** @type {[number, number][]} */
    const backlogs = samples.map((sample) => [nowMs - sample.atMs, sample.backlog]);
    return box(
      "columns",
      card("Events per second", chart("Events per second", rates, compact)),
      card("Backlog", chart("Backlog", [{ name: "Jobs", colour: "c2", points: backlogs }], compact)),
    );
  };
}
