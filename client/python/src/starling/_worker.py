"""Takes jobs from a queue."""

import os
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Self

from ._call import Call
from ._claims import RELEASE, Claim, Keeper, Verdicts, failure
from ._cluster import log
from ._encoding import Json, dumps, milliseconds
from ._errors import Error, Unavailable, Unreachable
from ._job import AsyncJob

# The longest wait of one request, in seconds. It is short, so that the answer itself shows that the node is alive, and
# so that a worker that stops can wait for the answer and release its jobs.
POLL = 1
# A node may need this much longer, if it waits for another node.
POLL_MARGIN = 2
# How long a worker that ends with the backlog waits for jobs, before it looks at the backlog.
EMPTY_POLL = 0.25


class Source:
    """What all loops and runners of one handle share."""

    def __init__(self, verdicts: Verdicts, job_timeout: float, job_filter: Json | None, previous: bool) -> None:
        self.verdicts = verdicts
        self.job_timeout = job_timeout
        self.filter = job_filter
        self.is_filter_checked = job_filter is None
        self.with_previous = previous
        # Once the queue was seen, a request for jobs no longer creates it. So a dropped queue stays dropped.
        self.is_seen = False
        self.is_stopping = False

    async def check_filter(self) -> None:
        """Creates the queue with the handle's filter, or raises `Refused` if it exists with another one."""
        cluster, path = self.verdicts.cluster, self.verdicts.path
        if self.is_seen:
            # This raises if the queue was dropped since.
            await cluster.request_now(Call("GET", path, answer="slow"))
        # Without an id, a failure is an outage like any other, and the worker tries again.
        await cluster.request_now(Call("PUT", path, {"mode": "create"}, dumps({"filter": self.filter}), answer="slow"))
        self.is_seen = self.is_filter_checked = True


class Intake:
    """The requests for jobs of one loop, runner or `receive`. Only one of them is under way at a time."""

    def __init__(self, source: Source) -> None:
        self.source = source
        self.verdicts = source.verdicts
        self.cluster = source.verdicts.cluster
        self.pid = os.getpid()
        self.has_left = False
        # The job that the body of a loop has.
        self.current: Claim | None = None
        self.idle = self.cluster.runtime.Flag()
        self.idle.set()
        self.farewells = self.cluster.runtime.local().farewells

    async def __aenter__(self) -> Self:
        self.farewells.add(self.leave)
        return self

    async def __aexit__(self, *_: object) -> None:
        try:
            if self.pid == os.getpid():
                await self.leave()
        finally:
            self.farewells.discard(self.leave)

    @contextmanager
    def busy(self) -> Iterator[None]:
        self.idle.clear()
        try:
            yield
        finally:
            self.idle.set()

    async def leave(self) -> None:
        self.has_left = True
        if not self.idle.is_set():
            await self.idle.within(POLL + POLL_MARGIN)
        if (claim := self.current) and claim.is_open() and not claim.is_begun:
            verdict = failure("retry", "its loop ended without a verdict") if claim.is_read else RELEASE
            with self.busy():
                await self.verdicts.abandon([claim], verdict)

    def is_over(self) -> bool:
        return self.has_left or self.source.is_stopping or self.cluster.runtime.is_closed

    async def poll(self, size: int, wait: float, is_unwanted: Callable[[], bool]) -> list[AsyncJob]:
        """Sends one request, and releases its jobs if they are unwanted by then."""
        source = self.source
        if not source.is_filter_checked:
            await source.check_filter()
        # A request that may create the queue does not wait, because the queue could be dropped meanwhile.
        wait = min(wait, POLL) if source.is_seen else 0
        query = {"max": size, "wait_ms": milliseconds(wait), "create": not source.is_seen}
        if source.with_previous:
            query["previous"] = True
        timeout = self.cluster.timeout + wait
        call = Call("POST", f"{self.verdicts.path}/receive", query, timeout=timeout, extra=wait + POLL_MARGIN)
        with self.busy():
            jobs = (await self.cluster.request_now(call)).json()["jobs"]
            source.is_seen = True
            if not jobs:
                return []
            keeper = Keeper(self.verdicts, jobs, source.job_timeout)
            if is_unwanted():
                await self.verdicts.try_end(keeper.claims, RELEASE)
                return []
        self.cluster.runtime.spawn(keeper.keep())
        return [AsyncJob(*it) for it in zip(jobs, keeper.claims, strict=True)]

    async def next_job(self) -> AsyncJob | None:
        """Waits for a job, also through outages. Returns None only if the worker has to end."""
        while not self.is_over():
            if jobs := await self.try_jobs(1, None):
                return jobs[0]
        return None

    async def try_jobs(self, size: int, is_empty: Callable[[], Awaitable[bool]] | None) -> list[AsyncJob] | None:
        """Asks for jobs once. Returns an empty list during an outage, and None if `is_empty` says so."""
        try:
            jobs = await self.poll(size, EMPTY_POLL if is_empty else POLL, self.is_over)
            return None if not jobs and is_empty and await is_empty() else jobs
        except Error as error:
            if self.is_over():
                return []
            if not (isinstance(error, Unavailable | Unreachable) and self.cluster.link.has_connected):
                raise
            log.warning("waiting for %s: %s", self.verdicts.path, error)
            return []
