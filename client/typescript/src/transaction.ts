// Steps on several keys, of which all happen or none.

import { type Call, named } from "./call.js";
import type { Cluster } from "./cluster.js";
import { type JsonBytes, type Key, type Value, checkOptions, dueText, fromJson, text, ttlText } from "./encoding.js";
import { Refused } from "./errors.js";
import { Event, type EventOptions, type Part, Tombstone, encodePart } from "./events.js";
import { stringify } from "./numbers.js";
import type { FieldOptions, UpdateOptions, WriteOptions } from "./options.js";
import { type Committed, type Fields, Row, Updated } from "./rows.js";
import { asNumbers } from "./selection.js";
import { takeChanges } from "./updates.js";

/** The time by which a transaction may take longer than a write: a dead coordinator holds its keys up that long. */
const LOCK_WAIT_MS = 1000;

/** The key of a step, and at most one condition. */
interface Target extends Omit<Part, "events"> {
  /** A keyspace, or its name. */
  keyspace: { readonly name: string } | string;
  key: Key;
  /** Requires that the key has a value. */
  ifExists?: boolean;
  /** If the step refuses the transaction, the error has this as `stepName`. */
  name?: string;
}

type Changes = Pick<UpdateOptions, "merge" | "add" | "min" | "max" | "ttl" | "due"> & FieldOptions;

/** One step of a transaction. Its fields mean what they mean in the keyspace's method of the same name. */
export type Step = Target &
  (
    | ({ action: "put"; value: Value } & EventOptions)
    | { action: "delete" }
    | { action: "append"; events: Required<Part>["events"] }
    | ({ action: "update" } & Changes)
    | { action: "check" }
    | { action: "read" }
  );

interface Results {
  put: Committed;
  delete: Committed;
  append: Committed;
  update: Updated;
  check: undefined;
  read: Row | undefined;
}

/** The result of each step, in order. `id` is the `transaction` of the events that were written. */
export type Transacted<T extends readonly Step[]> = { [At in keyof T]: Results[T[At]["action"]] } & { id: string };

type Outcome = { stamp: string; revision: number | null; payload?: JsonBytes; not_kept?: true } | null;

function encode({ keyspace, key, ifAbsent, ifExists, ifVersion, ifRevision, name, ...step }: Step): object {
  const encoded = (action: string, events?: Part["events"]): object => ({
    action,
    name,
    keyspace: typeof keyspace === "string" ? keyspace : keyspace.name,
    if_exists: ifExists,
    ...encodePart({ key, events, ifAbsent, ifVersion, ifRevision }),
  });
  switch (step.action) {
    case "put":
      checkOptions(step, "action", "value", "headers", "ttl", "due");
      return encoded("append", [new Event(step.value, { headers: step.headers, ttl: step.ttl, due: step.due })]);
    case "delete":
      checkOptions(step, "action");
      return encoded("append", [new Tombstone()]);
    case "append":
      checkOptions(step, "action", "events");
      return encoded("append", step.events);
    case "update": {
      const { changes, rest } = takeChanges(step);
      checkOptions(rest, "action", "merge", "add", "min", "max", "ttl", "due");
      const amounts = { add: asNumbers(step.add), min: asNumbers(step.min), max: asNumbers(step.max) };
      return { ...encoded("update"), ...changes, ...amounts, merge: step.merge, ttl: ttlText(step.ttl), due: dueText(step.due) };
    }
    default:
      checkOptions(step, "action");
      return encoded(step.action);
  }
}

/** Stands for a result that a repetition no longer finds. The transaction has happened, so only its use throws. */
const NOT_KEPT = new Proxy(
  {},
  {
    get() {
      throw new Refused("the step has happened, but its result is no longer kept", "NotKept");
    },
  },
);

function resultOf({ action }: Step, outcome: Outcome): unknown {
  if (action === "check" || outcome === null) return undefined;
  if (outcome.not_kept) return NOT_KEPT;
  if (action === "read") return new Row(outcome as Fields);
  if (action === "update") return new Updated(outcome.stamp, outcome.payload === undefined ? undefined : text(fromJson(outcome.payload)));
  return { stamp: outcome.stamp, revision: outcome.revision ?? undefined };
}

export async function transact<T extends readonly Step[]>(cluster: Cluster, steps: T, { requestId, timeout, signal, ...rest }: WriteOptions): Promise<Transacted<T>> {
  checkOptions(rest);
  const call: Call = { method: "POST", path: "transaction", body: stringify({ steps: steps.map(encode) }), extra: LOCK_WAIT_MS, timeout, signal };
  if (steps.some(({ action }) => action !== "check" && action !== "read")) named(call, requestId);
  const answer = await cluster.json<{ request: string; steps: Outcome[] }>(call);
  const results = answer.steps.map((outcome, at) => resultOf(steps[at], outcome));
  return Object.assign(results, { id: answer.request }) as unknown as Transacted<T>;
}
