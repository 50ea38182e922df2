// The list of keyspaces.

/** @import {Hot, Placement, Settings, View} from "../types.js" */
import { address } from "../address.js";
import { get } from "../api.js";
import { box, fill, h } from "../dom.js";
import { number, size } from "../format.js";
import { empty, field, heading, link, live, table } from "../widgets.js";
import { rateCells } from "./hot.js";

const ROWS_MAX = 100;

/** @type {View} */
export function keyspaces(_, signal) {
  const filter = h("input", { type: "search" });
  const list = box("card");
  const load = async () => {
    /** @type {[{keyspaces: Settings[]}, Placement, Hot]} */
    const [all, placement, hot] = await Promise.all([get("keyspaces"), get("ring/placement"), get("hot", { limit: "1024" })]);
    const sizes = new Map(placement.keyspaces.map((it) => [it.keyspace, it.bytes]));
    const rates = new Map(hot.keyspaces.map((it) => [it.keyspace, it]));
    const render = () => {
      const found = all.keyspaces.filter((it) => it.name.includes(filter.value));
      const rows = found.slice(0, ROWS_MAX).map(({ name, replication, partitions }) => [
        link(address("keyspace", { name }), name),
        number(replication),
        number(partitions),
        size(sizes.get(name) ?? 0),
        ...rateCells(rates.get(name)),
      ]);
      const columns = ["Name", "#Replicas", "#Partitions", "#Size", "#Reads/s", "#Writes/s"];
      const more = found.length > ROWS_MAX && empty(`${number(found.length - ROWS_MAX)} more: type a part of the name.`);
      fill(list, table(columns, rows, "There is no such keyspace that you may read."), more);
    };
    filter.oninput = render;
    render();
    return [];
  };
  return [heading("Keyspaces", "Their sizes and load."), box("row", field("Name contains", filter)), live(signal, load), list];
}
