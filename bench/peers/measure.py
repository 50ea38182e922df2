"""The measurements, which are the same for all systems."""

import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from machine import Failure, compiler_seconds, disk_bytes, processor_seconds, written_bytes
from systems.base import NODES, Group, Report, System

VALUE_BYTES = 256
LARGE_BYTES = 1 << 20
WORKERS = 64
SCAN_WORKERS = 16
JOB_WORKERS = 16
FILL_WORKERS = 256
RATE = 1000
ACCOUNTS = 1000
# Large values come at a pace that overloads no system, because repeated requests would be written twice.
LARGE_RATE = 16
# Each load runs this long before it counts, however warm the nodes are.
LEAD_IN_SECONDS = 2
# The share of a core below which a node's JIT compilers count as idle.
COMPILING_MAX = 0.01
# Nodes are at rest when, in a second, together they use less processor time and their files change by less than this.
REST_PROCESSOR_SECONDS = 0.2
REST_BYTES = 1 << 20
REST_SECONDS_MAX = 30
# A rate is marked if the generator takes more than this share of the processor time in use.
GENERATOR_SHARE_MAX = 0.5
# A consumer that receives less than this share of the puts is falling behind.
DELIVERED_MIN = 0.9

# These follow each rate. All processes share the cores, so a costly generator lowers the rate.
COSTS = ["- processor time of the nodes for each, µs", "- processor time of the generator for each, µs"]

# The rows of each group, in the order of its figures.
TITLES = {
    Group.PUTS: [f"puts per second, {WORKERS} workers", *COSTS],
    Group.GETS: [f"gets per second, {WORKERS} workers", *COSTS],
    Group.SCANS: [f"scans of 10 rows in key order per second, {SCAN_WORKERS} workers", *COSTS],
    Group.JOBS: [f"jobs per second, {JOB_WORKERS} workers, batches of 100, acknowledgements confirmed", *COSTS],
    Group.SINGLE_JOBS: [f"jobs per second, {JOB_WORKERS} workers, one by one, acknowledgements confirmed", *COSTS],
    Group.CONSUMER: [
        f"put to consumer at {RATE:,}/s: p50, ms",
        f"put to consumer at {RATE:,}/s: p99, ms",
        "processor time of the nodes at that rate, cores",
    ],
    Group.APPENDS: ["conditional appends to one stream, one after the other, per second", *COSTS],
    Group.CONDITIONAL: [f"conditional writes of different keys per second, {WORKERS} workers", *COSTS],
    Group.TRANSFERS: [
        f"transfers among {ACCOUNTS:,} accounts per second, {WORKERS} workers",
        *COSTS,
        "the same, one worker",
        *COSTS,
    ],
    Group.RECORD: ["one Kafka record at `acks=all`, time to its answer: p50, ms"],
    Group.BYTES: [f"bytes {what} for each byte of payload, {VALUE_BYTES} B" for what in ("written", "on disk")],
    Group.LARGE: [f"bytes {what} for each byte of payload, 1 MiB" for what in ("written", "on disk")],
}


@dataclass(frozen=True)
class Settings:
    groups: list[Group]
    seconds: int
    warm_up: int
    keys: int
    # A multiple of LARGE_RATE.
    large_values: int


@dataclass
class Result:
    """The figures of one group, and what makes them doubtful. It has no figures if the measurement has failed."""

    figures: list[float] = field(default_factory=list)
    doubts: list[str] = field(default_factory=list)


def check(report: Report) -> None:
    for requests in (report["put"], report["get"]):
        if requests["errors"]:
            raise Failure(f"{requests['errors']} requests have failed, the last with: {requests['last_error']}")


def rate_of(report: Report, doubts: list[str]) -> Result:
    """The rate of a load's operations, and their COSTS."""
    requests = max(report["put"], report["get"], key=lambda it: it["operations"])
    if not requests["operations"]:
        raise Failure("no request has succeeded")
    nodes, generator = (report[name] / requests["operations"] for name in ("server_cpu_us", "own_cpu_us"))
    if GENERATOR_SHARE_MAX * (nodes + generator) < generator:
        doubts = [*doubts, "The generator takes more processor time than the nodes do, so it limits the rate."]
    return Result([requests["per_second"], nodes, generator], doubts)


