//! The block cache: decoded blocks of all tables, including indexes and filters of sections,
//! bounded in bytes.
//!
//! Invariants:
//!
//! - A block is cached only after its checksum has been verified.
//! - Table numbers are never reused, so a cached block never belongs to another table.
//! - Filters have priority: per byte, they save the most reads. They are cached apart from their
//!   indexes, which are up to ten times as large.
//! - Pinned filters and indexes (`pinned.rs`) are kept elsewhere, but count against the bound.
//! - A full cache takes a data block only at its second use. A block that is used once then evicts
//!   nothing, and its buffer is reused while it is still in the CPU's cache.
//! - The hasher has no random seed: the same reads cause the same evictions.

use std::hash::{BuildHasher, BuildHasherDefault, Hasher};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{OptionsBuilder, Weighter};

use super::bloom::Bloom;
use super::buffers::Buffers;
use super::entries::Entries;
use super::footer::Handle;
use super::index::Index;

/// Number of independently locked parts.
const SHARDS: usize = 8;
/// Bytes of a cached block besides its contents: the owner of the buffer, the decoded header, the
/// place in the cache.
const BLOCK_OVERHEAD: u64 = 208;

/// Table and offset of a block.
type BlockKey = (u64, u64);

/// A cached value.
#[derive(Clone)]
pub(crate) enum CachedBlock {
    Entries(Entries),
    Index(Arc<Index<Handle>>),
    Filter(Arc<Bloom>),
}

impl CachedBlock {
    fn size(&self, buffers: &Buffers) -> usize {
        match self {
            Self::Entries(entries) => buffers.rounded(entries.size()),
            Self::Index(index) => index.size(),
            Self::Filter(filter) => filter.bytes().len(),
        }
    }
}

/// Decoded blocks.
pub(crate) struct BlockCache {
    cache: Cache<BlockKey, CachedBlock, BlockWeighter, BuildHasherDefault<BlockHasher>>,
    buffers: Arc<Buffers>,
    bytes_max: u64,
    /// The bytes of pinned filters and indexes. The capacity of `cache` changes under this lock.
    pinned_bytes: Mutex<u64>,
    /// How many more bytes of data blocks are taken at their first use. It starts at the size of the
    /// cache, and is never refilled.
    room: AtomicU64,
    /// Hashes of the data blocks that were refused lately, about as many as the cache holds.
    refused: Box<[AtomicU32]>,
}

impl BlockCache {
    /// A cache of at most `bytes`, for blocks of about `block_bytes`.
    pub(crate) fn new(bytes: u64, block_bytes: usize) -> Self {
        let blocks = usize::try_from(bytes / (block_bytes.max(1) as u64)).unwrap_or(usize::MAX);
        let blocks = blocks.clamp(1, 1 << 24);
        let options = OptionsBuilder::new()
            .shards(SHARDS)
            .estimated_items_capacity(blocks)
            .weight_capacity(bytes)
            .build()
            .expect("capacity and item count are set");
        let hasher = BuildHasherDefault::default();
        let lifecycle = DefaultLifecycle::default();
        let buffers = Arc::new(Buffers::new(block_bytes));
        let weighter = BlockWeighter { buffers: Arc::clone(&buffers) };
        Self {
            cache: Cache::with_options(options, weighter, hasher, lifecycle),
            buffers,
            bytes_max: bytes,
            pinned_bytes: Mutex::new(0),
            room: AtomicU64::new(bytes),
            refused: std::iter::repeat_with(AtomicU32::default).take(blocks).collect(),
        }
    }

    /// Sets `bytes` aside for a pinned value, unless all of those would then exceed this percentage
    /// of the cache.
    pub(super) fn reserve(&self, bytes: u64, percent_max: u64) -> bool {
        let mut pinned = self.pinned_bytes.lock().unwrap_or_else(PoisonError::into_inner);
        let fits = *pinned + bytes <= self.bytes_max / 100 * percent_max;
        if fits {
            *pinned += bytes;
            self.cache.set_capacity(self.bytes_max - *pinned);
        }
        fits
    }

    /// Gives back what [`Self::reserve`] has set aside.
    pub(super) fn release(&self, bytes: u64) {
        let mut pinned = self.pinned_bytes.lock().unwrap_or_else(PoisonError::into_inner);
        *pinned -= bytes;
        self.cache.set_capacity(self.bytes_max - *pinned);
    }

