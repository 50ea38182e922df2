//! [`TableBuilder`]: writes a table from events in the order of internal keys.
//!
//! Invariants:
//!
//! - Memory is bounded by one data block, one write buffer, the index and filter of one section,
//!   and some bytes per section and log: it does not grow with the number of events.
//! - A table is valid only after [`TableBuilder::finish`] synced it: a file without a footer is an
//!   orphan.

use std::collections::BTreeMap;
use std::mem;

use starling_clock::Stamp;

use super::block::{self, Kind};
use super::bloom::{self, Bloom};
use super::entries::{EntriesBuilder, RESTART_INTERVAL, SEARCHED_RESTART_INTERVAL};
use super::footer::{Bounds, Footer, Handle};
use super::partitions::{PartitionSummary, PartitionsBuilder};
use super::section::SectionHandle;
use crate::TreeConfig;
use crate::disk::{Disk, OpenFile};
use crate::error::Error;
use crate::tree::digests::WrittenDigests;
use crate::tree::stored::StoredRef;
use crate::tree::sync_failed;
use crate::tree::values::{Place, Share, encode_shares};
use crate::tree::words::common_prefix;
use crate::tree::{internal_key, marks};
use starling_event::Action;

/// Bytes buffered before they are written.
const WRITE_SIZE: usize = 256 << 10;
/// A table is full once its list of sections reaches this size, as the list stays in memory.
const SECTIONS_SIZE_MAX: usize = 16 << 20;
/// A section is full once its index has this size, in bytes. A read that misses the cache decodes a
/// whole section, and the list of sections stays in memory.
const SECTION_INDEX_MIN: usize = 1 << 10;
/// A section is full at this many keys, whatever its size, so that filters stay small.
const SECTION_KEYS_MAX: usize = 1 << 16;

/// An event is large if it would fill more than this many blocks. It has a block to itself.
const LARGE_BLOCKS: usize = 16;
/// After this many data blocks in a row that did not compress, only one in this many is tried.
const SAMPLE_DISTANCE: usize = 16;

/// A table being written.
pub(crate) struct TableBuilder {
    number: u64,
    path: String,
    file: OpenFile,
    config: TreeConfig,
    /// Bytes written to the file.
    written: u64,
    /// Bytes to write next.
    buffer: Vec<u8>,
    block: EntriesBuilder,
    /// The lower bound of the current block: above all previous keys, not above any in the block.
    block_lower: Vec<u8>,
    /// Whether the current block is that of a large event.
    is_block_large: bool,
    /// Data blocks since the last compressed one.
    plain_blocks: usize,
    index: EntriesBuilder,
    /// The lower bound of the current section.
    section_lower: Vec<u8>,
    /// Hashes of the keys in the current section.
    hashes: Vec<u64>,
    sections: EntriesBuilder,
    partitions: PartitionsBuilder,
    /// The current partition, and the summary of its events.
    partition: Option<(u32, PartitionSummary)>,
    digests: WrittenDigests,
    /// The prefix of the current key.
    prefix: Vec<u8>,
    bounds: Bounds,
    /// By segment.
    shares: BTreeMap<u64, Share>,
}

impl TableBuilder {
    /// Creates the file.
    pub(crate) fn create(
        disk: &dyn Disk,
        dir: &str,
        number: u64,
        config: &TreeConfig,
    ) -> Result<Self, Error> {
        let path = super::path(dir, number);
        let file = disk.create(&path).map_err(Error::io("create", &path))?;
        Ok(Self {
            number,
            path,
            file,
            config: config.clone(),
            written: 0,
            buffer: Vec::new(),
            block: EntriesBuilder::new(RESTART_INTERVAL),
            block_lower: Vec::new(),
            is_block_large: false,
            plain_blocks: 0,
            index: EntriesBuilder::new(SEARCHED_RESTART_INTERVAL),
            section_lower: Vec::new(),
            hashes: Vec::new(),
            sections: EntriesBuilder::new(RESTART_INTERVAL),
            partitions: PartitionsBuilder::new(),
            partition: None,
            digests: WrittenDigests::default(),
            prefix: Vec::new(),
            shares: BTreeMap::new(),
            bounds: Bounds {
                partition_least: u32::MAX,
                partition_greatest: 0,
                stamp_least: Stamp::MAX,
                stamp_greatest: Stamp::ZERO,
                events: 0,
                deletes: 0,
                keys: 0,
                bytes: 0,
            },
        })
    }

