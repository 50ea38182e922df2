"""A job: one attempt at an event of a queue, and the verdicts on it."""

from datetime import timedelta
from time import monotonic
from types import TracebackType
from typing import Self

from ._claims import Claim, failure
from ._cluster import log
from ._encoding import Json, duration_ms, milliseconds
from ._records import Change


class BaseJob(Change):
    """What the blocking and the asynchronous job share."""

    def __init__(self, fields: Json, claim: Claim) -> None:
        super().__init__(fields)
        self._claim = claim

    @property
    def value(self) -> bytes:
        """The payload."""
        # A value may crash the program outside the job's block. That attempt has to count, or the job would never die.
        self._claim.is_read = True
        return self._value

    @value.setter
    def value(self, value: bytes) -> None:
        self._value = value

    @property
    def cursor(self) -> str:
        """Always empty: a queue keeps its own position."""
        return ""

    @property
    def attempt(self) -> int:
        """The number of this attempt, from 1. The job's `id` is the same in every attempt."""
        return int(self._fields["attempt"])

    @property
    def alone(self) -> bool:
        """Whether the job should run with no other beside it, as `run` does: it may have killed its last worker."""
        return bool(self._fields.get("alone"))

    @property
    def receipt(self) -> str:
        """Names this attempt for verdicts over HTTP and on the command line."""
        return self._claim.receipt

    @property
    def held(self) -> bool:
        """Whether this process still has the job's lease. If not, another worker may have the job, or its key's next.

        It is also false while an outage keeps the lease from being extended, and after a verdict.
        """
        claim = self._claim
        return claim.is_open() and not claim.has_lapsed and monotonic() < claim.until


class AsyncJob(BaseJob):
    """One attempt at an event of a queue. Its lease is extended until it has a verdict, or `job_timeout` has passed.

    The end of an `async with` block acknowledges the job, unless the block has given a verdict itself. If the block
    raises an `Exception`, that is logged, the job is retried later, and the program goes on after the block.
    `KeyboardInterrupt` releases the job. `SystemExit` and a cancellation fail the attempt. Those three are raised.
    """

    async def acknowledge(self) -> None:
        """Marks the job as done, even if its lease has run out. Once this has returned, the job never comes again."""
        await self._end({"verdict": "ack"})

    async def retry(self, error: str = "", *, delay: float | None = None) -> None:
        """Fails this attempt. The job comes again after `delay` seconds, or by default after the queue's backoff.

        After its last attempt, the job becomes a dead letter with this `error`.
        """
        await self._end(failure("retry", error) | {"delay_ms": None if delay is None else milliseconds(delay)})

    async def postpone(self, delay: float | timedelta) -> None:
        """Lets the job come again after `delay` seconds, at most 7 days, without using up an attempt."""
        await self._end({"verdict": "postpone", "delay_ms": max(0, duration_ms(delay))})

    async def give_up(self, error: str = "") -> None:
        """Makes the job a dead letter now."""
        await self._end(failure("give_up", error))

    async def release(self) -> None:
        """Hands the job back. The attempt does not count."""
        await self._end({"verdict": "release"})

    async def extend(self, lease: float | None = None) -> bool:
        """Renews the lease for `lease` seconds, even beyond `job_timeout`. Returns False if the lease is lost."""
        claim = self._claim
        if claim.has_verdict or claim.is_lost or claim.has_lapsed:
            return False
        (is_counted,) = await claim.keeper.verdicts.extend([claim], claim.lease if lease is None else lease)
        claim.limit = max(claim.limit, claim.until)
        return is_counted

    async def __aenter__(self) -> Self:
        self._claim.is_begun = True
        return self

    async def __aexit__(self, _kind: object, error: BaseException | None, _trace: TracebackType | None) -> bool:
        claim = self._claim
        verdicts = claim.keeper.verdicts
        if claim.is_inherited():
            return False
        if isinstance(error, Exception):
            log.warning("attempt %d at job %s of %s failed", self.attempt, claim.receipt, verdicts.path, exc_info=error)
        if error is None:
            # This counts even if the lease is lost.
            if not claim.has_verdict:
                await verdicts.try_end([claim], {"verdict": "ack"})
        elif claim.is_open():
            retry = failure("retry", f"{type(error).__name__}: {error}")
            await verdicts.try_end([claim], {"verdict": "release"} if isinstance(error, KeyboardInterrupt) else retry)
        return isinstance(error, Exception)

    async def _end(self, verdict: Json) -> None:
        await self._claim.keeper.verdicts.end([self._claim], verdict)
