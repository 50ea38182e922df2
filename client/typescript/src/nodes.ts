// The addresses of the nodes, in the order in which they are tried.

/** The answer of /v1/nodes. */
export interface NodeList {
  url: string | null;
  nodes: { url: string | null; liveness: string }[];
}

const LOOPBACK = /^(localhost|127\.[\d.]+|\[::1\])$/;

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
  readonly #seeds: string[];
  #hasChosen = false;

  constructor(seeds: readonly string[]) {
    if (!seeds.length) throw new TypeError("expected at least one address");
    this.order = this.#seeds = [...new Set(seeds.map(normalize))];
  }

  fail(node: string): void {
    this.#sort(this.order, (it) => Number(it === node));
  }

  learn(asked: string, answer: NodeList): void {
    const alive = reachable(asked, answer);
    // If some member's address is missing from the answer, keep all known addresses: it may be one of them.
    const known = this.order.filter((it) => alive.has(it) || this.#seeds.includes(it) || alive.size < answer.nodes.length);
    known.splice(1, 0, ...[...alive.keys()].filter((it) => !known.includes(it)));
    // Spread clients over the nodes, even if all were given the same address.
    this.#sort(known, (it) => Number(!(alive.get(it) ?? it === asked)) + (this.#hasChosen ? 0 : Math.random()));
  }

  #sort(nodes: string[], rank: (node: string) => number): void {
    this.order = nodes.map((node) => ({ node, rank: rank(node) })).sort((one, other) => one.rank - other.rank).map((it) => it.node);
    this.#hasChosen = true;
  }
}
