"""Changes, groups and leases on a healthy cluster."""

import asyncio
import os
import subprocess
import threading
from contextlib import closing

import httpx
import pytest
import starling
from starling import Conflict, Gap, LeaseLost, Put, Refused, Unavailable

from remote import Host
from support import Worker, background, paused, until


def test_changes_resume_and_say_when_they_have_caught_up(client, create):
    table = create(client, partitions=1)
    table.append("a", ["1", "2"])
    first, second = table.changes(follow=False)
    assert [(it.offset, it.continued) for it in (first, second)] == [(0, True), (1, False)]
    assert [(it.text, it.offset) for it in table.changes(start="snapshot", follow=False)] == [("2", None)]
    told = []
    with closing(iter(table.changes(start=first.cursor, on_caught_up=lambda: told.append(True)))) as changes:
        assert (next(changes).text, told) == ("2", [])
        later = background(next, changes)
        until(lambda: told)
        table.put("b", "3")
        assert (later.result(60).text, told) == ("3", [True])


@pytest.fixture(scope="module")
def expired(cluster):
    """A cursor in the keyspace "brief", whose next event is gone."""
    with starling.Client(cluster.url()) as client:
        brief = client.create_keyspace("brief", partitions=1)
        # An append takes exactly one offset. A put takes a second one if a slow replica makes it get a new stamp.
        brief.append("read", [""])
        (read,) = brief.changes(follow=False)
        brief.append("lost", [""])
        for kind in ["python", "asyncio", "node", "browser"]:
            httpx.post(
                f"{cluster.url()}/v1/groups/{kind}/reset?keyspace=brief&to={read.cursor}", timeout=30
            ).raise_for_status()
        client.alter_keyspace("brief", log_age_ms=1000)

    def is_gone():
        usage = httpx.get(f"{cluster.url()}/v1/keyspaces/brief/usage", timeout=30).json()
        return (
            usage["oldest"] is None
            and not usage["unreported"]
            and all(
                "gap"
                in httpx.get(
                    f"{cluster.url(node)}/v1/keyspaces/brief/changes?follow=false&from={read.cursor}", timeout=30
                ).text
                for node in (1, 2, 3)
            )
        )

    until(is_gone)
    return read.cursor


def test_a_gap_is_never_hidden(client, expired, request):
    brief, group, gaps = client.keyspace("brief"), request.node.callspec.id, []
    for consumer in [brief.changes(start=expired), brief.group(group)]:
        with pytest.raises(Gap) as caught:
            list(consumer)
        assert (caught.value.partition, caught.value.first, caught.value.end) == (0, 1, 2)
    assert list(brief.changes(start=caught.value.cursor, follow=False)) == []
    worker = Worker(brief.group(group, on_gap=gaps.append))
    until(lambda: gaps)
    assert (worker.stop(), [it.end for it in gaps]) == ([], [2])


def test_a_group_commits_only_whole_appends_that_were_processed(client, create):
    table = create(client, partitions=1)
    first = table.append("a", ["1"])
    table.append("b", ["2", "3"])
    with closing(iter(table.group(table.name))) as loop:
        assert [next(loop).text for _ in range(3)] == ["1", "2", "3"]
    table.wait_for_group(table.name, until=first)
    with pytest.raises(Unavailable, match="behind"):
        table.wait_for_group(table.name, timeout=0.1)
    member = table.group(table.name)
    with closing(iter(member)) as loop:
        assert [next(loop).text for _ in range(2)] == ["2", "3"]
        member.commit()
        table.wait_for_group(table.name, timeout=0)


def test_an_instance_starts_at_the_latest_event_and_is_replaced_by_its_successor(client, create):
    table = create(client, partitions=1)
    table.append("old", [""], if_absent=True)
    # Any replica may say where the log ends.
    table.get("old", level="all")
    list(table.changes(follow=False))
    first = Worker(table.group(table.name, instance="one", start="latest"))
    table.wait_for_group(table.name, timeout=60)
    second = Worker(table.group(table.name, instance="one"))
    assert isinstance(first.done.exception(60), Refused)
    table.wait_for_group(table.name, until=table.append("new", [""]), timeout=60)
    assert (first.keys, second.stop()) == ([], ["new"])


def test_python_calls_back_when_a_lease_is_lost(clients, cluster, create):
    for kind in ["python", "asyncio"]:
        table, lost = create(clients[kind](cluster.url())), threading.Event()
        with pytest.raises(LeaseLost), table.lease("leader", ttl=5, on_lost=lost.set):
            table.delete("leader")
            assert lost.wait(60)


