// A member of a consumer group. Membership is not tied to a connection, so it survives the failure of any node.

import { type OnGap, isChange, read, reportGap } from "./changes.js";
import type { Cluster } from "./cluster.js";
import { checkOptions, segment } from "./encoding.js";
import { isOutage } from "./errors.js";
import { type Assignment, Generation, type Group, leave, post } from "./generation.js";
import { Change } from "./rows.js";
import { Worker } from "./serving.js";
import { now, pause } from "./waiting.js";

/** The longest rebalance time and the longest session that a node accepts. */
const REBALANCE_MS_MAX = 1_800_000;
const SESSION_MS_MAX = 1_800_000;

export interface GroupOptions {
  /** Where to start in partitions in which the group has no committed offset. Default: "earliest". */
  start?: "earliest" | "latest";
  /** A name that outlives the process: after a restart, the member takes its old place. */
  instance?: string;
  /** How long the group waits for a silent member before removing it, in milliseconds. Default: 10 s. */
  session?: number;
  /**
   * While members join or leave, how long the group waits for this member to finish its current event, in milliseconds.
   * Default: 1 min.
   */
  rebalance?: number;
  /**
   * A member whose handler takes longer than this gives up its partitions, and joins again when the handler returns. In
   * milliseconds. Default: no limit.
   */
  eventTimeout?: number;
  /** Whether processed events are committed by themselves. Otherwise only `commit` commits. Default: true. */
  autoCommit?: boolean;
  /** Whether each write comes as exactly one event, even if it was retried or arrived after a newer write of its key. */
  once?: boolean;
  /** Whether each event has the value that its key had before. */
  previous?: boolean;
  /** Called if some events are no longer kept, after which the member continues. Without it, the member throws `Gap`. */
  onGap?: OnGap;
  signal?: AbortSignal;
}

const placeOf = ({ partition, offset }: Change): string => `${partition}:${offset}`;

/**
 * A member of a consumer group. `run` calls a handler with the events of its partitions.
 *
 * An event counts as processed when its handler has returned. Processed events are committed about once a second. After
 * a failure, the events that were not committed are delivered again.
 *
 * A member can also be iterated over. An event then counts as processed when the loop asks for the next one.
 */
export class Member implements AsyncIterable<Change> {
  readonly #group: Group;
  readonly #options: GroupOptions;
  #rebalance: number;
  #generation?: Generation;
  #id?: string;
  #isStopping = false;
  #hasHandler = false;
  #wantsCommit = false;
  /** The time limits of events that were processed after `eventTimeout`, by partition and offset. */
  readonly #slowEvents = new Map<string, number>();

  constructor(cluster: Cluster, keyspace: string, name: string, options: GroupOptions) {
    checkOptions(options, "start", "instance", "session", "rebalance", "eventTimeout", "autoCommit", "once", "previous", "onGap", "signal");
    if (!((options.eventTimeout ?? 1) > 0)) throw new TypeError("eventTimeout must be positive");
    this.#group = { cluster, keyspace, path: `groups/${segment(name)}`, session: options.session ?? 10_000, autoCommit: options.autoCommit ?? true };
    this.#options = options;
    this.#rebalance = options.rebalance ?? 60_000;
  }

  /** The partitions that are currently assigned to this member. */
  get partitions(): number[] {
    return this.#generation && !this.#generation.isOut() ? [...this.#generation.partitions] : [];
  }

  /**
   * Joins the group, and calls `handler` with one event after another until `stop` is called. If the handler throws or
   * rejects, the member commits the events before that one, leaves the group, and throws the error. The event that
   * failed is never committed.
   */
  run(handler: (change: Change) => unknown): Promise<void> {
    return this.runBatches(([change]) => handler(change), { size: 1 });
  }

