//! [`Sightings`]: since when this process has seen the events of the logs that have an age of their own.
//!
//! After all nodes were off for a night, the time by which ages count is a night behind the stamps, and stays so
//! for a week. An event that has been here for its log's age is too old, whatever the clocks say.

use std::collections::{BTreeMap, VecDeque};

use starling_event::LogId;

/// A log has about this many sightings within its age.
const SIGHTINGS_MAX: u64 = 64;

/// See the module documentation. Times are in milliseconds.
#[derive(Debug, Default)]
pub(super) struct Sightings {
    told_ms: Option<u64>,
    /// The time that has surely passed.
    elapsed_ms: u64,
    /// When each log had reached which offset, oldest first.
    logs: BTreeMap<LogId, VecDeque<(u64, u64)>>,
}

impl Sightings {
    /// More than `step_ms` since the last call may be a jump, and does not count.
    pub(super) fn pass(&mut self, now_ms: u64, step_ms: u64) {
        let before_ms = self.told_ms.replace(now_ms).filter(|ms| 0 < *ms).unwrap_or(now_ms);
        self.elapsed_ms +=
            Some(now_ms.saturating_sub(before_ms)).filter(|ms| *ms <= step_ms).unwrap_or(0);
    }

    /// Notes where a log ends. Returns an offset before which all its events are older than `age_ms`.
    pub(super) fn note(&mut self, log: LogId, next: u64, age_ms: u64) -> u64 {
        let (seen, now_ms) = (self.logs.entry(log).or_default(), self.elapsed_ms);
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
