"""Reads scans, histories and queries page by page."""

from collections.abc import AsyncGenerator
from contextlib import suppress
from dataclasses import dataclass, field
from decimal import Decimal
from typing import TypedDict, Unpack

from ._call import Call
from ._cluster import Cluster, log
from ._encoding import Json, Key, Level, When, dumps, key_bytes, segment, to_json
from ._errors import Error, Unavailable
from ._records import Page, Record
from ._selection import Conditions, where

Scalar = str | float | Decimal

# The seconds that a query spends after its timeout on finding the cause.
DIAGNOSIS = 0.5


class PageOptions(TypedDict, total=False):
    descending: bool
    page_size: int | None
    cursor: str | None
    timeout: float | None


class HistoryOptions(PageOptions, total=False):
    after: str | None
    since: When | None
    until: When | None
    from_revision: int | None
    level: Level | None


class KeyBounds(Conditions, total=False):
    gte: Key | None
    lt: Key | None
    level: Level | None
    at: When | None


class ScanOptions(PageOptions, KeyBounds, total=False):
    pass


class FieldBounds(Conditions, total=False):
    gte: Scalar | None
    gt: Scalar | None
    lte: Scalar | None
    lt: Scalar | None
    wait: bool


class QueryOptions(PageOptions, FieldBounds, total=False):
    pass


@dataclass
class Listing:
    path: str
    query: Json
    timeout: float | None
    # The fields that all records have, and that the node therefore leaves out.
    shared: Json = field(default_factory=dict)
    index: str | None = None

    async def records(self, cluster: Cluster, keyspace: str) -> AsyncGenerator[Record]:
        while True:
            page = await self.page(cluster, keyspace)
            for record in page.records:
                yield record
            if page.cursor is None:
                return

    async def page(self, cluster: Cluster, keyspace: str) -> Page:
        """Reads the next page that has records, or else the last one."""
        while True:
            page = await self.next_answer(cluster, keyspace)
            if "note" in page:
                log.warning("index %r: %s", self.index, page["note"])
            rows = page["keys" if "keys" in page else "versions"]
            if rows or page["cursor"] is None:
                return Page([Record(row | self.shared) for row in rows], page["cursor"])

    async def count(self, cluster: Cluster, keyspace: str) -> int:
        self.query["count"] = True
        total = 0
        while True:
            page = await self.next_answer(cluster, keyspace)
            total += int(page["count"])
            if page["cursor"] is None:
                return total

    async def next_answer(self, cluster: Cluster, keyspace: str) -> Json:
        call = Call("GET", f"{keyspace}/{self.path}", self.query, timeout=self.timeout, answer="slow")
        try:
            page: Json = (await cluster.request(call)).json()
        except Unavailable as error:
            raise await self.explain(cluster, keyspace, error) from None
        self.query["cursor"] = page["cursor"]
        return page

    async def explain(self, cluster: Cluster, keyspace: str, error: Unavailable) -> Unavailable:
        """A node says nothing while a query waits for its index, so this asks whether the index was the cause."""
        if self.index and error.code in ("NoAnswer", "Busy"):
            with suppress(Error):
                call = Call("GET", f"{keyspace}/indexes/{segment(self.index)}", timeout=DIAGNOSIS)
                index = (await cluster.request_now(call)).json()
                if not index["ready"]:
                    return Unavailable(f"the index {self.index!r} is still being built", "IndexBuilding")
                if index["lag"] and self.query["wait"]:
                    return Unavailable(f"the index {self.index!r} is behind: try again, or do not wait", "IndexBehind")
        return error


def history(
    key: Key,
    after: str | None = None,
    since: When | None = None,
    until: When | None = None,
    from_revision: int | None = None,
    descending: bool = False,
    level: Level | None = None,
    page_size: int | None = None,
    cursor: str | None = None,
    timeout: float | None = None,
) -> Listing:
    bounds = {"after": after, "from": since, "to": until, "from_revision": from_revision, "reverse": descending}
    wanted = {"key": key_bytes(key), **bounds, "level": level, "limit": page_size, "cursor": cursor}
    return Listing("history", wanted, timeout, {"key": to_json(key)})


def scan(
    prefix: Key,
    gte: Key | None = None,
    lt: Key | None = None,
    descending: bool = False,
    level: Level | None = None,
    page_size: int | None = None,
    cursor: str | None = None,
    timeout: float | None = None,
    at: When | None = None,
    **conditions: Unpack[Conditions],
) -> Listing:
    bounds = {"prefix": key_bytes(prefix), "from": gte, "before": lt, "at": at, "descending": descending}
    wanted = {**bounds, "where": where(conditions), "level": level, "limit": page_size, "cursor": cursor}
    return Listing("keys", wanted, timeout)


def query(
    index: str,
    equal_to: tuple[Scalar, ...],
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
) -> Listing:
    # A value that is None by mistake must not select everything, and a node would take an object for its JSON text.
    if None in equal_to or any(isinstance(value, dict | list) for value in (*equal_to, gte, gt, lte, lt)):
        raise TypeError("expected a text, a number or a boolean to look for")
    bounds = {"from": gte, "after": gt, "to": lte, "before": lt}
    wanted: Json = {name: dumps(it) for name, it in bounds.items() if it is not None}
    wanted["value"] = [dumps(value) for value in equal_to] or None
    wanted |= {"descending": descending, "wait": wait, "limit": page_size, "cursor": cursor}
    wanted["where"] = where(conditions)
    return Listing(f"indexes/{segment(index)}/keys", wanted, timeout, index=index)
