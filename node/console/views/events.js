// The history of a key as a stream of events, each complete in itself.

/** @import {Version} from "../types.js" */
import { address } from "../address.js";
import { pretty, show } from "../bytes.js";
import { box, h } from "../dom.js";
import { data, link, note } from "../widgets.js";

export const TRANSACTION_HEADER = "starling.transaction";

/** The id of a transaction leads to its events. @param {Version} version */
export const headerLines = ({ headers, stamp }) =>
  headers.map(([name, value]) => {
    const line = data(`${show(name)}: ${show(value ?? "")}`);
    return h("p", {}, name === TRANSACTION_HEADER && typeof value === "string" ? link(address("transaction", { id: value, at: stamp }), line) : line);
  });

/** The time and the counter of its stamp as one number. @param {Version} version */
const packed = ({ stamp }) => stamp.split(/[.@]/, 2).map(BigInt).reduce((time, counter) => (time << 16n) | counter);

/** Those of one append stand together. @param {Version[]} versions Newest first. @param {(version: Version) => Node[]} about */
export function events(versions, about) {
  /** @type {HTMLElement[]} */
  const appends = [];
  for (const [at, it] of versions.entries()) {
    // The stamps of an append are consecutive. After a hole, it has gone on in another key.
    if (!it.continued || !at || packed(it) + 1n !== packed(versions[at - 1])) appends.push(box("append"));
    const revision = it.revision !== undefined && h("strong", {}, `Revision ${it.revision}`);
    const head = box("row middle", revision, ...about(it), !it.continued && !it.expired && note("ends its append"));
    appends.at(-1)?.append(box("event", head, it.action === "put" && h("pre", {}, pretty(it.payload)), ...headerLines(it)));
  }
  return appends;
}
