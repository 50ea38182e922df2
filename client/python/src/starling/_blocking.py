"""The blocking API, for programs without asyncio. Each method wraps the asynchronous method of the same name."""

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Generator, Iterable, Iterator
from contextlib import closing
from functools import wraps
from types import TracebackType
from typing import Concatenate, Self, Unpack

from ._client import DEFAULT_ADDRESS, AsyncClient, Options
from ._group import AsyncMember
from ._job import AsyncJob, BaseJob
from ._keyspace import AsyncKeyspace
from ._lease import AsyncLease
from ._queue import AsyncQueue
from ._records import Change, QueueSettings, Settings
from ._runtime import Threads, complete
from ._serving import Worker
from ._transaction import BaseTransaction


class Wrapper[Inner]:
    def __init__(self, inner: Inner) -> None:
        self._inner = inner


def adapted[Inner, **P, T, R](
    method: Callable[Concatenate[Inner, P], T], convert: Callable[[T], R]
) -> Callable[Concatenate[Wrapper[Inner], P], R]:
    @wraps(method)
    def call(self: Wrapper[Inner], /, *args: P.args, **kwargs: P.kwargs) -> R:
        return convert(method(self._inner, *args, **kwargs))

    return call


def blocking[Inner, **P, T](
    method: Callable[Concatenate[Inner, P], Awaitable[T]],
) -> Callable[Concatenate[Wrapper[Inner], P], T]:
    return adapted(method, complete)


def iterating[Inner, **P, T](
    method: Callable[Concatenate[Inner, P], AsyncGenerator[T]],
) -> Callable[Concatenate[Wrapper[Inner], P], Generator[T]]:
    return adapted(method, iterate_and_close)


def iterate[T](items: AsyncIterator[T]) -> Iterator[T]:
    while True:
        try:
            yield complete(anext(items))
        except StopAsyncIteration:
            return


def iterate_and_close[T](items: AsyncGenerator[T]) -> Generator[T]:
    try:
        yield from iterate(items)
    finally:
        complete(items.aclose())


class Member(Wrapper[AsyncMember]):
    """A member of a consumer group. `run` calls a handler with the events of its partitions.

    An event counts as processed when its handler has returned. Processed events are committed about once a second.
    After a failure, the events that were not committed are delivered again.

    A member can also be iterated over. An event then counts as processed when the loop asks for the next one, or when a
    `with` block around the member ends without an exception, even if the block has caught one.
    """

    run = blocking(AsyncMember.run)
    run_batches = blocking(AsyncMember.run_batches)
    worker = adapted(AsyncMember.worker, lambda worker: worker)
    batch_worker = adapted(AsyncMember.batch_worker, lambda worker: worker)
    commit = blocking(AsyncMember.commit)
    stop = adapted(AsyncMember.stop, lambda _: None)

    @property
    def partitions(self) -> list[int]:
        """The partitions that are currently assigned to this member."""
        return self._inner.partitions

    def __enter__(self) -> Self:
        complete(self._inner.__aenter__())
        return self

    def __exit__(self, *error: object) -> None:
        complete(self._inner.__aexit__(*error))

    def __iter__(self) -> Iterator[Change]:
        # Inside a `with` block, `__exit__` closes the generator, because only it knows whether the last event failed.
        return iterate(self._inner._loop) if self._inner._loop else iterate_and_close(self._inner._changes())


class Lease(Wrapper[AsyncLease]):
    """A lease on a key, used as a context manager.

    Entering the `with` block acquires the lease, which is then renewed in the background. Leaving the block releases
    the lease, or raises `LeaseLost` if it was lost in the meantime.
    """

    wait_lost = blocking(AsyncLease.wait_lost)

    @property
    def held(self) -> bool:
        """Whether this process still holds the lease."""
        return self._inner.held

    @property
    def token(self) -> int:
        """A fencing token: every later holder of the lease gets a greater one."""
        return self._inner.token

    def __enter__(self) -> Self:
        complete(self._inner.__aenter__())
        return self

    def __exit__(self, *error: object) -> None:
        complete(self._inner.__aexit__(*error))


