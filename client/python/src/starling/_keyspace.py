"""The requests to one keyspace."""

import json
from collections.abc import AsyncGenerator, Callable, Iterable, Mapping, Sequence
from contextlib import aclosing
from time import monotonic
from typing import Any, Literal, Unpack

from . import _batch, _changes, _erasing, _pages, _schemas
from ._call import Call
from ._cluster import Cluster
from ._encoding import (
    Due,
    Durability,
    Headers,
    Json,
    Key,
    Level,
    Ttl,
    Value,
    When,
    due_text,
    dumps,
    headers_json,
    key_bytes,
    milliseconds,
    present,
    segment,
    ttl_text,
    value_bytes,
)
from ._errors import Refused, Unavailable
from ._group import AsyncMember, Consuming
from ._lease import AsyncLease
from ._pages import FieldBounds, HistoryOptions, KeyBounds, QueryOptions, Scalar, ScanOptions
from ._queue import AsyncQueue
from ._records import Appended, Change, Erased, Index, Misfit, Page, Record, Updated, Written
from ._schemas import Contract, ContractAltered, Inferred, Schema, schema_json
from ._selection import Conditions, Filter, filter_json
from ._updates import Amounts, FieldOptions, changes_of
from ._writes import Delete, Events, Get, Part, Put

# The longest wait for a group in one request, in seconds.
POLL = 10


def tag(stamp: str | None) -> str | None:
    return None if stamp is None else f'"{stamp}"'


