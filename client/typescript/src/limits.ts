// Gives each attempt of a change a limit in cluster time, after which the attempt cannot take effect.
//
// A later attempt, and a later call, is ordered after the limits of all open attempts. So an attempt that the client has
// abandoned cannot undo what follows it. docs/http.md describes the headers.

import type { Attempts, Call } from "./call.js";
import { Unavailable } from "./errors.js";
import { now } from "./waiting.js";

const WINDOW_MS = 400;
const SLOW_WINDOW_MS = 2000;
/** How long an attempt waits for a silent node. For a slow request that is longer than a node's own timeout. */
export const SILENCE_MS = 750;
export const SLOW_SILENCE_MS = 6000;
/** The slowest rate at which a node is expected to store a body, in bytes per millisecond. */
const PACE = 2 ** 20 / 1000;
/** The window of a quick attempt is at least this many times the average duration of an answer. */
const MARGIN = 4;
/** The next attempt may have to wait out a window, so a long outage must not stretch the windows without end. */
const STRETCH_MAX = 16;
export const ESTIMATE_AGE_MS_MAX = 60_000;

const extraOf = ({ extra = 0, body }: Call): number => extra + (body?.length ?? 0) / PACE;

export class Limits {
  learnedAt = -Infinity;
  /** The cluster time minus the monotonic time. The wall clock of this machine may be wrong. */
  #offset = 0;
  #average = 0;
  /** For each scope, the greatest limit of the attempts that ended calls have left open. */
  readonly #barriers = new Map<string | undefined, number>();

  learn(clusterTime: number): void {
    this.learnedAt = now();
    this.#offset = clusterTime - this.learnedAt;
  }

  measure(call: Call, duration: number): void {
    this.#average += (Math.max(0, duration - extraOf(call)) - this.#average) / 5;
  }

  stretch({ patience }: Attempts): number {
    return Math.min(STRETCH_MAX, patience * Math.max(1, (MARGIN * this.#average) / WINDOW_MS));
  }

  /** Returns one of two times, as the kind of the call, its size and its timeouts so far require. */
  allow(call: Call, attempts: Attempts, quick: number, slow: number): number {
    if (call.answer) return slow * attempts.patience;
    return quick * this.stretch(attempts) + extraOf(call) * Math.min(STRETCH_MAX, attempts.patience);
  }

  /** Adds the limit of an attempt to its headers. Returns how long the node will wait for earlier limits. */
  impose(call: Call, attempts: Attempts, headers: [string, string][], deadline: number): number {
    const estimate = this.#offset + now();
    const after = Math.max(attempts.after, this.#barriers.get(call.scope) ?? 0);
    const start = Math.max(estimate, after);
    attempts.until = Math.floor(Math.min(start + this.allow(call, attempts, WINDOW_MS, SLOW_WINDOW_MS), this.#offset + deadline));
    if (attempts.until <= after) throw new Unavailable("the timeout is too short to wait out an earlier attempt that got no answer", "NoAnswer");
    headers.push(["starling-until", String(attempts.until)]);
    if (after) headers.push(["starling-after", String(after)]);
    if (call.requestId) headers.push(["starling-attempt", String(attempts.open + Number(call.isIdChosen ?? false))]);
    return start - estimate;
  }

  /** Orders all later changes of the call's scope after its open attempts. */
  end({ scope }: Call, { after }: Attempts): void {
    if (after && scope) this.#barriers.set(scope, Math.max(after, this.#barriers.get(scope) ?? 0));
  }
}
