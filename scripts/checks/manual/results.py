"""The result of one check."""

from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum


class Outcome(Enum):
    PASSED = "passed"
    FAILED = "failed"
    SKIPPED = "skipped"


@dataclass(frozen=True)
class Result:
    """`message` says why the check failed or was skipped."""

    outcome: Outcome
    message: str = ""


def verdict(problems: Iterable[str]) -> Result:
    message = "\n".join(problems)
    return Result(Outcome.FAILED if message else Outcome.PASSED, message)
