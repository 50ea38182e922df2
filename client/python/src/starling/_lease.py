"""A lease: a key that has one holder at a time, and expires unless that holder renews it."""

import math
import os
from collections.abc import Callable
from contextlib import suppress
from time import monotonic
from typing import Self

from ._call import Call
from ._changes import notify
from ._cluster import Cluster
from ._encoding import ttl_text
from ._errors import Conflict, Error, LeaseLost

# The holder considers the lease lost after this fraction of its time to live, since clocks run at different rates.
TRUSTED = 0.9


class AsyncLease:
    """A lease on a key, used as an asynchronous context manager.

    Entering the `async with` block acquires the lease, which is then renewed in the background. Leaving the block
    releases the lease, or raises `LeaseLost` if it was lost in the meantime. A process that is forked within the block
    does not hold the lease, and does not release it.
    """

    def __init__(
        self,
        cluster: Cluster,
        path: str,
        key: bytes,
        holder: bytes,
        ttl: float,
        wait: float | None,
        on_lost: Callable[[], object] | None,
    ) -> None:
        self._cluster = cluster
        self._path = path
        self._key = key
        self._holder = holder
        self._ttl = ttl
        self._wait = math.inf if wait is None else wait
        self._on_lost = on_lost
        self._stamp = ""
        self._token = 0
        self._pid: int | None = None
        self._until = -math.inf
        self._released = cluster.runtime.Flag()
        self._lost = cluster.runtime.Flag()
        self._writing = cluster.runtime.Semaphore(1)

    @property
    def held(self) -> bool:
        """Whether this process still holds the lease."""
        is_over = self._lost.is_set() or self._released.is_set() or self._is_inherited()
        return monotonic() < self._until and not is_over

    @property
    def token(self) -> int:
        """A fencing token: every later holder of the lease gets a greater one."""
        return self._token

    async def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until the lease is lost and returns True, or returns False after `timeout` seconds."""
        return self._is_inherited() or await self._lost.within(timeout)

    async def __aenter__(self) -> Self:
        if self._stamp:
            raise RuntimeError("a lease is taken once: call lease() again")
        self._pid = os.getpid()
        deadline = monotonic() + self._wait
        while not self._stamp:
            try:
                await self._write({"if-none-match": "*"}, None)
            except Conflict:
                if deadline <= monotonic():
                    raise
                await self._cluster.runtime.sleep(max(0, min(self._ttl / 10, 1, deadline - monotonic())))
        if not self.held:
            raise LeaseLost("taking the lease took as long as it lasts: try again, or give it a longer ttl")
        time, counter = self._stamp.partition("@")[0].split(".")
        self._token = int(time) << 16 | int(counter)
        self._cluster.runtime.spawn(self._renew())
        self._cluster.runtime.spawn(self._watch())
        return self

    async def __aexit__(self, error: object, *_: object) -> None:
        if self._is_inherited():
            return
        was_held = self.held
        self._released.set()
        if was_held:
            async with self._writing:
                call = Call("DELETE", self._path, {"key": self._key}, headers=self._unchanged()).named()
                # If the delete fails, the lease simply expires.
                with suppress(Error):
                    await self._cluster.request_now(call)
        elif error is None:
            raise LeaseLost("the lease was lost before its work ended: somebody else may have done that too")

    def _is_inherited(self) -> bool:
        return self._pid not in (None, os.getpid())

    def _unchanged(self) -> dict[str, str]:
        return {"if-match": f'"{self._stamp}"'}

    async def _write(self, condition: dict[str, str], timeout: float | None) -> None:
        sent_at = monotonic()
        headers = {**condition, "starling-ttl": ttl_text(self._ttl)}
        call = Call("PUT", self._path, {"key": self._key}, self._holder, headers, timeout).named()
        self._stamp = (await self._cluster.request_now(call)).json()["stamp"]
        self._until = sent_at + TRUSTED * self._ttl

    async def _renew(self) -> None:
        try:
            # Renew after a quarter of the time to live, counted from when the last write was sent.
            while not await self._released.within(self._until - (TRUSTED - 0.25) * self._ttl - monotonic()):
                async with self._writing:
                    if not self.held:
                        return
                    await self._write(self._unchanged(), self._until - monotonic())
        except Error:
            self._lost.set()

    async def _watch(self) -> None:
        """Reports the loss of the lease. Runs separately from `_renew`, so that a hanging request cannot delay it."""
        while self.held:
            await self._lost.within(min(1, self._until - monotonic()))
        if not self._released.is_set():
            self._lost.set()
            await notify(self._on_lost)
