// The requests to one keyspace.

import { type Operation, type Result, runBatch } from "./batch.js";
import { type Call, type RequestOptions, named } from "./call.js";
import { isChange, read, reportGap } from "./changes.js";
import type { Cluster } from "./cluster.js";
import { type Key, type Query, type Value, ascii, checkOptions, checkedKey, dueText, headersJson, segment, tag, ttlText, valueBytes } from "./encoding.js";
import { eraseKeys, erasePrefix } from "./erasing.js";
import { Refused, Unavailable, isAbsent } from "./errors.js";
import { type Part, encodePart } from "./events.js";
import { type GroupOptions, Member } from "./group.js";
import { Lease, type LeaseOptions } from "./lease.js";
import { stringify } from "./numbers.js";
import type * as options from "./options.js";
import * as pages from "./pages.js";
import { Queue, type QueueOptions } from "./queue.js";
import { type Appended, Change, type Erased, type Index, type Misfit, type Page, Row, Updated, type Written } from "./rows.js";
import * as schemas from "./schemas.js";
import { takeChanges } from "./updates.js";
import { now, pause } from "./waiting.js";

/** The longest wait for a group in one request. */
const POLL_MS = 10_000;

function amounts(all: options.Amounts = {}): string[] | undefined {
  const pairs = Object.entries(all).map(([field, number]) => `${field}=${number}`);
  return pairs.length > 0 ? pairs : undefined;
}

/** Reads and writes the keys of one keyspace. Get one from `Client.keyspace`. All durations are in milliseconds. */
export class Keyspace {
  readonly #cluster: Cluster;
  readonly #path: string;

  constructor(cluster: Cluster, readonly name: string) {
    this.#cluster = cluster;
    this.#path = `keyspaces/${segment(name)}`;
  }

