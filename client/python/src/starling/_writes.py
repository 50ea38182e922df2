"""The parts of appends and batches."""

from collections.abc import Iterable, Mapping
from dataclasses import KW_ONLY, dataclass

from ._encoding import (
    Due,
    Headers,
    Json,
    Key,
    Ttl,
    Value,
    due_text,
    headers_json,
    present,
    to_json,
    ttl_text,
    value_bytes,
)


@dataclass(frozen=True)
class Event:
    """An event of an append, for a value that needs headers, a time to live or a due time."""

    value: Value
    _: KW_ONLY
    headers: Headers = ()
    ttl: Ttl | None = None
    due: Due | None = None

    def encode(self) -> Json:
        payload = to_json(value_bytes(self.value))
        times = {"ttl": ttl_text(self.ttl), **present(due=due_text(self.due))}
        return {"action": "put", "payload": payload, "headers": headers_json(self.headers), **times}


@dataclass(frozen=True, kw_only=True)
class Tombstone:
    """An event of an append that deletes the key."""

    headers: Headers = ()

    def encode(self) -> Json:
        return {"action": "delete", "headers": headers_json(self.headers)}


Events = Iterable[Value | Event | Tombstone]


@dataclass(frozen=True)
class Part:
    """The events and the condition of an append for one key. Without events, the condition is only checked."""

    key: Key
    events: Events = ()
    _: KW_ONLY
    if_absent: bool = False
    if_version: str | None = None
    if_revision: int | None = None

    def encode(self) -> Json:
        if isinstance(self.events, str | bytes | bytearray | memoryview | Mapping):
            raise TypeError("expected a list of events, not a single value")
        events = [(it if isinstance(it, Event | Tombstone) else Event(it)).encode() for it in self.events]
        conditions = {"if_absent": self.if_absent, "if_version": self.if_version, "if_revision": self.if_revision}
        return {"key": to_json(self.key), **conditions, **({"events": events} if events else {})}


@dataclass(frozen=True)
class Get:
    """A read in a batch: see `Keyspace.get`."""

    key: Key

    def encode(self) -> Json:
        return {"action": "get", "key": to_json(self.key)}


@dataclass(frozen=True)
class Put:
    """A write in a batch: see `Keyspace.put`."""

    key: Key
    value: Value
    _: KW_ONLY
    headers: Headers = ()
    ttl: Ttl | None = None
    due: Due | None = None
    if_absent: bool = False
    if_version: str | None = None

    def encode(self) -> Json:
        event = Event(self.value, headers=self.headers, ttl=self.ttl, due=self.due).encode()
        return {"key": to_json(self.key), **event, "if_absent": self.if_absent, "if_version": self.if_version}


@dataclass(frozen=True)
class Delete:
    """A delete in a batch: see `Keyspace.delete`."""

    key: Key
    _: KW_ONLY
    if_version: str | None = None

    def encode(self) -> Json:
        return {"action": "delete", "key": to_json(self.key), "if_version": self.if_version}
