// A request, and what is known about its attempts.

import { type Bytes, type Query, hex } from "./encoding.js";
import { Conflict, OutcomeUnknown, type Problem, Rejected, type StarlingError } from "./errors.js";

export interface RequestOptions {
  /**
   * The time limit of the request including its retries and the wait for its turn, in milliseconds. Default: the
   * client's `timeout`.
   */
  timeout?: number;
  /** Aborts the request. A write that is aborted may still take effect, but not after a later write of this client. */
  signal?: AbortSignal;
}

export interface Call extends RequestOptions {
  method?: string;
  path: string;
  query?: Query;
  body?: Bytes | string;
  headers?: Record<string, string | undefined>;
  /**
   * By default a request is quick, and is abandoned after a short silence. A slow one goes on while its node passes
   * health checks. The caller reads the body of a stream.
   */
  answer?: "slow" | "stream";
  /** The milliseconds by which this request is expected to take longer than others of its kind. */
  extra?: number;
  /** Undefined for a read. Changes of one scope take effect in the order of their calls. */
  scope?: string;
  requestId?: string;
  /** Whether the program chose the id, so that an earlier call may have used it. */
  isIdChosen?: boolean;
}

export interface Answer {
  node: string;
  response: Response;
  text: string;
}

export function newId(requestId?: string): string {
  if (requestId === "") throw new TypeError("requestId is empty");
  // Pages served without TLS have `getRandomValues`, but not `randomUUID`.
  return requestId ?? crypto.randomUUID?.() ?? hex(crypto.getRandomValues(new Uint8Array(16)));
}

/** Makes the call a write with the program's id, or else with a new one. */
export function named(call: Call, requestId?: string): Call {
  call.scope = "data";
  call.requestId = newId(requestId);
  call.isIdChosen = call.requestId === requestId;
  return call;
}

/** What is updated while a call runs. */
export class Attempts {
  /** The node and the limit of the latest attempt. */
  node = "";
  until?: number;
  /** The attempts that may have taken effect or may yet: their number, their greatest limit, and whether each had one. */
  open = 0;
  after = 0;
  areLimited = true;
  /** The factor by which timeouts have stretched the times of this call. */
  patience = 1;
  /** Whether the last refusal also holds for the open attempts. */
  isRefusalFinal = false;
  /** The keys that unfinished attempts of an erasure have erased. */
  erased = 0;
  /** The time before which an address does not want to be asked again. */
  notBefore?: Map<string, number>;
  /** The nodes at which an attempt has timed out. They may be frozen, or merely slow. */
  silent?: string[];

  /** Notes that the latest attempt may have taken effect, or may yet. */
  leaveOpen(): void {
    this.open++;
    this.after = Math.max(this.after, this.until ?? 0);
    this.areLimited &&= this.until !== undefined;
  }

  /**
   * Whether this refusal shows that no open attempt has taken effect, and that none will. Before a node reports a
   * conflict or a rejection of a key's write, it waits out the limits of the earlier attempts and looks for their
   * events. A node of release 0.4 only looks.
   */
  isFinal(call: Call, error: unknown, problem: Problem, { headers }: Response): boolean {
    if (!(error instanceof Conflict || error instanceof Rejected)) return false;
    return !headers.has("starling-cluster") || (!call.answer && this.areLimited && !problem.unknown);
  }

  /** Returns the error that the program gets, if this was the last one. */
  settle({ requestId }: Call, error: StarlingError): StarlingError {
    return requestId === undefined || !this.open || this.isRefusalFinal ? error : new OutcomeUnknown(error, requestId);
  }
}
