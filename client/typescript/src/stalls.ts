// Measures how long the event loop was too busy to run a timer on time.

import { later, now } from "./waiting.js";

export class Stalls {
  #past = 0;
  #wakeAt = Infinity;

  /** Returns the milliseconds of all stalls so far, including one that has just ended. */
  total(): number {
    return this.#past + Math.max(0, now() - this.#wakeAt);
  }

  /** Sets the timer whose lateness counts as a stall. Its action has to set the next one. */
  later(action: () => void, ms: number): ReturnType<typeof later> {
    this.#past = this.total();
    this.#wakeAt = now() + Math.max(0, ms);
    return later(action, ms);
  }
}
