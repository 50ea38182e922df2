// A key that one holder at a time has, and that expires unless it is renewed.

import { type Call, type Cluster, named } from "./cluster.js";
import { type Key, type Value, checkOptions, tag, ttlText, valueBytes } from "./encoding.js";
import { Conflict, LeaseLost } from "./errors.js";
import { now, pause, within } from "./waiting.js";

/** The holder gives up after this share of the time to live, since clocks run at different rates. */
const TRUSTED = 0.9;
const RENEWED = 0.25;

export interface LeaseOptions {
  /** In milliseconds. Default: 10 s. */
  ttl?: number;
  /** The value of the key. */
  holder?: Value;
  /** How long to wait while another has it, before throwing `Conflict`. Default: for ever. */
  wait?: number;
  /** Ends that wait. */
  signal?: AbortSignal;
}

/** It renews itself until it is released. */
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
    [this.#cluster, this.#call, this.#ttl] = [cluster, call, ttl];
  }

  static async take(cluster: Cluster, path: string, key: Key, { ttl = 10_000, holder = "", wait = Infinity, signal, ...rest }: LeaseOptions): Promise<Lease> {
    checkOptions(rest);
    const [lease, deadline] = [new Lease(cluster, { path, query: { key }, body: valueBytes(holder) }, ttl), now() + wait];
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

  get held(): boolean {
    return this.#until(TRUSTED) > 0 && !this.signal.aborted && !this.#released.signal.aborted;
  }

  /** A fencing token: that of each later holder is greater. */
  get token(): bigint {
    return this.#token;
  }

  /** Is aborted with `LeaseLost` when the lease is lost. */
  get signal(): AbortSignal {
    return this.#lost.signal;
  }

  /** Gives it up. Throws `LeaseLost` if it was lost before. */
  async release(): Promise<void> {
    if (this.#released.signal.aborted) return;
    const wasHeld = this.held;
    this.#released.abort();
    if (!wasHeld) throw new LeaseLost("the lease was lost before its work ended: somebody else may have done that too");
    await this.#renewing;
    const headers = { "if-match": tag(this.#stamp) };
    // Otherwise it expires.
    await this.#cluster.requestNow({ ...this.#call, method: "DELETE", body: undefined, headers, requestId: named() }).catch(() => {});
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.release();
  }

  /** The milliseconds until this share of the time to live has passed. */
  #until(share: number): number {
    return this.#sentAt + share * this.#ttl - now();
  }

  async #write(condition: Call["headers"], signal?: AbortSignal, timeout?: number): Promise<void> {
    const [sentAt, headers] = [now(), { ...condition, "starling-ttl": ttlText(this.#ttl) }];
    const { text } = await this.#cluster.requestNow({ ...this.#call, method: "PUT", headers, requestId: named(), signal, timeout });
    [this.#stamp, this.#sentAt] = [JSON.parse(text).stamp, sentAt];
  }

  async #renew(): Promise<void> {
    while (!(await within(this.#until(RENEWED), this.#released.signal))) {
      await this.#write({ "if-match": tag(this.#stamp) }, undefined, this.#until(TRUSTED));
    }
  }
}
