"""A job whose lease has run out may have killed its worker, so the node hands it out to be run alone."""

import threading

from support import background, until


def requests_for_jobs(mock_node):
    return sum(path.endswith("/receive") for _, path, _ in mock_node.requests)


def test_a_job_runs_alone_after_the_running_ones_and_before_the_next(connect, mock_node):
    mock_node.offer("work", "first", "second")
    mock_node.offer("work", "suspect", alone=True)
    mock_node.offer("work", "later", alone=False)
    queue = connect(mock_node.url, discover=False).keyspace().queue("work")
    may_end = {key: threading.Event() for key in ("first", "second", "suspect", "later")}
    began = {}

    def work(job):
        began[job.key] = job.alone
        may_end[job.key].wait(60)

    running = background(lambda: queue.run(work, concurrency=4))
    until(lambda: len(mock_node.verdicts["suspect"]) >= 2)
    assert began == {"first": False, "second": False}
    may_end["first"].set()
    until(lambda: "ack" in mock_node.verdicts["first"] and len(mock_node.verdicts["suspect"]) >= 4)
    assert "suspect" not in began
    may_end["second"].set()
    until(lambda: "suspect" in began)
    extensions = len(mock_node.verdicts["suspect"])
    until(lambda: len(mock_node.verdicts["suspect"]) > extensions)
    assert (began["suspect"], requests_for_jobs(mock_node)) == (True, 2)
    may_end["suspect"].set()
    may_end["later"].set()
    until(lambda: "ack" in mock_node.verdicts["later"])
    queue.stop()
    running.result(60)
    assert set(mock_node.verdicts["suspect"]) == {"extend", "ack"} and began["later"] is False


def test_the_wait_for_other_jobs_does_not_count_against_the_job_timeout(connect, mock_node):
    mock_node.offer("work", "long")
    mock_node.offer("work", "suspect", alone=True)
    queue = connect(mock_node.url, discover=False).keyspace().queue("work", job_timeout=2)
    began = []

    def work(job):
        began.append(job.key)
        if job.key == "long":
            job.extend(lease=60)
            until(lambda: len(mock_node.verdicts["suspect"]) >= 6, 10)
        else:
            until(lambda: "retry" in mock_node.verdicts["suspect"], 10)

    running = background(lambda: queue.run(work, concurrency=2))
    until(lambda: "retry" in mock_node.verdicts["suspect"])
    queue.stop()
    running.result(60)
    assert began == ["long", "suspect"] and mock_node.verdicts["suspect"].index("retry") > 6


def test_a_worker_that_stops_releases_the_job_that_waits_to_run_alone(connect, mock_node):
    mock_node.offer("work", "long")
    mock_node.offer("work", "suspect", alone=True)
    queue = connect(mock_node.url, discover=False).keyspace().queue("work")
    began = []

    def work(job):
        began.append(job.key)
        until(lambda: "release" in mock_node.verdicts["suspect"], 10)

    running = background(lambda: queue.run(work, concurrency=2))
    until(lambda: mock_node.verdicts["suspect"])
    queue.stop()
    running.result(60)
    assert began == ["long"] and "ack" in mock_node.verdicts["long"]
