"""Runs a handler for several jobs of a queue at a time."""

import math
from collections.abc import Awaitable, Callable
from time import monotonic

from ._changes import notify
from ._claims import BATCH_MAX, RELEASE, Claim
from ._errors import Error
from ._gate import Gate
from ._job import AsyncJob
from ._worker import POLL, Intake

# How often a runner that waits at the gate looks at it, in seconds. Other runners do not wake it.
GATE_INTERVAL = 0.05


class Runner:
    """Runs each job in a task or a thread of its own. It takes only as many jobs as it can begin at once."""

    def __init__(self, intake: Intake, handler: Callable[[AsyncJob], object], gate: Gate) -> None:
        self.intake = intake
        self.runtime = intake.cluster.runtime
        self.handler = handler
        self.gate = gate
        self.running: dict[Claim, AsyncJob] = {}
        # The job that waits for the others to end, so that it can run alone.
        self.waiting: AsyncJob | None = None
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
            await self.release_waiting()
            await self.intake.verdicts.abandon(list(self.running), RELEASE)
        if self.exit:
            raise self.exit

    async def start_jobs(self, concurrency: int, is_empty: Callable[[], Awaitable[bool]] | None) -> None:
        while not self.intake.is_over():
            if not self.gate.begin_request():
                await self.pause()
                continue
            try:
                jobs = await self.intake.try_jobs(min(concurrency - len(self.running), BATCH_MAX), is_empty)
                if jobs is None:
                    return
                await self.accept(jobs)
            finally:
                self.gate.end_request()
            if self.waiting:
                await self.start_alone(self.waiting)
            await self.wait_for_fewer(concurrency)

    async def accept(self, jobs: list[AsyncJob]) -> None:
        earlier = {(job.partition, job.offset): job for job in list(self.running.values())}
        unwanted = []
        for job in jobs:
            running = earlier.get((job.partition, job.offset))
            if running and running.attempt < job.attempt and running._claim.is_open():
                running._claim.take_over(job._claim)
            elif not job.alone:
                self.start(job)
            elif self.gate.reserve(job._claim):
                self.waiting = job
            else:
                # If this job waited here, the other one could kill the process, and cost it an attempt.
                unwanted.append(job._claim)
        await self.intake.verdicts.abandon(unwanted, RELEASE)

    async def start_alone(self, job: AsyncJob) -> None:
        claim = job._claim
        # The wait for other jobs does not count against this one.
        claim.limit = math.inf
        while claim.is_open() and not self.intake.is_over():
            if self.gate.is_clear():
                claim.limit = monotonic() + self.intake.source.job_timeout
                self.waiting = None
                return self.start(job)
            await self.pause()
        await self.release_waiting()

    async def release_waiting(self) -> None:
        if job := self.waiting:
            self.waiting = None
            self.gate.leave(job._claim)
            await self.intake.verdicts.abandon([job._claim], RELEASE)

    def start(self, job: AsyncJob) -> None:
        self.running[job._claim] = job
        self.gate.admit(job._claim)
        self.runtime.spawn(self.work(job))

    async def pause(self) -> None:
        await self.changed.within(GATE_INTERVAL)
        self.changed.clear()

    async def wait_for_fewer(self, count: int) -> None:
        while len(self.running) >= count and not self.runtime.is_closed:
            await self.changed.within(POLL)
            self.changed.clear()

    def free(self, claim: Claim) -> None:
        self.gate.leave(claim)
        self.running.pop(claim, None)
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
