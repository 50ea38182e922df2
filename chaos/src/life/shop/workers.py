"""Runs the workers of a queue for a bounded time."""

from collections.abc import Callable
from threading import Timer

import starling

from polling import TIMEOUT, Broken, insist

WORKERS = 3


def drain(queue: starling.Queue, handler: Callable[[starling.Job], None]) -> None:
    """Runs the workers until the queue says that all its jobs are done or dead."""
    alarm = Timer(TIMEOUT, queue.stop)
    alarm.start()
    try:
        insist("jobs", lambda: queue.run(handler, concurrency=WORKERS, until_empty=True))
        if alarm.finished.is_set():
            raise Broken(f"the queue is not empty after {TIMEOUT} s: {insist('the queue', queue.describe)}")
    finally:
        alarm.cancel()
