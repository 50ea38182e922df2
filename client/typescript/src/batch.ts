// Sends a batch, and repeats the operations that have not succeeded yet.

import { Attempts, type Call } from "./call.js";
import type { Cluster } from "./cluster.js";
import { type Key, type Value, checkOptions, toJson } from "./encoding.js";
import { BatchError, OutcomeUnknown, type Problem, StarlingError, Unavailable, errorOf, isAbsent, isLate, mayHaveHappened } from "./errors.js";
import { Event, type EventOptions } from "./events.js";
import { type Fields, Row, type Written } from "./rows.js";
import { backoff, now, pause } from "./waiting.js";

/** The time that a node gets for each operation. */
const OPERATION_MS = 2;

type Put = { action: "put"; key: Key; value: Value; ifAbsent?: boolean; ifVersion?: string } & EventOptions;
/** One operation of a batch: a get, a put or a delete. */
export type Operation = { action: "get"; key: Key } | Put | { action: "delete"; key: Key; ifVersion?: string };
export type Result<T> = T extends { action: "get" } ? Row | undefined : Written;
type Outcome = (Problem | ((Fields | Written) & { status: number })) & { differs?: true };

function encode(operation: Operation): object {
  const { action, key, value, headers, ttl, due, ifAbsent, ifVersion, ...rest } = operation as Put;
  checkOptions(rest);
  const event = action === "put" && new Event(value, { headers, ttl, due }).encode();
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
  const attempts = new Attempts();
  for (let left = [...encoded.keys()]; left.length > 0; ) {
    const call = { ...template, body: JSON.stringify({ operations: left.map((at) => encoded[at]) }), extra: OPERATION_MS * left.length, timeout: deadline - now() };
    const openBefore = attempts.open;
    let answer;
    try {
      answer = await cluster.request(call, attempts);
    } catch (error) {
      if (!results.length || !(error instanceof StarlingError)) throw error;
      break;
    } finally {
      if (attempts.open > openBefore) for (const at of left) maybeDone.add(at);
    }
    const outcomes: Outcome[] = JSON.parse(answer.text).results;
    for (const [index, outcome] of outcomes.entries()) {
      const at = left[index];
      results[at] = (outcome.differs && cluster.differs(call)) || resultOf(outcome);
      if (mayHaveHappened(outcome)) maybeDone.add(at);
      else if (!("detail" in outcome) || attempts.isFinal(call, results[at], outcome, answer.response)) maybeDone.delete(at);
    }
    if (outcomes.some(mayHaveHappened)) attempts.leaveOpen();
    if (outcomes.some(isLate)) attempts.patience *= 2;
    cluster.link.limits.end(call, attempts);
    left = left.filter((at) => results[at] instanceof Unavailable);
    if (left.length > 0) {
      cluster.nodes.fail(attempts.node);
      await pause(call.signal, Math.min(backoff(), deadline - now()));
    }
  }
  for (const at of maybeDone) {
    const result = results[at];
    if (result instanceof StarlingError && template.requestId && operations[at].action !== "get") results[at] = new OutcomeUnknown(result, template.requestId);
  }
  const errors = results.filter((it) => it instanceof StarlingError);
  if (errors.length > 0) throw new BatchError(errors, results);
  return results;
}
