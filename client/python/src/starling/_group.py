"""A member of a consumer group. Membership is not tied to a connection, so it survives the failure of any node."""

import math
import os
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing
from dataclasses import dataclass
from operator import itemgetter
from time import monotonic
from typing import Self

from . import _changes
from ._call import Call
from ._cluster import Cluster, log
from ._encoding import Json, milliseconds, segment
from ._errors import Unavailable, Unreachable
from ._generation import Generation, leave
from ._records import Change
from ._serving import Worker

# The longest rebalance time and the longest session that a node accepts, in seconds.
REBALANCE_MAX = 1800
SESSION_MAX = 1800


@dataclass(frozen=True)
class Consuming:
    """The options of a member that the group does not learn."""

    event_timeout: float | None
    auto_commit: bool
    once: bool
    previous: bool
    on_gap: _changes.OnGap | None


class AsyncMember:
    """A member of a consumer group. `run` calls a handler with the events of its partitions.

    An event counts as processed when its handler has returned. Processed events are committed about once a second.
    After a failure, the events that were not committed are delivered again.

    A member can also be iterated over. An event then counts as processed when the loop asks for the next one, or when
    an `async with` block around the member ends without an exception, even if the block has caught one.
    """

    def __init__(self, cluster: Cluster, group: str, settings: Json, options: Consuming) -> None:
        self._cluster = cluster
        self._path = f"groups/{segment(group)}"
        self._settings = settings
        self._options = options
        self._generation: Generation | None = None
        self._id: str | None = None
        self._pid = os.getpid()
        self._loop: AsyncGenerator[Change] | None = None
        self._is_stopping = False
        self._has_handler = False
        self._wants_commit = False
        # The time limits of events that were processed after `event_timeout`, by partition and offset.
        self._slow_events: dict[tuple[int | None, int | None], float] = {}

    @property
    def partitions(self) -> list[int]:
        """The partitions that are currently assigned to this member."""
        generation = self._generation
        return list(generation.partitions) if generation and not generation.is_out() else []

    async def run(self, handler: Callable[[Change], object]) -> None:
        """Joins the group, and calls `handler` with one event after another until `stop` is called.

        If the handler raises an exception, the member commits the events before that one, leaves the group, and raises
        the exception. The event that failed is never committed. With asyncio, the handler may be a coroutine function.
        """
        await self.run_batches(lambda changes: handler(changes[0]), size=1)

    async def run_batches(self, handler: Callable[[list[Change]], object], *, size: int = 100) -> None:
        """Like `run`, with lists of up to `size` events that have already arrived. A list fails or succeeds whole."""
        if size < 1:
            raise ValueError("size must be at least 1")
        self._has_handler = True
        try:
            async with aclosing(self._consume(size, list)) as batches:
                async for batch in batches:
                    await _changes.notify(handler, batch)
        finally:
            self._has_handler = self._wants_commit = False

    def worker(self, handler: Callable[[Change], object]) -> Worker:
        """Returns a worker for the client's `serve`, which then does what `run` does."""
        return Worker(self._cluster.runtime, lambda _: self.run(handler), self.stop)

    def batch_worker(self, handler: Callable[[list[Change]], object], *, size: int = 100) -> Worker:
        """Returns a worker for the client's `serve`, which then does what `run_batches` does."""
        return Worker(self._cluster.runtime, lambda _: self.run_batches(handler, size=size), self.stop)

    def stop(self) -> None:
        """Makes the member leave after the current append. Safe to call from any thread or signal handler."""
        self._is_stopping = True

    async def commit(self) -> None:
        """Commits all events delivered so far, without waiting for the automatic commit.

        The events of a handler that is still running are committed when it returns, and not if it fails.
        """
        if generation := self._generation:
            generation.check_process()
            cursor = generation.finished if self._has_handler else generation.delivered
            generation.mark_due(cursor)
            self._wants_commit = cursor != generation.delivered
            await generation.commit()

    async def __aenter__(self) -> Self:
        self._loop = self._changes()
        return self

    async def __aexit__(self, error: object, *_: object) -> None:
        if self._generation and error is None and not self._has_handler:
            self._generation.mark_processed()
        loop = self._loop
        self._loop = None
        if loop:
            await loop.aclose()

    def __aiter__(self) -> AsyncIterator[Change]:
        return self._loop or self._changes()

    def _changes(self) -> AsyncGenerator[Change]:
        return self._consume(1, itemgetter(0))

    async def _consume[T](self, size: int, shape: Callable[[list[Change]], T]) -> AsyncGenerator[T]:
        """Yields up to `size` events at a time, in this shape. They count as processed when the next are asked for."""
        if self._pid != os.getpid():
            self._pid, self._id, self._generation = os.getpid(), None, None
        pid = self._pid
        farewells = self._cluster.runtime.local().farewells
        farewells.add(self._farewell)
        try:
            while generation := await self._join():
                self._generation = generation
                self._cluster.runtime.spawn(generation.keep())
                try:
                    async with aclosing(self._read(generation, size)) as batches:
                        async for batch in batches:
                            began = generation.begin_work(self._limit(batch))
                            yield shape(batch)
                            await self._finish(generation, batch, began)
                finally:
                    await generation.end()
                    self._generation = None
                await self._recover(generation)
        finally:
            if pid == os.getpid():
                await self._leave()
            farewells.discard(self._farewell)

    def _limit(self, batch: list[Change]) -> float:
        limit = self._options.event_timeout or math.inf
        if self._slow_events:
            return max(limit, *(self._slow_events.get((it.partition, it.offset), 0) for it in batch))
        return limit

    async def _finish(self, generation: Generation, batch: list[Change], began: float) -> None:
        generation.check_process()
        if (now := monotonic()) > generation.hung_at and generation.is_out():
            # The handler was slow rather than hung. With the same limit, these events would be repeated forever.
            self._slow_events |= {(it.partition, it.offset): 2 * (now - began) for it in batch}
        generation.mark_processed()
        if self._wants_commit:
            self._wants_commit = False
            generation.mark_due(generation.finished)
            await generation.try_commit()

    async def _recover(self, generation: Generation) -> None:
        """Prepares the next join, or raises the refusal that rules it out."""
        if not (refusal := generation.refusal) or refusal.code == "Rebalancing":
            return
        if refusal.code == "EventTimeout":
            self._id = None
            return
        if refusal.code != "NoMember":
            raise refusal
        # A handler that keeps this process from sending heartbeats would otherwise get the member removed every time.
        blocked = min(generation.longest, generation.silence)
        if blocked > generation.session / 2:
            self._settings["session_ms"] = milliseconds(min(2 * blocked, SESSION_MAX))
        # Another member is repeating the event that took too long. The join must not evict that member in turn, and the
        # group waits for the greatest rebalance time among its members.
        needed = 2 * generation.longest
        wanted = milliseconds(min(needed, REBALANCE_MAX))
        self._settings["rebalance_ms"] = max(self._settings["rebalance_ms"], wanted)
        rejoin_at = monotonic() + needed - REBALANCE_MAX
        while monotonic() < rejoin_at and not self._is_stopping:
            await self._cluster.pause()

    async def _farewell(self) -> None:
        self.stop()
        await self._leave()

    async def _leave(self) -> None:
        if generation := self._generation:
            await generation.end()
        # A member with an instance name keeps its place.
        if self._id and not self._settings["instance"]:
            await leave(self._cluster, self._path, self._id)

    async def _join(self) -> Generation | None:
        timeout = (self._settings["session_ms"] + self._settings["rebalance_ms"]) / 1000
        path = self._path
        while not self._is_stopping:
            query = self._settings | {"member": self._id}
            call = Call("POST", f"{path}/join", query, timeout=timeout, answer="slow", extra=timeout, scope=path)
            try:
                assignment = (await self._cluster.request_now(call)).json()
            except (Unavailable, Unreachable) as error:
                if not self._cluster.link.has_connected:
                    raise
                log.warning("waiting for %s: %s", path, error)
            else:
                self._id = assignment["member"]
                return Generation(self._cluster, path, self._settings, assignment, self._options.auto_commit)
        return None

    async def _may_read(self, generation: Generation) -> bool:
        while not generation.is_over(self._is_stopping):
            if generation.partitions and not generation.is_in_doubt():
                return True
            await self._cluster.pause()
        return False

    async def _read(self, generation: Generation, size: int) -> AsyncGenerator[list[Change]]:
        if not await self._may_read(generation):
            return
        query = {"from": generation.delivered, "partition": ",".join(map(str, generation.partitions)), "follow": True}
        keyspace = f"keyspaces/{segment(generation.keyspace)}"
        query["previous"] = self._options.previous or None
        async with aclosing(_changes.read(self._cluster, keyspace, query, self._options.once)) as stream:
            async for lines in stream:
                batch: list[Change] = []
                for line in lines or [{}]:
                    if batch and (len(batch) == size or "gap" in line or generation.is_over(self._is_stopping)):
                        yield batch
                        batch = []
                    if not batch and not await self._may_read(generation):
                        return
                    if "gap" in line:
                        await _changes.report_gap(line, self._options.on_gap)
                    generation.deliver(line)
                    if "key" in line:
                        batch.append(Change(line))
                    elif not batch:
                        generation.mark_processed()
                if batch:
                    yield batch
