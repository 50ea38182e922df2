"""The network holds a request up, and delivers it after the client has gone on. The request must have no effect."""

import asyncio
import itertools
import uuid
from contextlib import closing, suppress

import pytest
import starling
from starling import BatchError, Conflict, OutcomeUnknown, Put, Rejected, Unavailable

from support import Worker, background, for_all, until


@pytest.fixture
def each(clients, cluster, create, relay):
    """Runs scenarios with all clients at once. Each client has a relay as its first address.

    A scenario gets the relay, the keyspace of that client, the same without the relay, and a key that no other has. In
    a keyspace of its own it gets the client instead of a key.
    """

    def each(*scenarios, has_second_address=True, has_own_keyspace=False):
        with starling.Client(cluster.url(2), discover=False, timeout=60) as other:
            shared = create(other, partitions=1)

            def run(job):
                scenario, connect = job
                link, direct = relay(), create(other, partitions=1) if has_own_keyspace else shared
                client = connect([link.url, cluster.url(2)][: 1 + has_second_address], discover=False, timeout=60)
                subject = client if has_own_keyspace else uuid.uuid4().hex
                scenario(link, client.keyspace(direct.name), direct, subject)

            for_all(run, itertools.product(scenarios, clients.values()))

    return each


def given_up(method, write):
    def scenario(link, table, direct, key):
        direct.put(key, {"state": "placed"})
        link.stall_at(method)
        while not link.held:
            with pytest.raises((OutcomeUnknown, BatchError, Unavailable, starling.Unreachable)) as caught:
                write(table, key, timeout=1)
        assert caught.value.kind == "unknown"
        link.reopen()
        table.put(key, {"state": "shipped"})
        link.deliver()
        assert direct.get(key).json() == {"state": "shipped"}

    return scenario


def test_a_write_that_was_given_up_does_not_overwrite_the_next(each):
    paid = {"state": "paid"}
    each(
        given_up("PUT", lambda table, key, **options: table.put(key, paid, **options)),
        given_up("DELETE", lambda table, key, **options: table.delete(key, **options)),
        given_up("PATCH", lambda table, key, **options: table.update(key, merge=paid, **options)),
        given_up("POST", lambda table, key, **options: table.append(key, [paid], **options)),
        given_up("POST", lambda table, key, **options: table.batch([Put(key, paid)], **options)),
        given_up("POST", lambda table, key, **options: table.erase(key, **options)),
        has_second_address=False,
    )


def test_a_write_that_was_refused_does_not_happen_later(each):
    def sale(link, table, direct, key):
        direct.put(key, {"stock": 0})
        link.stall_at("PATCH")
        with pytest.raises(Rejected):
            table.update(key, add={"stock": -1}, min={"stock": 0})
        direct.update(key, add={"stock": 10})
        link.deliver()
        assert direct.get(key).json() == {"stock": 10}

    def taken(method, error, write):
        def scenario(link, table, direct, key):
            direct.put(key, "ann")
            link.stall_at(method)
            with pytest.raises(error) as caught:
                write(table, key)
            assert caught.value.kind == "change_request"
            direct.delete(key)
            link.deliver()
            assert direct.get(key) is None

        return scenario

    each(
        sale,
        taken("PUT", Conflict, lambda table, key: table.put(key, "bob", if_absent=True)),
        taken("POST", Conflict, lambda table, key: table.append(key, ["bob"], if_absent=True)),
        taken("POST", BatchError, lambda table, key: table.batch([Put(key, "bob", if_absent=True)])),
        taken("PUT", Conflict, lambda table, key: table.lease(key, wait=0).__enter__()),
    )


def test_a_change_that_was_repeated_elsewhere_does_not_happen_again(each):
    def erasure(erase):
        def scenario(link, table, direct, key):
            direct.put(key, "old address")
            link.stall_at("POST")
            assert erase(table, key) == 1
            direct.put(key, "new address")
            link.deliver()
            assert direct.get(key).text == "new address"

        return scenario

    def drop(link, table, direct, client):
        link.stall_at("DELETE")
        client.drop_keyspace(table.name)
        client.create_keyspace(table.name, partitions=1)
        link.deliver()
        assert direct.put("a", "").stamp

    def alter(link, table, _, client):
        link.stall_at("PUT")
        client.alter_keyspace(table.name, history_versions_max=1)
        client.alter_keyspace(table.name, history_versions_max=9)
        link.deliver()
        assert client.keyspaces()[table.name]["history_versions_max"] == 9

    def index(link, table, direct, _):
        link.stall_at("PUT")
        table.create_index("by-size", "size", wait=False)
        table.drop_index("by-size")
        link.deliver()
        assert direct.indexes() == []

    erasures = [erasure(lambda table, key: table.erase(key)), erasure(lambda table, key: table.erase_prefix(key))]
    erasing = background(each, *erasures)
    each(drop, alter, index, has_own_keyspace=True)
    erasing.result(120)


def test_a_late_commit_or_join_does_not_disturb_a_group(each):
    def commit(link, table, direct, _):
        direct.batch([Put(f"order-{at}", "") for at in range(10)])
        member = table.group(table.name, session=30)
        with closing(iter(member)) as loop:
            next(loop)
            link.stall_at(r"POST \S+/commit")
            member.commit()
            assert len(list(itertools.islice(loop, 9))) == 9
            member.commit()
            link.deliver()
            direct.wait_for_group(table.name, timeout=0)

    def join(link, table, direct, _):
        direct.put("first", "")
        link.stall_at(r"POST \S+/join")
        worker = Worker(table.group(table.name, instance="only"))
        until(lambda: worker.keys)
        link.deliver()
        direct.wait_for_group(table.name, until=direct.append("second", [""]), timeout=20)
        assert worker.stop() == ["first", "second"]

    each(commit, join, has_own_keyspace=True)


def test_a_commit_without_an_answer_has_an_unknown_outcome(clients, cluster, create, relay):
    direct = create(starling.Client(cluster.url()), partitions=1)
    direct.put("first", "")

    def run(name):
        link = relay()
        table = clients[name](link.url, discover=False, timeout=3).keyspace(direct.name)
        member = table.group(f"{direct.name}-{name}", session=30, auto_commit=False)
        with closing(iter(member)) as loop:
            next(loop)
            link.swallow(r"POST \S+/commit")
            with pytest.raises(OutcomeUnknown):
                member.commit()
            link.rules.clear()

    for_all(run, clients)


def test_a_write_that_was_cancelled_does_not_overwrite_the_next(clients, cluster, create, relay):
    direct = create(starling.Client(cluster.url()))

    async def cancel(link):
        async with starling.AsyncClient(link.url) as client:
            table = client.keyspace(direct.name)
            paid = asyncio.create_task(table.put("asyncio", "paid"))
            while not link.held:
                await asyncio.sleep(0.01)
            paid.cancel()
            with suppress(asyncio.CancelledError):
                await paid
            link.reopen()
            await table.put("asyncio", "shipped")
            link.deliver()

    def abort(link):
        table = clients["node"](link.url).keyspace(direct.name)
        signal = (controller := table.host.root.abort_controller()).signal
        paid = background(lambda: table.put("node", "paid", signal=signal))
        until(lambda: link.held)
        controller.abort()
        assert "AbortError" in str(paid.exception(60))
        link.reopen()
        table.put("node", "shipped")
        link.deliver()

    for scenario in [lambda link: asyncio.run(cancel(link)), abort]:
        (link := relay()).stall_at("PUT")
        scenario(link)
    assert {it.key: it.text for it in direct.scan()} == {"asyncio": "shipped", "node": "shipped"}
