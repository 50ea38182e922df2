//! [`LastWrites`]: the traces of the newest changes. A lookup needs them while the change log has
//! not published those changes, and again once it has dropped them.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

use super::trace::Trace;
use crate::RequestId;

/// They take 2 MiB, and about 4 MiB more if the change log has dropped them all.
const WRITES_MAX: usize = 1 << 15;

/// The last [`WRITES_MAX`] changes since the start, and all that are not published.
#[derive(Debug, Default)]
pub(super) struct LastWrites {
    /// Oldest first.
    traces: VecDeque<Trace>,
    /// Those at the front of `traces` that the change log has dropped.
    dropped: BTreeMap<(RequestId, u64), Trace>,
}

impl LastWrites {
    pub(super) fn push(&mut self, trace: Trace) {
        self.traces.push_back(trace);
    }

    /// Forgets the oldest traces. The changes before `end` are published.
    pub(super) fn trim(&mut self, end: u64) {
        while WRITES_MAX < self.traces.len() && self.traces[0].change < end {
            self.dropped.remove(&self.traces[0].order());
            self.traces.pop_front();
        }
    }

    /// The change log has dropped the changes before `end`.
    pub(super) fn note_dropped(&mut self, end: u64) {
        let kept = self.traces.range(self.dropped.len()..);
        for trace in kept.take_while(|trace| trace.change < end) {
            self.dropped.insert(trace.order(), *trace);
        }
    }

    pub(super) fn get(&self, change: u64) -> Option<Trace> {
        let at = self.traces.binary_search_by_key(&change, |trace| trace.change).ok()?;
        Some(self.traces[at])
    }

    /// What these requests wrote in changes that the change log has dropped.
    pub(super) fn dropped(&self, requests: &RangeInclusive<RequestId>) -> Vec<Trace> {
        let found = self.dropped.range((*requests.start(), 0)..=(*requests.end(), u64::MAX));
        found.map(|(_, trace)| *trace).collect()
    }
}

#[cfg(test)]
mod tests {
    use starling_clock::Stamp;

    use super::super::trace::Target;
    use super::*;
    use crate::KeyspaceId;

    fn trace(change: u64) -> Trace {
        let request = RequestId { client: 1, sequence: change };
        let target = Target::Key { hash: 7 };
        Trace { request, stamp: Stamp::ZERO, keyspace: KeyspaceId(1), change, target }
    }

    #[test]
    fn the_oldest_writes_are_forgotten() {
        let mut last = LastWrites::default();
        let end = WRITES_MAX as u64 + 10;
        for at in 0..end {
            last.push(trace(at));
            last.trim(at);
            last.note_dropped(at);
        }
        let is_found = |it: &Trace| last.dropped(&(it.request..=it.request)) == [*it];
        assert!((0..end).map(trace).filter(is_found).eq((10..end - 1).map(trace)));
    }

    #[test]
    fn no_unpublished_write_is_forgotten() {
        let mut last = LastWrites::default();
        for at in 0..WRITES_MAX as u64 + 10 {
            last.push(trace(at));
        }
        last.trim(5);
        assert_eq!((last.get(4), last.get(5)), (None, Some(trace(5))));
    }
}
