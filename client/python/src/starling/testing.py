"""Fixtures for pytest, which discovers them automatically once this package is installed."""

import os
import re
import shutil
import subprocess
import time
import uuid
from collections.abc import Iterator

import pytest

from . import Client, Keyspace

START_SECONDS = 60


@pytest.fixture(scope="session")
def starling_url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Starts a real node and yields its URL. Runs the program named by STARLING_BIN, or `starling` on the PATH."""
    program = shutil.which(os.environ.get("STARLING_BIN") or "starling")
    if not program:
        pytest.fail("there is no program `starling`: put it on the PATH, or name it in STARLING_BIN", pytrace=False)
    folder = tmp_path_factory.mktemp("starling")
    data = folder / "data"
    log = folder / "log"
    # The developer's settings may point to a real cluster, or hide the log lines that this fixture waits for.
    environment = {name: it for name, it in os.environ.items() if not name.startswith(("STARLING_", "RUST_LOG"))}
    listeners = ["--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", "--set", "kafka.enabled=false"]
    with log.open("wb") as output:
        node = subprocess.Popen(
            [program, "node", "--data-dir", data, *listeners], env=environment, stdout=output, stderr=output
        )
    try:
        deadline = time.monotonic() + START_SECONDS
        while not (listening := re.search(r"listening on (\S+)\n", text := log.read_text(errors="replace"))):
            if node.poll() is not None or deadline < time.monotonic():
                pytest.fail(f"the node did not start:\n{text}", pytrace=False)
            time.sleep(0.02)
        wait = ["status", "--wait-complete", "--wait-format", "4", "--timeout", f"{START_SECONDS}s"]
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
