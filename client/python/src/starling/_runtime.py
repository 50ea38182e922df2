"""All that differs between asyncio and threads.

The rest of the package is written once, as coroutines. With `Threads`, those block instead of suspending, so
`complete` runs them to their end without an event loop.
"""

import asyncio
import os
import socket
import ssl
import threading
import time
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Coroutine
from concurrent import futures
from contextlib import suppress
from typing import Any, cast

import httpx

from ._turns import AsyncTurns, ThreadTurns

Job = Coroutine[Any, Any, None]
# A function that raises an error if a pending request should be abandoned.
Watch = Callable[[], Awaitable[None]]

WATCH_FIRST = 0.2
WATCH_INTERVAL = 0.5
# No limit here: `Cluster` limits ordinary requests, and streams and heartbeats must not wait behind them.
LIMITS = httpx.Limits(max_connections=None, max_keepalive_connections=None)

# Guards short changes to what the threads and the event loops of a client share. A fork waits for it, because the child
# would not have the thread that holds it. It is reentrant for finalizers and signal handlers that send requests.
SHARED = threading.RLock()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=SHARED.acquire, after_in_parent=SHARED.release, after_in_child=SHARED.release)

# What this process has inherited from its parent. Finalizing that could remove the parent's sockets from the parent's
# event loop, so it is kept and never used.
INHERITED: list[object] = []


class Local[T, Turns]:
    """The part of a client that belongs to one process and, with asyncio, to one event loop."""

    def __init__(self, turns: Callable[[], Turns]) -> None:
        self.pid = os.getpid()
        # The connections, by proxy. A transport is much faster than a whole `httpx.Client`.
        self.transports: dict[str | None, T] = {}
        self.turns: dict[str, Turns] = {kind: turns() for kind in ("quick", "pages", "slow changes")}
        self.tasks: set[asyncio.Task[None]] = set()
        self.closer: AsyncGenerator[None] | None = None
        # For each group member and worker, a function that makes it leave. Closing the client calls them, because after
        # a `break` asyncio finalizes the loop's generator only some time later.
        self.farewells: set[Callable[[], Awaitable[None]]] = set()


def complete[T](work: Awaitable[T]) -> T:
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


async def close_with_loop(transports: dict[str | None, httpx.AsyncHTTPTransport]) -> AsyncGenerator[None]:
    """Closes the connections of an event loop at its end, when `asyncio.run` closes all its asynchronous generators."""
    try:
        yield
    finally:
        for transport in list(transports.values()):
            await transport.aclose()


class Asyncio:
    Flag = AsyncFlag
    Semaphore = asyncio.Semaphore

    def __init__(self, verify: ssl.SSLContext) -> None:
        self.verify = verify
        self.is_closed = False
        self.locals: dict[asyncio.AbstractEventLoop, Local[httpx.AsyncHTTPTransport, AsyncTurns]] = {}

    def local(self) -> Local[httpx.AsyncHTTPTransport, AsyncTurns]:
        loop = asyncio.get_running_loop()
        local = self.locals.get(loop)
        if local and local.pid == os.getpid():
            return local
        local = Local(AsyncTurns)
        local.closer = close_with_loop(local.transports)
        complete(anext(local.closer))
        with SHARED:
            INHERITED.extend(it for it in self.locals.items() if it[1].pid != local.pid)
            kept = {other: it for other, it in self.locals.items() if it.pid == local.pid and not other.is_closed()}
            self.locals = kept | {loop: local}
        return local

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def spawn(self, job: Job) -> object:
        tasks = self.local().tasks
        tasks.add(task := asyncio.create_task(job))
        task.add_done_callback(tasks.discard)
        return task

    async def cancel_and_wait(self, tasks: list[object]) -> None:
        for task in tasks:
            self.cancel(task)
        await asyncio.gather(*(task for task in tasks if isinstance(task, asyncio.Task)), return_exceptions=True)

    def cancel(self, task: object) -> None:
        if isinstance(task, asyncio.Task):
            task.cancel()

    def current_task(self) -> object:
        return asyncio.current_task()

    async def send(self, request: httpx.Request, proxy: str | None, stream: bool = False) -> httpx.Response:
        transports = self.local().transports
        if proxy not in transports:
            transports[proxy] = httpx.AsyncHTTPTransport(verify=self.verify, limits=LIMITS, proxy=proxy)
        response = await transports[proxy].handle_async_request(request)
        if not (stream and response.is_success):
            try:
                await response.aread()
            except BaseException:
                await response.aclose()
                raise
        return response

    async def send_watched(self, request: httpx.Request, proxy: str | None, watch: Watch) -> httpx.Response:
        async def keep_watch() -> None:
            await asyncio.sleep(WATCH_FIRST)
            while True:
                await watch()
                await asyncio.sleep(WATCH_INTERVAL)

        answer = asyncio.create_task(self.send(request, proxy))
        watcher = asyncio.create_task(keep_watch())
        try:
            await asyncio.wait([answer, watcher], return_when=asyncio.FIRST_COMPLETED)
            if not answer.done():
                watcher.result()
            return answer.result()
        finally:
            answer.cancel()
            watcher.cancel()
            await asyncio.gather(answer, watcher, return_exceptions=True)

    def chunks(self, response: httpx.Response) -> AsyncIterator[bytes]:
        return response.aiter_bytes()

    async def discard(self, response: httpx.Response) -> None:
        await response.aclose()

    async def close(self) -> None:
        self.is_closed = True
        local = self.local()
        for task in local.tasks:
            task.cancel()
        await asyncio.gather(*local.tasks, return_exceptions=True)
        for transport in list(local.transports.values()):
            await transport.aclose()