    /// The table's number.
    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    /// Whether to start another table, if a table may have `bytes_max`.
    pub(crate) fn is_full(&self, bytes_max: u64) -> bool {
        let bytes = self.written + self.buffer.len() as u64;
        bytes_max <= bytes || SECTIONS_SIZE_MAX <= self.sections.size()
    }

    /// Appends an event.
    ///
    /// # Panics
    /// If `internal` is malformed, or not above the previous internal key.
    pub(crate) fn add(&mut self, internal: &[u8], stored: StoredRef<'_>) -> Result<(), Error> {
        let header = stored.table_header();
        let header = header.as_bytes();
        let entry = internal.len() + header.len() + stored.body.len();
        if !self.block.is_empty() && self.config.block_bytes < self.block.size() + entry {
            self.end_block()?;
        }
        if self.block.is_empty() {
            self.begin_block(internal, LARGE_BLOCKS * self.config.block_bytes < entry);
        }
        self.note(internal, stored);
        self.block.add(internal, &[header, stored.body]);
        Ok(())
    }

    /// Counts the payload of an event that is not in the table. See [`Share::least`].
    pub(crate) fn note_place(&mut self, place: Place, least: u64) {
        let share = self.shares.entry(place.segment).or_insert(Share { bytes: 0, least });
        share.bytes += place.size() as u64;
    }

    /// Syncs everything written so far, so that [`Self::finish`] has less to wait for.
    pub(crate) fn sync(&mut self) -> Result<(), Error> {
        self.write_buffer()?;
        self.file.sync().map_err(sync_failed(&self.path))
    }

    /// Writes the rest and syncs; returns the size of the file.
    ///
    /// # Panics
    /// If no event was added.
    pub(crate) fn finish(&mut self) -> Result<u64, Error> {
        assert!(self.bounds.events > 0);
        self.end_block()?;
        self.end_section();
        self.end_partition();
        // The least key above the last one ends the last section.
        let upper = [self.block.last_key(), &[0]].concat();
        self.sections.add(&upper, &[]);
        let mut sections = mem::replace(&mut self.sections, EntriesBuilder::new(1));
        let sections = self.end(Kind::Sections, sections.finish(), true);
        let mut partitions = mem::replace(&mut self.partitions, PartitionsBuilder::new());
        let partitions = self.end(Kind::Partitions, partitions.finish(), true);
        if !self.shares.is_empty() {
            self.end(Kind::Values, &encode_shares(&self.shares), false);
        }
        let footer = Footer { table: self.number, sections, partitions, bounds: self.bounds };
        self.buffer.extend_from_slice(&footer.encode());
        self.sync()?;
        Ok(self.written)
    }

    /// The digests of the logs in the finished table, which the file does not store.
    pub(in crate::tree) fn take_digests(&mut self) -> WrittenDigests {
        mem::take(&mut self.digests)
    }

    /// Adds the event to the summaries of the table, the section and the partition.
    fn note(&mut self, internal: &[u8], stored: StoredRef<'_>) {
        let partition = internal_key::partition_of(internal).expect("an internal key");
        let stamp = internal_key::stamp_of(internal).expect("an internal key");
        if self.partition.as_ref().is_none_or(|(current, _)| *current != partition) {
            self.end_partition();
            self.partition = Some((partition, PartitionSummary::default()));
        }
        let (_, summary) = self.partition.as_mut().expect("just set");
        let prefix = internal_key::prefix_of(internal);
        let is_new = self.bounds.events == 0 || self.prefix != prefix;
        if is_new {
            self.prefix.clear();
            self.prefix.extend_from_slice(prefix);
            self.bounds.keys += 1;
            summary.keys += 1;
        }
        // A key is in the filter of every section with versions of it.
        if is_new || self.hashes.is_empty() {
            self.hashes.push(bloom::key_hash(prefix));
        }
        let bytes = (internal.len() + stored.size()) as u64;
        let deletes = u64::from(stored.kind.action() == Action::Delete);
        if !marks::is_mark(stamp) {
            let hash = internal_key::id_hash(internal);
            summary.digest.add(hash);
            self.digests.add(internal_key::log_of(internal).expect("an internal key"), stamp, hash);
        }
        summary.deletes += deletes;
        summary.bytes += bytes;
        let bounds = &mut self.bounds;
        bounds.partition_least = bounds.partition_least.min(partition);
        bounds.partition_greatest = bounds.partition_greatest.max(partition);
        bounds.stamp_least = bounds.stamp_least.min(stamp);
        bounds.stamp_greatest = bounds.stamp_greatest.max(stamp);
        bounds.events += 1;
        bounds.deletes += deletes;
        bounds.bytes += bytes;
    }

