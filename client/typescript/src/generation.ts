// The state of a group's member from one join to the next: its heartbeats, and what it may commit.

import { type Answer, type Call, newId } from "./call.js";
import type { Line } from "./changes.js";
import type { Cluster } from "./cluster.js";
import type { Query } from "./encoding.js";
import { OutcomeUnknown, Refused, StarlingError, isOutage } from "./errors.js";
import { Semaphore, now, within } from "./waiting.js";

/** The interval between heartbeats, and between commits. */
const INTERVAL_MS = 1000;

export interface Assignment {
  member: string;
  generation: number;
  partitions: number[];
  cursor: string;
}

export interface Group {
  cluster: Cluster;
  path: string;
  keyspace: string;
  session: number;
  autoCommit: boolean;
}

export const post = ({ cluster, path }: Group, step: string, query: Query, more?: Partial<Call>): Promise<Answer> =>
  cluster.requestNow({ method: "POST", path: `${path}/${step}`, query, scope: path, ...more });

/** If the request fails, the session times out. */
export const leave = (group: Group, member: string): Promise<unknown> => post(group, "leave", { member }).catch(() => {});

export class Generation {
  readonly partitions: number[];
  /** The cursor after the last event that the program got. */
  delivered: string;
  /** The cursor after the last event that the program has processed. */
  finished: string;
  /** The cursor after the last complete append that the program got. */
  #whole: string;
  /** The cursor that the group should store, and the one that it has stored. */
  #due: string;
  #committed = "";
  refusal?: Refused;
  /** When the current event exceeds its time limit. */
  hungAt = Infinity;
  /** Since when the program has had the current appends, and the longest that it has had any. */
  #busySince?: number;
  longest = 0;
  #heardAt = now();
  /** How long the group had not heard from this member when it turned out to have removed it. */
  silence = 0;
  readonly #who: { member: string; generation: number };
  readonly #openAppends = new Set<number | undefined>();
  readonly #ended = new AbortController();
  readonly #committing = new Semaphore(1);

  constructor(readonly group: Group, { member, generation, partitions, cursor }: Assignment) {
    this.#who = { member, generation };
    this.partitions = partitions;
    this.delivered = this.finished = this.#whole = this.#due = cursor;
  }

  /** Sends heartbeats and commits, in the background. */
  async keep(): Promise<void> {
    const { cluster, path, session } = this.group;
    const { signal } = this.#ended;
    while (!(await within(Math.min(INTERVAL_MS, session / 4), signal))) {
      const sentAt = now();
      if (sentAt > this.hungAt) return this.#giveUp();
      try {
        await post(this.group, "heartbeat", this.#who, { timeout: session, signal, scope: undefined });
        this.#heardAt = sentAt;
        await this.commit();
      } catch (error) {
        if (isOutage(error) || error instanceof OutcomeUnknown) cluster.warn(`waiting for ${path}: ${error.message}`);
        if (!(error instanceof Refused)) continue;
        this.#refuse(error);
        if (error.code !== "Rebalancing") return;
        this.#heardAt = sentAt;
      }
    }
  }

  #refuse(refusal: Refused): void {
    this.refusal = refusal;
    this.silence = now() - this.#heardAt;
  }

  async #giveUp(): Promise<void> {
    this.refusal = new Refused("an event has taken longer than eventTimeout", "EventTimeout");
    this.group.cluster.warn(`a member of ${this.group.path} gives up its partitions: ${this.refusal.message}`);
    await this.tryCommit();
    await leave(this.group, this.#who.member);
  }

  async commit(): Promise<void> {
    await this.#committing.take(Infinity);
    try {
      const cursor = this.#due;
      if (!this.partitions.length || cursor === this.#committed) return;
      // With an id, a commit that may have happened ends with `OutcomeUnknown`.
      await post(this.group, "commit", { ...this.#who, keyspace: this.group.keyspace, cursor }, { requestId: newId() });
      this.#committed = cursor;
    } finally {
      this.#committing.give();
    }
  }

  async tryCommit(): Promise<void> {
    try {
      await this.commit();
    } catch (error) {
      this.group.cluster.warn(`${this.group.path} will get some events again, because a commit failed: ${error}`);
      if (error instanceof StarlingError && error.code === "NoMember" && !this.isOut()) {
        this.#refuse(new Refused(error.message, error.code));
      }
    }
  }

  deliver(line: Line): void {
    this.delivered = line.cursor ?? this.delivered;
    if (line.continued) this.#openAppends.add(line.partition);
    else this.#openAppends.delete((line.gap ?? line).partition);
    if (!this.#openAppends.size) this.#whole = this.delivered;
  }

  beginWork(limit: number): number {
    const began = now();
    this.hungAt = began + limit;
    this.#busySince ??= began;
    return began;
  }

  markProcessed(): void {
    this.hungAt = Infinity;
    this.finished = this.delivered;
    if (this.group.autoCommit) this.#due = this.#whole;
    if (this.#busySince === undefined) return;
    this.longest = Math.max(this.longest, now() - this.#busySince);
    if (!this.#openAppends.size) this.#busySince = undefined;
  }

  /** Lets the next commit go as far as this cursor, even if that is within an append. */
  markDue(cursor: string): void {
    this.#whole = this.#due = cursor;
  }

  isOut(): boolean {
    return this.refusal !== undefined && this.refusal.code !== "Rebalancing";
  }

  isOver(isStopping: boolean): boolean {
    return (isStopping || this.refusal !== undefined) && (this.isOut() || !this.#openAppends.size || this.isInDoubt());
  }

  /** Whether the group may soon give the partitions to others, for example because this process was paused. */
  isInDoubt(): boolean {
    return now() - this.#heardAt > (this.group.session * 2) / 3;
  }

  async end(): Promise<void> {
    this.hungAt = Infinity;
    await this.tryCommit();
    this.#ended.abort();
  }
}
