//! [`Ages`]: lets the next attempt of a waiting transaction keep its place in the queues for locks.
//!
//! Locks go to the oldest transaction. An attempt may wait only until its client's limit, so without
//! this, a transaction would become the youngest with each attempt, and might never get its turn.

use std::collections::{BTreeMap, VecDeque};

use starling_storage::RequestId;

/// How many transactions are remembered.
const TRANSACTIONS_MAX: usize = 16_384;
/// After this many milliseconds, a request under the same id counts as a new transaction.
const AGE_MS_MAX: u64 = 60_000;

/// When the first attempts of recent transactions began, by the ids of their statuses.
#[derive(Debug, Default)]
pub(super) struct Ages {
    began_ms: BTreeMap<RequestId, u64>,
    oldest_first: VecDeque<RequestId>,
}

impl Ages {
    /// Notes that a transaction has waited since `began_ms`.
    pub(super) fn keep(&mut self, status: RequestId, began_ms: u64) {
        if self.began_ms.insert(status, began_ms).is_none() {
            self.oldest_first.push_back(status);
        }
        if TRANSACTIONS_MAX < self.oldest_first.len()
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.began_ms.remove(&oldest);
        }
    }

    /// When the transaction began whose attempt arrives now.
    pub(super) fn began_ms(&self, status: RequestId, now_ms: u64) -> u64 {
        let kept = self.began_ms.get(&status).filter(|ms| now_ms.saturating_sub(**ms) < AGE_MS_MAX);
        kept.map_or(now_ms, |ms| now_ms.min(*ms))
    }
}
