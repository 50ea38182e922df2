"""A client for Starling. Begin with `Client`, or with `AsyncClient` for asyncio."""

from ._blocking import Client, Job, Keyspace, Lease, Member, Queue, Transaction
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
from ._job import AsyncJob
from ._keyspace import AsyncKeyspace
from ._lease import AsyncLease
from ._queue import AsyncQueue
from ._records import (
    Appended,
    Change,
    Committed,
    DeadLetter,
    Erased,
    Index,
    OpenJob,
    Page,
    QueueInfo,
    QueuePartition,
    QueueSettings,
    Record,
    Settings,
    Updated,
    Written,
)
from ._selection import Conditions, Filter
from ._serving import Worker
from ._transaction import AsyncTransaction, Step
from ._writes import Delete, Event, Get, Part, Put, Tombstone

__all__ = [
    "Appended",
    "AsyncClient",
    "AsyncJob",
    "AsyncKeyspace",
    "AsyncLease",
    "AsyncMember",
    "AsyncQueue",
    "AsyncTransaction",
    "BatchError",
    "Change",
    "Client",
    "Committed",
    "Conditions",
    "Conflict",
    "DeadLetter",
    "Delete",
    "Erased",
    "Error",
    "Event",
    "Filter",
    "Gap",
    "Get",
    "Index",
    "Job",
    "Keyspace",
    "Lease",
    "LeaseLost",
    "Member",
    "OpenJob",
    "OutcomeUnknown",
    "Page",
    "Part",
    "Put",
    "Queue",
    "QueueInfo",
    "QueuePartition",
    "QueueSettings",
    "Record",
    "Refused",
    "Rejected",
    "RequestDiffers",
    "Settings",
    "Step",
    "Tombstone",
    "Transaction",
    "Unavailable",
    "Unreachable",
    "Updated",
    "Worker",
    "Written",
]
