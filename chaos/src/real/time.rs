//! [`Clock`]: the true time of a run, and the only one in its history.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Measures time from the start of the run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    started: Instant,
    /// This machine's wall clock at the start, in milliseconds since the Unix epoch.
    pub(super) wall_ms: u64,
}

impl Clock {
    #[expect(clippy::disallowed_methods, reason = "the recorder's clock is the true time")]
    pub(crate) fn start() -> Self {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self { started: Instant::now(), wall_ms: u64::try_from(since.as_millis()).unwrap_or(0) }
    }

    /// Microseconds since the start.
    pub(crate) fn now_us(&self) -> u64 {
        micros(self.started.elapsed())
    }

    /// Milliseconds since the Unix epoch.
    pub(crate) fn now_ms(&self) -> u64 {
        self.wall_ms + self.now_us() / 1000
    }

    /// Sleeps until this many microseconds after the start.
    pub(super) async fn until(&self, at_us: u64) {
        let at = self.started + Duration::from_micros(at_us);
        tokio::time::sleep_until(at.into()).await;
    }
}

/// Converts a duration to microseconds.
pub(super) fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
