"""Compares the library, HTTP and the command line by the table of docs/internals/interfaces.md.

All that one of them offers must be in a row, and all that a row names must exist. A row with a dash needs a reason.
"""

import json
import re
from collections.abc import Iterator

from . import commands, pages
from .results import Result, verdict

PAGE = "docs/internals/interfaces.md"
TYPES = (
    "Client|Keyspace|Write|Get|History|Scan|Append|Update|Index|Query|Changes|Group|GroupStream|ConsumerGroup|Ring"
    "|Queue|Receive|Job|Worker"
)
# These only send a request, or lead to another type.
PLUMBING = {"send", "collect", "pages", "subscribe", "keyspace", "index", "name", "ring"}
# The flags of these commands are features too. Those of the others are settings, or choose an output.
DATA_COMMANDS = {"put", "get", "del", "history", "scan", "append", "update", "query", "changes", "erase"}
COMMON_FLAGS = {"--help", "--connect", "--tls", "--json", "--keyspace", "--yes"}

# What an interface offers: the members of each type, operation or command.
Offer = dict[str, set[str]]


def library() -> Offer:
    offer: Offer = {}
    for path in (pages.ROOT / "client/src").rglob("*.rs"):
        for name, body in re.findall(rf"(?ms)^impl ({TYPES}) \{{(.*?)^\}}", path.read_text()):
            found = re.findall(r"(#\[doc\(hidden\)\].*\n)? +pub (?:async )?fn (\w+)", body)
            methods = offer.setdefault(name, set())
            methods |= {method for hidden, method in found if not hidden} - PLUMBING
            if shared := re.search(r"shared_options!\((without_level)?\)", body):
                methods |= {"timeout"} if shared[1] else {"timeout", "level"}
    return offer


def http() -> Offer:
    description = json.loads((pages.ROOT / "node/src/listeners/http/data/openapi.json").read_text())
    offer: Offer = {}
    for route in description["paths"].values():
        for operation in (it for it in route.values() if "operationId" in it):
            listed = operation.get("parameters", [])
            found = [
                description["components"]["parameters"][it["$ref"].split("/")[-1]] if "$ref" in it else it
                for it in listed
            ]
            offer[operation["operationId"].removesuffix("ByQuery")] = {
                it["name"] for it in found if not it.get("required")
            }
    return offer


def command_line() -> Offer:
    offer: Offer = {}
    for command in commands.walk():
        if not (text := commands.help_of(*command)).subcommands():
            flags = {it for it in text.flags() - COMMON_FLAGS if it.startswith("--")}
            offer[" ".join(command)] = flags if command[0] in DATA_COMMANDS else set()
    return offer


def compare(interface: str, offer: Offer, cells: list[str]) -> Iterator[str]:
    """A cell has `owner` or `owner: member member`. An owner that ends in `*` stands for all that begin so."""
    named: set[str] = set()
    covered: Offer = {owner: set() for owner in offer}
    for span in re.findall(r"`(.*?)`", " ".join(cells)):
        pattern, _, rest = span.partition(":")
        owners = [it for it in offer if re.fullmatch(pattern.replace("*", ".*"), it)]
        if not owners or set(rest.split()) - {member for it in owners for member in offer[it]}:
            yield f"{PAGE}: {interface} does not have `{span}`"
        named.update(owners if pattern != "*" else [])
        for owner in owners:
            covered[owner].update(rest.split())
    for owner, members in offer.items():
        if (missing := members - covered[owner]) or owner not in named:
            yield f"{PAGE}: no row has `{owner}: {' '.join(sorted(missing))}` of {interface}"


def check() -> Iterator[Result]:
    lines = [line for line in pages.read(PAGE).prose.values() if line.startswith("| ")][1:]
    rows = [[cell.strip() for cell in line.split("|")[1:-1]] for line in lines]
    offers = {"the library": library(), "HTTP": http(), "the command line": command_line()}
    for column, (interface, offer) in enumerate(offers.items(), 1):
        yield verdict(compare(interface, offer, [row[column] for row in rows]))
    lacking = [row for row in rows if not all("`" in cell for cell in row[1:4])]
    yield verdict(f"{PAGE}: {row[0]!r} differs without a reason" for row in lacking if not row[4])
