"""What requests return."""

import json
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Literal, TypedDict

from ._encoding import Durability, Json, from_json, key_bytes, key_text


class Record:
    """One event of a key."""

    __slots__ = ("_fields", "action", "key", "stamp", "value")

    def __init__(self, fields: Json) -> None:
        self._fields = fields
        self.key = key_text(fields["key"])
        self.value = from_json(fields["payload"])
        self.stamp: str = fields["stamp"]
        self.action: Literal["put", "delete"] = fields["action"]

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.stamp} {self.action} {self.key!r} {self.value[:60]!r}>"

    def json(self, **options: Any) -> Any:
        """Parses the value. The options are those of `json.loads`."""
        return json.loads(self.value, **options)

    @property
    def text(self) -> str:
        return self.value.decode()

    @property
    def key_bytes(self) -> bytes:
        return key_bytes(self.key)

    @property
    def headers(self) -> list[tuple[str, bytes | None]]:
        return [(name, None if value is None else from_json(value)) for name, value in self._fields["headers"]]

    @property
    def revision(self) -> int | None:
        """Its number among the events of its key, from 0. Only conditional-only keyspaces count them."""
        return self._fields.get("revision")

    @property
    def expires(self) -> datetime | None:
        """Reads tell this, changes do not."""
        return datetime.fromisoformat(self._fields["expires"]) if "expires" in self._fields else None

    @property
    def expired(self) -> bool:
        """It is the delete of a value that has expired."""
        return "expired" in self._fields

    @property
    def erased(self) -> bool:
        """It is the delete of an erasure, or stands in the place of an erased event."""
        return "erased" in self._fields

    @property
    def continued(self) -> bool:
        """In a history or among changes: the next event of its partition belongs to the same append."""
        return "continued" in self._fields


class Change(Record):
    """An event in the log of its partition, or a value of a snapshot."""

    __slots__ = ()

    @property
    def cursor(self) -> str:
        """Where to start after it."""
        return str(self._fields["cursor"])

    @property
    def partition(self) -> int | None:
        """None in a snapshot, as is the offset."""
        return self._fields.get("partition")

    @property
    def offset(self) -> int | None:
        return self._fields.get("offset")

    @property
    def again(self) -> bool:
        """The log has an earlier event of the same plain write, which was repeated."""
        return bool(self._fields.get("again"))


@dataclass(frozen=True, slots=True)
class Written:
    """`acks` replicas have confirmed it. If it is `superseded`, the key already has a newer event."""

    stamp: str
    acks: int
    superseded: bool

    @classmethod
    def of(cls, fields: Json) -> "Written":
        return cls(fields["stamp"], fields["acks"], fields["superseded"])


@dataclass(frozen=True, slots=True)
class Appended:
    """`stamp` and `revision` are those of the last event. A late repetition may no longer learn the `offsets`."""

    stamp: str
    revision: int | None
    partition: int
    offsets: list[int] | None


@dataclass(frozen=True, slots=True)
class Updated:
    """`value` is None only if the update was repeated after its value had left the history."""

    stamp: str
    value: bytes | None

    def json(self, **options: Any) -> Any:
        return None if self.value is None else json.loads(self.value, **options)


class Index(TypedDict):
    name: str
    field: str
    ready: bool
    building: int
    indexed: int
    skipped: int
    lag: int


class Settings(TypedDict, total=False):
    """The settings of a keyspace, as /v1/openapi.json describes them."""

    replication: int
    partitions: int
    write_level: str
    read_level: str
    durability: Durability
    conditional_only: bool
    history_versions_max: int | None
    history_age_ms_max: int | None
    log_age_ms: int | Literal["forever"] | None
    log_bytes: int | None
    ttl_ms: int | None
    key_separator: str | None
    topic: bool
    key_index: bool
    compacted: bool
