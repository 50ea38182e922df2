"""Values that are due later, postponed jobs, filters, conditions on reads, and previous values."""

import time
from datetime import UTC, datetime, timedelta
from decimal import Decimal

import pytest
from starling import Event, Put, Refused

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

    assert [(it.key, it.attempt, it.error) for it in listed("waiting")] == [("failed", 2, "no paper"), ("postponed", 1, "")]
    assert [it.key for it in listed("running")] == ["running"]
    assert queue.give_up([*listed("running"), listed("waiting")[0], *listed("due")]) == 3
    assert table.get("due") is None
    assert sorted((it.key, it.error) for it in queue.dead_letters()) == [
        ("failed", "no paper"),
        ("running", "an operator gave it up"),
    ]
    assert queue.run_now(listed("waiting")) == 1
    assert sorted(drain(queue, lambda job: (job.key, job.action, job.attempt))) == [("due", "delete", 1), ("postponed", "put", 1)]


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
