//! [`RoundTrip`]: how long the quicker replicas take to answer a request about logs.

use crate::clock::instant::Instant;

/// An estimate that falls quickly and rises slowly, so that one slow replica hardly affects it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RoundTrip {
    micros: u64,
    /// When the estimate last rose.
    raised_at: Instant,
}

impl RoundTrip {
    /// Notes that a request from `sent_at` has been answered `now`.
    pub(crate) fn note(&mut self, sent_at: Instant, now: Instant) {
        let micros = now.0 - sent_at.0;
        if micros < self.micros {
            self.micros = self.micros.midpoint(micros);
        } else if self.raised_at <= sent_at {
            // Requests that were in flight together raise the estimate only once. When a fault ends,
            // hundreds of late answers arrive at the same time, and say nothing about the distance.
            self.micros = micros.min(self.micros + self.micros / 8 + 1000);
            self.raised_at = now;
        }
    }

    pub(crate) fn ms(self) -> u64 {
        self.micros / 1000
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn estimate_ms(answers_ms: &[u64]) -> u64 {
        let mut round_trip = RoundTrip::default();
        let mut now = Instant(0);
        for &ms in answers_ms.iter().cycle().take(100) {
            round_trip.note(now, now.plus_ms(ms));
            now = now.plus_ms(ms);
        }
        round_trip.ms()
    }

    #[test]
    fn it_follows_the_distance_but_not_one_slow_replica() {
        assert_eq!(estimate_ms(&[40]), 40);
        assert!((10..=16).contains(&estimate_ms(&[10, 900])));
    }

    #[test]
    fn answers_that_a_fault_has_held_up_count_once() {
        let mut round_trip = RoundTrip::default();
        let healed_at = Instant(0).plus_ms(3_000);
        (0..300).for_each(|ms| round_trip.note(Instant(0).plus_ms(ms), healed_at));
        assert_eq!(round_trip.ms(), 1);
    }
}
