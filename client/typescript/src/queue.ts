// A work queue: what its workers and its operators call.

import { type Call, type RequestOptions, named } from "./call.js";
import { ACK, Keeper, RELEASE, Verdicts, batches, failure } from "./claims.js";
import type { Cluster } from "./cluster.js";
import { type JsonBytes, type Query, type When, camelCased, checkOptions, keyText, segment, snakeCased, toJson } from "./encoding.js";
import { OutcomeUnknown, isOutage } from "./errors.js";
import { Gate } from "./gate.js";
import { Job, type JobFields, claimOf } from "./job.js";
import { parse, stringify } from "./numbers.js";
import type { Filter } from "./options.js";
import { type DeadLetter, type Fields, type OpenJob, type QueueInfo, type QueueSettings, Row } from "./rows.js";
import { Runner } from "./runner.js";
import { filterJson } from "./selection.js";
import { Worker } from "./serving.js";
import { now } from "./waiting.js";

/**
 * The longest wait of one request. It is short, so that the answer itself shows that the node is alive, and so that a
 * worker that stops can wait for the answer and release its jobs.
 */
const POLL_MS = 1000;
/** A node may need this much longer, if it waits for another node. */
const POLL_MARGIN_MS = 2000;
/** How long a worker that ends with the backlog waits for jobs, before it looks at the backlog. */
const EMPTY_POLL_MS = 250;

/**
 * The queue is created with the parts of the `Filter`. A filter never changes: if the queue exists with another one,
 * requests for jobs throw `Refused`.
 */
export interface QueueOptions extends Filter {
  /** Whether each job has the value that its key had before. */
  previous?: boolean;
  /** A job that has no verdict this many milliseconds after it was received has failed, and is retried. Default: 10 min. */
  jobTimeout?: number;
  /** Ends loops, `run` and `receive` by throwing its reason. `run` first releases its running jobs. */
  signal?: AbortSignal;
}

export interface RunOptions {
  /** How many jobs run at the same time. Default: 1. */
  concurrency?: number;
  /** Whether to return once all jobs of the queue are done or dead. */
  untilEmpty?: boolean;
}

type Place = Pick<DeadLetter, "partition" | "offset">;
type JobName = Pick<OpenJob, "partition" | "offset" | "key" | "stamp">;
type OpenJobFields = Omit<OpenJob, "key" | "until"> & { key: JsonBytes | null; until: string };
type LetterFields = Omit<DeadLetter, "key" | "died" | "inLog" | "event"> & { key: JsonBytes; died: string; in_log: boolean; event: Fields | null };

function checkConcurrency(concurrency: number): void {
  if (!(concurrency >= 1)) throw new TypeError("concurrency must be at least 1");
}

/** How a request names a job. One that is due later has only its key. */
const nameOf = ({ partition, offset, key, stamp }: JobName): object =>
  typeof offset !== "number" && key !== undefined ? { key: toJson(key), stamp } : { partition, offset };

const described = (info: QueueInfo): QueueInfo => ({ ...info, settings: camelCased(info.settings) });

/**
 * A work queue, which hands out each write of its keyspace as a job. Get one from `Keyspace.queue`.
 *
 * Give `run` a handler, or iterate over the queue and call each job's `run`. Both wait for jobs until `stop` is called,
 * also through outages. Leaving the loop releases a job that was neither run nor read.
 */
export class Queue implements AsyncIterable<Job> {
  readonly #cluster: Cluster;
  readonly #path: string;
  readonly #verdicts: Verdicts;
  readonly #jobTimeout: number;
  readonly #signal?: AbortSignal;
  readonly #withPrevious: boolean;
  /** The filter, as JSON. */
  readonly #filter?: string;
  #isFilterChecked = false;
  /** Once the queue was seen, a request for jobs no longer creates it. So a dropped queue stays dropped. */
  #isSeen = false;
  #isStopping = false;

