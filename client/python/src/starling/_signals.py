"""Turns the first SIGTERM or SIGINT into a request to stop. A second signal has its usual effect."""

import os
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

# A process has one handler for each signal, so all concurrent calls of `on_termination` share it.
CALLBACKS: list[Callable[[], None]] = []
REPLACED: dict[signal.Signals, Any] = {}


@contextmanager
def on_termination(callback: Callable[[], None]) -> Iterator[None]:
    if threading.current_thread() is not threading.main_thread():
        raise RuntimeError("only the main thread gets signals: call serve there, or use run and stop")
    if not REPLACED:
        install()
    CALLBACKS.append(callback)
    try:
        yield
    finally:
        CALLBACKS.remove(callback)
        if not CALLBACKS:
            restore()


def install() -> None:
    pid = os.getpid()

    def handle(number: int, _frame: object) -> None:
        restore()
        if os.getpid() != pid:
            # A child that C code has forked still has this function, but no workers to stop.
            return signal.raise_signal(number)
        for callback in CALLBACKS:
            callback()

    for number in (signal.SIGTERM, signal.SIGINT):
        # A handler that was not set from Python is reported as None, and cannot be put back.
        REPLACED[number] = signal.getsignal(number) or signal.SIG_DFL
        signal.signal(number, handle)


def restore() -> None:
    while REPLACED:
        signal.signal(*REPLACED.popitem())


# A forked child has no workers to stop, so it gets the original signal handlers back at once. `handle` alone is not
# enough: Python runs it only between instructions, so it can miss a signal that comes just before a blocking call.
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=restore)