    /// Sets the block's lower bound, usually to the shortest prefix of its first key that is above the
    /// previous key. The first block of the table uses the whole key, to bound what precedes the
    /// table. The bounds around a run of large events leave room for no other key, so that a search
    /// for a key before or after the run reads none of its blocks.
    fn begin_block(&mut self, first: &[u8], is_large: bool) {
        let before = self.block.last_key();
        let past_large;
        let lower = if mem::replace(&mut self.is_block_large, is_large) {
            past_large = [before, &[0]].concat();
            &past_large
        } else if is_large || self.bounds.events == 0 {
            first
        } else {
            &first[..=common_prefix(before, first)]
        };
        self.block_lower.clear();
        self.block_lower.extend_from_slice(lower);
        if self.index.is_empty() {
            self.section_lower.clear();
            self.section_lower.extend_from_slice(lower);
        }
    }

    fn end_block(&mut self) -> Result<(), Error> {
        let mut block = mem::replace(&mut self.block, EntriesBuilder::new(RESTART_INTERVAL));
        let (contents, plain) = (block.finish(), self.plain_blocks);
        let is_tried = plain < SAMPLE_DISTANCE || plain.is_multiple_of(SAMPLE_DISTANCE);
        let handle = self.end(Kind::Data, contents, is_tried);
        let is_plain = handle.length as usize == block::HEADER_SIZE + contents.len();
        self.plain_blocks = if is_plain { plain + 1 } else { 0 };
        block.clear();
        self.block = block;
        self.index.add(&self.block_lower, &[&handle.to_bytes()]);
        if SECTION_INDEX_MIN <= self.index.size() || SECTION_KEYS_MAX <= self.hashes.len() {
            self.end_section();
        }
        if WRITE_SIZE <= self.buffer.len() { self.write_buffer() } else { Ok(()) }
    }

    fn end_section(&mut self) {
        if self.index.is_empty() {
            return;
        }
        let filter = Bloom::build(&self.hashes, self.config.bloom_bits_per_key);
        self.hashes.clear();
        let filter = self.end(Kind::Filter, filter.bytes(), false);
        let fresh = EntriesBuilder::new(SEARCHED_RESTART_INTERVAL);
        let mut index = mem::replace(&mut self.index, fresh);
        let handle = self.end(Kind::Index, index.finish(), true);
        index.clear();
        self.index = index;
        let handle = SectionHandle { index: handle, filter };
        self.sections.add(&self.section_lower, &[handle.to_bytes().as_flattened()]);
    }

    fn end_partition(&mut self) {
        if let Some((partition, summary)) = self.partition.take() {
            self.partitions.add(partition, &summary);
        }
    }

    fn end(&mut self, kind: Kind, contents: &[u8], compress: bool) -> Handle {
        let start = self.buffer.len();
        block::encode(kind, contents, compress, &mut self.buffer);
        let length = u32::try_from(self.buffer.len() - start).expect("bounded by BLOCK_SIZE_MAX");
        Handle { offset: self.written + start as u64, length }
    }

    fn write_buffer(&mut self) -> Result<(), Error> {
        self.file.write_at(&self.buffer, self.written).map_err(Error::io("write", &self.path))?;
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }
}
