"""Makes the calls that `starling-chaos clients` asks for, with the Python client.

Each line of input is one call, and each line of output says how one has ended: see chaos/src/real/workers/worker.rs.
Except in the calls about jobs and transactions, use only what release 1b5acac8 offers: the released client has to
run this program too.
"""

import json
import os
import sys
import threading
import traceback
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any

import starling

Json = dict[str, Any]

JOB_WAIT_SECONDS = 0.2

printing = threading.Lock()


def version(record: starling.Record) -> Json:
    return {"stamp": record.stamp, "action": record.action, "value": record.text}


def receipt(written: starling.Written) -> Json:
    # The released client does not tell whether a write was late.
    late = {"late": written.late} if hasattr(written, "late") else {}
    return {"stamp": written.stamp, "acks": written.acks, "superseded": written.superseded, **late}


class Session:
    """One client, with one call at a time. Each public method is a call."""

    def __init__(self) -> None:
        self._membership = ExitStack()
        self._member: starling.Member | None = None
        self._changes: Iterator[starling.Change] = iter(())
        self._queue: starling.Queue | None = None
        self._job: starling.Job | None = None

    def open(self, addresses: list[str]) -> None:
        self._client = starling.Client(addresses, discover=False)

    def put(self, keyspace: str, key: str, value: str, if_absent: bool = False, if_version: str | None = None) -> Json:
        return receipt(self._client.keyspace(keyspace).put(key, value, if_absent=if_absent, if_version=if_version))

    def delete(self, keyspace: str, key: str) -> Json:
        return receipt(self._client.keyspace(keyspace).delete(key))

    def append(self, keyspace: str, key: str, values: list[str], if_revision: int | None = None) -> Json:
        appended = self._client.keyspace(keyspace).append(key, [*values], if_revision=if_revision)
        return {"stamp": appended.stamp, "revision": appended.revision, "offsets": appended.offsets}

    def update(self, keyspace: str, key: str, amount: int) -> str | None:
        updated = self._client.keyspace(keyspace).update(key, add={"count": amount}, min={"count": 0})
        return None if updated.value is None else updated.value.decode()

    def erase(self, keyspace: str, key: str) -> None:
        self._client.keyspace(keyspace).erase(key)

    def get(self, keyspace: str, key: str) -> Json | None:
        record = self._client.keyspace(keyspace).get(key)
        return None if record is None else version(record)

    def history(self, keyspace: str, key: str) -> list[Json]:
        return [version(record) for record in self._client.keyspace(keyspace).history(key)]

    def create(self, keyspace: str) -> None:
        self._client.create_keyspace(keyspace)

    def drop(self, keyspace: str) -> None:
        self._client.drop_keyspace(keyspace)

    def receive(self, keyspace: str, group: str) -> int | None:
        try:
            if self._member is None:
                self._member = self._membership.enter_context(self._client.keyspace(keyspace).group(group))
                self._changes = iter(self._member)
            return next(self._changes).offset
        except starling.Error:
            # An error ends the member's loop, so the next call needs a new member.
            self.leave()
            raise

    def commit(self) -> None:
        assert self._member is not None, "nothing was received"
        self._member.commit()

    def leave(self) -> None:
        self._member = None
        self._membership.close()

    def take(self, keyspace: str, queue: str) -> int | None:
        self._queue = self._queue or self._client.keyspace(keyspace).queue(queue)
        self._job = next(iter(self._queue.receive(wait=JOB_WAIT_SECONDS)), None)
        return None if self._job is None else self._job.offset

    def retry(self) -> None:
        assert self._job is not None, "no job was taken"
        self._job.retry("it has failed")

    def acknowledge(self) -> None:
        assert self._job is not None, "no job was taken"
        self._job.acknowledge()

    def transact(self, steps: list[Json]) -> list[str | None]:
        added: list[starling.Step[Any]] = []
        with self._client.transaction() as transaction:
            for step in steps:
                place = step["keyspace"], step["key"]
                if step["patch"] is None:
                    added.append(transaction.read(*place))
                else:
                    added.append(transaction.update(*place, merge=json.loads(step["patch"]), add={"n": 1}))
        return [it.result and it.result.value.decode() for it in added]


def outcome(session: Session, call: str, arguments: Json) -> Json:
    try:
        return {"outcome": "done", "result": getattr(session, call)(**arguments)}
    except starling.Conflict as conflict:
        return {"outcome": "conflict", "result": conflict.newest}
    except starling.Rejected:
        return {"outcome": "rejected"}
    except starling.Error as error:
        return {"outcome": error.kind}
    except Exception:  # noqa: BLE001 (the harness reports it)
        return {"outcome": "crash", "result": traceback.format_exc()}


def answer(session: Session, request: Json) -> None:
    line = json.dumps({"id": request["id"], **outcome(session, request["call"], request["arguments"])})
    with printing:
        print(line, flush=True)


def main() -> None:
    sessions: dict[int, tuple[Session, ThreadPoolExecutor]] = {}
    for line in sys.stdin:
        request = json.loads(line)
        if request["session"] not in sessions:
            sessions[request["session"]] = Session(), ThreadPoolExecutor(1)
        session, thread = sessions[request["session"]]
        thread.submit(answer, session, request)
    # The harness has gone. An orderly exit would wait for calls that may never end.
    os._exit(0)


if __name__ == "__main__":
    main()
