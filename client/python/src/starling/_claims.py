"""The attempts at jobs that this process has: extends their leases, and sends their verdicts."""

import math
import os
from collections.abc import Callable, Sequence
from time import monotonic

from ._call import Call
from ._cluster import Cluster, log
from ._encoding import Json, dumps, milliseconds
from ._errors import Error, Refused
from ._lease import TRUSTED
from ._stalls import Stalls

# The most jobs, verdicts or dead letters in one request.
BATCH_MAX = 1000
ERROR_LENGTH_MAX = 1024
# A lease is extended this many times within its length, so that one extension may be late.
EXTENSIONS_PER_LEASE = 3
# A keeper wakes this many times within a lease, and at least at this interval in seconds, to notice stalls.
TICKS_PER_LEASE = 10
TICK_MAX = 1
# If the process has stalled for this fraction of a lease, a failed extension is put down to that.
STALLED = 0.25
RELEASE: Json = {"verdict": "release"}


def batches[T](items: Sequence[T]) -> list[Sequence[T]]:
    return [items[start : start + BATCH_MAX] for start in range(0, len(items), BATCH_MAX)]


def failure(verdict: str, error: str) -> Json:
    # An error may quote a key with surrogates, which UTF-8 cannot express.
    return {"verdict": verdict, "error": error[:ERROR_LENGTH_MAX].encode(errors="replace").decode()}


class Claim:
    """One attempt at a job."""

    def __init__(self, keeper: Keeper, receipt: str, lease: float, job_timeout: float) -> None:
        self.keeper = keeper
        self.receipt = receipt
        self.lease = lease
        # When the lease may have run out, and when the job has taken too long.
        self.until = monotonic() + TRUSTED * lease
        self.limit = monotonic() + job_timeout
        # Whether the program has read the value, has entered the job's block, or has gone on to the next job.
        self.is_read = False
        self.is_begun = False
        self.is_passed = False
        # Whether the program or its block has ended the attempt. The verdict may still be on its way.
        self.has_verdict = False
        self.is_lost = False
        self.on_lost: Callable[[], object] | None = None
        # Whether the lease ran out because this process was too busy to extend it. The handler then goes on: the next
        # attempt would be just as busy, and a late acknowledgement still counts.
        self.has_lapsed = False
        # The keeper's total of stalls when the lease last began.
        self.stalls_before = 0.0

    def is_inherited(self) -> bool:
        return self.keeper.pid != os.getpid()

    def is_open(self) -> bool:
        return not (self.has_verdict or self.is_lost or self.is_inherited())

    def take_over(self, later: Claim) -> None:
        """Goes on under the lease of a later attempt at the same job, so that the job does not run twice at once."""
        later.lose()
        self.receipt = later.receipt
        self.until = later.until
        self.stalls_before = self.keeper.stalls.total()
        self.has_lapsed = False

    def handle_refused_extension(self) -> None:
        path = self.keeper.verdicts.path
        if self.is_begun and self.keeper.stalls.total() - self.stalls_before > STALLED * self.lease:
            self.has_lapsed = True
            log.warning(
                "the job %s of %s goes on without a lease, because this process was too busy to extend it: "
                "do not block the event loop, or give the queue a longer lease",
                self.receipt,
                path,
            )
        else:
            log.warning("the job %s of %s has lost its lease", self.receipt, path)
            self.lose()

    def lose(self) -> None:
        self.is_lost = True
        self.keeper.forget(self)
        if self.on_lost:
            self.on_lost()


