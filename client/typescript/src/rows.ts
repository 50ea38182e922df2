// What requests return.

import { type JsonBytes, fromJson, keyBytes, keyText, text } from "./encoding.js";

/** An event as a node sends it. */
export interface Fields {
  key: JsonBytes;
  payload: JsonBytes;
  stamp: string;
  action: "put" | "delete";
  headers: [string, JsonBytes | null][];
  revision?: number;
  expires?: string;
  expired?: true;
  erased?: true;
  continued?: true;
}

export interface ChangeFields extends Fields {
  cursor: string;
  partition?: number;
  offset?: number;
  again?: boolean;
}

/** One event of a key. */
export class Row {
  /** Bytes that are not UTF-8 become lone surrogates, which every method takes for those bytes. */
  readonly key: string;
  readonly stamp: string;
  readonly action: "put" | "delete";
  /** Its number among the events of its key, from 0. Only conditional-only keyspaces count them. */
  readonly revision?: number;
  readonly #fields: Fields;

  constructor(fields: Fields) {
    this.#fields = fields;
    this.key = keyText(fields.key);
    this.stamp = fields.stamp;
    this.action = fields.action;
    this.revision = fields.revision;
  }

  get value(): Uint8Array {
    return fromJson(this.#fields.payload);
  }

  get text(): string {
    return typeof this.#fields.payload === "string" ? this.#fields.payload : text(this.value);
  }

  json<T = unknown>(): T {
    return JSON.parse(this.text);
  }

  get keyBytes(): Uint8Array {
    return keyBytes(this.key);
  }

  get headers(): [string, Uint8Array | null][] {
    return this.#fields.headers.map(([name, value]) => [name, value === null ? null : fromJson(value)]);
  }

  /** Reads tell this, changes do not. */
  get expires(): Date | undefined {
    return this.#fields.expires ? new Date(this.#fields.expires) : undefined;
  }

  /** It is the delete of a value that has expired. */
  get expired(): boolean {
    return this.#fields.expired ?? false;
  }

  /** It is the delete of an erasure, or stands in the place of an erased event. */
  get erased(): boolean {
    return this.#fields.erased ?? false;
  }

  /** In a history or among changes: the next event of its partition belongs to the same append. */
  get continued(): boolean {
    return this.#fields.continued ?? false;
  }
}

/** An event in the log of its partition, or a value of a snapshot. */
export class Change extends Row {
  /** Where to start after it. */
  readonly cursor: string;
  /** Undefined in a snapshot, as is the offset. */
  readonly partition?: number;
  readonly offset?: number;
  /** The log has an earlier event of the same plain write, which was repeated. */
  readonly again: boolean;

  constructor(fields: ChangeFields) {
    super(fields);
    this.cursor = fields.cursor;
    this.partition = fields.partition;
    this.offset = fields.offset;
    this.again = fields.again ?? false;
  }
}

/** `acks` replicas have confirmed it. If it is `superseded`, the key already has a newer event. */
export interface Written {
  stamp: string;
  acks: number;
  superseded: boolean;
}

/** `stamp` and `revision` are those of the last event. A late repetition may no longer learn the `offsets`. */
export interface Appended {
  stamp: string;
  revision?: number;
  partition: number;
  offsets?: number[];
}

/** It lacks its value only if the update was repeated after that had left the history. */
export class Updated {
  constructor(readonly stamp: string, readonly text?: string) {}

  json<T = unknown>(): T | undefined {
    return this.text === undefined ? undefined : JSON.parse(this.text);
  }
}

export interface Index {
  name: string;
  field: string;
  ready: boolean;
  building: number;
  indexed: number;
  skipped: number;
  lag: number;
}
