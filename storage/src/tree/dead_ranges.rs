//! [`DeadRanges`]: runs of deleted keys that scans have passed, so that later scans can skip them.
//!
//! A key is *dead* if its newest event is a tombstone below its partition's floor. Merges may drop
//! such keys late, or never if their history is kept, and the front of a queue is full of them.
//!
//! Invariants:
//!
//! - Ranges are disjoint, and every key in them is dead. Forgetting one only costs time.
//! - They belong to one active memtable, the only source that changes. Their lock is held while an
//!   event is inserted there, and while a new range is checked against it.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

use super::internal_key::past_key;

/// Beyond this many ranges, the half that was used least recently is forgotten.
const RANGES_MAX: usize = 1024;

/// See the module documentation. Keys are internal keys without their stamps.
#[derive(Clone, Debug, Default)]
pub(super) struct DeadRanges {
    by_start: BTreeMap<Vec<u8>, DeadRange>,
    uses: u64,
}

#[derive(Clone, Debug)]
struct DeadRange {
    /// Exclusive.
    end: Vec<u8>,
    last_use: u64,
}

impl DeadRanges {
    /// The start of the range that contains `key`.
    pub(super) fn start_of(&mut self, key: &[u8]) -> Option<Vec<u8>> {
        self.find(key).map(|(start, _)| start.to_vec())
    }

    /// The end of the range that contains `key`.
    pub(super) fn end_of(&mut self, key: &[u8]) -> Option<Vec<u8>> {
        self.find(key).map(|(_, end)| end.to_vec())
    }

    fn find(&mut self, key: &[u8]) -> Option<(&[u8], &[u8])> {
        let (start, range) =
            self.by_start.range_mut::<[u8], _>((Unbounded, Included(key))).next_back()?;
        if *range.end <= *key {
            return None;
        }
        self.uses += 1;
        range.last_use = self.uses;
        Some((start, &range.end))
    }

    /// Adds `start..end`, joined with the ranges that it touches.
    pub(super) fn add(&mut self, mut start: Vec<u8>, mut end: Vec<u8>) {
        while let Some((other, range)) = self.take_before(&end, |end| *start <= *end) {
            (start, end) = (start.min(other), end.max(range.end));
        }
        self.uses += 1;
        self.insert(start, DeadRange { end, last_use: self.uses });
    }

    /// Takes `key` out of the range that contains it.
    pub(super) fn remove(&mut self, key: &[u8]) {
        if let Some((start, range)) = self.take_before(key, |end| key < end) {
            self.insert(start, DeadRange { end: key.to_vec(), ..range });
            self.insert(past_key(key), range);
        }
    }

    /// Removes the last range that starts at or before `key`, if its end `reaches` far enough.
    fn take_before(
        &mut self,
        key: &[u8],
        reaches: impl Fn(&[u8]) -> bool,
    ) -> Option<(Vec<u8>, DeadRange)> {
        let (start, range) =
            self.by_start.range::<[u8], _>((Unbounded, Included(key))).next_back()?;
        let start = reaches(&range.end).then(|| start.clone())?;
        self.by_start.remove_entry(&start)
    }

    fn insert(&mut self, start: Vec<u8>, range: DeadRange) {
        if start < range.end {
            self.by_start.insert(start, range);
        }
        if RANGES_MAX < self.by_start.len() {
            let mut uses: Vec<u64> = self.by_start.values().map(|range| range.last_use).collect();
            let (_, &mut median, _) = uses.select_nth_unstable(RANGES_MAX / 2);
            self.by_start.retain(|_, range| median < range.last_use);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_in_use_outlives_many_others() {
        let mut ranges = DeadRanges::default();
        ranges.add(b"q".to_vec(), b"r".to_vec());
        for start in (0..10_000_u32).step_by(2) {
            ranges.add(start.to_be_bytes().to_vec(), (start + 1).to_be_bytes().to_vec());
            assert_eq!(ranges.end_of(b"queue"), Some(b"r".to_vec()));
            assert!(ranges.by_start.len() <= RANGES_MAX);
        }
    }
}
