// A job: one attempt at an event of a queue, and the verdicts on it.

import { ACK, type Claim, RELEASE, type Verdict, failure } from "./claims.js";
import { checkOptions } from "./encoding.js";
import { Change, type ChangeFields } from "./rows.js";
import { now, within } from "./waiting.js";

/** A job as a node sends it. */
export interface JobFields extends Omit<ChangeFields, "cursor"> {
  receipt: string;
  attempt: number;
  lease_ms: number;
  alone?: boolean;
}

const claims = new WeakMap<Job, Claim>();

export function claimOf(job: Job): Claim {
  const claim = claims.get(job);
  if (!claim) throw new TypeError("expected a job");
  return claim;
}

/**
 * One attempt at an event of a queue. Its lease is extended until it has a verdict, or `jobTimeout` has passed. Its
 * `cursor` is empty: a queue keeps its own position.
 */
export class Job extends Change {
  /** The number of this attempt, from 1. The job's `id` is the same in every attempt. */
  readonly attempt: number;
  /** Names this attempt for verdicts over HTTP and on the command line. */
  readonly receipt: string;
  /** Whether the job should run with no other beside it, as in `Queue.run`: it may have killed its last worker. */
  readonly alone: boolean;

  constructor(fields: JobFields, claim: Claim) {
    super({ ...fields, cursor: "" });
    this.attempt = fields.attempt;
    this.receipt = fields.receipt;
    this.alone = fields.alone === true;
    claims.set(this, claim);
  }

  // A value may crash the program outside `run`. That attempt has to count, or the job would never die.
  override get value(): Uint8Array {
    claimOf(this).isRead = true;
    return super.value;
  }

  override get text(): string {
    claimOf(this).isRead = true;
    return super.text;
  }

  /**
   * Whether this process still has the job's lease. If not, another worker may have the job, or its key's next. It is
   * also false while an outage keeps the lease from being extended, and after a verdict.
   */
  get held(): boolean {
    const claim = claimOf(this);
    return claim.isOpen() && !claim.hasLapsed && now() < claim.until;
  }

  /**
   * Is aborted with `LeaseLost` when the lease is known to be lost, or the job has taken longer than `jobTimeout`. But a
   * running handler goes on if the lease has run out because the event loop was blocked.
   */
  get signal(): AbortSignal {
    return claimOf(this).lost.signal;
  }

  /**
   * Calls `handler`, and then acknowledges the job, unless the handler has given a verdict itself. If the handler throws
   * or rejects, that is passed to `warn` and not thrown, and the job is retried later. Once `signal` is aborted, this
   * returns without waiting for the handler.
   */
  async run(handler: (job: Job) => unknown): Promise<void> {
    claimOf(this).isBegun = true;
    const ended = new AbortController();
    // The timer keeps Node.js running until the job's limit, even if the handler waits for nothing.
    void within(Infinity, ended.signal);
    const lost = new Promise((resolve) => this.signal.addEventListener("abort", resolve));
    try {
      if (!this.signal.aborted) await Promise.race([lost, this.#handle(handler)]);
    } finally {
      ended.abort();
    }
  }

  /** Marks the job as done, even if its lease has run out. Once this has succeeded, the job never comes again. */
  acknowledge(): Promise<void> {
    return this.#end(ACK);
  }

  /**
   * Fails this attempt. The job comes again after `delay` milliseconds, or by default after the queue's backoff. After
   * its last attempt, the job becomes a dead letter with this `error`.
   */
  async retry(error = "", { delay, ...rest }: { delay?: number } = {}): Promise<void> {
    checkOptions(rest);
    await this.#end({ ...failure("retry", textOf(error)), delay_ms: delay === undefined ? undefined : Math.ceil(delay) });
  }

  /** Lets the job come again after `delay` milliseconds, at most 7 days, without using up an attempt. */
  async postpone({ delay, ...rest }: { delay: number }): Promise<void> {
    checkOptions(rest);
    if (!Number.isFinite(delay)) throw new TypeError("expected { delay }, in milliseconds");
    await this.#end({ verdict: "postpone", delay_ms: Math.max(0, Math.ceil(delay)) });
  }

  /** Makes the job a dead letter now. */
  async giveUp(error = ""): Promise<void> {
    await this.#end(failure("give_up", textOf(error)));
  }

  /** Hands the job back. The attempt does not count. */
  release(): Promise<void> {
    return this.#end(RELEASE);
  }

  /** Renews the lease for `lease` milliseconds, even beyond `jobTimeout`. Returns false if the lease is lost. */
  async extend({ lease, ...rest }: { lease?: number } = {}): Promise<boolean> {
    checkOptions(rest);
    const claim = claimOf(this);
    if (!claim.isOpen() || claim.hasLapsed) return false;
    const [isCounted] = await claim.keeper.verdicts.extend([claim], lease ?? claim.keeper.lease);
    claim.limit = Math.max(claim.limit, claim.until);
    return isCounted;
  }

  async #handle(handler: (job: Job) => unknown): Promise<void> {
    const claim = claimOf(this);
    const { verdicts } = claim.keeper;
    try {
      await handler(this);
    } catch (error) {
      if (this.signal.aborted) return;
      const text = error instanceof Error ? String(error) : `the handler threw ${typeof error === "string" ? error : `a value of type ${typeof error}`}`;
      verdicts.cluster.warn(`attempt ${this.attempt} at job ${this.receipt} of ${verdicts.path} failed: ${(error instanceof Error && error.stack) || text}`);
      if (claim.isOpen()) await verdicts.tryEnd([claim], failure("retry", text));
      return;
    }
    // This counts even if the lease is lost.
    if (!claim.hasVerdict) await verdicts.tryEnd([claim], ACK);
  }

  #end(verdict: Verdict): Promise<void> {
    const claim = claimOf(this);
    return claim.keeper.verdicts.end([claim], verdict);
  }
}

/** In plain JavaScript, options in the place of the error would otherwise be silently ignored. */
function textOf(error: unknown): string {
  if (typeof error !== "string" && !(error instanceof Error)) throw new TypeError("expected the text of an error");
  return String(error);
}
