"""What requests return."""

from dataclasses import dataclass
from datetime import datetime
from typing import Any, Literal, NotRequired, TypedDict

from ._encoding import Durability, Json, from_json, key_bytes, key_text, loads


class Record:
    """One event of a key.

    `value` holds the payload as bytes, and `action` is "put" or "delete". `stamp` identifies the event, and can be
    passed as `if_version`. In `key`, bytes that are not UTF-8 appear as surrogates: see `key_bytes`.
    """

    __slots__ = ("_fields", "action", "key", "stamp", "value")

    def __init__(self, fields: Json) -> None:
        self._fields = fields
        self.key = key_text(fields["key"])
        self.value = from_json(fields["payload"])
        self.stamp: str = fields["stamp"]
        self.action: Literal["put", "delete"] = fields["action"]

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.stamp} {self.action} {self.key!r} {self.value[:60]!r}>"

    def json(self, *, exact: bool = False, **options: Any) -> Any:
        """Parses the value as JSON. With `exact`, a fraction is a `Decimal`. Other options go to `json.loads`."""
        return loads(self.value, exact, options)

    @property
    def text(self) -> str:
        """The value, decoded as UTF-8."""
        return self.value.decode()

    @property
    def key_bytes(self) -> bytes:
        """The exact bytes of the key."""
        return key_bytes(self.key)

    @property
    def headers(self) -> list[tuple[str, bytes | None]]:
        """The names and values of the headers, in order. A name may occur more than once."""
        return [(name, None if value is None else from_json(value)) for name, value in self._fields["headers"]]

    @property
    def revision(self) -> int | None:
        """The number of the event among its key's events, from 0. Only ordered keyspaces count revisions."""
        return self._fields.get("revision")

    @property
    def expires(self) -> datetime | None:
        """When the value expires, or None if it does not. Always None in a stream of changes."""
        return datetime.fromisoformat(self._fields["expires"]) if "expires" in self._fields else None

    @property
    def due(self) -> datetime | None:
        """When the value is due, if that is still ahead."""
        return datetime.fromisoformat(self._fields["due"]) if "due" in self._fields else None

    @property
    def was_due(self) -> datetime | None:
        """When the value was due, if the cluster has written this event because that time had come."""
        return datetime.fromisoformat(self._fields["was_due"]) if "was_due" in self._fields else None

    @property
    def expired(self) -> bool:
        """Whether this is the delete of a value that expired."""
        return "expired" in self._fields

    @property
    def erased(self) -> bool:
        """Whether this is the delete that an erasure wrote, or a placeholder for an erased event."""
        return "erased" in self._fields

    @property
    def continued(self) -> bool:
        """Whether the next event of the partition belongs to the same append. Set in histories and changes."""
        return "continued" in self._fields

    @property
    def transaction(self) -> str | None:
        """The id of the transaction that wrote the event, if one did."""
        found = dict(self.headers).get("starling.transaction")
        return None if found is None else found.decode(errors="replace")