class Verdicts:
    """Sends the verdicts of one queue. Any node takes them, and a repeated one changes nothing."""

    def __init__(self, cluster: Cluster, path: str) -> None:
        self.cluster = cluster
        self.path = path

    def call(self, claims: Sequence[Claim], verdict: Json) -> Call:
        verdicts = [{"receipt": it.receipt, **verdict} for it in claims]
        return Call("POST", f"{self.path}/settle", body=dumps({"verdicts": verdicts}))

    async def extend(self, claims: Sequence[Claim], lease: float) -> list[bool]:
        sent_at = monotonic()
        receipts = [claim.receipt for claim in claims]
        stalls = [claim.keeper.stalls.total() for claim in claims]
        call = self.call(claims, {"verdict": "extend", "lease_ms": milliseconds(lease)})
        counted: list[bool] = (await self.cluster.request_now(call)).json()["counted"]
        for claim, receipt, stalls_before, is_counted in zip(claims, receipts, stalls, counted, strict=True):
            if claim.receipt != receipt:
                # The claim has taken over a later attempt meanwhile.
                continue
            if is_counted:
                claim.until = sent_at + TRUSTED * lease
                claim.stalls_before = stalls_before
            elif claim.is_open() and not claim.has_lapsed:
                claim.handle_refused_extension()
        return counted

    async def end(self, claims: Sequence[Claim], verdict: Json) -> None:
        """Ends attempts. If that fails, their leases are extended as before."""
        for batch in batches(claims):
            call = self.call(batch, verdict)
            undecided = [it for it in batch if not it.has_verdict]
            for claim in undecided:
                claim.has_verdict = True
            try:
                counted = (await self.cluster.request(call)).json()["counted"]
            except BaseException:
                for claim in undecided:
                    claim.has_verdict = False
                raise
            for claim in batch:
                claim.keeper.forget(claim)
            if verdict["verdict"] == "ack" and not all(counted):
                raise Refused("the queue of this job no longer exists", "QueueUnknown")

    async def try_end(self, claims: Sequence[Claim], verdict: Json) -> None:
        """Ends attempts for good. If no node takes the verdict, their leases run out."""
        for claim in claims:
            claim.has_verdict = True
            claim.keeper.forget(claim)
        await self.try_send(claims, verdict)

    async def abandon(self, claims: Sequence[Claim], verdict: Json) -> None:
        """Takes those of these jobs that are still open away from their handlers."""
        unfinished = [it for it in claims if it.is_open()]
        for claim in unfinished:
            claim.lose()
        await self.try_send(unfinished, verdict)

    async def try_send(self, claims: Sequence[Claim], verdict: Json) -> None:
        try:
            for batch in batches(claims):
                await self.cluster.request(self.call(batch, verdict))
        except Error as error:
            log.warning("a job of %s may come again, because its verdict has failed: %s", self.path, error)


class Keeper:
    """Extends the leases of the jobs of one answer in the background, until each has a verdict or reaches its limit."""

    def __init__(self, verdicts: Verdicts, jobs: list[Json], job_timeout: float) -> None:
        self.verdicts = verdicts
        self.pid = os.getpid()
        self.lease: float = jobs[0]["lease_ms"] / 1000
        self.claims = [Claim(self, it["receipt"], self.lease, job_timeout) for it in jobs]
        self.kept = set(self.claims)
        self.ended = verdicts.cluster.runtime.Flag()
        self.tick = min(self.lease / TICKS_PER_LEASE, TICK_MAX)
        self.stalls = Stalls(self.tick)
        self.due = monotonic() + self.lease / EXTENSIONS_PER_LEASE
        self.is_extending = False

    def forget(self, claim: Claim) -> None:
        self.kept.discard(claim)
        if not self.kept and not claim.is_inherited():
            self.ended.set()

    def open_claims(self) -> list[Claim]:
        return [it for it in self.claims if it in self.kept and it.is_open()]

    async def keep(self) -> None:
        # Requests get tasks of their own, or the wait for a node would look like a stall.
        runtime = self.verdicts.cluster.runtime
        while not await self.stalls.wait(self.ended, self.next_wait()):
            now = monotonic()
            if overdue := [claim for claim in self.open_claims() if claim.limit <= now]:
                log.warning("a job of %s has taken longer than its job_timeout", self.verdicts.path)
                runtime.spawn(self.verdicts.try_send(overdue, failure("retry", "it took longer than its job_timeout")))
                for claim in overdue:
                    claim.lose()
            if self.due <= now and not self.is_extending:
                self.due = now + self.lease / EXTENSIONS_PER_LEASE
                self.is_extending = True
                runtime.spawn(self.extend(now))

    def next_wait(self) -> float:
        times = [claim.limit for claim in self.open_claims()]
        if not self.is_extending:
            times.append(self.due)
        return min(self.tick, min(times, default=math.inf) - monotonic())

    async def extend(self, now: float) -> None:
        wanted = []
        for claim in self.open_claims():
            if claim.is_passed and not claim.is_begun:
                if claim.until <= now:
                    log.warning("a loop over %s has skipped a job without a verdict", self.verdicts.path)
                    claim.lose()
            # The program may have asked for a longer lease, which this must not shorten.
            elif claim.until < now + self.lease and not claim.has_lapsed:
                wanted.append(claim)
        try:
            if wanted:
                await self.verdicts.extend(wanted, self.lease)
        except Error as error:
            log.warning("cannot extend the jobs of %s: %s", self.verdicts.path, error)
            # During an outage the jobs go on, because their acknowledgements would still count.
            if isinstance(error, Refused):
                for claim in self.open_claims():
                    claim.lose()
        finally:
            self.is_extending = False
