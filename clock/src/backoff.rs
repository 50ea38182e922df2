//! [`Backoff`]: how long to wait after failures in a row.

use std::time::Duration;

/// A pause that doubles with each failure, up to a limit. Callers count their failures, and add jitter
/// if many callers may fail at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    first_ms: u64,
    longest_ms: u64,
}

impl Backoff {
    /// The pauses grow from `first_ms` to `longest_ms` milliseconds.
    #[must_use]
    pub const fn new(first_ms: u64, longest_ms: u64) -> Self {
        Self { first_ms, longest_ms }
    }

    /// The pause in milliseconds before this retry, counted from 0.
    #[must_use]
    pub fn pause_ms(self, retry: u32) -> u64 {
        self.first_ms.saturating_mul(2_u64.saturating_pow(retry)).min(self.longest_ms)
    }

    /// As [`Self::pause_ms`], as a duration.
    #[must_use]
    pub fn pause(self, retry: u32) -> Duration {
        Duration::from_millis(self.pause_ms(retry))
    }

    /// The longest pause.
    #[must_use]
    pub const fn longest(self) -> Duration {
        Duration::from_millis(self.longest_ms)
    }

    /// The sequence of pauses, for a loop that has no count of its own.
    #[must_use]
    pub const fn pauses(self) -> Pauses {
        Pauses { backoff: self, taken: 0 }
    }
}

/// The pauses of a [`Backoff`], one after the other.
#[derive(Clone, Copy, Debug)]
pub struct Pauses {
    backoff: Backoff,
    taken: u32,
}

impl Pauses {
    /// Returns the next pause.
    pub fn next_pause(&mut self) -> Duration {
        let pause = self.backoff.pause(self.taken);
        self.taken = self.taken.saturating_add(1);
        pause
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_limit() {
        let backoff = Backoff::new(10, 50);
        let mut pauses = backoff.pauses();
        assert_eq!([(); 5].map(|()| pauses.next_pause().as_millis()), [10, 20, 40, 50, 50]);
        assert_eq!(backoff.pause(u32::MAX), backoff.longest());
    }
}
