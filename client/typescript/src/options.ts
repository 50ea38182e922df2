// The options of requests to a keyspace.

import type { RequestOptions } from "./call.js";
import type { OnGap } from "./changes.js";
import type { Due, Key, Level, Ttl, When } from "./encoding.js";
import type { EventOptions, Part } from "./events.js";
import type { Decimal } from "./numbers.js";

/** A value of an indexed field. */
export type Scalar = string | number | bigint | Decimal | boolean;
/** Numbers by field name. Pass a number as a `Decimal` or a string to keep all of its digits. */
export type Amounts = Record<string, number | bigint | Decimal | string>;

export interface WriteOptions extends RequestOptions {
  /**
   * Writes with the same id and key are applied only once within an hour, so you can safely repeat a write with the
   * `requestId` of its `OutcomeUnknown` error. Default: a new id.
   */
  requestId?: string;
}

export interface GetOptions extends RequestOptions {
  /** Reads the value that the key had at this point. */
  at?: When;
  /** How many replicas must answer. Default: the keyspace's read level. */
  level?: Level;
}

export interface BatchOptions extends WriteOptions {
  /** How many replicas must answer. Default: the keyspace's level. */
  level?: Level;
  /**
   * Whether a replica confirms a write once it is on disk ("sync"), or shortly before ("interval"). Default: the
   * keyspace's durability.
   */
  durability?: "sync" | "interval";
}

export interface DeleteOptions extends BatchOptions {
  /** Requires that the key's newest event has this stamp. */
  ifVersion?: string;
}

export interface PutOptions extends DeleteOptions, EventOptions {
  /** Requires that the key has no value. */
  ifAbsent?: boolean;
}

export interface AppendOptions extends WriteOptions, Omit<Part, "key" | "events"> {
  /** Other keys with the same partition key to write or check in the same append. */
  also?: readonly Part[];
}

/** The options of an update that need data format 5. */
export interface FieldOptions {
  /** Rejects the update unless each field has its value beforehand. A missing field counts as null. */
  ifEqual?: Record<string, unknown>;
  /** Rejects the update if a field has its value beforehand. */
  ifNotEqual?: Record<string, unknown>;
  /** A merge patch that applies first, and only if the key has no value. */
  initial?: object;
  /** Like `ttl`, but only if the key has no value. */
  initialTtl?: Ttl;
  /** Elements to remove from arrays. */
  remove?: Record<string, readonly unknown[]>;
  /** Elements to add at the ends of arrays. A missing field counts as the empty array. */
  append?: Record<string, readonly unknown[]>;
  /** Like `append`, but leaves out the elements that an array already has. */
  include?: Record<string, readonly unknown[]>;
}

export interface UpdateOptions extends WriteOptions, FieldOptions {
  /** A JSON merge patch: sets the fields that it has, and removes the fields that it sets to null. */
  merge?: object;
  /** Numbers to add to fields. A missing field counts as 0. */
  add?: Amounts;
  /** Rejects the update if a field would end up less than its number. */
  min?: Amounts;
  /** Rejects the update if a field would end up greater than its number. */
  max?: Amounts;
  /** How long until the value expires. Default: the value keeps its expiry time. */
  ttl?: Ttl;
  /** When the value is due. Default: a value that is due later keeps its time. */
  due?: Due;
  /** Requires that the key has a value. Otherwise a key without one starts from `{}`. */
  ifExists?: boolean;
  /** Requires that the key's newest event has this stamp. */
  ifVersion?: string;
}

/** Conditions on the fields of a JSON value, all of which must hold. */
export interface Conditions {
  /** The values that fields must have. A missing field counts as null. */
  ifEqual?: Record<string, unknown>;
  /** The values that fields must not have. */
  ifNotEqual?: Record<string, unknown>;
  /** Inclusive lower bounds, which only numbers meet. */
  min?: Amounts;
  /** Inclusive upper bounds, which only numbers meet. */
  max?: Amounts;
}

/** Which events are the jobs of a queue. An event must meet every part. The `Conditions` are about the value after it. */
export interface Filter extends Conditions {
  prefix?: Key;
  kinds?: readonly ("put" | "delete" | "expire" | "erase")[];
  /** Values of fields that the key has after the event, and did not have before. */
  became?: Record<string, unknown>;
  /** Like `ifEqual`, for the value before the event. The next three are like the other conditions. */
  was?: Record<string, unknown>;
  wasNot?: Record<string, unknown>;
  wasMin?: Amounts;
  wasMax?: Amounts;
}

/** The options of reads that fetch their rows page by page. The timeout applies to each page. */
export interface PageOptions extends RequestOptions {
  descending?: boolean;
  pageSize?: number;
  /** Continues after the `Page` that had this cursor. All other arguments must be the same. */
  cursor?: string;
}

export interface HistoryOptions extends PageOptions {
  /** Starts after the event with this stamp. */
  after?: string;
  /** Only events from this point on. */
  since?: When;
  /** Only events up to and including this point. */
  until?: When;
  /** Only events from this revision on. Only ordered keyspaces count revisions. */
  fromRevision?: number;
  level?: Level;
}

export interface ScanOptions extends PageOptions, Conditions {
  /** Only this key and greater keys. */
  gte?: Key;
  /** Only keys that are less than this one. */
  lt?: Key;
  /** Reads the values that the keys had at this point, or "now". All pages then show the same moment. */
  at?: When;
  level?: Level;
}

export interface QueryOptions extends PageOptions, Conditions {
  /**
   * The value to look for. In an index of several fields, the value of the first field or an array with those of the
   * first fields; the bounds are then about the next one. Anything else throws a `TypeError`, even `undefined`.
   */
  equalTo?: Scalar | readonly Scalar[];
  gte?: Scalar;
  gt?: Scalar;
  lte?: Scalar;
  lt?: Scalar;
  /** Whether to wait until the index has all earlier writes. Otherwise recent rows may be missing. Default: true. */
  wait?: boolean;
}

export interface ChangesOptions {
  /** Where to start: "earliest" (the default), "latest", "snapshot", a time, or the `cursor` of a change. */
  start?: When;
  /** Whether to wait for new events at the end of the logs. Default: true. */
  follow?: boolean;
  prefix?: Key;
  partitions?: readonly number[];
  only?: "put" | "delete";
  /** Whether to include events that arrived after a newer event of their key. */
  hidden?: boolean;
  /**
   * Includes those too, and leaves out the further events of a write that was retried: each write comes exactly once. The
   * last event of a key is then not always its value.
   */
  once?: boolean;
  /** Whether each change has the value that its key had before. */
  previous?: boolean;
  /** Called once, when the stream first reaches the end of the logs. */
  onCaughtUp?: () => unknown;
  /** Called if some events are no longer kept, after which the loop continues. Without it, the loop throws `Gap`. */
  onGap?: OnGap;
  signal?: AbortSignal;
}
