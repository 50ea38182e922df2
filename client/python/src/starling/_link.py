"""Makes one attempt of a call at one node, after making sure that the node belongs to this client's cluster."""

import math
import time
from contextlib import suppress
from email.utils import parsedate_to_datetime
from functools import partial
from time import monotonic

import httpx

from ._call import Call
from ._encoding import Json, key_bytes, query_string
from ._errors import Error, Refused, Unavailable, Unreachable, is_late, is_transient, may_have_happened, of_problem
from ._limits import ESTIMATE_AGE_MAX, SILENCE, SLOW_SILENCE, Limits
from ._nodes import Nodes
from ._proxies import Proxies
from ._runtime import Runtime

NOT_SENT = (httpx.ConnectError, httpx.ConnectTimeout, httpx.ProxyError)


class Silent(Exception):
    """An attempt has timed out at a node that may be frozen, or merely slow."""


def problem_of(response: httpx.Response) -> Json:
    if response.headers.get("content-type") == "application/problem+json":
        return dict(response.json())
    return {"status": response.status_code, "detail": f"HTTP {response.status_code} {response.reason_phrase}"}


def retry_after(headers: httpx.Headers) -> float:
    """Returns the seconds of a Retry-After header, or 0 if it is missing or malformed."""
    text = headers.get("retry-after", "")
    with suppress(ValueError, OverflowError):
        if text.isdecimal():
            return float(text)
        now = parsedate_to_datetime(headers["date"]).timestamp() if "date" in headers else time.time()
        return parsedate_to_datetime(text).timestamp() - now
    return 0


