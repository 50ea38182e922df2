// Errors, by what the caller should do: see G2 in GUARANTEES.md.

import { type JsonBytes, keyText } from "./encoding.js";

export type Kind = "nothing_happened" | "unknown" | "change_request" | "try_elsewhere";

/** An error as a node sends it. */
export interface Problem {
  status: number;
  detail: string;
  code?: string;
  key?: JsonBytes;
  newest?: string;
  revision?: number;
}

const REJECTIONS = ["NotJson", "NotObject", "NotNumber", "Overflow", "BelowMinimum", "AboveMaximum", "TooLarge"];

/** `kind` says what to do, and `code` names the node's reason, if it gave one. */
export abstract class StarlingError extends Error {
  abstract readonly kind: Kind;

  constructor(message: string, readonly code?: string) {
    super(message);
    this.name = new.target.name;
  }
}

/** Nothing happened: try again later. */
export class Unavailable extends StarlingError {
  readonly kind = "nothing_happened";
}

/** No node answers, and nothing happened: check the addresses, or try others. */
export class Unreachable extends StarlingError {
  readonly kind = "try_elsewhere";
}

/** The write may have happened, or may yet. Repeat it with this `requestId`, and it happens once. */
export class OutcomeUnknown extends StarlingError {
  readonly kind = "unknown";

  constructor(last: StarlingError, readonly requestId: string) {
    super(`the write may have happened: repeat it with the requestId "${requestId}". Its last error: ${last.message}`, last.code);
  }
}

/** Nothing happened, and the same request would be refused again. */
export class Refused extends StarlingError {
  readonly kind = "change_request";
}

/** A condition on `key` does not hold. `newest` and `revision` are those of its newest version, if it has one. */
export class Conflict extends Refused {
  readonly key?: string;
  readonly newest?: string;
  readonly revision?: number;

  constructor({ detail, code, key, newest, revision }: Problem) {
    super(detail, code);
    [this.key, this.newest, this.revision] = [key && keyText(key), newest, revision];
  }
}

/** An update does not apply to the value, for example because it would break a bound. */
export class Rejected extends Refused {}

/** The offsets of `partition` from `first` up to `end` are lost. To go on without them, start at `cursor`. */
export class Gap extends Refused {
  constructor(readonly partition: number, readonly first: number, readonly end: number, readonly cursor: string) {
    super(`partition ${partition} has lost events before offset ${end}: start at a snapshot, or pass onGap`, "Gap");
  }
}

/** Somebody else may hold the lease by now. */
export class LeaseLost extends Refused {}

/** Some operations of a batch have failed. `results` has the result or the error of each. */
export class BatchError extends StarlingError {
  readonly kind: Kind;

  constructor(errors: StarlingError[], readonly results: unknown[]) {
    const worst = errors.find((it) => it instanceof OutcomeUnknown) ?? errors[0];
    super(`${errors.length} of ${results.length} operations have failed: ${worst.message}`, worst.code);
    this.kind = worst.kind;
  }
}

/** Only a node says with 503 and 507 that nothing happened. A proxy's answer has no code. */
export const mayHaveHappened = ({ status, code }: { status: number; code?: string }): boolean => status >= 500 && !(code && [503, 507].includes(status));
export const isOutage = (error: unknown): error is Unavailable | Unreachable => error instanceof Unavailable || error instanceof Unreachable;
export const isAbsent = (code = ""): boolean => ["KeyUnknown", "KeyDeleted", "KeyExpired"].includes(code);

/** The error of a single attempt, apart from whether it may have happened. */
export function errorOf(problem: Problem): Refused | Unavailable {
  const { status, detail, code } = problem;
  if (status >= 500 || status === 408 || status === 429) return new Unavailable(detail, code);
  return status === 412 ? new Conflict(problem) : new (REJECTIONS.includes(code ?? "") ? Rejected : Refused)(detail, code);
}

/** The error of a whole request. A node looks for earlier attempts before it reports a conflict or a rejection. */
export const settle = (error: StarlingError, openRequest?: string): StarlingError =>
  openRequest === undefined || error instanceof Conflict || error instanceof Rejected ? error : new OutcomeUnknown(error, openRequest);
