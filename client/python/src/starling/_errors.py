"""Errors, by what the caller should do: see G2 in GUARANTEES.md."""

from collections.abc import Sequence
from typing import Literal

from ._encoding import Json, key_text

Kind = Literal["nothing_happened", "unknown", "change_request", "try_elsewhere"]
REJECTIONS = {"NotJson", "NotObject", "NotNumber", "Overflow", "BelowMinimum", "AboveMaximum", "TooLarge"}


class Error(Exception):
    """`kind` says what to do, and `code` names the node's reason, if it gave one."""

    kind: Kind

    def __init__(self, message: str, code: str | None = None) -> None:
        super().__init__(message)
        self.code = code


class Unavailable(Error):
    """Nothing happened: try again later."""

    kind = "nothing_happened"


class Unreachable(Error):
    """No node answers, and nothing happened: check the addresses, or try others."""

    kind = "try_elsewhere"


class OutcomeUnknown(Error):
    """The write may have happened, or may yet. Repeat it with this `request_id`, and it happens once."""

    kind = "unknown"

    def __init__(self, message: str, code: str | None = None, request_id: str = "") -> None:
        super().__init__(message, code)
        self.request_id = request_id


class Refused(Error):
    """Nothing happened, and the same request would be refused again."""

    kind = "change_request"


class Conflict(Refused):
    """A condition on `key` does not hold. `newest` and `revision` are those of its newest version, if it has one."""

    key: str | None = None
    newest: str | None = None
    revision: int | None = None


class Rejected(Refused):
    """An update does not apply to the value, for example because it would break a bound."""


class Gap(Refused):
    """The offsets of `partition` from `first` up to `end` are lost. To go on without them, start at `cursor`."""

    partition: int
    first: int
    end: int
    cursor: str


class LeaseLost(Refused):
    """Somebody else may hold the lease by now."""


class BatchError(Error):
    """Some operations of a batch have failed. `results` has the result or the error of each."""

    results: Sequence[object]


def unknown(cause: Error, request_id: str) -> OutcomeUnknown:
    message = f"the write may have happened: repeat it with request_id={request_id!r}. Its last error: {cause}"
    return OutcomeUnknown(message, cause.code, request_id)


def may_have_happened(problem: Json) -> bool:
    # Only a node says with 503 and 507 that nothing happened. A proxy's answer has no code.
    status: int = problem["status"]
    return status >= 500 and (status not in (503, 507) or "code" not in problem)


def of_problem(problem: Json) -> Refused | Unavailable:
    """The error of a single attempt, apart from whether it may have happened."""
    status, detail, code = problem["status"], problem["detail"], problem.get("code")
    if status >= 500 or status in (408, 429):
        return Unavailable(detail, code)
    if status != 412:
        return (Rejected if code in REJECTIONS else Refused)(detail, code)
    conflict = Conflict(detail, code)
    conflict.key = key_text(problem["key"]) if "key" in problem else None
    conflict.newest, conflict.revision = problem.get("newest"), problem.get("revision")
    return conflict


def settle(error: Error, open_request: str | None) -> Error:
    """The error of a whole request. A node looks for earlier attempts before it reports a conflict or a rejection."""
    return error if open_request is None or isinstance(error, Conflict | Rejected) else unknown(error, open_request)
