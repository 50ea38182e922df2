//! [`SyncTimes`]: how long this process's syncs take, including those that have not ended.
//!
//! The times are only for the operator: nothing in storage depends on them.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::os::uptime;

/// The mean covers the current period of this length, and the one before it.
const PERIOD_S: u64 = 60;

static RECORD: Mutex<Record> = Mutex::new(Record::new());

/// The syncs of files and directories on all disks of this process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SyncTimes {
    /// The duration of all syncs that have ended.
    pub total: Duration,
    /// The mean duration of those that have ended in the last minute or two.
    pub recent_mean: Duration,
    /// How long the oldest unfinished sync has been running.
    pub pending: Duration,
}

impl SyncTimes {
    /// The times as they are now.
    pub fn now() -> Self {
        record().times(uptime())
    }
}

/// Runs a sync, and notes how long it takes.
pub(super) fn timed<T>(sync: impl FnOnce() -> T) -> T {
    let began = uptime();
    record().running.push(began);
    let result = sync();
    record().end(began, uptime());
    result
}

fn record() -> MutexGuard<'static, Record> {
    RECORD.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Debug)]
struct Record {
    /// When each unfinished sync began. A thread has at most one.
    running: Vec<Duration>,
    total: Duration,
    /// The number of the current period.
    period: u64,
    /// The number and the duration of the syncs that ended in the previous and the current period.
    recent: [(u32, Duration); 2],
}

impl Record {
    const fn new() -> Self {
        let recent = [(0, Duration::ZERO); 2];
        Self { running: Vec::new(), total: Duration::ZERO, period: 0, recent }
    }

    fn end(&mut self, began: Duration, now: Duration) {
        if let Some(at) = self.running.iter().position(|other| *other == began) {
            self.running.swap_remove(at);
        }
        self.advance(now);
        let took = now.saturating_sub(began);
        self.total += took;
        self.recent[1].0 += 1;
        self.recent[1].1 += took;
    }

    fn times(&mut self, now: Duration) -> SyncTimes {
        self.advance(now);
        let [previous, current] = self.recent;
        let recent_mean = (previous.1 + current.1) / (previous.0 + current.0).max(1);
        let oldest = self.running.iter().min();
        let pending = oldest.map_or(Duration::ZERO, |began| now.saturating_sub(*began));
        SyncTimes { total: self.total, recent_mean, pending }
    }

    fn advance(&mut self, now: Duration) {
        let period = now.as_secs() / PERIOD_S;
        for _ in 0..period.saturating_sub(self.period).min(2) {
            self.recent = [self.recent[1], (0, Duration::ZERO)];
        }
        self.period = self.period.max(period);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sync_counts_while_it_hangs_and_for_a_while_after_it_has_ended() {
        let seconds = Duration::from_secs;
        let mut record = Record::new();
        record.running.extend([seconds(1), seconds(2)]);
        record.end(seconds(2), seconds(4));
        let times = SyncTimes { total: seconds(2), recent_mean: seconds(2), pending: seconds(9) };
        assert_eq!(record.times(seconds(10)), times);

        record.end(seconds(1), seconds(71));
        let times = SyncTimes { total: seconds(72), recent_mean: seconds(36), pending: seconds(0) };
        assert_eq!(record.times(seconds(72)), times);
        assert_eq!(record.times(seconds(130)).recent_mean, seconds(70));
        assert_eq!(record.times(seconds(190)).recent_mean, Duration::ZERO);
    }
}
