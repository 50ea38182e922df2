"""`serve` runs several queues and groups until the process is told to end."""

import signal
import subprocess

import pytest
import starling

from programs import output_of, started
from support import until

# Each handler ends once the key "go" exists. That of the group fails for the key "bad".
SERVICES = {
    "python": """
        client = starling.Client(url)
        table = client.keyspace(name)

        def handler(role):
            def handle(event):
                os.write(1, f"{role} began\\n".encode())
                while not client.keyspace().get(f"{name}/go"):
                    time.sleep(0.1)
                if (role, event.key) == ("group", "bad"):
                    raise ValueError(event.key)
            return handle

        client.serve(
            table.queue("mail").worker(handler("mail"), concurrency=2),
            table.queue("ship").worker(handler("ship")),
            table.group(name).worker(handler("group")),
            table.group(f"{name}-batches").batch_worker(lambda events: handler("batches")(events[0]), size=1),
        )
        print("served")
    """,
    "asyncio": """
        client = starling.AsyncClient(url)
        table = client.keyspace(name)

        def handler(role):
            async def handle(event):
                print(role, "began")
                while not await client.keyspace().get(f"{name}/go"):
                    await asyncio.sleep(0.1)
                if (role, event.key) == ("group", "bad"):
                    raise ValueError(event.key)
            return handle

        asyncio.run(client.serve(
            table.queue("mail").worker(handler("mail"), concurrency=2),
            table.queue("ship").worker(handler("ship")),
            table.group(name).worker(handler("group")),
            table.group(f"{name}-batches").batch_worker(lambda events: handler("batches")(events[0]), size=1),
        ))
        print("served")
    """,
    "node": """
        const client = new Client(url);
        const table = client.keyspace(name);
        const handler = (role) => async (event) => {
          console.log(role, "began");
          while (!(await client.keyspace().get(`${name}/go`))) await sleep(100);
          if (role === "group" && event.key === "bad") throw new Error(event.key);
        };
        await client.serve([
          table.queue("mail").worker(handler("mail"), { concurrency: 2 }),
          table.queue("ship").worker(handler("ship")),
          table.group(name).worker(handler("group")),
          table.group(`${name}-batches`).batchWorker((events) => handler("batches")(events[0]), { size: 1 }),
        ]);
        console.log("served");
    """,
}


@pytest.fixture
def admin(cluster):
    with starling.Client(cluster.url()) as client:
        yield client


def wait_until_all_have_begun(process, mails):
    roles = ["batches", "group", *["mail"] * mails, "ship"]
    assert sorted(process.stdout.readline() for _ in roles) == [f"{role} began\n" for role in roles]


def backlogs(table):
    return [table.queue(name).describe()["backlog"] for name in ("mail", "ship")]


@pytest.mark.parametrize("kind", SERVICES)
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT], ids=["SIGTERM", "SIGINT"])
def test_a_signal_lets_the_running_jobs_end_and_starts_no_more(cluster, admin, create, kind, number):
    table = create(admin, partitions=1)
    first, *_ = [table.append(key, [""]) for key in "abc"]
    with started(kind, SERVICES[kind], cluster.url(), table.name) as process:
        wait_until_all_have_begun(process, mails=2)
        process.send_signal(number)
        admin.keyspace().put(f"{table.name}/go", "")
        assert (process.communicate(timeout=60)[0], process.returncode) == ("served\n", 0)
    assert backlogs(table) == [1, 2]
    for group in (table.name, f"{table.name}-batches"):
        table.wait_for_group(group, until=first, timeout=0)


@pytest.mark.parametrize("kind", SERVICES)
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT], ids=["SIGTERM", "SIGINT"])
def test_a_second_signal_ends_the_process_without_its_jobs(cluster, admin, create, kind, number):
    table = create(admin, partitions=1)
    table.put("a", "")
    with started(kind, SERVICES[kind], cluster.url(), table.name) as process:
        wait_until_all_have_begun(process, mails=1)
        process.send_signal(number)
        with pytest.raises(subprocess.TimeoutExpired):
            process.wait(1)
        process.send_signal(number)
        assert process.wait(60) == -number
    assert backlogs(table) == [1, 1]
    if kind != "node" and number == signal.SIGINT:
        assert [job.attempt for job in table.queue("ship").receive(wait=10)] == [1]


