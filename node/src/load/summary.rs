//! [`Summary`]: the most frequent items of a stream, in fixed memory.
//!
//! Items are hashed into buckets, each of which is a summary after Misra and Gries ("Finding
//! repeated elements", 1982). Invariants:
//!
//! - A count is never too high. It is too low by at most a ninth of all that its bucket has counted.
//! - Counting takes constant time, and allocates only for a key that is longer than the last one in
//!   its slot.

/// Slots in a bucket.
const WAYS: usize = 8;

/// What is counted: a key, or with an empty key a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Item<'a> {
    pub(super) keyspace: u64,
    pub(super) partition: u32,
    pub(super) key: &'a [u8],
}

/// How often an item has come, and how often it was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Tally {
    pub(super) count: u64,
    pub(super) refused: u64,
}

/// Approximate counts of the most frequent items.
#[derive(Debug)]
pub(super) struct Summary {
    buckets: Vec<Bucket>,
    /// Apart from the buckets, so that most requests touch little memory.
    slots: Vec<Slot>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Bucket {
    hashes: [u64; WAYS],
    /// 0: the slot is free.
    counts: [u32; WAYS],
}

#[derive(Clone, Debug, Default)]
struct Slot {
    keyspace: u64,
    partition: u32,
    refused: u32,
    key: Vec<u8>,
}

impl Summary {
    /// One with room for `items`, a power of two.
    pub(super) fn new(items: usize) -> Self {
        assert!(items.is_power_of_two() && WAYS <= items);
        Self { buckets: vec![Bucket::default(); items / WAYS], slots: vec![Slot::default(); items] }
    }

    /// Counts an item. Items with the same hash count as one.
    pub(super) fn count(&mut self, hash: u64, item: Item<'_>, is_refused: bool) {
        let at = (hash >> 32) as usize & (self.buckets.len() - 1);
        let Bucket { hashes, counts } = &mut self.buckets[at];
        if let Some(way) = (0..WAYS).find(|&way| hashes[way] == hash && counts[way] > 0) {
            counts[way] = counts[way].saturating_add(1);
            if is_refused {
                let refused = &mut self.slots[at * WAYS + way].refused;
                *refused = refused.saturating_add(1);
            }
        } else if let Some(way) = counts.iter().position(|&count| count == 0) {
            (hashes[way], counts[way]) = (hash, 1);
            let slot = &mut self.slots[at * WAYS + way];
            (slot.keyspace, slot.partition) = (item.keyspace, item.partition);
            slot.refused = is_refused.into();
            item.key.clone_into(&mut slot.key);
        } else {
            for count in counts {
                *count -= 1;
            }
        }
    }

    /// As that many calls of [`Self::count`], and at once if the item has a slot.
    pub(super) fn count_many(&mut self, hash: u64, item: Item<'_>, times: u32) {
        let at = (hash >> 32) as usize & (self.buckets.len() - 1);
        for left in (1..=times).rev() {
            let Bucket { hashes, counts } = &mut self.buckets[at];
            if let Some(way) = (0..WAYS).find(|&way| hashes[way] == hash && counts[way] > 0) {
                counts[way] = counts[way].saturating_add(left);
                return;
            }
            self.count(hash, item, false);
        }
    }

    /// The items that have a slot.
    pub(super) fn items(&self) -> impl Iterator<Item = (Item<'_>, Tally)> {
        let counts = self.buckets.iter().flat_map(|bucket| bucket.counts);
        counts.zip(&self.slots).filter(|(count, _)| *count > 0).map(|(count, slot)| {
            let item = Item { keyspace: slot.keyspace, partition: slot.partition, key: &slot.key };
            (item, Tally { count: count.into(), refused: slot.refused.min(count).into() })
        })
    }

    pub(super) fn clear(&mut self) {
        self.buckets.fill(Bucket::default());
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    proptest! {
        #[test]
        fn a_count_is_too_low_by_at_most_a_ninth_of_its_bucket(
            keys in prop::collection::vec(prop_oneof![0..3_u8, any::<u8>()], 0..2000),
        ) {
            let (mut summary, mut exact) = (Summary::new(WAYS), BTreeMap::<u8, u64>::new());
            for &key in &keys {
                let item = Item { keyspace: 1, partition: 0, key: &[key] };
                summary.count(xxh3_64(&[key]), item, false);
                *exact.entry(key).or_default() += 1;
            }
            for (key, exact) in exact {
                let found = summary.items().find(|(item, _)| item.key == [key]);
                let count = found.map_or(0, |(_, tally)| tally.count);
                prop_assert!(count <= exact && exact <= count + keys.len() as u64 / 9);
            }
        }
    }
}
