// Makes one attempt of a call at one node, after making sure that the node belongs to this client's cluster.

import { type Answer, Attempts, type Call } from "./call.js";
import { hex, keyBytes, queryString } from "./encoding.js";
import { type Problem, Refused, type StarlingError, Unavailable, Unreachable, errorOf, isLate, isTransient, mayHaveHappened } from "./errors.js";
import { ESTIMATE_AGE_MS_MAX, Limits, SILENCE_MS, SLOW_SILENCE_MS } from "./limits.js";
import type { Nodes } from "./nodes.js";
import { later, now, onAbort } from "./waiting.js";

/** While a slow request waits, its node gets a health check after the first time, and then at this interval. */
const WATCH_FIRST_MS = 200;
const WATCH_MS = 500;
/** An address that has answered as a node this recently is not expected to redirect, or to be another cluster's. */
const FAMILIAR_MS = 1000;
/** The error codes with which Node.js reports that nothing was sent. Browsers do not reveal this. */
const NOT_SENT = /^(ECONNREFUSED|ENOTFOUND|EAI_AGAIN|UND_ERR_CONNECT_TIMEOUT)$|CERT|SIGNATURE/;
const TIMED_OUT = new Error("timed out");

/** An attempt that is under way. */
interface Flight {
  node: string;
  controller: AbortController;
  /** When to give up even if the node is healthy. */
  end: number;
  /** How long a health check may take. */
  alive: number;
  /** Whether the attempt is abandoned when it is first looked at, without a health check. */
  isHasty: boolean;
  timer?: ReturnType<typeof later>;
  isOver?: true;
}

function problemOf({ response: { headers, status, statusText }, text }: Answer): Problem {
  return headers.get("content-type") === "application/problem+json" ? JSON.parse(text) : { status, detail: `HTTP ${status} ${statusText}` };
}

/** Returns the milliseconds of a Retry-After header, or 0 if it is missing or malformed. */
function retryAfter(headers: Headers): number {
  const text = headers.get("retry-after") ?? "";
  return /^\d+$/.test(text) ? 1000 * Number(text) : Date.parse(text) - (Date.parse(headers.get("date") ?? "") || Date.now()) || 0;
}

function printable(value: string): string {
  if (/[^ -~]/.test(value)) throw new Refused("a token, a stamp or a time to live has a character that it cannot have", "Malformed");
  return value;
}

export class Link {
  readonly limits = new Limits();
  hasConnected = false;
  readonly #nodes: Nodes;
  readonly #fetch: typeof fetch;
  readonly #authorization?: string;
  /** What the cluster last called itself. Nodes of release 0.4 do not say. */
  #name?: string;
  /** The health checks that are under way, by node. */
  readonly #checks = new Map<string, Promise<boolean>>();

  constructor(nodes: Nodes, authorization?: string, own?: typeof fetch) {
    this.#nodes = nodes;
    this.#authorization = authorization;
    this.#fetch = (url, options) => (own ?? fetch)(url, options);
  }

