"""Nodes die and freeze. All clients go through each fault at the same time, because faults take long."""

import itertools
import socket
import socketserver
import subprocess
import sys
import threading
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
import starling
from starling import BatchError, OutcomeUnknown, Put, Unavailable, Unreachable

from support import Worker, background, client_at, for_all, until


class Service:
    """Writes, follows its writes alone, in a group and in a queue, and holds a lease."""

    def __init__(self, table):
        self.table, self.rounds, self.stopped = table, 0, threading.Event()
        self.worker = Worker(table.group(table.name, session=30))
        self.followed = background(lambda: list(itertools.takewhile("end".__ne__, (it.key for it in table.changes()))))
        self.queue, self.jobs = table.queue("jobs"), set()
        self.queue.create(lease_ms=2000, attempts=100)
        self.worked = background(lambda: self.queue.run(lambda job: self.jobs.add(job.key), concurrency=2))
        self.written = background(self.write)

    def write(self):
        with self.table.lease("leader", ttl=20):
            while not self.stopped.wait(0.1):
                self.table.update("counter", add={"n": 1})
                self.table.append(f"order-{self.rounds}", ["placed"], if_absent=True)
                self.table.batch([Put("last", str(self.rounds))])
                self.rounds += 1

    def advance(self):
        goal = self.rounds + 3
        until(lambda: f"order-{goal}" in self.worker.keys or self.written.done() or self.worker.done.done())
        until(lambda: f"order-{goal}" in self.jobs or self.written.done() or self.worked.done())

    def check(self):
        self.stopped.set()
        self.written.result(60)
        self.table.wait_for_group(self.table.name, until=self.table.append("end", [""]), timeout=60)
        assert self.table.get("counter").json() == {"n": self.rounds}
        assert [int(it.text) for it in self.table.history("last")] == list(range(self.rounds))
        for keys in [self.followed.result(60), self.worker.stop()]:
            assert [it for it in keys if it.startswith("order")] == [f"order-{at}" for at in range(self.rounds)]
        until(lambda: self.jobs >= {f"order-{at}" for at in range(self.rounds)} or self.worked.done())
        assert not self.worked.done()
        self.queue.stop()
        self.worked.result(60)


@pytest.mark.parametrize("fault", ["killed", "frozen"])
def test_all_happens_once_when_the_node_in_use_fails(clients, cluster, create, fault):
    used = [client_at(connect, cluster, 1, timeout=60) for connect in clients.values()]
    services = [Service(create(client, partitions=1)) for client in used]
    elsewhere = starling.Client(cluster.url(2), discover=False).keyspace(services[0].table.name)
    try:
        for_all(Service.advance, services)
        with getattr(cluster, fault)(1):
            # It was the coordinator of some of these groups. Their joins must not wait for it until their timeout.
            late = [Worker(elsewhere.group(f"late-{fault}-{at}", rebalance=600)) for at in range(8)]
            for_all(Service.advance, services)
            until(lambda: all(it.keys for it in late))
            assert all(client.nodes[0] != cluster.url(1) for client in used)
        for_all(Worker.stop, late)
        for_all(Service.advance, services)
    finally:
        for_all(Service.check, services)


def test_errors_and_levels_without_a_majority(clients, cluster, create):
    tables = [create(client_at(connect, cluster, 1)) for connect in clients.values()]

    def without(table):
        assert table.put("a", "alone", level="one").acks == 1 and table.get("a", level="one").text == "alone"
        read = background(lambda: table.get("a", timeout=14))
        batch = background(lambda: table.batch([Put("b", "")], timeout=14))
        # A node that has already noticed the deaths can tell that a new write has not happened.
        with pytest.raises((OutcomeUnknown, Unavailable)) as caught:
            table.update("counter", add={"n": 1}, timeout=14)
        assert isinstance(read.exception(), Unavailable) and isinstance(batch.exception(), BatchError)
        assert read.exception().kind == "nothing_happened"
        request_id = caught.value.request_id if caught.value.kind == "unknown" else "first"
        return request_id, batch.exception().kind

    with suppress(starling.LeaseLost), ExitStack() as stack:
        leases = [stack.enter_context(table.lease("leader", ttl=5)) for table in tables]
        with cluster.killed(2, 3):
            outcomes = background(lambda: for_all(without, tables))
            # Wait without raising, because the lost leases would replace the error with their own.
            outcomes.exception()
            lost = [lease.wait_lost(0) for lease in leases]
    for table, (request_id, batch_kind) in zip(tables * 2, outcomes.result() * 2, strict=True):
        assert table.update("counter", add={"n": 1}, request_id=request_id).json() == {"n": 1}
        assert batch_kind == "unknown" or (batch_kind == "nothing_happened" and table.get("b", level="all") is None)
    assert all(lost)


def test_a_wrong_address_is_named(connect):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        address = f"http://127.0.0.1:{closed.getsockname()[1]}"
        with pytest.raises(Unreachable, match=address) as caught:
            connect(address, timeout=600).keyspace().put("a", "")
    assert caught.value.kind == "try_elsewhere"


def test_a_client_stays_with_its_proxy_and_repeats_a_write_whose_answer_is_lost(connect, client, cluster, create):
    name, lost = create(client).name, []

    class Proxy(socketserver.BaseRequestHandler):
        def handle(self):
            with socket.create_connection(cluster.read(1, "address").split(":")) as node, suppress(OSError):
                background(lambda: [node.sendall(data) for data in iter(lambda: self.request.recv(65536), b"")])
                while data := node.recv(65536):
                    if b"etag:" in data and len(lost) < 3:
                        return lost.append(data)
                    self.request.sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Proxy) as proxy:
        proxy.daemon_threads = True
        background(proxy.serve_forever, 0.05)
        behind = connect(address := f"http://127.0.0.1:{proxy.server_address[1]}")
        assert behind.keyspace(name).update("counter", add={"n": 1}).json() == {"n": 1}
        assert (behind.nodes, len(lost)) == ([address], 3)
        proxy.shutdown()


@pytest.mark.parametrize("command", [[sys.executable, "shop.py"], ["node", "shop.mts"]])
def test_the_shop_is_exact_after_a_kill_and_a_freeze(cluster, command):
    assert len(Path(command[-1]).read_text().splitlines()) < 60
    products = starling.Client(cluster.url(3), discover=False).keyspace("shop-products")

    def shipped():
        with suppress(starling.Refused):
            return (lamp := products.get("lamp")) and lamp.json().get("shipped", 0)

    def advance():
        before = shipped() or 0
        until(lambda: (shipped() or 0) > before + 3 or shop.poll() is not None)

    with subprocess.Popen([*command, cluster.url(), "300"], stdout=subprocess.PIPE, text=True) as shop:
        try:
            advance()
            for fault in [cluster.frozen(2), cluster.killed(1)]:
                with fault:
                    assert shop.poll() is None
                    advance()
            assert (
                shop.communicate(timeout=180)[0] == '{"stock":0,"shipped":300}\n150 orders in Oslo\n75 without Ada\'s\n'
            )
            assert shop.returncode == 0
        finally:
            shop.kill()
