"""All that differs between asyncio and threads.

The rest of the package is written once, as coroutines. With `Threads`, those block instead of suspending, so
`complete` runs them to their end without an event loop.
"""

import asyncio
import socket
import ssl
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from concurrent import futures
from contextlib import suppress
from typing import Any, TypeVar, cast

import httpx

T = TypeVar("T")
Job = Coroutine[Any, Any, None]
# A function that raises an error if a pending request should be abandoned.
Watch = Callable[[], Awaitable[None]]

WATCH_INTERVAL = 0.5
# No limit here: `Cluster` limits ordinary requests, and streams and heartbeats must not wait behind them.
LIMITS = httpx.Limits(max_connections=None, max_keepalive_connections=None)


def complete(work: Awaitable[T]) -> T:
    try:
        next(work.__await__())
    except StopIteration as end:
        return cast(T, end.value)
    raise RuntimeError("the blocking client cannot wait for a coroutine: use AsyncClient")


class AsyncFlag(asyncio.Event):
    async def within(self, seconds: float | None) -> bool:
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self.wait()
        return self.is_set()


class ThreadFlag(threading.Event):
    async def within(self, seconds: float | None) -> bool:
        return self.wait(seconds)


class ThreadSemaphore(threading.Semaphore):
    async def __aenter__(self) -> None:
        self.acquire()

    async def __aexit__(self, *_: object) -> None:
        self.release()


class Asyncio:
    Flag = AsyncFlag
    Semaphore = asyncio.Semaphore

    def __init__(self, verify: ssl.SSLContext) -> None:
        self.http = httpx.AsyncClient(verify=verify, limits=LIMITS)
        self.tasks: set[asyncio.Task[None]] = set()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def spawn(self, job: Job) -> None:
        task = asyncio.create_task(job)
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)

    async def send(self, request: httpx.Request, stream: bool = False) -> httpx.Response:
        response = await self.http.send(request, stream=stream)
        if not response.is_success:
            await response.aread()
        return response

    async def send_watched(self, request: httpx.Request, watch: Watch) -> httpx.Response:
        answer = asyncio.create_task(self.http.send(request))
        try:
            while not (await asyncio.wait([answer], timeout=WATCH_INTERVAL))[0]:
                await watch()
            return answer.result()
        finally:
            answer.cancel()
            await asyncio.gather(answer, return_exceptions=True)

    def chunks(self, response: httpx.Response) -> AsyncIterator[bytes]:
        return response.aiter_bytes()

    async def discard(self, response: httpx.Response) -> None:
        await response.aclose()

    async def close(self) -> None:
        for task in self.tasks:
            task.cancel()
        await asyncio.gather(*self.tasks, return_exceptions=True)
        await self.http.aclose()


class Threads:
    Flag = ThreadFlag
    Semaphore = ThreadSemaphore

    def __init__(self, verify: ssl.SSLContext) -> None:
        self.http = httpx.Client(verify=verify, limits=LIMITS)
        self.verify = verify

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251 - this runtime blocks

    def spawn(self, job: Job) -> None:
        threading.Thread(target=complete, args=(job,), name="starling", daemon=True).start()

    async def send(self, request: httpx.Request, stream: bool = False) -> httpx.Response:
        response = self.http.send(request, stream=stream)
        if not response.is_success:
            response.read()
        return response

    async def send_watched(self, request: httpx.Request, watch: Watch) -> httpx.Response:
        """Sends the request on its own connection, since only a shutdown of the socket can end a blocked read."""
        answer: futures.Future[httpx.Response] = futures.Future()
        sockets: list[socket.socket] = []

        def trace(event: str, details: dict[str, Any]) -> None:
            if event == "connection.connect_tcp.complete":
                sockets.append(details["return_value"].get_extra_info("socket").dup())

        async def send() -> None:
            try:
                with httpx.Client(verify=self.verify) as http:
                    answer.set_result(http.send(request))
            except Exception as error:  # noqa: BLE001 - the caller's thread raises it
                answer.set_exception(error)

        request.extensions = {**request.extensions, "trace": trace}
        self.spawn(send())
        try:
            while not futures.wait([answer], WATCH_INTERVAL).done:
                await watch()
            return answer.result()
        finally:
            for connection in sockets:
                with connection, suppress(OSError):
                    connection.shutdown(socket.SHUT_RDWR)

    async def chunks(self, response: httpx.Response) -> AsyncIterator[bytes]:
        for chunk in response.iter_bytes():
            yield chunk

    async def discard(self, response: httpx.Response) -> None:
        response.close()

    async def close(self) -> None:
        self.http.close()


Runtime = Asyncio | Threads
