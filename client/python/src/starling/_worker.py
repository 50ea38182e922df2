"""Takes jobs from a queue, and runs a handler for several of them at a time."""

import os
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Self

from ._call import Call
from ._changes import notify
from ._claims import BATCH_MAX, Claim, Keeper, Verdicts, failure
from ._cluster import log
from ._encoding import Json, milliseconds
from ._errors import Error, Unavailable, Unreachable
from ._job import AsyncJob

# The longest wait of one request, in seconds. It is short, so that the answer itself shows that the node is alive, and
# so that a worker that stops can wait for the answer and release its jobs.
POLL = 1
# A node may need this much longer, if it waits for another node.
POLL_MARGIN = 2
# How long a worker that ends with the backlog waits for jobs, before it looks at the backlog.
EMPTY_POLL = 0.25
RELEASE: Json = {"verdict": "release"}


class Source:
    """What all loops and runners of one handle share."""

    def __init__(self, verdicts: Verdicts, job_timeout: float) -> None:
        self.verdicts = verdicts
        self.job_timeout = job_timeout
        # Once the queue was seen, a request for jobs no longer creates it. So a dropped queue stays dropped.
        self.is_seen = False
        self.is_stopping = False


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
        # A request that may create the queue does not wait, because the queue could be dropped meanwhile.
        wait = min(wait, POLL) if source.is_seen else 0
        query = {"max": size, "wait_ms": milliseconds(wait), "create": not source.is_seen}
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

    async def next_jobs(self, size: int, is_empty: Callable[[], Awaitable[bool]] | None = None) -> list[AsyncJob]:
        """Waits for jobs, also through outages. Returns none only if the worker has to end."""
        while not self.is_over():
            try:
                jobs = await self.poll(size, EMPTY_POLL if is_empty else POLL, self.is_over)
                if jobs or (is_empty and await is_empty()):
                    return jobs
            except Error as error:
                if self.is_over():
                    break
                if not (isinstance(error, Unavailable | Unreachable) and self.cluster.link.has_connected):
                    raise
                log.warning("waiting for %s: %s", self.verdicts.path, error)
        return []


class Runner:
    """Runs each job in a task or a thread of its own. It takes only as many jobs as it can begin at once."""

    def __init__(self, intake: Intake, handler: Callable[[AsyncJob], object]) -> None:
        self.intake = intake
        self.runtime = intake.cluster.runtime
        self.handler = handler
        self.running: set[Claim] = set()
        self.changed = self.runtime.Flag()
        # A handler's request to end the program, which only the caller of `run` can carry out.
        self.exit: BaseException | None = None

    async def run(self, concurrency: int, is_empty: Callable[[], Awaitable[bool]] | None) -> None:
        try:
            try:
                await self.start_jobs(concurrency, is_empty)
            except Error:
                await self.wait_for_fewer(1)
                raise
            await self.wait_for_fewer(1)
        finally:
            # Jobs are left only if the runner itself was interrupted, which is not their fault.
            await self.intake.verdicts.abandon(list(self.running), RELEASE)
        if self.exit:
            raise self.exit

    async def start_jobs(self, concurrency: int, is_empty: Callable[[], Awaitable[bool]] | None) -> None:
        while jobs := await self.intake.next_jobs(min(concurrency - len(self.running), BATCH_MAX), is_empty):
            self.running.update(job._claim for job in jobs)
            for job in jobs:
                self.runtime.spawn(self.work(job))
            await self.wait_for_fewer(concurrency)

    async def wait_for_fewer(self, count: int) -> None:
        while len(self.running) >= count and not self.runtime.is_closed:
            await self.changed.within(POLL)
            self.changed.clear()

    def free(self, claim: Claim) -> None:
        self.running.discard(claim)
        self.changed.set()

    async def work(self, job: AsyncJob) -> None:
        claim = job._claim
        task = self.runtime.current_task()

        def interrupt() -> None:
            self.runtime.cancel(task)
            self.free(claim)

        claim.on_lost = interrupt
        try:
            if not claim.is_lost:
                async with job:
                    await notify(self.handler, job)
        except (SystemExit, KeyboardInterrupt) as error:
            self.exit = error
            self.intake.has_left = True
        finally:
            claim.on_lost = None
            self.free(claim)