    /// Notes a use of a data block of this size that is not cached, and returns whether to insert it.
    pub(super) fn admits(&self, table: u64, offset: u64, size: usize) -> bool {
        let take = |room: u64| room.checked_sub(size as u64);
        if self.room.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok() {
            return true;
        }
        let hash = BuildHasherDefault::<BlockHasher>::default().hash_one((table, offset));
        let place = usize::try_from(hash % self.refused.len() as u64).expect("below a length");
        let tag = u32::try_from(hash >> 32).expect("32 bits are left");
        self.refused[place].swap(tag, Ordering::Relaxed) == tag
    }

    /// The buffers for blocks.
    pub(crate) fn buffers(&self) -> &Arc<Buffers> {
        &self.buffers
    }

    pub(crate) fn get(&self, table: u64, offset: u64) -> Option<CachedBlock> {
        self.cache.get(&(table, offset))
    }

    pub(crate) fn insert(&self, table: u64, offset: u64, block: CachedBlock) {
        let is_filter = matches!(block, CachedBlock::Filter(_));
        self.cache.insert((table, offset), block);
        if is_filter {
            // This counts as a second use. Blocks that are used only once are evicted first.
            self.get(table, offset);
        }
    }

    /// Bytes held now.
    pub(crate) fn bytes(&self) -> u64 {
        self.cache.weight() + *self.pinned_bytes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Clone)]
struct BlockWeighter {
    buffers: Arc<Buffers>,
}

impl Weighter<BlockKey, CachedBlock> for BlockWeighter {
    fn weight(&self, _key: &BlockKey, block: &CachedBlock) -> u64 {
        block.size(&self.buffers) as u64 + BLOCK_OVERHEAD
    }
}

/// Multiply and fold: enough for two small numbers.
#[derive(Default)]
struct BlockHasher(u64);

impl Hasher for BlockHasher {
    fn write(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.write_u64(u64::from(byte));
        }
    }

    fn write_u64(&mut self, number: u64) {
        let mixed = (self.0.rotate_left(5) ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 = mixed ^ mixed >> 32;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::tree::table::entries::{EntriesBlock, EntriesBuilder};

    fn block(size: usize) -> CachedBlock {
        let mut builder = EntriesBuilder::new(1);
        builder.add(b"key", &[&vec![0; size]]);
        let entries = EntriesBlock::open(Bytes::copy_from_slice(builder.finish()));
        CachedBlock::Entries(entries.expect("just built"))
    }

    #[test]
    fn memory_stays_within_the_bound() {
        let cache = BlockCache::new(1 << 20, 8 << 10);
        for offset in 0..10_000 {
            cache.insert(1, offset, block(8 << 10));
            assert!(cache.bytes() <= 1 << 20);
        }
        assert!(1 << 19 < cache.bytes(), "it is used, too");
    }

    #[test]
    fn a_filter_outlasts_blocks_that_are_used_once() {
        let cache = BlockCache::new(1 << 20, 1 << 10);
        (0..2_000).for_each(|offset| cache.insert(1, offset, block(1 << 10)));
        cache.insert(2, 0, CachedBlock::Filter(Arc::new(Bloom::build(&[7; 2_000], 10))));
        (0..2_000).for_each(|offset| cache.insert(3, offset, block(1 << 10)));
        assert!(cache.get(2, 0).is_some());
    }

    #[test]
    fn a_block_is_found_by_table_and_offset() {
        let cache = BlockCache::new(1 << 20, 8 << 10);
        cache.insert(1, 0, block(10));
        assert!(cache.get(1, 0).is_some());
        assert!(cache.get(1, 1).is_none());
        assert!(cache.get(2, 0).is_none());
    }

    #[test]
    fn a_block_counts_with_the_buffer_that_it_is_in() {
        let cache = BlockCache::new(1 << 20, 4 << 10);
        cache.insert(1, 0, block(3700));
        assert_eq!(cache.bytes(), (4 << 10) + BLOCK_OVERHEAD);
    }

    #[test]
    fn a_full_cache_takes_a_block_at_its_second_use() {
        let cache = BlockCache::new(1 << 20, 4 << 10);
        assert!((0..256).all(|block| cache.admits(1, block << 12, 4 << 10)));
        assert_eq!([(); 2].map(|()| cache.admits(2, 0, 4 << 10)), [false, true]);
    }

    #[test]
    fn pinned_values_take_the_room_of_blocks() {
        let cache = BlockCache::new(1 << 20, 8 << 10);
        (0..1000).for_each(|offset| cache.insert(1, offset, block(8 << 10)));
        assert!(cache.reserve(500 << 10, 50));
        assert!(cache.bytes() <= (1 << 20) + SHARDS as u64);
    }

    #[test]
    fn no_room_means_no_cache() {
        let cache = BlockCache::new(0, 8 << 10);
        cache.insert(1, 0, block(10));
        assert_eq!(cache.bytes(), 0);
    }
}
