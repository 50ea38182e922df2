// The addresses of the nodes, in the order in which they are tried.

import { isProxied } from "./proxies.js";
import { now } from "./waiting.js";

/** The answer of /v1/nodes. */
export interface NodeList {
  url: string | null;
  nodes: { url: string | null; liveness: string }[];
}

const LOOPBACK = /^(localhost|127\.[\d.]+|\[::1\])$/;
/** For this long after an answer, a discovered address is taken to be still that of the same node. */
const TRUST_MS = 5000;

function normalize(address: string): string {
  if (!/^https?:\/\/[^@?#]+$/i.test(address)) throw new TypeError("expected an address such as http://db-1:7400, without a password or a query");
  return new URL(address).href.replace(/\/+$/, "");
}

/** Returns the addresses in an answer that this client can use, each with whether its node is alive. */
function reachable(asked: string, answer: NodeList): Map<string, boolean> {
  const used = new URL(asked);
  const own = answer.url && new URL(answer.url);
  const found = new Map<string, boolean>();
  // If the node's own URL differs, a proxy or a tunnel is in between, and the listed addresses are of no use.
  if (!own || used.protocol !== own.protocol || used.port !== own.port || used.pathname !== own.pathname) return found;
  for (const node of answer.nodes) {
    const url = node.url === answer.url ? used : node.url && new URL(node.url);
    if (url && url.protocol === used.protocol && (LOOPBACK.test(used.hostname) || !LOOPBACK.test(url.hostname))) {
      found.set(normalize(url.href), node.liveness === "alive");
    }
  }
  return found;
}

/** The known addresses. A client uses the first until it fails, so a node that is down delays it only once. */
export class Nodes {
  order: string[];
  readonly seeds: string[];
  /** Discovered addresses that have never answered. They may be behind a firewall, so no request goes there. */
  candidates: string[] = [];
  /** The nodes of release 0.4, which know no limits. */
  readonly old = new Set<string>();
  /** When each address last showed any sign of life, and when it last answered as a node. */
  readonly aliveAt = new Map<string, number>();
  readonly #heardAt = new Map<string, number>();
  readonly #failed = new Set<string>();
  /** The node that this client moves to once it has answered, so that clients with the same address spread out. */
  #favourite?: string;
  #hasChosen = false;

  constructor(seeds: readonly string[]) {
    if (!seeds.length) throw new TypeError("expected at least one address");
    this.order = this.seeds = [...new Set(seeds.map(normalize))];
  }

  choose(notBefore?: Map<string, number>): string | undefined {
    return notBefore ? this.order.find((it) => (notBefore.get(it) ?? 0) <= now()) : this.order[0];
  }

  silenceOf(node: string): number {
    return now() - (this.#heardAt.get(node) ?? -Infinity);
  }

  /** Whether the node has answered within this time, and has not failed since. */
  isFamiliar(node: string, ms: number): boolean {
    return !this.#failed.has(node) && this.silenceOf(node) < ms;
  }

  isTrusted(node: string): boolean {
    return this.seeds.includes(node) || this.isFamiliar(node, TRUST_MS);
  }

  hear(node: string, isOld: boolean): void {
    const time = now();
    this.#heardAt.set(node, time);
    this.aliveAt.set(node, time);
    this.#failed.delete(node);
    if (isOld) this.old.add(node);
    else this.old.delete(node);
  }

  fail(node: string): void {
    this.#sort(this.order, (it) => Number(it === node));
    this.#failed.add(node);
    this.#favourite = undefined;
  }

  admit(node: string): void {
    if (!this.candidates.includes(node)) return;
    const at = node === this.#favourite ? 0 : 1 + Math.floor(Math.random() * this.order.length);
    this.order = [...this.order.slice(0, at), node, ...this.order.slice(at)];
    this.candidates = this.candidates.filter((it) => it !== node);
  }

  learn(asked: string, answer: NodeList): void {
    const alive = reachable(asked, answer);
    // NO_PROXY lists the names that people use, and rarely the addresses of the nodes behind them.
    if (!this.seeds.every(isProxied)) for (const node of alive.keys()) if (isProxied(node) && !this.seeds.includes(node)) alive.delete(node);
    // If some member's address is missing from the answer, keep all known addresses: it may be one of them.
    const isWhole = alive.size === answer.nodes.length;
    const order = this.order.filter((it) => alive.has(it) || this.seeds.includes(it) || !isWhole);
    this.candidates = [...new Set([...alive.keys(), ...(isWhole ? [] : this.candidates)])].filter((it) => !order.includes(it));
    if (!this.#hasChosen) {
      const living = [...alive.keys()].filter((it) => alive.get(it));
      this.#favourite = living[Math.floor(Math.random() * living.length)];
    }
    this.#sort(order, (it) => (!this.#hasChosen && it === this.#favourite ? -1 : Number(!(alive.get(it) ?? it === asked))));
  }

  #sort(nodes: string[], rank: (node: string) => number): void {
    this.order = [...nodes].sort((one, other) => rank(one) - rank(other));
    this.#hasChosen = true;
  }
}