def test_a_with_block_commits_its_last_event_unless_it_fails(cluster, create):
    table = create(starling.Client(cluster.url()))
    table.put("a", "")
    with pytest.raises(KeyError), table.group(table.name) as member:
        for change in member:
            raise KeyError(change.key)
    with table.group(table.name) as member:
        assert next(iter(member)).key == "a"
    table.wait_for_group(table.name, timeout=0)


def test_closing_a_client_commits_for_a_loop_that_was_left(cluster, create):
    table = create(starling.Client(cluster.url()), partitions=1)
    first, _ = table.append("a", [""]), table.append("b", [""])

    async def consume():
        async with starling.AsyncClient(cluster.url()) as client:
            async for change in client.keyspace(table.name).group(table.name):
                if change.key == "b":
                    break

    asyncio.run(consume())
    table.wait_for_group(table.name, until=first, timeout=0)


def test_many_requests_share_a_signal_without_a_warning(cluster):
    program = f"""import {{ Client }} from "starling-client";
    const [table, {{ signal }}] = [new Client("{cluster.url()}").keyspace(), new AbortController()];
    await Promise.all(Array.from({{ length: 100 }}, () => table.get("a", {{ signal }})));"""
    assert subprocess.check_output(["node", "--input-type=module", "-e", program], stderr=subprocess.STDOUT) == b""


def test_members_share_a_group_with_those_of_rust_and_kafka(clients, cluster, create):
    table = create(starling.Client(cluster.url()), partitions=8)
    name, written = table.name, [f"key-{at}" for at in range(120)]
    rust = [os.environ["STARLING_BIN"], "--connect", cluster.read(1, "address"), "--tls", cluster.folder / "tls"]
    kcat = ["kcat", "-b", cluster.read(1, "kafka"), "-G", name, "-X", "auto.offset.reset=earliest", "-uf", "%k\n", name]
    others = [
        subprocess.Popen(it, stdout=subprocess.PIPE, text=True)
        for it in (kcat, [*rust, "changes", name, "--group", name])
    ]
    try:
        workers = [Worker(connect(cluster.url()).keyspace(name).group(name)) for connect in clients.values()]

        def is_shared():
            group = httpx.get(f"{cluster.url()}/v1/groups/{name}", timeout=30).json()
            return group.get("state") == "stable" and len(group["members"]) == 6

        until(is_shared)
        table.batch([Put(key, "") for key in written])
        table.wait_for_group(name, timeout=60)
        for worker in workers:
            worker.member.stop()
    finally:
        for other in others:
            other.terminate()
    shares = [[word for word in it.communicate()[0].split() if word.startswith("key-")] for it in others]
    shares += [worker.stop() for worker in workers]
    assert all(shares) and sorted(key for share in shares for key in share) == sorted(written)


def test_a_member_that_was_paused_drops_the_events_that_another_has_taken(cluster, create):
    table = create(starling.Client(cluster.url()), partitions=1)
    table.batch([Put(f"old-{at}", "") for at in range(5)])
    with closing(Host("node")) as host:
        loop = iter(host.client(cluster.url()).keyspace(table.name).group(table.name, session=3))
        next(loop)
        with paused(host.process.pid):
            other = Worker(table.group(table.name))
            table.wait_for_group(table.name, timeout=60)
            assert len(other.stop()) == 5
        table.put("new", "")
        assert next(loop).key == "new"
        loop.close()


def test_a_signal_ends_what_waits(cluster, clients, create):
    table = create(clients["node"](cluster.url()))
    controller, told = table.host.root.abort_controller(), []
    member = table.group(table.name, signal=controller.signal)
    changes = table.changes(signal=controller.signal, on_caught_up=lambda: told.append(True))
    waiting = [background(list, member), background(list, changes)]
    until(lambda: told and member.partitions)
    controller.abort()
    for one in [*waiting, background(lambda: table.put("a", "", signal=controller.signal))]:
        with pytest.raises(RuntimeError, match="AbortError"):
            one.result(60)
    assert table.get("a") is None


def test_a_lease_renews_itself_and_tells_when_it_is_lost(clients, cluster, create):
    def scenario(table):
        with table.lease("leader", ttl=5, holder="ann") as first:
            with pytest.raises(Conflict), table.lease("leader", wait=6):
                pass
            assert first.held and table.get("leader").text == "ann"
        with pytest.raises(LeaseLost), table.lease("leader", ttl=5, wait=0) as second:
            facts = [second.token > first.token, not first.held]
            table.append("leader", ["intruder"])
            facts += [second.wait_lost(60), not second.held]
        assert facts == [True] * 4 and table.get("leader").text == "intruder"

    for done in [
        background(scenario, create(connect(cluster.url()), conditional_only=True)) for connect in clients.values()
    ]:
        done.result()