@dataclass
class Bench:
    """The measurements of one running cluster."""

    system: System
    settings: Settings

    def stored_bytes(self) -> int:
        return sum(disk_bytes(self.system.data(node)) for node in NODES)

    def await_rest(self) -> bool:
        """Waits for flushes and merges. Returns whether they have ended."""
        pids = self.system.pids()
        for _ in range(REST_SECONDS_MAX):
            stored, used = self.stored_bytes(), sum(map(processor_seconds, pids))
            time.sleep(1)
            is_idle = sum(map(processor_seconds, pids)) - used < REST_PROCESSOR_SECONDS
            if is_idle and abs(self.stored_bytes() - stored) < REST_BYTES:
                return True
        return False

    def cost_of(self, write: Callable[[], None], payload_bytes: int) -> Result:
        """Of writes to an empty cluster. The figures are the mean of the nodes, each of which holds all keys."""
        pids = self.system.pids()
        before = sum(map(written_bytes, pids))
        write()
        doubts = [] if self.await_rest() else [f"The nodes were still busy {REST_SECONDS_MAX} s after the last put."]
        written = sum(map(written_bytes, pids)) - before
        if not written:
            doubts.append("The file system does not count writes: set TMPDIR to a folder on a disk.")
        return Result([total / len(NODES) / payload_bytes for total in (written, self.stored_bytes())], doubts)

    def fill(self) -> Result:
        shape = ("--key-count", self.settings.keys, "--value-size", VALUE_BYTES, "--clients", FILL_WORKERS)
        return self.cost_of(lambda: self.system.fill(*shape), self.settings.keys * VALUE_BYTES)

    def fill_large(self) -> Result:
        values = self.settings.large_values
        shape = ("--keys", "sequential", "--clients", 1, "--key-count", values, "--value-size", LARGE_BYTES)
        times = ("--rate", LARGE_RATE, "--warm-up", 0, "--seconds", values // LARGE_RATE)
        return self.cost_of(lambda: check(self.system.load(*shape, *times)), values * LARGE_BYTES)

    def warm(self, load: Callable[..., Report], *arguments: object) -> tuple[Report, list[str]]:
        """Repeats a load until the nodes' compilers are idle or the warm-up is over. The last one counts."""
        pids, settings = self.system.pids(), self.settings
        lead_in = min(LEAD_IN_SECONDS, settings.warm_up)
        common = ("--value-size", VALUE_BYTES, "--pid", ",".join(map(str, pids)))
        times = ("--warm-up", lead_in, "--seconds", settings.seconds)
        self.await_rest()
        # Once the next load would begin after this, the present one is the last.
        deadline = time.monotonic() + settings.warm_up - lead_in
        while True:
            began, before = time.monotonic(), {pid: compiler_seconds(pid) for pid in pids}
            report = load(*common, *times, *arguments)
            ended = time.monotonic()
            is_warm = all(compiler_seconds(pid) - before[pid] < COMPILING_MAX * (ended - began) for pid in pids)
            if is_warm or deadline < ended:
                break
        check(report)
        return report, [] if is_warm else ["The JVMs were still compiling, so this understates it: raise `--warm-up`."]

    def throughput(self, workload: str, workers: int = WORKERS) -> Result:
        shape = ("--workload", workload, "--key-count", self.settings.keys, "--clients", workers)
        return rate_of(*self.warm(self.system.load, *shape))

    def single_jobs(self) -> Result:
        shape = ("--workload", "jobs", "--batch", 1, "--key-count", self.settings.keys, "--clients", JOB_WORKERS)
        return rate_of(*self.warm(self.system.load, *shape))

    def consumer(self) -> Result:
        report, doubts = self.warm(self.system.load, "--key-count", self.settings.keys, "--rate", RATE, "--follow")
        change = report["change"]
        if not change["operations"]:
            raise Failure("the consumer has received nothing")
        if change["per_second"] < DELIVERED_MIN * RATE:
            doubts.append(f"The consumer received only {change['per_second']:.0f} changes a second.")
        latencies = [change["latency_us"][percentile] / 1000 for percentile in ("p50", "p99")]
        return Result([*latencies, report["server_cpu_us"] / 1000 / report["elapsed_ms"]], doubts)

    def appends(self) -> Result:
        # A shorter key than the others, so that only conditional writes touch it.
        shape = ("--workload", "conditional", "--clients", 1, "--key-count", 1, "--key-size", 8)
        return rate_of(*self.warm(self.system.load, *shape))

    def conditional(self) -> Result:
        # Keys of a size of their own, which the workers take in turn, so that no write conflicts.
        keys = ("--keys", "sequential", "--key-count", WORKERS * (self.settings.keys // WORKERS + 1), "--key-size", 12)
        return rate_of(*self.warm(self.system.load, "--workload", "conditional", "--clients", WORKERS, *keys))

    def transfers(self) -> Result:
        shape = ("--workload", "transfers", "--key-count", ACCOUNTS)
        many, one = (rate_of(*self.warm(self.system.load, *shape, "--clients", count)) for count in (WORKERS, 1))
        return Result([*many.figures, *one.figures], [*many.doubts, *one.doubts])

    def record(self) -> Result:
        report, doubts = self.warm(self.system.load_by_kafka, "--key-count", self.settings.keys, "--clients", 1)
        return Result([report["put"]["latency_us"]["p50"] / 1000], doubts)


Steps = dict[Group, Callable[[Bench], Result]]

# Each entry runs on a new cluster, in this order. The fill comes first, for the gets, and the heaviest load last.
CLUSTERS: list[Steps] = [
    {
        Group.BYTES: Bench.fill,
        Group.GETS: lambda bench: bench.throughput("get"),
        Group.SCANS: lambda bench: bench.throughput("scan", SCAN_WORKERS),
        Group.JOBS: lambda bench: bench.throughput("jobs", JOB_WORKERS),
        Group.SINGLE_JOBS: Bench.single_jobs,
        Group.CONSUMER: Bench.consumer,
        Group.APPENDS: Bench.appends,
        Group.CONDITIONAL: Bench.conditional,
        Group.TRANSFERS: Bench.transfers,
        Group.RECORD: Bench.record,
        Group.PUTS: lambda bench: bench.throughput("put"),
    },
    {Group.LARGE: Bench.fill_large},
]


@contextmanager
def running(kind: type[System]) -> Iterator[System]:
    with tempfile.TemporaryDirectory(prefix="starling-peers.") as folder:
        system = kind(Path(folder))
        try:
            system.start()
            yield system
        finally:
            system.stop()


@contextmanager
def step(title: str) -> Iterator[None]:
    """Reports how long it took, or why it has failed."""
    began = time.monotonic()
    try:
        yield
    except (Failure, OSError) as error:
        print(f"{title}: FAILED: {error}", file=sys.stderr)
    else:
        print(f"{title}: {time.monotonic() - began:.0f} s", file=sys.stderr)


def measure(kind: type[System], settings: Settings) -> dict[Group, Result]:
    """A result for each chosen group that the system has."""
    results = {group: Result() for group in settings.groups if group not in kind.lacks}
    needed = set(results)
    if needed & {Group.GETS, Group.SCANS, Group.JOBS, Group.SINGLE_JOBS, Group.CONSUMER}:
        needed.add(Group.BYTES)  # Its step writes the keys that these groups read.
    for steps in CLUSTERS:
        if groups := [group for group in steps if group in needed]:
            with step(f"{kind.name}, from start to stop"), running(kind) as system:
                for group in groups:
                    with step(f"{kind.name}, {group}"):
                        results[group] = steps[group](Bench(system, settings))
                    # Gets of missing keys would be no measurement.
                    if group == Group.BYTES and not results.get(group, Result()).figures:
                        break
    return {group: results[group] for group in settings.groups if group in results}
