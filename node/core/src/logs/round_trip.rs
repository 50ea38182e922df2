//! [`RoundTrip`]: how long the quicker replicas take to answer a request about logs.

/// An estimate that falls quickly and rises slowly, so that one slow replica hardly affects it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RoundTrip {
    micros: u64,
}

impl RoundTrip {
    pub(crate) fn note(&mut self, micros: u64) {
        self.micros = if micros < self.micros {
            self.micros.midpoint(micros)
        } else {
            micros.min(self.micros + self.micros / 8 + 1000)
        };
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
        answers_ms.iter().cycle().take(100).for_each(|ms| round_trip.note(ms * 1000));
        round_trip.ms()
    }

    #[test]
    fn it_follows_the_distance_but_not_one_slow_replica() {
        assert_eq!(estimate_ms(&[40]), 40);
        assert!((10..=16).contains(&estimate_ms(&[10, 900])));
    }
}
