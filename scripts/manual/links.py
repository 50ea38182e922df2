"""Checks that relative links lead to a file, and their anchors to a heading."""

import re
from collections import Counter
from collections.abc import Iterator
from urllib.parse import unquote

from . import pages
from .pages import ROOT, Page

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


def check() -> Iterator[str]:
    by_path = {ROOT / page.name: page for page in pages.read_all()}
    linked = set()
    for path, page in by_path.items():
        for number, link in relative_links(page):
            file, _, anchor = unquote(link).partition("#")
            target = (path.parent / file).resolve() if file else path
            if page.name == "README.md":
                linked.add(target)
            if not target.exists() or not target.is_relative_to(ROOT):
                yield f"{page.name}:{number}: {link}: no such file"
            elif anchor and target in by_path and anchor not in anchors(by_path[target]):
                yield f"{page.name}:{number}: {link}: no such heading"
    for path, page in by_path.items():
        if page.name.startswith("docs/") and path not in linked:
            yield f"README.md does not link to {page.name}"
