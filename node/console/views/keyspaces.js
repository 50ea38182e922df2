// The list of keyspaces.

/** @import {Catalog, Entry, Hot, Placement, Settings, View} from "../types.js" */
import { address, go } from "../address.js";
import { get, pathOf, request } from "../api.js";
import { kindOf } from "../catalog.js";
import { box, fill, h } from "../dom.js";
import { number, size } from "../format.js";
import { ask, button, card, empty, field, heading, link, live, table } from "../widgets.js";
import { rateCells } from "./hot.js";
import { askCreate } from "./settings.js";

const ROWS_MAX = 100;

/** Of each name, the one that was dropped last. @param {Entry[]} entries */
function dropped(entries) {
  const inOrder = entries.filter((it) => it.dropped).sort((one, other) => String(one.dropped).localeCompare(String(other.dropped)));
  const rows = [...new Map(inOrder.map((it) => [it.name, it])).values()].reverse().map(({ name, dropped, rights }) => {
    const undrop = () => request(`${pathOf("keyspaces", name)}/undrop`, {}, { method: "POST" }).then(() => go(address("keyspace", { name })));
    const askUndrop = () => ask("Bring it back", undrop, h("p", {}, `“${name}” returns with its keys, its logs and the offsets of its groups.`));
    const isTaken = entries.some((it) => it.name === name && it.stage === "live");
    return [name, dropped?.replace("T", " "), isTaken ? "Its name is taken" : rights.includes("admin") && button("Undrop", askUndrop)];
  });
  return rows.length > 0 && card("Dropped", table(["Name", "Dropped at", "#"], rows));
}

/** @type {View} */
export function keyspaces(_, signal) {
  const filter = h("input", { type: "search" });
  const [list, gone] = [box("card"), box("stack")];
  const create = Object.assign(button("New keyspace", askCreate), { hidden: true });
  const load = async () => {
    /** @type {[{keyspaces: Settings[]}, Placement, Hot, Catalog]} */
    const [all, placement, hot, catalog] = await Promise.all([get("keyspaces"), get("ring/placement"), get("hot", { limit: "1024" }), get("catalog")]);
    create.hidden = !catalog.may_create;
    if (!gone.contains(document.activeElement)) fill(gone, dropped(catalog.keyspaces));
    const sizes = new Map(placement.keyspaces.map((it) => [it.keyspace, it.bytes]));
    const rates = new Map(hot.keyspaces.map((it) => [it.keyspace, it]));
    const render = () => {
      const found = all.keyspaces.filter((it) => it.name.includes(filter.value));
      const rows = found.slice(0, ROWS_MAX).map(({ name, replication, partitions }, at) => [
        link(address("keyspace", { name }), name),
        kindOf(found[at]),
        number(replication),
        number(partitions),
        size(sizes.get(name) ?? 0),
        ...rateCells(rates.get(name)),
      ]);
      const columns = ["Name", "Kind", "#Replicas", "#Partitions", "#Size", "#Reads/s", "#Writes/s"];
      const more = found.length > ROWS_MAX && empty(`${number(found.length - ROWS_MAX)} more: type a part of the name.`);
      fill(list, table(columns, rows, "There is no such keyspace that you may read."), more);
    };
    filter.oninput = render;
    render();
    return [];
  };
  return [heading("Keyspaces", "Their sizes and load."), box("row", field("Name contains", filter), create), live(signal, load), list, gone];
}
