// Gives a request its turn, and retries it at other nodes until one answers or the timeout passes.

import { type Answer, Attempts, type Call } from "./call.js";
import { checkOptions, toJson } from "./encoding.js";
import { Refused, RequestDiffers, StarlingError, Unavailable } from "./errors.js";
import { Link } from "./link.js";
import { Nodes } from "./nodes.js";
import { Semaphore, backoff, now, pause } from "./waiting.js";

const DISCOVERY_MS = 10_000;
/** A node waits this long for the others before it lists them. */
const DISCOVERY_EXTRA_MS = 1000;
const PROBE_INTERVAL_MS = 500;
const PROBE_TIMEOUT_MS = 1500;
/** The most quick requests in flight. Further requests wait, since each one needs a connection. */
const REQUESTS_MAX = 32;
/** The same for pages, and for slow changes. Without TLS, a browser opens only six connections to a node. */
const SLOW_REQUESTS_MAX = "document" in globalThis ? 2 : 16;

export interface ClientOptions {
  /** The user to authenticate as, together with `password`. */
  user?: string;
  password?: string;
  /** A bearer token. If it is set, `user` and `password` are ignored. */
  token?: string;
  /** The default time limit of a request including its retries and the wait for its turn, in milliseconds. Default: 15 s. */
  timeout?: number;
  /** Whether to find the other nodes of the cluster. Default: true. */
  discover?: boolean;
  /**
   * A write whose `requestId` was used for a different write does not happen. With this option it throws
   * `RequestDiffers`. Otherwise it calls `warn`, and returns the result of the first write.
   */
  strictIds?: boolean;
  /** Called with a message, for example when a stream or a group member is waiting out an outage. Default: `console.warn`. */
  warn?: (message: string) => void;
  /** A replacement for the global `fetch`. */
  fetch?: typeof fetch;
}

/** Ranks the errors of a call's attempts by how much they say about the cause. */
function weight(error: StarlingError): number {
  if (error instanceof Unavailable) return error.code === "NoAnswer" || error.code === "TooLate" ? 2 : 3;
  return Number(error.code === "OtherCluster");
}

export class Cluster {
  readonly nodes: Nodes;
  readonly link: Link;
  readonly timeout: number;
  readonly warn: (message: string) => void;
  readonly #strictIds: boolean;
  readonly #turns = { quick: new Semaphore(REQUESTS_MAX), pages: new Semaphore(SLOW_REQUESTS_MAX), slowChanges: new Semaphore(SLOW_REQUESTS_MAX) };
  readonly #probedAt = new Map<string, number>();
  #discoverAt: number;

  constructor(seeds: readonly string[], { user, password = "", token, timeout = 15_000, discover = true, strictIds = false, warn, fetch, ...rest }: ClientOptions) {
    checkOptions(rest);
    this.nodes = new Nodes(seeds);
    this.link = new Link(this.nodes, token === undefined ? user && `Basic ${toJson(`${user}:${password}`).base64}` : `Bearer ${token.trim()}`, fetch);
    this.timeout = timeout;
    this.warn = warn ?? ((message) => console.warn(`starling: ${message}`));
    this.#strictIds = strictIds;
    this.#discoverAt = discover ? -Infinity : Infinity;
  }

  async json<T>(call: Call, attempts?: Attempts): Promise<T> {
    return JSON.parse((await this.request(call, attempts)).text);
  }

  /** Sends the request in its turn. Each kind has its own turns, so that slow requests hold up no quick ones. */
  async request(call: Call, attempts = new Attempts()): Promise<Answer> {
    const deadline = now() + (call.timeout ?? this.timeout);
    const turns = this.#turns[!call.answer ? "quick" : call.scope ? "slowChanges" : "pages"];
    if (!turns.tryTake() && !(await turns.take(deadline, call.signal))) {
      throw attempts.settle(call, new Unavailable("the timeout has passed behind other requests of this client", "Busy"));
    }
    try {
      return await this.requestNow(call, attempts, deadline);
    } finally {
      turns.give();
    }
  }

