"""Apache Kafka: the brokers of scripts/bench-kafka."""

import runpy
from collections.abc import Callable

from machine import ROOT, TARGET, Failure
from packages import install_jars

from .base import Group, Peer, Report, version_of_jar

JARS = TARGET / "kafka"
BENCH_KAFKA = runpy.run_path(str(ROOT / "scripts/bench-kafka"))

# Processor time of a JVM's compiler threads so far; 0 for other programs.
compiler_seconds: Callable[[int], float] = BENCH_KAFKA["compiler_seconds"]


class Kafka(Peer):
    name = "Kafka"
    promise = "page cache of all replicas in sync, at least 2 of 3"
    lacks = frozenset({Group.GETS, Group.SCANS, Group.APPENDS})
    caveats = dict.fromkeys(
        (Group.PUTS, Group.CONSUMER, Group.RECORD, Group.BYTES, Group.LARGE),
        "Only a log: records cannot be found by their keys. The producer does not linger, so batches are small.",
    )
    needs = "a JDK and Maven"

    @classmethod
    def version(cls) -> str | None:
        return version_of_jar(JARS, "kafka-server")

    @classmethod
    def install(cls) -> None:
        install_jars(ROOT / "bench/kafka/pom.xml", JARS)

    def launch(self) -> list[str]:
        # In two steps, so that `stop` also finds the brokers of a start that fails halfway.
        brokers = object.__new__(BENCH_KAFKA["Kafka"])
        try:
            brokers.__init__(self.folder)
        except SystemExit as error:
            raise Failure(error.code) from error
        finally:
            self.processes = getattr(brokers, "processes", [])
        return str(brokers.servers).split(",")

    def brokers(self) -> str:
        return ",".join(self.addresses)

    def load_by_kafka(self, *arguments: object) -> Report:
        return self.load(*arguments)