class Job(BaseJob, Wrapper[AsyncJob]):
    """One attempt at an event of a queue. Its lease is extended until it has a verdict, or `job_timeout` has passed.

    The end of a `with` block acknowledges the job, unless the block has given a verdict itself. If the block raises an
    `Exception`, that is logged, the job is retried later, and the program goes on after the block. `KeyboardInterrupt`
    releases the job, and `SystemExit` fails the attempt. Those two are raised.
    """

    def __init__(self, inner: AsyncJob) -> None:
        super().__init__(inner._fields, inner._claim)
        self._inner = inner

    acknowledge = blocking(AsyncJob.acknowledge)
    retry = blocking(AsyncJob.retry)
    postpone = blocking(AsyncJob.postpone)
    give_up = blocking(AsyncJob.give_up)
    release = blocking(AsyncJob.release)
    extend = blocking(AsyncJob.extend)

    def __enter__(self) -> Self:
        complete(self._inner.__aenter__())
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: TracebackType | None) -> bool:
        return complete(self._inner.__aexit__(kind, error, trace))


class Queue(Wrapper[AsyncQueue]):
    """A work queue, which hands out each write of its keyspace as a job. Get one from `Keyspace.queue`.

    Iterate over it and enter each job with `with`, or give `run` a handler. Both wait for jobs until `stop` is called,
    also through outages. Leaving the loop releases a job that was neither entered nor read.
    """

    receive = adapted(AsyncQueue.receive, lambda jobs: [Job(it) for it in complete(jobs)])
    acknowledge = blocking(AsyncQueue.acknowledge)
    stop = adapted(AsyncQueue.stop, lambda _: None)
    describe = blocking(AsyncQueue.describe)
    pause = blocking(AsyncQueue.pause)
    resume = blocking(AsyncQueue.resume)
    rewind = blocking(AsyncQueue.rewind)
    drop = blocking(AsyncQueue.drop)
    jobs = iterating(AsyncQueue.jobs)
    run_now = blocking(AsyncQueue.run_now)
    give_up = blocking(AsyncQueue.give_up)
    dead_letters = iterating(AsyncQueue.dead_letters)
    retry_dead = blocking(AsyncQueue.retry_dead)
    drop_dead = blocking(AsyncQueue.drop_dead)

    @property
    def name(self) -> str:
        """The name of the queue."""
        return self._inner.name

    def run(self, handler: Callable[[Job], object], *, concurrency: int = 1, until_empty: bool = False) -> None:
        """Calls `handler` as if in each job's `with` block, in a thread of its own, for `concurrency` jobs at a time.

        Returns after `stop`, once the running jobs have ended. With `until_empty`, it also returns once all jobs of the
        queue are done or dead. A handler whose job is lost or takes too long is left running, and no longer counts.
        A job that is marked `alone` runs by itself. `KeyboardInterrupt` releases the running jobs.
        """
        complete(self._inner.run(lambda job: handler(Job(job)), concurrency=concurrency, until_empty=until_empty))

    def worker(self, handler: Callable[[Job], object], *, concurrency: int = 1) -> Worker:
        """Returns a worker for the client's `serve`, which then does what `run` does."""
        return self._inner.worker(lambda job: handler(Job(job)), concurrency=concurrency)

    def create(self, **settings: Unpack[QueueSettings]) -> QueueSettings:
        """Creates the queue, and returns all its settings. If it already exists, these settings are applied to it."""
        return complete(self._inner.create(**settings))

    def alter(self, **settings: Unpack[QueueSettings]) -> QueueSettings:
        """Changes settings, and returns all of them. Raises `Refused` if the queue does not exist."""
        return complete(self._inner.alter(**settings))

    def __iter__(self) -> Iterator[Job]:
        with closing(iterate_and_close(aiter(self._inner))) as jobs:
            yield from map(Job, jobs)


