// Requests to the HTTP API of the node that served the page, with the user's credentials.

/** @import {Bytes} from "./types.js" */
import { encode } from "./bytes.js";

/** Credentials are kept for this tab alone, and never in a cookie, so no other origin can use them. */
const CREDENTIALS = "authorization";
/** A node answers within 10 s, if only with an error. */
const TIMEOUT_MS = 15_000;

/** An error of the API. Its status is 0 if there was no answer. */
export class Problem extends Error {
  /** @param {number} status @param {string} detail @param {string} [field] The field that a schema has refused, or "" for the whole value. */
  constructor(status, detail, field) {
    super(detail);
    this.status = status;
    this.field = field;
  }
}

export const isLoggedIn = () => sessionStorage.getItem(CREDENTIALS) !== null;
/** @param {string} authorization */
export const logIn = (authorization) => sessionStorage.setItem(CREDENTIALS, authorization);
export const logOut = () => sessionStorage.removeItem(CREDENTIALS);

/** The path of a keyspace or a group, or that of a queue within its keyspace. @param {"keyspaces" | "groups" | "queues"} kind @param {string} name */
export function pathOf(kind, name) {
  // The browser would resolve these, and so ask for something else.
  if (["", ".", ".."].includes(name)) throw new Problem(400, `The console cannot show the name “${name}”.`);
  return `${kind}/${encodeURIComponent(name)}`;
}

/** @typedef {Record<string, Bytes | string[] | null | undefined>} Query */

/** @param {string} path @param {Query} query Empty values are left out, and an array repeats its name. @param {RequestInit} options */
export async function request(path, query = {}, options = {}) {
  const pairs = Object.entries(query).flatMap(([name, values]) => [values].flat().flatMap((it) => (it ? [`${name}=${encode(it)}`] : [])));
  const headers = new Headers(options.headers);
  const authorization = sessionStorage.getItem(CREDENTIALS);
  if (authorization) headers.set("authorization", authorization);
  // With this, the node does not make the browser ask for a password. A proxy still may.
  headers.set("x-requested-with", "console");
  // The page's address may have a user and a password, which `fetch` refuses.
  const url = new URL(`../v1/${path}?${pairs.join("&")}`, location.origin + location.pathname);
  const all = { signal: AbortSignal.timeout(TIMEOUT_MS), ...options, headers };
  const response = await fetch(url, { ...all, cache: "no-store" }).catch(() => {
    throw new Problem(0, options.method ? "The node did not answer. The change may have happened." : "The node does not answer.");
  });
  if (response.ok) return response;
  const isOfNode = response.headers.get("content-type") === "application/problem+json";
  if (response.status === 401 && isOfNode) dispatchEvent(new Event("unauthorized"));
  const problem = await response.json().catch(() => ({ detail: `The answer has the status ${response.status}.` }));
  throw new Problem(response.status, problem.detail, problem.code === "SchemaViolation" ? problem.field : undefined);
}

/** @template T @param {string} path @param {Query} query @returns {Promise<T>} */
export const get = async (path, query = {}) => (await request(path, query)).json();

/** @param {number} ms */
export const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/** A node sends a cursor every 15 s, so a stream that is silent for this long is dead. */
const SILENCE_MS = 40_000;

/** The lines of a stream. @param {string} path @param {Query} query @param {AbortSignal} signal */
export async function* lines(path, query, signal) {
  const own = new AbortController();
  const watch = () => setTimeout(() => own.abort(), SILENCE_MS);
  let [timer, rest] = [watch(), ""];
  try {
    const response = await request(path, query, { signal: AbortSignal.any([signal, own.signal]) });
    const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
    for (let read; (read = await reader?.read()) && !read.done; ) {
      clearTimeout(timer);
      timer = watch();
      const complete = read.value.split("\n");
      complete[0] = rest + complete[0];
      rest = complete.pop() ?? "";
      yield complete;
    }
  } finally {
    clearTimeout(timer);
    own.abort();
  }
}
