"""Fails unless the archives in a folder contain each layout that they were made for. See storage/FORMAT.md.

python3 make-sure.py FOLDER
"""

import json
import struct
import sys
import tarfile
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path

import lz4.block  # type: ignore[import-not-found]  # it has no type stubs

# The name of each layout, and whether it was found.
Layouts = Iterator[tuple[str, bool]]

# By the first byte of an annotation.
ANNOTATIONS = {
    2: "part of an append",
    6: "part with a revision",
    8: "batch",
    88: "indexed batch",
    64: "deadline",
    68: "deadline with a revision",
    192: "expiry",
    196: "expiry with a revision",
}


def varint(data: bytes, at: int) -> tuple[int, int]:
    """Returns the number, and where it ends."""
    number = shift = 0
    while True:
        number |= (data[at] & 127) << shift
        at, shift = at + 1, shift + 7
        if data[at - 1] < 128:
            return number, at


def frames(segment: Path) -> Iterator[tuple[int, int, list[bytes]]]:
    """Yields the compression, flags and records of each frame."""
    data, at = segment.read_bytes(), 32
    (due,) = struct.unpack_from("<Q", data, 16)
    while at + 24 <= len(data):
        _, length, number, _, count, compression, flags = struct.unpack_from("<IIQIHBB", data, at)
        if number != due:
            return
        payload = data[at + 24 : at + 24 + length]
        if compression == 2:
            payload = lz4.block.decompress(payload)
        found, end = [], 16 if compression == 3 else 0
        for _ in range(count):
            size, start = varint(payload, end)
            end = start + size
            found.append(payload[start:end])
        yield compression, flags, found
        at, due = at + 24 + length, due + count


def records(segments: Iterable[Path]) -> list[bytes]:
    return [record for segment in segments for _, _, found in frames(segment) for record in found]


def annotation(record: bytes) -> int | None:
    """Of a varint and a change, which is how archives and the write-ahead log store an event."""
    _, at = varint(record, 0)
    arrival, at = record[at], at + 1
    for has_stamp in (8, 16):
        if arrival & has_stamp:
            _, at = varint(record, at + 8)
    kind, at = record[at], at + 25
    for _ in range(4):
        key_length, at = varint(record, at)
    return record[at + key_length + 2] if kind & 8 else None


def is_shared(segment: Path) -> bool:
    return segment.read_bytes().startswith(b"STARSHD")


def names_values(table: Path) -> bool:
    data = table.read_bytes()
    length, offset = struct.unpack_from("<IQ", data, len(data) - 120 + 28)
    return bool(offset + length < len(data) - 120 and data[offset + length + 12] == 6)


def named_values(storage: Path) -> dict[str, bytes]:
    state, at, named = (storage / "state").read_bytes(), 44, []
    for _ in range(struct.unpack_from("<I", state, 36)[0]):
        end = at + 6 + sum(struct.unpack_from("<HI", state, at))
        named.append(state[at:end])
        at = end
    named += [record[1:] for record in records(sorted(storage.glob("wal/*.log"))) if record[0] == 4]
    return {it[6 : 6 + it[0]].decode(): it[6 + it[0] :] for it in named}


def of_keyspaces(value: bytes) -> Layouts:
    yield "a changed ring", value[0] == 4
    at = 5 + struct.unpack_from("<I", value, 1)[0]
    prefix, count = struct.unpack_from("<BI", value, at)
    yield "lives of keyspaces", prefix == 5
    at, lives = at + 5, []
    for _ in range(count):
        lives.append(value[at])
        at += 9 + 8 * (value[at] & 24).bit_count()
    for flag, name in {2: "dropped", 4: "protected", 8: "restored", 16: "expiring"}.items():
        yield f"a keyspace that is {name}", any(life & flag for life in lives)
    version, creators = struct.unpack_from("<BI", value, at)
    yield "an import with stamps", version == 3
    at, layouts = at + 9 + 16 * creators, []
    for _ in range(count):
        if value[at + 34] == 3:
            layouts.append(struct.unpack_from("<BBIII", value, at + 35))
        at += 34 + struct.unpack_from("<H", value, at + 32)[0]
    yield "a key separator, and four kinds of topic", {it[0] for it in layouts} == {0, 1, 3, 5, 7}
    yield "added partitions", any(flags == 3 and first < now for flags, _, now, first, _ in layouts)
    yield "deleted records", any(flags == 1 and starts for flags, _, _, _, starts in layouts)


