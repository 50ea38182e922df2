//! [`Latency`]: whether writes take much longer than they do while no data moves.
//!
//! It compares the means of squares, which a few slow writes raise as they do a high percentile.

use crate::clock::instant::Instant;

/// The length of a window, in milliseconds.
const WINDOW_MS: u64 = 250;
/// A window with fewer writes says nothing.
const WRITES_MIN: u64 = 5;
/// The usual latency follows about this many windows.
const USUAL_WINDOWS: u128 = 32;

/// The recent and the usual latency of writes.
#[derive(Debug, Default)]
pub(crate) struct Latency {
    /// The writes of the open window, the sum of their squared microseconds, and its end.
    writes: u64,
    squares: u128,
    until: Instant,
    usual: Option<u128>,
    /// The last window took twice as long as usual.
    was_slow: bool,
}

impl Latency {
    /// A write that came at `arrived` is answered `now`. `is_usual`: no data moves.
    pub(super) fn note(&mut self, arrived: Instant, now: Instant, is_usual: bool) {
        let us = u128::from(now.0.saturating_sub(arrived.0));
        (self.writes, self.squares) = (self.writes + 1, self.squares + us * us);
        if now < self.until || self.writes < WRITES_MIN {
            return;
        }
        let mean = self.squares / u128::from(self.writes);
        self.was_slow = self.usual.is_some_and(|usual| 4 * usual < mean);
        if is_usual {
            // One stall must not pass for usual.
            let follow =
                |usual| (usual * (USUAL_WINDOWS - 1) + mean.min(4 * usual + 64)) / USUAL_WINDOWS;
            self.usual = Some(self.usual.map_or(mean, follow));
        }
        (self.writes, self.squares, self.until) = (0, 0, now.plus_ms(WINDOW_MS));
    }

    /// Whether recent writes took more than twice as long as usual.
    pub(crate) fn is_strained(&self, now: Instant) -> bool {
        self.was_slow && now < self.until.plus_ms(WINDOW_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_writes_that_are_twice_as_slow_as_usual_are_a_strain() {
        let (mut latency, mut now) = (Latency::default(), Instant(0));
        let mut second = |ms, is_usual| {
            for _ in 0..100 {
                now = now.plus_ms(10);
                latency.note(now, now.plus_ms(ms), is_usual);
            }
            (latency.is_strained(now), latency.is_strained(now.plus_ms(1000)))
        };
        assert_eq!(second(2, true), (false, false));
        assert_eq!(second(3, false), (false, false));
        assert_eq!(second(5, false), (true, false));
        assert_eq!(second(5, false), (true, false), "a move does not change what is usual");
        assert_eq!(second(2, false), (false, false));
    }
}
