//! [`StorageHealth`]: what the recent failures and delays of this node's storage say about it.

use super::stall::{DiskPace, StallWatch};
use crate::clock::instant::Instant;
use crate::local::storage::{StorageAnswer, StorageFailure};

/// The name by which the setting `log.level` selects this module.
const LOG_TARGET: &str = "starling_core::kernel";
/// How long a lack of file descriptors is blamed for failures, in milliseconds.
const OUT_OF_FILES_MS: u64 = 5000;
/// How long a node whose logs found no room leaves ordered writes to others, in milliseconds.
const NO_ROOM_MS: u64 = 3000;

pub(crate) const OUT_OF_FILES: &str = "the node has no file descriptors left: raise its limit (ulimit -n, or LimitNOFILE with systemd), or close connections";

#[derive(Debug, Default)]
pub(crate) struct StorageHealth {
    is_poisoned: bool,
    is_full: bool,
    no_room_until: Instant,
    out_of_files_until: Instant,
    stalls: StallWatch,
}

impl StorageHealth {
    pub(crate) fn note_failure(&mut self, now: Instant, failure: StorageFailure, is_of_log: bool) {
        match failure {
            StorageFailure::Poisoned => self.is_poisoned = true,
            // Other requests may only have filled a queue of hints.
            StorageFailure::Full if is_of_log => self.no_room_until = now.plus_ms(NO_ROOM_MS),
            StorageFailure::OutOfFiles => {
                if !self.is_out_of_files(now) {
                    tracing::error!(target: LOG_TARGET, "{OUT_OF_FILES}");
                }
                self.out_of_files_until = now.plus_ms(OUT_OF_FILES_MS);
            }
            _ => {}
        }
    }

    /// A request has gone to the write lane.
    pub(crate) fn note_request(&mut self, ticket: u64) {
        self.stalls.note_request(ticket);
    }

    pub(crate) fn note_answer(&mut self, ticket: u64) {
        self.stalls.note_answer(ticket);
    }

    /// Checks how long the requests have waited, and logs when a stall begins or ends.
    pub(crate) fn tick(&mut self, round_trip_ms: u64) {
        let was_stalled = self.is_stalled();
        self.stalls.tick(round_trip_ms);
        match (was_stalled, self.is_stalled()) {
            (false, true) => tracing::warn!(
                target: LOG_TARGET,
                "the disk has not answered for a second: this node leaves its duties to the others, if they can take them"
            ),
            (true, false) => tracing::info!(target: LOG_TARGET, "the disk answers in time again"),
            _ => {}
        }
    }

    /// Whether the disk has left a write unanswered for a second, now or within the last few.
    pub(crate) fn is_stalled(&self) -> bool {
        self.pace() == DiskPace::Stalled
    }

    pub(crate) fn pace(&self) -> DiskPace {
        self.stalls.pace()
    }

    /// Storage was asked to store the clock's bound.
    pub(crate) fn note_bound(&mut self, answer: &StorageAnswer) {
        self.is_full = matches!(answer, StorageAnswer::Failed(StorageFailure::Full));
    }

    /// Whether a sync has failed.
    pub(crate) fn is_poisoned(&self) -> bool {
        self.is_poisoned
    }

    /// Whether not even the clock's bound could be stored.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full
    }

    /// Whether the events of a cut probably do not fit. The disk's reserve may let this node stamp and
    /// vote long after that.
    pub(crate) fn lacks_room(&self, now: Instant) -> bool {
        now < self.no_room_until
    }

    /// Whether a lack of file descriptors is the likely cause of what fails.
    pub(crate) fn is_out_of_files(&self, now: Instant) -> bool {
        now < self.out_of_files_until
    }
}
