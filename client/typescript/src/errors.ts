// The errors, classified by what the caller should do: see G2 in GUARANTEES.md.

import { type JsonBytes, keyText } from "./encoding.js";
import { type Fields, type Misfit, type MisfitFields, Row, misfitOf } from "./rows.js";

/** What an error means for the caller: whether the request may have taken effect, and whether a retry can help. */
export type Kind = "nothing_happened" | "unknown" | "change_request" | "try_elsewhere";

/** An error as a node sends it. */
export interface Problem {
  status: number;
  detail: string;
  code?: string;
  key?: JsonBytes;
  newest?: string;
  revision?: number;
  /** The id of a write that may have happened. */
  unknown?: string;
  /** The keys that an unfinished erasure has erased. */
  keys?: number;
  /** The step that has refused its transaction. */
  step?: number;
  /** The name of that step, and the value of its key. */
  name?: string;
  found?: Omit<Fields, "key">;
  /** Where a value violates a schema, and how. */
  field?: string;
  rule?: string;
  misfits?: MisfitFields[];
}

const foundIn = ({ found, key }: Partial<Problem>): Row | undefined => (found && key ? new Row({ ...found, key }) : undefined);

const REJECTIONS = ["NotJson", "NotObject", "NotNumber", "NotArray", "Overflow", "BelowMinimum", "AboveMaximum", "TooLarge", "ConditionFailed"];

/**
 * The base class of this package's errors. `kind` says what the caller should do, and `code` is the node's error code,
 * if it sent one.
 */
export abstract class StarlingError extends Error {
  abstract readonly kind: Kind;

  constructor(message: string, readonly code?: string) {
    super(message);
    this.name = new.target.name;
  }
}

/** The cluster cannot serve the request now. Nothing happened: try again later. */
export class Unavailable extends StarlingError {
  readonly kind = "nothing_happened";
}

/** No node answers, and nothing happened: check the addresses, or try others. */
export class Unreachable extends StarlingError {
  readonly kind = "try_elsewhere";
}

/**
 * The write may have taken effect, or may still do so, but not after a later write of this client. Repeat the write with
 * this error's `requestId`, and it is applied only once.
 */
export class OutcomeUnknown extends StarlingError {
  readonly kind = "unknown";

  constructor(last: StarlingError, readonly requestId: string) {
    super(`the write may have happened: repeat it with the requestId "${requestId}". Its last error: ${last.message}`, last.code);
  }
}

/** The request was refused. Nothing happened, and the same request would be refused again. */
export class Refused extends StarlingError {
  readonly kind = "change_request";
}

/**
 * A condition on `key` does not hold, so nothing was written. `newest` and `revision` are the stamp and the revision of
 * the key's newest version, if it has one.
 */
export class Conflict extends Refused {
  readonly key?: string;
  readonly newest?: string;
  readonly revision?: number;
  /** In a transaction, the place of the step with that condition, from 0. */
  readonly step?: number;
  /** The `name` that the program gave that step. */
  readonly stepName?: string;
  /** In a transaction, the value of `key`. Undefined if the key has none, or if the user may not read it. */
  readonly found?: Row;

  constructor({ detail, code, key, newest, revision, step, name, found }: Problem) {
    super(detail, code);
    this.key = key && keyText(key);
    this.newest = newest;
    this.revision = revision;
    this.step = step;
    this.stepName = name;
    this.found = foundIn({ found, key });
  }
}

/** An update cannot be applied to the current value, for example because it would violate `min` or `max`. */
export class Rejected extends Refused {
  /** In a transaction, `step` is the place of that update, from 0. `stepName` and `found` are as in a `Conflict`. */
  constructor(message: string, code?: string, readonly step?: number, readonly stepName?: string, readonly found?: Row) {
    super(message, code);
  }
}

/** A value, or the result of an update, does not fit the keyspace's schema, so nothing was written. */
export class SchemaViolation extends Refused {
  /** A path such as "items[2].sku", or "" for the whole value. */
  readonly field: string;
  /** The keyword of the schema that the field violates, such as "minimum" or "required", or "json" if the value is not JSON. */
  readonly rule: string;

  constructor({ detail, code, field = "", rule = "" }: Problem) {
    super(detail, code);
    this.field = field;
    this.rule = rule;
  }
}

/** The new schema could break a reader or a writer of the keyspace, so it was not set. The message says why. */
export class BreakingChange extends Refused {}

/** The keyspace has values that do not fit the new schema, so it was not set. `misfits` has the first few. */
export class StoredValuesDoNotFit extends Refused {
  readonly misfits: Misfit[];

  constructor({ detail, code, misfits = [] }: Problem) {
    super(detail, code);
    this.misfits = misfits.map(misfitOf);
  }
}

/**
 * The `requestId` was already used for a different write, so this one has not happened. Only a client with `strictIds`
 * throws this. Others warn, and return the result of the first write.
 */
export class RequestDiffers extends Refused {}

/**
 * The events of `partition` from offset `first` up to, but excluding, `end` are no longer available. To continue
 * without them, start a new stream at `cursor`.
 */
export class Gap extends Refused {
  constructor(readonly partition: number, readonly first: number, readonly end: number, readonly cursor: string) {
    super(`partition ${partition} has lost events before offset ${end}: start at a snapshot, or pass onGap`, "Gap");
  }
}

/** The lease has expired or could not be renewed. Another process may hold it by now. */
export class LeaseLost extends Refused {}

/** Some operations of a batch failed. `results` has the result or the error of each operation, in order. */
export class BatchError extends StarlingError {
  readonly kind: Kind;

  constructor(errors: StarlingError[], readonly results: unknown[]) {
    const worst = errors.find((it) => it instanceof OutcomeUnknown) ?? errors[0];
    super(`${errors.length} of ${results.length} operations have failed: ${worst.message}`, worst.code);
    this.kind = worst.kind;
  }
}

/** A 503 or 507 means that nothing happened only if it comes from a node. A proxy's answer has no code. */
export const mayHaveHappened = ({ status, code, keys }: Omit<Problem, "detail">): boolean => status >= 500 && !(code && [503, 507].includes(status) && !keys);
export const isLate = ({ status, code }: Omit<Problem, "detail">): boolean => status === 504 || code === "TooLate";
export const isTransient = (status: number): boolean => status >= 500 || status === 408 || status === 429;
export const isOutage = (error: unknown): error is Unavailable | Unreachable => error instanceof Unavailable || error instanceof Unreachable;
export const isAbsent = (code = ""): boolean => ["KeyUnknown", "KeyDeleted", "KeyExpired"].includes(code);

/** Returns the error for a single attempt, without regard to whether the attempt may have taken effect. */
export function errorOf(problem: Problem): Refused | Unavailable {
  const { status, detail, code } = problem;
  if (isTransient(status)) return new Unavailable(detail, code);
  if (status === 412) return new Conflict(problem);
  if (code === "SchemaViolation") return new SchemaViolation(problem);
  if (code === "BreakingChange") return new BreakingChange(detail, code);
  if (code === "StoredValuesDoNotFit") return new StoredValuesDoNotFit(problem);
  return REJECTIONS.includes(code ?? "") ? new Rejected(detail, code, problem.step, problem.name, foundIn(problem)) : new Refused(detail, code);
}
