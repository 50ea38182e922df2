// What has changed from one version of a key to the next.

/** @import {Bytes, Version} from "../types.js" */
import { pretty, show } from "../bytes.js";
import { diff } from "../diff.js";
import { note } from "../widgets.js";

/** About how many characters are shown before a difference. */
const CONTEXT = 24;

/** @param {Bytes} bytes */
const raw = (bytes) => (typeof bytes === "string" ? bytes : bytes.base64);

/** The surroundings of the first difference. @param {Bytes} before @param {Bytes} after */
function firstDifference(before, after) {
  const [old, fresh] = [raw(before), raw(after)];
  let at = 0;
  while (at < old.length && old[at] === fresh[at]) at++;
  // Base64 comes in groups of four.
  const from = Math.max(0, at - (at % 4) - CONTEXT);
  const excerpt = (/** @type {Bytes} */ it) => (from ? "…" : "") + show(typeof it === "string" ? it.slice(from) : { base64: it.base64.slice(from) });
  return diff(excerpt(before), excerpt(after));
}

/** What is shown of a value is shortened and indented, so it may hide a difference. @param {Bytes | null} before @param {Bytes | null} after */
function compare(before, after) {
  const [old, fresh] = [before, after].map((it) => (it === null ? null : pretty(it)));
  if (before === null || after === null || JSON.stringify(before) === JSON.stringify(after)) return [diff(old, fresh)];
  if (typeof before !== typeof after) return [note("They differ: only one of them is text."), diff(old, null), diff(null, fresh)];
  return old === fresh ? [note("The first difference:"), firstDifference(before, after)] : [diff(old, fresh)];
}

/** @param {Version | undefined} version */
const valueOf = (version) => (version?.action === "put" ? version.payload : null);
/** @param {Version} version */
const headersOf = ({ headers }) => headers.map((header) => header.map((it) => JSON.stringify(it)).join(": ")).join("\n") || null;

/** @param {Version | undefined} before @param {Version} after */
export function differences(before, after) {
  const [old, fresh] = [headersOf(before?.action === after.action ? before : after), headersOf(after)];
  return [...compare(valueOf(before), valueOf(after)), ...(old === fresh ? [] : [note("Headers:"), ...compare(old, fresh)])];
}
