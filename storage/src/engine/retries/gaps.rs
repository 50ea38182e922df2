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

/// An open interval of request ids that a file lacks. `None` stands for the start or the end of the file.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Gap {
    lower: Option<RequestId>,
    upper: Option<RequestId>,
}

impl Gap {
    /// Narrows the gap around `missing`, because the file has the request `seen`. The gap is valid
    /// only if no seen request is inside `missing`.
    pub(super) fn narrow(&mut self, seen: RequestId, missing: &RangeInclusive<RequestId>) {
        if seen < *missing.start() {
            self.lower = self.lower.max(Some(seen));
        } else if self.upper.is_none_or(|upper| seen < upper) {
            self.upper = Some(seen);
        }
    }
}

/// Maps the lower bound of each known gap to its upper bound. A lookup adds to it, so it needs a lock.
#[derive(Debug, Default)]
pub(super) struct Gaps(Mutex<BTreeMap<Option<RequestId>, Option<RequestId>>>);

impl Gaps {
    /// Whether the file is known to have none of these requests.
    pub(super) fn cover(&self, requests: &RangeInclusive<RequestId>) -> bool {
        let gaps = self.lock();
        let nearest = gaps.range(..Some(*requests.start())).next_back();
        nearest.is_some_and(|(_, upper)| upper.is_none_or(|upper| *requests.end() < upper))
    }

    pub(super) fn remember(&self, gap: Gap) {
        let mut gaps = self.lock();
        if gaps.len() == GAPS_MAX {
            // Forgetting a gap costs only one search.
            gaps.clear();
        }
        gaps.insert(gap.lower, gap.upper);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Option<RequestId>, Option<RequestId>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
