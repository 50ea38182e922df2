"""The errors, classified by what the caller should do: see G2 in GUARANTEES.md."""

from collections.abc import Sequence
from typing import Literal

from ._encoding import Json, key_text
from ._records import Misfit, Record

Kind = Literal["nothing_happened", "unknown", "change_request", "try_elsewhere"]
REJECTIONS = {
    "NotJson",
    "NotObject",
    "NotNumber",
    "NotArray",
    "Overflow",
    "BelowMinimum",
    "AboveMaximum",
    "TooLarge",
    "ConditionFailed",
}


class Error(Exception):
    """The base class of this package's errors.

    `kind` says what the caller should do, and `code` is the node's error code, if it sent one.
    """

    kind: Kind

    def __init__(self, message: str, code: str | None = None) -> None:
        super().__init__(message)
        self.code = code


class Unavailable(Error):
    """The cluster cannot serve the request now. Nothing happened: try again later."""

    kind = "nothing_happened"


class Unreachable(Error):
    """No node answers, and nothing happened: check the addresses, or try others."""

    kind = "try_elsewhere"


class OutcomeUnknown(Error):
    """The write may have taken effect, or may still do so, but not after a later write of this client.

    Repeat the write with this error's `request_id`, and it is applied only once.
    """

    kind = "unknown"

    def __init__(self, message: str, code: str | None = None, request_id: str = "") -> None:
        super().__init__(message, code)
        self.request_id = request_id


class Refused(Error):
    """The request was refused. Nothing happened, and the same request would be refused again."""

    kind = "change_request"


class StepRefusal(Refused):
    """What `Conflict` and `Rejected` tell about the step that has refused a transaction.

    `step` is its place, from 0, and `step_name` the `name` that the program gave it. `found` is the value of its key:
    None if the key has none, or if the user may not read it. Outside a transaction, all three are None.
    """

    step: int | None = None
    step_name: str | None = None
    found: Record | None = None

    def _read_step(self, problem: Json) -> None:
        self.step = problem.get("step")
        self.step_name = problem.get("name")
        self.found = Record(problem["found"] | {"key": problem["key"]}) if "found" in problem else None


class Conflict(StepRefusal):
    """A condition on `key` does not hold, so nothing was written.

    `newest` and `revision` are the stamp and the revision of the key's newest version, if it has one.
    """

    key: str | None = None
    newest: str | None = None
    revision: int | None = None


class Rejected(StepRefusal):
    """An update cannot be applied to the current value, for example because of `min`, `max` or `if_equal`."""


class SchemaViolation(Refused):
    """A value, or the result of an update, does not fit the keyspace's schema, so nothing was written.

    `field` is a path such as "items[2].sku", or "" for the whole value. `rule` is the keyword of the schema that the
    field violates, such as "minimum" or "required", or "json" if the value is not JSON.
    """

    field: str = ""
    rule: str = ""


class BreakingChange(Refused):
    """The new schema could break a reader or a writer of the keyspace, so it was not set. The message says why."""


class StoredValuesDoNotFit(Refused):
    """The keyspace has values that do not fit the new schema, so it was not set. `misfits` has the first few."""

    misfits: Sequence[Misfit] = ()


class RequestDiffers(Refused):
    """The `request_id` was already used for a different write, so this one has not happened.

    Only a client with `strict_ids` raises this. Others log a warning, and return the result of the first write.
    """


class Gap(Refused):
    """The events of `partition` from offset `first` up to, but excluding, `end` are no longer available.

    To continue without them, start a new stream at `cursor`.
    """

    partition: int
    first: int
    end: int
    cursor: str


class LeaseLost(Refused):
    """The lease has expired or could not be renewed. Another process may hold it by now."""


class BatchError(Error):
    """Some operations of a batch failed. `results` has the result or the error of each operation, in order."""

    results: Sequence[object]


def unknown(cause: Error, request_id: str) -> OutcomeUnknown:
    message = f"the write may have happened: repeat it with request_id={request_id!r}. Its last error: {cause}"
    return OutcomeUnknown(message, cause.code, request_id)


def may_have_happened(problem: Json) -> bool:
    # A 503 or 507 means that nothing happened only if it comes from a node. A proxy's answer has no code.
    status: int = problem["status"]
    return status >= 500 and (status not in (503, 507) or "code" not in problem or bool(problem.get("keys")))


def is_late(problem: Json) -> bool:
    return bool(problem["status"] == 504 or problem.get("code") == "TooLate")


def is_transient(status: int) -> bool:
    return status >= 500 or status in (408, 429)


def of_problem(problem: Json) -> Refused | Unavailable:
    """Returns the error for a single attempt, without regard to whether the attempt may have taken effect."""
    status = problem["status"]
    detail = problem["detail"]
    code = problem.get("code")
    if is_transient(status):
        return Unavailable(detail, code)
    if code in REJECTIONS:
        rejected = Rejected(detail, code)
        rejected._read_step(problem)
        return rejected
    if code == "SchemaViolation":
        violation = SchemaViolation(detail, code)
        violation.field = problem["field"]
        violation.rule = problem["rule"]
        return violation
    if code == "BreakingChange":
        return BreakingChange(detail, code)
    if code == "StoredValuesDoNotFit":
        unfit = StoredValuesDoNotFit(detail, code)
        unfit.misfits = [Misfit.of(it) for it in problem["misfits"]]
        return unfit
    if status != 412:
        return Refused(detail, code)
    conflict = Conflict(detail, code)
    conflict._read_step(problem)
    conflict.key = key_text(problem["key"]) if "key" in problem else None
    conflict.newest = problem.get("newest")
    conflict.revision = problem.get("revision")
    return conflict
