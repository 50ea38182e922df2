// One key: its value now or at any time, and its history.

/** @import {Bytes, Version, View} from "../types.js" */
import { address, go, keyAddress } from "../address.js";
import { Problem, get, pathOf, request } from "../api.js";
import { fromVisible, pretty, show, visible } from "../bytes.js";
import { box, h } from "../dom.js";
import { duration, time } from "../format.js";
import { actionBadge, ask, askName, button, card, data, empty, field, form, heading, link, loaded, ttlInput } from "../widgets.js";
import { differences } from "./versions.js";

const PAGE = 20;
const TTL_HEADER = "starling.ttl";
/** They describe the bytes of a binary value, and would be false of a text in its place. */
const OF_BYTES = ["content-type", "content-encoding"];

/** An expiry is stamped right after its value, so its time is the deadline. @param {Version} version */
const timeOf = (version) => (version.expired && version.expires ? version.expires.replace("T", " ") : time(version.stamp));

/** @param {Version} version */
function expiry({ expires, time_left_ms: left }) {
  return expires && h("p", { className: "muted" }, `${left ? `Expires in ${duration(left)},` : "Expired"} at ${expires.replace("T", " ")}`);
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
    const kept = newest.headers.filter(([name]) => name !== TTL_HEADER && !dropped.includes(name));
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
  const name = show(key, 40).replace(/[\n\t…]/g, "");
  const askRemove = () => askName("Delete the key", name, remove, h("p", {}, "Its history stays for as long as the keyspace keeps it."));
  return box("row", button(typeof newest.payload === "string" ? "Edit" : "Replace with text", edit), newest.action === "put" && button("Delete", askRemove, "danger"));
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

/** @param {string} keyspace @param {Bytes} key @param {string} at */
async function versions(keyspace, key, at) {
  const path = pathOf("keyspaces", keyspace);
  /** @type {{versions: Version[], cursor: string | null}} */
  const page = await get(`${path}/history`, { key, to: at, reverse: "true", limit: String(PAGE + 1) });
  const [newest] = page.versions;
  if (!newest) return [await absence(path, key, at)];
  // The last one of a page begins the next, where the one before it is known.
  const older = page.cursor ? page.versions.at(-1) : undefined;
  const entries = page.versions.slice(0, older && page.versions.length > 1 ? -1 : undefined).map((version, index) => {
    const about = [actionBadge(version), link(keyAddress(keyspace, key, (version.expired && version.expires) || version.stamp), timeOf(version))];
    return box("stack", box("row", ...about), ...differences(page.versions[index + 1], version));
  });
  const next = older === newest ? page.cursor : older?.stamp;
  const shown = (at && newest.expired && (await hadValue(path, key, at)) && page.versions[1]) || newest;
  const hasExpired = shown.expired || (!at && shown.time_left_ms === 0);
  const headers = shown.headers.map(([name, value]) => h("p", {}, data(`${show(name)}: ${show(value ?? "")}`)));
  const value = card(
    at ? `Value at ${at}` : "Value",
    hasExpired ? empty("The value has expired.") : shown.action === "put" ? h("pre", {}, pretty(shown.payload)) : empty("The key is deleted."),
    !shown.expired && h("p", { className: "muted" }, `Written at ${time(shown.stamp)}, with the stamp ${shown.stamp}`),
    expiry(shown),
    ...headers,
    !at && actions(path, key, newest),
  );
  return [box("columns", box("stack", value), card("History", ...entries, next && link(keyAddress(keyspace, key, next), "Older versions")))];
}

/** @type {View} */
export function key(query) {
  const [keyspace, base64] = [query.get("keyspace") ?? "", query.get("base64")];
  const key = base64 ? { base64 } : (query.get("key") ?? "");
  const at = h("input", { value: query.get("at") ?? "", placeholder: "1m, or a time", size: 28 });
  return [
    heading(show(key), "A key of ", link(address("keyspace", { name: keyspace }), keyspace)),
    form("row", () => go(keyAddress(keyspace, key, at.value.trim())), field("As of", at), h("button", {}, "Show"), button("Now", () => go(keyAddress(keyspace, key)))),
    loaded(() => versions(keyspace, key, at.value)),
  ];
}
