"""Erases keys, in as many requests as that takes."""

from collections.abc import Iterable, Iterator

from ._call import Call, named
from ._cluster import Cluster
from ._encoding import Json, Key, dumps, key_bytes, to_json
from ._errors import Error, unknown
from ._records import Erased

# A node takes a body of 64 KiB. DO NOT CHANGE these: a repetition from another release must make the same parts.
PART_BYTES = 60_000
PART_KEYS = 500
# What JSON adds to the base64 of a key.
KEY_OVERHEAD = 14


def parts(keys: Iterable[Key]) -> Iterator[list[Json]]:
    part: list[Json] = []
    size = 0
    for key in map(to_json, dict.fromkeys(map(key_bytes, keys))):
        needed = len(key["base64"]) + KEY_OVERHEAD
        if part and (size + needed > PART_BYTES or len(part) == PART_KEYS):
            yield part
            part, size = [], 0
        part.append(key)
        size += needed
    yield part


async def send(cluster: Cluster, keyspace: str, wanted: Json, request_id: str | None, timeout: float | None) -> Erased:
    call = Call("POST", f"{keyspace}/erase", body=dumps(wanted), timeout=timeout, answer="slow").named(request_id)
    answer = (await cluster.request(call)).json()
    # Each attempt counts all the keys of a list, but only those keys of a prefix that were still there.
    return Erased(answer["keys"] + (call.erased if "prefix" in wanted else 0), answer.get("existed"))


def added(one: Erased, other: Erased) -> Erased:
    existed = None if one.existed is None or other.existed is None else one.existed + other.existed
    return Erased(one.keys + other.keys, existed)


async def erase_prefix(
    cluster: Cluster, keyspace: str, prefix: Key, request_id: str | None, timeout: float | None
) -> int:
    return (await send(cluster, keyspace, {"prefix": to_json(prefix)}, request_id, timeout)).keys


async def erase_keys(
    cluster: Cluster, keyspace: str, keys: Iterable[Key], request_id: str | None, timeout: float | None
) -> Erased:
    first, *others = parts(keys)
    if not others:
        return await send(cluster, keyspace, {"keys": first}, request_id, timeout)
    request_id = named(request_id)
    erased = await send(cluster, keyspace, {"keys": first}, request_id, timeout)
    for number, part in enumerate(others, 1):
        try:
            erased = added(erased, await send(cluster, keyspace, {"keys": part}, f"{request_id}/{number}", timeout))
        except Error as error:
            # The earlier parts are erased, so no error may say that nothing happened.
            raise unknown(
                Error(f"only the first {erased.keys} keys are known to be erased", error.code), request_id
            ) from error
    return erased