  /** Returns the value of a key, or undefined if it has no value. With `at`, returns the value that it had then. */
  async get(key: Key, { at, level, ...rest }: options.GetOptions = {}): Promise<Row | undefined> {
    try {
      return new Row(await this.#cluster.json(this.#read("keys", { key: checkedKey(key), row: true, at, level }, rest)));
    } catch (error) {
      if (!(error instanceof Refused && isAbsent(error.code))) throw error;
    }
  }

  /**
   * Sets the value of a key. Bytes and text are stored as they are, and other values as JSON. Throws `Conflict` if
   * `ifAbsent` or `ifVersion` does not hold.
   */
  async put(key: Key, value: Value | bigint, { headers, ttl, due, ifAbsent, ifVersion, level, durability, ...rest }: options.PutOptions = {}): Promise<Written> {
    const call = this.#write("PUT", "keys", { key: checkedKey(key), due: dueText(due), level, durability }, rest, valueBytes(value));
    call.headers = {
      "if-match": tag(ifVersion),
      "if-none-match": ifAbsent ? "*" : undefined,
      "starling-ttl": ttlText(ttl),
      "starling-headers": headers && ascii(headersJson(headers)),
    };
    return this.#cluster.json(call);
  }

  /** Deletes a key, and keeps its history. Throws `Conflict` if `ifVersion` does not hold. */
  async delete(key: Key, { ifVersion, level, durability, ...rest }: options.DeleteOptions = {}): Promise<Written> {
    return this.#cluster.json({ ...this.#write("DELETE", "keys", { key: checkedKey(key), level, durability }, rest), headers: { "if-match": tag(ifVersion) } });
  }

  /**
   * Writes several events of a key atomically: either all are written or none is. Each event is a value, an `Event` or
   * a `Tombstone`. Throws `Conflict` if a condition does not hold.
   */
  async append(key: Key, events: Required<Part>["events"], { ifAbsent, ifVersion, ifRevision, also = [], ...rest }: options.AppendOptions = {}): Promise<Appended> {
    const [first, ...parts] = [{ key, events, ifAbsent, ifVersion, ifRevision }, ...also].map(encodePart);
    const body = stringify({ ...first, more_keys: parts.filter((it) => "events" in it), checks: parts.filter((it) => !("events" in it)) });
    const { stamp, revision, partition, offsets } = await this.#cluster.json<Appended>(this.#write("POST", "append", {}, rest, body));
    return { stamp, revision: revision ?? undefined, partition, offsets: offsets ?? undefined };
  }

  /**
   * Changes fields of a JSON value atomically, and returns the new value. Throws `Rejected` if the update cannot be
   * applied, for example because of a bound or `ifEqual`, and `Conflict` if `ifExists` or `ifVersion` does not hold.
   */
  async update(key: Key, { merge, add, min, max, ttl, due, ifExists, ifVersion, ...others }: options.UpdateOptions): Promise<Updated> {
    if (ifExists && ifVersion !== undefined) throw new TypeError("expected either ifExists or ifVersion");
    const { changes, rest } = takeChanges(others);
    const query = { key: checkedKey(key), add: amounts(add), min: amounts(min), max: amounts(max), due: dueText(due), changes: changes && true };
    const call = this.#write("PATCH", "keys", query, rest, changes ? stringify({ merge, ...changes }) : merge && stringify(merge));
    call.headers = { "if-match": ifExists ? "*" : tag(ifVersion), "starling-ttl": ttlText(ttl) };
    const { response, text } = await this.#cluster.request(call);
    return new Updated(String(response.headers.get("etag")).split('"')[1], text || undefined);
  }

  /**
   * Runs up to 1,000 operations on different keys, and returns their results in order. A batch is not a transaction: if
   * some operations fail, the others still take effect, and `BatchError` has the result or the error of each.
   */
  async batch<const T extends readonly Operation[]>(operations: T, { level, durability, ...rest }: options.BatchOptions = {}): Promise<{ [At in keyof T]: Result<T[At]> }> {
    const call = this.#write("POST", "batch", { level, durability }, rest);
    if (operations.every((it) => it.action === "get")) call.requestId = call.scope = undefined;
    return (await runBatch(this.#cluster, call, operations)) as { [At in keyof T]: Result<T[At]> };
  }

  /**
   * Permanently erases keys together with all their earlier values, and tells how many of them existed. Any number of
   * keys may be given. They are erased some hundred at a time, and `timeout` applies to each part. Put a key from outside
   * in an array, so that it cannot be taken for a list of keys.
   */
  async eraseKeys(keys: Key | Key[], rest: options.WriteOptions = {}): Promise<Erased> {
    return eraseKeys(this.#cluster, this.#path, [keys].flat(), rest);
  }

  /** Like `eraseKeys`, but returns only the number of keys, whether or not they existed. */
  async erase(keys: Key | Key[], rest: options.WriteOptions = {}): Promise<number> {
    return (await this.eraseKeys(keys, rest)).keys;
  }

  /** Erases all keys with this prefix, and returns how many it found. Very many need a longer `timeout`. */
  async erasePrefix(prefix: Key, rest: options.WriteOptions = {}): Promise<number> {
    return erasePrefix(this.#cluster, this.#path, prefix, rest);
  }

  /** Yields the events of a key, including deletes, oldest first unless `descending` is set. */
  history(key: Key, settings?: options.HistoryOptions): AsyncGenerator<Row> {
    return pages.rows(this.#cluster, this.#path, pages.history(key, settings));
  }

  /** Returns one page of `history`, with the cursor of the next. */
  async historyPage(key: Key, settings?: options.HistoryOptions): Promise<Page> {
    return pages.page(this.#cluster, this.#path, pages.history(key, settings));
  }

  /**
   * Yields the current value of each key with this prefix. The keys come in key order if they share a partition key, or
   * with a bound or `descending`. Otherwise they may come partition by partition.
   */
  scan(prefix: Key = "", settings?: options.ScanOptions): AsyncGenerator<Row> {
    return pages.rows(this.#cluster, this.#path, pages.scan(prefix, settings));
  }

  /** Returns one page of `scan`, with the cursor of the next. */
  async scanPage(prefix: Key = "", settings?: options.ScanOptions): Promise<Page> {
    return pages.page(this.#cluster, this.#path, pages.scan(prefix, settings));
  }

  /** Returns the number of rows that `scan` would yield, without fetching them. */
  async scanCount(prefix: Key = "", settings?: options.ScanOptions): Promise<number> {
    return pages.count(this.#cluster, this.#path, pages.scan(prefix, settings));
  }

  /**
   * Yields the rows whose indexed field equals a value or lies within bounds, in the order of that field. Call it as
   * `query(index, { equalTo })` or `query(index, { gte, lte })`.
   *
   * The value may also come in the place of the options, which then follow as `more`. Never pass a value from outside
   * that way: if it is an object, it is taken for options, and can select every row.
   */
  query(index: string, wanted: options.Scalar | readonly options.Scalar[] | options.QueryOptions, more?: options.QueryOptions): AsyncGenerator<Row> {
    return pages.rows(this.#cluster, this.#path, pages.query(index, wanted, more));
  }

  /** Returns one page of `query`, with the cursor of the next. */
  async queryPage(index: string, wanted: options.Scalar | readonly options.Scalar[] | options.QueryOptions, more?: options.QueryOptions): Promise<Page> {
    return pages.page(this.#cluster, this.#path, pages.query(index, wanted, more));
  }

  /** Returns the number of rows that `query` would yield, without fetching them. */
  async queryCount(index: string, wanted: options.Scalar | readonly options.Scalar[] | options.QueryOptions, more?: options.QueryOptions): Promise<number> {
    return pages.count(this.#cluster, this.#path, pages.query(index, wanted, more));
  }

  /**
   * Yields the events of all keys, each once, in the order of its partition's log. Throws `Gap` if some events are no
   * longer kept, unless `onGap` is given.
   */
  async *changes({ start, follow = true, prefix, partitions, only, hidden, once, previous, onCaughtUp, onGap, signal, ...rest }: options.ChangesOptions = {}): AsyncGenerator<Change> {
    checkOptions(rest);
    for await (const lines of read(this.#cluster, this.#path, { from: start, follow, prefix, partition: partitions?.join(), only, hidden, previous: previous || undefined }, { once, signal })) {
      for (const line of lines) {
        signal?.throwIfAborted();
        if (line.gap) await reportGap(line.gap, line.cursor, onGap);
        if (line.caught_up) {
          await onCaughtUp?.();
          onCaughtUp = undefined;
        }
        if (isChange(line)) yield new Change(line);
      }
    }
  }

  /** Returns a member of the consumer group `name`. The member joins when you call its `run`. */
  group(name: string, settings: GroupOptions = {}): Member {
    return new Member(this.#cluster, this.name, name, settings);
  }

  /**
   * Waits until a group has committed the append `until`, or by default everything written so far. Throws `Unavailable`
   * if the group has not got that far when the timeout passes.
   */
  async waitForGroup(name: string, { until, timeout = this.#cluster.timeout, signal }: { until?: Appended } & RequestOptions = {}): Promise<void> {
    let goal: Query = until?.offsets ? { partition: until.partition, offset: until.offsets.at(-1) } : {};
    for (const deadline = now() + timeout; ; ) {
      const wait = Math.ceil(Math.max(0, Math.min(POLL_MS, deadline - now())));
      const query = { keyspace: this.name, timeout_ms: wait, ...goal };
      const { text } = await this.#cluster.requestNow({ path: `groups/${segment(name)}/wait`, query, answer: "slow", extra: 2 * wait, timeout: 2 * wait + this.#cluster.timeout, signal });
      const { reached, cursor } = JSON.parse(text);
      if (reached) return;
      if (deadline <= now()) throw new Unavailable(`the group "${name}" is behind: wait longer, or check its members`, "GroupBehind");
      goal = { cursor };
    }
  }

  /** Returns a handle to a work queue. This sends no request: the first request for jobs creates the queue. */
  queue(name: string, settings: QueueOptions = {}): Queue {
    return new Queue(this.#cluster, this.#path, name, settings);
  }

  /** Returns the names of the keyspace's queues. */
  async queues(rest: RequestOptions = {}): Promise<string[]> {
    const { queues } = await this.#cluster.json<{ queues: { queue: string }[] }>({ ...this.#read("queues", {}, rest), answer: "slow" });
    return queues.map((it) => it.queue);
  }

  /**
   * Acquires a lease on `key`. If another process holds the lease, waits for up to `wait` (by default forever), and
   * then throws `Conflict`.
   */
  async lease(key: Key, settings: LeaseOptions = {}): Promise<Lease> {
    return Lease.take(this.#cluster, `${this.#path}/keys`, checkedKey(key), settings);
  }

  /**
   * Creates an index unless it exists. Waits until it is built, unless `wait` is false. `field` is a field of the JSON
   * values, or an array of up to four. One of them may stand for the elements of an array, as "$.tags[*]".
   */
  async createIndex(name: string, field: string | readonly string[], { wait = true, ...rest }: { wait?: boolean } & RequestOptions = {}): Promise<void> {
    const path = `indexes/${segment(name)}`;
    let index = await this.#cluster.json<Index>({ ...this.#write("PUT", path, {}, rest, JSON.stringify(typeof field === "string" ? { field } : { fields: field })), answer: "slow" });
    while (wait && !index.ready) {
      await pause(rest.signal);
      index = await this.#cluster.json(this.#read(path, {}, rest));
    }
  }

  /** Drops an index. The keys and values of the keyspace are not affected. */
  async dropIndex(name: string, rest: RequestOptions = {}): Promise<void> {
    await this.#cluster.request({ ...this.#write("DELETE", `indexes/${segment(name)}`, {}, rest), answer: "slow" });
  }

  /** Returns the indexes of the keyspace, with their progress. */
  async indexes(rest: RequestOptions = {}): Promise<Index[]> {
    return (await this.#cluster.json<{ indexes: Index[] }>(this.#read("indexes", {}, rest))).indexes;
  }

  /** Returns the keyspace's owner and its schema: the current one, or else that of `version`. */
  async schema(settings: { version?: number } & RequestOptions = {}): Promise<schemas.Contract> {
    return schemas.read(this.#cluster, this.#path, settings);
  }

  /**
   * Sets the keyspace's schema, its owner, or both. Writes that do not fit then throw `SchemaViolation`. Setting the
   * current schema again changes nothing, so a program may do that at each start. If `schema` is undefined, it stays.
   *
   * Throws `BreakingChange` if the schema could break a reader or a writer, and `StoredValuesDoNotFit` if a scan of the
   * keyspace finds values that do not fit. `timeout` is for each part of that scan.
   */
  async setSchema(schema: schemas.Schema | undefined, settings: schemas.SetSchemaOptions = {}): Promise<schemas.ContractAltered> {
    return schemas.set(this.#cluster, this.#path, schema, settings);
  }

  /** Lets the keyspace take any value again. This can break its readers, so it counts as a forced change. */
  async removeSchema(rest: RequestOptions = {}): Promise<schemas.ContractAltered> {
    return schemas.remove(this.#cluster, this.#path, rest);
  }

  /** Scans the keyspace, and yields each value that does not fit `schema`, by default the current one. `timeout` is for each page. */
  checkSchema(schema?: schemas.Schema, rest: RequestOptions = {}): AsyncGenerator<Misfit> {
    return schemas.check(this.#cluster, this.#path, schema, rest);
  }

  /** Proposes a schema from up to `limit` stored values, by default 10,000. It does not set that schema. */
  async inferSchema(settings: { limit?: number } & RequestOptions = {}): Promise<schemas.Inferred> {
    return schemas.infer(this.#cluster, this.#path, settings);
  }

  #read(path: string, query: Query, rest: RequestOptions): Call {
    checkOptions(rest, "timeout", "signal");
    return { path: `${this.#path}/${path}`, query, timeout: rest.timeout, signal: rest.signal };
  }

  #write(method: string, path: string, query: Query, rest: options.WriteOptions, body?: Call["body"]): Call {
    checkOptions(rest, "timeout", "signal", "requestId");
    return named({ method, path: `${this.#path}/${path}`, query, body, timeout: rest.timeout, signal: rest.signal }, rest.requestId);
  }
}
