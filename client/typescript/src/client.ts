// A client of a cluster, and the requests that manage its keyspaces.

import { type Call, type RequestOptions, named } from "./call.js";
import { type ClientOptions, Cluster } from "./cluster.js";
import { camelCased, segment, snakeCased } from "./encoding.js";
import { Conflict, OutcomeUnknown, Refused } from "./errors.js";
import { Keyspace } from "./keyspace.js";
import { stringify } from "./numbers.js";
import type { WriteOptions } from "./options.js";
import { Worker } from "./serving.js";
import { type Step, type Transacted, transact } from "./transaction.js";

/** The settings of a keyspace, as /v1/openapi.json describes them. */
export interface Settings {
  replication?: number;
  partitions?: number;
  writeLevel?: string;
  readLevel?: string;
  durability?: "sync" | "interval";
  ordered?: boolean;
  conditionalOnly?: boolean;
  readOnly?: boolean;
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

const encode = (settings: Settings): string => stringify(snakeCased(settings));

/** A client of a cluster. One is enough for a whole process or page, and it does not need to be closed. */
export class Client {
  readonly #cluster: Cluster;

  /**
   * Creates a client from the URLs of one or more nodes. It connects on its first request, and then finds the other
   * nodes by itself.
   */
  constructor(addresses: string | readonly string[] = "http://127.0.0.1:7400", options: ClientOptions = {}) {
    this.#cluster = new Cluster([addresses].flat(), options);
  }

  /** The addresses of the known nodes, in the order in which the client tries them. */
  get nodes(): string[] {
    return [...this.#cluster.nodes.order, ...this.#cluster.nodes.candidates];
  }

  /** Returns a handle to a keyspace. This sends no request, so the keyspace need not exist yet. */
  keyspace(name = "default"): Keyspace {
    return new Keyspace(this.#cluster, name);
  }

  /**
   * Runs up to 100 steps on keys of ordered keyspaces, and returns their results in order. All of them happen,
   * or none: `Conflict` and `Rejected` name the `step` that has refused.
   */
  async transaction<const T extends readonly Step[]>(steps: T, options: WriteOptions = {}): Promise<Transacted<T>> {
    return transact(this.#cluster, steps, options);
  }

  /**
   * Runs workers of queues and groups until SIGTERM or SIGINT, and returns once their running jobs have ended. A second
   * signal has its usual effect. If a worker fails, the others stop in the same way, and its error is thrown. This also
   * returns once every worker's queue or member was stopped.
   */
  serve(workers: readonly Worker[]): Promise<void> {
    return Worker.serve(workers);
  }

  /** Returns the settings of all keyspaces, by name. */
  async keyspaces(options?: RequestOptions): Promise<Record<string, Settings>> {
    const { keyspaces } = await this.#cluster.json<{ keyspaces: { name: string }[] }>({ ...options, path: "keyspaces" });
    return Object.fromEntries(keyspaces.map(({ name, ...settings }) => [name, camelCased<Settings>(settings)]));
  }

  /** Creates a keyspace and returns it. If the keyspace already exists, these settings are applied to it. */
  async createKeyspace(name: string, settings: Settings = {}, options?: RequestOptions): Promise<Keyspace> {
    await this.#change("PUT", segment(name), { ...options, body: encode(settings) });
    return this.keyspace(name);
  }

  /** Changes settings of a keyspace. Throws `Refused` if the keyspace does not exist. */
  async alterKeyspace(name: string, settings: Settings, options?: RequestOptions): Promise<void> {
    await this.#change("PUT", segment(name), { ...options, body: encode(settings), headers: { "if-match": "*" } }).catch((error) => {
      throw error instanceof Conflict ? new Refused(`no such keyspace: "${name}"`, "KeyspaceUnknown") : error;
    });
  }

  /** Drops a keyspace with all its keys and their history. `undropKeyspace` can bring it back for a day. */
  async dropKeyspace(name: string, options?: RequestOptions): Promise<void> {
    await this.#change("DELETE", segment(name), options).catch((error) => {
      // If the keyspace is gone, an earlier attempt of this request has dropped it.
      if (!(error instanceof OutcomeUnknown && ["KeyspaceUnknown", "KeyspaceDropped"].includes(error.code ?? ""))) throw error;
    });
  }

  /** Brings back a keyspace that was dropped within the last day. */
  async undropKeyspace(name: string, options?: RequestOptions): Promise<void> {
    await this.#change("POST", `${segment(name)}/undrop`, options);
  }

  /** Protects a keyspace from being dropped. With `isProtected` set to false, removes the protection. */
  async protectKeyspace(name: string, isProtected = true, options?: RequestOptions): Promise<void> {
    await this.#change(isProtected ? "PUT" : "DELETE", `${segment(name)}/protection`, options);
  }

  #change(method: string, path: string, call?: Partial<Call>): Promise<unknown> {
    return this.#cluster.request(named({ ...call, method, path: `keyspaces/${path}`, answer: "slow" }));
  }
}
