//! The only place in the client that reads a clock.
//!
//! Invariants:
//!
//! - It reads monotonic time only. Wall-clock time comes from the nodes, and the client passes it
//!   on.

use std::time::Duration;

use tokio::time::Instant;

const YEAR: Duration = Duration::from_hours(365 * 24);

/// The current time.
#[expect(clippy::disallowed_methods, reason = "this is where the client reads the clock")]
pub(crate) fn now() -> Instant {
    Instant::now()
}

/// The time at which a caller stops waiting.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline(Instant);

impl Deadline {
    /// `timeout` from now, or a year if that is out of range.
    pub(crate) fn after(timeout: Duration) -> Self {
        Self(now() + timeout.min(YEAR))
    }

    /// The deadline as an instant.
    pub(crate) fn at(self) -> Instant {
        self.0
    }

    /// Time left; zero once the deadline has passed.
    pub(crate) fn remaining(self) -> Duration {
        self.0.saturating_duration_since(now())
    }
}

/// The instant from which a client's state machines count their time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin(Instant);

impl Origin {
    pub(crate) fn new() -> Self {
        Self(now())
    }

    /// The current time, for a state machine.
    pub(crate) fn now(self) -> starling_client_core::Instant {
        self.relative(now())
    }

    pub(crate) fn relative(self, at: Instant) -> starling_client_core::Instant {
        starling_client_core::Instant(at.saturating_duration_since(self.0))
    }

    /// A state machine's time for a timer, or a century from the origin if it is beyond that.
    pub(crate) fn absolute(self, at: starling_client_core::Instant) -> Instant {
        self.0 + at.0.min(100 * YEAR)
    }
}
