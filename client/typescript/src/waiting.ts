// Pauses and a semaphore, whose waits can be aborted with a signal.

const PAUSE_MS = 200;
/** The longest delay that `setTimeout` supports. A longer timer would fire at once. */
const TIMER_MS_MAX = 2 ** 31 - 1;

export const now = (): number => performance.now();
export const later = (action: () => void, ms: number): ReturnType<typeof setTimeout> => setTimeout(action, Math.max(0, Math.min(ms, TIMER_MS_MAX)));

/** Requests that share a signal share a listener, because Node.js warns of more than ten. */
const listeners = new WeakMap<AbortSignal, { actions: Set<() => void>; handleEvent(): void }>();

/** Calls `action` once the signal is aborted. Returns a function that cancels the registration. */
export function onAbort(signal: AbortSignal | undefined, action: () => void): () => void {
  if (signal?.aborted) queueMicrotask(action);
  if (!signal || signal.aborted) return () => {};
  const listener = listeners.get(signal) ?? { actions: new Set<() => void>(), handleEvent: (): void => listener.actions.forEach((it) => it()) };
  listeners.set(signal, listener);
  if (listener.actions.add(action).size === 1) signal.addEventListener("abort", listener);
  return () => listener.actions.delete(action) && !listener.actions.size && signal.removeEventListener("abort", listener);
}

/** Waits for up to `ms`, and returns whether the signal was aborted in that time. */
export function within(ms: number, signal?: AbortSignal): Promise<boolean> {
  return new Promise((resolve) => {
    const end = (): void => {
      clearTimeout(timer);
      forget();
      resolve(signal?.aborted ?? false);
    };
    const timer = later(end, ms);
    const forget = onAbort(signal, end);
  });
}

/** Returns a randomized pause between two attempts, in milliseconds. */
export const backoff = (): number => (PAUSE_MS * (1 + Math.random())) / 2;

export async function pause(signal?: AbortSignal, ms = backoff()): Promise<void> {
  await within(ms, signal);
  signal?.throwIfAborted();
}

export class Semaphore {
  #free: number;
  readonly #waiting = new Set<() => void>();

  constructor(count: number) {
    this.#free = count;
  }

  tryTake(): boolean {
    return this.#free > 0 && this.#free-- > 0;
  }

  /** Waits for a turn, and returns whether it came before the deadline. */
  async take(deadline: number, signal?: AbortSignal): Promise<boolean> {
    if (this.tryTake()) return true;
    return new Promise((resolve, reject) => {
      const end = (settle: () => void): void => {
        this.#waiting.delete(begin);
        clearTimeout(timer);
        forget();
        settle();
      };
      const begin = (): void => end(() => resolve(true));
      const timer = later(() => end(() => resolve(false)), deadline - now());
      const forget = onAbort(signal, () => end(() => reject(signal?.reason)));
      this.#waiting.add(begin);
    });
  }

  give(): void {
    const [next] = this.#waiting;
    if (next) next();
    else this.#free++;
  }
}
