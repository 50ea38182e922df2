"""The changes of an update, as a transaction's step and the body of a PATCH have them."""

import copy
from collections.abc import Mapping
from decimal import Decimal
from typing import Any, TypedDict

from ._encoding import Json, Ttl, ttl_text

Amounts = Mapping[str, float | Decimal]
Elements = Mapping[str, list[Any] | tuple[Any, ...]]


class FieldOptions(TypedDict, total=False):
    """The options of an update that need data format 5."""

    if_equal: Mapping[str, Any] | None
    if_not_equal: Mapping[str, Any] | None
    initial: Mapping[str, Any] | None
    initial_ttl: Ttl | None
    remove: Elements | None
    append: Elements | None
    include: Elements | None


def changes_of(options: FieldOptions, **mappings: Mapping[str, Any] | None) -> Json:
    """Returns the options and mappings that are given. They are copied, because the program may change them later."""
    if unknown := options.keys() - FieldOptions.__annotations__.keys():
        raise TypeError(f"update() got an unexpected keyword argument {min(unknown)!r}")
    given: Json = {name: it for name, it in {**mappings, **options}.items() if it is not None}
    return {name: ttl_text(it) if name == "initial_ttl" else copy.deepcopy(dict(it)) for name, it in given.items()}
