"""Gives each client's worker its jobs, and prints a table. scripts/bench-clients starts it.

A worker reads a job a line, and answers each with a line of JSON.
"""

import argparse
import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from statistics import median
from typing import Any

ROUNDS = 5
HERE, CLUSTER = Path(__file__).parent, Path(os.environ["STARLING_CLUSTER_DIR"])
NODES = {f"http://{(it / 'address').read_text().strip()}": it for it in CLUSTER.glob("node-*")}
WORKERS = {
    "Python": [sys.executable, "worker.py", "threads"],
    "asyncio": [sys.executable, "worker.py", "asyncio"],
    "TypeScript": ["node", "worker.mjs"],
}


def ask(worker: subprocess.Popen[str], *job: object) -> Any:
    assert worker.stdout
    print(*job, file=worker.stdin, flush=True)
    return json.loads(worker.stdout.readline())


def figures(worker: subprocess.Popen[str], options: argparse.Namespace) -> Iterator[str]:
    for kind in ("get", "put"):
        rounds = [[ask(worker, way, kind, options.seconds) for way in ("client", "bare")] for _ in range(ROUNDS + 1)][
            1:
        ]
        yield f"{median(own for own, _ in rounds):,.0f}/s, {median(own / bare for own, bare in rounds):.2f} of bare"
    own, bare = (ask(worker, way, "changes", options.changes) for way in ("client", "bare"))
    yield f"{own['rate']:,.0f}/s, {own['rate'] / bare['rate']:.2f} of bare"
    yield " and ".join(f"{kib / 1024:.0f}" for kib in own["memory"]) + " MiB"
    for fault in (signal.SIGKILL, signal.SIGSTOP):
        delays = []
        for _ in range(3):
            ask(worker, "client", "put", 1)
            pid = int((NODES[ask(worker, "client", "node", 0)] / "pid").read_text())
            os.kill(pid, fault)
            try:
                delays.append(1 / ask(worker, "client", "put", 0))
            finally:
                if fault == signal.SIGSTOP:
                    os.kill(pid, signal.SIGCONT)
            subprocess.run([options.cluster, "up"], check=True, stdout=subprocess.DEVNULL)
        yield f"{max(delays):.2f} s"


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("cluster", help="the path of scripts/cluster")
    parser.add_argument("--seconds", type=float, default=1, help="of each round")
    parser.add_argument("--changes", type=int, default=1_000_000)
    options = parser.parse_args()
    with (HERE / "rows.jsonl").open("w") as rows:
        rows.writelines(json.dumps({"id": at, "text": "x" * 80}) + "\n" for at in range(options.changes))
    for words in (
        ["keyspace", "create", "many"],
        ["import", "-k", "many", "-d", "interval", "--key", "id", rows.name],
        ["put", "0", "x" * 256],
    ):
        subprocess.run([options.cluster, "starling", *words], check=True, stdout=subprocess.DEVNULL)
    print("| | gets | puts | changes | memory after a tenth and all | put, node killed | node frozen |")
    for name, command in WORKERS.items():
        with subprocess.Popen(
            [*command, next(iter(NODES))], cwd=HERE, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        ) as worker:
            print("|", " | ".join([name, *figures(worker, options)]), "|", flush=True)


if __name__ == "__main__":
    main()