  constructor(cluster: Cluster, keyspace: string, readonly name: string, { jobTimeout = 600_000, signal, previous = false, ...filter }: QueueOptions) {
    this.#filter = filterJson(filter);
    this.#withPrevious = previous;
    if (!(jobTimeout > 0)) throw new TypeError("jobTimeout must be positive");
    this.#cluster = cluster;
    this.#path = `${keyspace}/queues/${segment(name)}`;
    this.#verdicts = new Verdicts(cluster, this.#path);
    this.#jobTimeout = jobTimeout;
    this.#signal = signal;
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<Job> {
    while (!this.#isStopping) {
      const [job] = (await this.#tryJobs(1, false)) ?? [];
      if (!job) continue;
      const claim = claimOf(job);
      try {
        yield job;
        claim.isPassed = true;
      } finally {
        if (!claim.isPassed && !claim.isBegun) await this.#verdicts.abandon([claim], claim.isRead ? failure("retry", "its loop ended without a verdict") : RELEASE);
      }
    }
  }

  /**
   * Passes `handler` to the `run` of each job, for `concurrency` jobs at a time. Returns after `stop`, once the running
   * jobs have ended. A handler whose job is lost or takes too long no longer counts, and its job's `signal` is aborted.
   * A job that is marked `alone` runs by itself.
   */
  async run(handler: (job: Job) => unknown, { concurrency = 1, untilEmpty = false, ...rest }: RunOptions = {}): Promise<void> {
    checkOptions(rest);
    checkConcurrency(concurrency);
    await this.#runner(handler, untilEmpty, new Gate()).run(concurrency);
  }

  /** Returns a worker for `Client.serve`, which then does what `run` does. */
  worker(handler: (job: Job) => unknown, { concurrency = 1, ...rest }: Pick<RunOptions, "concurrency"> = {}): Worker {
    checkOptions(rest);
    checkConcurrency(concurrency);
    return new Worker((gate) => this.#runner(handler, false, gate).run(concurrency), () => this.stop());
  }

  /** Makes this handle's loops and runners take no more jobs. */
  stop(): void {
    this.#isStopping = true;
  }

  /** Returns up to `size` jobs (at most 1,000) as soon as there is one, or none after `wait` milliseconds. */
  async receive({ size = 1, wait = 0, ...rest }: { size?: number; wait?: number } = {}): Promise<Job[]> {
    checkOptions(rest);
    for (const deadline = now() + wait; ; ) {
      const jobs = await this.#poll(size, Math.max(0, deadline - now()));
      if (jobs.length > 0 || deadline <= now()) return jobs;
    }
  }

  /** Marks jobs as done, with one request for each thousand. */
  async acknowledge(jobs: Iterable<Job>): Promise<void> {
    await this.#verdicts.end(Array.from(jobs, claimOf), ACK);
  }

  /** Creates the queue, and returns all its settings. If it already exists, these settings are applied to it. */
  async create(settings: QueueSettings = {}, options?: RequestOptions): Promise<Required<QueueSettings>> {
    return camelCased(await this.#json(named({ ...this.#call("", options), method: "PUT", body: this.#definition(settings) })));
  }

  /** Changes settings, and returns all of them. Throws `Refused` if the queue does not exist. */
  async alter(settings: QueueSettings, options?: RequestOptions): Promise<Required<QueueSettings>> {
    return camelCased(await this.#change("PUT", "", snakeCased(settings), options, "alter"));
  }

  /** Makes the queue hand out no jobs until `resume`. Running jobs go on. */
  async pause(options?: RequestOptions): Promise<void> {
    await this.alter({ paused: true }, options);
  }

  /** Makes a paused queue hand out jobs again. */
  async resume(options?: RequestOptions): Promise<void> {
    await this.alter({ paused: false }, options);
  }

  /** Returns the settings of the queue, and how far it is. */
  async describe(options?: RequestOptions): Promise<QueueInfo> {
    return described(await this.#json(this.#call("", options)));
  }

  /** Makes all jobs that were written at or after the time `to` run again, and returns what `describe` does. */
  async rewind({ to, ...options }: { to: When } & RequestOptions): Promise<QueueInfo> {
    if (typeof to !== "string" && !(to instanceof Date)) throw new TypeError("expected { to }, with a time to rewind to");
    return described(await this.#change("POST", "/rewind", { to: to instanceof Date ? to.toISOString() : to }, options));
  }

  /** Drops the queue with its dead letters, which ends its workers with `Refused`. The events stay. */
  async drop(options?: RequestOptions): Promise<void> {
    await this.#cluster.request(named({ ...this.#call("", options), method: "DELETE" })).catch((error) => {
      // If the queue is gone, an earlier attempt of this request has dropped it.
      if (!(error instanceof OutcomeUnknown && error.code === "QueueUnknown")) throw error;
    });
    this.#isSeen = true;
  }

  /** Yields the jobs that have failed for good, by partition and offset. */
  async *deadLetters(options?: RequestOptions): AsyncGenerator<DeadLetter> {
    for await (const { key, died, in_log, event, ...plain } of this.#listed<LetterFields>("/dead", "letters", {}, options)) {
      yield { ...plain, key: keyText(key), died: new Date(died), inLog: in_log, event: event ? new Row({ ...event, key }) : undefined };
    }
  }

  /** Yields the jobs that workers have, that wait after a failure or a postponement, or that are due later. */
  async *jobs(stage: "running" | "waiting" | "due", options?: RequestOptions): AsyncGenerator<OpenJob> {
    for await (const { partition, offset, key, stamp, attempt, until, error } of this.#listed<OpenJobFields>("/jobs", "jobs", { stage }, options)) {
      yield { partition, offset, key: key === null ? undefined : keyText(key), stamp, attempt, until: new Date(until), error };
    }
  }

  /** Ends the waits of jobs that are waiting or due later, and returns how many. */
  runNow(jobs: Iterable<JobName> | AsyncIterable<JobName>, options?: RequestOptions): Promise<number> {
    return this.#changeEach("/jobs/run", "jobs", jobs, options);
  }

  /** Makes dead letters of running and waiting jobs, and deletes the keys of those that are due later. Returns how many. */
  giveUp(jobs: Iterable<JobName> | AsyncIterable<JobName>, options?: RequestOptions): Promise<number> {
    return this.#changeEach("/jobs/give-up", "jobs", jobs, options);
  }

  /** Makes jobs of dead letters again, and returns how many. Letters without an `event` stay. */
  retryDead(letters: Iterable<Place> | AsyncIterable<Place>, options?: RequestOptions): Promise<number> {
    return this.#changeEach("/dead/retry", "letters", letters, options);
  }

  /** Forgets dead letters, and returns how many. */
  dropDead(letters: Iterable<Place> | AsyncIterable<Place>, options?: RequestOptions): Promise<number> {
    return this.#changeEach("/dead/drop", "letters", letters, options);
  }

  #runner(handler: (job: Job) => unknown, untilEmpty: boolean, gate: Gate): Runner {
    const source = {
      verdicts: this.#verdicts,
      jobTimeout: this.#jobTimeout,
      signal: this.#signal,
      isStopping: () => this.#isStopping,
      tryJobs: (size: number) => this.#tryJobs(size, untilEmpty),
    };
    return new Runner(source, handler, gate);
  }

  /** Asks for jobs once. Returns an empty array during an outage, and with `untilEmpty` undefined if the queue is empty. */
  async #tryJobs(size: number, untilEmpty: boolean): Promise<Job[] | undefined> {
    try {
      const jobs = await this.#poll(size, untilEmpty ? EMPTY_POLL_MS : POLL_MS);
      if (this.#isStopping || this.#signal?.aborted) await this.#verdicts.tryEnd(jobs.map(claimOf), RELEASE);
      else if (jobs.length > 0) return jobs;
      else if (untilEmpty && !(await this.describe({ signal: this.#signal })).backlog) return undefined;
    } catch (error) {
      this.#signal?.throwIfAborted();
      if (!isOutage(error) || !this.#cluster.link.hasConnected) throw error;
      this.#cluster.warn(`waiting for ${this.#path}: ${error.message}`);
    }
    return [];
  }

  async #poll(size: number, longest: number): Promise<Job[]> {
    if (this.#filter && !this.#isFilterChecked) await this.#checkFilter();
    // A request that may create the queue does not wait, because the queue could be dropped meanwhile.
    const wait = this.#isSeen ? Math.ceil(Math.min(longest, POLL_MS)) : 0;
    const query = { max: size, wait_ms: wait, create: !this.#isSeen, previous: this.#withPrevious || undefined };
    const times = { timeout: this.#cluster.timeout + wait, extra: wait + POLL_MARGIN_MS };
    const { text } = await this.#cluster.requestNow({ method: "POST", path: `${this.#path}/receive`, query, ...times, signal: this.#signal });
    this.#isSeen = true;
    const jobs: JobFields[] = JSON.parse(text).jobs;
    if (!jobs.length) return [];
    const { claims } = new Keeper(this.#verdicts, jobs.map((it) => it.receipt), jobs[0].lease_ms, this.#jobTimeout);
    return jobs.map((fields, at) => new Job(fields, claims[at]));
  }

  /** Creates the queue with the handle's filter, or throws `Refused` if it exists with another one. */
  async #checkFilter(): Promise<void> {
    const call = this.#call("", { signal: this.#signal });
    // This throws if the queue was dropped since.
    if (this.#isSeen) await this.#cluster.requestNow({ ...call });
    // Without an id, a failure is an outage like any other, and the worker tries again.
    await this.#cluster.requestNow({ ...call, method: "PUT", query: { mode: "create" }, body: this.#definition({}) });
    this.#isSeen = this.#isFilterChecked = true;
  }

  /** The body of a request that creates the queue. */
  #definition(settings: QueueSettings): string {
    return stringify({ ...snakeCased(settings), filter: this.#filter && parse(this.#filter, { exact: true }) });
  }

  async *#listed<T>(path: string, field: string, query: Query, options?: RequestOptions): AsyncGenerator<T> {
    let cursor: string | undefined;
    do {
      const page = await this.#json<Record<string, T[]> & { cursor: string | null }>({ ...this.#call(path, options), query: { ...query, cursor } });
      yield* page[field];
      cursor = page.cursor ?? undefined;
    } while (cursor !== undefined);
  }

  async #changeEach(path: string, field: string, jobs: Iterable<JobName> | AsyncIterable<JobName>, options?: RequestOptions): Promise<number> {
    const names: object[] = [];
    for await (const job of jobs) names.push(nameOf(job));
    let changed = 0;
    for (const batch of batches(names)) changed += (await this.#change<{ changed: number }>("POST", path, { [field]: batch }, options)).changed;
    return changed;
  }

  #call(path: string, { timeout, signal, ...rest }: RequestOptions = {}): Call {
    checkOptions(rest);
    return { path: this.#path + path, answer: "slow", timeout, signal };
  }

  #change<T extends object>(method: string, path: string, body: object, options?: RequestOptions, mode?: string): Promise<T> {
    return this.#json(named({ ...this.#call(path, options), method, query: { mode }, body: stringify(body) }));
  }

  async #json<T>(call: Call): Promise<T> {
    const answer = await this.#cluster.json<T>(call);
    this.#isSeen = true;
    return answer;
  }
}
