// Runs a handler for several jobs of a queue at a time.

import { BATCH_MAX, RELEASE, type Verdicts } from "./claims.js";
import type { Gate } from "./gate.js";
import { type Job, claimOf } from "./job.js";
import { now, onAbort, within } from "./waiting.js";

/** How often a runner that waits at the gate looks at it. */
const GATE_INTERVAL_MS = 20;

/** What a runner needs of its queue. */
export interface Source {
  verdicts: Verdicts;
  jobTimeout: number;
  signal?: AbortSignal;
  isStopping(): boolean;
  /** Asks for up to `size` jobs once. Returns undefined if the runner has to end because the queue is empty. */
  tryJobs(size: number): Promise<Job[] | undefined>;
}

/** A runner takes only as many jobs as it can begin at once. */
export class Runner {
  readonly #source: Source;
  readonly #handler: (job: Job) => unknown;
  readonly #gate: Gate;
  readonly #running = new Set<Job>();
  /** The job that waits for the others to end, so that it can run alone. */
  #waiting?: Job;
  #wake = (): void => {};

  constructor(source: Source, handler: (job: Job) => unknown, gate: Gate) {
    this.#source = source;
    this.#handler = handler;
    this.#gate = gate;
  }

  async run(concurrency: number): Promise<void> {
    const { signal, verdicts } = this.#source;
    let released: Promise<void> | undefined;
    const forget = onAbort(signal, () => (released = verdicts.abandon(Array.from(this.#running, claimOf), RELEASE)));
    try {
      await this.#startJobs(concurrency);
    } finally {
      await this.#waitForFewer(1);
      forget();
      await released;
    }
    signal?.throwIfAborted();
  }

  #isOver(): boolean {
    return this.#source.isStopping() || this.#source.signal?.aborted === true;
  }

  async #startJobs(concurrency: number): Promise<void> {
    while (!this.#isOver()) {
      if (this.#gate.reservedFor) {
        await within(GATE_INTERVAL_MS);
        continue;
      }
      this.#gate.requests++;
      try {
        const jobs = await this.#source.tryJobs(Math.min(Math.ceil(concurrency) - this.#running.size, BATCH_MAX));
        if (!jobs) return;
        await this.#accept(jobs);
      } finally {
        this.#gate.requests--;
      }
      if (this.#waiting) await this.#startAlone(this.#waiting);
      await this.#waitForFewer(concurrency);
    }
  }

  async #accept(jobs: Job[]): Promise<void> {
    const placeOf = ({ partition, offset }: Job): string => `${partition}:${offset}`;
    const earlier = new Map(Array.from(this.#running, (job) => [placeOf(job), job]));
    const ordinary: Job[] = [];
    const unwanted: Job[] = [];
    for (const job of jobs) {
      const running = earlier.get(placeOf(job));
      if (running && running.attempt < job.attempt && claimOf(running).isOpen()) claimOf(running).takeOver(claimOf(job));
      else if (!job.alone) ordinary.push(job);
      // If this job waited here, the other one could kill the process, and cost it an attempt.
      else if (this.#gate.reservedFor) unwanted.push(job);
      else this.#waiting = this.#gate.reservedFor = job;
    }
    this.#start(ordinary);
    await this.#source.verdicts.abandon(unwanted.map(claimOf), RELEASE);
  }

  async #startAlone(job: Job): Promise<void> {
    const claim = claimOf(job);
    this.#waiting = undefined;
    // The wait for other jobs does not count against this one.
    claim.limit = Infinity;
    while (claim.isOpen() && !this.#isOver()) {
      if (this.#gate.isClear()) {
        claim.limit = now() + this.#source.jobTimeout;
        return this.#start([job]);
      }
      await within(GATE_INTERVAL_MS);
    }
    this.#gate.leave(job);
    await this.#source.verdicts.abandon([claim], RELEASE);
  }

  #start(jobs: Job[]): void {
    // The first handler may abort the signal at once, which has to release all these jobs.
    for (const job of jobs) {
      this.#running.add(job);
      this.#gate.running.add(job);
    }
    for (const job of jobs) void job.run(this.#handler).finally(() => this.#free(job));
  }

  #free(job: Job): void {
    this.#running.delete(job);
    this.#gate.leave(job);
    this.#wake();
  }

  async #waitForFewer(count: number): Promise<void> {
    while (this.#running.size >= count) await new Promise<void>((resolve) => (this.#wake = resolve));
  }
}