class Change(Record):
    """An event in the log of its partition, or a value of a snapshot."""

    __slots__ = ()

    @property
    def id(self) -> str:
        """Identifies the write: if a retry has made several events of it, they have different stamps but one id.

        Use it as the `request_id` of whatever the change causes. Nodes of release 0.4 send none, so it is the stamp.
        """
        return str(self._fields.get("id", self.stamp))

    @property
    def cursor(self) -> str:
        """The position after this change. Pass it to `changes` as `start` to continue from there."""
        return str(self._fields["cursor"])

    @property
    def partition(self) -> int | None:
        """The partition whose log has the event, or None for a value of a snapshot."""
        return self._fields.get("partition")

    @property
    def offset(self) -> int | None:
        """The position of the event in its partition's log, or None for a value of a snapshot."""
        return self._fields.get("offset")

    @property
    def again(self) -> bool:
        """Whether the log has an earlier event of the same write, because a plain put or delete was retried."""
        return bool(self._fields.get("again"))

    @property
    def hidden(self) -> bool:
        """Whether the event leaves its key's value as it is: it arrived after a newer event, or only repeats the value.

        Jobs and streams with `once` or `hidden` can have such events. A program that copies values skips them.
        """
        return bool(self._fields.get("hidden"))

    @property
    def previous(self) -> Record | None:
        """The value that the key had before this event, or None if it had none. Ask for it with `previous=True`.

        Raises `LookupError` unless `previous_kept`.
        """
        if not self.previous_kept:
            raise LookupError(f"the history of {self.key!r} no longer has the previous value: check previous_kept")
        found = self._fields.get("previous")
        return Record(found | {"key": self._fields["key"]}) if found else None

    @property
    def previous_kept(self) -> bool:
        """Whether the key's history still tells what the key had before, despite retention and erasures."""
        if "previous" not in self._fields and "snapshot" not in self._fields:
            raise RuntimeError("pass previous=True to queue(), group() or changes() to get previous values")
        return "not_kept" not in (self._fields.get("previous") or {})


@dataclass(frozen=True, slots=True)
class Page:
    """One page of a scan, a history or a query.

    To continue, in any process, repeat the call with this `cursor`. It is None after the last page.
    """

    records: list[Record]
    cursor: str | None


@dataclass(frozen=True, slots=True)
class Written:
    """The result of a put or a delete.

    `stamp` identifies the new event, and `acks` is the number of replicas that confirmed it. `superseded` means that
    the key already has a newer event, and `late` that the event may be out of stamp order in the log.
    """

    stamp: str
    acks: int
    superseded: bool
    late: bool = False

    @classmethod
    def of(cls, fields: Json) -> Written:
        return cls(fields["stamp"], fields["acks"], fields["superseded"], fields["late"])


@dataclass(frozen=True, slots=True)
class Appended:
    """The result of an append.

    `stamp` and `revision` belong to the last event. `offsets` are the positions of the events in the log of
    `partition`. They are None if the append was repeated after retention had dropped it from the log.
    """

    stamp: str
    revision: int | None
    partition: int
    offsets: list[int] | None


@dataclass(frozen=True, slots=True)
class Committed:
    """The result of a put, a delete or an append in a transaction: the stamp and the revision of its last event.

    `revision` is None only if the transaction was repeated after the key's history had dropped that event.
    """

    stamp: str
    revision: int | None


@dataclass(frozen=True, slots=True)
class Updated:
    """The result of an update: the stamp of its event, and the new value.

    `value` is None only if the update was repeated after the key's history had dropped that value.
    """

    stamp: str
    value: bytes | None

    def json(self, *, exact: bool = False, **options: Any) -> Any:
        """Parses the new value as JSON, as `Record.json` does."""
        return None if self.value is None else loads(self.value, exact, options)


@dataclass(frozen=True, slots=True)
class Erased:
    """The result of an erasure.

    `keys` counts the keys that were named, and `existed` those of them that had a value or a history. If that is fewer
    than expected, check the keyspace and the spelling. `existed` is None if it is unknown: in a topic without a key
    index, if an earlier attempt had already erased a key, or with nodes of release 0.4.
    """

    keys: int
    existed: int | None


class Index(TypedDict):
    """A secondary index and its progress.

    `building` counts the partitions that are still being built, `indexed` the keys in the index, `skipped` the keys
    whose values lack the field, and `lag` the events that the index has yet to process. `field` has all `fields`, with
    commas between them. Nodes of release 0.4 send only `field`.
    """

    name: str
    field: str
    fields: NotRequired[list[str]]
    ready: bool
    building: int
    indexed: int
    skipped: int
    lag: int


@dataclass(frozen=True, slots=True)
class Misfit:
    """A stored value that does not fit a schema. `field` and `rule` are as in a `SchemaViolation`."""

    key: str
    field: str
    rule: str
    problem: str

    @staticmethod
    def of(fields: Json) -> Misfit:
        return Misfit(key_text(fields["key"]), fields["field"], fields["rule"], fields["problem"])


