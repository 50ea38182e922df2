"""Values that are due later, postponed jobs, filters, conditions on reads, and previous values."""

import time
from datetime import UTC, datetime, timedelta
from decimal import Decimal

import httpx
import pytest
from starling import Client, Event, Put, Refused

from support import until


def drain(queue, describe=lambda job: (job.key, job.text)):
    seen = []
    queue.run(lambda job: seen.append(describe(job)), until_empty=True)
    return seen


def test_a_value_is_a_job_at_its_time_unless_its_key_is_written_again(client, create):
    table = create(client)
    queue = table.queue("work", kinds=["put"])
    table.batch([Put(key, key, due=3600) for key in ["cancelled", "moved", "replaced", "later"]])
    table.append("updated", [Event({"n": 1}, due=3600)])
    table.update("updated", add={"n": 1})
    table.delete("cancelled")
    table.put("replaced", "at once")
    assert drain(queue) == [("replaced", "at once")]
    assert sorted(it.key for it in queue.jobs("due")) == ["later", "moved", "updated"]
    assert table.get("later").text == "later" and table.get("later").due

    began = time.monotonic()
    table.put("moved", "sooner", due=1)
    table.update("updated", add={"n": 1}, due=datetime.now(UTC) + timedelta(seconds=1))
    jobs = queue.receive(wait=60)
    assert time.monotonic() - began > 0.9
    jobs += queue.receive(wait=60)
    assert sorted((job.key, job.text) for job in jobs) == [("moved", "sooner"), ("updated", '{"n":3}')]
    for job in jobs:
        assert job.was_due and not job.due
        job.acknowledge()

    assert queue.run_now(list(queue.jobs("due"))) == 1
    assert queue.receive(wait=60)[0].key == "later"
    with pytest.raises(Refused, match="36500d"):
        table.put("never", "", due=datetime(9000, 1, 1, tzinfo=UTC))


def test_an_operator_sees_single_jobs_and_a_postponed_one_keeps_its_attempt(client, create):
    table = create(client)
    queue = table.queue("work")
    table.batch([Put(key, "") for key in ["postponed", "failed", "running"]] + [Put("due", "", due=3600)])
    jobs = {}
    while len(jobs) < 3:
        jobs |= {job.key: job for job in queue.receive(size=3, wait=60)}
    jobs["postponed"].postpone(delay=3600)
    jobs["failed"].retry("no paper", delay=3600)

    def listed(stage):
        return sorted(queue.jobs(stage), key=lambda it: it.key)

    assert [(it.key, it.attempt, it.error) for it in listed("waiting")] == [
        ("failed", 2, "no paper"),
        ("postponed", 1, ""),
    ]
    assert [it.key for it in listed("running")] == ["running"]
    assert queue.give_up([*listed("running"), listed("waiting")[0], *listed("due")]) == 3
    assert table.get("due") is None
    assert sorted((it.key, it.error) for it in queue.dead_letters()) == [
        ("failed", "no paper"),
        ("running", "an operator gave it up"),
    ]
    assert queue.run_now(listed("waiting")) == 1
    assert sorted(drain(queue, lambda job: (job.key, job.action, job.attempt))) == [
        ("due", "delete", 1),
        ("postponed", "put", 1),
    ]


def test_a_queue_gets_only_the_events_of_its_filter(client, create):
    table = create(client)
    for state, total in [("new", 5), ("paid", 5), ("paid", 70), ("refunded", 70), ("paid", 8)]:
        table.put("order/1", {"state": state, "total": total})
    table.put("order/2", b"\xff is no JSON")
    table.put("note/1", {"state": "paid", "total": 1})
    table.delete("order/1")

    def totals(name, **selected):
        queue = table.queue(name, prefix="order/", **selected)
        return drain(queue, lambda job: job.json()["total"] if job.action == "put" else "deleted")

    assert totals("became", became={"state": "paid"}) == [5, 8]
    assert totals("is", if_equal={"state": "paid"}, min={"total": Decimal("7.5")}) == [70, 8]
    assert totals("was", was={"state": "paid"}, was_max={"total": 8}) == [70, "deleted"]
    assert totals("gone", kinds=["delete", "expire"]) == ["deleted"]
    assert table.queue("became").describe()["filter"] == {"prefix": "order/", "became": {"state": "paid"}}
    with pytest.raises(Refused, match="a filter cannot change"):
        totals("became", became={"state": "new"})
    with pytest.raises(TypeError):
        table.queue("misspelt", becomes={"state": "paid"})


