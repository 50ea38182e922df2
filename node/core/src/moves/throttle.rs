//! [`Throttle`]: how fast a learner copies. It keeps to the operator's limit, and below that halves
//! its rate while writes are slow anywhere in the cluster (*strain*). The first ring change after a
//! node's start begins slowly, as TCP does.

use crate::clock::instant::Instant;
use crate::runtime::kernel::Kernel;

/// How often the rate is measured and adapted, in milliseconds.
const WINDOW_MS: u64 = 250;
/// Strain does not lower the rate below a floor, so that a ring change still finishes. The floor
/// begins at this many bytes per second.
const RATE_MIN: u64 = 2 << 20;
/// The floor rises to what the ring change has copied, divided by this many seconds. At [`RATE_MIN`], a
/// node with a terabyte would lack a replica for six days.
const FLOOR_SECONDS: u64 = 60;
/// The floor of the rate stops rising at this many bytes per second.
const FLOOR_MAX: u64 = 32 << 20;

/// The operator's limit, in bytes per second.
pub(super) fn limit(kernel: &Kernel) -> Option<u64> {
    kernel.cluster.ring().and_then(|ring| ring.throttle.1)
}

/// A learner's rate limiter.
#[derive(Debug, Default)]
pub(super) struct Throttle {
    /// When the bytes copied so far are paid off.
    paid_at: Instant,
    /// The rate that the slow start or strain has led to.
    ceiling: Option<u64>,
    /// Until the first strain, the ceiling doubles with each window.
    is_starting: bool,
    pub(super) is_strained: bool,
    /// The bytes of the open window, and its beginning.
    bytes: u64,
    since: Instant,
    /// Bytes per second, over the last few windows.
    measured: u64,
    /// The bytes copied for the current ring change.
    copied: u64,
}

impl Throttle {
    pub(super) fn new() -> Self {
        Self { ceiling: Some(2 * RATE_MIN), is_starting: true, ..Self::default() }
    }

    /// When more may be asked for; `None` while copying is paused.
    pub(super) fn opens_at(&self, limit: Option<u64>) -> Option<Instant> {
        (limit != Some(0)).then_some(self.paid_at)
    }

    /// Counts what has arrived.
    pub(super) fn charge(&mut self, now: Instant, limit: Option<u64>, bytes: u64) {
        self.bytes += bytes;
        self.copied += bytes;
        if let Some(rate) = limit.into_iter().chain(self.ceiling).min().filter(|rate| *rate > 0) {
            // Time in which nothing was copied buys no burst, but a page's round trip counts.
            let from = self.paid_at.0.max(now.0.saturating_sub(WINDOW_MS * 1000 / 10));
            self.paid_at = Instant(from.saturating_add(bytes.saturating_mul(1_000_000) / rate));
        }
    }

    /// The operator has set another limit, to which old debts do not apply.
    pub(super) fn forgive(&mut self) {
        self.paid_at = Instant::default();
    }

    /// Nothing is left to copy, so the next change begins at the lowest floor.
    pub(super) fn end_change(&mut self) {
        self.copied = 0;
    }

    /// Bytes per second, recently.
    pub(super) fn rate(&self) -> u64 {
        self.measured
    }

    /// Time has passed.
    pub(super) fn tick(&mut self, now: Instant) {
        let passed_ms = now.since_ms(self.since);
        if passed_ms < WINDOW_MS {
            return;
        }
        let rate = std::mem::take(&mut self.bytes) * 1000 / passed_ms;
        (self.measured, self.since) = ((3 * self.measured + rate) / 4, now);
        self.is_starting &= !self.is_strained;
        self.ceiling = if self.is_strained {
            let floor = (self.copied / FLOOR_SECONDS).clamp(RATE_MIN, FLOOR_MAX);
            Some((self.ceiling.unwrap_or(rate) / 2).max(floor))
        } else if rate == 0 {
            // A pause says nothing about the rate that writes can bear.
            self.ceiling
        } else if self.is_starting {
            self.ceiling.map(|it| 2 * it).filter(|it| *it <= 16 * rate.max(RATE_MIN))
        } else {
            // A ceiling that is far above the actual rate is dropped.
            self.ceiling.map(|it| it + it / 8).filter(|it| *it < 4 * self.measured.max(RATE_MIN))
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Copies pages of 256 KiB, each in a millisecond, for this long. Returns MiB per second.
    fn copy(throttle: &mut Throttle, now: &mut Instant, limit: Option<u64>, seconds: u64) -> u64 {
        let mut bytes = 0;
        for _ in 0..seconds * 1000 {
            *now = now.plus_ms(1);
            throttle.tick(*now);
            if throttle.opens_at(limit).is_some_and(|at| at <= *now) {
                throttle.charge(*now, limit, 256 << 10);
                bytes += 256 << 10;
            }
        }
        (bytes / seconds) >> 20
    }

    #[test]
    fn it_starts_slowly_however_long_it_has_waited() {
        let (throttle, now) = (&mut Throttle::new(), &mut Instant(0));
        copy(throttle, now, Some(0), 10);
        assert_eq!(copy(throttle, now, None, 1), 15);
        copy(throttle, now, None, 1);
        assert_eq!(copy(throttle, now, None, 1), 250);
    }

    #[test]
    fn it_keeps_to_the_limit_and_yields_to_writes() {
        let (throttle, now) = (&mut Throttle::default(), &mut Instant(0));
        assert_eq!(copy(throttle, now, Some(0), 1), 0);
        assert_eq!(copy(throttle, now, Some(20 << 20), 10), 20);
        throttle.is_strained = true;
        copy(throttle, now, None, 2);
        // What was copied so far would raise the floor.
        throttle.end_change();
        assert_eq!(copy(throttle, now, None, 10), RATE_MIN >> 20);
        throttle.is_strained = false;
        copy(throttle, now, None, 15);
        assert_eq!(copy(throttle, now, None, 2), 250);
    }

    #[test]
    fn a_large_change_ends_although_writes_stay_slow() {
        let (throttle, now) = (&mut Throttle::new(), &mut Instant(0));
        throttle.is_strained = true;
        assert_eq!(copy(throttle, now, None, 50), 2);
        copy(throttle, now, None, 190);
        assert_eq!(copy(throttle, now, None, 10), 32);
        assert_eq!(copy(throttle, now, Some(5 << 20), 10), 5);
    }
}
