"""Starling, started by scripts/cluster and driven by `starling-bench load`."""

import json
import os
from pathlib import Path
from typing import ClassVar

from machine import ROOT, TARGET, Failure, run

from .base import NODES, Group, Report, System, drive, version_in

PROGRAM = Path(os.environ.get("STARLING_BIN") or TARGET / "production/starling").absolute()
BENCH = PROGRAM.with_name("starling-bench")
DURABILITY = ("--durability", "interval")


class Starling(System):
    name = "Starling"
    promise = "page cache of 2 of 3, synced every 100 ms"
    lacks = frozenset()
    caveats: ClassVar = {Group.RECORD: "A topic with a key index, without encryption."}
    needs = "`cargo build --profile production`, or STARLING_BIN with starling-bench beside it"

    @classmethod
    def version(cls) -> str | None:
        return version_in(run(PROGRAM, "--version")) if PROGRAM.is_file() and BENCH.is_file() else None

    @classmethod
    def install(cls) -> None:
        raise Failure(f"it needs {cls.needs}")

    def cluster(self, *command: object) -> None:
        settings = {"STARLING_BIN": str(PROGRAM), "STARLING_CLUSTER_DIR": str(self.folder / "cluster")}
        run(ROOT / "scripts/cluster", *command, env=os.environ | settings)

    def of_nodes(self, file: str) -> list[str]:
        return [self.data(node).with_name(file).read_text().strip() for node in NODES]

    def start(self) -> None:
        self.has_topic = False
        self.cluster("up")

    def stop(self) -> None:
        self.cluster("clean")

    def pids(self) -> list[int]:
        return list(map(int, self.of_nodes("pid")))

    def data(self, node: int) -> Path:
        return self.folder / f"cluster/node-{node + 1}/data"

    def bench(self, *arguments: object) -> Report:
        cluster = ("--connect", ",".join(self.of_nodes("address")), "--tls", self.folder / "cluster/tls")
        report: Report = json.loads(run(BENCH, "load", *cluster, *DURABILITY, "--json", *arguments))
        return report

    def fill(self, *arguments: object) -> None:
        # A load of gets writes all keys first.
        self.bench("--workload", "get", "--warm-up", 0, "--seconds", 1, "--rate", 1, *arguments)

    def load(self, *arguments: object) -> Report:
        # So that it does not fill again.
        return self.bench("--filled", 1 << 62, "--bystanders", *arguments)

    def brokers(self) -> str:
        return ",".join(self.of_nodes("kafka"))

    def load_by_kafka(self, *arguments: object) -> Report:
        # The driver would create the topic with the default durability.
        if not self.has_topic:
            self.cluster("starling", "keyspace", "create", "bench", "--topic", "--partitions", 16, *DURABILITY)
            self.has_topic = True
        return drive("kafka", self.of_nodes("kafka"), *arguments)
