// One key: its value now or at any time, and its history.

/** @import {Bytes, Keyspace, Version, View} from "../types.js" */
import { address, go, keyAddress } from "../address.js";
import { Problem, get, request } from "../api.js";
import { fromVisible, pretty, show, visible } from "../bytes.js";
import { describe } from "../catalog.js";
import { box, h } from "../dom.js";
import { duration, time } from "../format.js";
import { actionBadge, ask, askName, button, card, empty, field, form, heading, link, loaded, ttlInput } from "../widgets.js";
import { events, headerLines } from "./events.js";
import { differences } from "./versions.js";

const PAGE = 20;
const TTL_HEADER = "starling.ttl";
const WAS_DUE_HEADER = "starling.was_due";
/** They describe the bytes of a binary value, and would be false of a text in its place. */
const OF_BYTES = ["content-type", "content-encoding"];

/** An expiry is stamped right after its value, so its time is the deadline. @param {Version} version */
const timeOf = (version) => (version.expired && version.expires ? version.expires.replace("T", " ") : time(version.stamp));

/** @param {Version} version */
function expiry({ expires, time_left_ms: left }) {
  return expires && h("p", { className: "muted" }, `${left ? `Expires in ${duration(left)},` : "Expired"} at ${expires.replace("T", " ")}`);
}

/** What the user types to confirm. @param {Bytes} key */
const nameOf = (key) => show(key, 40).replace(/[\n\t…]/g, "");

/** @param {Keyspace} keyspace @param {Bytes} key */
function eraser({ path, isAdmin }, key) {
  const erase = () => request(`${path}/erase`, {}, { method: "POST", body: JSON.stringify({ keys: [key] }) }).then(() => go());
  const effect = "All its values leave its history, the logs and the indexes. This cannot be undone. Backups keep them until they are pruned.";
  return isAdmin && button("Erase", () => askName("Erase the key", nameOf(key), erase, h("p", {}, effect)), "danger");
}

/** Both actions hold only if the key is still at this version. @param {string} path @param {Bytes} key @param {Version} newest */
function actions(path, key, newest) {
  const headers = new Headers({ "if-match": `"${newest.stamp}"` });
  const edit = () => {
    const text = typeof newest.payload === "string" ? newest.payload : "";
    // A text area hides control characters, and drops carriage returns.
    const value = h("textarea", { value: visible(text) });
    const isSpelled = value.value !== text;
    const dropped = newest.headers.map(([name]) => name).filter((name) => typeof newest.payload !== "string" && OF_BYTES.includes(name.toLowerCase()));
    const kept = newest.headers.filter(([name]) => name !== TTL_HEADER && name !== WAS_DUE_HEADER && !dropped.includes(name));
    const notes = [isSpelled && "A code such as \\u{d} is saved as the character with that number.", dropped.length > 0 && `This removes ${dropped.join(" and ")}.`];
    const ttl = ttlInput(show(newest.headers.findLast(([name]) => name === TTL_HEADER)?.[1] ?? ""));
    const put = async () => {
      const event = { payload: isSpelled ? fromVisible(value.value) : value.value, headers: kept, ttl: ttl.value.trim() || null };
      const body = JSON.stringify({ key, if_version: newest.stamp, events: [event] });
      await request(`${path}/append`, {}, { method: "POST", body });
      go();
    };
    ask("Put the value", put, field("Value", value), ...notes.map((it) => it && h("p", { className: "muted" }, it)), field("Time to live", ttl));
  };
  const remove = () => request(`${path}/keys`, { key }, { method: "DELETE", headers }).then(() => go());
  const askRemove = () => askName("Delete the key", nameOf(key), remove, h("p", {}, "Its history stays for as long as the keyspace keeps it."));
  return [button(typeof newest.payload === "string" ? "Edit" : "Replace with text", edit), newest.action === "put" && button("Delete", askRemove, "danger")];
}

/** Only a get tells a key that did not exist then from one whose version is no longer kept. @param {string} path @param {Bytes} key @param {string} at */
async function absence(path, key, at) {
  try {
    await request(`${path}/keys`, { key, at });
  } catch (error) {
    if (at && error instanceof Problem && error.status === 404) return empty("The key had no value at that time.");
    throw error;
  }
  return empty("The key was written just now: reload the page.");
}

