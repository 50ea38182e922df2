// The parts of appends.

import { type Due, type EventHeaders, type Key, type Ttl, type Value, checkOptions, dueText, headersJson, toJson, ttlText, valueBytes } from "./encoding.js";

export interface EventOptions {
  /** Headers that readers get with the value. */
  headers?: EventHeaders;
  /** How long until the value expires. Default: the keyspace's time to live. */
  ttl?: Ttl;
  /**
   * The value is stored at once, but queues hand it out only at this time, unless the key is written again before. Its
   * time to live counts from then.
   */
  due?: Due;
}

/** An event of an append, for a value that needs headers, a time to live or a due time. */
export class Event {
  constructor(readonly value: Value, readonly options: EventOptions = {}) {
    checkOptions(options, "headers", "ttl", "due");
  }

  encode(): object {
    const { headers, ttl, due } = this.options;
    return { action: "put", payload: toJson(valueBytes(this.value)), headers: headersJson(headers), ttl: ttlText(ttl), due: dueText(due) };
  }
}

/** An event of an append that deletes the key. */
export class Tombstone {
  constructor(readonly options: Pick<EventOptions, "headers"> = {}) {}

  encode(): object {
    return { action: "delete", headers: headersJson(this.options.headers) };
  }
}

/** The events and the condition of an append for one key. Without events, the condition is only checked. */
export interface Part {
  key: Key;
  events?: readonly (Value | Event | Tombstone)[];
  /** Requires that the key has no value. */
  ifAbsent?: boolean;
  /** Requires that the key's newest event has this stamp. */
  ifVersion?: string;
  /** Requires that the key's newest event has this revision. Only ordered keyspaces count revisions. */
  ifRevision?: number;
}

export function encodePart({ key, events = [], ifAbsent, ifVersion, ifRevision, ...rest }: Part): object {
  checkOptions(rest);
  if (!Array.isArray(events)) throw new TypeError("expected a list of events, not a single value");
  const encoded = events.map((it) => (it instanceof Event || it instanceof Tombstone ? it : new Event(it)).encode());
  return { key: toJson(key), if_absent: ifAbsent, if_version: ifVersion, if_revision: ifRevision, ...(encoded.length > 0 && { events: encoded }) };
}
