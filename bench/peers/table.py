"""The results as a Markdown table, with its notes."""

import os
from dataclasses import dataclass

from measure import TITLES, VALUE_BYTES, Result, Settings
from systems.base import Group, System
from systems.starling import Starling

UNEQUAL = """\
- Only Starling encrypts. Its load generator is written in Rust, that of the peers and of Kafka's protocol in Go.
- The clients of etcd, NATS and Valkey talk to the leader. All nodes share one disk.
- The time to a consumer counts from when the put was due, so it includes how late each generator's timer is.
- Bytes are those of one node, once the nodes are at rest. They include space that is allocated in advance, and lack
  what is still in a memtable and all later merges. Both distort the figures of a payload below some hundred MB."""


@dataclass(frozen=True)
class Column:
    system: type[System]
    version: str
    results: dict[Group, Result]

    def figure(self, group: Group, row: int) -> float | None:
        figures = self.results.get(group, Result()).figures
        return figures[row] if figures else None


def number(value: float) -> str:
    """Three significant digits."""
    rounded = float(f"{value:.3g}")
    return f"{rounded:,.0f}" if rounded >= 100 else f"{rounded:#.3g}"


def cell(column: Column, group: Group, row: int, starling: float | None, notes: list[str]) -> str:
    """Adds the notes that it refers to."""
    if group not in column.results:
        return "-"
    figure = column.figure(group, row)
    if figure is None:
        return "failed"
    text = number(figure)
    if starling is not None and figure and column.system is not Starling:
        text += f" (**{number(starling / figure)}**)"
    for remark in filter(None, [column.system.caveats.get(group), *column.results[group].doubts]):
        if (note := f"{column.system.name}: {remark}") not in notes:
            notes.append(note)
        text += f" [{notes.index(note) + 1}]"
    return text


def line(*cells: str) -> str:
    return f"| {' | '.join(cells)} |"


def render(columns: list[Column], settings: Settings) -> str:
    starling = next((column for column in columns if column.system is Starling), None)
    notes: list[str] = []
    lines = [
        line("", *(f"{column.system.name} {column.version}" for column in columns)),
        "|---|" + "---:|" * len(columns),
        line("an acknowledged put is in the", *(column.system.promise for column in columns)),
    ]
    for group in settings.groups:
        for row, title in enumerate(TITLES[group]):
            ours = starling.figure(group, row) if starling else None
            lines.append(line(title, *(cell(column, group, row, ours, notes) for column in columns)))
    method = (
        f"In parentheses: Starling / peer. A dash: the system has no such thing. Three nodes and the load generator "
        f"share {len(os.sched_getaffinity(0))} cores.\n{settings.keys:,} keys with random values of {VALUE_BYTES} "
        f"bytes, or {settings.large_values:,} of 1 MiB. Each load is measured for {settings.seconds} s, after a "
        f"warm-up of at most {settings.warm_up} s."
    )
    numbered = "\n".join(f"{index}. {note}" for index, note in enumerate(notes, 1))
    return "\n\n".join(filter(None, ["\n".join(lines), method, numbered, UNEQUAL]))
