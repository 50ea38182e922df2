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
        command = [sys.executable, "-c", start + textwrap.dedent(program)]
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
