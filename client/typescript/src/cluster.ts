// Sends a request, and retries it at other nodes until one answers or the timeout passes.

import { type Bytes, type Query, checkOptions, hex, keyBytes, queryString, toJson } from "./encoding.js";
import { type Problem, Refused, type StarlingError, Unavailable, Unreachable, errorOf, mayHaveHappened, settle } from "./errors.js";
import { Nodes } from "./nodes.js";
import { Semaphore, backoff, later, now, onAbort, pause } from "./waiting.js";

/**
 * A node that is silent for this long is considered frozen. The limit doubles after each timeout, in case all nodes are
 * merely slow.
 */
export const SILENCE_MS = 1500;
/**
 * While a request waits, its node gets a health check this often. If those pass, the request may use its whole timeout.
 */
const WATCH_MS = 500;
const DISCOVERY_MS = 10_000;
/** The most requests in flight. Further requests wait, since each one needs a connection. */
const REQUESTS_MAX = 32;
/** The error codes with which Node.js reports that nothing was sent. Browsers do not reveal this. */
const NOT_SENT = /^(ECONNREFUSED|ENOTFOUND|EAI_AGAIN|UND_ERR_CONNECT_TIMEOUT)$|CERT|SIGNATURE/;

export interface ClientOptions {
  /** The user to authenticate as, together with `password`. */
  user?: string;
  password?: string;
  /** A bearer token. If it is set, `user` and `password` are ignored. */
  token?: string;
  /** The default time limit of a request including its retries, in milliseconds. Default: 15 s. */
  timeout?: number;
  /** Whether to find the other nodes of the cluster. Default: true. */
  discover?: boolean;
  /** Called with a message when a stream or a group member is waiting out an outage. Default: `console.warn`. */
  warn?: (message: string) => void;
  /** A replacement for the global `fetch`. */
  fetch?: typeof fetch;
}

export interface RequestOptions {
  /** The time limit of the request including its retries, in milliseconds. Default: the client's `timeout`. */
  timeout?: number;
  /** Aborts the request. A write that is aborted may still take effect. */
  signal?: AbortSignal;
}

export interface Call extends RequestOptions {
  method?: string;
  path: string;
  query?: Query;
  body?: Bytes | string;
  headers?: Record<string, string | undefined>;
  /** Only writes have a request id. */
  requestId?: string;
  /** Whether the caller reads the response body as a stream. */
  isStream?: boolean;
  /** Updated while the call runs: the last node that was tried. */
  node?: string;
  /** Updated while the call runs: whether an attempt may have taken effect without confirming it. */
  isOpen?: boolean;
}

export interface Answer {
  node: string;
  response: Response;
  text: string;
}

export function named(requestId?: string): string {
  if (requestId === "") throw new TypeError("requestId is empty");
  // Pages served without TLS have `getRandomValues`, but not `randomUUID`.
  return requestId ?? crypto.randomUUID?.() ?? hex(crypto.getRandomValues(new Uint8Array(16)));
}

function problemOf({ response: { headers, status, statusText }, text }: Answer): Problem {
  return headers.get("content-type") === "application/problem+json" ? JSON.parse(text) : { status, detail: `HTTP ${status} ${statusText}` };
}

export class Cluster {
  readonly nodes: Nodes;
  readonly timeout: number;
  readonly warn: (message: string) => void;
  hasConnected = false;
  readonly #fetch: typeof fetch;
  readonly #authorization?: string;
  readonly #turns = new Semaphore(REQUESTS_MAX);
  /** The health checks that are under way, by node. */
  readonly #checks = new Map<string, Promise<boolean>>();
  #discoverAt: number;

  constructor(seeds: readonly string[], { user, password = "", token, timeout = 15_000, discover = true, warn, fetch: own, ...rest }: ClientOptions) {
    checkOptions(rest);
    this.nodes = new Nodes(seeds);
    this.timeout = timeout;
    this.warn = warn ?? ((message) => console.warn(`starling: ${message}`));
    this.#fetch = (url, options) => (own ?? fetch)(url, options);
    this.#discoverAt = discover ? -Infinity : Infinity;
    this.#authorization = token === undefined ? user && `Basic ${toJson(`${user}:${password}`).base64}` : `Bearer ${token.trim()}`;
  }

  async json<T>(call: Call): Promise<T> {
    return JSON.parse((await this.request(call)).text);
  }

  request(call: Call): Promise<Answer> {
    return this.#turns.run(() => this.requestNow(call), call.signal);
  }

