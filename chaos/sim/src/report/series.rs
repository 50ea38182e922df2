//! Throughput, errors and latencies of clients over time.
//!
//! Invariants:
//!
//! - An operation counts at the time at which it began, so that cause and effect line up.
//! - The final reads, which judge the state after the faults, are not load and do not count.
//! - Latencies are exact, and only of successful operations; the others count as errors.
//! - The size does not grow with the run: the finest resolution has at most [`BINS_MAX`] bins.

use serde::Serialize;
use starling_wire::{ErrorCode, ErrorKind};

use crate::history::{Command, History, Operation, Reply};

/// Approximate number of bins at the coarsest, the middle and the finest resolution.
const BINS: [u64; 3] = [300, 1_500, BINS_MAX];
/// Most bins at the finest resolution.
const BINS_MAX: u64 = 6_000;
/// Shorter bins say no more than single operations do.
const BIN_US_MIN: u64 = 1_000;

/// The outcome of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Read,
    Written,
    Refused(ErrorCode),
    Unknown(ErrorCode),
    NoAnswer,
}

/// What the statistics need of an operation.
#[derive(Clone, Copy, Debug)]
struct Sample {
    from_us: u64,
    took_us: u64,
    outcome: Outcome,
}

impl Sample {
    fn of(operation: &Operation) -> Self {
        let outcome = match &operation.reply {
            Reply::None => Outcome::NoAnswer,
            Reply::Error { code, kind: ErrorKind::Unknown } => Outcome::Unknown(*code),
            Reply::Error { code, .. } => Outcome::Refused(*code),
            _ => match operation.command {
                Command::Write { .. }
                | Command::Append { .. }
                | Command::Create { .. }
                | Command::Drop
                | Command::Commit { .. } => Outcome::Written,
                _ => Outcome::Read,
            },
        };
        let from_us = operation.from_us;
        // 0 stands for no latency.
        let took_us = operation.to_us.map_or(0, |to_us| to_us.saturating_sub(from_us).max(1));
        Self { from_us, took_us, outcome }
    }
}

/// The numbers of one bin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Totals {
    pub(super) reads: u64,
    pub(super) writes: u64,
    /// Failed with an error that says that nothing happened.
    pub(super) refused: u64,
    /// Outcome unknown: timeouts and missing answers.
    pub(super) unknown: u64,
    /// Latencies in microseconds: median, 99th percentile and maximum; 0 if nothing succeeded.
    pub(super) latencies_us: [u64; 3],
    /// Errors by name, most frequent first.
    pub(super) errors: Vec<(String, u64)>,
}

impl Totals {
    /// `latencies` is a buffer for reuse.
    fn of(samples: &[Sample], latencies: &mut Vec<u64>) -> Self {
        let mut totals = Self::default();
        let mut errors: Vec<(Option<ErrorCode>, u64)> = Vec::new();
        latencies.clear();
        for sample in samples {
            let error = match sample.outcome {
                Outcome::Read | Outcome::Written => {
                    let is_read = sample.outcome == Outcome::Read;
                    *(if is_read { &mut totals.reads } else { &mut totals.writes }) += 1;
                    latencies.push(sample.took_us);
                    continue;
                }
                Outcome::Refused(code) => {
                    totals.refused += 1;
                    Some(code)
                }
                Outcome::Unknown(code) => {
                    totals.unknown += 1;
                    Some(code)
                }
                Outcome::NoAnswer => {
                    totals.unknown += 1;
                    None
                }
            };
            match errors.iter_mut().find(|(known, _)| *known == error) {
                Some((_, count)) => *count += 1,
                None => errors.push((error, 1)),
            }
        }
        let name = |code: Option<ErrorCode>| {
            code.map_or_else(|| "no answer".to_owned(), |code| format!("{code:?}"))
        };
        totals.errors = errors.into_iter().map(|(code, count)| (name(code), count)).collect();
        totals.errors.sort_by(|(a, many), (b, few)| few.cmp(many).then_with(|| a.cmp(b)));
        totals.latencies_us = [500, 990, 1_000].map(|rank| percentile(latencies, rank));
        totals
    }

    pub(super) fn operations(&self) -> u64 {
        self.reads + self.writes + self.refused + self.unknown
    }
}

/// The smallest latency that `per_mille` of a thousand do not exceed; 0 if there is none.
fn percentile(latencies: &mut [u64], per_mille: usize) -> u64 {
    let rank = (latencies.len() * per_mille).div_ceil(1_000);
    let Some(index) = rank.checked_sub(1) else { return 0 };
    *latencies.select_nth_unstable(index).1
}

/// The numbers of all bins of one length, by index from the start of the run.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Resolution {
    bin_us: u64,
    reads: Vec<u64>,
    writes: Vec<u64>,
    refused: Vec<u64>,
    unknown: Vec<u64>,
    p50: Vec<u64>,
    p99: Vec<u64>,
    worst: Vec<u64>,
    /// Errors by name, with alternating bin indexes and counts.
    errors: Vec<(String, Vec<u64>)>,
}

impl Resolution {
    fn new(bin_us: u64, count: usize) -> Self {
        let zeros = || vec![0; count];
        Self {
            bin_us,
            reads: zeros(),
            writes: zeros(),
            refused: zeros(),
            unknown: zeros(),
            p50: zeros(),
            p99: zeros(),
            worst: zeros(),
            errors: Vec::new(),
        }
    }

