//! [`Prefixes`]: finds the subscriptions that want a key, at a cost that does not grow with those
//! that do not.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

/// The operations of subscriptions, by the length of their prefix and by prefix.
#[derive(Debug, Default)]
pub(super) struct Prefixes(BTreeMap<usize, BTreeMap<Bytes, BTreeSet<u64>>>);

impl Prefixes {
    pub(super) fn add(&mut self, prefix: &Bytes, operation: u64) {
        self.0
            .entry(prefix.len())
            .or_default()
            .entry(prefix.clone())
            .or_default()
            .insert(operation);
    }

    /// Removes a subscription, if it is here.
    pub(super) fn remove(&mut self, prefix: &Bytes, operation: u64) {
        let Some(by_prefix) = self.0.get_mut(&prefix.len()) else { return };
        let Some(operations) = by_prefix.get_mut(prefix) else { return };
        operations.remove(&operation);
        if operations.is_empty() {
            by_prefix.remove(prefix);
        }
        if by_prefix.is_empty() {
            self.0.remove(&prefix.len());
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn all(&self) -> impl Iterator<Item = u64> {
        self.0.values().flat_map(BTreeMap::values).flatten().copied()
    }

    /// Those whose prefix `key` begins with.
    pub(super) fn matching(&self, key: &[u8]) -> impl Iterator<Item = u64> {
        let lengths = self.0.range(..=key.len());
        lengths.filter_map(|(length, by_prefix)| by_prefix.get(&key[..*length])).flatten().copied()
    }
}
