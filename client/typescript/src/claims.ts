// The attempts at jobs that this process has: extends their leases, and sends their verdicts.

import type { Call } from "./call.js";
import type { Cluster } from "./cluster.js";
import { LeaseLost, Refused } from "./errors.js";
import { stringify } from "./numbers.js";
import { Stalls } from "./stalls.js";
import { type later, now } from "./waiting.js";

/** The most jobs, verdicts or dead letters in one request. */
export const BATCH_MAX = 1000;
const ERROR_LENGTH_MAX = 1024;
/** A lease is extended this many times within its length, so that one extension may be late. */
const EXTENSIONS_PER_LEASE = 3;
/** A worker trusts this fraction of a lease, since the lease began before the answer arrived. */
const TRUSTED = 0.9;
/** A keeper wakes this many times within a lease, and at least at this interval, to notice stalls. */
const TICKS_PER_LEASE = 10;
const TICK_MS_MAX = 1000;
/** If the event loop has stalled for this fraction of a lease, a failed extension is put down to that. */
const STALLED = 0.25;

export interface Verdict {
  verdict: "ack" | "retry" | "postpone" | "give_up" | "extend" | "release";
  error?: string;
  delay_ms?: number;
  lease_ms?: number;
}

export const ACK: Verdict = { verdict: "ack" };
export const RELEASE: Verdict = { verdict: "release" };

/** An error may have lone surrogates, which UTF-8 cannot express. */
export const failure = (verdict: "retry" | "give_up", error: string): Verdict => ({ verdict, error: error.slice(0, ERROR_LENGTH_MAX).replace(/\p{Surrogate}/gu, "?") });

export const batches = <T>(items: readonly T[]): T[][] =>
  Array.from({ length: Math.ceil(items.length / BATCH_MAX) }, (_, at) => items.slice(at * BATCH_MAX, (at + 1) * BATCH_MAX));

/** One attempt at a job. */
export class Claim {
  /** When the lease may have run out, and when the job has taken too long. */
  until: number;
  limit: number;
  /** Whether the program has read the value, has called the job's `run`, or has gone on to the next job. */
  isRead = false;
  isBegun = false;
  isPassed = false;
  /** Whether the program or its handler has ended the attempt. The verdict may still be on its way. */
  hasVerdict = false;
  readonly lost = new AbortController();
  /**
   * Whether the lease ran out because the event loop was too busy to extend it. The handler then goes on: the next
   * attempt would be just as busy, and a late acknowledgement still counts.
   */
  hasLapsed = false;
  /** The keeper's total of stalls when the lease last began. */
  stallsBefore = 0;

  constructor(readonly keeper: Keeper, public receipt: string, jobTimeout: number) {
    this.until = now() + TRUSTED * keeper.lease;
    this.limit = now() + jobTimeout;
  }

  isOpen(): boolean {
    return !this.hasVerdict && !this.lost.signal.aborted;
  }

  /** Goes on under the lease of a later attempt at the same job, so that the job does not run twice at once. */
  takeOver(next: Claim): void {
    next.lose();
    this.receipt = next.receipt;
    this.until = next.until;
    this.stallsBefore = this.keeper.stalls.total();
    this.hasLapsed = false;
  }

  handleRefusedExtension(): void {
    const { verdicts, stalls, lease } = this.keeper;
    const job = `the job ${this.receipt} of ${verdicts.path}`;
    if (this.isBegun && stalls.total() - this.stallsBefore > STALLED * lease) {
      this.hasLapsed = true;
      verdicts.cluster.warn(`${job} goes on without a lease, because this process was too busy to extend it: do not block the event loop, or give the queue a longer lease`);
    } else {
      verdicts.cluster.warn(`${job} has lost its lease`);
      this.lose();
    }
  }

  lose(): void {
    this.keeper.forget(this);
    this.lost.abort(new LeaseLost("the job has lost its lease: another worker may have it by now"));
  }
}

/** Sends the verdicts of one queue. Any node takes them, and a repeated one changes nothing. */
export class Verdicts {
  constructor(readonly cluster: Cluster, readonly path: string) {}

