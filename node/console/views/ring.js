// Which node holds what, and how far a change of the ring is.

/** @import {Member, Place, Placement, Ring, View} from "../types.js" */
import { get } from "../api.js";
import { box, h, svg } from "../dom.js";
import { count, duration, number, size, sum } from "../format.js";
import { badge, bar, card, colour, dotted, heading, live, notice, table } from "../widgets.js";

const [OUTER, INNER] = [196, 84];

/** One track for each node, and on it an arc for each place that the node holds. @param {Member[]} members @param {Place[]} places */
function picture(members, places) {
  const width = Math.min(30, (OUTER - INNER) / members.length);
  const angle = (2 * Math.PI) / places.length;
  const gap = places.length <= 128 ? 0.006 : 0;
  const tracks = members.flatMap(({ node }, at) => {
    const radius = OUTER - width * (at + 0.5);
    const point = (/** @type {number} */ turn) => `${radius * Math.sin(turn)} ${-radius * Math.cos(turn)}`;
    const arcs = { held: "", gaining: "", losing: "" };
    let before = "";
    places.forEach(({ replicas, target }, index) => {
      const [has, gets] = [replicas.includes(node), target.includes(node)];
      const kind = gets ? (has ? "held" : "gaining") : has ? "losing" : "";
      // Arcs that only touch would show their seams.
      const start = !gap && kind === before ? "" : `M${point(index * angle + gap)}`;
      if (kind) arcs[kind] += `${start}A${radius} ${radius} 0 ${Number(angle > 4)} 1 ${point((index + 1) * angle - gap)}`;
      before = kind;
    });
    const stroke = { "stroke-width": width * 0.82 };
    const paths = Object.entries(arcs).map(([kind, d]) => svg("path", { class: `${colour(node)} ${kind}`, d, ...stroke }, svg("title", {}, `Node ${node}`)));
    return [svg("circle", { class: "track", r: radius, ...stroke }), ...paths];
  });
  const middle = [svg("text", { class: "large" }, size(sum(places.map((it) => it.bytes)))), svg("text", { y: 20 }, "before replication")];
  return svg("svg", { class: "ring", viewBox: "-200 -200 400 400", role: "img", "aria-label": "The partitions of each node" }, ...tracks, ...middle);
}

/** @param {Ring} ring */
function progress({ bytes, bytes_left, seconds_left, phase }) {
  const left = seconds_left === null ? "" : `, about ${duration(seconds_left * 1000)} left`;
  const text = phase === "copying" ? ` ${size(bytes - bytes_left)} of ${size(bytes)} copied${left}.` : " The nodes are switching over.";
  return notice("warn", "The ring is changing", bar(bytes - bytes_left, bytes), text);
}

async function overview() {
  /** @type {[Ring, Placement]} */
  const [ring, { places }] = await Promise.all([get("ring"), get("ring/placement")]);
  const members = ring.members.toSorted((one, other) => one.zone.localeCompare(other.zone) || one.node - other.node);
  const rows = members.map((it) => [
    dotted(`Node ${it.node}`, colour(it.node)),
    it.zone,
    it.liveness === "alive" ? badge(it.role, it.role === "storing" ? "good" : "warn") : badge(it.liveness, "bad"),
    number(it.partitions) + (it.partitions === it.target_partitions ? "" : ` → ${number(it.target_partitions)}`),
    size(it.bytes),
  ]);
  const zones = [...new Set(members.map((it) => it.zone))].map((zone) => {
    const own = members.filter((it) => it.zone === zone);
    const bytes = sum(own.map((it) => it.bytes));
    return [zone || "none", count(own.length, "node"), size(bytes), bar(bytes, sum(members.map((it) => it.bytes)))];
  });
  const legend = "Each circle is a node, and each arc a part of the ring that it holds. Pale arcs are moving.";
  return [
    !ring.settled && progress(ring),
    ...ring.waits_for.map(({ node, reason }) => notice("warn", `Waiting for node ${node}`, reason)),
    box(
      "columns",
      card("Placement", picture(members, places), h("p", { className: "muted" }, legend)),
      box("stack", card("Nodes", table(["Node", "Zone", "Role", "#Partitions", "#Size"], rows)), card("Zones", table(["Zone", "Nodes", "#Size", "Share"], zones))),
    ),
  ];
}

/** @type {View} */
export const ring = (_, signal) => [heading("Ring", "Which node holds which partitions."), live(signal, overview)];
