"""Measures how long this process was too busy to wake a background task on time."""

from time import monotonic

from ._runtime import AsyncFlag, ThreadFlag


class Stalls:
    """A blocked event loop, or a call that keeps the interpreter lock, shows as a wait that ends late."""

    def __init__(self, first_wait: float) -> None:
        # The total before the current wait, and when that wait should end. Other threads read both in one step.
        # The first wait begins now, because the task may not even start on time.
        self.state = (0.0, monotonic() + first_wait)

    def total(self) -> float:
        """Returns the seconds of all stalls so far, including one that has just ended."""
        past, wake_at = self.state
        return past + max(0, monotonic() - wake_at)

    async def wait(self, flag: AsyncFlag | ThreadFlag, seconds: float) -> bool:
        """Waits for the flag for up to `seconds`, and returns whether it is set."""
        self.state = (self.total(), monotonic() + max(0, seconds))
        return await flag.within(seconds)
