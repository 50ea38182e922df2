"""A work queue: what its workers and its operators call."""

from collections.abc import AsyncGenerator, Callable, Iterable
from datetime import datetime
from time import monotonic
from typing import Any, Literal, Unpack, cast

from ._call import Call
from ._claims import Verdicts, batches
from ._cluster import Cluster
from ._encoding import Json, When, dumps, present, segment, time_text, to_json
from ._errors import OutcomeUnknown
from ._gate import Gate
from ._job import AsyncJob, BaseJob
from ._records import DeadLetter, OpenJob, QueueInfo, QueueSettings
from ._runner import Runner
from ._serving import Worker
from ._worker import Intake, Source


def name_of(job: DeadLetter | OpenJob) -> Json:
    """How a request names a job. One that is due later has no offset yet."""
    if isinstance(job, OpenJob) and job.stamp is not None and job.key is not None:
        return {"key": to_json(job.key), "stamp": job.stamp}
    return {"partition": job.partition, "offset": job.offset}


class AsyncQueue:
    """A work queue, which hands out each write of its keyspace as a job. Get one from `AsyncKeyspace.queue`.

    Iterate over it and enter each job with `async with`, or give `run` a handler. Both wait for jobs until `stop` is
    called, also through outages. Leaving the loop releases a job that was neither entered nor read.
    """

    def __init__(
        self,
        cluster: Cluster,
        keyspace: str,
        name: str,
        job_timeout: float,
        job_filter: Json | None = None,
        previous: bool = False,
    ) -> None:
        self.name = name
        self._cluster = cluster
        self._path = f"{keyspace}/queues/{segment(name)}"
        self._source = Source(Verdicts(cluster, self._path), job_timeout, job_filter, previous)

    async def __aiter__(self) -> AsyncGenerator[AsyncJob]:
        async with Intake(self._source) as intake:
            while job := await intake.next_job():
                claim = intake.current = job._claim
                yield job
                intake.current = None
                claim.is_passed = True

    async def run(
        self, handler: Callable[[AsyncJob], object], *, concurrency: int = 1, until_empty: bool = False
    ) -> None:
        """Calls `handler` as if in each job's `async with` block, for `concurrency` jobs at a time.

        Returns after `stop`, once the running jobs have ended. With `until_empty`, it also returns once all jobs of the
        queue are done or dead. A job that is marked `alone` runs by itself. Cancelling `run` releases the running jobs.

        A handler is cancelled if its job is lost or takes too long. But it goes on if the lease has run out because the
        event loop was blocked.
        """
        await self._worker(handler, concurrency, until_empty)._run(Gate())

    def worker(self, handler: Callable[[AsyncJob], object], *, concurrency: int = 1) -> Worker:
        """Returns a worker for the client's `serve`, which then does what `run` does."""
        return self._worker(handler, concurrency, until_empty=False)

    def _worker(self, handler: Callable[[AsyncJob], object], concurrency: int, until_empty: bool) -> Worker:
        if concurrency < 1:
            raise ValueError("concurrency must be at least 1")

        async def run(gate: Gate) -> None:
            async with Intake(self._source) as intake:
                await Runner(intake, handler, gate).run(concurrency, self._is_empty if until_empty else None)

        return Worker(self._cluster.runtime, run, self.stop)

    def stop(self) -> None:
        """Makes this handle's loops and runners take no more jobs. Safe to call from any thread or signal handler."""
        self._source.is_stopping = True

    async def receive(self, size: int = 1, *, wait: float = 0) -> list[AsyncJob]:
        """Returns up to `size` jobs (at most 1,000) as soon as there is one, or none after `wait` seconds."""
        deadline = monotonic() + wait
        async with Intake(self._source) as intake:
            while True:
                jobs = await intake.poll(size, max(0, deadline - monotonic()), lambda: intake.has_left)
                if jobs or intake.has_left or deadline <= monotonic():
                    return jobs

    async def acknowledge(self, jobs: Iterable[BaseJob]) -> None:
        """Marks jobs as done, with one request for each thousand."""
        await self._source.verdicts.end([job._claim for job in jobs], {"verdict": "ack"})

    async def create(self, **settings: Unpack[QueueSettings]) -> QueueSettings:
        """Creates the queue, and returns all its settings. If it already exists, these settings are applied to it."""
        return cast(QueueSettings, await self._change("PUT", "", {**settings, **present(filter=self._source.filter)}))

    async def alter(self, **settings: Unpack[QueueSettings]) -> QueueSettings:
        """Changes settings, and returns all of them. Raises `Refused` if the queue does not exist."""
        return cast(QueueSettings, await self._change("PUT", "", settings, mode="alter"))

    async def pause(self) -> None:
        """Makes the queue hand out no jobs until `resume`. Running jobs go on."""
        await self.alter(paused=True)

    async def resume(self) -> None:
        """Makes a paused queue hand out jobs again."""
        await self.alter(paused=False)

    async def describe(self) -> QueueInfo:
        """Returns the settings of the queue, and how far it is."""
        return cast(QueueInfo, await self._json(Call("GET", self._path, answer="slow")))

    async def rewind(self, *, to: When) -> QueueInfo:
        """Makes all jobs that were written at or after a time run again, and returns what `describe` does."""
        if not isinstance(to, str | datetime):
            raise TypeError(f"expected a time to rewind to, not {type(to).__name__}")
        body = {"to": time_text(to) if isinstance(to, datetime) else to}
        return cast(QueueInfo, await self._change("POST", "/rewind", body))

    async def drop(self) -> None:
        """Drops the queue with its dead letters, which ends its workers with `Refused`. The events stay."""
        try:
            await self._cluster.request(Call("DELETE", self._path, answer="slow").named())
        except OutcomeUnknown as error:
            # If the queue is gone, an earlier attempt of this request has dropped it.
            if error.code != "QueueUnknown":
                raise
        self._source.is_seen = True

    async def dead_letters(self) -> AsyncGenerator[DeadLetter]:
        """Yields the jobs that have failed for good, by partition and offset."""
        async for letter in self._listed("/dead", "letters", {}):
            yield DeadLetter.of(letter)

    async def jobs(self, stage: Literal["running", "waiting", "due"]) -> AsyncGenerator[OpenJob]:
        """Yields the jobs that workers have, that wait after a failure or a postponement, or that are due later."""
        async for job in self._listed("/jobs", "jobs", {"stage": stage}):
            yield OpenJob.of(job)

    async def run_now(self, jobs: Iterable[OpenJob]) -> int:
        """Ends the waits of jobs that are waiting or due later, and returns how many."""
        return await self._change_each("/jobs/run", "jobs", list(map(name_of, jobs)))

    async def give_up(self, jobs: Iterable[OpenJob]) -> int:
        """Makes dead letters of running and waiting jobs, and deletes the keys of those that are due later.

        Returns how many jobs it has found.
        """
        return await self._change_each("/jobs/give-up", "jobs", list(map(name_of, jobs)))

    async def retry_dead(self, letters: Iterable[DeadLetter]) -> int:
        """Makes jobs of dead letters again, and returns how many. Letters without an `event` stay."""
        return await self._change_each("/dead/retry", "letters", list(map(name_of, letters)))

    async def drop_dead(self, letters: Iterable[DeadLetter]) -> int:
        """Forgets dead letters, and returns how many."""
        return await self._change_each("/dead/drop", "letters", list(map(name_of, letters)))

    async def _listed(self, path: str, field: str, query: Json) -> AsyncGenerator[Json]:
        cursor = None
        while True:
            page = await self._json(Call("GET", self._path + path, query | {"cursor": cursor}, answer="slow"))
            for item in page[field]:
                yield item
            if (cursor := page["cursor"]) is None:
                return

    async def _change_each(self, path: str, field: str, names: list[Json]) -> int:
        changed = 0
        for batch in batches(names):
            changed += (await self._change("POST", path, {field: batch}))["changed"]
        return changed

    async def _is_empty(self) -> bool:
        return not (await self.describe())["backlog"]

    async def _change(self, method: str, path: str, body: object, mode: str | None = None) -> Any:
        query: Json = {"mode": mode}
        return await self._json(Call(method, self._path + path, query, dumps(body), answer="slow").named())

    async def _json(self, call: Call) -> Any:
        answer = await self._cluster.request(call)
        self._source.is_seen = True
        return answer.json()
