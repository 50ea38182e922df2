//! [`Addresses`]: the internal keys and hashes of a commit's events, computed once for the lookup
//! before the write and the insert after it.
//!
//! Invariant: an address is derived from its event alone.

use super::internal_key;
use super::table::key_hash;
use starling_event::EventId;

/// The place of one event in the tree.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Address<'a> {
    /// The internal key.
    pub(crate) key: &'a [u8],
    /// [`key_hash`] of the internal key without its stamp.
    pub(super) key_hash: u64,
    /// The hash of the event's identity.
    pub(crate) id_hash: u64,
}

impl Address<'_> {
    /// A hash of keyspace and key.
    pub(crate) fn key_hash(&self) -> u64 {
        self.key_hash
    }
}

/// A list of addresses that reuses its memory.
#[derive(Debug, Default)]
pub(crate) struct Addresses {
    keys: Vec<u8>,
    /// For each address: the end of its key, and the hashes.
    entries: Vec<(usize, u64, u64)>,
}

impl Addresses {
    /// Adds the address of an event in `partition` and returns its index.
    pub(crate) fn push(&mut self, partition: u32, id: EventId<'_>) -> usize {
        let start = self.keys.len();
        internal_key::append(&mut self.keys, partition, id.keyspace, id.key, id.stamp);
        let prefix = internal_key::prefix_of(&self.keys[start..]);
        self.entries.push((self.keys.len(), key_hash(prefix), id.hash()));
        self.entries.len() - 1
    }

    /// The address with this index.
    ///
    /// # Panics
    /// If there is none.
    pub(crate) fn get(&self, number: usize) -> Address<'_> {
        let start = number.checked_sub(1).map_or(0, |before| self.entries[before].0);
        let (end, key_hash, id_hash) = self.entries[number];
        Address { key: &self.keys[start..end], key_hash, id_hash }
    }

    /// Replaces all addresses with that of one event.
    pub(crate) fn only(&mut self, partition: u32, id: EventId<'_>) -> Address<'_> {
        self.clear();
        internal_key::append(&mut self.keys, partition, id.keyspace, id.key, id.stamp);
        let key_hash = key_hash(internal_key::prefix_of(&self.keys));
        Address { key: &self.keys, key_hash, id_hash: id.hash() }
    }

    /// The key hashes that several addresses have, in order.
    pub(crate) fn repeated_key_hashes(&self) -> Vec<u64> {
        if self.entries.len() < 2 {
            return Vec::new();
        }
        let mut hashes: Vec<u64> = self.entries.iter().map(|(_, key_hash, _)| *key_hash).collect();
        hashes.sort_unstable();
        hashes.chunk_by(u64::eq).filter(|equal| 1 < equal.len()).map(|equal| equal[0]).collect()
    }

    pub(crate) fn clear(&mut self) {
        self.keys.clear();
        self.entries.clear();
    }
}
