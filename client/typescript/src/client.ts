// A client of a cluster, and the requests that manage its keyspaces.

import { type Call, type ClientOptions, Cluster, type RequestOptions, named } from "./cluster.js";
import { segment, stringify } from "./encoding.js";
import { Conflict, OutcomeUnknown, Refused } from "./errors.js";
import { Keyspace } from "./keyspace.js";

/** The settings of a keyspace, as /v1/openapi.json describes them. */
export interface Settings {
  replication?: number;
  partitions?: number;
  writeLevel?: string;
  readLevel?: string;
  durability?: "sync" | "interval";
  conditionalOnly?: boolean;
  historyVersionsMax?: number | null;
  historyAgeMsMax?: number | null;
  logAgeMs?: number | "forever" | null;
  logBytes?: number | null;
  ttlMs?: number | null;
  keySeparator?: string | null;
  topic?: boolean;
  keyIndex?: boolean;
  compacted?: boolean;
}

const renamed = (fields: object, part: RegExp, to: (part: string) => string): object =>
  Object.fromEntries(Object.entries(fields).map(([name, value]) => [name.replace(part, to), value]));
const encode = (settings: Settings): string => stringify(renamed(settings, /[A-Z]/g, (it) => `_${it.toLowerCase()}`));

/** One is enough for a process or a page. It needs no closing. */
export class Client {
  readonly #cluster: Cluster;

  /** Connects at the first request, and then finds the other nodes. */
  constructor(addresses: string | readonly string[] = "http://127.0.0.1:7400", options: ClientOptions = {}) {
    this.#cluster = new Cluster([addresses].flat(), options);
  }

  /** The addresses that it knows. It uses the first. */
  get nodes(): string[] {
    return [...this.#cluster.nodes.order];
  }

  /** Sends nothing, so the keyspace need not exist yet. */
  keyspace(name = "default"): Keyspace {
    return new Keyspace(this.#cluster, name);
  }

  async keyspaces(options?: RequestOptions): Promise<Record<string, Settings>> {
    const { keyspaces } = await this.#cluster.json<{ keyspaces: { name: string }[] }>({ ...options, path: "keyspaces" });
    return Object.fromEntries(keyspaces.map(({ name, ...settings }) => [name, renamed(settings, /_./g, (it) => it[1].toUpperCase())]));
  }

  /** Creates a keyspace, or gives these settings to the one that exists. */
  async createKeyspace(name: string, settings: Settings = {}, options?: RequestOptions): Promise<Keyspace> {
    await this.#change("PUT", segment(name), { ...options, body: encode(settings) });
    return this.keyspace(name);
  }

  async alterKeyspace(name: string, settings: Settings, options?: RequestOptions): Promise<void> {
    await this.#change("PUT", segment(name), { ...options, body: encode(settings), headers: { "if-match": "*" } }).catch((error) => {
      throw error instanceof Conflict ? new Refused(`no such keyspace: "${name}"`, "KeyspaceUnknown") : error;
    });
  }

  async dropKeyspace(name: string, options?: RequestOptions): Promise<void> {
    await this.#change("DELETE", segment(name), options).catch((error) => {
      // An earlier attempt has dropped it.
      if (!(error instanceof OutcomeUnknown && ["KeyspaceUnknown", "KeyspaceDropped"].includes(error.code ?? ""))) throw error;
    });
  }

  /** Brings back a keyspace that was dropped within the last day. */
  async undropKeyspace(name: string, options?: RequestOptions): Promise<void> {
    await this.#change("POST", `${segment(name)}/undrop`, options);
  }

  /** Makes a keyspace refuse to be dropped, or lifts that. */
  async protectKeyspace(name: string, isProtected = true, options?: RequestOptions): Promise<void> {
    await this.#change(isProtected ? "PUT" : "DELETE", `${segment(name)}/protection`, options);
  }

  #change(method: string, path: string, call?: Partial<Call>): Promise<unknown> {
    return this.#cluster.request({ ...call, method, path: `keyspaces/${path}`, requestId: named() });
  }
}
