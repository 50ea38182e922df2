"""Steps on several keys, of which all happen or none."""

from collections.abc import Callable, Mapping
from typing import Any, Protocol, Self, Unpack

from ._call import Call
from ._cluster import Cluster
from ._encoding import Due, Headers, Json, Key, Ttl, Value, due_text, dumps, from_json, present, ttl_text
from ._errors import Refused
from ._records import Committed, Record, Updated
from ._updates import Amounts, FieldOptions, changes_of
from ._writes import Event, Events, Part, Tombstone

# The seconds by which a transaction may take longer than a write: a dead coordinator holds its keys up that long.
LOCK_WAIT = 1


class Named(Protocol):
    """A keyspace of either client."""

    @property
    def name(self) -> str: ...


class Step[T]:
    """A step of a transaction. It has its `result` once the transaction's block has ended."""

    def __init__(self, answers: list[Json | None], place: int, decode: Callable[[Any], T]) -> None:
        self._answers = answers
        self._place = place
        self._decode = decode

    @property
    def result(self) -> T:
        """What the step has done. A repetition raises `Refused` here if the history no longer has the result."""
        if not self._answers:
            raise RuntimeError("a step has its result only after its transaction has happened, at the end of the block")
        answer = self._answers[self._place]
        if answer and answer.get("not_kept"):
            raise Refused("the step has happened, but its result is no longer kept", "NotKept")
        return self._decode(answer)


def committed(answer: Json) -> Committed:
    return Committed(answer["stamp"], answer["revision"])


def updated(answer: Json) -> Updated:
    return Updated(answer["stamp"], from_json(answer["payload"]) if "payload" in answer else None)


class BaseTransaction:
    """Collects the steps. Each takes a keyspace or its name, and then what the keyspace's method takes.

    If a step with a `name` refuses the transaction, the error has that name as `step_name`.
    """

    def __init__(self, cluster: Cluster, request_id: str | None, timeout: float | None) -> None:
        # The `transaction` of the events that were written. None until the transaction has happened.
        self.id: str | None = None
        self._cluster = cluster
        self._request_id = request_id
        self._timeout = timeout
        self._steps: list[Json] = []
        self._answers: list[Json | None] = []
        self._is_open = False
        self._is_used = False

    def put(
        self,
        keyspace: Named | str,
        key: Key,
        value: Value,
        *,
        headers: Headers = (),
        ttl: Ttl | None = None,
        due: Due | None = None,
        if_absent: bool = False,
        if_version: str | None = None,
        if_revision: int | None = None,
        name: str | None = None,
    ) -> Step[Committed]:
        """Sets the value of a key."""
        events = [Event(value, headers=headers, ttl=ttl, due=due)]
        part = Part(key, events, if_absent=if_absent, if_version=if_version, if_revision=if_revision)
        return self._add("append", keyspace, part, committed, name)

    def delete(
        self,
        keyspace: Named | str,
        key: Key,
        *,
        if_exists: bool = False,
        if_version: str | None = None,
        if_revision: int | None = None,
        name: str | None = None,
    ) -> Step[Committed]:
        """Deletes a key, and keeps its history."""
        part = Part(key, [Tombstone()], if_version=if_version, if_revision=if_revision)
        return self._add("append", keyspace, part, committed, name, if_exists=if_exists)

    def append(
        self,
        keyspace: Named | str,
        key: Key,
        events: Events,
        *,
        if_absent: bool = False,
        if_version: str | None = None,
        if_revision: int | None = None,
        name: str | None = None,
    ) -> Step[Committed]:
        """Writes several events of a key. Each is a value, an `Event` or a `Tombstone`."""
        part = Part(key, events, if_absent=if_absent, if_version=if_version, if_revision=if_revision)
        return self._add("append", keyspace, part, committed, name)

    def update(
        self,
        keyspace: Named | str,
        key: Key,
        *,
        merge: Mapping[str, Any] | None = None,
        add: Amounts | None = None,
        min: Amounts | None = None,
        max: Amounts | None = None,
        ttl: Ttl | None = None,
        due: Due | None = None,
        if_exists: bool = False,
        if_version: str | None = None,
        if_revision: int | None = None,
        name: str | None = None,
        **options: Unpack[FieldOptions],
    ) -> Step[Updated]:
        """Changes fields of a JSON value. A bound or `if_equal` refuses the whole transaction with `Rejected`."""
        given = changes_of(options, merge=merge, add=add, min=min, max=max) | present(due=due_text(due))
        part = Part(key, if_version=if_version, if_revision=if_revision)
        return self._add("update", keyspace, part, updated, name, ttl=ttl_text(ttl), if_exists=if_exists, **given)

    def check(
        self,
        keyspace: Named | str,
        key: Key,
        *,
        if_absent: bool = False,
        if_exists: bool = False,
        if_version: str | None = None,
        if_revision: int | None = None,
        name: str | None = None,
    ) -> Step[None]:
        """Refuses the transaction with `Conflict` unless a condition holds, and writes nothing."""
        part = Part(key, if_absent=if_absent, if_version=if_version, if_revision=if_revision)
        return self._add("check", keyspace, part, lambda _: None, name, if_exists=if_exists)

    def read(self, keyspace: Named | str, key: Key) -> Step[Record | None]:
        """Reads the value of a key. The result is None if the key has no value."""
        return self._add("read", keyspace, Part(key), lambda answer: Record(answer) if answer else None, None)

    def _add[T](
        self, action: str, keyspace: Named | str, part: Part, decode: Callable[[Any], T], name: str | None, **more: Any
    ) -> Step[T]:
        if not self._is_open:
            raise RuntimeError("add the steps of a transaction inside its `with` block")
        keyspace_name = keyspace if isinstance(keyspace, str) else keyspace.name
        self._steps.append({"action": action, "keyspace": keyspace_name, **part.encode(), **more, **present(name=name)})
        return Step(self._answers, len(self._steps) - 1, decode)

    def _begin(self) -> Self:
        if self._is_used:
            raise RuntimeError("a transaction has one `with` block: make a new one with `client.transaction()`")
        self._is_open = self._is_used = True
        return self

    async def _end(self, has_failed: bool) -> None:
        self._is_open = False
        if has_failed or not self._steps:
            return
        call = Call("POST", "transaction", body=dumps({"steps": self._steps}), timeout=self._timeout, extra=LOCK_WAIT)
        if any(step["action"] in ("append", "update") for step in self._steps):
            call.named(self._request_id)
        answer = (await self._cluster.request(call)).json()
        self.id = answer["request"]
        self._answers.extend(answer["steps"])


class AsyncTransaction(BaseTransaction):
    """Steps that are sent as one request when the `async with` block ends. Get one from `AsyncClient.transaction`."""

    async def __aenter__(self) -> Self:
        return self._begin()

    async def __aexit__(self, kind: object, *_: object) -> None:
        await self._end(kind is not None)
