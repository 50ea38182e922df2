// What requests return.

import { type JsonBytes, fromJson, keyBytes, keyText, text } from "./encoding.js";
import { type JsonOptions, parse } from "./numbers.js";

/** An event as a node sends it. */
export interface Fields {
  key: JsonBytes;
  payload: JsonBytes;
  stamp: string;
  action: "put" | "delete";
  headers: [string, JsonBytes | null][];
  revision?: number;
  expires?: string;
  due?: string;
  was_due?: string;
  expired?: true;
  erased?: true;
  continued?: true;
}

export interface ChangeFields extends Fields {
  cursor: string;
  id?: string;
  partition?: number;
  offset?: number;
  again?: boolean;
  hidden?: boolean;
  snapshot?: boolean;
  previous?: Omit<Fields, "key"> | { not_kept: true } | null;
}

/** One event of a key. */
export class Row {
  /** The key. Bytes that are not UTF-8 appear as lone surrogates, which every method converts back to those bytes. */
  readonly key: string;
  /** Identifies the event. Pass it as `ifVersion` to write only if the key has not changed since. */
  readonly stamp: string;
  readonly action: "put" | "delete";
  /** The number of the event among its key's events, from 0. Only ordered keyspaces count revisions. */
  readonly revision?: number;
  readonly #fields: Fields;

  constructor(fields: Fields) {
    this.#fields = fields;
    this.key = keyText(fields.key);
    this.stamp = fields.stamp;
    this.action = fields.action;
    this.revision = fields.revision;
  }

