//! [`Process`]: which of two processes with the same node id stays.
//!
//! That happens when a machine is copied, a unit is started on two hosts, or a snapshot is restored
//! beside the original. The two never connect to each other, as they have one id, but the other
//! members see both. Each member keeps connections to one of them, by these rules:
//!
//! - A process that connects is accepted at once, unless one that takes precedence is connected and
//!   still answers. So a node that was killed and restarted, or has moved, replaces its dead
//!   predecessor.
//! - The process on the disk that the cluster knows as the node's takes precedence, then the one
//!   that started earlier. Members agree on that, so they never reject both.
//! - The other process is told where the first one is, and exits.
//!
//! The same rules apply to a process that seemed dead and comes back: its connections replace those
//! of a later one, which learns at its next dial that it must exit.

use starling_clock::DiskId;

use crate::clock::instant::Instant;

/// Members may disagree on the order of processes that started within this time of each other, in
/// milliseconds, because handshakes take time. Random numbers decide then.
const SAME_START_MS: u64 = 1000;

/// One run of a node, as seen by another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process {
    /// Drawn at each start: a copied data directory has the same node and disk ids.
    pub run: u64,
    /// The id of its data directory.
    pub disk: DiskId,
    /// Start time on the receiver's monotonic clock; negative if the receiver started later.
    started_ms: i64,
}

impl Process {
    /// Creates a process that reports at `now` that it has run for `age_ms`.
    pub fn new(now: Instant, run: u64, disk: DiskId, age_ms: u64) -> Self {
        let ms = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
        Self { run, disk, started_ms: ms(now.0 / 1000).saturating_sub(ms(age_ms)) }
    }

    /// Whether this process stays if both answer. `installed`: the node's disk, as far as the
    /// cluster knows.
    pub fn precedes(&self, other: &Self, installed: Option<DiskId>) -> bool {
        let is_installed = |process: &Self| installed == Some(process.disk);
        if is_installed(self) != is_installed(other) {
            return is_installed(self);
        }
        if self.started_ms.abs_diff(other.started_ms) <= SAME_START_MS {
            return self.run < other.run;
        }
        self.started_ms < other.started_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Instant = Instant(5_000_000);

    fn process(run: u64, disk: u64, age_ms: u64) -> Process {
        Process::new(NOW, run, DiskId(disk), age_ms)
    }

    #[test]
    fn the_earlier_process_stays() {
        let (old, new) = (process(9, 1, 60_000), process(2, 1, 300));
        for installed in [None, Some(DiskId(1)), Some(DiskId(7))] {
            assert!(old.precedes(&new, installed) && !new.precedes(&old, installed));
        }
    }

    #[test]
    fn the_known_disk_counts_more_than_age() {
        let (old, replacement) = (process(9, 1, 60_000), process(2, 5, 300));
        assert!(old.precedes(&replacement, Some(DiskId(1))), "a second start with a new directory");
        assert!(replacement.precedes(&old, Some(DiskId(5))), "the old one was away and is back");
    }

    #[test]
    fn members_agree_on_processes_that_started_together() {
        // The handshakes with different members took different times.
        for (age_ms, other_age_ms) in [(300, 900), (900, 300), (0, 0), (u64::MAX, u64::MAX)] {
            let (one, other) = (process(1, 1, age_ms), process(2, 1, other_age_ms));
            assert!(one.precedes(&other, None) && !other.precedes(&one, None));
        }
    }
}
