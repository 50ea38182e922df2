// The table of hot keys, for the cluster and for a keyspace.

/** @import {Hot, Rates} from "../types.js" */
import { keyAddress } from "../address.js";
import { show } from "../bytes.js";
import { compact } from "../format.js";
import { badge, bar, card, data, link, table } from "../widgets.js";

/** @param {Rates | undefined} rates */
export const total = (rates) => (rates ? rates.reads_per_second + rates.writes_per_second : 0);
/** The cells for reads and writes. @param {Rates | undefined} rates */
export const rateCells = (rates) => [compact(rates?.reads_per_second ?? 0), compact(rates?.writes_per_second ?? 0)];

/** @param {Hot["keys"]} keys */
export function hotKeys(keys) {
  const rows = keys.map((it) => [
    link(keyAddress(it.keyspace, it.key), data(show(it.key, 40))),
    it.keyspace,
    ...rateCells(it),
    it.refused_per_second ? badge(`${compact(it.refused_per_second)}/s refused`, "warn") : bar(total(it), total(keys[0])),
  ]);
  return card("Hottest keys", table(["Key", "Keyspace", "#Reads/s", "#Writes/s", "Load"], rows, "No requests in the last few seconds."));
}
