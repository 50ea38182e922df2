"""Where Python runs: in forked processes, and in one event loop after another."""

import asyncio
import subprocess
import sys
import textwrap

import pytest
import starling

from support import for_all


@pytest.fixture
def run(cluster, create):
    """Runs a program in a process of its own, because this one has too many threads to fork."""

    def run(program):
        name = create(starling.Client(cluster.url()), partitions=1).name
        start = f"import asyncio, multiprocessing, os, sys, threading, starling\nurl, name = {cluster.url(), name}\n"
        # These programs fork on purpose while the client's threads run, and Python warns of any such fork.
        command = [
            sys.executable,
            "-W",
            "ignore:This process (pid=:DeprecationWarning",
            "-c",
            start + textwrap.dedent(program),
        ]
        return subprocess.check_output(command, stderr=subprocess.STDOUT, text=True, timeout=120)

    return run


@pytest.mark.parametrize("kind", ["Client", "AsyncClient"])
def test_forked_processes_get_the_answers_to_their_own_requests(run, kind):
    program = f"""
        table = starling.{kind}(url, discover=False).keyspace(name)
        finish = (lambda it: it) if "{kind}" == "Client" else (lambda it: loop.run_until_complete(it))
        loop = asyncio.new_event_loop()
        finish(table.batch([starling.Put(str(at), str(at)) for at in range(4)]))

        def read(at):
            global loop
            loop = asyncio.new_event_loop()
            return {{finish(table.get(str(at))).text for _ in range(20)}}

        with multiprocessing.get_context("fork").Pool(4) as pool:
            print(pool.map(read, range(4), 1), finish(table.get("0")).text)
    """
    assert run(program) == "[{'0'}, {'1'}, {'2'}, {'3'}] 0\n"


def test_a_child_leaves_the_lease_and_the_member_of_its_parent_alone(run):
    program = """
        with starling.Client(url) as client:
            table = client.keyspace(name)
            table.append("first", [""])
            with table.lease("leader") as lease, table.group(name) as member:
                loop = iter(member)
                print(next(loop).key, flush=True)
                if not os.fork():
                    table.append("child", [""])
                    print(lease.held, flush=True)
                    sys.exit()
                os.wait()
                member.commit()
                print(lease.held, table.get("leader") is not None, next(it.key for it in loop if it.key != "leader"))
    """
    assert run(program) == "first\nFalse\nTrue True child\n"


def test_a_client_serves_event_loops_one_after_another_and_at_once(cluster, create):
    table = starling.AsyncClient(cluster.url()).keyspace(create(starling.Client(cluster.url())).name)

    async def visit():
        await asyncio.gather(*(table.get("other") for _ in range(20)))
        await table.update("visits", add={"n": 1})

    for_all(lambda _: [asyncio.run(visit()) for _ in range(3)], range(3))
    assert asyncio.run(table.get("visits")).json() == {"n": 9}


def test_how_the_block_of_a_job_ends_decides_its_verdict(run):
    program = """
        import logging
        logging.disable()
        table = starling.Client(url).keyspace(name)
        queue = table.queue("work")
        queue.create(backoff_ms=0)
        table.put("job", "")
        endings = iter([KeyboardInterrupt, SystemExit, ValueError])
        for _ in range(3):
            try:
                for job in queue:
                    with job:
                        print(job.attempt, end=" ", flush=True)
                        if ending := next(endings, None):
                            raise ending
                        if not os.fork():
                            print(job.held, end=" ", flush=True)
                            sys.exit()
                        os.wait()
                        print(job.held, end=" ")
                        queue.stop()
            except (KeyboardInterrupt, SystemExit) as error:
                if job.attempt == 3:
                    raise
                print(type(error).__name__, end=" ")
        print(queue.describe()["failures"], queue.describe()["backlog"])
    """
    assert run(program) == "1 KeyboardInterrupt 1 SystemExit 2 3 False True 2 0\n"


def test_closing_releases_the_job_of_a_loop_that_was_left(run):
    program = """
        async def main():
            async with starling.AsyncClient(url) as client:
                await client.keyspace(name).put("job", "")
                async for job in client.keyspace(name).queue("work"):
                    break

        asyncio.run(main())
        print([it.attempt for it in starling.Client(url).keyspace(name).queue("work").receive(wait=20)])
    """
    assert run(program) == "[1]\n"
