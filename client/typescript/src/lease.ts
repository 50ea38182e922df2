// A lease: a key that has one holder at a time, and expires unless that holder renews it.

import { type Call, named } from "./call.js";
import type { Cluster } from "./cluster.js";
import { type Key, type Value, checkOptions, tag, ttlText, valueBytes } from "./encoding.js";
import { Conflict, LeaseLost } from "./errors.js";
import { now, pause, within } from "./waiting.js";

/** The holder considers the lease lost after this fraction of its time to live, since clocks run at different rates. */
const TRUSTED = 0.9;
/** The holder renews the lease after this fraction of its time to live. */
const RENEWED = 0.25;

export interface LeaseOptions {
  /** How long the lease lasts unless it is renewed, in milliseconds. Default: 10 s. */
  ttl?: number;
  /** The value to store at the key, such as the name of this process. */
  holder?: Value;
  /** How long to wait while another process holds the lease, before throwing `Conflict`. Default: forever. */
  wait?: number;
  /** Aborts the attempt to acquire the lease. */
  signal?: AbortSignal;
}

/** A lease on a key, from `Keyspace.lease`. It is renewed in the background until you release or dispose of it. */
export class Lease implements AsyncDisposable {
  readonly #cluster: Cluster;
  readonly #call: Call;
  readonly #ttl: number;
  readonly #lost = new AbortController();
  readonly #released = new AbortController();
  #renewing?: Promise<void>;
  #stamp = "";
  #sentAt = -Infinity;
  #token = 0n;

  private constructor(cluster: Cluster, call: Call, ttl: number) {
    this.#cluster = cluster;
    this.#call = call;
    this.#ttl = ttl;
  }

  static async take(cluster: Cluster, path: string, key: Key, { ttl = 10_000, holder = "", wait = Infinity, signal, ...rest }: LeaseOptions): Promise<Lease> {
    checkOptions(rest);
    const lease = new Lease(cluster, { path, query: { key }, body: valueBytes(holder) }, ttl);
    const deadline = now() + wait;
    while (!lease.#stamp) {
      try {
        await lease.#write({ "if-none-match": "*" }, signal);
      } catch (error) {
        if (!(error instanceof Conflict) || deadline <= now()) throw error;
        await pause(signal, Math.min(ttl / 10, 1000, deadline - now()));
      }
    }
    if (!lease.held) throw new LeaseLost("taking the lease took as long as it lasts: try again, or give it a longer ttl");
    const [time, counter] = lease.#stamp.split(/[.@]/).map(BigInt);
    lease.#token = (time << 16n) | counter;
    lease.#renewing = lease.#renew().catch((error) => lease.#lost.abort(new LeaseLost(`the lease could not be renewed: ${error}`)));
    return lease;
  }

  /** Whether this process still holds the lease. */
  get held(): boolean {
    return this.#until(TRUSTED) > 0 && !this.signal.aborted && !this.#released.signal.aborted;
  }

  /** A fencing token: every later holder of the lease gets a greater one. */
  get token(): bigint {
    return this.#token;
  }

  /** A signal that is aborted, with `LeaseLost` as its reason, when the lease is lost. */
  get signal(): AbortSignal {
    return this.#lost.signal;
  }

  /** Releases the lease. Throws `LeaseLost` if it had already been lost. */
  async release(): Promise<void> {
    if (this.#released.signal.aborted) return;
    const wasHeld = this.held;
    this.#released.abort();
    if (!wasHeld) throw new LeaseLost("the lease was lost before its work ended: somebody else may have done that too");
    await this.#renewing;
    const headers = { "if-match": tag(this.#stamp) };
    // If the delete fails, the lease simply expires.
    await this.#cluster.requestNow(named({ ...this.#call, method: "DELETE", body: undefined, headers })).catch(() => {});
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.release();
  }

  /** The milliseconds until this share of the time to live has passed. */
  #until(share: number): number {
    return this.#sentAt + share * this.#ttl - now();
  }

  async #write(condition: Call["headers"], signal?: AbortSignal, timeout?: number): Promise<void> {
    const sentAt = now();
    const headers = { ...condition, "starling-ttl": ttlText(this.#ttl) };
    const { text } = await this.#cluster.requestNow(named({ ...this.#call, method: "PUT", headers, signal, timeout }));
    this.#stamp = JSON.parse(text).stamp;
    this.#sentAt = sentAt;
  }

  async #renew(): Promise<void> {
    while (!(await within(this.#until(RENEWED), this.#released.signal))) {
      await this.#write({ "if-match": tag(this.#stamp) }, undefined, this.#until(TRUSTED));
    }
  }
}
