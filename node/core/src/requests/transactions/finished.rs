//! [`FinishedStatuses`]: collects the writes that mark the statuses of transactions as finished.
//!
//! A *status* is the record of a transaction's decision. The mark only lets it expire, so no client waits
//! for that write. Writes that leave together share their messages and syncs. If a crash loses some,
//! `cleanup.rs` repeats them later.

use starling_clock::HybridTime;
use starling_wire::Request;

use crate::base::types::Instant;

/// The longest time for which a write is held back, in milliseconds.
const HOLD_MS_MAX: u64 = 100;
/// The most writes that are held back. Once sent, they count as requests in flight.
const HELD_MAX: usize = 32;

/// A write of a status, and the time after which it must be stamped.
pub(super) type StatusWrite = (Request, HybridTime);

/// The writes that are held back.
#[derive(Debug, Default)]
pub(super) struct FinishedStatuses {
    held: Vec<StatusWrite>,
    due_at: Option<Instant>,
}

impl FinishedStatuses {
    pub(super) fn hold(&mut self, now: Instant, write: StatusWrite) {
        self.held.push(write);
        let due_at = self.due_at.get_or_insert(now.plus_ms(HOLD_MS_MAX));
        if HELD_MAX <= self.held.len() {
            *due_at = now;
        }
    }

    /// When the writes are due, if there are any.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.due_at
    }

    /// Takes all writes, to send them.
    pub(super) fn take(&mut self) -> Vec<StatusWrite> {
        std::mem::take(self).held
    }
}
