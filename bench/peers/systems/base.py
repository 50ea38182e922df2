"""What the measurements need of a system, and what the peers have in common."""

import json
import re
import subprocess
import time
from abc import ABC, abstractmethod
from enum import StrEnum
from pathlib import Path
from typing import Any, ClassVar

from machine import HOST, Failure, find_program, is_listening, run
from packages import DRIVER, install_program

NODES = range(3)
START_SECONDS_MAX = 180

# The JSON of `starling-bench load`, which the driver prints too.
Report = dict[str, Any]


class Group(StrEnum):
    """Rows that are measured together."""

    PUTS = "puts"
    GETS = "gets"
    SCANS = "scans"
    JOBS = "jobs"
    SINGLE_JOBS = "individual-jobs"
    CONSUMER = "consumer"
    APPENDS = "appends"
    CONDITIONAL = "conditional"
    TRANSFERS = "transfers"
    RECORD = "record"
    BYTES = "bytes"
    LARGE = "large"


class System(ABC):
    """Three nodes with their files in one folder. `stop` is safe after a `start` that has failed."""

    name: ClassVar[str]
    # What an acknowledged put has reached.
    promise: ClassVar[str]
    lacks: ClassVar[frozenset[Group]] = frozenset(
        {Group.RECORD, Group.SCANS, Group.JOBS, Group.SINGLE_JOBS, Group.CONDITIONAL, Group.TRANSFERS}
    )
    # Where it does other work than the rest.
    caveats: ClassVar[dict[Group, str]] = {}
    # What it takes to install it.
    needs: ClassVar[str]

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    @classmethod
    @abstractmethod
    def version(cls) -> str | None:
        """None if it is not installed."""

    @classmethod
    @abstractmethod
    def install(cls) -> None: ...

    @abstractmethod
    def start(self) -> None:
        """Returns when the cluster takes writes."""

    @abstractmethod
    def stop(self) -> None: ...

    @abstractmethod
    def pids(self) -> list[int]: ...

    @abstractmethod
    def data(self, node: int) -> Path: ...

    @abstractmethod
    def fill(self, *arguments: object) -> None:
        """Writes each key once."""

    @abstractmethod
    def load(self, *arguments: object) -> Report:
        """Takes the arguments of `starling-bench load`."""

    def brokers(self) -> str:
        """Its addresses for Kafka's clients."""
        raise NotImplementedError

    def load_by_kafka(self, *arguments: object) -> Report:
        """The same through Kafka's protocol."""
        raise NotImplementedError


def drive(protocol: str, addresses: list[str], *arguments: object) -> Report:
    report: Report = json.loads(run(DRIVER, "--system", protocol, "--connect", ",".join(addresses), *arguments) or "{}")
    return report


def on_host(ports: list[int]) -> list[str]:
    return [f"{HOST}:{port}" for port in ports]


class Peer(System):
    """Its nodes are children of this process, and the driver is its client."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.processes: list[subprocess.Popen[bytes]] = []

    @abstractmethod
    def launch(self) -> list[str]:
        """Starts the processes, and returns the addresses for clients."""

    def spawn(self, node: int, *command: object) -> None:
        self.data(node).mkdir(exist_ok=True)
        with self.data(node).with_suffix(".log").open("w") as log:
            words = list(map(str, command))
            self.processes.append(subprocess.Popen(words, cwd=self.folder, stdout=log, stderr=log))

    def start(self) -> None:
        self.addresses = self.launch()
        deadline = time.monotonic() + START_SECONDS_MAX
        while not all(map(is_listening, self.addresses)):
            ended = [node for node in NODES if self.processes[node].poll() is not None]
            if ended or deadline < time.monotonic():
                log = self.data(min(ended, default=0)).with_suffix(".log").read_text()
                raise Failure(f"the nodes do not come up. The end of a log:\n{log[-2000:]}")
            time.sleep(0.2)
        # The driver waits for the cluster to form, and creates what it writes to.
        self.fill("--key-count", 0)

    def stop(self) -> None:
        """Kills the nodes: their data is not needed again, and the last of a quorum may wait long for the others."""
        for process in self.processes:
            process.kill()
        for process in self.processes:
            process.wait()

    def pids(self) -> list[int]:
        return [process.pid for process in self.processes]

    def data(self, node: int) -> Path:
        return self.folder / f"{self.name.lower()}-{node}"

    def fill(self, *arguments: object) -> None:
        self.load("--workload", "fill", *arguments)

    def load(self, *arguments: object) -> Report:
        return drive(self.name.lower().removesuffix("-sync"), self.addresses, *arguments)


class NativePeer(Peer):
    """One program, from conda-forge or Debian."""

    program: ClassVar[str]
    debian_package: ClassVar[str]
    needs = "micromamba, or Debian's apt-get"

    @classmethod
    def version(cls) -> str | None:
        program = find_program(cls.program)
        return version_in(run(program, "--version")) if program else None

    @classmethod
    def install(cls) -> None:
        install_program(cls.program, conda=cls.program, debian=cls.debian_package)


def version_in(text: str) -> str:
    found = re.search(r"\d+\.\d+\.\d+", text)
    return found.group() if found else "of an unknown version"


def version_of_jar(folder: Path, artifact: str) -> str | None:
    jar = next(folder.glob(f"{artifact}-*.jar"), None)
    return version_in(jar.name) if jar and find_program("java") else None
