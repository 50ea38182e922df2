"""Sends transfers to a cluster of scripts/cluster, kills all its nodes meanwhile, and reads what their disks have.

python3 make-transfers.py PROGRAM CLUSTER_FOLDER FILE

Adds each transfer to FILE, with its fate: it is `done`, it is `absent`, or the nodes may still settle on `either`.
Fails unless the kill has met a transaction in each phase.
"""

import base64
import http.client
import json
import os
import random
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

Json = dict[str, Any]

CLIENTS = 8
STEPS = 3
LOCK = b"\xff\xffstarling.lock\xff"
COMMITTED = b"\x01\x01"


def transfer(client: int, number: int) -> Json:
    """No step has a condition, so a transfer that happens twice shows."""
    key = f"{client}/{number}"
    changes = [("accounts", f"{client}/payer", -1), ("accounts", f"{client}/payee", 1), ("transfers", key, 1)]
    steps = [{"action": "update", "keyspace": keyspace, "key": it, "add": {"n": n}} for keyspace, it, n in changes]
    return {
        "id": f"transfer-{client}-{number}",
        "key": key,
        "answered": False,
        "fate": "either",
        "body": {"steps": steps},
    }


def send(address: str, client: int, sent: list[Json], answered: threading.Semaphore) -> None:
    connection = http.client.HTTPConnection(address, timeout=60)
    # Clients that begin together would stay in the same phase.
    time.sleep(random.random() / 20)
    while True:
        sent.append(request := transfer(client, len(sent)))
        try:
            connection.request(
                "POST", "/v1/transaction", json.dumps(request["body"]), {"Idempotency-Key": request["id"]}
            )
            response = connection.getresponse()
            response.read()
        except (OSError, http.client.HTTPException):
            return
        if response.status == 200:
            request.update(answered=True, fate="done")
            answered.release()


def raw(value: str | Json) -> bytes:
    return value.encode() if isinstance(value, str) else base64.b64decode(value["base64"])


def records(program: str, node: Path) -> list[Json]:
    found: list[Json] = []
    for kind in ("tables", "changes", "logs", "wal"):
        command = [program, "storage", "dump", kind, "--data-dir", str(node / "data")]
        # The directory is in use until the killed process has ended.
        while (dump := subprocess.run(command, capture_output=True, check=False)).returncode == 3:
            time.sleep(0.1)
        dump.check_returncode()
        found += map(json.loads, dump.stdout.splitlines())
    return found


def newest_events(disk: list[Json]) -> list[Json]:
    events = [it for it in disk if "action" in it]
    events.sort(key=lambda it: [int(part) for part in it["stamp"].replace("@", ".").split(".")])
    return list({(it["keyspace"], raw(it["key"])): it for it in events}.values())


def has_undecided_status(disks: list[list[Json]]) -> bool:
    """Whether a cut with a status is only accepted, and may still be decided. Dumps do not show whose status it is."""
    events = [it for disk in disks for it in disk if "action" in it]
    statuses = next(it["keyspace"] for it in events if raw(it["key"]).startswith(b"transaction/"))
    decided = {it["stamp"] for it in events}
    for disk in disks:
        cuts = {
            it["log"]["partition"]: it["accepted"]["cut"]
            for it in disk
            if it.get("accepted") and it["log"]["keyspace"] == statuses
        }
        if any(stamp not in decided for cut in cuts.values() for stamp, _ in cut["events"]):
            return True
    return False


def judge(disks: list[list[Json]], transfers: list[Json]) -> Counter[str]:
    """Sets the fates of the transfers that got no answer, and counts the transactions in each phase."""
    # A replica has these events only once they are decided, so one disk is enough.
    newest = newest_events([it for disk in disks for it in disk])
    held: dict[str, list[bytes]] = {}
    decisions: dict[str, bytes] = {}
    for event in newest:
        key, payload = raw(event["key"]), raw(event["payload"])
        if key.startswith(LOCK) and event["action"] == "put":
            held.setdefault(dict(event["headers"])["starling.transaction"], []).append(key.removeprefix(LOCK))
        elif key.startswith(b"transaction/") and key.count(b"/") == 1 and payload.startswith(COMMITTED):
            decisions[key.decode().removeprefix("transaction/")] = payload
    undecided = [keys for transaction, keys in held.items() if transaction not in decisions]
    # A decision needs all locks.
    doubtful = [key for keys in undecided if len(keys) == STEPS for key in keys] if has_undecided_status(disks) else []
    for it in transfers:
        key = it["key"].encode()
        # A decision names each key after its length.
        if it["fate"] == "either" and any(bytes([len(key)]) + key in payload for payload in decisions.values()):
            it["fate"] = "done"
        elif it["fate"] == "either" and key not in doubtful:
            it["fate"] = "absent"
    committed = [keys for transaction, keys in held.items() if transaction in decisions]
    return Counter(
        {
            "locked, and without a decision": sum(keys[0] not in doubtful for keys in undecided),
            "committed, with all its locks": sum(len(keys) == STEPS for keys in committed),
            "committed, and written in part": sum(len(keys) < STEPS for keys in committed),
        }
    )


def main() -> None:
    program, nodes, file = sys.argv[1], sorted(Path(sys.argv[2]).glob("node-*")), Path(sys.argv[3])
    earlier = [json.loads(line) for line in file.read_text().splitlines()] if file.exists() else []
    sent = [[it for it in earlier if it["key"].startswith(f"{client}/")] for client in range(CLIENTS)]
    pids = [int((node / "pid").read_text()) for node in nodes]
    answered = threading.Semaphore(0)
    with ThreadPoolExecutor(CLIENTS) as pool:
        for client in range(CLIENTS):
            pool.submit(
                send, (nodes[client % len(nodes)] / "address").read_text().strip(), client, sent[client], answered
            )
        is_loaded = all(answered.acquire(timeout=60) for _ in range(CLIENTS // 2))
        time.sleep(random.random() / 50)
        for pid in pids:
            os.kill(pid, signal.SIGKILL)
    transfers = [it for own in sent for it in own]
    phases = judge([records(program, node) for node in nodes], transfers)
    file.write_text("".join(json.dumps(it, separators=(",", ":")) + "\n" for it in transfers))
    print(dict(phases), dict(Counter(it["fate"] for it in transfers)))
    sys.exit(0 if is_loaded and all(phases.values()) else 1)


if __name__ == "__main__":
    main()
