//! [`Sightings`] records how long this process has seen the events of each log that has an age
//! limit of its own.
//!
//! Retention normally compares stamps with the time that storage is given. After all nodes were off
//! for a night, that time is a night behind the stamps, and stays behind for a week. Sightings keep
//! retention working meanwhile: an event that has been here for longer than the age limit is too
//! old, whatever the clocks say.

use std::collections::{BTreeMap, VecDeque};

use starling_event::LogId;

/// A log keeps about this many sightings, spread over its age limit.
const SIGHTINGS_MAX: u64 = 64;

/// See the module documentation. Times are in milliseconds.
#[derive(Debug, Default)]
pub(super) struct Sightings {
    told_ms: Option<u64>,
    /// A lower bound on the time that has passed in this process.
    elapsed_ms: u64,
    /// For each log, pairs of `elapsed_ms` and the offset that the log had reached by then, oldest
    /// first.
    logs: BTreeMap<LogId, VecDeque<(u64, u64)>>,
}

impl Sightings {
    /// Advances the elapsed time. An advance of more than `step_ms` since the last call may be a
    /// jump of the clock, and is ignored.
    pub(super) fn pass(&mut self, now_ms: u64, step_ms: u64) {
        let before_ms = self.told_ms.replace(now_ms).filter(|ms| *ms > 0).unwrap_or(now_ms);
        self.elapsed_ms +=
            Some(now_ms.saturating_sub(before_ms)).filter(|ms| *ms <= step_ms).unwrap_or(0);
    }

    /// Records that a log now ends at offset `next`. Returns an offset before which all its events
    /// are older than `age_ms`.
    pub(super) fn note(&mut self, log: LogId, next: u64, age_ms: u64) -> u64 {
        let seen = self.logs.entry(log).or_default();
        let now_ms = self.elapsed_ms;
        if seen.back().is_none_or(|&(ms, end)| end < next && age_ms / SIGHTINGS_MAX < now_ms - ms) {
            seen.push_back((now_ms, next));
        }
        let old = seen.partition_point(|(ms, _)| age_ms < now_ms - ms);
        seen.drain(..old).next_back().map_or(0, |(_, end)| end)
    }

    pub(super) fn forget(&mut self, is_gone: impl Fn(LogId) -> bool) {
        self.logs.retain(|log, _| !is_gone(*log));
    }
}
