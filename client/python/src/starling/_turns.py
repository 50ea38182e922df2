"""Limits the requests in flight. Those that wait get their turns in order, or give up at their deadline."""

import asyncio
import threading
from collections import deque
from contextlib import suppress
from time import monotonic

# Of each kind of request. A node accepts few connections, and httpx slows down with many.
REQUESTS_MAX = 16


class AsyncTurns:
    def __init__(self) -> None:
        self.free = asyncio.Semaphore(REQUESTS_MAX)

    async def take(self, deadline: float) -> bool:
        if not self.free.locked():
            return await self.free.acquire()
        with suppress(TimeoutError):
            async with asyncio.timeout(deadline - monotonic()):
                return await self.free.acquire()
        return False

    def give(self) -> None:
        self.free.release()


class ThreadTurns:
    """With `threading.Semaphore`, busy threads would overtake a waiting one until its timeout."""

    def __init__(self) -> None:
        self.free = REQUESTS_MAX
        self.waiting: deque[threading.Event] = deque()
        self.lock = threading.Lock()

    async def take(self, deadline: float) -> bool:
        with self.lock:
            if self.free:
                self.free -= 1
                return True
            self.waiting.append(turn := threading.Event())
        is_taken = False
        try:
            is_taken = turn.wait(min(deadline - monotonic(), threading.TIMEOUT_MAX))
        finally:
            if not is_taken:
                self.withdraw(turn)
        return is_taken

    def withdraw(self, turn: threading.Event) -> None:
        with self.lock:
            if not turn.is_set():
                return self.waiting.remove(turn)
        self.give()

    def give(self) -> None:
        with self.lock:
            if self.waiting:
                self.waiting.popleft().set()
            else:
                self.free += 1
