// Line charts of the last five minutes.

import { box, svg } from "./dom.js";
import { dotted } from "./widgets.js";

export const SPAN_MS = 300_000;
const [HEIGHT, LEFT, TOP, BOTTOM] = [160, 56, 8, 138];

/** @typedef {{name: string, colour: string, points: [ageMs: number, value: number | null][]}} Series */

/** @param {string} title @param {Series[]} series @param {(value: number) => string} format */
export function chart(title, series, format, widthMax = 580) {
  const width = Math.min(widthMax, innerWidth - 70);
  const points = series.flatMap((line) => line.points);
  const most = Math.max(1, ...points.map(([, value]) => value ?? 0));
  const step = 10 ** Math.floor(Math.log10(most));
  const top = Math.ceil(most / step) * step;
  const span = Math.min(SPAN_MS, 60_000 * Math.ceil(Math.max(1, ...points.map(([age]) => age)) / 60_000));
  const y = (/** @type {number} */ value) => BOTTOM - (value / top) * (BOTTOM - TOP);
  const grid = [0, top / 2, top].flatMap((value) => [
    svg("line", { x1: LEFT, x2: width, y1: y(value), y2: y(value) }),
    svg("text", { x: LEFT - 8, y: y(value) + 4, "text-anchor": "end" }, format(value)),
  ]);
  const lines = series.map(({ colour, points }) => {
    const steps = points.map(([age, value], at) => {
      const command = (points[at - 1]?.[1] ?? null) === null ? "M" : "L";
      return value === null ? "" : `${command}${width - 3 - (age / span) * (width - 3 - LEFT)} ${y(value)}h0`;
    });
    const last = points.at(-1)?.[1] ?? null;
    const end = last !== null && svg("circle", { cx: width - 3, cy: y(last), r: 3, fill: "currentColor" });
    return svg("g", { class: colour }, svg("path", { d: steps.join("") }), end);
  });
  const times = [
    svg("text", { x: LEFT, y: HEIGHT - 4 }, `${span / 60_000} min ago`),
    svg("text", { x: width, y: HEIGHT - 4, "text-anchor": "end" }, "now"),
  ];
  const legend = series.map(({ name, colour, points }) => {
    const last = points.at(-1)?.[1] ?? null;
    return dotted(`${name}: ${last === null ? "–" : format(last)}`, colour);
  });
  const attributes = { class: "chart", viewBox: `0 0 ${width} ${HEIGHT}`, role: "img", "aria-label": title };
  return box("", svg("svg", attributes, ...grid, ...times, ...lines), box("row muted", ...legend));
}
