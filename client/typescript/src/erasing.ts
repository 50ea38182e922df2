// Erases keys, in as many requests as that takes.

import { Attempts, named, newId } from "./call.js";
import type { Cluster } from "./cluster.js";
import { type Key, checkOptions, toJson } from "./encoding.js";
import { OutcomeUnknown, StarlingError, Unavailable } from "./errors.js";
import type { WriteOptions } from "./options.js";
import type { Erased } from "./rows.js";

/** A node takes a body of 64 KiB. DO NOT CHANGE these: a repetition from another release must make the same parts. */
const PART_BYTES = 60_000;
const PART_KEYS = 500;
/** What JSON adds to the base64 of a key. */
const KEY_OVERHEAD = 14;

function partsOf(keys: readonly Key[]): object[][] {
  const parts: object[][] = [[]];
  let size = 0;
  for (const base64 of new Set(keys.map((key) => toJson(key).base64))) {
    const needed = base64.length + KEY_OVERHEAD;
    const { length } = parts[parts.length - 1];
    if (length > 0 && (size + needed > PART_BYTES || length === PART_KEYS)) {
      parts.push([]);
      size = 0;
    }
    parts[parts.length - 1].push({ base64 });
    size += needed;
  }
  return parts;
}

async function send(cluster: Cluster, keyspace: string, wanted: object, { requestId, ...rest }: WriteOptions): Promise<Erased> {
  checkOptions(rest, "timeout", "signal");
  const attempts = new Attempts();
  const call = named({ ...rest, method: "POST", path: `${keyspace}/erase`, body: JSON.stringify(wanted), answer: "slow" }, requestId);
  const { keys, existed } = await cluster.json<{ keys: number; existed?: number | null }>(call, attempts);
  // Each attempt counts all the keys of a list, but only those keys of a prefix that were still there.
  return { keys: "prefix" in wanted ? keys + attempts.erased : keys, existed: existed ?? undefined };
}

function added(one: Erased, other: Erased): Erased {
  const existed = one.existed === undefined || other.existed === undefined ? undefined : one.existed + other.existed;
  return { keys: one.keys + other.keys, existed };
}

export async function erasePrefix(cluster: Cluster, keyspace: string, prefix: Key, options: WriteOptions): Promise<number> {
  return (await send(cluster, keyspace, { prefix: toJson(prefix) }, options)).keys;
}

export async function eraseKeys(cluster: Cluster, keyspace: string, keys: readonly Key[], options: WriteOptions): Promise<Erased> {
  const [first, ...others] = partsOf(keys);
  if (!others.length) return send(cluster, keyspace, { keys: first }, options);
  const requestId = newId(options.requestId);
  let erased = await send(cluster, keyspace, { keys: first }, { ...options, requestId });
  for (const [at, part] of others.entries()) {
    try {
      erased = added(erased, await send(cluster, keyspace, { keys: part }, { ...options, requestId: `${requestId}/${at + 1}` }));
    } catch (error) {
      if (!(error instanceof StarlingError)) throw error;
      // The earlier parts are erased, so no error may say that nothing happened.
      throw Object.assign(new OutcomeUnknown(new Unavailable(`only the first ${erased.keys} keys are known to be erased`, error.code), requestId), { cause: error });
    }
  }
  return erased;
}
