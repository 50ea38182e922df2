"""The attempts at jobs that this process has: extends their leases, and sends their verdicts."""

import os
from collections.abc import Callable, Sequence
from time import monotonic
from typing import TypeVar

from ._call import Call
from ._cluster import Cluster, log
from ._encoding import Json, dumps, milliseconds
from ._errors import Error, Refused
from ._lease import TRUSTED

T = TypeVar("T")

# The most jobs, verdicts or dead letters in one request.
BATCH_MAX = 1000
ERROR_LENGTH_MAX = 1024
# A lease is extended this many times within its length, so that one extension may be late.
EXTENSIONS_PER_LEASE = 3


def batches(items: Sequence[T]) -> list[Sequence[T]]:
    return [items[start : start + BATCH_MAX] for start in range(0, len(items), BATCH_MAX)]


def failure(verdict: str, error: str) -> Json:
    # An error may quote a key with surrogates, which UTF-8 cannot express.
    return {"verdict": verdict, "error": error[:ERROR_LENGTH_MAX].encode(errors="replace").decode()}


class Claim:
    """One attempt at a job."""

    def __init__(self, keeper: "Keeper", receipt: str, lease: float, job_timeout: float) -> None:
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

    def is_inherited(self) -> bool:
        return self.keeper.pid != os.getpid()

    def is_open(self) -> bool:
        return not (self.has_verdict or self.is_lost or self.is_inherited())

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
        call = self.call(claims, {"verdict": "extend", "lease_ms": milliseconds(lease)})
        counted: list[bool] = (await self.cluster.request_now(call)).json()["counted"]
        for claim, is_counted in zip(claims, counted, strict=True):
            if is_counted:
                claim.until = sent_at + TRUSTED * lease
            elif claim.is_open():
                log.warning("the job %s of %s has lost its lease", claim.receipt, self.path)
                claim.lose()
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

    def forget(self, claim: Claim) -> None:
        self.kept.discard(claim)
        if not self.kept and not claim.is_inherited():
            self.ended.set()

    def open_claims(self) -> list[Claim]:
        return [it for it in self.claims if it in self.kept and it.is_open()]

    async def keep(self) -> None:
        due = monotonic() + self.lease / EXTENSIONS_PER_LEASE
        while not await self.ended.within(min([due, *(it.limit for it in self.open_claims())]) - monotonic()):
            now = monotonic()
            if overdue := [it for it in self.open_claims() if it.limit <= now]:
                log.warning("a job of %s has taken longer than its job_timeout", self.verdicts.path)
                await self.verdicts.abandon(overdue, failure("retry", "it took longer than its job_timeout"))
            if due <= now:
                due = now + self.lease / EXTENSIONS_PER_LEASE
                await self.extend(now)

    async def extend(self, now: float) -> None:
        wanted = []
        for claim in self.open_claims():
            if claim.is_passed and not claim.is_begun:
                if claim.until <= now:
                    log.warning("a loop over %s has skipped a job without a verdict", self.verdicts.path)
                    claim.lose()
            # The program may have asked for a longer lease, which this must not shorten.
            elif claim.until < now + self.lease:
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
