// The options of requests about a keyspace.

import type { OnGap } from "./changes.js";
import type { RequestOptions } from "./cluster.js";
import type { Key, Level, Ttl, When } from "./encoding.js";
import type { EventOptions, Part } from "./events.js";

export type Scalar = string | number | bigint | boolean;
/** By field. A string keeps all digits of a number. */
export type Amounts = Record<string, number | bigint | string>;

export interface WriteOptions extends RequestOptions {
  /** Writes with the same id and key happen once within an hour. Default: a new one. */
  requestId?: string;
}

export interface GetOptions extends RequestOptions {
  at?: When;
  level?: Level;
}

export interface BatchOptions extends WriteOptions {
  level?: Level;
  durability?: "sync" | "interval";
}

export interface DeleteOptions extends BatchOptions {
  ifVersion?: string;
}

export interface PutOptions extends DeleteOptions, EventOptions {
  ifAbsent?: boolean;
}

export interface AppendOptions extends WriteOptions, Omit<Part, "key" | "events"> {
  /** Writes or checks further keys of the same partition key. */
  also?: readonly Part[];
}

export interface UpdateOptions extends WriteOptions {
  merge?: object;
  add?: Amounts;
  min?: Amounts;
  max?: Amounts;
  ttl?: Ttl;
  ifExists?: boolean;
  ifVersion?: string;
}

/** The timeout is for each page. */
export interface PageOptions extends RequestOptions {
  descending?: boolean;
  pageSize?: number;
}

export interface HistoryOptions extends PageOptions {
  after?: string;
  since?: When;
  until?: When;
  fromRevision?: number;
  level?: Level;
}

export interface ScanOptions extends PageOptions {
  gte?: Key;
  lt?: Key;
  level?: Level;
}

export interface QueryOptions extends PageOptions {
  gte?: Scalar;
  gt?: Scalar;
  lte?: Scalar;
  lt?: Scalar;
  /** Whether the result must have all earlier writes. Default: yes. */
  wait?: boolean;
}

export interface ChangesOptions {
  /** "earliest", which is the default, "latest", "snapshot", a time, or the `cursor` of a change. */
  start?: When;
  /** Whether to wait for new events at the end. Default: yes. */
  follow?: boolean;
  prefix?: Key;
  partitions?: readonly number[];
  only?: "put" | "delete";
  hidden?: boolean;
  onCaughtUp?: () => unknown;
  /** Without it, the loop throws `Gap` where events are no longer kept. */
  onGap?: OnGap;
  signal?: AbortSignal;
}
