//! [`Timeline`]: the rates and latencies of the last minutes, so that a chart is full at once.

use std::collections::VecDeque;

use starling_core::Instant;
use starling_wire::{LoadSample, Served};

use super::Kind;

/// The time that a sample covers, in milliseconds.
pub(super) const INTERVAL_MS: u64 = 2000;
/// Five minutes.
const SAMPLES_MAX: usize = 150;
/// A latency keeps this many bits after its highest one, which makes it exact to within 7 %.
const BITS: u32 = 3;
const BUCKETS: usize = (u32::BITS as usize) << BITS;

/// Samples of past intervals, and the counts of the current one.
#[derive(Debug, Default)]
pub(super) struct Timeline {
    samples: VecDeque<LoadSample>,
    /// The number of the interval that is being counted.
    interval: u64,
    /// By [`Kind`].
    latencies: [Latencies; 2],
    errors: u64,
}

impl Timeline {
    /// Counts requests that have ended; `took_us` is `None` if they have failed.
    pub(super) fn count(&mut self, now: Instant, kind: Kind, requests: u64, took_us: Option<u64>) {
        self.advance(now);
        match took_us {
            Some(took_us) => self.latencies[kind as usize].0[bucket(took_us)] += requests,
            None => self.errors += requests,
        }
    }

    /// The intervals that have ended, oldest first.
    pub(super) fn samples(&mut self, now: Instant) -> impl Iterator<Item = LoadSample> {
        self.advance(now);
        self.samples.iter().copied()
    }

    fn advance(&mut self, now: Instant) {
        let interval = now.since_ms(Instant(0)) / INTERVAL_MS;
        // After a long silence, the last sample is pushed out too.
        for _ in (self.interval..interval).take(SAMPLES_MAX + 1) {
            let [reads, writes] = std::mem::take(&mut self.latencies).map(|it| it.served());
            if self.samples.len() == SAMPLES_MAX {
                self.samples.pop_front();
            }
            let errors = std::mem::take(&mut self.errors);
            self.samples.push_back(LoadSample { reads, writes, errors });
        }
        self.interval = self.interval.max(interval);
    }
}

/// Counts by [`bucket`].
#[derive(Debug)]
struct Latencies([u64; BUCKETS]);

impl Default for Latencies {
    fn default() -> Self {
        Self([0; BUCKETS])
    }
}

impl Latencies {
    fn served(&self) -> Served {
        let count: u64 = self.0.iter().sum();
        let percentile = |percent: u64| {
            let (rank, mut below) = ((count * percent).div_ceil(100), 0);
            let reaches = |count: &u64| {
                below += count;
                rank <= below
            };
            self.0.iter().position(reaches).map_or(0, middle)
        };
        Served { count, p50_us: percentile(50), p99_us: percentile(99) }
    }
}

fn bucket(us: u64) -> usize {
    let us = u32::try_from(us).unwrap_or(u32::MAX);
    let shift = us.max(1).ilog2().saturating_sub(BITS);
    ((shift << BITS) + (us >> shift)) as usize
}

/// The latency in the middle of a bucket.
fn middle(bucket: usize) -> u64 {
    let shift = (bucket >> BITS).saturating_sub(1);
    (((bucket - (shift << BITS)) << shift) + (1 << shift) / 2) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_latency_is_kept_to_within_seven_percent() {
        for us in (0..100_000).chain([60_000_000, u32::MAX.into()]) {
            assert!(middle(bucket(us)).abs_diff(us) * 100 <= 7 * us, "{us}");
        }
    }

    #[test]
    fn each_interval_has_a_sample_for_five_minutes() {
        let (mut timeline, at) = (Timeline::default(), |ms| Instant(0).plus_ms(ms));
        timeline.count(at(0), Kind::Write, 98, Some(5));
        timeline.count(at(1), Kind::Write, 2, Some(9));
        timeline.count(at(2), Kind::Read, 3, None);
        assert_eq!(timeline.samples(at(1999)).count(), 0);
        let writes = Served { count: 100, p50_us: 5, p99_us: 9 };
        let (first, idle) =
            (LoadSample { writes, errors: 3, reads: Served::default() }, LoadSample::default());
        assert_eq!(timeline.samples(at(4000)).collect::<Vec<_>>(), [first, idle]);
        timeline.count(at(4000), Kind::Read, 1, Some(5));
        assert_eq!(timeline.samples(at(1 << 40)).collect::<Vec<_>>(), [idle; SAMPLES_MAX]);
    }
}
