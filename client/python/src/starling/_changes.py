"""Reads a stream of changes, and resumes it at another node after a failure."""

import inspect
import json
import os
from collections.abc import AsyncGenerator, Callable
from time import monotonic

import httpx

from ._call import Call
from ._cluster import Cluster, log
from ._encoding import Json
from ._errors import Error, Gap, Unavailable, Unreachable, of_problem

OnGap = Callable[[Gap], object]

HEARTBEAT_MS = 400


async def notify(callback: Callable[..., object] | None, *arguments: object) -> None:
    if callback and inspect.isawaitable(result := callback(*arguments)):
        await result


async def report_gap(line: Json, on_gap: OnGap | None) -> None:
    partition, first, end = (line["gap"][name] for name in ("partition", "from", "to"))
    gap = Gap(f"partition {partition} has lost events before offset {end}: start at a snapshot, or pass on_gap", "Gap")
    gap.partition = partition
    gap.first = first
    gap.end = end
    gap.cursor = line["cursor"]
    if not on_gap:
        raise gap
    await notify(on_gap, gap)


def parse(pending: bytearray, chunk: bytes) -> list[Json]:
    """Returns the JSON lines that this chunk completes, and keeps the incomplete rest in `pending`.

    httpx's `iter_lines` cannot be used, because it also splits at a U+2028 inside a value.
    """
    whole, newline, rest = chunk.rpartition(b"\n")
    lines: list[Json] = []
    if newline:
        lines = json.loads(b"[" + pending + whole.replace(b"\n", b",") + b"]")
        pending.clear()
    pending += rest
    return lines


async def read(cluster: Cluster, keyspace: str, query: Json, once: bool) -> AsyncGenerator[list[Json]]:
    """Yields lists of lines as they arrive, and an empty list after each failure.

    With `follow`, the stream keeps reconnecting however long an outage lasts.
    """
    query = query | {"marks": True, "heartbeat_ms": HEARTBEAT_MS}
    if once:
        # The first event of a write may be a hidden one. Nodes of release 0.4 cannot leave out the others themselves.
        query["hidden"] = True
    deadline = None
    while True:
        call = Call("GET", f"{keyspace}/changes", query, answer="stream")
        response = None
        pid = os.getpid()
        pending = bytearray()
        error: Error = Unavailable("the stream of changes broke off")
        try:
            response = await cluster.request_now(call)
            async for chunk in cluster.runtime.chunks(response):
                lines = parse(pending, chunk)
                cursor = next((line["cursor"] for line in reversed(lines) if "cursor" in line), query["from"])
                if cursor != query["from"]:
                    query["from"] = cursor
                    deadline = None
                cluster.refresh()
                yield [{"cursor": it["cursor"]} if it.get("again") else it for it in lines] if once else lines
                for line in (line for line in lines if "key" not in line):
                    if "end" in line:
                        return
                    if "problem" in line:
                        raise of_problem(line["problem"])
                    if "lost" in line:
                        # Try another node: this one may be the node that is cut off from the rest.
                        raise Unavailable(f"no node serves the partitions {line['lost']}", "PartitionsLost")
                if pid != os.getpid():
                    # After a fork, the connection belongs to the parent.
                    break
        except (Unavailable, Unreachable) as cause:
            if not cluster.link.has_connected or not (response or query["follow"]):
                raise
            error = cause
            log.warning("waiting for the changes of %s: %s", keyspace, cause)
        except httpx.TransportError as cause:
            log.debug("the changes from %s broke off: %r", call.node, cause)
        finally:
            if response and pid == os.getpid():
                await cluster.runtime.discard(response)
        deadline = deadline or cluster.deadline(None)
        if not query["follow"] and deadline < monotonic():
            raise error
        cluster.nodes.fail(call.node)
        await cluster.pause()
        yield []
