"""The conditions that select rows and jobs. They are those of updates."""

from collections.abc import Iterable, Mapping
from typing import Any, Literal, TypedDict

from ._encoding import Json, Key, dumps, loads, to_json
from ._updates import Amounts


class Conditions(TypedDict, total=False):
    """Conditions on the fields of a JSON value, all of which must hold.

    `if_equal` and `if_not_equal` map fields to the values that they must have, or must not have. A missing field counts
    as None. `min` and `max` map fields to inclusive bounds, which only numbers meet.
    """

    if_equal: Mapping[str, Any] | None
    if_not_equal: Mapping[str, Any] | None
    min: Amounts | None
    max: Amounts | None


class Filter(Conditions, total=False):
    """Which events are the jobs of a queue. An event must meet every part.

    The four `Conditions` are about the value after the event, and `was`, `was_not`, `was_min` and `was_max` are the
    same about the value before it. `became` maps fields to values that the key has after the event, but not before.
    """

    prefix: Key | None
    kinds: Iterable[Literal["put", "delete", "expire", "erase"]] | None
    became: Mapping[str, Any] | None
    was: Mapping[str, Any] | None
    was_not: Mapping[str, Any] | None
    was_min: Amounts | None
    was_max: Amounts | None


def given(options: Mapping[str, Any], known: Iterable[str]) -> Json:
    if unknown := options.keys() - known:
        raise TypeError(f"got an unexpected keyword argument {min(unknown)!r}")
    return {name: option for name, option in options.items() if option is not None}


def where(conditions: Conditions) -> bytes | None:
    """Returns the value of the parameter `where`, or None if there are no conditions."""
    named = given(conditions, Conditions.__annotations__)
    return dumps({name: dict(fields) for name, fields in named.items()}) if named else None


def filter_json(wanted: Filter) -> Json | None:
    """Returns a copy of a filter as nodes take it, or None if it has no parts."""
    parts: Json = {}
    for name, part in given(wanted, Filter.__annotations__).items():
        if name == "prefix":
            parts[name] = to_json(part)
        elif name == "kinds":
            parts[name] = [part] if isinstance(part, str) else list(part)
        else:
            parts[name] = loads(dumps(dict(part)), exact=True, options={})
    return parts or None