def of_node(storage: Path) -> Layouts:
    changes, wal = sorted(storage.glob("changes/*.log")), sorted(storage.glob("wal/*.log"))
    shared = list(filter(is_shared, changes))
    yield "a change log that has lost its beginning", int(changes[0].stem) > 1
    yield "shared segments, and others", 0 < len(shared) < len(changes)
    yield "an open shared segment", is_shared(wal[-1]) and any(storage.glob("changes/*.open"))
    yield "a frame without events", any(flags for it in shared for _, flags, _ in frames(it))
    yield "a payload that a vote has brought", any(how == 3 for it in shared for how, _, _ in frames(it))
    yield "linked large values", any(it.stat().st_nlink > 1 for it in storage.glob("tables/*.values"))
    yield "a table that names them", any(map(names_values, storage.glob("tables/*.table")))
    yield "a run of batches", any(b"\xff" * 9 + b"\x01" in it for it in records(storage.glob("logs/*.log")))
    archived = records(storage.glob("archive/*/*.log"))
    yield "offsets that were compacted away", b"\x02" in archived
    for place, events in {
        "archive": [it for it in archived if len(it) > 1],
        "shared segment": [it[1:] for it in records(shared) if it[0] == 1],
    }.items():
        found = set(map(annotation, events))
        for flags, name in ANNOTATIONS.items():
            yield f"{place}: {name}", flags in found
    yield "an archive that follows a drop", any(storage.glob("archive/*/since-*"))
    yield "hints", any(it[0] == 2 for it in records(wal))
    yield "the file of a node that has joined", (storage.parent / "joined").exists()
    named = named_values(storage)
    for name in ("learner", "keyspaces/vote", "tombstone-floor-starts"):
        yield f"the value {name}", name in named
    yield from of_keyspaces(named["keyspaces"][16:])


def of_backup(series: Path) -> Layouts:
    manifests = [json.loads(it.read_text().splitlines()[1]) for it in sorted(series.glob("manifests/*"))]
    complete = [at for at, it in enumerate(manifests) if it["until_ms"]]
    steps = [step for it in manifests[complete[0] + 1 :] for step in it["steps"]]
    blocks = [block for step in steps for block in step["blocks"]]
    yield "two increments", len(complete) == 3
    yield "a log with a gap", any(step.get("anew") for step in steps)
    yield "versions from before a log", any(block["first"] is None for block in blocks)
    yield "blocks of batches", any("offsets" in block for block in blocks)


def main() -> None:
    with tempfile.TemporaryDirectory() as folder:
        for name in ("cluster", "backup"):
            with tarfile.open(Path(sys.argv[1], f"{name}.tar.gz")) as archive:
                archive.extractall(folder, filter="data")
        sources = {f"node {n}": of_node(Path(folder, f"node-{n}/data/storage")) for n in (1, 2, 4)}
        sources["backup"] = of_backup(Path(folder, "backup/series-000001"))
        places: dict[str, list[str]] = {}
        for source, layouts in sources.items():
            for layout, is_there in layouts:
                places.setdefault(layout, []).extend([source] if is_there else [])
    for layout, found in places.items():
        print(f"{layout:48}{', '.join(found) or 'MISSING'}")
    sys.exit(0 if all(places.values()) else 1)


if __name__ == "__main__":
    main()