@dataclass(frozen=True, slots=True)
class DeadLetter:
    """A job that has failed for good, with its number of `attempts` and its last `error`.

    `event` is None once neither the log nor the key's history has it. Such a letter cannot be retried.
    """

    partition: int
    offset: int
    key: str
    stamp: str
    attempts: int
    error: str
    died: datetime
    in_log: bool
    event: Record | None

    @classmethod
    def of(cls, fields: Json) -> DeadLetter:
        plain = {name: fields[name] for name in ("partition", "offset", "stamp", "attempts", "error", "in_log")}
        event = fields["event"] and Record(fields["event"] | {"key": fields["key"]})
        return cls(**plain, key=key_text(fields["key"]), died=datetime.fromisoformat(fields["died"]), event=event)


@dataclass(frozen=True, slots=True)
class OpenJob:
    """A job that is running, waiting, or due later. Its lease or its wait lasts `until` then.

    `attempt` is the one that runs or comes next, and `error` is that of the last one, if the node still knows it. A job
    that is due later has no `partition` and `offset` yet, but the `stamp` of its put. `key` is None if the log no
    longer has the job's event.
    """

    partition: int | None
    offset: int | None
    key: str | None
    attempt: int
    until: datetime
    error: str
    stamp: str | None

    @classmethod
    def of(cls, fields: Json) -> OpenJob:
        key = None if fields["key"] is None else key_text(fields["key"])
        until = datetime.fromisoformat(fields["until"])
        place = fields.get("partition"), fields.get("offset")
        return cls(*place, key, fields["attempt"], until, fields["error"], fields.get("stamp"))


class QueueSettings(TypedDict, total=False):
    """The settings of a queue, as /v1/openapi.json describes them."""

    from_latest: bool
    unordered: bool
    lease_ms: int
    attempts: int
    backoff_ms: int
    backoff_ms_max: int
    # A job is retried until this long after its first failure, even if it has used its attempts. Missing if off.
    retry_for_ms: NotRequired[int]
    unfinished_max: int
    paused: bool


class QueueCounts(TypedDict):
    backlog: int
    leased: int
    retrying: int
    dead: int
    failures: int
    lost: int
    # The offsets that retention had removed before the queue began. Nodes of 0.5 send neither this nor the next.
    missed: NotRequired[int]
    # How often the end of a log was lost with its disks.
    log_losses: NotRequired[int]
    oldest: str | None
    full: bool


class QueuePartition(QueueCounts):
    """How far a queue is in one partition: `offset` is that of its oldest unfinished job, or else the log's `end`."""

    partition: int
    offset: int
    end: int


class QueueInfo(QueueCounts):
    """A queue and its progress.

    `backlog` counts the jobs that are neither done nor `dead`, of which some are `leased` or `retrying`. `failures`
    counts all failed attempts, and `lost` the unfinished jobs that the log has dropped. `oldest` is the time of the
    oldest unfinished job in RFC 3339. A partition that is `full` has `unfinished_max` jobs, so its later events wait.
    """

    keyspace: str
    queue: str
    settings: QueueSettings
    # Missing if every event is a job.
    filter: NotRequired[dict[str, Any]]
    partitions: list[QueuePartition]


class Settings(TypedDict, total=False):
    """The settings of a keyspace, as /v1/openapi.json describes them."""

    replication: int
    partitions: int
    write_level: str
    read_level: str
    durability: Durability
    ordered: bool
    conditional_only: bool
    read_only: bool
    history_versions_max: int | None
    history_age_ms_max: int | None
    log_age_ms: int | Literal["forever"] | None
    log_bytes: int | None
    ttl_ms: int | None
    key_separator: str | None
    topic: bool
    key_index: bool
    compacted: bool