    fn set(&mut self, index: usize, totals: Totals) {
        self.reads[index] = totals.reads;
        self.writes[index] = totals.writes;
        self.refused[index] = totals.refused;
        self.unknown[index] = totals.unknown;
        [self.p50[index], self.p99[index], self.worst[index]] = totals.latencies_us;
        for (name, count) in totals.errors {
            let pair = [index as u64, count];
            match self.errors.iter_mut().find(|(known, _)| *known == name) {
                Some((_, pairs)) => pairs.extend(pair),
                None => self.errors.push((name, pair.to_vec())),
            }
        }
    }
}

/// Summarizes the whole run, and each bin at every resolution from `from_us` to `to_us`, coarsest
/// first.
pub(super) fn summarize(history: &History, from_us: u64, to_us: u64) -> (Totals, Vec<Resolution>) {
    let until_us = if history.healing_from_us == 0 { u64::MAX } else { history.healing_from_us };
    let load = history.operations.iter().filter(|operation| operation.from_us < until_us);
    let mut samples: Vec<Sample> = load.map(Sample::of).collect();
    samples.sort_by_key(|sample| sample.from_us);
    let mut latencies = Vec::new();
    let length_us = to_us.saturating_sub(from_us).max(1);
    let mut widths = BINS.map(|bins| round_up(length_us.div_ceil(bins))).to_vec();
    widths.dedup();
    let resolutions = widths.into_iter().map(|bin_us| {
        let index = |sample: &Sample| sample.from_us.saturating_sub(from_us) / bin_us;
        let count = usize::try_from(length_us / bin_us + 1).expect("at most BINS_MAX + 1");
        let mut resolution = Resolution::new(bin_us, count);
        for samples in samples.chunk_by(|a, b| index(a) == index(b)) {
            let index = usize::try_from(index(&samples[0])).unwrap_or(count);
            resolution.set(index.min(count - 1), Totals::of(samples, &mut latencies));
        }
        resolution
    });
    let resolutions = resolutions.collect();
    (Totals::of(&samples, &mut latencies), resolutions)
}

/// Rounds up to 1, 2 or 5 times a power of ten, so that bins match readable axis labels.
fn round_up(us: u64) -> u64 {
    let mut unit = BIN_US_MIN;
    loop {
        for width in [unit, 2 * unit, 5 * unit] {
            if us <= width || u64::MAX / 100 < width {
                return width;
            }
        }
        unit *= 10;
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::operation;
    use super::*;

    fn error(code: ErrorCode) -> Reply {
        Reply::Error { code, kind: code.kind() }
    }

    #[test]
    fn operations_count_where_they_began_and_latencies_are_exact() {
        let mut history = History::default();
        for took_us in 1..=100 {
            history.operations.push(operation(500, Some(500 + took_us), Reply::Value(None)));
        }
        history.operations.push(operation(600, Some(90_000), error(ErrorCode::Timeout)));
        history.operations.push(operation(1_000, Some(1_001), error(ErrorCode::Unavailable)));
        history.operations.push(operation(1_999, None, Reply::None));
        let (totals, resolutions) = summarize(&history, 0, 10_000);
        assert_eq!((totals.reads, totals.writes), (100, 0));
        assert_eq!((totals.refused, totals.unknown), (1, 2));
        assert_eq!(totals.latencies_us, [50, 99, 100]);
        let finest = &resolutions[0];
        assert_eq!((resolutions.len(), finest.bin_us), (1, 1_000), "none is below a millisecond");
        assert_eq!(finest.reads[..3], [100, 0, 0]);
        assert_eq!(finest.unknown[..3], [1, 1, 0]);
        assert_eq!(finest.refused[..3], [0, 1, 0]);
        assert_eq!((finest.p50[0], finest.p99[0], finest.worst[0]), (50, 99, 100));
        assert_eq!(finest.p50[1], 0, "nothing succeeded");
        let no_answer = finest.errors.iter().find(|(name, _)| name == "no answer");
        assert_eq!(no_answer, Some(&("no answer".to_owned(), vec![1, 1])));
    }

    #[test]
    fn reads_after_healing_are_no_load() {
        let mut history = History { healing_from_us: 1_000, ..History::default() };
        for from_us in [999, 1_000, 2_000] {
            history.operations.push(operation(from_us, Some(from_us), Reply::Value(None)));
        }
        assert_eq!(summarize(&history, 0, 3_000).0.reads, 1);
    }

    #[test]
    fn every_resolution_has_all_operations_whatever_the_length() {
        for length_us in [0, 1, 999, 20_000_000, 1_800_000_000, u64::MAX / 2] {
            let mut history = History::default();
            for part in 0..=10 {
                let from_us = length_us / 10 * part;
                history.operations.push(operation(from_us, Some(from_us), Reply::Value(None)));
            }
            let (_, resolutions) = summarize(&history, 0, length_us);
            for resolution in &resolutions {
                assert_eq!(resolution.reads.iter().sum::<u64>(), 11, "{length_us}");
                assert!(resolution.reads.len() as u64 <= BINS_MAX + 1, "{length_us}");
            }
        }
    }
}
