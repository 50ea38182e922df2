//! [`Ages`]: remembers when waiting transactions began, so that a retry keeps its place in the
//! queues for locks.
//!
//! Locks go to the oldest transaction. Each attempt waits only until the time limit that its client
//! has set, and the client then retries. If every retry counted as a new transaction, it would be
//! the youngest again, and might starve.

use std::collections::{BTreeMap, VecDeque};

use starling_storage::RequestId;

/// The maximum number of transactions that are remembered.
const TRANSACTIONS_MAX: usize = 16_384;
/// This many milliseconds after a transaction began, a request with the same id counts as a new
/// transaction.
const AGE_MS_MAX: u64 = 60_000;

/// When the first attempts of recent transactions began. A transaction is identified by the id of
/// its status, the record that stores its decision.
#[derive(Debug, Default)]
pub(super) struct Ages {
    began_ms: BTreeMap<RequestId, u64>,
    oldest_first: VecDeque<RequestId>,
}

impl Ages {
    /// Records that a transaction has been waiting since `began_ms`.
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

    /// When the transaction began, for an attempt that arrives now. Returns `now_ms` if no earlier
    /// attempt is remembered.
    pub(super) fn began_ms(&self, status: RequestId, now_ms: u64) -> u64 {
        let kept = self.began_ms.get(&status).filter(|ms| now_ms.saturating_sub(**ms) < AGE_MS_MAX);
        kept.map_or(now_ms, |ms| now_ms.min(*ms))
    }
}
