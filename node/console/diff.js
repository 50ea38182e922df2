// The differences between two texts, line by line.

import { h } from "./dom.js";

/** Beyond this many pairs of lines, all old lines are shown as removed, and all new ones as added. */
const PAIRS_MAX = 250_000;

/** @param {string | null} before @param {string | null} after Null: there is no value. */
export function diff(before, after) {
  const [old, fresh] = [before?.split("\n") ?? [], after?.split("\n") ?? []];
  // The length of the longest common subsequence from each pair of lines on.
  const common = old.length * fresh.length <= PAIRS_MAX ? old.map(() => new Uint16Array(fresh.length)) : [];
  const length = (/** @type {number} */ i, /** @type {number} */ j) => common[i]?.[j] ?? 0;
  for (let i = common.length - 1; i >= 0; i--) {
    for (let j = fresh.length - 1; j >= 0; j--) {
      common[i][j] = old[i] === fresh[j] ? length(i + 1, j + 1) + 1 : Math.max(length(i + 1, j), length(i, j + 1));
    }
  }
  const lines = h("pre");
  for (let i = 0, j = 0; i < old.length || j < fresh.length; ) {
    if (old[i] === fresh[j]) lines.append(h("span", {}, `  ${(j++, old[i++])}`));
    else if (i < old.length && length(i + 1, j) >= length(i, j + 1)) lines.append(h("del", {}, `- ${old[i++]}`));
    else lines.append(h("ins", {}, `+ ${fresh[j++]}`));
  }
  return lines;
}
