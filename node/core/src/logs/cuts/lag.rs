//! `Lag`: how long this replica waits for writes in flight before it refuses stamps that old.
//!
//! It is only about speed: too short makes coordinators stamp writes twice, too long lets consumers
//! wait.

use crate::clock::instant::Instant;

/// Bounds, in microseconds.
const RANGE_US: std::ops::RangeInclusive<u64> = 2_000..=1_000_000;
/// How often it is adapted, in milliseconds.
const PERIOD_MS: u64 = 200;
/// One write in this many may be late.
const LATE_SHARE: u64 = 100;
/// It shrinks by a part in this many after a period without late writes, and after further ones by
/// twice as much each, up to half.
const SHRINK_FIRST: u64 = 32;
/// After a pause this long, in milliseconds, it falls to a sixteenth, but not below its first value.
const PAUSE_MS: u64 = 1_000;

/// An adaptive estimate of how long writes take to reach this replica.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Lag {
    us: u64,
    first_us: u64,
    /// Writes since the last period with a late one.
    in_time: u64,
    /// See [`SHRINK_FIRST`].
    shrink: u64,
    /// Writes in this period.
    applied: u64,
    late: u64,
    until: Instant,
    /// In the period before.
    writes_per_second: u64,
}

impl Lag {
    pub(super) fn new(ms: u64) -> Self {
        Self { us: ms * 1000, first_us: ms * 1000, shrink: SHRINK_FIRST, ..Self::default() }
    }

    /// In milliseconds.
    pub(super) fn ms(&self) -> u64 {
        self.us.div_ceil(1000)
    }

    /// The recent rate of writes at this replica.
    pub(super) fn writes_per_second(&self) -> u64 {
        self.writes_per_second
    }

    /// Counts writes that have just arrived, in time and late.
    pub(super) fn note(&mut self, now: Instant, applied: u64, late: u64) {
        self.applied += applied;
        self.late += late;
        if now < self.until {
            return;
        }
        self.in_time = if self.late == 0 { self.in_time + self.applied } else { 0 };
        // A few writes prove nothing.
        let is_long = LATE_SHARE <= self.in_time;
        let us = if self.applied < self.late * LATE_SHARE {
            self.us * 3 / 2
        } else if PAUSE_MS <= now.since_ms(self.until) {
            // What made writes slow is probably over.
            self.us.min(self.first_us.max(self.us / 16))
        } else if is_long {
            // Consumers should not feel a busy moment for long.
            self.us - self.us / self.shrink
        } else {
            self.us - self.us / 100
        };
        self.shrink = if is_long { (self.shrink / 2).max(2) } else { SHRINK_FIRST };
        let (least, most) = RANGE_US.into_inner();
        self.writes_per_second = self.applied * 1000 / (PERIOD_MS + now.since_ms(self.until));
        (self.us, self.applied, self.late) = (us.clamp(least, most), 0, 0);
        self.until = now.plus_ms(PERIOD_MS);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lag after a minute in which one write in `share` comes late if it is shorter than `ms`.
    fn after_a_minute(ms: u64, share: u64) -> u64 {
        let mut lag = Lag::new(5);
        for at in 0..60_000 {
            let is_late = at % share == 0 && lag.ms() < ms;
            lag.note(Instant(at * 1000), u64::from(!is_late), u64::from(is_late));
        }
        lag.ms()
    }

    #[test]
    fn it_shrinks_quickly_only_after_many_writes_in_time() {
        let after_ten_seconds = |writes| {
            let mut lag = Lag::new(100);
            (0..50).for_each(|period| lag.note(Instant(period * PERIOD_MS * 1000), writes, 0));
            lag.ms()
        };
        assert!(after_ten_seconds(LATE_SHARE) < 20);
        assert!(50 < after_ten_seconds(1));
    }

    #[test]
    fn it_is_short_again_soon_after_an_overload() {
        let overloaded = || Lag { us: *RANGE_US.end(), ..Lag::new(5) };
        let mut lag = overloaded();
        (0..2_500).for_each(|ms| lag.note(Instant(ms * 1000), 1, 0));
        assert!(lag.ms() <= 10, "{lag:?}");
        let mut lag = overloaded();
        (1..=2).for_each(|pause| lag.note(Instant(pause * 2_000_000), 1, 0));
        assert_eq!(lag.ms(), 5);
    }

    #[test]
    fn it_grows_while_writes_come_late_and_shrinks_while_none_do() {
        assert_eq!(after_a_minute(0, 1), 2);
        assert!((50..200).contains(&after_a_minute(100, 10)));
        assert_eq!(after_a_minute(100, 1000), 2, "a few may be late");
        assert_eq!(after_a_minute(u64::MAX, 1), 1000);
    }
}