def test_scans_and_queries_select_and_count(client, create):
    table = create(client)
    rows = {f"{n:03}": {"city": "Oslo" if n % 2 else "Rome", "n": n, "gift": n % 50 == 1 or None} for n in range(300)}
    table.batch([Put(key, value) for key, value in rows.items()] + [Put("text", "no JSON")])
    table.create_index("by-city", "city")
    gifts = [key for key, value in rows.items() if value["gift"]]

    assert sorted(it.key for it in table.scan("", if_not_equal={"gift": None}, page_size=2)) == gifts
    assert [it.key for it in table.scan("", if_equal={"gift": True}, descending=True, page_size=4)] == gifts[::-1]
    assert len(table.scan_page("", if_equal={"gift": True}, page_size=4).records) <= 4
    assert [it.key for it in table.query("by-city", "Oslo", if_equal={"gift": True}, page_size=2)] == gifts
    assert table.scan_count("") == 301
    assert table.scan_count("", if_equal={"gift": None}) == 301 - len(gifts)
    assert table.query_count("by-city", "Oslo") == 150
    assert table.query_count("by-city", "Rome", min={"n": 10}, max={"n": 20}) == 6
    with pytest.raises(Refused):
        table.scan_count("", if_equal={"a..b": 1})


def test_changes_and_jobs_come_with_the_previous_value_while_the_history_has_it(client, create):
    table = create(client)
    table.put("a", "1")
    table.put("a", "2")
    table.delete("a")
    table.put("a", "3")

    def before(change):
        return change.previous.text if change.previous else None

    expected = [None, "1", "2", None]
    assert [before(it) for it in table.changes(follow=False, previous=True)] == expected
    assert drain(table.queue("work", previous=True), before) == expected

    table.put("b", "secret")
    table.erase("b")
    until(lambda: not list(table.changes(follow=False, prefix="b", previous=True))[-1].previous_kept)


def test_previous_values_come_from_a_keyspace_that_was_just_created_again(cluster, create):
    with Client(cluster.url(1), discover=False) as reader, Client(cluster.url(2), discover=False) as owner:
        name = create(owner).name
        for value in "abc":
            table = owner.keyspace(name)
            table.put("key", value)
            table.put("key", {"n": 1})
            queue = reader.keyspace(name).queue("work", if_equal={"n": 1}, previous=True)
            assert drain(queue, lambda job: job.previous.text) == [value]
            owner.drop_keyspace(name)
            owner.create_keyspace(name)


@pytest.mark.parametrize(
    ("put", "update", "lasts"),
    [
        ({"due": 100, "ttl": 50}, {"due": 5000}, 5050),
        ({"due": 5000, "ttl": 50}, {"due": 100}, 150),
        ({"ttl": 50}, {"due": 5000}, 5050),
        ({"due": 5000}, {"ttl": 50}, 5050),
        ({"due": 5000, "ttl": 50}, {}, 5050),
    ],
)
def test_a_time_to_live_counts_from_the_due_time_after_an_update(cluster, create, put, update, lasts):
    with Client(cluster.url()) as client:
        table = create(client, conditional_only=True)
        for key in ["alone", "step"]:
            table.put(key, {}, if_absent=True, **put)
        table.update("alone", add={"n": 1}, **update)
        with client.transaction() as t:
            t.update(table, "step", add={"n": 1}, **update)
        for key in ["alone", "step"]:
            assert lasts - 30 < (table.get(key).expires - datetime.now(UTC)).total_seconds() < lasts + 1


def test_the_import_of_a_history_lets_no_old_version_fall_due(cluster, create, tmp_path):
    with Client(cluster.url()) as client:
        original, copy = create(client), create(client)
        original.put("cancelled", "", due=2)
        original.delete("cancelled")
        original.put("done", "", due=2)
        original.put("later", "", due=3600)
        until(lambda: original.get("done").was_due)
        cluster.run("starling", "export", "-k", original.name, "--history", "-o", tmp_path / "all.jsonl")
        cluster.run("starling", "import", "-k", copy.name, "--rate", 2, tmp_path / "all.jsonl")
        queue = copy.queue("work", kinds=["put"])
        assert drain(queue, lambda job: job.key) == drain(original.queue("work", kinds=["put"]), lambda job: job.key)
        assert [it.key for it in queue.jobs("due")] == ["later"]


def test_giving_up_a_listed_job_spares_a_newer_value(client, create):
    table = create(client)
    queue = table.queue("work")
    queue.create()
    table.put("key", "old", due=3600)
    listed = list(queue.jobs("due"))
    table.put("key", "new", due=3600)
    assert (len(listed), queue.give_up(listed), table.get("key").text) == (1, 0, "new")


def test_the_last_error_of_a_job_stays_until_its_value_is_erased(cluster, create):
    with Client(cluster.url()) as client:
        table = create(client)
        queue = table.queue("work")
        table.put("waiting", "secret")
        queue.receive(wait=60)[0].retry("cannot send secret", delay=3600)
        cluster.run("starling", "erase", "--status")
        assert [it.error for it in queue.jobs("waiting")] == ["cannot send secret"]

        table.put("running", "secret")
        (running,) = queue.receive(wait=60)
        table.erase_keys("waiting", "running")
        running.retry("cannot send secret", delay=3600)
        assert [it.error for it in queue.jobs("waiting")] == ["", ""]


def test_a_misspelt_due_time_is_refused(client, cluster, create):
    table = create(client)
    with pytest.raises((ValueError, TypeError), match="looks like a time"):
        table.put("key", "", due=time.time())
    url = f"{cluster.url()}/v1/keyspaces/{table.name}/keys/key"
    assert httpx.put(url, headers={"Starling-Due": "1d"}, trust_env=False).status_code == 400
