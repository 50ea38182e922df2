// Keeps other jobs away from a job that has to run alone. The runners of one `serve` share a gate.

import type { Job } from "./job.js";

export class Gate {
  /** The requests for jobs that are under way. */
  requests = 0;
  readonly running = new Set<Job>();
  /** The job that runs alone, or waits to. Until it leaves, no runner asks for jobs. */
  reservedFor?: Job;

  /** Whether no job is running, and no request can still bring one. */
  isClear(): boolean {
    return this.requests === 0 && this.running.size === 0;
  }

  leave(job: Job): void {
    this.running.delete(job);
    if (this.reservedFor === job) this.reservedFor = undefined;
  }
}
