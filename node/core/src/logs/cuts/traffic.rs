//! [`Traffic`]: how many plain writes this replica has had lately, and whether offers get in their way.
//!
//! It is only about speed. An offer for each write costs more than a cut for many, and it closes the
//! log at once, so that a write with a smaller stamp that is still on its way has to get a new one.

use crate::clock::instant::Instant;

/// How long writes are counted at a time, in milliseconds.
const PERIOD_MS: u64 = 100;
/// Offers may overtake one write in this many, and a few in any case.
const OVERTAKEN_SHARE: u64 = 20;
const OVERTAKEN_FEW: u64 = 2;
/// If they overtake more, there are none for this long, in milliseconds.
const CONTENDED_MS: u64 = 2_000;
/// Offers are a millisecond further apart for this many writes per second, up to a limit.
const RATE_PER_MS: u64 = 1_500;
const PAUSE_MS_MAX: u64 = 4;

#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    plain: u64,
    overtaken: u64,
}

/// The counts of this replica's writes in the last two periods.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    counts: Counts,
    until: Instant,
    /// Those of the period before.
    before: Counts,
    contended_until: Instant,
}

impl Traffic {
    pub(super) fn note_write(&mut self, now: Instant) {
        self.at(now).plain += 1;
    }

    /// A write has come after an offer had closed its log.
    pub(super) fn note_overtaken(&mut self, now: Instant) {
        self.at(now).overtaken += 1;
        let allowed = self.counts.plain.max(self.before.plain) / OVERTAKEN_SHARE;
        if allowed.max(OVERTAKEN_FEW) < self.counts.overtaken {
            self.contended_until = now.plus_ms(CONTENDED_MS);
        }
    }

    /// Whether plain writes are below the rate `per_second`, and offers seldom overtake them.
    pub(super) fn is_light(&self, now: Instant, per_second: u64) -> bool {
        self.contended_until <= now && self.rate(now) < per_second
    }

    /// How long offers wait for more writes, in milliseconds.
    pub(super) fn pause_ms(&self, now: Instant) -> u64 {
        (self.rate(now) / RATE_PER_MS).min(PAUSE_MS_MAX)
    }

    /// Per second, by the busier of the last two periods.
    fn rate(&self, now: Instant) -> u64 {
        let is_recent = now < self.until.plus_ms(PERIOD_MS);
        if is_recent { self.counts.plain.max(self.before.plain) * 1000 / PERIOD_MS } else { 0 }
    }

    fn at(&mut self, now: Instant) -> &mut Counts {
        if self.until <= now {
            let is_recent = now < self.until.plus_ms(PERIOD_MS);
            let counts = std::mem::take(&mut self.counts);
            self.before = if is_recent { counts } else { Counts::default() };
            self.until = now.plus_ms(PERIOD_MS);
        }
        &mut self.counts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at_ms(ms: u64) -> Instant {
        Instant(ms * 1000)
    }

    #[test]
    fn a_bulk_load_is_forgotten_within_three_periods() {
        let mut traffic = Traffic::default();
        (0..20_000).for_each(|write| traffic.note_write(Instant(write * 50)));
        assert!(!traffic.is_light(at_ms(1000), 3000));
        assert_eq!(traffic.pause_ms(at_ms(1000)), PAUSE_MS_MAX);
        (1000..1300).for_each(|ms| traffic.note_write(at_ms(ms)));
        assert!(traffic.is_light(at_ms(1300), 3000));
        assert_eq!(traffic.pause_ms(at_ms(1300)), 0);
    }

    #[test]
    fn offers_pause_if_they_overtake_many_writes() {
        let is_light = |share: u64| {
            let mut traffic = Traffic::default();
            for ms in 0..1000 {
                traffic.note_write(at_ms(ms));
                if ms % share == 0 {
                    traffic.note_overtaken(at_ms(ms));
                }
            }
            [1000, 1000 + CONTENDED_MS].map(|ms| traffic.is_light(at_ms(ms), 3000))
        };
        assert_eq!(is_light(50), [true, true]);
        assert_eq!(is_light(10), [false, true]);
    }
}