class Link:
    def __init__(self, runtime: Runtime, nodes: Nodes, credentials: dict[str, str]) -> None:
        self.runtime = runtime
        self.nodes = nodes
        self.credentials = credentials
        self.limits = Limits()
        self.proxies = Proxies(nodes.seeds)
        # What the cluster last called itself. Nodes of release 0.4 do not say.
        self.name: str | None = None
        self.has_connected = False

    async def attempt(self, call: Call, deadline: float) -> httpx.Response:
        """Returns a successful answer of `call.node`. Raises `Silent`, or the error of this attempt alone."""
        node = call.node
        try:
            if (self.name and not self.nodes.is_trusted(node)) or self.lacks_time(call):
                await self.greet(call, deadline)
                if self.lacks_time(call):
                    raise Unavailable(f"{node} is starting, and does not know the time yet", "NotReady")
            response = await self.send(call, deadline, self.credentials)
        except httpx.TransportError as cause:
            call.has_reached |= not isinstance(cause, NOT_SENT)
            if isinstance(cause, httpx.TimeoutException):
                call.patience *= 2
                if isinstance(cause, httpx.ReadTimeout) or monotonic() >= deadline:
                    raise Silent from None
            raise Unreachable(f"{node} does not answer ({cause!r}): check the address and the node") from None
        if response.status_code >= 300:
            raise self.failure(call, response)
        return response

    def lacks_time(self, call: Call) -> bool:
        if call.scope is None:
            return False
        # An old node has no time to tell, but may have been upgraded since.
        told_at = self.nodes.heard_at[call.node] if call.node in self.nodes.old else self.limits.learned_at
        return monotonic() - told_at > ESTIMATE_AGE_MAX

    async def greet(self, call: Call, deadline: float) -> None:
        """Learns the cluster time from `call.node`. Raises an error unless that is a node of this cluster."""
        node = call.node
        is_given = node in self.nodes.seeds
        hello = Call("GET", "hello", node=node, patience=call.patience, not_before=call.not_before)
        # A given address may be that of a proxy which wants the credentials. Anybody may have a discovered one by now.
        response = await self.send(hello, deadline, self.credentials if is_given else {})
        is_named = "starling-cluster" in response.headers
        if response.status_code == 421 or is_transient(response.status_code):
            raise self.failure(hello, response)
        if self.name and not is_given and not (is_named and response.is_success):
            raise Unreachable(f"{node} does not answer as a node of this cluster", "OtherCluster")
        if not (is_named and self.name):
            self.nodes.hear(node, is_old=True)

    def failure(self, call: Call, response: httpx.Response) -> Error:
        if response.status_code == 421:
            return Unreachable(f"another cluster answers at {call.node}: check the address", "OtherCluster")
        problem = problem_of(response)
        error = of_problem(problem)
        if may_have_happened(problem):
            call.leave_open()
        if is_late(problem):
            call.patience *= 2
        call.erased += problem.get("keys", 0)
        call.is_refusal_final = call.is_final(error, problem, "starling-cluster" in response.headers)
        call.not_before[call.node] = monotonic() + retry_after(response.headers)
        return error

    async def send(self, call: Call, deadline: float, credentials: dict[str, str]) -> httpx.Response:
        if self.runtime.is_closed:
            raise Refused("the client is closed", "Closed")
        headers = {name: value for name, value in call.headers.items() if value is not None} | credentials
        if self.name:
            headers["starling-cluster"] = self.name
        if call.request_id is not None:
            # Hex-encoded, because a header cannot hold arbitrary text. DO NOT CHANGE the encoding: a retry may come
            # from another release, or from the client of another language.
            headers["idempotency-key"] = key_bytes(call.request_id).hex()
        sent_at = monotonic()
        call.until = None
        is_limited = call.scope is not None and call.node not in self.nodes.old
        delay = self.limits.impose(call, headers, sent_at, deadline) if is_limited else 0
        response = await self.exchange(call, headers, delay, deadline)
        self.has_connected = True
        now = monotonic()
        if call.answer == "quick" and not delay and response.status_code < 500:
            self.limits.measure(call, now - sent_at)
        name = response.headers.get("starling-cluster")
        if name is None:
            if response.is_success and (not self.name or call.node in self.nodes.seeds):
                self.nodes.hear(call.node, is_old=True)
        # A client takes the name of its cluster from an address that it uses, and never from one that it only probes.
        elif response.status_code != 421 and (self.name or call.node in self.nodes.order):
            self.name = name
            self.nodes.hear(call.node, is_old=False)
            if cluster_time := response.headers.get("starling-time"):
                self.limits.learn(int(cluster_time), now)
        return response

    def waits(self, call: Call) -> tuple[float, float]:
        """Returns how long an attempt waits for a sign of life, and how long for its answer."""
        is_old = not self.name or call.node in self.nodes.old
        # Haste gains nothing where the next attempt must wait out a long limit, and harms where there are no limits.
        is_hasty = not is_old and call.answer != "stream" and (call.answer == "quick" or call.scope is None)
        silence = SILENCE if is_hasty else 2 * SILENCE
        # A slow request needs a time too: behind a load balancer, another node may pass the health checks.
        answer = self.limits.allow(call, silence, math.inf if is_old else SLOW_SILENCE + call.extra)
        return silence * self.limits.stretch(call), answer

    async def exchange(self, call: Call, headers: dict[str, str], delay: float, deadline: float) -> httpx.Response:
        alive, answer = self.waits(call)
        left = max(0.001, deadline - monotonic())
        read = answer if call.answer == "stream" else min(left, delay + answer)
        timeouts = {"connect": min(left, alive), "write": min(left, answer), "read": read}
        proxy = self.proxies.of(call.node)
        try:
            url = f"{call.node}/v1/{call.path}?{query_string(call.query)}"
            request = httpx.Request(
                call.method, url, headers=headers, content=call.body, extensions={"timeout": timeouts}
            )
        except httpx.InvalidURL as error:
            raise Refused(f"a key or an option is too long: {error}", "Malformed") from None
        try:
            if call.answer != "slow":
                return await self.runtime.send(request, proxy, stream=call.answer == "stream")
            watch = partial(self.check_health, call.node, alive, deadline)
            return await self.runtime.send_watched(request, proxy, watch)
        except httpx.LocalProtocolError:
            # Hide the original error, whose text may quote the token.
            raise Refused(
                "a token, a stamp or a time to live has a character that it cannot have", "Malformed"
            ) from None
        except BaseException as error:
            # This includes a cancellation and a KeyboardInterrupt, after which the request is still on its way.
            if not isinstance(error, NOT_SENT):
                call.leave_open()
            raise

    async def check_health(self, node: str, wait: float, deadline: float) -> None:
        timeouts = httpx.Timeout(max(0.001, min(wait, deadline - monotonic()))).as_dict()
        request = httpx.Request("GET", f"{node}/health/live", extensions={"timeout": timeouts})
        try:
            await self.runtime.send(request, self.proxies.of(node))
        except httpx.TransportError as error:
            # The request itself was sent, so neither of these is a connect error.
            if monotonic() < deadline:
                raise httpx.TimeoutException("it fails its health check") from error
            raise httpx.ReadTimeout("the timeout has passed") from error
        self.nodes.alive_at[node] = monotonic()
