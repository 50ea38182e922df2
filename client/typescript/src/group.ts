// A member of a consumer group. Membership is not tied to a connection, so it survives the failure of any node.

import { type Line, type OnGap, isChange, read, reportGap } from "./changes.js";
import type { Cluster, RequestOptions } from "./cluster.js";
import { type Query, checkOptions, segment } from "./encoding.js";
import { Refused, isOutage } from "./errors.js";
import { Change } from "./rows.js";
import { Semaphore, now, pause, within } from "./waiting.js";

/** The interval between heartbeats, and between commits. */
const INTERVAL_MS = 1000;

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
  /** Called if some events are no longer kept, after which the loop continues. Without it, the loop throws `Gap`. */
  onGap?: OnGap;
  signal?: AbortSignal;
}

interface Assignment {
  member: string;
  generation: number;
  partitions: number[];
  cursor: string;
}

interface Group {
  cluster: Cluster;
  path: string;
  keyspace: string;
  session: number;
}

const post = ({ cluster, path }: Group, step: string, query: Query, options?: RequestOptions): Promise<{ text: string }> =>
  cluster.requestNow({ method: "POST", path: `${path}/${step}`, query, ...options });

/** The state of a member from one join to the next. `keep` sends its heartbeats and commits in the background. */
class Generation {
  readonly partitions: number[];
  /** The cursor after the last event that the program got. */
  delivered: string;
  /** The cursor after the last complete append that the program has processed. */
  processed: string;
  /** The cursor that the group has stored. */
  #committed = "";
  refusal?: Refused;
  #heardAt = now();
  readonly #who: Query;
  readonly #openAppends = new Set<number | undefined>();
  readonly #ended = new AbortController();
  readonly #committing = new Semaphore(1);

  constructor(readonly group: Group, { member, generation, partitions, cursor }: Assignment) {
    this.#who = { member, generation };
    this.partitions = partitions;
    this.delivered = cursor;
    this.processed = cursor;
  }

  async keep(): Promise<void> {
    const { cluster, path, session } = this.group;
    const { signal } = this.#ended;
    while (!(await within(Math.min(INTERVAL_MS, session / 4), signal))) {
      const sentAt = now();
      try {
        await post(this.group, "heartbeat", this.#who, { timeout: session, signal });
        this.#heardAt = sentAt;
        await this.commit();
      } catch (error) {
        if (isOutage(error)) cluster.warn(`waiting for ${path}: ${error.message}`);
        if (!(error instanceof Refused)) continue;
        this.refusal = error;
        if (error.code !== "Rebalancing") return;
        this.#heardAt = sentAt;
      }
    }
  }

  commit(): Promise<void> {
    return this.#committing.run(async () => {
      const cursor = this.processed;
      if (!this.partitions.length || cursor === this.#committed) return;
      await post(this.group, "commit", { ...this.#who, keyspace: this.group.keyspace, cursor });
      this.#committed = cursor;
    });
  }

  deliver(line: Line): void {
    this.delivered = line.cursor ?? this.delivered;
    if (line.continued) this.#openAppends.add(line.partition);
    else this.#openAppends.delete((line.gap ?? line).partition);
  }

  markProcessed(): void {
    if (!this.#openAppends.size) this.processed = this.delivered;
  }

  isOver(isStopping: boolean): boolean {
    if (this.refusal && this.refusal.code !== "Rebalancing") return true;
    return (isStopping || this.refusal !== undefined) && (!this.#openAppends.size || this.isInDoubt());
  }

  /** Whether the group may soon give the partitions to others, for example because this process was paused. */
  isInDoubt(): boolean {
    return now() - this.#heardAt > (this.group.session * 2) / 3;
  }

  async end(): Promise<void> {
    await this.commit().catch((error) => this.group.cluster.warn(`${this.group.path} will get some events again, because a commit failed: ${error}`));
    this.#ended.abort();
  }
}

/**
 * A member of a consumer group. Iterate over it with `for await` to get the events of its partitions.
 *
 * An event counts as processed when the loop asks for the next one. Processed events are committed about once a second.
 * After a failure, the events that were not committed are delivered again.
 */
export class Member implements AsyncIterable<Change> {
  readonly #group: Group;
  readonly #options: GroupOptions;
  #generation?: Generation;
  #id?: string;
  #isStopping = false;

  constructor(cluster: Cluster, keyspace: string, name: string, options: GroupOptions) {
    checkOptions(options, "start", "instance", "session", "rebalance", "onGap", "signal");
    this.#group = { cluster, keyspace, path: `groups/${segment(name)}`, session: options.session ?? 10_000 };
    this.#options = options;
  }

  /** The partitions that are currently assigned to this member. */
  get partitions(): number[] {
    return [...(this.#generation?.partitions ?? [])];
  }

  /** Ends the loop after the current append. */
  stop(): void {
    this.#isStopping = true;
  }

  /** Commits all events delivered so far, including the current one, without waiting for the automatic commit. */
  async commit(): Promise<void> {
    if (this.#generation) this.#generation.processed = this.#generation.delivered;
    await this.#generation?.commit();
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<Change> {
    try {
      for (let generation; (generation = this.#generation = await this.#join()); ) {
        void generation.keep();
        try {
          yield* this.#read(generation);
        } finally {
          this.#generation = undefined;
          await generation.end();
        }
        if (generation.refusal && !["Rebalancing", "NoMember"].includes(generation.refusal.code ?? "")) throw generation.refusal;
      }
    } finally {
      // A member with an instance name keeps its place. If the leave request fails, the session times out.
      if (this.#id && !this.#options.instance) await post(this.#group, "leave", { member: this.#id }).catch(() => {});
    }
  }

  async #join(): Promise<Generation | undefined> {
    const { cluster, path, keyspace, session } = this.#group;
    const { start, instance, rebalance = 60_000, signal } = this.#options;
    const query = { keyspace, from: start, instance, session_ms: session, rebalance_ms: rebalance, member: this.#id };
    while (!this.#isStopping) {
      try {
        const assignment: Assignment = JSON.parse((await post(this.#group, "join", query, { timeout: session + rebalance, signal })).text);
        this.#id = assignment.member;
        return new Generation(this.#group, assignment);
      } catch (error) {
        if (!isOutage(error) || !cluster.hasConnected) throw error;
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

  async *#read(generation: Generation): AsyncGenerator<Change> {
    if (!(await this.#mayRead(generation))) return;
    const query = { from: generation.delivered, partition: generation.partitions.join(), follow: true };
    for await (const lines of read(this.#group.cluster, `keyspaces/${segment(this.#group.keyspace)}`, query, this.#options.signal)) {
      for (const line of lines.length > 0 ? lines : [{}]) {
        if (!(await this.#mayRead(generation))) return;
        if (line.gap) await reportGap(line.gap, line.cursor, this.#options.onGap);
        generation.deliver(line);
        if (isChange(line)) yield new Change(line);
        generation.markProcessed();
      }
    }
  }
}