  /** Like `run`, with arrays of up to `size` (100) events that have already arrived. An array fails or succeeds whole. */
  async runBatches(handler: (changes: Change[]) => unknown, { size = 100, ...rest }: { size?: number } = {}): Promise<void> {
    checkOptions(rest);
    if (!(size >= 1)) throw new TypeError("size must be at least 1");
    this.#hasHandler = true;
    try {
      for await (const batch of this.#batches(size)) await handler([...batch]);
    } finally {
      this.#hasHandler = this.#wantsCommit = false;
    }
  }

  /** Returns a worker for `Client.serve`, which then does what `run` does. */
  worker(handler: (change: Change) => unknown): Worker {
    return new Worker(() => this.run(handler), () => this.stop());
  }

  /** Returns a worker for `Client.serve`, which then does what `runBatches` does. */
  batchWorker(handler: (changes: Change[]) => unknown, options?: { size?: number }): Worker {
    return new Worker(() => this.runBatches(handler, options), () => this.stop());
  }

  /** Makes the member leave after the current append. */
  stop(): void {
    this.#isStopping = true;
  }

  /**
   * Commits all events delivered so far, without waiting for the automatic commit. The events of a handler that is still
   * running are committed when it returns, and not if it fails.
   */
  async commit(): Promise<void> {
    const generation = this.#generation;
    if (!generation) return;
    const cursor = this.#hasHandler ? generation.finished : generation.delivered;
    generation.markDue(cursor);
    this.#wantsCommit = cursor !== generation.delivered;
    await generation.commit();
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<Change> {
    for await (const [change] of this.#batches(1)) yield change;
  }

  /** Yields arrays of events. An array counts as processed when the next one is asked for. */
  async *#batches(size: number): AsyncGenerator<Change[]> {
    try {
      for (let generation; (generation = this.#generation = await this.#join()); ) {
        void generation.keep();
        try {
          for await (const batch of this.#read(generation, size)) {
            const began = generation.beginWork(this.#limit(batch));
            yield batch;
            await this.#finish(generation, batch, began);
          }
        } finally {
          this.#generation = undefined;
          await generation.end();
        }
        await this.#recover(generation);
      }
    } finally {
      // A member with an instance name keeps its place.
      if (this.#id && !this.#options.instance) await leave(this.#group, this.#id);
    }
  }

  #limit(batch: Change[]): number {
    const limit = this.#options.eventTimeout ?? Infinity;
    return this.#slowEvents.size ? batch.reduce((most, it) => Math.max(most, this.#slowEvents.get(placeOf(it)) ?? 0), limit) : limit;
  }

  async #finish(generation: Generation, batch: Change[], began: number): Promise<void> {
    // The handler was slow rather than hung. With the same limit, these events would be repeated forever.
    if (generation.isOut() && now() > generation.hungAt) for (const it of batch) this.#slowEvents.set(placeOf(it), 2 * (now() - began));
    generation.markProcessed();
    if (!this.#wantsCommit) return;
    this.#wantsCommit = false;
    generation.markDue(generation.finished);
    await generation.tryCommit();
  }

  /** Prepares the next join, or throws the refusal that rules it out. */
  async #recover({ refusal, longest, silence }: Generation): Promise<void> {
    if (!refusal || refusal.code === "Rebalancing") return;
    if (refusal.code === "EventTimeout") return void (this.#id = undefined);
    if (refusal.code !== "NoMember") throw refusal;
    // A handler that blocks the event loop, and so the heartbeats, would otherwise get the member removed every time.
    const blocked = Math.min(longest, silence);
    if (blocked > this.#group.session / 2) this.#group.session = Math.min(Math.ceil(2 * blocked), SESSION_MS_MAX);
    // Another member is repeating the event that took too long. The join must not evict that member in turn, and the
    // group waits for the greatest rebalance time among its members.
    const needed = Math.ceil(2 * longest);
    this.#rebalance = Math.max(this.#rebalance, Math.min(needed, REBALANCE_MS_MAX));
    const rejoinAt = now() + needed - REBALANCE_MS_MAX;
    while (now() < rejoinAt && !this.#isStopping) await pause(this.#options.signal);
  }

  async #join(): Promise<Generation | undefined> {
    const { cluster, path, keyspace, session } = this.#group;
    const { start, instance, signal } = this.#options;
    const query = { keyspace, from: start, instance, session_ms: session, rebalance_ms: this.#rebalance, member: this.#id };
    const timeout = session + this.#rebalance;
    while (!this.#isStopping) {
      try {
        const assignment: Assignment = JSON.parse((await post(this.#group, "join", query, { timeout, signal, answer: "slow", extra: timeout })).text);
        this.#id = assignment.member;
        return new Generation(this.#group, assignment);
      } catch (error) {
        if (!isOutage(error) || !cluster.link.hasConnected) throw error;
        cluster.warn(`waiting for ${path}: ${error.message}`);
      }
    }
  }

  async #mayRead(generation: Generation): Promise<boolean> {
    this.#options.signal?.throwIfAborted();
    while (!generation.isOver(this.#isStopping)) {
      if (generation.partitions.length > 0 && !generation.isInDoubt()) return true;
      await pause(this.#options.signal);
    }
    return false;
  }

  async *#read(generation: Generation, size: number): AsyncGenerator<Change[]> {
    if (!(await this.#mayRead(generation))) return;
    const query = { from: generation.delivered, partition: generation.partitions.join(), follow: true, previous: this.#options.previous || undefined };
    for await (const lines of read(this.#group.cluster, `keyspaces/${segment(this.#group.keyspace)}`, query, this.#options)) {
      let batch: Change[] = [];
      for (const line of lines.length > 0 ? lines : [{}]) {
        if (batch.length > 0 && (batch.length >= size || line.gap || generation.isOver(this.#isStopping))) {
          yield batch;
          batch = [];
        }
        if (!batch.length && !(await this.#mayRead(generation))) return;
        if (line.gap) await reportGap(line.gap, line.cursor, this.#options.onGap);
        generation.deliver(line);
        if (isChange(line)) batch.push(new Change(line));
        else if (!batch.length) generation.markProcessed();
      }
      if (batch.length > 0) yield batch;
    }
  }
}