  /** Returns a successful answer of `attempts.node`, or throws the error of this attempt alone. */
  async attempt(call: Call, attempts: Attempts, deadline: number): Promise<Answer> {
    const { node } = attempts;
    if ((this.#name && !this.#nodes.isTrusted(node)) || this.#lacksTime(call, node)) {
      await this.greet(attempts, deadline, call.signal);
      if (this.#lacksTime(call, node)) throw new Unavailable(`${node} is starting, and does not know the time yet`, "NotReady");
    }
    const answer = await this.#send(call, attempts, deadline, true);
    if (!answer.response.ok) throw this.#failure(call, attempts, answer);
    return answer;
  }

  #lacksTime({ scope }: Call, node: string): boolean {
    // An old node has no time to tell, but may have been upgraded since.
    return scope !== undefined && (this.#nodes.old.has(node) ? this.#nodes.silenceOf(node) : now() - this.limits.learnedAt) > ESTIMATE_AGE_MS_MAX;
  }

  /** Learns the cluster time from `attempts.node`. Throws an error unless that is a node of this cluster. */
  async greet(attempts: Attempts, deadline: number, signal?: AbortSignal): Promise<void> {
    const { node, patience } = attempts;
    const isGiven = this.#nodes.seeds.includes(node);
    const hello: Call = { path: "hello", signal };
    const own = Object.assign(new Attempts(), { node, patience, notBefore: (attempts.notBefore ??= new Map()), silent: (attempts.silent ??= []) });
    // A given address may be that of a proxy which wants the credentials. Anybody may have a discovered one by now.
    const answer = await this.#send(hello, own, deadline, isGiven).finally(() => (attempts.patience = own.patience));
    const { headers, status, ok } = answer.response;
    const isNamed = headers.has("starling-cluster");
    if (status === 421 || isTransient(status)) throw this.#failure(hello, own, answer);
    if (this.#name && !isGiven && !(isNamed && ok)) throw new Unreachable(`${node} does not answer as a node of this cluster`, "OtherCluster");
    if (!(isNamed && this.#name)) this.#nodes.hear(node, true);
  }

  #failure(call: Call, attempts: Attempts, answer: Answer): StarlingError {
    const { node, response } = answer;
    if (response.status === 421) return new Unreachable(`another cluster answers at ${node}: check the address`, "OtherCluster");
    const problem = problemOf(answer);
    const error = errorOf(problem);
    if (mayHaveHappened(problem)) attempts.leaveOpen();
    if (isLate(problem)) attempts.patience *= 2;
    attempts.erased += problem.keys ?? 0;
    attempts.isRefusalFinal = attempts.isFinal(call, error, problem, response);
    (attempts.notBefore ??= new Map()).set(node, now() + retryAfter(response.headers));
    return error;
  }

  #headers({ headers: wanted, requestId }: Call, hasCredentials: boolean): [string, string][] {
    const headers: [string, string][] = [];
    for (const name in wanted) if (wanted[name] !== undefined) headers.push([name, printable(wanted[name])]);
    if (this.#authorization && hasCredentials) headers.push(["authorization", printable(this.#authorization)]);
    if (this.#name) headers.push(["starling-cluster", this.#name]);
    // The request id is hex-encoded, because a header cannot hold arbitrary text. DO NOT CHANGE the encoding: a retry
    // may come from another release, or from the client of another language.
    if (requestId) headers.push(["idempotency-key", hex(keyBytes(requestId))]);
    return headers;
  }

  async #send(call: Call, attempts: Attempts, deadline: number, hasCredentials: boolean): Promise<Answer> {
    const { node } = attempts;
    const url = `${node}/v1/${call.path}?${queryString(call.query)}`;
    const headers = this.#headers(call, hasCredentials);
    attempts.until = undefined;
    const delay = call.scope && !this.#nodes.old.has(node) ? this.limits.impose(call, attempts, headers, deadline) : 0;
    const sentAt = now();
    const flight = this.#watch(call, attempts, delay, deadline);
    const forget = call.signal && onAbort(call.signal, () => flight.controller.abort());
    // Only with "error" and no window does Node.js send a body without first copying it, but it then hides some answers.
    const redirect = this.#nodes.isFamiliar(node, FAMILIAR_MS) ? "error" : "manual";
    const options: RequestInit = { method: call.method, headers, body: call.body, signal: flight.controller.signal, redirect, window: null };
    // No cache answers other methods.
    if (!call.method) options.cache = "no-store";
    if (!hasCredentials) options.credentials = "omit";
    try {
      const response = await this.#fetch(url, options);
      this.#hear(node, response);
      if (!call.answer && !delay && response.status < 500) this.limits.measure(call, now() - sentAt);
      // The body may be large and the link slow, so from here on only a failed health check ends the attempt early.
      flight.isHasty = false;
      flight.end = deadline;
      return { node, response, text: call.answer === "stream" && response.ok ? "" : await response.text() };
    } catch (failure) {
      const { code, message } = ((failure as Error)?.cause ?? failure ?? {}) as { code?: string; message?: string };
      if (!NOT_SENT.test(String(code))) attempts.leaveOpen();
      call.signal?.throwIfAborted();
      if (flight.controller.signal.aborted) attempts.patience *= 2;
      if (flight.controller.signal.reason === TIMED_OUT) (attempts.silent ??= []).push(node);
      throw new Unreachable(`${node} does not answer (${message || code}): check the address and the node`);
    } finally {
      flight.isOver = true;
      clearTimeout(flight.timer);
      forget?.();
    }
  }

  #hear(node: string, { headers, status, ok }: Response): void {
    this.hasConnected = true;
    const name = headers.get("starling-cluster");
    if (name === null) {
      if (ok && (!this.#name || this.#nodes.seeds.includes(node))) this.#nodes.hear(node, true);
    } else if (status !== 421 && (this.#name || this.#nodes.order.includes(node))) {
      // A client takes the name of its cluster from an address that it uses, and never from one that it only probes.
      this.#name = name;
      this.#nodes.hear(node, false);
      const time = Number(headers.get("starling-time"));
      if (time) this.limits.learn(time);
    }
  }

  /** Aborts an attempt at the deadline, or when its node seems frozen. */
  #watch(call: Call, attempts: Attempts, delay: number, deadline: number): Flight {
    const { node } = attempts;
    const isOld = !this.#name || this.#nodes.old.has(node);
    // Haste gains nothing where the next attempt must wait out a long limit, and harms where there are no limits.
    const silence = isOld || (call.answer && call.scope) ? 2 * SILENCE_MS : SILENCE_MS;
    // A slow request needs a time too: behind a load balancer, another node may pass the health checks.
    const wait = isOld ? Infinity : delay + this.limits.allow(call, attempts, silence, SLOW_SILENCE_MS + (call.extra ?? 0));
    const isHasty = !isOld && !call.answer;
    const flight: Flight = { node, controller: new AbortController(), end: Math.min(deadline, now() + wait), alive: silence * this.limits.stretch(attempts), isHasty };
    flight.timer = later(() => this.#look(flight), Math.min(isHasty ? Infinity : WATCH_FIRST_MS, flight.end - now()));
    return flight;
  }

  async #look(flight: Flight): Promise<void> {
    if (flight.isHasty || flight.end <= now()) return flight.controller.abort(TIMED_OUT);
    flight.timer = later(() => this.#look(flight), flight.end - now());
    const isHealthy = await this.#isHealthy(flight.node, flight.alive);
    if (flight.isOver) return;
    clearTimeout(flight.timer);
    if (isHealthy) flight.timer = later(() => this.#look(flight), Math.min(WATCH_MS, flight.end - now()));
    else flight.controller.abort(new Error("it fails its health check"));
  }

  #isHealthy(node: string, wait: number): Promise<boolean> {
    const begin = async (): Promise<boolean> => {
      try {
        // Any response shows that the node is alive, even one that CORS keeps the page from reading.
        await this.#fetch(`${node}/health/live`, { method: "HEAD", mode: "no-cors", cache: "no-store", signal: AbortSignal.timeout(Math.ceil(wait)) });
        this.#nodes.aliveAt.set(node, now());
        return true;
      } catch {
        return false;
      }
    };
    const check = this.#checks.get(node) ?? begin().finally(() => this.#checks.delete(node));
    this.#checks.set(node, check);
    return check;
  }
}
