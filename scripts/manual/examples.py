"""Runs the examples of README.md and docs/.

The blocks of a page run in order, in one sandbox, whose node stands in for the default addresses and data directory.
Shell, Python, JavaScript and Java must succeed. TOML must be settings that a node accepts. Rust must be on a page that
a crate includes as a doc test. Comments right above a block, `<!-- check-docs: DIRECTIVE -->`, change how it runs:

  prints TEXT    the output must contain this text
  until TEXT     the example does not end by itself: stop it once it has printed this text
  setup COMMAND  run this first
  input TEXT     a line for standard input
  omit TEXT      leave out the lines that begin with this text
  node stopped   stop the page's node first
  cluster        direct `starling` to three nodes
  skip REASON    do not run it. The commands and flags of `starling` in it must still exist
"""

import re
import shlex
import shutil
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from . import commands, pages, sandbox
from .pages import ROOT, Block, Page
from .sandbox import CommandError, Sandbox

DIRECTIVES = {"prints", "until", "setup", "input", "omit", "node", "cluster", "skip"}
# Their commands build programs, and run for minutes or hours.
NOT_RUN = {"docs/performance.md", "docs/internals/testing.md"}
# By language: the file for an example, and the command that runs it.
RUNNERS = {
    "python": ("example.py", "python3 -u example.py"),
    "js": ("example.mjs", "node example.mjs"),
    "java": ("Example.java", "java Example.java"),
    "toml": ("example.toml", "starling node --print-config --config example.toml"),
}
PAGES_AT_ONCE = 3


def source_of(block: Block, box: Sandbox) -> str:
    """The example, with the addresses and the data directory of the sandbox."""
    omitted = tuple(block.arguments("omit"))
    source = "".join(f"{line}\n" for line in block.lines if not line.startswith(omitted))
    if block.language == "toml":
        return source
    source = source.replace("http://127.0.0.1:7400", f"http://{box.http}").replace("127.0.0.1:9092", box.kafka)
    source = source.replace("/var/lib/starling", "starling-data")
    if re.search(r":(7400|9092)\b", source):
        raise CommandError("names an address outside the sandbox")
    return source.replace("starling node ", f"starling node {sandbox.FREE_PORTS} ")


def script_of(block: Block, box: Sandbox) -> str:
    if block.language == "sh":
        return (box.start_cluster() if block.arguments("cluster") else "") + source_of(block, box)
    file, command = RUNNERS[block.language]
    (box.folder / file).write_text(source_of(block, box))
    return command


def run(block: Block, box: Sandbox) -> None:
    box.start_node()
    for setup in block.arguments("setup"):
        box.run(setup)
    if block.arguments("node"):
        box.stop_node()
    command = box.start(script_of(block, box), "".join(f"{line}\n" for line in block.arguments("input")))
    output = command.wait(until=next(iter(block.arguments("until")), None))
    command.stop()
    for text in block.arguments("prints"):
        if text not in output:
            raise CommandError(f"has not printed {text!r}:\n{output[-2000:]}")


def is_runnable(block: Block) -> bool:
    if block.arguments("skip") or block.lines[:1] == ["[dependencies]"]:
        return False
    tool = {"js": "node", "java": "javac"}.get(block.language)
    if tool and not shutil.which(tool):
        print(f"{block.place}: skipped, because `{tool}` is not installed")
        return False
    return block.language == "sh" or block.language in RUNNERS


def run_page(page: Page) -> list[str]:
    """Stops at the first failure, because later examples build on earlier ones."""
    with sandbox.temporary() as box:
        for block in filter(is_runnable, page.blocks):
            try:
                run(block, box)
            except CommandError as error:
                return [f"{block.place}: {error}"]
    return []


def check_text(page: Page, block: Block) -> Iterator[str]:
    """What can be said of a block without running it."""
    for name, _ in block.directives:
        if name not in DIRECTIVES:
            yield f"{block.place}: there is no directive {name!r}"
    if block.language == "rust" and not block.arguments("skip") and not is_doc_test(page):
        yield f"{block.place}: no crate compiles this page: see the end of client/src/lib.rs"
    if block.language == "sh":
        for arguments in re.findall(r"(?m)^(?:scripts/cluster )?starling ([^|;\n]*)", "\n".join(block.lines)):
            for word in commands.unknown_words(shlex.split(arguments, comments=True)):
                yield f"{block.place}: `starling` does not know {word!r}"


def is_doc_test(page: Page) -> bool:
    pattern = rf'doc = include_str!\(".*/{re.escape(page.name)}"\)'
    return subprocess.run(["git", "grep", "-qE", pattern, "--", "*.rs"], cwd=ROOT, check=False).returncode == 0


def check() -> Iterator[str]:
    manual = [page for page in pages.read_all() if page.name == "README.md" or page.name.startswith("docs/")]
    for page in manual:
        for block in page.blocks:
            yield from check_text(page, block)
    with ThreadPoolExecutor(PAGES_AT_ONCE) as pool:
        for problems in pool.map(run_page, (page for page in manual if page.name not in NOT_RUN)):
            yield from problems