class AsyncKeyspace:
    """Reads and writes the keys of one keyspace. Get one from `AsyncClient.keyspace`.

    All durations are in seconds. Writes with the same `request_id` and key are applied only once within an hour, so you
    can safely repeat a write with the `request_id` of its `OutcomeUnknown` error.
    """

    def __init__(self, cluster: Cluster, name: str) -> None:
        self.name = name
        self._cluster = cluster
        self._path = f"keyspaces/{segment(name)}"

    async def get(
        self, key: Key, *, at: When | None = None, level: Level | None = None, timeout: float | None = None
    ) -> Record | None:
        """Returns the value of a key, or None if it has no value.

        With `at` (a stamp, a time, or an age such as "5m"), returns the value that the key had then. `level` is the
        number of replicas that must answer, and defaults to the keyspace's read level.
        """
        query = {"key": key_bytes(key), "row": True, "at": at, "level": level}
        try:
            return Record(await self._json(Call("GET", f"{self._path}/keys", query, timeout=timeout)))
        except Refused as error:
            if error.code in _batch.ABSENT:
                return None
            raise

    async def put(
        self,
        key: Key,
        value: Value,
        *,
        headers: Headers = (),
        ttl: Ttl | None = None,
        due: Due | None = None,
        if_absent: bool = False,
        if_version: str | None = None,
        level: Level | None = None,
        durability: Durability | None = None,
        request_id: str | None = None,
        timeout: float | None = None,
    ) -> Written:
        """Sets the value of a key. Bytes and text are stored as they are, and other values as JSON.

        The value expires after `ttl`, which defaults to the keyspace's time to live. With `if_absent`, the key must
        have no value; with `if_version`, its newest event must have that stamp. Raises `Conflict` if the condition does
        not hold.

        With `due` (a delay or a time), the value is stored at once, but queues hand it out only then, unless the key is
        written again before. Its time to live counts from then.
        """
        query = {"key": key_bytes(key), "due": due_text(due), "level": level, "durability": durability}
        head = {
            "if-match": tag(if_version),
            "if-none-match": "*" if if_absent else None,
            "starling-ttl": ttl_text(ttl),
            "starling-headers": json.dumps(headers_json(headers)) if headers else None,
        }
        call = Call("PUT", f"{self._path}/keys", query, value_bytes(value), head, timeout).named(request_id)
        return Written.of(await self._json(call))

    async def delete(
        self,
        key: Key,
        *,
        if_version: str | None = None,
        level: Level | None = None,
        durability: Durability | None = None,
        request_id: str | None = None,
        timeout: float | None = None,
    ) -> Written:
        """Deletes a key, and keeps its history.

        With `if_version`, raises `Conflict` unless the key's newest event has that stamp.
        """
        query = {"key": key_bytes(key), "level": level, "durability": durability}
        head = {"if-match": tag(if_version)}
        return Written.of(
            await self._json(Call("DELETE", f"{self._path}/keys", query, b"", head, timeout).named(request_id))
        )

    async def append(
        self,
        key: Key,
        events: Events,
        *,
        if_absent: bool = False,
        if_version: str | None = None,
        if_revision: int | None = None,
        also: Iterable[Part] = (),
        request_id: str | None = None,
        timeout: float | None = None,
    ) -> Appended:
        """Writes several events of a key atomically: either all are written or none is.

        Each event is a value, an `Event` or a `Tombstone`. `also` writes or checks other keys with the same partition
        key in the same append. Raises `Conflict` if a condition does not hold.
        """
        body = Part(key, events, if_absent=if_absent, if_version=if_version, if_revision=if_revision).encode()
        for part in map(Part.encode, also):
            body.setdefault("more_keys" if "events" in part else "checks", []).append(part)
        call = Call("POST", f"{self._path}/append", body=dumps(body), timeout=timeout).named(request_id)
        done = await self._json(call)
        return Appended(done["stamp"], done["revision"], done["partition"], done["offsets"])

    async def update(
        self,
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
        request_id: str | None = None,
        timeout: float | None = None,
        **options: Unpack[FieldOptions],
    ) -> Updated:
        """Changes fields of a JSON value atomically, and returns the new value.

        `merge` is a JSON merge patch. `add` maps fields to the numbers to add, and `min` and `max` map fields to the
        bounds of the result. `remove`, `append` and `include` map arrays to lists of elements; `include` appends only
        those that the array lacks. `if_equal` and `if_not_equal` map fields to the values that they must have, or must
        not have, beforehand. The merge patch `initial` and `initial_ttl` apply only if the key has no value.
        A value that is due later keeps its time, unless `due` gives it another.

        Raises `Rejected` if the update cannot be applied, for example because of a bound or of `if_equal`, and
        `Conflict` if `if_exists` or `if_version` does not hold.
        """
        if if_exists and if_version is not None:
            raise TypeError("expected either if_exists or if_version")
        query: Json = {"key": key_bytes(key), "due": due_text(due)}
        for name, amounts in [("add", add), ("min", min), ("max", max)]:
            query[name] = [f"{field}={number}" for field, number in (amounts or {}).items()] or None
        head = {"if-match": "*" if if_exists else tag(if_version), "starling-ttl": ttl_text(ttl)}
        body = b"" if merge is None else dumps(merge)
        if changes_of(options):
            query["changes"] = True
            body = dumps(changes_of(options, merge=merge))
        call = Call("PATCH", f"{self._path}/keys", query, body, head, timeout).named(request_id)
        response = await self._cluster.request(call)
        return Updated(response.headers["etag"].split('"')[1], response.content or None)

    async def batch(
        self,
        operations: Iterable[Get | Put | Delete],
        *,
        level: Level | None = None,
        durability: Durability | None = None,
        request_id: str | None = None,
        timeout: float | None = None,
    ) -> list[Record | Written | None]:
        """Runs up to 1,000 operations on different keys, and returns their results in order.

        A batch is not a transaction: if some operations fail, the others still take effect, and `BatchError` has the
        result or the error of each.
        """
        encoded = [it.encode() for it in operations]
        query = {"level": level, "durability": durability}
        call = Call("POST", f"{self._path}/batch", query, timeout=timeout)
        if any(it["action"] != "get" for it in encoded):
            call.named(request_id)
        return await _batch.run(self._cluster, call, encoded)

    async def erase_keys(self, *keys: Key, request_id: str | None = None, timeout: float | None = None) -> Erased:
        """Permanently erases keys together with all their earlier values, and tells how many of them existed.

        Any number of keys may be given. They are erased some hundred at a time, and `timeout` applies to each part.
        """
        return await _erasing.erase_keys(self._cluster, self._path, keys, request_id, timeout)

    async def erase(self, *keys: Key, request_id: str | None = None, timeout: float | None = None) -> int:
        """Like `erase_keys`, but returns only the number of keys, whether or not they existed."""
        return (await self.erase_keys(*keys, request_id=request_id, timeout=timeout)).keys

    async def erase_prefix(self, prefix: Key, *, request_id: str | None = None, timeout: float | None = None) -> int:
        """Erases all keys with this prefix, and returns how many it found. Very many need a longer `timeout`."""
        return await _erasing.erase_prefix(self._cluster, self._path, prefix, request_id, timeout)

    def history(
        self,
        key: Key,
        *,
        after: str | None = None,
        since: When | None = None,
        until: When | None = None,
        from_revision: int | None = None,
        descending: bool = False,
        level: Level | None = None,
        page_size: int | None = None,
        cursor: str | None = None,
        timeout: float | None = None,
    ) -> AsyncGenerator[Record]:
        """Yields the events of a key, including deletes, oldest first unless `descending` is set.

        `after` starts after the event with that stamp. `since` and `until` are inclusive, and each may be a stamp, a
        time, or an age such as "5m". `cursor` continues after a page of `history_page`. `timeout` is for each page.
        """
        listing = _pages.history(key, after, since, until, from_revision, descending, level, page_size, cursor, timeout)
        return listing.records(self._cluster, self._path)

    async def history_page(self, key: Key, **options: Unpack[HistoryOptions]) -> Page:
        """Returns one page of `history`, with the cursor of the next."""
        return await _pages.history(key, **options).page(self._cluster, self._path)

    def scan(
        self,
        prefix: Key = "",
        *,
        gte: Key | None = None,
        lt: Key | None = None,
        descending: bool = False,
        level: Level | None = None,
        page_size: int | None = None,
        cursor: str | None = None,
        timeout: float | None = None,
        at: When | None = None,
        **conditions: Unpack[Conditions],
    ) -> AsyncGenerator[Record]:
        """Yields the current value of each key with this prefix.

        `gte` is an inclusive lower bound on the keys, and `lt` an exclusive upper bound. The keys come in key order if
        they share a partition key, or with a bound or `descending`. Otherwise they may come partition by partition.
        `cursor` continues after a page of `scan_page`. `timeout` is for each page.

        With `at` (a stamp, a time, an age such as "5m", or "now"), yields the values that the keys had at that moment.
        With `Conditions`, yields only the values that meet them.
        """
        listing = _pages.scan(prefix, gte, lt, descending, level, page_size, cursor, timeout, at, **conditions)
        return listing.records(self._cluster, self._path)

    async def scan_page(self, prefix: Key = "", **options: Unpack[ScanOptions]) -> Page:
        """Returns one page of `scan`, with the cursor of the next."""
        return await _pages.scan(prefix, **options).page(self._cluster, self._path)

    async def scan_count(self, prefix: Key = "", *, timeout: float | None = None, **options: Unpack[KeyBounds]) -> int:
        """Returns the number of records that `scan` would yield, without fetching them."""
        return await _pages.scan(prefix, timeout=timeout, **options).count(self._cluster, self._path)

    def query(
        self,
        index: str,
        *equal_to: Scalar,
        gte: Scalar | None = None,
        gt: Scalar | None = None,
        lte: Scalar | None = None,
        lt: Scalar | None = None,
        descending: bool = False,
        wait: bool = True,
        page_size: int | None = None,
        cursor: str | None = None,
        timeout: float | None = None,
        **conditions: Unpack[Conditions],
    ) -> AsyncGenerator[Record]:
        """Yields the records whose indexed field equals a value or lies within bounds, in the order of that field.

        In an index of several fields, the values are those of the first fields, and the bounds are about the next one.
        The query first waits until the index has all earlier writes. With `wait=False`, recent records may be missing.
        `cursor` continues after a page of `query_page`. `timeout` is for each page. With `Conditions` on any fields, it
        yields only the records that also meet those.
        """
        listing = _pages.query(
            index, equal_to, gte, gt, lte, lt, descending, wait, page_size, cursor, timeout, **conditions
        )
        return listing.records(self._cluster, self._path)

    async def query_page(self, index: str, *equal_to: Scalar, **options: Unpack[QueryOptions]) -> Page:
        """Returns one page of `query`, with the cursor of the next."""
        return await _pages.query(index, equal_to, **options).page(self._cluster, self._path)

    async def query_count(
        self, index: str, *equal_to: Scalar, timeout: float | None = None, **options: Unpack[FieldBounds]
    ) -> int:
        """Returns the number of records that `query` would yield, without fetching them."""
        return await _pages.query(index, equal_to, timeout=timeout, **options).count(self._cluster, self._path)

    async def changes(
        self,
        *,
        start: When = "earliest",
        follow: bool = True,
        prefix: Key | None = None,
        partitions: Iterable[int] | None = None,
        only: Literal["put", "delete"] | None = None,
        hidden: bool = False,
        once: bool = False,
        previous: bool = False,
        on_caught_up: Callable[[], object] | None = None,
        on_gap: _changes.OnGap | None = None,
    ) -> AsyncGenerator[Change]:
        """Yields the events of all keys, each once, in the order of its partition's log.

        `start` is "earliest", "latest", "snapshot", a time, or the `cursor` of a change. With `follow=False`, the
        stream ends at the end of the logs instead of waiting for new events. `on_caught_up` is called once, when the
        stream first reaches that end. `hidden` includes events that arrived after a newer event of their key.
        `once` includes those too, and leaves out the further events of a write that was retried, so that each write
        comes exactly once. The last event of a key is then not always its value. With `previous`, each change has
        the value that its key had before.

        Raises `Gap` if some events are no longer kept. If `on_gap` is given, it is called with the `Gap` instead, and
        the stream continues.
        """
        chosen = None if partitions is None else ",".join(map(str, partitions))
        query = {"from": start, "follow": follow, "prefix": prefix, "partition": chosen, "only": only, "hidden": hidden}
        query["previous"] = previous or None
        async with aclosing(_changes.read(self._cluster, self._path, query, once)) as stream:
            async for lines in stream:
                for line in lines:
                    if "key" in line:
                        yield Change(line)
                    elif "gap" in line:
                        await _changes.report_gap(line, on_gap)
                    elif "caught_up" in line:
                        await _changes.notify(on_caught_up)
                        on_caught_up = None

    def group(
        self,
        name: str,
        *,
        start: Literal["earliest", "latest"] = "earliest",
        instance: str | None = None,
        session: float = 10,
        rebalance: float = 60,
        event_timeout: float | None = None,
        auto_commit: bool = True,
        once: bool = False,
        previous: bool = False,
        on_gap: _changes.OnGap | None = None,
    ) -> AsyncMember:
        """Returns a member of the consumer group `name`. The member joins when you call its `run`.

        `start` applies to partitions in which the group has no committed offset. A member with an `instance` name takes
        its old place after a restart. The group removes a member that is silent for `session` seconds. While members
        join or leave, it waits up to `rebalance` seconds for a member to finish its current event.

        A member whose handler takes more than `event_timeout` seconds gives up its partitions, and joins again when the
        handler returns. Without `auto_commit`, only `commit` commits. With `once`, each write comes as exactly one
        event, even if it arrived after a newer write of its key. With `previous`, each event has the value that its key
        had before.
        """
        times = {"session_ms": milliseconds(session), "rebalance_ms": milliseconds(rebalance)}
        if event_timeout is not None and event_timeout <= 0:
            raise ValueError("event_timeout must be positive")
        settings = {"keyspace": self.name, "from": start, "instance": instance, **times}
        return AsyncMember(self._cluster, name, settings, Consuming(event_timeout, auto_commit, once, previous, on_gap))

    async def wait_for_group(self, name: str, *, until: Appended | None = None, timeout: float | None = None) -> None:
        """Waits until a group has committed the append `until`, or by default everything written so far.

        Raises `Unavailable` if the group has not got that far when the timeout passes.
        """
        goal: Json = {"partition": until.partition, "offset": until.offsets[-1]} if until and until.offsets else {}
        deadline = self._cluster.deadline(timeout)
        while True:
            wait = max(0, min(POLL, deadline - monotonic()))
            query = {"keyspace": self.name, "timeout_ms": milliseconds(wait), **goal}
            limit = 2 * wait + self._cluster.timeout
            call = Call("GET", f"groups/{segment(name)}/wait", query, timeout=limit, answer="slow", extra=2 * wait)
            answer = (await self._cluster.request_now(call)).json()
            if answer["reached"]:
                return
            if deadline <= monotonic():
                raise Unavailable(f"the group {name!r} is behind: wait longer, or check its members", "GroupBehind")
            goal = {"cursor": answer["cursor"]}

    def queue(
        self, name: str, *, job_timeout: float = 600, previous: bool = False, **selected: Unpack[Filter]
    ) -> AsyncQueue:
        """Returns a handle to a work queue. This sends no request: the first request for jobs creates the queue.

        A job that has no verdict `job_timeout` seconds after it was received has failed, and is retried. With
        `previous`, each job has the value that its key had before.

        The other arguments are a `Filter`, with which the queue is created. A filter never changes: if the queue exists
        with another one, requests for jobs raise `Refused`.
        """
        if not job_timeout > 0:
            raise ValueError("job_timeout must be positive")
        return AsyncQueue(self._cluster, self._path, name, job_timeout, filter_json(selected), previous)

    async def queues(self) -> list[str]:
        """Returns the names of the keyspace's queues."""
        return [it["queue"] for it in (await self._json(Call("GET", f"{self._path}/queues", answer="slow")))["queues"]]

    def lease(
        self,
        key: Key,
        *,
        ttl: float = 10,
        holder: Value = "",
        wait: float | None = None,
        on_lost: Callable[[], object] | None = None,
    ) -> AsyncLease:
        """Returns a lease on `key`, which is acquired by entering it as a context manager.

        The lease stores `holder` as the key's value, and expires after `ttl` seconds unless it is renewed. If another
        process holds it, entering waits for up to `wait` seconds (by default forever), and then raises `Conflict`.
        `on_lost` is called if the lease is lost.
        """
        return AsyncLease(self._cluster, f"{self._path}/keys", key_bytes(key), value_bytes(holder), ttl, wait, on_lost)

    async def create_index(self, name: str, field: str | Sequence[str], *, wait: bool = True) -> None:
        """Creates an index unless it exists. Waits until it is built, unless `wait` is false.

        `field` is a field of the JSON values, or a list of up to four. One of them may stand for the elements of an
        array, as "$.tags[*]" or "$.items[*].sku".
        """
        path = f"{self._path}/indexes/{segment(name)}"
        body = dumps({"field": field} if isinstance(field, str) else {"fields": list(field)})
        index = await self._json(Call("PUT", path, body=body, answer="slow").named())
        while wait and not index["ready"]:
            await self._cluster.pause()
            index = await self._json(Call("GET", path))

    async def drop_index(self, name: str) -> None:
        """Drops an index. The keys and values of the keyspace are not affected."""
        await self._cluster.request(Call("DELETE", f"{self._path}/indexes/{segment(name)}", answer="slow").named())

    async def indexes(self) -> list[Index]:
        """Returns the indexes of the keyspace, with their progress."""
        return list((await self._json(Call("GET", f"{self._path}/indexes")))["indexes"])

    async def schema(self, version: int | None = None, *, timeout: float | None = None) -> Contract:
        """Returns the keyspace's owner and its schema: the current one, or else that of `version`."""
        return await _schemas.read(self._cluster, self._path, version, timeout)

    async def set_schema(
        self,
        schema: Schema | None = None,
        *,
        owner: str | None = None,
        force: bool = False,
        check: bool = True,
        timeout: float | None = None,
    ) -> ContractAltered:
        """Sets the keyspace's schema, its owner, or both. Writes that do not fit then raise `SchemaViolation`.

        `schema` is a JSON Schema or a Pydantic model. Setting the current one again changes nothing, so a program may
        do that at each start. `owner` says whom to ask about the keyspace, and "" removes it.

        Raises `BreakingChange` if the schema could break a reader or a writer, and `StoredValuesDoNotFit` if a scan of
        the keyspace finds values that do not fit. `check=False` skips the scan, and `force` skips both tests.
        `timeout` is for each part of the scan.
        """
        if schema is None and owner is None:
            raise TypeError("expected a schema or an owner: remove_schema removes the schema")
        change = present(schema=schema_json(schema), owner=owner, force=force, check=check)
        return await _schemas.alter(self._cluster, self._path, change, timeout)

    async def remove_schema(self, *, timeout: float | None = None) -> ContractAltered:
        """Lets the keyspace take any value again. This can break its readers, so it counts as a forced change."""
        return await _schemas.alter(self._cluster, self._path, {"schema": None, "force": True}, timeout)

    def check_schema(self, schema: Schema | None = None, *, timeout: float | None = None) -> AsyncGenerator[Misfit]:
        """Scans the keyspace, and yields each value that does not fit `schema`, by default the current one.

        `timeout` is for each page.
        """
        return _schemas.check(self._cluster, self._path, schema_json(schema), timeout)

    async def infer_schema(self, *, limit: int | None = None, timeout: float | None = None) -> Inferred:
        """Proposes a schema from up to `limit` stored values, by default 10,000. It does not set that schema."""
        return await _schemas.infer(self._cluster, self._path, limit, timeout)

    async def _json(self, call: Call) -> Any:
        return (await self._cluster.request(call)).json()