/** Only a get tells whether a value that has expired was still there. @param {string} path @param {Bytes} key @param {string} at */
const hadValue = (path, key, at) =>
  request(`${path}/keys`, { key, at }, { method: "HEAD" }).then(
    () => true,
    (error) => (error instanceof Problem && error.status === 404 ? false : Promise.reject(error)),
  );

/** @param {Keyspace} keyspace @param {Bytes} key @param {{versions: Version[], cursor: string | null}} page @param {string} at @param {string} look */
function history({ name, settings }, key, { versions, cursor }, at, look) {
  const to = (/** @type {string} */ time, show = look) => keyAddress(name, key, time, show);
  const about = (/** @type {Version} */ it) => [actionBadge(it), link(to((it.expired && it.expires) || it.stamp), timeOf(it))];
  if (look ? look === "events" : settings.conditional_only || settings.topic || versions.some((it) => it.continued)) {
    return card("Events", link(to(at, "differences"), "Show differences"), ...events(versions, about), cursor && link(to(cursor, "events"), "Older events"));
  }
  // The last one of a page begins the next, where the one before it is known.
  const overlaps = cursor && versions.length > 1;
  const entries = versions.slice(0, overlaps ? -1 : undefined).map((it, index) => box("stack", box("row", ...about(it)), ...differences(versions[index + 1], it)));
  const next = overlaps ? versions.at(-1)?.stamp : cursor;
  return card("History", link(to(at, "events"), "Show as events"), ...entries, next && link(to(next), "Older versions"));
}

/** @param {Keyspace} keyspace @param {Bytes} key @param {string} at @param {string} look */
async function versions(keyspace, key, at, look) {
  const { name, path } = keyspace;
  if (!keyspace.hasKeys) {
    const records = link(address("keyspace", { name, prefix: typeof key === "string" ? key : "" }), "Search its log");
    return [card("Value", empty("This topic keeps only its log, and no values by key."), box("row middle", records, eraser(keyspace, key)))];
  }
  /** @type {{versions: Version[], cursor: string | null}} */
  const page = await get(`${path}/history`, { key, to: at, reverse: "true", limit: String(PAGE + 1) });
  const [newest] = page.versions;
  if (!newest) return [await absence(path, key, at)];
  const shown = (at && newest.expired && (await hadValue(path, key, at)) && page.versions[1]) || newest;
  const hasExpired = shown.expired || (!at && shown.time_left_ms === 0);
  const value = card(
    at ? `Value at ${at}` : "Value",
    hasExpired ? empty("The value has expired.") : shown.action === "put" ? h("pre", {}, pretty(shown.payload)) : empty(`The key is ${shown.erased ? "erased" : "deleted"}.`),
    !shown.expired && h("p", { className: "muted" }, `Written at ${time(shown.stamp)}, with the stamp ${shown.stamp}`),
    expiry(shown),
    shown.due && h("p", { className: "muted" }, `Due at ${shown.due.replace("T", " ")}`),
    ...headerLines(shown),
    !at && box("row", ...(keyspace.mayWrite ? actions(path, key, newest) : []), eraser(keyspace, key)),
  );
  return [box("columns", box("stack", value), history(keyspace, key, page, at, look))];
}

/** @type {View} */
export function key(query) {
  const [keyspace, base64] = [query.get("keyspace") ?? "", query.get("base64")];
  const key = base64 ? { base64 } : (query.get("key") ?? "");
  const at = h("input", { value: query.get("at") ?? "", placeholder: "1m, or a time", size: 28 });
  return [
    heading(show(key), "A key of ", link(address("keyspace", { name: keyspace }), keyspace)),
    form("row", () => go(keyAddress(keyspace, key, at.value.trim())), field("As of", at), h("button", {}, "Show"), button("Now", () => go(keyAddress(keyspace, key)))),
    loaded(async () => versions(await describe(keyspace), key, query.get("at") ?? "", query.get("show") ?? "")),
  ];
}
