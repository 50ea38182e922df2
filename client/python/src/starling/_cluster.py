"""Sends a request, and retries it at other nodes until one answers or the timeout passes."""

import logging
import math
import os
import random
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from time import monotonic
from typing import Literal

import httpx

from ._encoding import Json, key_bytes, query_string
from ._errors import Error, Refused, Unavailable, Unreachable, may_have_happened, of_problem, settle
from ._nodes import Nodes
from ._runtime import Runtime

log = logging.getLogger("starling")

# A node that is silent for this many seconds is considered frozen. The limit doubles after each timeout, in case all
# nodes are merely slow.
SILENCE = 1.5
PAUSE = 0.2
DISCOVERY_INTERVAL = 10
# The slowest rate at which a node is expected to store a body, in bytes per second.
PACE = 1 << 20
# The most requests in flight. Further ones wait: a node accepts few connections, and httpx slows down with many.
REQUESTS_MAX = 16


def named(request_id: str | None = None) -> str:
    if request_id == "":
        raise ValueError("request_id is empty")
    return request_id or os.urandom(16).hex()


@dataclass(slots=True)
class Call:
    method: str
    path: str
    query: Mapping[str, object] = field(default_factory=dict)
    body: bytes = b""
    headers: Mapping[str, str | None] = field(default_factory=dict)
    # Only writes have a request id.
    request_id: str | None = None
    timeout: float | None = None
    # A slow request may take all its time, as long as its node answers health checks.
    answer: Literal["quick", "slow", "stream"] = "quick"
    # Updated while the call runs: the last node that was tried, and whether an attempt may have taken effect without
    # confirming it.
    node: str = ""
    is_open: bool = False


def problem_of(response: httpx.Response) -> Json:
    if response.headers.get("content-type") == "application/problem+json":
        return dict(response.json())
    return {"status": response.status_code, "detail": f"HTTP {response.status_code} {response.reason_phrase}"}


class Cluster:
    def __init__(self, runtime: Runtime, nodes: Nodes, headers: dict[str, str], timeout: float, discover: bool) -> None:
        self.runtime = runtime
        self.nodes = nodes
        self.headers = headers
        self.timeout = timeout
        self.discover_at = -math.inf if discover else math.inf
        self.has_connected = False
        self.turns = runtime.Semaphore(REQUESTS_MAX)
        # For each group member, a function that makes it leave its group. `close` calls them, because after a `break`
        # asyncio finalizes the member's generator only some time later.
        self.farewells: set[Callable[[], Awaitable[None]]] = set()

    async def close(self) -> None:
        for farewell in list(self.farewells):
            await farewell()
        await self.runtime.close()

    async def request(self, call: Call) -> httpx.Response:
        if call.answer != "quick":
            return await self.request_now(call)
        async with self.turns:
            return await self.request_now(call)

    async def request_now(self, call: Call) -> httpx.Response:
        """Sends the request at once, even if `REQUESTS_MAX` others are in flight."""
        deadline = self.deadline(call.timeout)
        if self.discover_at == -math.inf:
            await self.discover(deadline)
        self.refresh()
        return await self.retry(call, deadline)

    def deadline(self, timeout: float | None) -> float:
        return monotonic() + (self.timeout if timeout is None else timeout)

    async def discover(self, deadline: float) -> None:
        call = Call("GET", "nodes")
        # A proxy may refuse just this route. Any other cause of a refusal will recur with the actual request.
        with suppress(Refused):
            answer = (await self.retry(call, deadline)).json()
            self.nodes.learn(call.node, answer)
        self.discover_at = monotonic() + DISCOVERY_INTERVAL

    def refresh(self) -> None:
        async def discover() -> None:
            with suppress(Error):
                await self.discover(self.deadline(DISCOVERY_INTERVAL))

        if self.discover_at <= monotonic():
            self.discover_at = monotonic() + DISCOVERY_INTERVAL
            self.runtime.spawn(discover())

    async def retry(self, call: Call, deadline: float) -> httpx.Response:
        silence = SILENCE + len(call.body) / PACE
        attempts = 0
        error: Error | None = None
        while (left := deadline - monotonic()) > 0:
            if self.runtime.http.is_closed:
                error = Refused("the client is closed", "Closed")
                break
            call.node = self.nodes.order[0]
            try:
                response = await self.attempt(call, silence, left)
            except httpx.TransportError as cause:
                call.is_open |= not isinstance(cause, httpx.ConnectError | httpx.ConnectTimeout)
                silence *= 2 if isinstance(cause, httpx.TimeoutException) else 1
                # Keep an earlier error from a node, which is more informative.
                if not isinstance(error, Unavailable):
                    error = Unreachable(f"{call.node} does not answer ({cause!r}): check the address and the node")
            else:
                self.has_connected = True
                if response.is_success:
                    return response
                problem = problem_of(response)
                call.is_open |= may_have_happened(problem)
                if isinstance(error := of_problem(problem), Refused):
                    break
            log.debug("%s %s failed at %s: %s", call.method, call.path, call.node, error)
            self.nodes.fail(call.node)
            attempts += 1
            if attempts % len(self.nodes.order) == 0:
                if not self.has_connected and not call.is_open:
                    break
                await self.pause()
        raise settle(error or Unavailable("the timeout has passed"), call.request_id if call.is_open else None)

    async def pause(self) -> None:
        await self.runtime.sleep(random.uniform(PAUSE / 2, PAUSE))

    async def attempt(self, call: Call, silence: float, left: float) -> httpx.Response:
        headers = self.headers | {name: value for name, value in call.headers.items() if value is not None}
        if call.request_id is not None:
            # Hex-encoded, because a header cannot hold arbitrary text. DO NOT CHANGE the encoding: a retry may come
            # from another release, or from the client of another language.
            headers["idempotency-key"] = key_bytes(call.request_id).hex()
        wait = min(silence, left)
        timeouts = {
            "connect": wait,
            "write": wait,
            "read": {"quick": wait, "slow": left, "stream": silence}[call.answer],
        }
        try:
            url = f"{call.node}/v1/{call.path}?{query_string(call.query)}"
            request = httpx.Request(
                call.method, url, headers=headers, content=call.body, extensions={"timeout": timeouts}
            )
            if call.answer == "slow":
                return await self.runtime.send_watched(request, partial(self.check_health, call.node, wait))
            return await self.runtime.send(request, stream=call.answer == "stream")
        except httpx.InvalidURL as error:
            raise Refused(f"a key or an option is too long: {error}", "Malformed") from None
        except httpx.LocalProtocolError:
            # Hide the original error, whose text may quote the token.
            raise Refused(
                "a token, a stamp or a time to live has a character that it cannot have", "Malformed"
            ) from None

    async def check_health(self, node: str, wait: float) -> None:
        timeouts = httpx.Timeout(wait).as_dict()
        try:
            await self.runtime.send(httpx.Request("GET", f"{node}/health/live", extensions={"timeout": timeouts}))
        except httpx.TransportError as error:
            # Report a read error rather than a connect error, because the request itself was sent.
            raise httpx.ReadTimeout("it fails its health check") from error
