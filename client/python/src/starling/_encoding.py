"""How keys, values and options are written in requests and answers."""

import base64
import json
import math
import os
import re
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any, Literal
from urllib.parse import quote

Json = dict[str, Any]
Key = str | bytes
# Bytes and text are stored as they are, and everything else as JSON.
Value = bytes | bytearray | memoryview | str | Mapping[str, Any] | Sequence[Any] | float | Decimal | None
Headers = Mapping[str, Key | None] | Sequence[tuple[str, Key | None]]
Level = Literal["any", "one", "two", "quorum", "all"] | int
Durability = Literal["sync", "interval"]
Ttl = float | timedelta | Literal["forever"]
# A delay in seconds, or a time.
Due = float | timedelta | datetime
# A stamp, a time, or an age such as "5m".
When = str | datetime

# The module `json` cannot write the digits of a `Decimal`, so they pass through it as text with this mark.
MARK = os.urandom(16).hex()
MARKED = re.compile(f'"{MARK}([^"]*)"')


def mark_decimal(value: object) -> str:
    if not isinstance(value, Decimal):
        raise TypeError(f"Object of type {type(value).__name__} is not JSON serializable")
    if not value.is_finite():
        raise ValueError(f"JSON cannot express {value}")
    return f"{MARK}{value}"


ENCODER = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=mark_decimal)


def dumps(value: object) -> bytes:
    text = ENCODER.encode(value)
    return (MARKED.sub(r"\1", text) if MARK in text else text).encode()


def loads(data: bytes, exact: bool, options: Json) -> Any:
    return json.loads(data, **({"parse_float": Decimal} | options if exact else options))


def key_bytes(key: Key) -> bytes:
    if isinstance(key, str):
        return key.encode(errors="surrogateescape")
    if isinstance(key, bytes | bytearray | memoryview):
        return bytes(key)
    raise TypeError(f"expected str or bytes, not {type(key).__name__}")


def key_text(key: str | Json) -> str:
    """Decodes a key. As with file names, bytes that are not UTF-8 become surrogates, which `key_bytes` restores."""
    return key if isinstance(key, str) else from_json(key).decode(errors="surrogateescape")


def value_bytes(value: Value) -> bytes:
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    return key_bytes(value) if isinstance(value, str) else dumps(value)


def to_json(data: Key) -> Json:
    return {"base64": base64.b64encode(key_bytes(data)).decode()}


def from_json(data: str | Json) -> bytes:
    return data.encode() if isinstance(data, str) else base64.b64decode(data["base64"])


def headers_json(headers: Headers) -> list[tuple[str, Json | None]]:
    pairs = headers.items() if isinstance(headers, Mapping) else headers
    return [(name, None if value is None else to_json(value)) for name, value in pairs]


def milliseconds(seconds: float) -> int:
    return math.ceil(seconds * 1000)


def duration_ms(duration: float | timedelta) -> int:
    return milliseconds(duration.total_seconds() if isinstance(duration, timedelta) else duration)


def time_text(time: datetime) -> str:
    return time.astimezone(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def ttl_text(ttl: Ttl | None) -> str | None:
    if ttl is None or isinstance(ttl, str):
        return ttl
    return f"{duration_ms(ttl)}ms"


# As a delay, this many seconds would be over 30 years.
TIMESTAMP_MIN = 1e9


def due_text(due: Due | None) -> str | None:
    if due is None:
        return None
    if isinstance(due, datetime):
        return time_text(due)
    if not isinstance(due, int | float | timedelta):
        raise TypeError(f"expected seconds, a timedelta or a datetime as the due time, not {type(due).__name__}")
    if not isinstance(due, timedelta) and due >= TIMESTAMP_MIN:
        raise ValueError(f"a number is a delay in seconds, but due={due} looks like a time: pass a datetime")
    # A delay that was computed from a time in the past means now.
    return f"{max(0, duration_ms(due))}ms"


def present(**fields: object) -> Json:
    """Leaves out the fields that are None. Nodes refuse the fields of later releases, even without a value."""
    return {name: value for name, value in fields.items() if value is not None}


def segment(name: str) -> str:
    # In a URL, these names would refer to a parent resource.
    if name in ("", ".", ".."):
        raise ValueError(f"{name!r} cannot be the name of a keyspace, an index, a group or a queue")
    return quote(name, safe="")


def query_string(query: Mapping[str, object]) -> str:
    """Encodes a query. Omits parameters that are None, and repeats a parameter for each item of a list."""
    pairs = []
    for name, values in query.items():
        if values is None:
            continue
        # These may come from a request's JSON. An empty list would drop its parameter, and so lift a restriction.
        if values == [] or isinstance(values, dict):
            raise TypeError(f"expected a single value for {name!r}, not {type(values).__name__}")
        for value in values if isinstance(values, list) else [values]:
            if isinstance(value, datetime):
                value = time_text(value)
            if value is not None:
                pairs.append(f"{name}={quote(value if isinstance(value, bytes) else key_bytes(str(value)), safe='')}")
    return "&".join(pairs)
