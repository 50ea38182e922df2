"""A temporary directory with a node of its own, in which commands run as a reader would type them."""

import os
import re
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from .pages import ROOT

TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
STARLING = Path(os.environ.get("STARLING_BIN") or TARGET / "debug/starling").resolve()
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("STARLING_")}
FREE_PORTS = "--listen 127.0.0.1:0 --http 127.0.0.1:0 --set kafka.listen=127.0.0.1:0"
# Only against hanging. The longest example is the demo, which takes half of this on a busy machine.
TIMEOUT_SECONDS = 300


class CommandError(Exception):
    """A command has failed, or has not printed what it should."""


class Command:
    """A shell script in a process group of its own."""

    def __init__(self, script: str, folder: Path, environment: dict[str, str], stdin: str = "") -> None:
        handle, name = tempfile.mkstemp(dir=folder, prefix=".output-")
        self.log = Path(name)
        self.process = subprocess.Popen(
            ["bash", "-euo", "pipefail", "-c", script],
            cwd=folder,
            env=environment,
            stdin=subprocess.PIPE,
            stdout=handle,
            stderr=handle,
            start_new_session=True,
        )
        os.close(handle)
        assert self.process.stdin
        with suppress(BrokenPipeError), self.process.stdin as pipe:
            pipe.write(stdin.encode())

    def wait(self, until: str | None = None, expected_code: int = 0) -> str:
        """Returns the output once the script has exited as expected, or has printed `until`. Stops it otherwise."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        try:
            while True:
                code = self.process.poll()
                output = self.log.read_text(errors="replace")
                if code == expected_code if until is None else until in output:
                    return output
                if code is not None or deadline < time.monotonic():
                    ending = "timed out" if code is None else f"exited with {code}"
                    missing = "" if until is None else f" without printing {until!r}"
                    raise CommandError(f"{ending}{missing}:\n{output[-2000:]}")
                time.sleep(0.05)
        except BaseException:
            self.stop()
            # A script that has failed may have left jobs in the background.
            with suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGTERM)
            raise

    def stop(self) -> None:
        if self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGTERM)
            try:
                self.process.wait(30)
            except subprocess.TimeoutExpired:
                os.killpg(self.process.pid, signal.SIGKILL)
                self.process.wait()


class Sandbox:
    """`starling` is on the path and talks to the node. `scripts` is the repository's, with a cluster in `.cluster`."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.node: Command | None = None
        self.http = self.kafka = self.exports = ""
        (folder / "bin").mkdir()
        (folder / "bin/starling").symlink_to(STARLING)
        for name in ("scripts", "client"):
            (folder / name).symlink_to(ROOT / name)
        self.environment = ENVIRONMENT | {
            "PATH": f"{folder / 'bin'}:{os.environ['PATH']}",
            "STARLING_BIN": str(STARLING),
            "STARLING_CLUSTER_DIR": str(folder / ".cluster"),
            "no_proxy": "127.0.0.1",
        }

    def start(self, script: str, stdin: str = "") -> Command:
        return Command(script, self.folder, self.environment, stdin)

    def run(self, script: str) -> str:
        return self.start(script).wait()

    def start_node(self) -> None:
        if self.node:
            return
        self.node = self.start(f"exec starling node --data-dir starling-data {FREE_PORTS}")
        self.node.wait(until="the node is up")
        log = self.node.wait(until="listening on")
        self.http = address_in(log, "HTTP is served")
        self.kafka = address_in(log, "Kafka's clients are served")
        self.environment["STARLING_CONNECT"] = address_in(log, "listening on")
        self.run("starling status --wait-complete --wait-format 6 --timeout 60s")

    def stop_node(self) -> None:
        if self.node:
            self.node.stop()
            self.node = None

    def start_cluster(self) -> str:
        """Returns a line of shell that directs `starling` to the cluster."""
        self.run("scripts/cluster up")
        return "export STARLING_CONNECT=$(cat .cluster/node-1/address) STARLING_TLS=.cluster/tls\n"


def address_in(log: str, words: str) -> str:
    found = re.search(rf"{words}.*?(127\.0\.0\.1:\d+)", log)
    if not found:
        raise CommandError(f"the node has not logged {words!r}:\n{log}")
    return found[1]


@contextmanager
def temporary() -> Iterator[Sandbox]:
    with tempfile.TemporaryDirectory(prefix="starling-docs.") as folder:
        sandbox = Sandbox(Path(folder))
        try:
            yield sandbox
        finally:
            sandbox.stop_node()
            sandbox.run("scripts/cluster clean")


def starling(*arguments: str) -> str:
    """The output of a command that needs no node."""
    return subprocess.check_output([STARLING, *arguments], env=ENVIRONMENT | {"COLUMNS": "100"}, text=True)
