"""Checks that relative links lead to a file, and their anchors to a heading."""

import re
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import unquote

from . import pages
from .pages import ROOT, Page
from .results import Result, verdict

INDEX = "docs/README.md"
LINK = re.compile(r"\]\(([^)\s]+)\)|^\[[^]]+\]: (\S+)")


def anchors(page: Page) -> set[str]:
    """As GitHub derives them from headings: a repeated one gets a number."""
    titles = (line.lstrip("#").strip() for line in page.prose.values() if re.match(r"#+ ", line))
    counts = Counter(re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-") for title in titles)
    return {f"{slug}-{repeat}" if repeat else slug for slug, count in counts.items() for repeat in range(count)}


def relative_links(page: Page) -> Iterator[tuple[int, str]]:
    for number, line in page.prose.items():
        for inline, reference in LINK.findall(re.sub(r"`[^`]*`", "", line)):
            if not re.match(r"[a-z]+:", inline or reference):
                yield number, inline or reference


def resolve(page: Page, link: str) -> tuple[Path, str]:
    """The file and the anchor that a link leads to."""
    path = ROOT / page.name
    file, _, anchor = unquote(link).partition("#")
    return (path.parent / file).resolve() if file else path, anchor


def broken_links(page: Page, by_path: dict[Path, Page]) -> Iterator[str]:
    for number, link in relative_links(page):
        target, anchor = resolve(page, link)
        if not target.exists() or not target.is_relative_to(ROOT):
            yield f"{page.name}:{number}: {link}: no such file"
        elif anchor and target in by_path and anchor not in anchors(by_path[target]):
            yield f"{page.name}:{number}: {link}: no such heading"


def unlisted_pages(by_path: dict[Path, Page]) -> Iterator[str]:
    index = by_path[ROOT / INDEX]
    listed = {resolve(index, link)[0] for _, link in relative_links(index)}
    for path, page in by_path.items():
        if page.name.startswith("docs/") and page is not index and path not in listed:
            yield f"{INDEX} does not link to {page.name}"


def check() -> Iterator[Result]:
    """One result for each page, and one for the index."""
    by_path = {ROOT / page.name: page for page in pages.read_all()}
    for page in by_path.values():
        yield verdict(broken_links(page, by_path))
    yield verdict(unlisted_pages(by_path))
