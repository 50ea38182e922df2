"""Reads Markdown files as lines of prose and fenced blocks."""

import os
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
FENCE = re.compile(r"( *)```(.*)")
DIRECTIVE = re.compile(r" *<!-- check-docs: (\S+) ?(.*) -->")


@dataclass
class Block:
    """A fenced block, with the directives in the comments right above it, and the output that the page shows for it."""

    place: str
    language: str
    directives: list[tuple[str, str]]
    lines: list[str] = field(default_factory=list)
    output: list[str] | None = None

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
            if block.arguments("output") and page.blocks:
                page.blocks[-1].output = block.lines
            page.blocks.append(block)
            indent, directives = fence[1], []
        elif directive := DIRECTIVE.fullmatch(line):
            directives.append((directive[1], directive[2]))
        else:
            page.prose[number] = line
            directives = []
    return page


def is_source(folder: Path) -> bool:
    """Whether a folder belongs to the project, and not to a build, a tool or a local cluster."""
    if folder.name == "node_modules" or (folder.name.startswith(".") and folder.name != ".ci"):
        return False
    if folder.parent == ROOT and folder.name.partition("-")[0] == "target":
        return False
    return not any((folder / marker).exists() for marker in ("CACHEDIR.TAG", "pyvenv.cfg"))


def source_files(suffix: str) -> Iterator[Path]:
    for parent, folders, files in os.walk(ROOT):
        folders[:] = [name for name in folders if is_source(Path(parent, name))]
        yield from (Path(parent, name) for name in files if name.endswith(suffix))


def read_all() -> list[Page]:
    return [read(path.relative_to(ROOT).as_posix()) for path in sorted(source_files(".md"))]
