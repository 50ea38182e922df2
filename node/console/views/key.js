// One key: its value now or at any time, and its history.

/** @import {Bytes, Version, View} from "../types.js" */
import { address, go, keyAddress } from "../address.js";
import { Problem, get, pathOf, request } from "../api.js";
import { pretty, show } from "../bytes.js";
import { diff } from "../diff.js";
import { box, h } from "../dom.js";
import { time } from "../format.js";
import { ask, askName, badge, button, card, data, empty, field, form, heading, link, loaded } from "../widgets.js";

const PAGE = 20;

/** @param {Version | undefined} version */
const textOf = (version) => (version?.action === "put" ? pretty(version.payload) : null);

/** Both actions hold only if the key is still at this version. @param {string} path @param {Bytes} key @param {Version} newest */
function actions(path, key, newest) {
  const headers = new Headers({ "if-match": `"${newest.stamp}"` });
  const edit = () => {
    const value = h("textarea", { value: typeof newest.payload === "string" ? newest.payload : "" });
    const put = async () => {
      const event = { payload: value.value, headers: newest.headers };
      const body = JSON.stringify({ key, if_version: newest.stamp, events: [event] });
      await request(`${path}/append`, {}, { method: "POST", body });
      go();
    };
    ask("Put the value", put, field("Value", value));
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
    const about = [badge(version.action, version.action === "put" ? "good" : "bad"), link(keyAddress(keyspace, key, version.stamp), time(version.stamp))];
    return box("stack", box("row", ...about), diff(textOf(page.versions[index + 1]), textOf(version)));
  });
  const next = older === newest ? page.cursor : older?.stamp;
  const headers = newest.headers.map(([name, value]) => h("p", {}, data(`${show(name)}: ${show(value ?? "")}`)));
  const value = card(
    at ? `Value at ${at}` : "Value",
    newest.action === "put" ? h("pre", {}, textOf(newest)) : empty("The key is deleted."),
    h("p", { className: "muted" }, `Written at ${time(newest.stamp)}, with the stamp ${newest.stamp}`),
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
