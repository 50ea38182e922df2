"""The program's commands and options, as its `--help` has them."""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import cache

from .sandbox import starling

HEADING = re.compile(r"(Commands|Arguments|Options|Connection):")
# An entry of a list has a name, and maybe the start of its text. The rest of its text is indented further.
ENTRY = re.compile(r" {2,6}(\S+(?: \S+)*)(?: {2,}(.*))?")


@dataclass
class Help:
    """`before` and `after` are the text around the lists; `lists` has the text of each entry, by heading and name."""

    before: list[str] = field(default_factory=list)
    lists: dict[str, dict[str, str]] = field(default_factory=dict)
    after: list[str] = field(default_factory=list)

    def subcommands(self) -> list[str]:
        return [name for name in self.lists.get("Commands", {}) if name != "help"]

    def flags(self) -> set[str]:
        names = " ".join(name for entries in self.lists.values() for name in entries)
        return set(re.findall(r"(?<!\S)--?[a-zA-Z][\w-]*", names))


@cache
def help_of(*command: str) -> Help:
    result = Help()
    entries: dict[str, str] = {}
    name = ""
    for line in starling(*command, "--help").splitlines():
        if heading := HEADING.fullmatch(line):
            entries = result.lists.setdefault(heading[1], {})
        elif not result.lists:
            result.before.append(line)
        elif result.after or re.match(r"\S", line):
            result.after.append(line)
        elif entry := ENTRY.fullmatch(line):
            name = entry[1]
            entries[name] = entry[2] or ""
        elif line.strip():
            entries[name] = f"{entries[name]} {' '.join(line.split())}".strip()
    return result


def walk(*command: str) -> Iterator[tuple[str, ...]]:
    """A command and all below it."""
    yield command
    for name in help_of(*command).subcommands():
        yield from walk(*command, name)


def unknown_words(words: list[str]) -> Iterator[str]:
    """The subcommands and flags in the arguments of `starling` that the program does not have."""
    command: tuple[str, ...] = ()
    previous = ""
    for word in words:
        if word == "--":  # the rest is the command line of another program
            return
        known = help_of(*command)
        if word in known.subcommands():
            command += (word,)
        elif re.match(r"--?[a-z]", word):
            if word.split("=")[0] not in known.flags():
                yield word
        elif known.subcommands() and "Arguments" not in known.lists and not previous.startswith("-"):
            yield word
        previous = word
