"""Consumers go through the growth of their keyspace, while a writer goes on."""

import subprocess
import threading
from contextlib import contextmanager, suppress

import pytest
import starling

from support import background, until

KEYS = 20
GROUPS = ["python", "node", "librdkafka"]


@contextmanager
def writing(table, written):
    """Appends consecutive numbers in the background, and one more to each key on exit. A put could leave two events."""
    must_stop = threading.Event()

    def write():
        table.append(f"key-{len(written) % KEYS}", [str(len(written))])
        written.append(len(written))

    def keep_writing():
        while not must_stop.wait(0.02):
            write()

    done = background(keep_writing)
    try:
        yield
    finally:
        must_stop.set()
    done.result(120)
    for _ in range(KEYS):
        write()


@contextmanager
def library_member(table, group, seen):
    member = table.group(group)
    done = background(lambda: [seen.append(int(change.text)) for change in member])
    try:
        yield
    finally:
        member.stop()
    done.result(60)


@contextmanager
def librdkafka_member(cluster, table, group, seen):
    options = ["-b", cluster.read(1, "kafka"), "-X", "auto.offset.reset=earliest", "-quf", "%s\n"]
    with subprocess.Popen(["kcat", *options, "-G", group, table.name], stdout=subprocess.PIPE, text=True) as kcat:
        done = background(lambda: [seen.append(int(line)) for line in kcat.stdout])
        try:
            yield
        finally:
            kcat.terminate()
        done.result(60)


def test_groups_and_a_queue_get_each_event_once_and_in_order_through_a_growth(clients, cluster, create, tmp_path):
    table = create(starling.Client(cluster.url(), timeout=60))
    written, seen = [], {consumer: [] for consumer in [*GROUPS, "queue"]}
    queue = table.queue("work")
    queue.create()

    @contextmanager
    def members():
        in_node = clients["node"](cluster.url()).keyspace(table.name)
        with (
            library_member(table, f"{table.name}-python", seen["python"]),
            library_member(in_node, f"{table.name}-node", seen["node"]),
            librdkafka_member(cluster, table, f"{table.name}-librdkafka", seen["librdkafka"]),
        ):
            yield

    def grow():
        cluster.run("starling", "keyspace", "grow", table.name, "-p", 8, "--via", tmp_path / "via", "--timeout", "1m")

    def missing(consumers):
        return {it: lacked for it in consumers if (lacked := sorted(set(written) - set(seen[it])))}

    def wait_for(*consumers):
        # The assertion below says more than a timeout does.
        with suppress(AssertionError):
            until(lambda: not missing(consumers))
        assert not missing(consumers)

    with members():
        with writing(table, written):
            until(lambda: all(seen[it] for it in GROUPS))
            with pytest.raises(subprocess.CalledProcessError) as refusal:
                grow()
        assert refusal.value.returncode == 11
        for job in queue.receive(size=KEYS // 2, wait=60):
            seen["queue"].append(int(job.text))
            job.acknowledge()
        # A record that reaches kcat while it stops is committed, but not printed.
        wait_for(*GROUPS)

    # Each consumer gets a backlog from before the growth, and new events in the new partitions.
    with writing(table, written):
        pass
    with writing(table, written):
        grow()
    with members():
        queue.run(lambda job: seen["queue"].append(int(job.text)), until_empty=True)
        wait_for(*seen)

    def by_key(numbers):
        return sorted(numbers, key=lambda number: number % KEYS)

    assert len({change.partition for change in table.changes(follow=False)}) > 2
    assert {consumer: by_key(it) for consumer, it in seen.items()} == dict.fromkeys(seen, by_key(written))
