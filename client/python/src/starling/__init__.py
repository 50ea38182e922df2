"""A client for Starling. Begin with `Client`, or with `AsyncClient` for asyncio."""

from ._blocking import Client, Keyspace, Lease, Member
from ._client import AsyncClient
from ._errors import (
    BatchError,
    Conflict,
    Error,
    Gap,
    LeaseLost,
    OutcomeUnknown,
    Refused,
    Rejected,
    RequestDiffers,
    Unavailable,
    Unreachable,
)
from ._group import AsyncMember
from ._keyspace import AsyncKeyspace
from ._lease import AsyncLease
from ._records import Appended, Change, Erased, Index, Page, Record, Settings, Updated, Written
from ._writes import Delete, Event, Get, Part, Put, Tombstone

__all__ = [
    "Appended",
    "AsyncClient",
    "AsyncKeyspace",
    "AsyncLease",
    "AsyncMember",
    "BatchError",
    "Change",
    "Client",
    "Conflict",
    "Delete",
    "Erased",
    "Error",
    "Event",
    "Gap",
    "Get",
    "Index",
    "Keyspace",
    "Lease",
    "LeaseLost",
    "Member",
    "OutcomeUnknown",
    "Page",
    "Part",
    "Put",
    "Record",
    "Refused",
    "Rejected",
    "RequestDiffers",
    "Settings",
    "Tombstone",
    "Unavailable",
    "Unreachable",
    "Updated",
    "Written",
]
