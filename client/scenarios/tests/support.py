"""Real clusters with their faults, and consumers that run beside a scenario."""

import os
import signal
import subprocess
import threading
import time
from concurrent.futures import Future
from contextlib import contextmanager
from pathlib import Path

ROOT = Path(os.environ["STARLING_ROOT"])


def until(condition, seconds=60):
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.1)
    return result


def background(function, *args):
    """Not in a pool, whose threads would keep a run that has failed from ending."""
    future = Future()
    # A task that waits for this future may be cancelled, but the thread goes on.
    future.set_running_or_notify_cancel()

    def run():
        try:
            future.set_result(function(*args))
        except BaseException as error:  # noqa: BLE001 - `result` raises it
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


def for_all(function, items):
    return [it.result(120) for it in [background(function, item) for item in items]]


class Worker:
    def __init__(self, member):
        self.member, self.keys = member, []
        self.done = background(lambda: [self.keys.append(change.key) for change in member])

    def stop(self):
        self.member.stop()
        self.done.result(60)
        return self.keys


class Cluster:
    def __init__(self, folder, size, *settings):
        self.folder, self.size = folder, size
        arguments = " ".join(f"--set={it}" for it in ["http.origins=*", *settings])
        self.environment = os.environ | {"STARLING_CLUSTER_DIR": str(folder), "STARLING_NODE_ARGS": arguments}

    def __enter__(self):
        try:
            self.run("up", "-n", self.size)
            self.settle()
        except BaseException:
            self.run("clean")
            raise
        return self

    def __exit__(self, *_):
        self.run("clean")

    def run(self, *words, **options):
        return subprocess.check_output(
            [ROOT / "scripts/cluster", *map(str, words)], env=self.environment, text=True, **options
        )

    def restart(self):
        """Starts the nodes that are down. If that fails, all later scenarios fail too, so the error has the cause."""
        try:
            self.run("up", stderr=subprocess.PIPE)
        except subprocess.CalledProcessError as error:
            raise AssertionError(" | ".join(error.stderr.splitlines())) from error
        self.settle()

    def settle(self):
        self.run(
            "starling", "status", "--wait-alive", self.size, "--wait-complete", "--wait-format", 6, "--timeout", "1m"
        )

    def read(self, node, name):
        return (self.folder / f"node-{node}" / name).read_text().strip()

    def url(self, node=1):
        return f"http://{self.read(node, 'address')}"

    @contextmanager
    def killed(self, *nodes):
        for node in nodes:
            os.kill(int(self.read(node, "pid")), signal.SIGKILL)
        try:
            yield
        finally:
            self.restart()

    @contextmanager
    def frozen(self, node):
        with paused(int(self.read(node, "pid"))):
            yield
        self.settle()


@contextmanager
def paused(pid):
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def client_at(connect, cluster, node, **options):
    """A client that was given only this node, has found the others, and has chosen to stay."""

    def attempt():
        client = connect(cluster.url(node), **options)
        client.keyspaces()
        # A client moves to the node of its choice when that has answered, which nothing else shows.
        for _ in range(10):
            if client.nodes[0] == cluster.url(node):
                client.keyspaces()
        return client.nodes[0] == cluster.url(node) and len(client.nodes) == cluster.size and client

    return until(attempt)
