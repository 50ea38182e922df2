"""A client of a cluster, and the requests that manage its keyspaces."""

import base64
import os
import ssl
from collections.abc import Iterable
from typing import ClassVar, Self, TypedDict, Unpack

import httpx

from ._call import Call
from ._cluster import Cluster
from ._encoding import dumps, segment
from ._errors import Conflict, OutcomeUnknown, Refused
from ._keyspace import AsyncKeyspace
from ._nodes import Nodes
from ._records import Settings
from ._runtime import Asyncio, Runtime
from ._serving import Worker, serve
from ._transaction import AsyncTransaction

DEFAULT_ADDRESS = "http://127.0.0.1:7400"


class Options(TypedDict, total=False):
    """The keyword arguments of `Client`. `AsyncClient` describes them."""

    user: str | None
    password: str
    token: str | None
    ca: str | os.PathLike[str] | ssl.SSLContext | None
    timeout: float
    discover: bool
    strict_ids: bool


class AsyncClient:
    """A client of a cluster, for asyncio. All tasks, event loops and forked processes can share one."""

    _runtime: ClassVar[type[Runtime]] = Asyncio

    def __init__(
        self,
        addresses: str | Iterable[str] = DEFAULT_ADDRESS,
        *,
        user: str | None = None,
        password: str = "",
        token: str | None = None,
        ca: str | os.PathLike[str] | ssl.SSLContext | None = None,
        timeout: float = 15,
        discover: bool = True,
        strict_ids: bool = False,
    ) -> None:
        """Creates a client, which connects on its first request.

        `addresses` are the URLs of one or more nodes. The client finds the other nodes by itself, unless `discover` is
        false. It authenticates with `token` if that is given, and otherwise with `user` and `password`. `ca` is the
        certificate file of the authority that signed the nodes' certificates, or an SSL context. `timeout` is the
        default time limit of a request including its retries and the wait for its turn, in seconds.

        A write whose `request_id` was used for a different write does not happen. With `strict_ids` it raises
        `RequestDiffers`. Otherwise it logs a warning, and returns the result of the first write.
        """
        nodes = Nodes([addresses] if isinstance(addresses, str) else addresses)
        headers = {}
        if token is not None:
            headers["authorization"] = f"Bearer {token.strip()}"
        elif user is not None:
            headers["authorization"] = "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()
        if ca is None and all(it.startswith("http:") for it in nodes.seeds):
            # Discovered nodes have the same scheme, and loading the usual authorities takes longer than many requests.
            ca = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        elif not isinstance(ca, ssl.SSLContext):
            ca = httpx.create_ssl_context() if ca is None else ssl.create_default_context(cafile=ca)
        self._cluster = Cluster(self._runtime(ca), nodes, headers, timeout, discover, strict_ids)

    @property
    def nodes(self) -> list[str]:
        """The addresses of the known nodes, in the order in which the client tries them."""
        return list(dict.fromkeys(self._cluster.nodes.order + self._cluster.nodes.candidates))

    def keyspace(self, name: str = "default") -> AsyncKeyspace:
        """Returns a handle to a keyspace. This sends no request, so the keyspace need not exist yet."""
        return AsyncKeyspace(self._cluster, name)

    def transaction(self, *, request_id: str | None = None, timeout: float | None = None) -> AsyncTransaction:
        """Returns a context manager that collects steps on keys of ordered keyspaces.

        The steps are sent as one request when the block ends, unless it raises an exception. All of them happen, or
        none: `Conflict` and `Rejected` name the `step` that has refused. Transactions with the same `request_id` and
        keys happen only once within an hour.
        """
        return AsyncTransaction(self._cluster, request_id, timeout)

    async def keyspaces(self) -> dict[str, Settings]:
        """Returns the settings of all keyspaces, by name."""
        listed = (await self._cluster.request(Call("GET", "keyspaces"))).json()["keyspaces"]
        return {settings.pop("name"): settings for settings in listed}

    async def create_keyspace(self, name: str, **settings: Unpack[Settings]) -> AsyncKeyspace:
        """Creates a keyspace and returns it. If the keyspace already exists, these settings are applied to it."""
        await self._change("PUT", segment(name), dumps(settings))
        return self.keyspace(name)

    async def alter_keyspace(self, name: str, **settings: Unpack[Settings]) -> None:
        """Changes settings of a keyspace. Raises `Refused` if the keyspace does not exist."""
        try:
            await self._change("PUT", segment(name), dumps(settings), if_match="*")
        except Conflict:
            raise Refused(f"no such keyspace: {name!r}", "KeyspaceUnknown") from None

    async def drop_keyspace(self, name: str) -> None:
        """Drops a keyspace with all its keys and their history. `undrop_keyspace` can bring it back for a day."""
        try:
            await self._change("DELETE", segment(name))
        except OutcomeUnknown as error:
            # If the keyspace is gone, an earlier attempt of this request has dropped it.
            if error.code not in ("KeyspaceUnknown", "KeyspaceDropped"):
                raise

    async def undrop_keyspace(self, name: str) -> None:
        """Brings back a keyspace that was dropped within the last day."""
        await self._change("POST", f"{segment(name)}/undrop")

    async def protect_keyspace(self, name: str, protected: bool = True) -> None:
        """Protects a keyspace from being dropped. With `protected=False`, removes the protection."""
        await self._change("PUT" if protected else "DELETE", f"{segment(name)}/protection")

    async def serve(self, *workers: Worker) -> None:
        """Runs workers of queues and groups until SIGTERM or SIGINT, and returns once their running jobs have ended.

        A second signal has its usual effect. If a worker fails, the others stop in the same way, and its error is
        raised. `serve` also returns once every worker's queue or member was stopped. Call it in the main thread.
        """
        await serve(self._cluster.runtime, workers)

    async def close(self) -> None:
        """Closes the client. Its consumer group members first commit what they have processed, and leave.

        Its workers stop, and release the jobs that they have not begun.
        """
        await self._cluster.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _change(self, method: str, path: str, body: bytes = b"", if_match: str | None = None) -> None:
        await self._cluster.request(
            Call(method, f"keyspaces/{path}", {}, body, {"if-match": if_match}, answer="slow").named()
        )