  async extend(claims: readonly Claim[], lease: number): Promise<boolean[]> {
    const sentAt = now();
    const receipts = claims.map((claim) => claim.receipt);
    const stalls = claims.map((claim) => claim.keeper.stalls.total());
    const { text } = await this.cluster.requestNow(this.#call(claims, { verdict: "extend", lease_ms: Math.ceil(lease) }));
    const counted: boolean[] = JSON.parse(text).counted;
    for (const [at, claim] of claims.entries()) {
      // The claim may have taken over a later attempt meanwhile.
      if (claim.receipt !== receipts[at]) continue;
      if (counted[at]) {
        claim.until = sentAt + TRUSTED * lease;
        claim.stallsBefore = stalls[at];
      } else if (claim.isOpen() && !claim.hasLapsed) {
        claim.handleRefusedExtension();
      }
    }
    return counted;
  }

  /** Ends attempts. If that fails, their leases are extended as before. */
  async end(claims: readonly Claim[], verdict: Verdict): Promise<void> {
    for (const batch of batches(claims)) {
      const call = this.#call(batch, verdict);
      const undecided = batch.filter((it) => !it.hasVerdict);
      for (const claim of undecided) claim.hasVerdict = true;
      const { counted } = await this.cluster.json<{ counted: boolean[] }>(call).catch((error) => {
        for (const claim of undecided) claim.hasVerdict = false;
        throw error;
      });
      for (const claim of batch) claim.keeper.forget(claim);
      if (verdict === ACK && counted.includes(false)) throw new Refused("the queue of this job no longer exists", "QueueUnknown");
    }
  }

  /** Ends attempts for good. If no node takes the verdict, their leases run out. */
  tryEnd(claims: readonly Claim[], verdict: Verdict): Promise<void> {
    for (const claim of claims) {
      claim.hasVerdict = true;
      claim.keeper.forget(claim);
    }
    return this.#trySend(claims, verdict);
  }

  /** Takes those of these jobs that are still open away from their handlers. */
  abandon(claims: readonly Claim[], verdict: Verdict): Promise<void> {
    const unfinished = claims.filter((it) => it.isOpen());
    for (const claim of unfinished) claim.lose();
    return this.#trySend(unfinished, verdict);
  }

  async #trySend(claims: readonly Claim[], verdict: Verdict): Promise<void> {
    try {
      for (const batch of batches(claims)) await this.cluster.request(this.#call(batch, verdict));
    } catch (error) {
      this.cluster.warn(`a job of ${this.path} may come again, because its verdict has failed: ${error}`);
    }
  }

  #call(claims: readonly Claim[], verdict: Verdict): Call {
    return { method: "POST", path: `${this.path}/settle`, body: stringify({ verdicts: claims.map(({ receipt }) => ({ receipt, ...verdict })) }) };
  }
}

/** Extends the leases of the jobs of one answer in the background, until each has a verdict or reaches its limit. */
export class Keeper {
  readonly claims: Claim[];
  readonly stalls = new Stalls();
  readonly #kept: Set<Claim>;
  #due: number;
  #isExtending = false;
  #timer?: ReturnType<typeof later>;

  constructor(readonly verdicts: Verdicts, receipts: string[], readonly lease: number, jobTimeout: number) {
    this.claims = receipts.map((receipt) => new Claim(this, receipt, jobTimeout));
    this.#kept = new Set(this.claims);
    this.#due = now() + lease / EXTENSIONS_PER_LEASE;
    this.#schedule();
  }

  forget(claim: Claim): void {
    if (this.#kept.delete(claim) && !this.#kept.size) clearTimeout(this.#timer);
  }

  #open(): Claim[] {
    return [...this.#kept].filter((it) => it.isOpen());
  }

  #schedule(): void {
    if (!this.#kept.size) return;
    const wakeAt = Math.min(this.#isExtending ? Infinity : this.#due, ...this.#open().map((claim) => claim.limit));
    this.#timer = this.stalls.later(() => this.#look(), Math.min(wakeAt - now(), this.lease / TICKS_PER_LEASE, TICK_MS_MAX));
    // A job that the program has forgotten must not keep Node.js running.
    (this.#timer as { unref?(): void }).unref?.();
  }

  /** Does not wait for its requests, or the wait for a node would look like a stall. */
  #look(): void {
    const { cluster, path } = this.verdicts;
    const time = now();
    const overdue = this.#open().filter((it) => it.limit <= time);
    if (overdue.length > 0) {
      cluster.warn(`a job of ${path} has taken longer than its jobTimeout`);
      void this.verdicts.abandon(overdue, failure("retry", "it took longer than its jobTimeout"));
    }
    if (this.#due <= time && !this.#isExtending) {
      this.#due = time + this.lease / EXTENSIONS_PER_LEASE;
      this.#isExtending = true;
      void this.#extend(time).finally(() => (this.#isExtending = false));
    }
    this.#schedule();
  }

  async #extend(time: number): Promise<void> {
    const { cluster, path } = this.verdicts;
    const isSkipped = (claim: Claim): boolean => claim.isPassed && !claim.isBegun;
    for (const claim of this.#open().filter((it) => isSkipped(it) && it.until <= time)) {
      cluster.warn(`a loop over ${path} has skipped a job without a verdict`);
      claim.lose();
    }
    // The program may have asked for a longer lease, which this must not shorten.
    const wanted = this.#open().filter((claim) => !isSkipped(claim) && !claim.hasLapsed && claim.until < time + this.lease);
    try {
      if (wanted.length > 0) await this.verdicts.extend(wanted, this.lease);
    } catch (error) {
      cluster.warn(`cannot extend the jobs of ${path}: ${error}`);
      // During an outage the jobs go on, because their acknowledgements would still count.
      if (error instanceof Refused) for (const claim of this.#open()) claim.lose();
    }
  }
}
