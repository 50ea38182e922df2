"""Prints the public API of the Python client, one fact a line. The package `starling` must be importable.

Releases have recorded these lines, so their wording never changes. `check-client-apis` compares them.
"""

import dis
import importlib
import inspect
import typing
from collections.abc import Iterator
from inspect import Parameter

# Only a client creates these, and their constructors take its private types.
CREATED_BY_THE_CLIENT = {"Keyspace", "Lease", "Member", "AsyncKeyspace", "AsyncLease", "AsyncMember"}
# The special methods that make an object work in `with` and `for`.
PROTOCOL_METHODS = {"__enter__", "__exit__", "__aenter__", "__aexit__", "__iter__", "__aiter__"}
POSITIONAL = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
NAMED = (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY)


def describe_parameters(subject: str, parameters: list[Parameter]) -> Iterator[str]:
    required = []
    for position, parameter in enumerate(parameters):
        name = parameter.name
        if parameter.kind == Parameter.VAR_POSITIONAL:
            yield f"{subject}: takes any number of arguments from position {position}"
        elif typing.get_origin(parameter.annotation) is typing.Unpack:
            # For the caller, the keys of `**options: Unpack[Options]` are keyword parameters.
            (options,) = typing.get_args(parameter.annotation)
            yield from (f"{subject}: takes {key} by name" for key in options.__annotations__)
            yield from (f"{subject}: {key} is optional" for key in options.__optional_keys__)
            required += options.__required_keys__
        elif parameter.kind == Parameter.VAR_KEYWORD:
            yield f"{subject}: takes any keyword argument"
        elif parameter.default is Parameter.empty:
            required.append(name)
        else:
            yield f"{subject}: {name} is optional"
            if isinstance(parameter.default, str | int | float):
                yield f"{subject}: {name} is {parameter.default!r} by default"
        if parameter.kind in POSITIONAL:
            yield f"{subject}: takes {name} at position {position}"
        if parameter.kind in NAMED:
            yield f"{subject}: takes {name} by name"
    yield f"{subject}: requires only [{' '.join(sorted(required))}]"


def describe_function(subject: str, function: typing.Callable[..., object], takes_self: bool) -> Iterator[str]:
    yield f"{subject}: is {'awaited' if inspect.iscoroutinefunction(function) else 'called without await'}"
    parameters = list(inspect.signature(function).parameters.values())
    yield from describe_parameters(f"{subject}()", parameters[1:] if takes_self else parameters)


def member_names(cls: type) -> set[str]:
    """Includes what a class inherits from other classes of the package, and what its constructors assign."""
    names: set[str] = set()
    for base in cls.__mro__:
        if base.__module__.partition(".")[0] != "starling":
            continue
        names.update(vars(base), inspect.get_annotations(base))
        if inspect.isfunction(constructor := vars(base).get("__init__")):
            names.update(step.argval for step in dis.get_instructions(constructor) if step.opname == "STORE_ATTR")
    return names


def describe_class(subject: str, cls: type, exported: list[object]) -> Iterator[str]:
    yield f"{subject}: is a class"
    for base in cls.__mro__[1:]:
        if base in exported or (base.__module__ == "builtins" and base is not object):
            yield f"{subject}: extends {base.__name__}"
    if cls.__name__ not in CREATED_BY_THE_CLIENT:
        constructor = inspect.getattr_static(cls, "__init__")
        yield from describe_parameters(f"{subject}()", list(inspect.signature(constructor).parameters.values())[1:])
    for name in member_names(cls):
        member = getattr(cls, name, None)
        if name in PROTOCOL_METHODS:
            yield f"{subject}: has {name}"
        elif name.startswith("_"):
            continue
        elif inspect.isfunction(member) or inspect.ismethod(member):
            takes_self = inspect.isfunction(inspect.getattr_static(cls, name))
            yield from describe_function(f"{subject}.{name}", member, takes_self)
        else:
            yield f"{subject}.{name}: is an attribute"


def describe_package() -> Iterator[str]:
    package = importlib.import_module("starling")
    exported = {name: getattr(package, name) for name in package.__all__}
    for name, value in exported.items():
        if typing.is_typeddict(value):
            yield from (f"{name}: has the key {key}" for key in value.__annotations__)
            yield from (f"{name}: always has the key {key}" for key in value.__required_keys__)
            yield from (f"{name}: the key {key} is optional" for key in value.__optional_keys__)
        elif inspect.isclass(value):
            yield from describe_class(name, value, list(exported.values()))
        elif inspect.isfunction(value):
            yield from describe_function(name, value, takes_self=False)
        else:
            yield f"{name}: is exported"
    for name, value in vars(importlib.import_module("starling.testing")).items():
        if type(value).__module__ == "_pytest.fixtures":
            yield f"testing.{name}: is a fixture"


if __name__ == "__main__":
    print("\n".join(sorted(set(describe_package()))))
