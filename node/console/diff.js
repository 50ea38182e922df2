// The differences between two texts, line by line.

import { h } from "./dom.js";

/** Beyond this many pairs of lines, all old lines are shown as removed, and all new ones as added. */
const PAIRS_MAX = 250_000;
/** Unchanged lines that are shown on each side of a difference. */
const CONTEXT = 2;
/** Fewer lines are not worth a fold. */
const FOLDED_MIN = 4;

/** Replaces all but the first and the last lines by a button that shows them. @param {HTMLElement[]} lines @param {number} first @param {number} last */
function folded(lines, first, last) {
  const hidden = lines.slice(first, lines.length - last);
  if (hidden.length < FOLDED_MIN) return lines;
  const fold = h("button", { type: "button", className: "fold" }, `${hidden.length} unchanged lines`);
  fold.onclick = () => fold.replaceWith(...hidden);
  return [...lines.slice(0, first), fold, ...lines.slice(lines.length - last)];
}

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
  /** The unchanged lines since the last difference. @type {HTMLElement[]} */
  const same = [];
  for (let i = 0, j = 0; i < old.length || j < fresh.length; ) {
    if (old[i] === fresh[j]) {
      same.push(h("span", {}, `  ${(j++, old[i++])}`));
      continue;
    }
    lines.append(...folded(same.splice(0), lines.hasChildNodes() ? CONTEXT : 0, CONTEXT));
    if (i < old.length && length(i + 1, j) >= length(i, j + 1)) lines.append(h("del", {}, `- ${old[i++]}`));
    else lines.append(h("ins", {}, `+ ${fresh[j++]}`));
  }
  lines.append(...folded(same, lines.hasChildNodes() ? CONTEXT : 0, 0));
  return lines;
}
