"""Waits for conditions, each with a bound."""

import time
from collections.abc import Callable

import starling

# In seconds. The shop works beside the steps of a life, so this must outlast a restart of all nodes.
TIMEOUT = 120
POLL = 0.1
# A node says this for a moment after another node has created a keyspace or a queue, or has brought it back.
NOT_YET_KNOWN = {"KeyspaceUnknown", "KeyspaceDropped", "QueueUnknown"}


class Broken(Exception):
    """The cluster broke a promise."""


def is_final(error: starling.Error) -> bool:
    """Whether the error is the cluster's answer to the request, and no sign of an outage."""
    return isinstance(error, starling.Refused) and error.code not in NOT_YET_KNOWN


def insist[T](what: str, request: Callable[[], T]) -> T:
    """Repeats a request through outages, and raises its refusal. A write must be safe to repeat."""
    deadline = time.monotonic() + TIMEOUT
    while True:
        try:
            return request()
        except starling.Error as error:
            if is_final(error):
                raise
            if deadline < time.monotonic():
                raise Broken(f"waited {TIMEOUT} s for {what}: {error}") from error
        time.sleep(POLL)


def eventually(condition: Callable[[], bool]) -> bool:
    """Returns whether the condition has come true in time."""
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        if deadline < time.monotonic():
            return False
        time.sleep(POLL)
    return True
