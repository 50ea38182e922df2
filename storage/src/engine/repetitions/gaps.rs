//! [`Gaps`]: the ranges of requests that searches have found missing from one sorted file.
//!
//! A client numbers its requests in order. So all its new requests fall into the same gap of an old
//! file, and only the first of its retries has to search that file.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::RequestId;

/// The most gaps that are remembered for a file. They take about 100 KiB.
const GAPS_MAX: usize = 1024;

/// Two neighbouring requests of a file. `None` stands for the start or the end of the file.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Gap {
    after: Option<RequestId>,
    before: Option<RequestId>,
}

impl Gap {
    /// Narrows the gap around `missing`, because the file has the request `seen`.
    pub(super) fn narrow(&mut self, seen: RequestId, missing: &RangeInclusive<RequestId>) {
        if seen < *missing.start() {
            self.after = self.after.max(Some(seen));
        } else if self.before.is_none_or(|before| seen < before) {
            self.before = Some(seen);
        }
    }
}

/// The end of each known gap, by its start. They need a lock because a lookup adds to them.
#[derive(Debug, Default)]
pub(super) struct Gaps(Mutex<BTreeMap<Option<RequestId>, Option<RequestId>>>);

impl Gaps {
    /// Whether the file is known to have none of these requests.
    pub(super) fn cover(&self, requests: &RangeInclusive<RequestId>) -> bool {
        let gaps = self.lock();
        let nearest = gaps.range(..Some(*requests.start())).next_back();
        nearest.is_some_and(|(_, before)| before.is_none_or(|before| *requests.end() < before))
    }

    pub(super) fn remember(&self, gap: Gap) {
        let mut gaps = self.lock();
        if gaps.len() == GAPS_MAX {
            gaps.clear();
        }
        gaps.insert(gap.after, gap.before);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Option<RequestId>, Option<RequestId>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
