// The parts of appends.

import { type EventHeaders, type Key, type Ttl, type Value, checkOptions, headersJson, toJson, ttlText, valueBytes } from "./encoding.js";

export interface EventOptions {
  headers?: EventHeaders;
  ttl?: Ttl;
}

/** In an append, a value with headers or a time to live. */
export class Event {
  constructor(readonly value: Value, readonly options: EventOptions = {}) {
    checkOptions(options, "headers", "ttl");
  }

  encode(): object {
    return { action: "put", payload: toJson(valueBytes(this.value)), headers: headersJson(this.options.headers), ttl: ttlText(this.options.ttl) };
  }
}

/** In an append, a delete. */
export class Tombstone {
  constructor(readonly options: Pick<EventOptions, "headers"> = {}) {}

  encode(): object {
    return { action: "delete", headers: headersJson(this.options.headers) };
  }
}

/** What an append does to one key. Without events, it only checks the condition. */
export interface Part {
  key: Key;
  events?: readonly (Value | Event | Tombstone)[];
  ifAbsent?: boolean;
  ifVersion?: string;
  ifRevision?: number;
}

export function encodePart({ key, events = [], ifAbsent, ifVersion, ifRevision, ...rest }: Part): object {
  checkOptions(rest);
  if (!Array.isArray(events)) throw new TypeError("expected a list of events, not a single value");
  const encoded = events.map((it) => (it instanceof Event || it instanceof Tombstone ? it : new Event(it)).encode());
  return { key: toJson(key), if_absent: ifAbsent, if_version: ifVersion, if_revision: ifRevision, ...(encoded.length > 0 && { events: encoded }) };
}
