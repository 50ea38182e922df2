//! [`Rounds`]: decides when this node begins its next offers.
//!
//! The offers that begin together form a *round*. They share one message for each peer, and their
//! writes and syncs at each replica, however many logs they concern. So a node with many ordered writes
//! begins a round only when the last one has ended. A node with few offers each write at once.
//!
//! Rounds affect only speed.

use std::collections::BTreeSet;

use starling_storage::LogId;

use crate::clock::instant::Instant;

/// A node is busy while this many ordered writes wait for their verdicts. A single client that runs
/// transactions on two keys stays below that.
const BUSY_WRITES: usize = 4;
/// The longest time for which a round holds up the next one, in milliseconds. So a log whose replicas
/// are slow or far away delays the other logs only briefly.
const HOLD_MS_MAX: u64 = 5;

/// The state of the latest round.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    /// The logs whose offers have not ended.
    running: BTreeSet<LogId>,
    began_at: Instant,
    /// The least time until the next round, in milliseconds.
    pause_ms: u64,
}

impl Rounds {
    /// When the next round may begin, while `queued` ordered writes wait for their verdicts.
    pub(super) fn next_at(&self, queued: usize) -> Instant {
        let is_held_up = BUSY_WRITES <= queued && !self.running.is_empty();
        let hold_ms = if is_held_up { HOLD_MS_MAX } else { 0 };
        self.began_at.plus_ms(self.pause_ms.max(hold_ms))
    }

    /// A round begins with offers for these logs. The next one begins after `pause_ms` at the earliest.
    pub(super) fn begin(&mut self, now: Instant, logs: BTreeSet<LogId>, pause_ms: u64) {
        *self = Self { running: logs, began_at: now, pause_ms };
    }

    /// This node has no attempt for the log any more.
    pub(super) fn note_ended(&mut self, log: LogId) {
        self.running.remove(&log);
    }
}
