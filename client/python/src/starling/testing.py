"""Fixtures for pytest, which discovers them automatically once this package is installed."""

import os
import re
import shutil
import subprocess
import sysconfig
import time
import uuid
from collections.abc import Iterator
from datetime import datetime, timedelta

import httpx
import pytest

from . import Client, Keyspace
from ._encoding import Json, duration_ms

START_SECONDS = 60
# The first release whose nodes have a clock that tests can move, and its data format.
CLOCK_RELEASE = (0, 6)
CLOCK_FORMAT = "6"


def find_program() -> str:
    if named := os.environ.get("STARLING_BIN"):
        program = shutil.which(named)
    else:
        # The wheel `starling-server` installs it beside pytest, which need not be on the PATH.
        program = shutil.which("starling", path=sysconfig.get_path("scripts")) or shutil.which("starling")
    if not program:
        advice = "install the wheel starling-server, put the program on the PATH, or name it in STARLING_BIN"
        pytest.fail(f"there is no program `starling`: {advice}", pytrace=False)
    return program


def has_movable_clock(program: str) -> bool:
    version = subprocess.run([program, "--version"], capture_output=True, text=True, check=False).stdout
    release = re.match(r"starling (\d+)\.(\d+)", version)
    return release is not None and (int(release[1]), int(release[2])) >= CLOCK_RELEASE


@pytest.fixture(scope="session")
def starling_url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Starts a real node and yields its URL.

    Runs the program named by STARLING_BIN, or else that of the wheel `starling-server`, or `starling` on the PATH.
    """
    program = find_program()
    is_movable = has_movable_clock(program)
    folder = tmp_path_factory.mktemp("starling")
    data = folder / "data"
    log = folder / "log"
    # The developer's settings may point to a real cluster, or hide the log lines that this fixture waits for.
    environment = {name: it for name, it in os.environ.items() if not name.startswith(("STARLING_", "RUST_LOG"))}
    options = ["--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", "--set", "kafka.enabled=false"]
    if is_movable:
        options += ["--set", "clock.movable=true"]
    with log.open("wb") as output:
        node = subprocess.Popen(
            [program, "node", "--data-dir", data, *options], env=environment, stdout=output, stderr=output
        )
    try:
        deadline = time.monotonic() + START_SECONDS
        while not (listening := re.search(r"listening on (\S+)\n", text := log.read_text(errors="replace"))):
            if node.poll() is not None or deadline < time.monotonic():
                pytest.fail(f"the node did not start:\n{text}", pytrace=False)
            time.sleep(0.02)
        data_format = CLOCK_FORMAT if is_movable else "4"
        wait = ["status", "--wait-complete", "--wait-format", data_format, "--timeout", f"{START_SECONDS}s"]
        command = [program, "--connect", listening[1], "--tls", str(data / "tls"), *wait]
        subprocess.run(command, env=environment, stdout=subprocess.DEVNULL, check=True)
        yield "http://" + re.findall(r"HTTP is served.*?(127\.0\.0\.1:\d+)", text)[0]
    finally:
        node.kill()
        node.wait()
        shutil.rmtree(data, ignore_errors=True)


@pytest.fixture
def starling_client(starling_url: str) -> Iterator[Client]:
    """A client of the test node. Keyspaces that a test creates are dropped when the test ends."""
    with Client(starling_url) as client, Client(starling_url) as cleaner:
        before = cleaner.keyspaces()
        yield client
        for name in cleaner.keyspaces().keys() - before.keys():
            cleaner.protect_keyspace(name, False)
            cleaner.drop_keyspace(name)


@pytest.fixture
def starling_keyspace(starling_client: Client) -> Keyspace:
    """A new, empty keyspace on the test node."""
    return starling_client.create_keyspace(f"test-{uuid.uuid4().hex}")


class Clock:
    """The clock of the test node. All tests share the node, so its clock stays ahead once a test has moved it."""

    def __init__(self, url: str) -> None:
        self._url = f"{url}/v1/clock"

    def now(self) -> datetime:
        """The node's time. Compute due times and other times for the node from this."""
        return datetime.fromisoformat(self._ask("GET")["time"])

    def advance(self, duration: float | timedelta) -> None:
        """Moves the clock forward, as if this many seconds had passed: values fall due and expire, and leases end."""
        self._ask("PUT", {"ahead_ms": self._ask("GET")["ahead_ms"] + duration_ms(duration)})

    def _ask(self, method: str, body: Json | None = None) -> Json:
        # The node is on this machine, so neither a proxy nor a list of certificate authorities is needed.
        response = httpx.request(method, self._url, json=body, trust_env=False, verify=False, timeout=START_SECONDS)
        answer: Json = response.json()
        if response.is_error:
            pytest.fail(f"cannot use the clock of the node: {answer['detail']}", pytrace=False)
        return answer


@pytest.fixture
def starling_clock(starling_url: str) -> Clock:
    """The clock of the test node, which a test can move forward instead of waiting."""
    return Clock(starling_url)