@pytest.mark.parametrize("kind", SERVICES)
def test_a_worker_that_fails_ends_the_others_after_their_jobs(cluster, admin, create, kind):
    table = create(admin, partitions=1)
    table.put("bad", "")
    with started(kind, SERVICES[kind], cluster.url(), table.name) as process:
        wait_until_all_have_begun(process, mails=1)
        admin.keyspace().put(f"{table.name}/go", "")
        assert (process.communicate(timeout=60)[0], process.returncode) == ("", 1)
    assert backlogs(table) == [0, 0]


# The handlers of two queues end after a second, and print how many jobs have run beside theirs.
COUNTERS = {
    "python": """
        client, running = starling.Client(url, discover=False), set()

        def handle(job):
            running.add(job.key)
            time.sleep(0.5)
            os.write(1, f"{job.key} {len(running) - 1}\\n".encode())
            time.sleep(0.5)
            running.remove(job.key)

        client.serve(*[client.keyspace().queue(queue).worker(handle, concurrency=4) for queue in ("mail", "ship")])
    """,
    "asyncio": """
        client, running = starling.AsyncClient(url, discover=False), set()

        async def handle(job):
            running.add(job.key)
            await asyncio.sleep(0.5)
            print(job.key, len(running) - 1)
            await asyncio.sleep(0.5)
            running.remove(job.key)

        workers = [client.keyspace().queue(queue).worker(handle, concurrency=4) for queue in ("mail", "ship")]
        asyncio.run(client.serve(*workers))
    """,
    "node": """
        const client = new Client(url, { discover: false });
        const running = new Set();
        async function handle(job) {
          running.add(job.key);
          await sleep(500);
          console.log(`${job.key} ${running.size - 1}`);
          await sleep(500);
          running.delete(job.key);
        }
        const queues = ["mail", "ship"].map((queue) => client.keyspace().queue(queue));
        await client.serve(queues.map((queue) => queue.worker(handle, { concurrency: 4 })));
    """,
}


@pytest.mark.parametrize("kind", COUNTERS)
def test_a_job_that_runs_alone_has_no_job_of_another_queue_beside_it(mock_node, kind):
    mock_node.offer("mail", "before")
    with started(kind, COUNTERS[kind], mock_node.url, "") as process:
        until(lambda: not mock_node.answers["mail"])
        mock_node.offer("ship", "suspect", alone=True)
        assert [process.stdout.readline() for _ in range(2)] == ["before 0\n", "suspect 0\n"]
        mock_node.offer("mail", "after")
        until(lambda: not mock_node.answers["mail"])
        assert "ack" in mock_node.verdicts["suspect"]
        assert process.stdout.readline() == "after 0\n"


def test_a_process_that_a_handler_forks_ends_on_sigterm(mock_node):
    program = """
        def handle(job):
            reader, writer = os.pipe()
            if not (child := os.fork()):
                os.write(writer, str(signal.getsignal(signal.SIGTERM) is signal.SIG_DFL).encode())
                time.sleep(10)
                os._exit(0)
            print(os.read(reader, 5).decode())
            os.kill(child, signal.SIGTERM)
            print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
            queue.stop()

        client = starling.Client(url, discover=False)
        queue = client.keyspace().queue(name)
        client.serve(queue.worker(handle))
        print(signal.getsignal(signal.SIGTERM).name)
    """
    mock_node.offer("work", "job")
    assert output_of("python", program, mock_node.url, "work") == ["True", str(-signal.SIGTERM), "SIG_DFL"]


def test_serve_takes_only_workers(connect, mock_node):
    client = connect(mock_node.url, discover=False)
    with pytest.raises(TypeError, match="worker"):
        client.serve([client.keyspace().queue("work")])
