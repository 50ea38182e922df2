// Sends a batch, and repeats the operations that have not succeeded yet.

import type { Call, Cluster } from "./cluster.js";
import { type Key, type Value, checkOptions, toJson } from "./encoding.js";
import { BatchError, type Problem, StarlingError, Unavailable, errorOf, isAbsent, mayHaveHappened, settle } from "./errors.js";
import { Event, type EventOptions } from "./events.js";
import { type Fields, Row, type Written } from "./rows.js";
import { now, pause } from "./waiting.js";

type Put = { action: "put"; key: Key; value: Value; ifAbsent?: boolean; ifVersion?: string } & EventOptions;
/** One operation of a batch: a get, a put or a delete. */
export type Operation = { action: "get"; key: Key } | Put | { action: "delete"; key: Key; ifVersion?: string };
export type Result<T> = T extends { action: "get" } ? Row | undefined : Written;
type Outcome = Problem | ((Fields | Written) & { status: number });

function encode(operation: Operation): object {
  const { action, key, value, headers, ttl, ifAbsent, ifVersion, ...rest } = operation as Put;
  checkOptions(rest);
  const event = action === "put" && new Event(value, { headers, ttl }).encode();
  return { action, key: toJson(key), ...event, if_absent: ifAbsent, if_version: ifVersion };
}

function resultOf(outcome: Outcome): Result<Operation> | StarlingError {
  if ("detail" in outcome) return isAbsent(outcome.code) ? undefined : errorOf(outcome);
  return "payload" in outcome ? new Row(outcome) : outcome;
}

export async function runBatch(cluster: Cluster, template: Call, operations: readonly Operation[]): Promise<unknown[]> {
  const encoded = operations.map(encode);
  const maybeDone = new Set<number>();
  const deadline = now() + (template.timeout ?? cluster.timeout);
  const results: unknown[] = [];
  for (let left = [...encoded.keys()]; left.length > 0; ) {
    const call = { ...template, body: JSON.stringify({ operations: left.map((at) => encoded[at]) }), timeout: deadline - now() };
    try {
      for (const [index, outcome] of (await cluster.json<{ results: Outcome[] }>(call)).results.entries()) {
        results[left[index]] = resultOf(outcome);
        if (mayHaveHappened(outcome)) maybeDone.add(left[index]);
      }
    } catch (error) {
      if (!results.length || !(error instanceof StarlingError)) throw error;
      break;
    } finally {
      if (call.isOpen) for (const at of left) maybeDone.add(at);
    }
    left = left.filter((at) => results[at] instanceof Unavailable);
    if (left.length > 0) {
      cluster.nodes.fail(call.node ?? "");
      await pause(call.signal);
    }
  }
  for (const at of maybeDone) {
    const result = results[at];
    if (result instanceof StarlingError && operations[at].action !== "get") results[at] = settle(result, template.requestId);
  }
  const errors = results.filter((it) => it instanceof StarlingError);
  if (errors.length > 0) throw new BatchError(errors, results);
  return results;
}
