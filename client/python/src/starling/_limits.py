"""Gives each attempt of a change a limit in cluster time, after which the attempt cannot take effect.

A later attempt, and a later call, is ordered after the limits of all open attempts. So an attempt that the client has
abandoned cannot undo what follows it. docs/http.md describes the headers.
"""

import math

from ._call import Call
from ._errors import Unavailable
from ._runtime import SHARED

# All times are in seconds, except that the cluster time is in milliseconds.
WINDOW = 0.4
SLOW_WINDOW = 2
# How long an attempt waits for a silent node. For a slow request that is longer than a node's own timeout.
SILENCE = 0.75
SLOW_SILENCE = 6
# The slowest rate at which a node is expected to store a body, in bytes per second.
PACE = 1 << 20
# The window of a quick attempt is at least this many times the average duration of an answer.
MARGIN = 4
# The next attempt may have to wait out a window, so a long outage must not stretch the windows without end.
STRETCH_MAX = 16
ESTIMATE_AGE_MAX = 60


class Limits:
    def __init__(self) -> None:
        # The cluster time minus the monotonic time. The wall clock of this machine may be wrong.
        self.offset = 0.0
        self.learned_at = -math.inf
        self.average = 0.0
        # For each scope, the greatest limit of the attempts that ended calls have left open.
        self.barriers: dict[str, int] = {}

    def learn(self, cluster_time: int, now: float) -> None:
        self.offset = cluster_time - 1000 * now
        self.learned_at = now

    def measure(self, call: Call, duration: float) -> None:
        self.average += (max(0, duration - call.extra - len(call.body) / PACE) - self.average) / 5

    def stretch(self, call: Call) -> float:
        return min(STRETCH_MAX, call.patience * max(1, MARGIN * self.average / WINDOW))

    def allow(self, call: Call, quick: float, slow: float) -> float:
        """Returns one of two times, as the kind of the call, its size and its timeouts so far require."""
        if call.answer == "slow":
            return slow * call.patience
        return quick * self.stretch(call) + (call.extra + len(call.body) / PACE) * min(STRETCH_MAX, call.patience)

    def impose(self, call: Call, headers: dict[str, str], now: float, deadline: float) -> float:
        """Adds the limit of an attempt to its headers. Returns how long the node will wait for earlier limits."""
        estimate = self.offset + 1000 * now
        after = max(call.after, self.barriers.get(call.scope or "", 0))
        start = max(estimate, after)
        call.until = int(min(start + 1000 * self.allow(call, WINDOW, SLOW_WINDOW), self.offset + 1000 * deadline))
        if call.until <= after:
            raise Unavailable("the timeout is too short to wait out an earlier attempt that got no answer", "NoAnswer")
        headers["starling-until"] = str(call.until)
        if after:
            headers["starling-after"] = str(after)
        if call.request_id is not None:
            headers["starling-attempt"] = str(call.open + call.is_id_chosen)
        return (start - estimate) / 1000

    def end(self, call: Call) -> None:
        """Orders all later changes of the call's scope after its open attempts."""
        if call.after and call.scope:
            with SHARED:
                self.barriers[call.scope] = max(call.after, self.barriers.get(call.scope, 0))
