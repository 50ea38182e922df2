"""Gives a request its turn, and retries it at other nodes until one answers or the timeout passes."""

import logging
import math
import random
from collections.abc import Iterable
from contextlib import suppress
from time import monotonic

import httpx

from ._call import Call
from ._errors import Error, Refused, RequestDiffers, Unavailable, Unreachable
from ._link import Link, Silent
from ._nodes import Nodes
from ._runtime import Runtime

log = logging.getLogger("starling")

PAUSE = 0.2
DISCOVERY_INTERVAL = 10
# A node waits this long for the others before it lists them.
DISCOVERY_EXTRA = 1
PROBE_INTERVAL = 0.5
PROBE_TIMEOUT = 3


def weight(error: Error) -> int:
    """Ranks the errors of a call's attempts by how much they say about the cause."""
    if isinstance(error, Unavailable):
        return 2 if error.code in ("NoAnswer", "TooLate") else 3
    return int(error.code == "OtherCluster")


class Cluster:
    def __init__(
        self,
        runtime: Runtime,
        nodes: Nodes,
        credentials: dict[str, str],
        timeout: float,
        discover: bool,
        strict_ids: bool,
    ) -> None:
        self.runtime = runtime
        self.nodes = nodes
        self.link = Link(runtime, nodes, credentials)
        self.timeout = timeout
        self.strict_ids = strict_ids
        self.discover_at = -math.inf if discover else math.inf
        self.probed_at: dict[str, float] = {}

    async def close(self) -> None:
        for farewell in list(self.runtime.local().farewells):
            await farewell()
        await self.runtime.close()

    async def request(self, call: Call) -> httpx.Response:
        """Sends the request in its turn. Each kind has its own turns, so that slow requests hold up no quick ones."""
        deadline = self.deadline(call.timeout)
        kind = "quick" if call.answer == "quick" else "pages" if call.scope is None else "slow changes"
        turns = self.runtime.local().turns[kind]
        if not await turns.take(deadline):
            raise call.settle(Unavailable("the timeout has passed behind other requests of this client", "Busy"))
        try:
            return await self.request_now(call, deadline)
        finally:
            turns.give()

    async def request_now(self, call: Call, deadline: float | None = None) -> httpx.Response:
        """Sends the request at once, however many others are in flight."""
        deadline = deadline or self.deadline(call.timeout)
        if self.discover_at == -math.inf:
            await self.discover(deadline)
        self.refresh()
        try:
            response = await self.retry(call, deadline)
        finally:
            self.link.limits.end(call)
        # Only an id that the program chose can have been used for another request.
        if call.is_id_chosen and "starling-request-differs" in response.headers and (error := self.differs(call)):
            raise error
        return response

    def differs(self, call: Call) -> RequestDiffers | None:
        """Warns that the call got the answer of another request with its id, or returns that as an error."""
        message = f"request_id={call.request_id!r} was used for a different write, so this one has not happened"
        if self.strict_ids:
            return RequestDiffers(message, "RequestDiffers")
        log.warning("%s", message)
        return None

    def deadline(self, timeout: float | None) -> float:
        return monotonic() + (self.timeout if timeout is None else timeout)

    async def discover(self, deadline: float) -> None:
        call = Call("GET", "nodes", extra=DISCOVERY_EXTRA)
        # A proxy may refuse just this route. Any other cause of a refusal will recur with the actual request.
        with suppress(Refused):
            answer = (await self.retry(call, deadline)).json()
            self.nodes.learn(call.node, answer)
            self.probe(self.nodes.candidates)
        self.discover_at = monotonic() + DISCOVERY_INTERVAL

    def refresh(self) -> None:
        async def discover() -> None:
            with suppress(Error):
                await self.discover(self.deadline(DISCOVERY_INTERVAL))

        if self.discover_at <= monotonic():
            self.discover_at = monotonic() + DISCOVERY_INTERVAL
            self.runtime.spawn(discover())

    def probe(self, nodes: Iterable[str]) -> None:
        """Greets nodes in the background, so that no request has to wait for an address that cannot be reached."""

        async def greet(node: str) -> None:
            with suppress(Error, httpx.TransportError):
                await self.link.greet(Call("GET", "", node=node, patience=2), self.deadline(PROBE_TIMEOUT))
                self.nodes.admit(node)

        for node in nodes:
            if monotonic() - self.probed_at.get(node, -math.inf) > PROBE_INTERVAL:
                self.probed_at[node] = monotonic()
                self.runtime.spawn(greet(node))

    async def retry(self, call: Call, deadline: float) -> httpx.Response:
        errors: list[Error] = []
        silent: set[str] = set()
        while (now := monotonic()) < deadline:
            if not (node := self.nodes.choose(call.not_before, now)):
                await self.runtime.sleep(min(PAUSE / 2, deadline - now))
                continue
            call.node = node
            try:
                return await self.link.attempt(call, deadline)
            except Refused as refusal:
                raise call.settle(refusal) from None
            except Error as error:
                errors.append(error)
            except Silent:
                errors.append(Unreachable(f"{node} does not answer in time: check the address and the node"))
                silent.add(node)
                self.probe([node])
            log.debug("%s %s failed at %s: %s", call.method, call.path, node, errors[-1])
            self.nodes.fail(node)
            if len(errors) % len(self.nodes.order) == 0:
                if not self.link.has_connected and not call.has_reached:
                    break
                self.probe(self.nodes.candidates)
                await self.pause(deadline)
        began = deadline - (self.timeout if call.timeout is None else call.timeout)
        for node in silent:
            if self.nodes.alive_at.get(node, began) > began:
                errors.append(Unavailable(f"{node} is alive, but has not finished the request in time", "NoAnswer"))
        raise call.settle(max(reversed(errors), key=weight, default=Unavailable("the timeout has passed")))

    async def pause(self, deadline: float = math.inf) -> None:
        await self.runtime.sleep(max(0, min(random.uniform(PAUSE / 2, PAUSE), deadline - monotonic())))
