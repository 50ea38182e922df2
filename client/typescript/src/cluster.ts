// Sends a request until a node answers it.

import { type Bytes, type Query, checkOptions, hex, keyBytes, queryString, toJson } from "./encoding.js";
import { type Problem, Refused, type StarlingError, Unavailable, Unreachable, errorOf, mayHaveHappened, settle } from "./errors.js";
import { Nodes } from "./nodes.js";
import { Semaphore, backoff, later, now, onAbort, pause } from "./waiting.js";

/** A node that is silent for this long is taken for frozen. It doubles each time, in case all are only slow. */
export const SILENCE_MS = 1500;
/** A request may take all its time, as long as its node answers a health check this often. */
const WATCH_MS = 500;
const DISCOVERY_MS = 10_000;
/** Further requests wait, since each needs a connection. */
const REQUESTS_MAX = 32;
/** Errors of Node.js before anything was sent. A browser does not tell. */
const NOT_SENT = /^(ECONNREFUSED|ENOTFOUND|EAI_AGAIN|UND_ERR_CONNECT_TIMEOUT)$|CERT|SIGNATURE/;

export interface ClientOptions {
  user?: string;
  password?: string;
  token?: string;
  /** For a request with all its retries, in milliseconds. Default: 15 s. */
  timeout?: number;
  /** Whether to find the other nodes. Default: yes. */
  discover?: boolean;
  /** Is told of the outages that streams and groups wait out. Default: `console.warn`. */
  warn?: (message: string) => void;
  fetch?: typeof fetch;
}

export interface RequestOptions {
  /** In milliseconds, with all retries. */
  timeout?: number;
  /** A write that is aborted may still happen. */
  signal?: AbortSignal;
}

export interface Call extends RequestOptions {
  method?: string;
  path: string;
  query?: Query;
  body?: Bytes | string;
  headers?: Record<string, string | undefined>;
  /** Only writes have one. */
  requestId?: string;
  /** The caller reads the body. */
  isStream?: boolean;
  /** Set while it runs: the last node, and whether an attempt may have taken effect without saying so. */
  node?: string;
  isOpen?: boolean;
}

export interface Answer {
  node: string;
  response: Response;
  text: string;
}

export function named(requestId?: string): string {
  if (requestId === "") throw new TypeError("requestId is empty");
  // Pages without TLS have only the second.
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

  /** Neither waits for other requests, nor keeps them waiting. */
  async requestNow(call: Call): Promise<Answer> {
    const deadline = now() + (call.timeout ?? this.timeout);
    if (this.#discoverAt === -Infinity) await this.#discover(deadline, call.signal);
    this.refresh();
    return this.#retry(call, deadline);
  }

  refresh(): void {
    if (now() < this.#discoverAt) return;
    this.#discoverAt = now() + DISCOVERY_MS;
    // The known addresses will do until the next time.
    this.#discover(now() + DISCOVERY_MS).catch(() => {});
  }

  async #discover(deadline: number, signal?: AbortSignal): Promise<void> {
    try {
      const { node, text } = await this.#retry({ path: "nodes", signal }, deadline);
      this.nodes.learn(node, JSON.parse(text));
    } catch (error) {
      // A proxy may refuse this route alone. Any other cause comes up again with the request itself.
      if (!(error instanceof Refused)) throw error;
    }
    this.#discoverAt = now() + DISCOVERY_MS;
  }

  #headers({ headers, requestId }: Call): [string, string][] {
    // A header cannot have every text. DO NOT CHANGE: a repetition may come from another release or language.
    const all = Object.entries({ ...headers, authorization: this.#authorization, "idempotency-key": requestId && hex(keyBytes(requestId)) });
    if (all.some(([, value = ""]) => /[^ -~]/.test(value))) throw new Refused("a token, a stamp or a time to live has a character that it cannot have", "Malformed");
    return all.filter((it): it is [string, string] => it[1] !== undefined);
  }

  async #retry(call: Call, deadline: number): Promise<Answer> {
    const [target, headers] = [`/v1/${call.path}?${queryString(call.query)}`, this.#headers(call)];
    let error: StarlingError | undefined;
    for (let attempts = 1, silence = SILENCE_MS; now() < deadline; attempts++) {
      call.signal?.throwIfAborted();
      const [node, attempt] = [(call.node = this.nodes.order[0]), new AbortController()];
      const [unwatch, forget] = [this.#watch(node, attempt, silence, deadline), onAbort(call.signal, () => attempt.abort())];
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
        // A node's reason says more.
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

  /** Aborts an attempt at the deadline, or when its node is frozen. Returns a function that ends this. */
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
    // Any answer will do, even one that a page may not read.
    const begin = (): Promise<boolean> =>
      this.#fetch(`${node}/health/live`, { method: "HEAD", mode: "no-cors", cache: "no-store", signal: AbortSignal.timeout(silence) })
        .then(() => true, () => false)
        .finally(() => this.#checks.delete(node));
    const check = this.#checks.get(node) ?? begin();
    this.#checks.set(node, check);
    return check;
  }
}
