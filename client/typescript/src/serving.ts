// Runs the workers of several queues and groups together, until the process is told to end.

import { Gate } from "./gate.js";

const SIGNALS = ["SIGTERM", "SIGINT"];

/** What this file uses of the `process` of Node.js. Browsers have none. */
interface Process {
  on?(signal: string, listener: () => void): void;
  off?(signal: string, listener: () => void): void;
}

/** A queue or a group member with its handler, for `Client.serve`. Get one from their method `worker`. */
export class Worker {
  readonly #run: (gate: Gate) => Promise<void>;
  readonly #stop: () => void;

  constructor(run: (gate: Gate) => Promise<void>, stop: () => void) {
    this.#run = run;
    this.#stop = stop;
  }

  static async serve(workers: readonly Worker[]): Promise<void> {
    if (!Array.isArray(workers) || workers.length === 0 || !workers.every((worker) => worker instanceof Worker)) {
      throw new TypeError("expected an array of one or more workers, such as queue.worker(handler)");
    }
    const gate = new Gate();
    const errors: unknown[] = [];
    const stopAll = (): void => workers.forEach((worker: Worker) => worker.#stop());
    const fail = (error: unknown): void => {
      errors.push(error);
      stopAll();
    };
    const forget = onTermination(stopAll);
    await Promise.all(workers.map((worker: Worker) => worker.#run(gate).catch(fail)));
    forget();
    if (errors.length > 0) throw errors[0];
  }
}

/** Calls `action` at the first signal, so that a second has its usual effect. Returns a function that cancels this. */
function onTermination(action: () => void): () => void {
  const { process } = globalThis as { process?: Process };
  const forget = (): void => SIGNALS.forEach((signal) => process?.off?.(signal, listener));
  const listener = (): void => {
    forget();
    action();
  };
  for (const signal of SIGNALS) process?.on?.(signal, listener);
  return forget;
}
