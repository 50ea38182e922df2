"""Keeps other jobs away from a job that has to run alone. The runners of one `serve` share a gate."""

import threading

from ._claims import Claim


class Gate:
    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.requests = 0
        self.running: set[Claim] = set()
        # The job that runs alone, or waits to.
        self.reserved_for: Claim | None = None

    def begin_request(self) -> bool:
        """Returns whether a runner may ask for jobs. If so, it calls `end_request` once it has admitted them."""
        with self.lock:
            if self.reserved_for:
                return False
            self.requests += 1
            return True

    def end_request(self) -> None:
        with self.lock:
            self.requests -= 1

    def admit(self, claim: Claim) -> None:
        with self.lock:
            self.running.add(claim)

    def reserve(self, claim: Claim) -> bool:
        """Stops new requests for jobs until this job leaves. Returns False if another job has done so first."""
        with self.lock:
            if self.reserved_for:
                return False
            self.reserved_for = claim
            return True

    def is_clear(self) -> bool:
        """Whether no job is running, and no request can still bring one."""
        with self.lock:
            return not self.requests and not self.running

    def leave(self, claim: Claim) -> None:
        with self.lock:
            self.running.discard(claim)
            if self.reserved_for is claim:
                self.reserved_for = None

    def claims(self) -> list[Claim]:
        with self.lock:
            return list(self.running | ({self.reserved_for} if self.reserved_for else set()))
