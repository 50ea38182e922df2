"""A request, and what is known about its attempts."""

import os
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Literal

from ._encoding import Json
from ._errors import Conflict, Error, Rejected, unknown


def named(request_id: str | None = None) -> str:
    if request_id == "":
        raise ValueError("request_id is empty")
    return request_id or os.urandom(16).hex()


@dataclass(slots=True)
class Call:
    method: str
    path: str
    query: Mapping[str, object] = field(default_factory=dict)
    body: bytes = b""
    headers: Mapping[str, str | None] = field(default_factory=dict)
    timeout: float | None = None
    # A quick request is abandoned after a short silence. A slow one goes on while its node passes health checks.
    answer: Literal["quick", "slow", "stream"] = "quick"
    # The seconds by which this request is expected to take longer than others of its kind.
    extra: float = 0
    # None for a read. Changes of one scope take effect in the order of their calls.
    scope: str | None = None
    request_id: str | None = None
    # Whether the program chose the id, so that an earlier call may have used it.
    is_id_chosen: bool = False

    # The rest is updated while the call runs. These are the node and the limit of the latest attempt.
    node: str = ""
    until: int | None = None
    # The attempts that may have taken effect or may yet: their number, their greatest limit, and whether each had one.
    open: int = 0
    after: int = 0
    are_limited: bool = True
    # The factor by which timeouts have stretched the times of this call.
    patience: int = 1
    # Whether any node has accepted a connection, and whether the last refusal also holds for the open attempts.
    has_reached: bool = False
    is_refusal_final: bool = False
    # The keys that unfinished attempts of an erasure have erased.
    erased: int = 0
    # The monotonic time before which an address does not want to be asked again.
    not_before: dict[str, float] = field(default_factory=dict)

    def named(self, request_id: str | None = None) -> Call:
        """Makes this a write with the program's id, or else with a new one."""
        self.scope = "data"
        self.request_id = named(request_id)
        self.is_id_chosen = request_id is not None
        return self

    def leave_open(self) -> None:
        """Notes that the latest attempt may have taken effect, or may yet."""
        self.open += 1
        self.after = max(self.after, self.until or 0)
        self.are_limited &= self.until is not None

    def is_final(self, error: Error, problem: Json, knows_limits: bool) -> bool:
        """Whether this refusal shows that no open attempt has taken effect, and that none will.

        Before a node reports a conflict or a rejection of a key's write, it waits out the limits of the earlier
        attempts and looks for their events. A node of release 0.4 only looks.
        """
        if not isinstance(error, Conflict | Rejected):
            return False
        return not knows_limits or (self.answer == "quick" and self.are_limited and "unknown" not in problem)

    def settle(self, error: Error) -> Error:
        """Returns the error that the program gets, if this was the last one."""
        if self.request_id is None or not self.open or self.is_refusal_final:
            return error
        return unknown(error, self.request_id)
