// Reads a stream of changes, and resumes it at another node after a failure.

import type { Cluster } from "./cluster.js";
import type { Query } from "./encoding.js";
import { Gap, type Problem, Unavailable, errorOf, isOutage } from "./errors.js";
import type { ChangeFields } from "./rows.js";
import { later, now, onAbort, pause } from "./waiting.js";

const HEARTBEAT_MS = 400;
/** A node whose stream is silent for this long is considered frozen. */
const SILENCE_MS = 1500;

export type OnGap = (gap: Gap) => unknown;

export interface Line extends Partial<ChangeFields> {
  gap?: { partition: number; from: number; to: number };
  caught_up?: true;
  end?: true;
  lost?: number[];
  problem?: Problem;
}

export const isChange = (line: Line): line is ChangeFields => line.key !== undefined;

export async function reportGap({ partition, from, to }: NonNullable<Line["gap"]>, cursor = "", onGap?: OnGap): Promise<void> {
  const gap = new Gap(partition, from, to, cursor);
  if (!onGap) throw gap;
  await onGap(gap);
}

/** Yields the JSON lines of a response as they arrive. Ends when the connection closes or falls silent. */
async function* linesOf({ body }: Response, signal?: AbortSignal): AsyncGenerator<Line[]> {
  if (!body) throw new TypeError("this fetch cannot read a stream");
  const reader = body.getReader();
  const decoder = new TextDecoder();
  const cancel = (): void => void reader.cancel().catch(() => {});
  const forget = onAbort(signal, cancel);
  try {
    for (let pending = ""; ; ) {
      const timer = later(cancel, SILENCE_MS);
      const read = await reader.read().catch(() => undefined);
      clearTimeout(timer);
      if (!read?.value) return;
      const lines = decoder.decode(read.value, { stream: true }).split("\n");
      lines[0] = pending + lines[0];
      pending = lines.pop() ?? "";
      yield lines.map((line) => JSON.parse(line));
    }
  } finally {
    forget();
    cancel();
  }
}

/**
 * Yields arrays of lines as they arrive, and an empty array after each failure. With `follow`, the stream keeps
 * reconnecting however long an outage lasts.
 */
export async function* read(cluster: Cluster, keyspace: string, wanted: Query, { once, signal }: { once?: boolean; signal?: AbortSignal }): AsyncGenerator<Line[]> {
  // The first event of a write may be a hidden one. Nodes of release 0.4 cannot leave out the others themselves.
  const query: Query = { ...wanted, marks: true, heartbeat_ms: HEARTBEAT_MS, ...(once && { hidden: true }) };
  for (let deadline: number | undefined; ; ) {
    let node = "";
    let error: Error = new Unavailable("the stream of changes broke off");
    try {
      const answer = await cluster.requestNow({ path: `${keyspace}/changes`, query, answer: "stream", signal });
      node = answer.node;
      for await (const lines of linesOf(answer.response, signal)) {
        const cursor = lines.findLast((line) => line.cursor)?.cursor ?? query.from;
        if (cursor !== query.from) {
          query.from = cursor;
          deadline = undefined;
        }
        cluster.refresh();
        yield once ? lines.map((line) => (line.again ? { cursor: line.cursor } : line)) : lines;
        for (const { end, problem, lost } of lines) {
          if (end) return;
          if (problem) throw errorOf(problem);
          // Try another node: this one may be the node that is cut off from the rest.
          if (lost) throw new Unavailable(`no node serves the partitions ${lost}`, "PartitionsLost");
        }
      }
    } catch (cause) {
      if (!isOutage(cause) || !cluster.link.hasConnected || !(node || query.follow)) throw cause;
      error = cause;
      cluster.warn(`waiting for the changes of ${keyspace}: ${cause.message}`);
    }
    signal?.throwIfAborted();
    deadline ??= now() + cluster.timeout;
    if (!query.follow && deadline < now()) throw error;
    cluster.nodes.fail(node);
    await pause(signal);
    yield [];
  }
}
