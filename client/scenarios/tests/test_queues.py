"""Work queues on a healthy cluster. test_faults.py has their workers when nodes fail."""

import threading
from datetime import datetime

import pytest
from starling import Refused

from awaited import Awaited
from support import background, until


def receive(queue, size=1, wait=60):
    return queue.receive(size=size, wait=wait)


def acknowledge(queue, jobs):
    queue.acknowledge([it.inner for it in jobs] if isinstance(queue, Awaited) else jobs)


def test_every_job_ends_as_done_or_dead_and_each_key_stays_in_order(client, create):
    table = create(client)
    for value in "012":
        for key in ["good", "flaky"]:
            table.put(key, value)
    table.put("bad", "poison")
    table.put("refused", "")
    queue = table.queue("work")
    assert queue.create(attempts=2, backoff_ms=10)["attempts"] == 2
    seen, ids = {}, set()

    def work(job):
        seen.setdefault(job.key, []).append((job.text, job.attempt))
        ids.add(job.id)
        if job.key == "refused":
            job.give_up("no address")
        elif job.key == "bad" or (job.key == "flaky" and job.attempt == 1):
            raise ValueError("out of paper")

    queue.run(work, concurrency=3, until_empty=True)
    assert seen == {
        "good": [(it, 1) for it in "012"],
        "flaky": [(it, attempt) for it in "012" for attempt in (1, 2)],
        "bad": [("poison", 1), ("poison", 2)],
        "refused": [("", 1)],
    }
    assert len(ids) == 8
    bad, refused = sorted(queue.dead_letters(), key=lambda it: it.key)
    assert (bad.attempts, bad.event.text, bad.in_log, refused.error) == (2, "poison", True, "no address")
    assert bad.error.endswith("Error: out of paper")
    assert (queue.retry_dead([bad]), queue.drop_dead([refused])) == (1, 1)
    assert [(it.key, it.attempt) for it in receive(queue)] == [("bad", 1)]
    assert list(queue.dead_letters()) == []


def test_leases_are_extended_until_a_job_takes_too_long(client, create):
    table = create(client)
    table.put("slow", "")
    table.put("hung", "")
    queue = table.queue("work", job_timeout=3)
    queue.create(lease_ms=2000, attempts=1)
    jobs, ended = {}, threading.Event()

    def work(job):
        jobs[job.key] = job
        if job.key == "hung":
            ended.wait(60)
        else:
            # Whatever the load, this job outlasts the lease with which it came, and the limit of the other job.
            assert job.extend(lease=60)
            until(lambda: "hung" in jobs and queue.describe()["dead"])

    queue.run(work, concurrency=2, until_empty=True)
    assert not jobs["hung"].held
    # Before the handler ends, because its late acknowledgement removes the letter.
    (letter,) = queue.dead_letters()
    ended.set()
    # Had the library not extended the lease, the error would be that the lease ran out.
    assert (letter.key, letter.error[:14]) == ("hung", "it took longer")


def test_verdicts_by_hand_and_a_loop_that_is_left(client, create):
    table = create(client, partitions=1)
    table.append("a", ["first", "second"])
    queue = table.queue("work")
    for job in queue:
        assert (job.key, job.attempt, job.held) == ("a", 1, True)
        break
    (job,) = receive(queue, wait=20)
    assert (job.text, job.attempt, job.extend()) == ("first", 1, True)
    with pytest.raises(Refused):
        job.retry("absurd", delay=10**9)
    assert job.held
    job.retry("busy", delay=0)
    assert (job.held, job.extend()) == (False, False)
    (job,) = receive(queue)
    assert (job.text, job.attempt) == ("first", 2)
    job.acknowledge()
    table.append("b", [""])
    jobs = receive(queue, 10)
    jobs += receive(queue) if len(jobs) < 2 else []
    assert [it.offset for it in jobs] == [1, 2]
    acknowledge(queue, jobs)
    assert [queue.describe()[it] for it in ("backlog", "failures")] == [0, 1]


def test_a_queue_is_paused_and_stays_dropped(client, create):
    table = create(client, partitions=1)
    queue, keys = table.queue("work"), []
    with pytest.raises(Refused, match="no such queue"):
        queue.alter(attempts=3)
    assert (receive(queue, wait=0), table.queues()) == ([], ["work"])
    queue.pause()
    table.put("a", "")
    assert (receive(queue, wait=0.1), queue.describe()["settings"]["paused"]) == ([], True)
    worker = background(table.queue("work").run, lambda job: keys.append(job.key))
    queue.resume()
    until(lambda: keys)
    queue.drop()
    assert worker.exception(60).code == "QueueUnknown"
    assert table.queues() == []


def test_a_queue_is_told_to_retry_for_a_time(connect, mock_node):
    queue = connect(mock_node.url, discover=False).keyspace().queue("work")
    assert queue.create(retry_for_ms=86_400_000)["retry_for_ms"] == 86_400_000
    assert queue.alter(retry_for_ms=0)["retry_for_ms"] == queue.describe()["settings"]["retry_for_ms"] == 0
    bodies = [body for method, _, body in mock_node.requests if method == "PUT"]
    assert bodies == [{"retry_for_ms": 86_400_000}, {"retry_for_ms": 0}]


def test_a_queue_is_rewound_to_a_time(connect, mock_node):
    queue = connect(mock_node.url, discover=False).keyspace("orders").queue("work")
    mock_node.settings = {"lease_ms": 5}
    assert queue.rewind(to="5m") == {"settings": {"lease_ms": 5}, "backlog": 7}
    queue.rewind(to=datetime.fromisoformat("2027-01-02T03:04:05.678+01:00"))
    with pytest.raises(TypeError):
        queue.rewind(to=None)
    path = "/v1/keyspaces/orders/queues/work/rewind"
    changes = [request for request in mock_node.requests if request[0] == "POST"]
    assert changes == [("POST", path, {"to": "5m"}), ("POST", path, {"to": "2027-01-02T02:04:05.678Z"})]