  /** Sends the request at once. It does not count towards `REQUESTS_MAX`. */
  async requestNow(call: Call): Promise<Answer> {
    const deadline = now() + (call.timeout ?? this.timeout);
    if (this.#discoverAt === -Infinity) await this.#discover(deadline, call.signal);
    this.refresh();
    return this.#retry(call, deadline);
  }

  refresh(): void {
    if (now() < this.#discoverAt) return;
    this.#discoverAt = now() + DISCOVERY_MS;
    // If discovery fails, the known addresses are good enough until the next attempt.
    this.#discover(now() + DISCOVERY_MS).catch(() => {});
  }

  async #discover(deadline: number, signal?: AbortSignal): Promise<void> {
    try {
      const { node, text } = await this.#retry({ path: "nodes", signal }, deadline);
      this.nodes.learn(node, JSON.parse(text));
    } catch (error) {
      // A proxy may refuse just this route. Any other cause of a refusal will recur with the actual request.
      if (!(error instanceof Refused)) throw error;
    }
    this.#discoverAt = now() + DISCOVERY_MS;
  }

  #headers({ headers, requestId }: Call): [string, string][] {
    // The request id is hex-encoded, because a header cannot hold arbitrary text. DO NOT CHANGE the encoding: a retry
    // may come from another release, or from the client of another language.
    const all = Object.entries({ ...headers, authorization: this.#authorization, "idempotency-key": requestId && hex(keyBytes(requestId)) });
    if (all.some(([, value = ""]) => /[^ -~]/.test(value))) throw new Refused("a token, a stamp or a time to live has a character that it cannot have", "Malformed");
    return all.filter((it): it is [string, string] => it[1] !== undefined);
  }

  async #retry(call: Call, deadline: number): Promise<Answer> {
    const target = `/v1/${call.path}?${queryString(call.query)}`;
    const headers = this.#headers(call);
    let error: StarlingError | undefined;
    for (let attempts = 1, silence = SILENCE_MS; now() < deadline; attempts++) {
      call.signal?.throwIfAborted();
      const node = this.nodes.order[0];
      call.node = node;
      const attempt = new AbortController();
      const unwatch = this.#watch(node, attempt, silence, deadline);
      const forget = onAbort(call.signal, () => attempt.abort());
      try {
        const response = await this.#fetch(node + target, { method: call.method, headers, body: call.body, signal: attempt.signal, redirect: "manual", cache: "no-store" });
        const answer = { node, response, text: call.isStream && response.ok ? "" : await response.text() };
        this.hasConnected = true;
        if (response.ok) return answer;
        const problem = problemOf(answer);
        call.isOpen ||= mayHaveHappened(problem);
        if ((error = errorOf(problem)) instanceof Refused) break;
      } catch (failure) {
        call.signal?.throwIfAborted();
        const { code, message } = ((failure as Error).cause ?? failure) as { code?: string; message?: string };
        call.isOpen ||= !NOT_SENT.test(String(code));
        silence *= attempt.signal.aborted ? 2 : 1;
        // Keep an earlier error from a node, which is more informative.
        if (!(error instanceof Unavailable)) error = new Unreachable(`${node} does not answer (${message || code}): check the address and the node`);
      } finally {
        unwatch();
        forget();
      }
      this.nodes.fail(node);
      if (attempts % this.nodes.order.length === 0) {
        if (!this.hasConnected && silence === SILENCE_MS) break;
        await pause(call.signal, Math.min(backoff(), deadline - now()));
      }
    }
    throw settle(error ?? new Unavailable("the timeout has passed"), call.isOpen ? call.requestId : undefined);
  }

  /** Aborts an attempt at the deadline, or when its node is frozen. Returns a function that stops watching. */
  #watch(node: string, attempt: AbortController, silence: number, deadline: number): () => void {
    let isOver = false;
    const look = async (): Promise<void> => {
      timer = later(() => attempt.abort(new Error("timed out")), deadline - now());
      const isHealthy = now() >= deadline || (await this.#isHealthy(node, silence));
      if (isOver || now() >= deadline) return;
      clearTimeout(timer);
      if (isHealthy) timer = later(look, Math.min(WATCH_MS, deadline - now()));
      else attempt.abort(new Error("it fails its health check"));
    };
    let timer = later(look, Math.min(WATCH_MS, deadline - now()));
    return () => {
      isOver = true;
      clearTimeout(timer);
    };
  }

  #isHealthy(node: string, silence: number): Promise<boolean> {
    // Any response shows that the node is alive, even one that CORS keeps the page from reading.
    const begin = (): Promise<boolean> =>
      this.#fetch(`${node}/health/live`, { method: "HEAD", mode: "no-cors", cache: "no-store", signal: AbortSignal.timeout(silence) })
        .then(() => true, () => false)
        .finally(() => this.#checks.delete(node));
    const check = this.#checks.get(node) ?? begin();
    this.#checks.set(node, check);
    return check;
  }
}