  /** Sends the request at once, however many others are in flight. */
  async requestNow(call: Call, attempts = new Attempts(), deadline = now() + (call.timeout ?? this.timeout)): Promise<Answer> {
    if (this.#discoverAt === -Infinity) await this.#discover(deadline, call.signal);
    this.refresh();
    try {
      const answer = await this.#retry(call, attempts, deadline);
      // Only an id that the program chose can have been used for another request.
      const error = call.isIdChosen && answer.response.headers.has("starling-request-differs") && this.differs(call);
      if (error) throw error;
      return answer;
    } finally {
      this.link.limits.end(call, attempts);
    }
  }

  /** Warns that the call got the answer of another request with its id, or returns that as an error. */
  differs({ requestId }: Call): RequestDiffers | undefined {
    const message = `the requestId "${requestId}" was used for a different write, so this one has not happened`;
    if (this.#strictIds) return new RequestDiffers(message, "RequestDiffers");
    this.warn(message);
  }

  refresh(): void {
    if (now() < this.#discoverAt) return;
    this.#discoverAt = now() + DISCOVERY_MS;
    // If discovery fails, the known addresses are good enough until the next attempt.
    this.#discover(now() + DISCOVERY_MS).catch(() => {});
  }

  async #discover(deadline: number, signal?: AbortSignal): Promise<void> {
    try {
      const { node, text } = await this.#retry({ path: "nodes", extra: DISCOVERY_EXTRA_MS, signal }, new Attempts(), deadline);
      this.nodes.learn(node, JSON.parse(text));
      this.#probe(this.nodes.candidates);
    } catch (error) {
      // A proxy may refuse just this route. Any other cause of a refusal will recur with the actual request.
      if (!(error instanceof Refused)) throw error;
    }
    this.#discoverAt = now() + DISCOVERY_MS;
  }

  /** Greets nodes in the background, so that no request has to wait for an address that cannot be reached. */
  #probe(nodes: readonly string[]): void {
    for (const node of nodes) {
      if (now() - (this.#probedAt.get(node) ?? -Infinity) < PROBE_INTERVAL_MS) continue;
      this.#probedAt.set(node, now());
      const attempts = Object.assign(new Attempts(), { node, patience: 2 });
      this.link.greet(attempts, now() + PROBE_TIMEOUT_MS).then(() => this.nodes.admit(node), () => {});
    }
  }

  async #retry(call: Call, attempts: Attempts, deadline: number): Promise<Answer> {
    const errors: StarlingError[] = [];
    while (now() < deadline) {
      call.signal?.throwIfAborted();
      const node = this.nodes.choose(attempts.notBefore);
      if (!node) {
        await pause(call.signal, Math.min(backoff() / 2, deadline - now()));
        continue;
      }
      attempts.node = node;
      try {
        return await this.link.attempt(call, attempts, deadline);
      } catch (error) {
        if (!(error instanceof StarlingError) || error === call.signal?.reason) throw error;
        if (error instanceof Refused) throw attempts.settle(call, error);
        errors.push(error);
      }
      if (attempts.silent?.at(-1) === node && now() < deadline) this.#probe([node]);
      this.nodes.fail(node);
      if (errors.length % this.nodes.order.length === 0) {
        if (!this.link.hasConnected && attempts.patience === 1) break;
        this.#probe(this.nodes.candidates);
        await pause(call.signal, Math.min(backoff(), deadline - now()));
      }
    }
    const began = deadline - (call.timeout ?? this.timeout);
    const alive = attempts.silent?.find((node) => (this.nodes.aliveAt.get(node) ?? began) > began);
    if (alive) errors.push(new Unavailable(`${alive} is alive, but has not finished the request in time`, "NoAnswer"));
    throw attempts.settle(call, errors.sort((one, other) => weight(one) - weight(other)).at(-1) ?? new Unavailable("the timeout has passed"));
  }
}
