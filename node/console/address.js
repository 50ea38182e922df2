// The addresses of views: `#/view?name=value`.

/** @import {Bytes} from "./types.js" */

/** @param {string} view @param {Record<string, string>} query */
export function address(view, query = {}) {
  const text = new URLSearchParams(Object.entries(query).filter(([, value]) => value)).toString();
  return `#/${view}${text && `?${text}`}`;
}

/** @param {string} keyspace @param {Bytes} key */
export const keyAddress = (keyspace, key, at = "", show = "") =>
  address("key", { keyspace, ...(typeof key === "string" ? { key } : key), at, show });

/** Shows an address, anew if it is the current one. @param {string} to */
export function go(to = location.hash) {
  if (to === location.hash) dispatchEvent(new Event("hashchange"));
  else location.hash = to;
}
