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
  exports        the block sets variables: repeat it before each later example
  fails CODE     the example must exit with this code
  output         the block is all that the example before it prints, apart from what VARYING matches
  quotes FILE    do not run it. Each of its lines must be in this program, which other tests run
  skip REASON    do not run it. The commands and flags of `starling` in it must still exist

An example that needs a missing tool is skipped.
"""

import difflib
import re
import shlex
import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from . import commands, pages, sandbox
from .pages import Block, Page
from .results import Outcome, Result, verdict
from .sandbox import CommandError, Sandbox

DIRECTIVES = {
    "prints",
    "until",
    "setup",
    "input",
    "omit",
    "node",
    "cluster",
    "exports",
    "output",
    "fails",
    "quotes",
    "skip",
}
# Their commands build programs, and run for minutes or hours.
NOT_RUN = {"docs/performance.md", "docs/internals/benchmarks.md", "docs/internals/testing.md"}
# By language: the file for an example, and the command that runs it.
RUNNERS = {
    "python": ("example.py", "python3 -u example.py"),
    "js": ("example.mjs", "node example.mjs"),
    "java": ("Example.java", "java Example.java"),
    "toml": ("example.toml", "starling node --print-config --config example.toml"),
}
TOOL_OF_LANGUAGE = {"js": "node", "java": "javac"}
SHELL_TOOLS = re.compile(r"\b(?:curl|gzip|jq|kcat|npm)\b")
# What differs from run to run: stamps, times, process ids, and whether the third node has answered yet.
VARYING = re.compile(r"\d+\.\d+@\d+|\d{4}-\d\d-\d\dT[\d:.]+Z|pid \d+|on [23] replicas|[23] nodes confirmed")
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
        script = box.exports + (box.start_cluster() if block.arguments("cluster") else "") + source_of(block, box)
        if block.arguments("exports"):
            box.exports = script
        return script
    file, command = RUNNERS[block.language]
    (box.folder / file).write_text(source_of(block, box))
    return box.exports + command


def run(block: Block, box: Sandbox) -> None:
    box.start_node()
    for setup in block.arguments("setup"):
        box.run(setup)
    if block.arguments("node"):
        box.stop_node()
    command = box.start(script_of(block, box), "".join(f"{line}\n" for line in block.arguments("input")))
    until = next(iter(block.arguments("until")), None)
    output = command.wait(until, expected_code=int(next(iter(block.arguments("fails")), 0)))
    command.stop()
    for text in block.arguments("prints"):
        if text not in output:
            raise CommandError(f"has not printed {text!r}:\n{output[-2000:]}")
    if block.output is not None:
        compare_output(block.output, output.splitlines())


def compare_output(shown: list[str], printed: list[str]) -> None:
    shown, printed = ([" ".join(VARYING.sub("*", line).split()) for line in lines] for lines in (shown, printed))
    if shown != printed:
        difference = difflib.unified_diff(shown, printed, "page", "program", lineterm="")
        raise CommandError("\n".join(["the output differs from the page:", *difference]))


def is_runnable(block: Block) -> bool:
    if block.arguments("skip") or block.arguments("quotes") or block.lines[:1] == ["[dependencies]"]:
        return False
    return block.language == "sh" or block.language in RUNNERS


def missing_tools(block: Block) -> list[str]:
    shell = block.arguments("setup") + (block.lines if block.language == "sh" else [])
    tools = {*SHELL_TOOLS.findall("\n".join(shell)), TOOL_OF_LANGUAGE.get(block.language, "bash")}
    return sorted(tool for tool in tools if not shutil.which(tool))


def attempt(block: Block, box: Sandbox) -> Result:
    if missing := missing_tools(block):
        return Result(Outcome.SKIPPED, f"{block.place}: skipped: needs {', '.join(missing)}")
    try:
        run(block, box)
    except CommandError as error:
        return Result(Outcome.FAILED, f"{block.place}: {error}")
    return Result(Outcome.PASSED)


def run_page(page: Page) -> list[Result]:
    """Later examples build on the shell examples before them, so they are skipped unless those have passed."""
    results = []
    blocks = filter(is_runnable, page.blocks)
    with sandbox.temporary() as box:
        for block in blocks:
            results.append(attempt(block, box))
            if block.language == "sh" and results[-1].outcome is not Outcome.PASSED:
                reason = f"skipped: builds on {block.place}"
                return results + [Result(Outcome.SKIPPED, f"{later.place}: {reason}") for later in blocks]
    return results


def check_text(page: Page, block: Block) -> Iterator[str]:
    """What can be said of a block without running it."""
    for name, _ in block.directives:
        if name not in DIRECTIVES:
            yield f"{block.place}: there is no directive {name!r}"
    for file in block.arguments("quotes"):
        program = {line.strip() for line in (pages.ROOT / file).read_text().splitlines()}
        yield from (f"{block.place}: {file} lacks {line!r}" for line in block.lines if line.strip() not in program)
    if block.language == "rust" and not block.arguments("skip") and not is_doc_test(page):
        yield f"{block.place}: no crate compiles this page: see the end of client/src/lib.rs"
    if block.language == "sh":
        for arguments in re.findall(r"(?m)^(?:scripts/cluster )?starling ([^|;\n]*)", "\n".join(block.lines)):
            for word in commands.unknown_words(shlex.split(arguments, comments=True)):
                yield f"{block.place}: `starling` does not know {word!r}"


def is_doc_test(page: Page) -> bool:
    pattern = rf'doc = include_str!\(".*/{re.escape(page.name)}"\)'
    return any(re.search(pattern, path.read_text()) for path in pages.source_files(".rs"))


def check(names: list[str]) -> Iterator[Result]:
    """Checks the named pages, or else all: one result for the text of a page's blocks, and one for each that runs."""
    manual = [pages.read(name) for name in names] or [
        page for page in pages.read_all() if page.name == "README.md" or page.name.startswith("docs/")
    ]
    for page in manual:
        if page.blocks:
            yield verdict(problem for block in page.blocks for problem in check_text(page, block))
    with ThreadPoolExecutor(PAGES_AT_ONCE) as pool:
        for results in pool.map(run_page, (page for page in manual if page.name not in NOT_RUN)):
            yield from results