  /** The value, as bytes. */
  get value(): Uint8Array {
    return fromJson(this.#fields.payload);
  }

  /** The value, decoded as UTF-8. */
  get text(): string {
    return typeof this.#fields.payload === "string" ? this.#fields.payload : text(this.value);
  }

  /** Parses the value as JSON. Without `exact`, each number is rounded to the nearest `number`. */
  json<T = unknown>(options?: JsonOptions): T {
    return parse(this.text, options);
  }

  /** The exact bytes of the key. */
  get keyBytes(): Uint8Array {
    return keyBytes(this.key);
  }

  /** The names and values of the headers, in order. A name may occur more than once. */
  get headers(): [string, Uint8Array | null][] {
    return this.#fields.headers.map(([name, value]) => [name, value === null ? null : fromJson(value)]);
  }

  /** When the value expires, or undefined if it does not. Always undefined in a stream of changes. */
  get expires(): Date | undefined {
    return this.#fields.expires ? new Date(this.#fields.expires) : undefined;
  }

  /** When the value is due, if that is still ahead. */
  get due(): Date | undefined {
    return this.#fields.due ? new Date(this.#fields.due) : undefined;
  }

  /** When the value was due, if the cluster has written this event because that time had come. */
  get wasDue(): Date | undefined {
    return this.#fields.was_due ? new Date(this.#fields.was_due) : undefined;
  }

  /** Whether this is the delete of a value that expired. */
  get expired(): boolean {
    return this.#fields.expired ?? false;
  }

  /** Whether this is the delete that an erasure wrote, or a placeholder for an erased event. */
  get erased(): boolean {
    return this.#fields.erased ?? false;
  }

  /** Whether the next event of the partition belongs to the same append. Set in histories and changes. */
  get continued(): boolean {
    return this.#fields.continued ?? false;
  }

  /** The id of the transaction that wrote the event, if one did. */
  get transaction(): string | undefined {
    const value = new Map(this.#fields.headers).get("starling.transaction");
    return typeof value === "string" ? value : undefined;
  }
}

/** An event in the log of its partition, or a value of a snapshot. */
export class Change extends Row {
  /**
   * Identifies the write: if a retry has made several events of it, they have different stamps but one id. Use it as the
   * `requestId` of whatever the change causes. Nodes of release 0.4 send none, so it is the stamp.
   */
  readonly id: string;
  /** The position after this change. Pass it to `changes` as `start` to continue from there. */
  readonly cursor: string;
  /** The partition whose log has the event, or undefined for a value of a snapshot. */
  readonly partition?: number;
  /** The position of the event in its partition's log, or undefined for a value of a snapshot. */
  readonly offset?: number;
  /** Whether the log has an earlier event of the same write, because a plain put or delete was retried. */
  readonly again: boolean;
  /**
   * Whether the event leaves its key's value as it is: it arrived after a newer event, or only repeats the value. Jobs and
   * streams with `once` or `hidden` can have such events. A program that copies values skips them.
   */
  readonly hidden: boolean;
  readonly #fields: ChangeFields;

  constructor(fields: ChangeFields) {
    super(fields);
    this.id = fields.id ?? fields.stamp;
    this.cursor = fields.cursor;
    this.partition = fields.partition;
    this.offset = fields.offset;
    this.again = fields.again ?? false;
    this.hidden = fields.hidden ?? false;
    this.#fields = fields;
  }

  /**
   * The value that the key had before this event, or undefined if it had none. Ask for it with the option `previous`.
   * Throws a `RangeError` unless `previousKept`.
   */
  get previous(): Row | undefined {
    if (!this.previousKept) throw new RangeError("the key's history no longer has the previous value: check previousKept");
    const { previous, key } = this.#fields;
    return previous && "stamp" in previous ? new Row({ ...previous, key }) : undefined;
  }

  /** Whether the key's history still tells what the key had before, despite retention and erasures. */
  get previousKept(): boolean {
    const { previous, snapshot } = this.#fields;
    if (previous === undefined && !snapshot) throw new TypeError("pass { previous: true } to queue(), group() or changes() to get previous values");
    return !previous || "stamp" in previous;
  }
}

/**
 * One page of a scan, a history or a query. To continue, in any process, repeat the call with this `cursor`. It is
 * undefined after the last page.
 */
export interface Page {
  rows: Row[];
  cursor?: string;
}

/**
 * The result of a put or a delete. `stamp` identifies the new event, and `acks` is the number of replicas that
 * confirmed it. `superseded` means that the key already has a newer event.
 */
export interface Written {
  stamp: string;
  acks: number;
  superseded: boolean;
}

/**
 * The result of an append. `stamp` and `revision` belong to the last event. `offsets` are the positions of the events
 * in the log of `partition`. They are missing if the append was repeated after retention had dropped it from the log.
 */
export interface Appended {
  stamp: string;
  revision?: number;
  partition: number;
  offsets?: number[];
}

/**
 * The result of a put, a delete or an append in a transaction: the stamp and the revision of its last event. The
 * revision is missing only if the transaction was repeated after the key's history had dropped that event.
 */
export interface Committed {
  stamp: string;
  revision?: number;
}

/**
 * The result of an update: the stamp of its event, and the new value as `text`. The value is missing only if the update
 * was repeated after the key's history had dropped that value.
 */
export class Updated {
  constructor(readonly stamp: string, readonly text?: string) {}

  /** Parses the new value as JSON, as `Row.json` does. */
  json<T = unknown>(options?: JsonOptions): T | undefined {
    return this.text === undefined ? undefined : parse(this.text, options);
  }
}

/**
 * The result of an erasure. `keys` counts the keys that were named, and `existed` those of them that had a value or a
 * history. If that is fewer than expected, check the keyspace and the spelling. `existed` is undefined if it is unknown:
 * in a topic without a key index, if an earlier attempt had already erased a key, or with nodes of release 0.4.
 */
export interface Erased {
  keys: number;
  existed?: number;
}

/**
 * A secondary index and its progress. `building` counts the partitions that are still being built, `indexed` the keys
 * in the index, `skipped` the keys whose values lack the field, and `lag` the events that the index has yet to process.
 */
export interface Index {
  name: string;
  /** All `fields`, with commas between them. */
  field: string;
  /** Nodes of release 0.4 send only `field`. */
  fields?: string[];
  ready: boolean;
  building: number;
  indexed: number;
  skipped: number;
  lag: number;
}

/**
 * A job that has failed for good, with its number of `attempts` and its last `error`. `event` is undefined once neither
 * the log nor the key's history has it. Such a letter cannot be retried.
 */
export interface DeadLetter {
  partition: number;
  offset: number;
  key: string;
  stamp: string;
  attempts: number;
  error: string;
  died: Date;
  inLog: boolean;
  event?: Row;
}

/**
 * A job that is running, waiting, or due later. Its lease or its wait lasts `until` then. `attempt` is the one that runs
 * or comes next, and `error` is that of the last one, if the node still knows it. A job that is due later has no
 * `partition` and `offset` yet. `key` is undefined if the log no longer has the job's event.
 */
export interface OpenJob {
  partition?: number;
  offset?: number;
  key?: string;
  /** The stamp of the put, if the job is due later. */
  stamp?: string;
  attempt: number;
  until: Date;
  error: string;
}

/** The settings of a queue, as /v1/openapi.json describes them. */
export interface QueueSettings {
  fromLatest?: boolean;
  unordered?: boolean;
  leaseMs?: number;
  attempts?: number;
  backoffMs?: number;
  backoffMsMax?: number;
  /** A job is retried until this long after its first failure, even if it has used its attempts. 0 is off. */
  retryForMs?: number;
  unfinishedMax?: number;
  paused?: boolean;
}

/**
 * `backlog` counts the jobs that are neither done nor `dead`, of which some are `leased` or `retrying`. `failures` counts
 * all failed attempts, and `lost` the unfinished jobs that the log has dropped. `oldest` is the time of the oldest
 * unfinished job in RFC 3339. A partition that is `full` has `unfinishedMax` jobs, so its later events wait.
 */
export interface QueueCounts {
  backlog: number;
  leased: number;
  retrying: number;
  dead: number;
  failures: number;
  lost: number;
  /** The offsets that retention had removed before the queue began. Nodes of 0.5 do not send it. */
  missed?: number;
  /** How often the end of a log was lost with its disks. Nodes of 0.5 do not send it. */
  log_losses?: number;
  oldest: string | null;
  full: boolean;
}

/** How far a queue is in one partition: `offset` is that of its oldest unfinished job, or else the log's `end`. */
export interface QueuePartition extends QueueCounts {
  partition: number;
  offset: number;
  end: number;
}

/** A queue and its progress. */
export interface QueueInfo extends QueueCounts {
  keyspace: string;
  queue: string;
  settings: Required<QueueSettings>;
  /** As /v1/openapi.json describes it. Missing if every event is a job. */
  filter?: Record<string, unknown>;
  partitions: QueuePartition[];
}

/** A stored value that does not fit a schema. `field` and `rule` are as in a `SchemaViolation`. */
export interface Misfit {
  key: string;
  field: string;
  rule: string;
  problem: string;
}

/** A misfit as a node sends it. */
export type MisfitFields = Omit<Misfit, "key"> & { key: JsonBytes };

export const misfitOf = ({ key, field, rule, problem }: MisfitFields): Misfit => ({ key: keyText(key), field, rule, problem });
