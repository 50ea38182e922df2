"""Prints the public API of a Rust crate, one fact a line, from the JSON files that rustdoc writes.

    rust_api.py CRATE.json [DEPENDENCY.json..]

The API is what the first crate exports, and every type of the other crates that a program can reach from there.

The facts are worded so that a compatible change only adds lines, and a breaking change takes a line away. For example,
a struct that programs can build with a literal has a line that lists all its fields, and a new field changes that line.
"""

import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Json = dict[str, Any]

STANDARD_CRATES = {"alloc", "core", "std"}
# Stable programs cannot name these traits.
UNSTABLE_TRAITS = {"Freeze", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin"}
# The traits of these crates serve the protocol, and are not offered to programs.
INTERNAL_CRATES = {"bincode"}


def tagged(value: Json | str) -> tuple[str, Any]:
    """Splits one of rustdoc's enums into its variant and the variant's contents."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def in_angles(parts: list[str]) -> str:
    return f"<{', '.join(parts)}>" if parts else ""


class Crate:
    """One of rustdoc's files. Renders its types as text, and collects the items that they mention."""

    def __init__(self, file: Path) -> None:
        document = json.loads(file.read_text())
        self.items: dict[int, Json] = {int(number): item for number, item in document["index"].items()}
        self.paths: dict[int, tuple[str, ...]] = {
            int(number): tuple(summary["path"]) for number, summary in document["paths"].items()
        }
        self.root = self.items[document["root"]]
        self.name: str = self.root["name"]
        # Types of these crates go by their name alone, so that they can move between modules and crates.
        self.unqualified = set(STANDARD_CRATES)
        self.mentioned: set[tuple[str, ...]] = set()

    def path(self, path: Json) -> str:
        full = self.paths.get(path["id"])
        if full is None:
            name: str = path["path"].split("::")[-1]
        else:
            self.mentioned.add(full)
            name = full[-1] if full[0] in self.unqualified else f"{full[0]}::{full[-1]}"
        return name + self.arguments(path["args"])

    def arguments(self, arguments: Json | None) -> str:
        if arguments is None:
            return ""
        kind, inner = tagged(arguments)
        if kind == "parenthesized":
            return self.signature(inner["inputs"], inner["output"])
        parts = []
        for kind, argument in map(tagged, inner["args"]):
            parts.append(self.type(argument) if kind == "type" else argument["expr"] if kind == "const" else argument)
        for constraint in inner["constraints"]:
            kind, binding = tagged(constraint["binding"])
            required = f" = {self.type(binding['type'])}" if kind == "equality" else f": {self.bounds(binding)}"
            parts.append(constraint["name"] + required)
        return in_angles(parts)

    def signature(self, inputs: list[Json], output: Json | None) -> str:
        return f"({', '.join(map(self.type, inputs))})" + (f" -> {self.type(output)}" if output else "")

    def bounds(self, bounds: list[Json]) -> str:
        parts = []
        for kind, bound in map(tagged, bounds):
            if kind == "trait_bound":
                parts.append(("?" if bound["modifier"] == "maybe" else "") + self.path(bound["trait"]))
            elif kind == "outlives":
                parts.append(bound)
            else:
                parts.append(f"use<{', '.join(tagged(captured)[1] for captured in bound)}>")
        return " + ".join(parts)

    def type(self, type_: Json) -> str:
        kind, inner = tagged(type_)
        match kind:
            case "resolved_path":
                return self.path(inner)
            case "generic" | "primitive":
                return str(inner)
            case "tuple":
                return f"({', '.join(map(self.type, inner))})"
            case "slice":
                return f"[{self.type(inner)}]"
            case "array":
                return f"[{self.type(inner['type'])}; {inner['len']}]"
            case "borrowed_ref":
                lifetime = f"{inner['lifetime']} " if inner["lifetime"] else ""
                return f"&{lifetime}{'mut ' if inner['is_mutable'] else ''}{self.type(inner['type'])}"
            case "impl_trait":
                return f"impl {self.bounds(inner)}"
            case "dyn_trait":
                traits = [self.path(bound["trait"]) for bound in inner["traits"]]
                return "dyn " + " + ".join(filter(None, [*traits, inner["lifetime"]]))
            case "qualified_path":
                return f"{self.type(inner['self_type'])}::{inner['name']}"
            case "function_pointer":
                return "fn" + self.signature([type_ for _, type_ in inner["sig"]["inputs"]], inner["sig"]["output"])
        raise SystemExit(f"rust_api.py cannot render a type of the kind '{kind}'")

    def generics(self, generics: Json) -> str:
        """The parameters, and their bounds in one order, whether those stand in the list or after `where`."""
        names = []
        bounds = []
        for parameter in generics["params"]:
            kind, inner = tagged(parameter["kind"])
            if kind == "type" and inner["is_synthetic"]:
                continue
            names.append(parameter["name"])
            if kind == "type" and inner["bounds"]:
                bounds.append(f"{parameter['name']}: {self.bounds(inner['bounds'])}")
        for kind, predicate in map(tagged, generics["where_predicates"]):
            if kind == "bound_predicate":
                bounds.append(f"{self.type(predicate['type'])}: {self.bounds(predicate['bounds'])}")
        return in_angles(names + sorted(bounds))


class Api:
    """The facts about the items that programs can reach."""

    def __init__(self, crates: list[Crate]) -> None:
        self.crates = crates
        self.definitions: dict[tuple[str, ...], tuple[Crate, Json]] = {}
        for crate in crates:
            crate.unqualified |= {other.name for other in crates}
            for number, path in crate.paths.items():
                if path[0] == crate.name and number in crate.items:
                    self.definitions[path] = (crate, crate.items[number])

    def facts(self) -> set[str]:
        main = self.crates[0]
        facts = set(exports(main, main.root, main.name))
        described: set[tuple[str, ...]] = set()
        while waiting := {path for crate in self.crates for path in crate.mentioned} - described:
            described |= waiting
            for path in waiting & self.definitions.keys():
                crate, item = self.definitions[path]
                facts.update(describe(crate, item, item["name"]))
        return facts


def exports(crate: Crate, module: Json, prefix: str) -> Iterator[str]:
    for number in module["inner"]["module"]["items"]:
        item = crate.items[number]
        kind, inner = tagged(item["inner"])
        if kind == "module":
            yield from exports(crate, item, f"{prefix}::{item['name']}")
        elif kind == "use" and inner["is_glob"]:
            raise SystemExit(f"rust_api.py cannot follow `pub use {inner['source']}::*`: name each item")
        elif kind == "use":
            yield f"export {prefix}::{inner['name']} = {crate.path(inner | {'path': inner['source'], 'args': None})}"
        else:
            yield f"export {prefix}::{item['name']} = {crate.path({'id': number, 'path': item['name'], 'args': None})}"


def describe(crate: Crate, item: Json, name: str) -> Iterator[str]:
    """The facts about an item. A deprecation changes them, because released programs must build without warnings."""
    mark = "deprecated " if item["deprecation"] else ""
    return (mark + fact for fact in facts_of(crate, item, name))


def facts_of(crate: Crate, item: Json, name: str) -> Iterator[str]:
    kind, inner = tagged(item["inner"])
    match kind:
        case "struct" | "enum":
            yield f"{kind} {name}{crate.generics(inner['generics'])}"
            yield from (variants if kind == "enum" else fields)(crate, item, name)
            for number in inner["impls"]:
                yield from implementation(crate, crate.items[number]["inner"]["impl"])
        case "variant":
            yield f"variant {name}"
            yield from fields(crate, item, name)
        case "struct_field":
            yield f"field {name}: {crate.type(inner)}"
        case "function":
            header = inner["header"]
            qualifiers = "async " * header["is_async"] + "unsafe " * header["is_unsafe"]
            signature = crate.signature([type_ for _, type_ in inner["sig"]["inputs"]], inner["sig"]["output"])
            is_method = any(parameter == "self" for parameter, _ in inner["sig"]["inputs"])
            label = "method" if is_method else "function"
            yield f"{label} {qualifiers}{name}{crate.generics(inner['generics'])}{signature}"
            if header["is_const"]:
                yield f"const fn {name}"
        case "constant" | "assoc_const" | "static":
            yield f"constant {name}: {crate.type(inner['type'])}"
        case "type_alias" | "assoc_type":
            yield f"type {name}" + (f" = {crate.type(inner['type'])}" if inner["type"] else "")
        case "trait":
            members = [crate.items[number] for number in inner["items"]]
            required = sorted(it["name"] for it in members if not tagged(it["inner"])[1].get("has_body"))
            yield f"trait {name}: {crate.bounds(inner['bounds'])} requires {', '.join(required)}"
            for member in members:
                yield from describe(crate, member, f"{name}::{member['name']}")
        case _:
            raise SystemExit(f"rust_api.py cannot describe {name}, an item of the kind '{kind}'")


def fields(crate: Crate, item: Json, name: str) -> Iterator[str]:
    """The facts about the fields of a struct or a variant."""
    shape, inner = tagged(tagged(item["inner"])[1]["kind"])
    if inner is None or shape == "tuple":
        numbers = inner or []
        has_private_fields = None in numbers
    else:
        shape = "named"
        numbers = inner["fields"]
        has_private_fields = inner["has_stripped_fields"]
    public = [crate.items[number] for number in numbers if number is not None]
    for field in public:
        yield from describe(crate, field, f"{name}.{field['name']}")
    if not has_private_fields and "non_exhaustive" not in item["attrs"]:
        yield f"closed {name}, {shape}: {', '.join(sorted(field['name'] for field in public))}".rstrip(": ")


def variants(crate: Crate, item: Json, name: str) -> Iterator[str]:
    inner = item["inner"]["enum"]
    members = [crate.items[number] for number in inner["variants"]]
    for variant in members:
        yield from describe(crate, variant, f"{name}::{variant['name']}")
    if not inner["has_stripped_variants"] and "non_exhaustive" not in item["attrs"]:
        yield f"closed {name}: {', '.join(sorted(variant['name'] for variant in members))}"
    # Programs can cast an enum without fields to a number.
    if all(variant["inner"]["variant"]["kind"] == "plain" for variant in members):
        value = -1
        for variant in members:
            explicit = variant["inner"]["variant"]["discriminant"]
            value = int(explicit["value"]) if explicit else value + 1
            yield f"discriminant {name}::{variant['name']} = {value}"


def implementation(crate: Crate, impl: Json) -> Iterator[str]:
    trait = impl["trait"]
    members = [crate.items[number] for number in impl["items"] if number in crate.items]
    if trait is None:
        for member in members:
            yield from describe(crate, member, f"{crate.type(impl['for'])}::{member['name']}")
        return
    origin = crate.paths.get(trait["id"], ("", ""))
    if impl["blanket_impl"] or impl["is_negative"] or origin[0] in INTERNAL_CRATES or origin[-1] in UNSTABLE_TRAITS:
        return
    # A conversion from a type does not bring that type within a program's reach.
    reachable = set(crate.mentioned)
    heading = f"impl{crate.generics(impl['generics'])} {crate.path(trait)} for {crate.type(impl['for'])}"
    crate.mentioned = reachable
    yield heading
    for member in members:
        if "assoc_type" in member["inner"]:
            yield from (f"{heading}: {fact}" for fact in describe(crate, member, member["name"]))


if __name__ == "__main__":
    print("\n".join(sorted(Api([Crate(Path(file)) for file in sys.argv[1:]]).facts())))