def fetch(transport: httpx.HTTPTransport, request: httpx.Request, stream: bool = False) -> httpx.Response:
    response = transport.handle_request(request)
    if not (stream and response.is_success):
        try:
            response.read()
        except BaseException:
            response.close()
            raise
    return response


class Threads:
    Flag = ThreadFlag
    Semaphore = ThreadSemaphore

    def __init__(self, verify: ssl.SSLContext) -> None:
        self.verify = verify
        self.is_closed = False
        self.own: Local[httpx.HTTPTransport, ThreadTurns] = Local(ThreadTurns)

    def local(self) -> Local[httpx.HTTPTransport, ThreadTurns]:
        # Servers that fork in C, such as uWSGI, run no hooks of `os.register_at_fork`.
        if self.own.pid != os.getpid():
            with SHARED:
                if self.own.pid != os.getpid():
                    INHERITED.append(self.own)
                    self.own = Local(ThreadTurns)
        return self.own

    def connect(self, proxy: str | None) -> httpx.HTTPTransport:
        return httpx.HTTPTransport(verify=self.verify, limits=LIMITS, proxy=proxy)

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251 - this runtime blocks

    def spawn(self, job: Job) -> object:
        thread = threading.Thread(target=complete, args=(job,), name="starling", daemon=True)
        thread.start()
        return thread

    async def cancel_and_wait(self, tasks: list[object]) -> None:
        """Does nothing, because a thread cannot be interrupted."""

    def cancel(self, task: object) -> None:
        """Does nothing, because a thread cannot be interrupted."""

    def current_task(self) -> object:
        return threading.current_thread()

    async def send(self, request: httpx.Request, proxy: str | None, stream: bool = False) -> httpx.Response:
        transports = self.local().transports
        return fetch(transports.get(proxy) or transports.setdefault(proxy, self.connect(proxy)), request, stream)

    async def send_watched(self, request: httpx.Request, proxy: str | None, watch: Watch) -> httpx.Response:
        """Sends the request in another thread. A read that is abandoned goes on there until its timeout.

        A change has its own connection, so that a shutdown of the socket tells the node that the client has left.
        """
        answer: futures.Future[httpx.Response] = futures.Future()
        sockets: list[socket.socket] = []

        def trace(event: str, details: dict[str, Any]) -> None:
            if event == "connection.connect_tcp.complete":
                sockets.append(details["return_value"].get_extra_info("socket").dup())

        async def send() -> None:
            try:
                if request.method == "GET":
                    return answer.set_result(await self.send(request, proxy))
                request.extensions = {**request.extensions, "trace": trace}
                with self.connect(proxy) as transport:
                    answer.set_result(fetch(transport, request))
            except Exception as error:  # noqa: BLE001 - the caller's thread raises it
                answer.set_exception(error)

        self.spawn(send())
        try:
            wait = WATCH_FIRST
            while not futures.wait([answer], wait).done:
                wait = WATCH_INTERVAL
                try:
                    await watch()
                except httpx.TransportError:
                    if not answer.done():
                        raise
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
        self.is_closed = True
        for transport in list(self.local().transports.values()):
            transport.close()


Runtime = Asyncio | Threads
