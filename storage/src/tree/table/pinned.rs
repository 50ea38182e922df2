//! [`Pinned`]: the filters or the indexes of a table's sections that stay in memory for as long as
//! the table is open. Using them takes no lock, and data blocks cannot evict them.
//!
//! Invariant: their bytes count against the block cache, and are given back when the table closes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use super::cache::BlockCache;

/// See the module documentation.
pub(super) struct Pinned<T> {
    /// One for each section.
    values: Box<[OnceLock<Arc<T>>]>,
    bytes: AtomicU64,
    /// A value is pinned only if the pinned values of all tables then fit in this percentage of the cache.
    percent_max: u64,
    cache: Arc<BlockCache>,
}

impl<T> Pinned<T> {
    pub(super) fn new(sections: usize, percent_max: u64, cache: Arc<BlockCache>) -> Self {
        let values = std::iter::repeat_with(OnceLock::new).take(sections).collect();
        Self { values, bytes: AtomicU64::new(0), percent_max, cache }
    }

    #[inline]
    pub(super) fn get(&self, section: usize) -> Option<&Arc<T>> {
        self.values[section].get()
    }

    /// Pins the value of a section if the cache has room for it, and returns whether it is pinned.
    pub(super) fn try_pin(&self, section: usize, value: &Arc<T>, bytes: usize) -> bool {
        let bytes = bytes as u64;
        if !self.cache.reserve(bytes, self.percent_max) {
            return false;
        }
        if self.values[section].set(Arc::clone(value)).is_ok() {
            self.bytes.fetch_add(bytes, Ordering::Relaxed);
        } else {
            // Another thread was faster.
            self.cache.release(bytes);
        }
        true
    }

    /// The memory of the list itself, in bytes.
    pub(super) fn list_bytes(&self) -> usize {
        size_of_val(&*self.values)
    }
}

impl<T> Drop for Pinned<T> {
    fn drop(&mut self) {
        self.cache.release(*self.bytes.get_mut());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_pinned_within_their_share_until_the_table_closes() {
        let cache = Arc::new(BlockCache::new(1000, 100));
        let pinned = Pinned::new(4, 50, Arc::clone(&cache));
        let taken = [0, 0, 1, 2].map(|section| pinned.try_pin(section, &Arc::new(section), 200));
        assert_eq!((taken, cache.bytes()), ([true, true, true, false], 400));
        assert_eq!([1, 2].map(|section| pinned.get(section).map(|it| **it)), [Some(1), None]);
        drop(pinned);
        assert_eq!(cache.bytes(), 0);
    }
}
