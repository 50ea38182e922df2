"""A member of a consumer group. Membership is not tied to a connection, so it survives the failure of any node."""

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, suppress
from time import monotonic
from typing import Self

from . import _changes
from ._cluster import Call, Cluster, log
from ._encoding import Json, segment
from ._errors import Error, Refused, Unavailable, Unreachable
from ._records import Change

# The interval between heartbeats, and between commits, in seconds.
INTERVAL = 1.0


class Generation:
    """The state of a member from one join to the next. `keep` sends its heartbeats and commits in the background."""

    def __init__(self, cluster: Cluster, path: str, settings: Json, assignment: Json) -> None:
        self.cluster = cluster
        self.path = path
        self.keyspace = settings["keyspace"]
        self.session: float = settings["session_ms"] / 1000
        self.who = {name: assignment[name] for name in ("member", "generation")}
        self.partitions: list[int] = assignment["partitions"]
        # Three cursors: `delivered` is after the last event that the program got, `processed` is after the last
        # complete append that it has processed, and `committed` is what the group has stored.
        self.delivered: str = assignment["cursor"]
        self.processed = self.delivered
        self.committed = ""
        self.open_appends: set[int] = set()
        self.heard_at = monotonic()
        self.refusal: Refused | None = None
        self.ended = cluster.runtime.Flag()
        self.committing = cluster.runtime.Semaphore(1)

    async def keep(self) -> None:
        while not await self.ended.within(min(INTERVAL, self.session / 4)):
            sent_at = monotonic()
            try:
                await self.cluster.request_now(Call("POST", f"{self.path}/heartbeat", self.who, timeout=self.session))
                self.heard_at = sent_at
                await self.commit()
            except Refused as refusal:
                self.refusal = refusal
                if refusal.code != "Rebalancing":
                    return
                self.heard_at = sent_at
            except Error as error:
                log.warning("waiting for %s: %s", self.path, error)

    async def commit(self) -> None:
        async with self.committing:
            if self.partitions and (cursor := self.processed) != self.committed:
                query = self.who | {"keyspace": self.keyspace, "cursor": cursor}
                await self.cluster.request_now(Call("POST", f"{self.path}/commit", query))
                self.committed = cursor

    def deliver(self, line: Json) -> None:
        self.delivered = line.get("cursor", self.delivered)
        if "continued" in line:
            self.open_appends.add(line["partition"])
        elif self.open_appends:
            self.open_appends.discard(line.get("gap", line).get("partition"))

    def mark_processed(self) -> None:
        if not self.open_appends:
            self.processed = self.delivered

    def is_over(self, is_stopping: bool) -> bool:
        if self.refusal and self.refusal.code != "Rebalancing":
            return True
        return (is_stopping or bool(self.refusal)) and (not self.open_appends or self.is_in_doubt())

    def is_in_doubt(self) -> bool:
        """Whether the group may soon give the partitions to others, for example because this process was paused."""
        return monotonic() - self.heard_at > self.session * 2 / 3

    async def end(self) -> None:
        try:
            await self.commit()
        except Error as error:
            log.warning("%s will get some events again, because a commit failed: %s", self.path, error)
        finally:
            self.ended.set()


class AsyncMember:
    """A member of a consumer group. Iterate over it with `async for` to get the events of its partitions.

    An event counts as processed when the loop asks for the next one, or when an `async with` block around the member
    ends without an exception. Processed events are committed about once a second. After a failure, the events that were
    not committed are delivered again.
    """

    def __init__(self, cluster: Cluster, group: str, settings: Json, on_gap: _changes.OnGap | None) -> None:
        self._cluster = cluster
        self._path = f"groups/{segment(group)}"
        self._settings = settings
        self._on_gap = on_gap
        self._generation: Generation | None = None
        self._id: str | None = None
        self._loop: AsyncGenerator[Change, None] | None = None
        self._is_stopping = False

    @property
    def partitions(self) -> list[int]:
        """The partitions that are currently assigned to this member."""
        return list(generation.partitions) if (generation := self._generation) else []

    def stop(self) -> None:
        """Ends the loop after the current append. Safe to call from any thread or signal handler."""
        self._is_stopping = True

    async def commit(self) -> None:
        """Commits all events delivered so far, including the current one, without waiting for the automatic commit."""
        if generation := self._generation:
            generation.processed = generation.delivered
            await generation.commit()

    async def __aenter__(self) -> Self:
        self._loop = self._run()
        return self

    async def __aexit__(self, error: object, *_: object) -> None:
        if self._generation and error is None:
            self._generation.mark_processed()
        loop = self._loop
        self._loop = None
        if loop:
            await loop.aclose()

    def __aiter__(self) -> AsyncIterator[Change]:
        return self._loop or self._run()

    async def _run(self) -> AsyncGenerator[Change, None]:
        self._cluster.farewells.add(self._farewell)
        try:
            while generation := await self._join():
                self._generation = generation
                self._cluster.runtime.spawn(generation.keep())
                try:
                    async with aclosing(self._read(generation)) as changes:
                        async for change in changes:
                            yield change
                finally:
                    await generation.end()
                    self._generation = None
                if generation.refusal and generation.refusal.code not in ("Rebalancing", "NoMember"):
                    raise generation.refusal
        finally:
            await self._leave()
            self._cluster.farewells.discard(self._farewell)

    async def _farewell(self) -> None:
        self.stop()
        await self._leave()

    async def _leave(self) -> None:
        if generation := self._generation:
            await generation.end()
        # A member with an instance name keeps its place. If the leave request fails, the session times out.
        if self._id and not self._settings["instance"]:
            with suppress(Error):
                await self._cluster.request_now(Call("POST", f"{self._path}/leave", {"member": self._id}))

    async def _join(self) -> Generation | None:
        timeout = (self._settings["session_ms"] + self._settings["rebalance_ms"]) / 1000
        while not self._is_stopping:
            call = Call(
                "POST", f"{self._path}/join", self._settings | {"member": self._id}, timeout=timeout, answer="slow"
            )
            try:
                assignment = (await self._cluster.request(call)).json()
            except (Unavailable, Unreachable) as error:
                if not self._cluster.has_connected:
                    raise
                log.warning("waiting for %s: %s", self._path, error)
            else:
                self._id = assignment["member"]
                return Generation(self._cluster, self._path, self._settings, assignment)
        return None

    async def _may_read(self, generation: Generation) -> bool:
        while not generation.is_over(self._is_stopping):
            if generation.partitions and not generation.is_in_doubt():
                return True
            await self._cluster.pause()
        return False

    async def _read(self, generation: Generation) -> AsyncGenerator[Change, None]:
        if not await self._may_read(generation):
            return
        query = {"from": generation.delivered, "partition": ",".join(map(str, generation.partitions)), "follow": True}
        async with aclosing(_changes.read(self._cluster, f"keyspaces/{segment(generation.keyspace)}", query)) as stream:
            async for lines in stream:
                for line in lines or [{}]:
                    if not await self._may_read(generation):
                        return
                    if "gap" in line:
                        await _changes.report_gap(line, self._on_gap)
                    generation.deliver(line)
                    if "key" in line:
                        yield Change(line)
                    generation.mark_processed()
