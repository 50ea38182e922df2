// A member of a consumer group. Nodes keep nothing about its connection, so it outlives any of them.

import { type Line, type OnGap, isChange, read, reportGap } from "./changes.js";
import type { Cluster, RequestOptions } from "./cluster.js";
import { type Query, checkOptions, segment } from "./encoding.js";
import { Refused, isOutage } from "./errors.js";
import { Change } from "./rows.js";
import { Semaphore, now, pause, within } from "./waiting.js";

/** Between commits and heartbeats. */
const INTERVAL_MS = 1000;

export interface GroupOptions {
  /** Where to start in partitions that the group has not read yet. Default: "earliest". */
  start?: "earliest" | "latest";
  /** A name that outlives the process: after a restart, the member takes its old place. */
  instance?: string;
  /** How long the group waits if the member falls silent, in milliseconds. Default: 10 s. */
  session?: number;
  /** How long it waits while the member processes an event. Default: 1 min. */
  rebalance?: number;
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

/** A member from one join to the next. `keep` runs beside the program, and sends its commits and heartbeats. */
class Generation {
  readonly partitions: number[];
  /** The cursors after what the program has got, after the whole appends that it has processed, and in the group. */
  delivered: string;
  processed: string;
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
    this.delivered = this.processed = cursor;
  }

  async keep(): Promise<void> {
    const [{ cluster, path, session }, { signal }] = [this.group, this.#ended];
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

/** Iterate over it. An event counts as processed when the loop asks for the next one. */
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

  /** Those that this member reads now. */
  get partitions(): number[] {
    return [...(this.#generation?.partitions ?? [])];
  }

  /** Lets the loop end after the current append. */
  stop(): void {
    this.#isStopping = true;
  }

  /** Commits all events so far, including the current one, instead of within a second. */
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
      // An instance keeps its place. If the group does not hear this, the session ends by itself.
      if (this.#id && !this.#options.instance) await post(this.#group, "leave", { member: this.#id }).catch(() => {});
    }
  }

  async #join(): Promise<Generation | undefined> {
    const [{ cluster, path, keyspace, session }, { start, instance, rebalance = 60_000, signal }] = [this.#group, this.#options];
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
