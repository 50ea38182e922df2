//! [`Copies`]: remembers the requests of copied events, in bounded memory.

use std::collections::{BTreeMap, BTreeSet};

use starling_clock::Stamp;

use crate::changes::ChangeLog;
use crate::{Change, Error, ErrorKind, Provenance, RequestId};

/// Copied events remembered.
const COPIES_MAX: usize = 8192;
/// Changes read at a time at a start, newest first, and about how many bytes of them in all.
const RECALL_STEP: u64 = 64;
const RECALL_BYTES_MAX: usize = 64 << 20;

/// The requests of the newest events that arrived as copies. Events are forgotten by their stamps
/// and not by their arrival: a first attempt that a copy of its repetition overtakes is recent, and
/// a disk that catches up gets many old events at once.
#[derive(Clone, Debug, Default)]
pub(super) struct Copies {
    stamps: BTreeSet<(Stamp, RequestId)>,
    known: BTreeMap<RequestId, Stamp>,
}

impl Copies {
    /// Those at the end of the change log, with repetitions: a first attempt may still come.
    /// Changes before a damaged place are left out: who needs that place reports it.
    ///
    /// # Errors
    /// A failed read.
    pub(super) fn recall(changes: &ChangeLog) -> Result<Self, Error> {
        let mut copies = Self::default();
        let reader = changes.reader();
        let (first, end) = (reader.kept().whole_from(), reader.range().1);
        let first = first.max(end.saturating_sub(COPIES_MAX as u64));
        let (mut start, mut bytes) = (end, 0);
        while first < start && bytes < RECALL_BYTES_MAX {
            let stop = start;
            start = stop.saturating_sub(RECALL_STEP).max(first);
            let mut next = start;
            while next < stop {
                let limit = usize::try_from(stop - next).expect("at most a step");
                let read = match reader.read(next, limit, RECALL_BYTES_MAX) {
                    Err(error) if error.kind() == ErrorKind::Damaged => return Ok(copies),
                    read => read?,
                };
                let Some(last) = read.last() else { return Ok(copies) };
                next = last.sequence + 1;
                for Change { event, provenance, .. } in read {
                    bytes += event.data_size();
                    if event.repeated || provenance != Provenance::Write {
                        copies.add(event.request, event.stamp);
                    }
                }
            }
        }
        Ok(copies)
    }

    pub(super) fn add(&mut self, request: RequestId, stamp: Stamp) {
        let is_full = COPIES_MAX <= self.stamps.len();
        let is_old = self.stamps.first().is_some_and(|oldest| stamp < oldest.0);
        if !request.is_named() || is_full && is_old {
            return;
        }
        let before = self.known.get(&request).copied();
        if before.is_some_and(|before| stamp <= before) {
            return;
        }
        if let Some(before) = before {
            self.stamps.remove(&(before, request));
        } else if is_full && let Some((_, oldest)) = self.stamps.pop_first() {
            self.known.remove(&oldest);
        }
        self.known.insert(request, stamp);
        self.stamps.insert((stamp, request));
    }

    pub(super) fn contains(&self, request: RequestId) -> bool {
        self.known.contains_key(&request)
    }
}

#[cfg(test)]
mod tests {
    use starling_clock::{HybridTime, NodeId};

    use super::*;

    #[test]
    fn the_newest_copies_are_remembered_in_bounded_memory() {
        let mut copies = Copies::default();
        let request = |sequence| RequestId { client: 1, sequence };
        let stamp = |ms| Stamp::new(HybridTime::new(ms, 0), NodeId(1));
        let most = COPIES_MAX as u64;
        for ms in (1..=2 * most).rev() {
            copies.add(request(ms), stamp(ms));
        }
        assert!(copies.contains(request(most + 1)) && !copies.contains(request(most)));
        copies.add(request(most + 1), stamp(3 * most));
        copies.add(request(0), stamp(4 * most));
        assert!(copies.contains(request(most + 1)) && !copies.contains(request(most + 2)));
        assert_eq!((copies.known.len(), copies.stamps.len()), (COPIES_MAX, COPIES_MAX));
    }
}
