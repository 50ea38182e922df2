"""The state of a group's member from one join to the next: its heartbeats, and what it may commit."""

import math
import os
from contextlib import suppress
from time import monotonic

from ._call import Call
from ._cluster import Cluster, log
from ._encoding import Json
from ._errors import Error, OutcomeUnknown, Refused

# The interval between heartbeats, and between commits, in seconds.
INTERVAL = 1.0


async def leave(cluster: Cluster, path: str, member: str) -> None:
    # If the request fails, the session times out.
    with suppress(Error):
        await cluster.request_now(Call("POST", f"{path}/leave", {"member": member}, scope=path))


class Generation:
    def __init__(self, cluster: Cluster, path: str, settings: Json, assignment: Json, auto_commit: bool) -> None:
        self.cluster = cluster
        self.path = path
        self.keyspace = settings["keyspace"]
        self.session: float = settings["session_ms"] / 1000
        self.auto_commit = auto_commit
        self.pid = os.getpid()
        self.who = {name: assignment[name] for name in ("member", "generation")}
        self.partitions: list[int] = assignment["partitions"]
        # Cursors: `delivered` is after the last event that the program got, and `whole` after the last complete append
        # among those. `finished` is after the last event that the program has processed. `due` is what the group should
        # store, and `committed` what it has stored.
        self.delivered: str = assignment["cursor"]
        self.whole = self.finished = self.due = self.delivered
        self.committed = ""
        self.open_appends: set[int] = set()
        # When the current event exceeds its time limit, since when the program has had the current appends, and the
        # longest that it has had any.
        self.hung_at = math.inf
        self.busy_since: float | None = None
        self.longest = 0.0
        self.heard_at = monotonic()
        # How long the group had not heard from this member when it turned out to have removed it.
        self.silence = 0.0
        self.refusal: Refused | None = None
        self.ended = cluster.runtime.Flag()
        self.committing = cluster.runtime.Semaphore(1)

    async def keep(self) -> None:
        """Sends heartbeats and commits, in the background."""
        while not await self.ended.within(min(INTERVAL, self.session / 4)):
            sent_at = monotonic()
            if sent_at > self.hung_at:
                return await self.give_up()
            try:
                await self.cluster.request_now(Call("POST", f"{self.path}/heartbeat", self.who, timeout=self.session))
                self.heard_at = sent_at
                await self.commit()
            except Refused as refusal:
                self.refuse(refusal)
                if refusal.code != "Rebalancing":
                    return
                self.heard_at = sent_at
            except Error as error:
                log.warning("waiting for %s: %s", self.path, error)

    def refuse(self, refusal: Refused) -> None:
        self.refusal = refusal
        self.silence = monotonic() - self.heard_at

    async def give_up(self) -> None:
        self.refusal = Refused("an event has taken longer than event_timeout", "EventTimeout")
        log.warning("a member of %s gives up its partitions: %s", self.path, self.refusal)
        await self.try_commit()
        await leave(self.cluster, self.path, self.who["member"])

    async def commit(self) -> None:
        async with self.committing:
            if self.partitions and (cursor := self.due) != self.committed:
                query = self.who | {"keyspace": self.keyspace, "cursor": cursor}
                call = Call("POST", f"{self.path}/commit", query, scope=self.path)
                try:
                    await self.cluster.request_now(call)
                except Error as error:
                    if call.open:
                        message = f"the commit may have happened. Its last error: {error}"
                        raise OutcomeUnknown(message, error.code) from None
                    raise
                self.committed = cursor

    async def try_commit(self) -> None:
        try:
            await self.commit()
        except Error as error:
            log.warning("%s will get some events again, because a commit failed: %s", self.path, error)
            if error.code == "NoMember" and not self.is_out():
                self.refuse(Refused(str(error), error.code))

    def deliver(self, line: Json) -> None:
        self.delivered = line.get("cursor", self.delivered)
        if "continued" in line:
            self.open_appends.add(line["partition"])
        elif self.open_appends:
            self.open_appends.discard(line.get("gap", line).get("partition"))
        if not self.open_appends:
            self.whole = self.delivered

    def begin_work(self, limit: float) -> float:
        now = monotonic()
        self.hung_at = now + limit
        self.busy_since = self.busy_since or now
        return now

    def mark_processed(self) -> None:
        self.hung_at = math.inf
        self.finished = self.delivered
        if self.auto_commit:
            self.due = self.whole
        if self.busy_since:
            self.longest = max(self.longest, monotonic() - self.busy_since)
            self.busy_since = self.busy_since if self.open_appends else None

    def mark_due(self, cursor: str) -> None:
        """Lets the next commit go as far as this cursor, even if that is within an append."""
        self.whole = self.due = cursor

    def is_out(self) -> bool:
        return self.refusal is not None and self.refusal.code != "Rebalancing"

    def is_over(self, is_stopping: bool) -> bool:
        if not (is_stopping or self.refusal):
            return False
        return self.is_out() or not self.open_appends or self.is_in_doubt()

    def is_in_doubt(self) -> bool:
        """Whether the group may soon give the partitions to others, for example because this process was paused."""
        return monotonic() - self.heard_at > self.session * 2 / 3

    def check_process(self) -> None:
        if self.pid != os.getpid():
            raise RuntimeError("this member has joined before a fork, and belongs to the parent: call group() again")

    async def end(self) -> None:
        self.hung_at = math.inf
        if self.pid == os.getpid():
            try:
                await self.try_commit()
            finally:
                self.ended.set()
