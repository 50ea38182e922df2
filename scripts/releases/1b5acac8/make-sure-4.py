"""Fails unless the archives in a folder contain each layout that they were made for. See storage/FORMAT.md.

python3 make-sure-4.py FOLDER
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

# In an erasure, this stands for all partitions.
ANY_PARTITION = 0xFFFFFFFF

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
    for flag, name in {2: "dropped", 4: "protected", 8: "restored", 16: "expiring", 32: "keeping record keys"}.items():
        yield f"a keyspace that is {name}", any(life & flag for life in lives)
    _, creators = struct.unpack_from("<BI", value, at)
    at, prefix_flags = at + 9 + 16 * creators, []
    for _ in range(count):
        if value[at + 34] == 3:
            prefix_flags.append(value[at + 35])
        at += 34 + struct.unpack_from("<H", value, at + 32)[0]
    for flag, name in {8: "an enforced age", 16: "an enforced size", 32: "a deadline for compaction"}.items():
        yield f"a log with {name}", any(flags & flag for flags in prefix_flags)
    yield "the keyspace of an index", b"_index." in value


def of_erasures(storage: Path, purged: bytes) -> Layouts:
    erasures = list(struct.iter_unpack("<16xIH44x", (storage / "erasures").read_bytes()))
    yield "an erased key", any(length == 0 and partition != ANY_PARTITION for partition, length in erasures)
    yield "an erased key in any partition", (ANY_PARTITION, 0) in erasures
    yield "an erased prefix", any(0 < length < 0xFFFF for _, length in erasures)
    yield "erased entries of an index", any(length == 0xFFFF for _, length in erasures)
    counts = [count for count, _, _ in struct.iter_unpack("<QQQ", purged)]
    yield "erasures that are purged", counts[0] > 0
    yield "erasures that wait for the change log", len(counts) > 1
    yield "erasures that wait for a rewrite", counts[-1] < len(erasures)
    archived = b"".join(records(storage.glob("archive/*/*.log")))
    yield "archive: an event that was erased", b"starling.erased" in archived and b"SECRET-purged" not in archived
    yield "archive: a value that is still to be erased", b"SECRET-pending" in archived
    tables = b"".join(table.read_bytes() for table in storage.glob("tables/*.table"))
    yield "table: a value that is still to be erased", b"SECRET" in tables


def of_node(storage: Path) -> Layouts:
    changes, wal = sorted(storage.glob("changes/*.log")), sorted(storage.glob("wal/*.log"))
    yield "a change log that has lost its beginning", int(changes[0].stem) > 1
    yield "shared segments, and others", 0 < len(list(filter(is_shared, changes))) < len(changes)
    yield "a table that names large values", any(map(names_values, storage.glob("tables/*.table")))
    archived = records(storage.glob("archive/*/*.log"))
    yield "offsets that were compacted away", b"\x02" in archived
    found = {annotation(record) for record in archived if len(record) > 1}
    for flags, name in ANNOTATIONS.items():
        yield f"archive: {name}", flags in found
    yield "archive: a batch of over 131,072 records", archived.count(b"\x01") > 131072
    yield "archive: a log with the default retention", any(b"batch-archived" in record for record in archived)
    yield "archive: an update", any(b'"city":"Moved"' in record for record in archived)
    yield "hints", any(record[0] == 2 for record in records(wal))
    named = named_values(storage)
    yield "starts of logs", any(name.startswith("log-starts-") and value for name, value in named.items())
    yield from of_keyspaces(named["keyspaces"][16:])
    yield from of_erasures(storage, named["purged-erasures"])


def of_backup(target: Path) -> Layouts:
    manifests = [json.loads(it.read_text().splitlines()[1]) for it in sorted(target.glob("series-*/manifests/*"))]
    keyspaces = [keyspace for manifest in manifests for keyspace in manifest["keyspaces"]]
    yield "a log with a gap", any(step.get("anew") for manifest in manifests for step in manifest["steps"])
    yield "a backup of only some keyspaces", any(manifest.get("omitted") for manifest in manifests)
    for field in ("changed_ms", "former", "indexes"):
        yield f"a keyspace with the field {field}", any(keyspace.get(field) for keyspace in keyspaces)
    yield "erasures, from several backups", len(list(target.glob("erasures/*"))) > 1
    yield "packs with erased values", any(b"SECRET" in pack.read_bytes() for pack in target.glob("series-*/packs/*"))


def main() -> None:
    with tempfile.TemporaryDirectory() as folder:
        for name in ("cluster", "backup"):
            with tarfile.open(Path(sys.argv[1], f"{name}.tar.gz")) as archive:
                archive.extractall(folder, filter="data")
        sources = {f"node {n}": of_node(Path(folder, f"node-{n}/data/storage")) for n in (1, 2, 4)}
        sources["backup"] = of_backup(Path(folder, "backup"))
        places: dict[str, list[str]] = {}
        for source, layouts in sources.items():
            for layout, is_there in layouts:
                places.setdefault(layout, []).extend([source] if is_there else [])
    for layout, found in places.items():
        print(f"{layout:48}{', '.join(found) or 'MISSING'}")
    sys.exit(0 if all(places.values()) else 1)


if __name__ == "__main__":
    main()
