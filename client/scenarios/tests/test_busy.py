"""Handlers that keep their process too busy to extend a lease or to send a heartbeat."""

import time

import pytest
import starling

from programs import output_of, started

# Each handler blocks for longer than its lease, and then waits for something that a lost job would interrupt.
BUSY_WORKERS = {
    "asyncio": """
        async def render(job):
            print("began")
            for _ in range(PIECES):
                time.sleep(3 / PIECES)
                await asyncio.sleep(0)
            await asyncio.sleep(1.5)
            print("ended")

        queue = starling.AsyncClient(url).keyspace(name).queue("work")
        asyncio.run(queue.run(render, concurrency=CONCURRENCY, until_empty=True))
    """,
    "python": """
        import ctypes

        def render(job):
            print("began")
            for _ in range(PIECES):
                ctypes.PyDLL(None).usleep(3_000_000 // PIECES)  # keeps the interpreter lock
            time.sleep(1.5)
            print("ended")

        starling.Client(url).keyspace(name).queue("work").run(render, concurrency=CONCURRENCY, until_empty=True)
    """,
    "node": """
        async function render(job) {
          console.log("began");
          for (let piece = 0; piece < PIECES; piece++) {
            block(3000 / PIECES);
            await sleep(0);
          }
          await sleep(1500, undefined, { signal: job.signal });
          console.log("ended");
        }
        await new Client(url).keyspace(name).queue("work").run(render, { concurrency: CONCURRENCY, untilEmpty: true });
    """,
}


@pytest.mark.parametrize("kind", BUSY_WORKERS)
@pytest.mark.parametrize(("concurrency", "pieces"), [(1, 1), (4, 1), (1, 10)])
def test_a_busy_handler_does_its_job_once(cluster, create, kind, concurrency, pieces):
    table = create(starling.Client(cluster.url()), partitions=1)
    table.put("report", "")
    queue = table.queue("work")
    queue.create(attempts=3, lease_ms=1500)
    program = BUSY_WORKERS[kind].replace("CONCURRENCY", str(concurrency)).replace("PIECES", str(pieces))
    assert output_of(kind, program, cluster.url(), table.name) == ["began", "ended"]
    assert [queue.describe()[count] for count in ("backlog", "dead")] == [0, 0]


# Each handler blocks for the given time, and then waits until it is interrupted.
HANGING_WORKERS = {
    "asyncio": """
        async def hang(job):
            time.sleep(BLOCKED)
            try:
                await asyncio.Event().wait()
            finally:
                queue.stop()
                print("interrupted")

        queue = starling.AsyncClient(url, discover=False).keyspace().queue(name, job_timeout=LIMIT)
        asyncio.run(queue.run(hang))
    """,
    "node": """
        const queue = new Client(url, { discover: false }).keyspace().queue(name, { jobTimeout: LIMIT * 1000 });
        await queue.run(async (job) => {
          block(BLOCKED * 1000);
          await new Promise((resolve) => job.signal.addEventListener("abort", resolve));
          queue.stop();
          console.log("interrupted");
          job.signal.throwIfAborted();
        });
    """,
}


@pytest.mark.parametrize("kind", HANGING_WORKERS)
def test_a_handler_that_was_not_busy_is_interrupted_when_its_lease_is_lost(mock_node, kind):
    mock_node.offer("work", "taken", lease_ms=6000)
    mock_node.lost.add("taken")
    program = HANGING_WORKERS[kind].replace("BLOCKED", "0").replace("LIMIT", "600")
    assert output_of(kind, program, mock_node.url, "work") == ["interrupted"]
    assert mock_node.verdicts["taken"] == ["extend"]


@pytest.mark.parametrize("kind", HANGING_WORKERS)
def test_a_busy_handler_is_interrupted_at_its_job_timeout(mock_node, kind):
    mock_node.offer("work", "hung")
    mock_node.lost.add("hung")
    program = HANGING_WORKERS[kind].replace("BLOCKED", "2").replace("LIMIT", "5")
    began = time.monotonic()
    assert output_of(kind, program, mock_node.url, "work") == ["interrupted"]
    assert time.monotonic() - began > 5 and mock_node.verdicts["hung"].count("extend") == 1


BUSY_MEMBERS = {
    "asyncio": """
        async def handle(change):
            print(change.key)
            if change.key == "slow":
                time.sleep(2.5)
                await asyncio.sleep(0.5)
            else:
                member.stop()

        member = starling.AsyncClient(url).keyspace(name).group(name, session=1.5)
        asyncio.run(member.run(handle))
    """,
    "node": """
        const member = new Client(url).keyspace(name).group(name, { session: 1500 });
        await member.run(async (change) => {
          console.log(change.key);
          if (change.key !== "slow") return member.stop();
          block(2500);
          await sleep(500);
        });
    """,
}


@pytest.mark.parametrize("kind", BUSY_MEMBERS)
def test_a_group_gets_past_an_event_that_blocks_its_heartbeats(cluster, create, kind):
    table = create(starling.Client(cluster.url()), partitions=1)
    table.append("slow", [""])
    table.append("last", [""])
    with started(kind, BUSY_MEMBERS[kind], cluster.url(), table.name) as process:
        keys = [process.stdout.readline().strip() for _ in range(4)]
    assert "last" in keys
