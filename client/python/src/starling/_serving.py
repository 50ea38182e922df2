"""Runs the workers of several queues and groups together, until the process is told to end."""

from collections.abc import Awaitable, Callable, Sequence

from ._claims import RELEASE
from ._gate import Gate
from ._runtime import AsyncFlag, Runtime, ThreadFlag
from ._signals import on_termination

# Python runs a signal's handler only in the main thread, so that thread wakes at this interval, in seconds.
WAKE_INTERVAL = 0.2


class Worker:
    """A queue or a group member with its handler, for a client's `serve`. Get one from their method `worker`."""

    def __init__(self, runtime: Runtime, run: Callable[[Gate], Awaitable[None]], stop: Callable[[], None]) -> None:
        self._runtime = runtime
        self._run = run
        self._stop = stop


async def serve(runtime: Runtime, workers: Sequence[Worker]) -> None:
    if not workers or not all(isinstance(worker, Worker) for worker in workers):
        raise TypeError("expected one or more workers, such as queue.worker(handler)")
    if any(type(worker._runtime) is not type(runtime) for worker in workers):
        raise TypeError("the workers of a Client and of an AsyncClient cannot be served together")
    gate = Gate()
    errors: list[BaseException] = []

    def stop_all() -> None:
        for worker in workers:
            worker._stop()

    async def run(worker: Worker, ended: AsyncFlag | ThreadFlag) -> None:
        try:
            await worker._run(gate)
        except (Exception, SystemExit, KeyboardInterrupt) as error:  # noqa: BLE001 - `serve` raises it
            errors.append(error)
            stop_all()
        finally:
            ended.set()

    endings = [runtime.Flag() for _ in workers]
    with on_termination(stop_all):
        tasks = [runtime.spawn(run(worker, ended)) for worker, ended in zip(workers, endings, strict=True)]
        try:
            for ended in endings:
                while not await ended.within(WAKE_INTERVAL):
                    pass
        except BaseException:
            stop_all()
            await runtime.cancel_and_wait(tasks)
            # Threads cannot be cancelled, so their jobs are still open.
            for claim in gate.claims():
                await claim.keeper.verdicts.abandon([claim], RELEASE)
            raise
    if errors:
        raise errors[0]
