"""Fails unless the archives in a folder contain each layout that they were made for. See docs/internals/formats.md.

python3 make-sure-5.py PROGRAM FOLDER

make-transfers.py has made sure of the locks.
"""

import base64
import json
import struct
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

# The name of each layout, and whether it was found.
Layouts = Iterator[tuple[str, bool]]

# In an erasure, this partition marks an inheritance.
INHERITED = 0xFFFFFFFE


def raw(value: str | dict[str, str]) -> bytes:
    return value.encode() if isinstance(value, str) else base64.b64decode(value["base64"])


def dump(data: Path, *kinds: str) -> Iterator[dict[str, Any]]:
    for kind in kinds:
        yield from map(
            json.loads, subprocess.check_output([sys.argv[1], "storage", "dump", kind, "--data-dir", data]).splitlines()
        )


def keyspaces(data: Path) -> bytes:
    """The named value, without its ballot."""
    return [raw(it["value"]) for it in dump(data, "state", "wal") if it.get("name") == "keyspaces"][-1][16:]


def of_founded_node(data: Path) -> Layouts:
    yield "an even placement from the start", (data / "even").exists() and keyspaces(data)[0] != 4
    yield "logins that are required", keyspaces(data)[0] == 6 and keyspaces(data)[17] == 1


def of_node(data: Path) -> Layouts:
    storage = data / "storage"
    yield "an even placement that has changed", (data / "even").exists() and keyspaces(data)[0] == 4
    yield "archives", any(storage.glob("archive/*/*.log"))
    yield "request ids from dropped segments", any(storage.glob("requests/*-*"))
    erasures = struct.iter_unpack("<16xIH44x", (storage / "erasures").read_bytes())
    yield "inherited erasures", (INHERITED, 0) in erasures
    events = [it for it in dump(data, "tables", "changes", "wal") if "action" in it]
    events.sort(key=lambda it: [int(part) for part in it["stamp"].replace("@", ".").split(".")])
    newest = {(it["keyspace"], raw(it["key"])): it for it in events}
    values = [(key, raw(it["payload"])) for (_, key), it in newest.items() if it["action"] == "put"]
    statuses = [(key, value) for key, value in values if key.startswith(b"transaction/")]
    yield "status: open", any(value[1] == 0 for _, value in statuses)
    yield "status: committed and unfinished", any(value[1] == 1 and value[-1] == 0 for _, value in statuses)
    yield "status: finished", any(value[1] == 1 and value[-1] == 1 for _, value in statuses)
    yield "status: refused", any(value[1] == 2 for _, value in statuses)
    yield "status: of a restore", any(key.count(b"/") == 2 for key, _ in statuses)
    yield "locks that are held", any(key.startswith(b"\xff\xffstarling.lock\xff") for key, _ in values)
    yield "a lock in a table", any("table" in it and b"starling.lock" in raw(it["key"]) for it in events)
    for prefix, name in {
        b"queue/": "a queue",
        b"jobs/": "jobs",
        b"dead/": "dead letters",
        b"start/": "the start of a group",
    }.items():
        yield name, any(key.startswith(prefix) for key, _ in values)
    yield "index: several elements of an array", any(b"#k/" in key and value[:1] == b"\0" for key, value in values)
    yield "index: a later field that is missing", any(b"#k/" in key and value.endswith(b"\0a") for key, value in values)


def of_backup(target: Path) -> Layouts:
    manifests = [json.loads(it.read_text().splitlines()[1]) for it in sorted(target.glob("series-*/manifests/*"))]
    fields = json.dumps([keyspace.get("indexes") for manifest in manifests for keyspace in manifest["keyspaces"]])
    yield "indexes of several fields and of arrays", "city,age" in fields and "[*]" in fields
    packs = b"".join(pack.read_bytes() for pack in target.glob("series-*/packs/*"))
    for text, name in {b"starling.lock": "locks", b"transaction/": "statuses", b"dead/": "dead letters"}.items():
        yield f"packs with {name}", text in packs


def main() -> None:
    with tempfile.TemporaryDirectory() as folder:
        for name in ("cluster", "founded", "backup"):
            with tarfile.open(Path(sys.argv[2], f"{name}.tar.gz")) as archive:
                archive.extractall(Path(folder, name), filter="data")
        sources = {f"node {n}": of_node(Path(folder, f"cluster/node-{n}/data")) for n in (1, 2, 4)}
        sources |= {f"founded {n}": of_founded_node(Path(folder, f"founded/node-{n}/data")) for n in (1, 2, 3)}
        sources["backup"] = of_backup(Path(folder, "backup/backup"))
        places: dict[str, list[str]] = {}
        for source, layouts in sources.items():
            for layout, is_there in layouts:
                places.setdefault(layout, []).extend([source] if is_there else [])
    for layout, found in places.items():
        print(f"{layout:48}{', '.join(found) or 'MISSING'}")
    sys.exit(0 if all(places.values()) else 1)


if __name__ == "__main__":
    main()
