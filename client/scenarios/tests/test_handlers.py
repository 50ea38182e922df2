"""Members that call a handler, which may fail, hang or take long. Scenarios mostly wait, so they run at once."""

import itertools
import threading
import time

import httpx
import pytest
import starling

from support import background, for_all, until


@pytest.fixture
def each(clients, cluster, create):
    def committed(table):
        group = httpx.get(f"{cluster.url()}/v1/groups/{table.name}", timeout=30).json()
        return sum(it["offset"] or 0 for it in group["partitions"])

    def run(job):
        scenario, connect = job
        scenario(create(connect(cluster.url()), partitions=1), committed)

    return lambda *scenarios: for_all(run, itertools.product(scenarios, clients.values()))


def fill(table, count):
    for at in range(count):
        table.append(f"job-{at}", [""])


def an_event_whose_handler_fails_is_never_committed(table, committed):
    fill(table, 3)
    member, seen = table.group(table.name), []

    def fail(job):
        if job.key == "job-1":
            member.commit()
            raise RuntimeError("the job has failed")

    with pytest.raises(RuntimeError, match="the job has failed"):
        member.run(fail)
    assert committed(table) == 1
    member.run(lambda job: seen.append(job.key) or (job.key == "job-2" and member.stop()))
    assert (seen, committed(table)) == (["job-1", "job-2"], 3)


def a_batch_is_committed_whole_or_not_at_all(table, committed):
    fill(table, 10)
    member, batches = table.group(table.name), []

    def handle(jobs):
        batches.append([job.offset for job in jobs])
        if 9 in batches[-1]:
            raise RuntimeError("the batch has failed")

    with pytest.raises(RuntimeError, match="the batch has failed"):
        member.run_batches(handle, size=4)
    assert [at for it in batches for at in it] == list(range(10)) and 1 < max(map(len, batches)) <= 4
    assert committed(table) == batches[-1][0]


def without_automatic_commits_only_the_program_commits(table, committed):
    fill(table, 5)
    member = table.group(table.name, auto_commit=False)
    member.run(lambda job: member.commit() if job.offset == 1 else job.offset == 4 and member.stop())
    assert committed(table) == 2


def a_hung_member_gives_up_its_partitions_and_comes_back(table, committed):
    fill(table, 3)
    hung, other = table.group(table.name, instance="one", session=30, event_timeout=0.5), table.group(table.name)
    freed, seen = threading.Event(), []
    running = background(hung.run, lambda job: seen.append(job.key) or (job.key == "job-1" and freed.wait(60)))
    until(lambda: "job-1" in seen and not hung.partitions)
    other.run(lambda job: seen.append(job.key) or (job.key == "job-2" and other.stop()))
    assert (seen, committed(table)) == (["job-0", "job-1", "job-1", "job-2"], 3)
    freed.set()
    table.wait_for_group(table.name, until=table.append("last", [""]), timeout=60)
    hung.stop()
    running.result(60)
    assert seen[4:] == ["last"]


def gets_past_a_slow_job(table, count, **options):
    fill(table, 1)
    members, running, runs = [table.group(table.name, **options) for _ in range(count)], [], []
    for member in members:
        running.append(background(member.run, lambda _: runs.append(1) or time.sleep(2.5)))
        until(lambda: runs)
    table.wait_for_group(table.name, timeout=30)
    for member in members:
        member.stop()
    assert [it.result(60) for it in running] == [None] * count and 2 <= len(runs) <= 4


def test_only_what_was_processed_is_committed(each):
    each(
        an_event_whose_handler_fails_is_never_committed,
        a_batch_is_committed_whole_or_not_at_all,
        without_automatic_commits_only_the_program_commits,
    )


def test_a_group_makes_progress(each):
    each(
        a_hung_member_gives_up_its_partitions_and_comes_back,
        lambda table, _: gets_past_a_slow_job(table, 2, rebalance=1),
        lambda table, _: gets_past_a_slow_job(table, 1, event_timeout=0.5),
    )


def test_each_write_comes_once_and_has_one_id(clients, cluster, create):
    name = create(starling.Client(cluster.url()), partitions=1).name
    tables = [starling.Client(cluster.url(node), discover=False).keyspace(name) for node in (1, 2, 3)]
    written = []

    def contend():
        values = [str(len(written) + at) for at in range(36)]
        for_all(lambda value: tables[int(value) % 3].put("lamp", value), values)
        written.extend(values)
        return any(it.again for it in tables[0].changes(follow=False, hidden=True))

    until(contend)
    tables[0].append("end", [""])

    def scenario(kind):
        table, seen = clients[kind](cluster.url()).keyspace(name), []
        member = table.group(f"{name}-{kind}", once=True)
        member.run(lambda it: member.stop() if it.key == "end" else seen.append(it))
        assert sorted(it.text for it in seen) == sorted(written)
        assert [it.id for it in table.changes(prefix="lamp", follow=False, once=True)] == [it.id for it in seen]
        ids = {it.id for it in table.changes(prefix="lamp", follow=False, hidden=True)}
        assert ids == {it.id for it in seen} and len(ids) == len(written)

    for_all(scenario, clients)
