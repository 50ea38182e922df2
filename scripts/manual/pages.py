"""Reads Markdown files as lines of prose and fenced blocks."""

import re
import subprocess
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
FENCE = re.compile(r"( *)```(.*)")
DIRECTIVE = re.compile(r" *<!-- check-docs: (\S+) ?(.*) -->")


@dataclass
class Block:
    """A fenced block, with the directives in the comments right above it."""

    place: str
    language: str
    directives: list[tuple[str, str]]
    lines: list[str] = field(default_factory=list)

    def arguments(self, directive: str) -> list[str]:
        return [argument for name, argument in self.directives if name == directive]


@dataclass
class Page:
    """A Markdown file. `name` is its path from the root, and `prose` its lines outside blocks, by number."""

    name: str
    prose: dict[int, str] = field(default_factory=dict)
    blocks: list[Block] = field(default_factory=list)


def read(name: str) -> Page:
    page = Page(name)
    directives: list[tuple[str, str]] = []
    block, indent = None, ""
    for number, line in enumerate((ROOT / name).read_text().splitlines(), 1):
        fence = FENCE.fullmatch(line)
        if block and fence:
            block = None
        elif block:
            block.lines.append(line.removeprefix(indent))
        elif fence:
            block = Block(f"{name}:{number}", fence[2].split(",")[0], directives)
            page.blocks.append(block)
            indent, directives = fence[1], []
        elif directive := DIRECTIVE.fullmatch(line):
            directives.append((directive[1], directive[2]))
        else:
            page.prose[number] = line
            directives = []
    return page


def read_all() -> list[Page]:
    """The pages that git tracks or would track."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", "*.md"]
    names = subprocess.check_output(command, cwd=ROOT, text=True).split("\0")
    return [read(name) for name in sorted(set(names)) if (ROOT / name).is_file()]