class Keyspace(Wrapper[AsyncKeyspace]):
    """Reads and writes the keys of one keyspace. Get one from `Client.keyspace`.

    All durations are in seconds. Writes with the same `request_id` and key are applied only once within an hour, so you
    can safely repeat a write with the `request_id` of its `OutcomeUnknown` error.
    """

    get = blocking(AsyncKeyspace.get)
    put = blocking(AsyncKeyspace.put)
    delete = blocking(AsyncKeyspace.delete)
    append = blocking(AsyncKeyspace.append)
    update = blocking(AsyncKeyspace.update)
    batch = blocking(AsyncKeyspace.batch)
    erase = blocking(AsyncKeyspace.erase)
    erase_keys = blocking(AsyncKeyspace.erase_keys)
    erase_prefix = blocking(AsyncKeyspace.erase_prefix)
    wait_for_group = blocking(AsyncKeyspace.wait_for_group)
    create_index = blocking(AsyncKeyspace.create_index)
    drop_index = blocking(AsyncKeyspace.drop_index)
    indexes = blocking(AsyncKeyspace.indexes)
    schema = blocking(AsyncKeyspace.schema)
    set_schema = blocking(AsyncKeyspace.set_schema)
    remove_schema = blocking(AsyncKeyspace.remove_schema)
    infer_schema = blocking(AsyncKeyspace.infer_schema)
    history_page = blocking(AsyncKeyspace.history_page)
    scan_page = blocking(AsyncKeyspace.scan_page)
    query_page = blocking(AsyncKeyspace.query_page)
    scan_count = blocking(AsyncKeyspace.scan_count)
    query_count = blocking(AsyncKeyspace.query_count)
    history = iterating(AsyncKeyspace.history)
    scan = iterating(AsyncKeyspace.scan)
    query = iterating(AsyncKeyspace.query)
    changes = iterating(AsyncKeyspace.changes)
    check_schema = iterating(AsyncKeyspace.check_schema)
    group = adapted(AsyncKeyspace.group, Member)
    queue = adapted(AsyncKeyspace.queue, Queue)
    queues = blocking(AsyncKeyspace.queues)
    lease = adapted(AsyncKeyspace.lease, Lease)

    @property
    def name(self) -> str:
        """The name of the keyspace."""
        return self._inner.name


class Transaction(BaseTransaction):
    """Steps that are sent as one request when the `with` block ends. Get one from `Client.transaction`."""

    def __enter__(self) -> Self:
        return self._begin()

    def __exit__(self, kind: object, *_: object) -> None:
        complete(self._end(kind is not None))


class ThreadedClient(AsyncClient):
    _runtime = Threads


class Client(Wrapper[AsyncClient]):
    """A blocking client of a cluster. All threads and forked processes can share one."""

    def __init__(self, addresses: str | Iterable[str] = DEFAULT_ADDRESS, **options: Unpack[Options]) -> None:
        """Creates a client, which connects on its first request. See `AsyncClient` for the options."""
        super().__init__(ThreadedClient(addresses, **options))

    keyspace = adapted(AsyncClient.keyspace, Keyspace)
    keyspaces = blocking(AsyncClient.keyspaces)
    drop_keyspace = blocking(AsyncClient.drop_keyspace)
    undrop_keyspace = blocking(AsyncClient.undrop_keyspace)
    protect_keyspace = blocking(AsyncClient.protect_keyspace)
    serve = blocking(AsyncClient.serve)
    close = blocking(AsyncClient.close)
    transaction = adapted(AsyncClient.transaction, lambda it: Transaction(it._cluster, it._request_id, it._timeout))

    def create_keyspace(self, name: str, **settings: Unpack[Settings]) -> Keyspace:
        """Creates a keyspace and returns it. If the keyspace already exists, these settings are applied to it."""
        return Keyspace(complete(self._inner.create_keyspace(name, **settings)))

    def alter_keyspace(self, name: str, **settings: Unpack[Settings]) -> None:
        """Changes settings of a keyspace. Raises `Refused` if the keyspace does not exist."""
        complete(self._inner.alter_keyspace(name, **settings))

    @property
    def nodes(self) -> list[str]:
        """The addresses of the known nodes, in the order in which the client tries them."""
        return self._inner.nodes

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
