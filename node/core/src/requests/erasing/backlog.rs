//! [`Backlog`]: the erasures that wait for this node's stalled disk.
//!
//! A round waits for every member that still serves reads, because that member could return an
//! erased value. A member with a stalled disk therefore hides the values in memory, and answers at
//! once that it has the erasures but has not stored them. Its peers ask again until the round ends,
//! and the backlog keeps those repetitions from piling up in storage's queue.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_128;

/// The stored batches are forgotten once there are this many batches.
const BATCHES_MAX: usize = 1024;

/// Identifies the erasures of one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BatchId(u128);

impl BatchId {
    pub(super) fn of(encoded: &[u8]) -> Self {
        Self(xxh3_128(encoded))
    }
}

/// For each batch of erasures that arrived during a stall, whether storage has stored it.
#[derive(Debug, Default)]
pub(super) struct Backlog(BTreeMap<BatchId, bool>);

impl Backlog {
    /// Notes a batch. Returns whether it is new, so that storage must be given it.
    pub(super) fn add(&mut self, batch: BatchId) -> bool {
        if self.0.contains_key(&batch) {
            return false;
        }
        if BATCHES_MAX <= self.0.len() {
            self.0.retain(|_, is_stored| !*is_stored);
        }
        self.0.insert(batch, false);
        true
    }

    /// Storage has answered. A batch that it could not store is new when it arrives again.
    pub(super) fn handle_answer(&mut self, batch: BatchId, is_stored: bool) {
        if is_stored {
            self.0.insert(batch, true);
        } else {
            self.0.remove(&batch);
        }
    }

    pub(super) fn is_stored(&self, batch: BatchId) -> bool {
        self.0.get(&batch) == Some(&true)
    }
}
