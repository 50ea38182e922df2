//! Remembers the latest writes beyond the change log. A small one turns over faster than a client retries.

use std::collections::{BTreeMap, VecDeque};

use starling_clock::Stamp;

use crate::RequestId;

/// They take 1.5 MiB, and about 3 MiB more if the change log has dropped them all.
const WRITES_MAX: usize = 1 << 15;

/// One attempt of a request to write a key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    pub(super) request: RequestId,
    /// Hash of the event's keyspace and key.
    pub(super) key_hash: u64,
    pub(super) stamp: Stamp,
}

/// The last [`WRITES_MAX`] writes since the start.
#[derive(Debug, Default)]
pub(super) struct LastWrites {
    /// With the sequences of their changes, oldest first.
    writes: VecDeque<(u64, Attempt)>,
    /// Those at the front of `writes` that the change log has dropped, by request and sequence.
    dropped: BTreeMap<(RequestId, u64), (u64, Stamp)>,
}

impl LastWrites {
    pub(super) fn push(&mut self, sequence: u64, attempt: Attempt) {
        if self.writes.len() == WRITES_MAX
            && let Some((sequence, oldest)) = self.writes.pop_front()
        {
            self.dropped.remove(&(oldest.request, sequence));
        }
        self.writes.push_back((sequence, attempt));
    }

    /// The change log has dropped the changes before `end`.
    pub(super) fn note_dropped(&mut self, end: u64) {
        let kept = self.writes.range(self.dropped.len()..);
        for &(sequence, attempt) in kept.take_while(|(sequence, _)| *sequence < end) {
            self.dropped.insert((attempt.request, sequence), (attempt.key_hash, attempt.stamp));
        }
    }

    /// The stamps of what a request wrote to a key, in dropped changes from `first` on.
    pub(super) fn dropped(&self, request: RequestId, key_hash: u64, first: u64) -> Vec<Stamp> {
        let found = self.dropped.range((request, first)..=(request, u64::MAX));
        found.filter_map(|(_, &(hash, stamp))| (hash == key_hash).then_some(stamp)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_writes_are_forgotten() {
        let request = |sequence| RequestId { client: 1, sequence };
        let (mut last, end) = (LastWrites::default(), WRITES_MAX as u64 + 10);
        for at in 0..end {
            last.push(at, Attempt { request: request(at), key_hash: 7, stamp: Stamp::ZERO });
            last.note_dropped(at);
        }
        let found = (0..end).filter(|at| last.dropped(request(*at), 7, 0) == [Stamp::ZERO]);
        assert!(found.eq(10..end - 1));
        assert_eq!(last.dropped(request(10), 8, 0), [], "another key");
        assert_eq!(last.dropped(request(10), 7, 11), [], "its log was dropped since");
    }
}
