//! [`Table`]: an open table, and point reads. `cursor.rs` iterates over one.
//!
//! Invariants:
//!
//! - An open table keeps only its footer and its list of sections in memory; all other blocks,
//!   including pinned indexes and filters, count against the bound of the cache.
//! - Nothing read is trusted before its checksum has been verified and its lengths checked against
//!   the file's.
//! - Damage is an [`Error::Corrupt`] with file and offset, never a panic or a wrong event.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use starling_clock::Stamp;

use super::block::{self, Damaged, Kind};
use super::bloom::Bloom;
use super::buffers::Buffers;
use super::cache::{BlockCache, CachedBlock};
use super::cursor::TableCursor;
use super::entries::{Entries, EntriesBlock, Found};
use super::footer::{Bounds, FOOTER_SIZE, Footer, FooterError, Handle, VERSION};
use super::index::Index;
use super::logs::Owners;
use super::partitions::{self, PartitionSummary};
use super::pinned::Pinned;
use super::section::SectionHandle;
use crate::LogId;
use crate::disk::{Disk, OpenFile};
use crate::error::Error;
use crate::tree::digests::KnownDigests;
use crate::tree::hidden::Hidden;
use crate::tree::internal_key;
use crate::tree::stored::{Stored, StoredRef};
use crate::tree::values::{Share, ValueFiles, Values, decode_shares};
use crate::tree::words;

/// Indexes are pinned while all pinned values take at most this percentage of the cache.
const INDEXES_PERCENT_MAX: u64 = 60;
/// The same for filters, which save more reads for each byte.
const FILTERS_PERCENT_MAX: u64 = 80;

/// An event found by a point read, but not decoded yet.
pub(crate) struct FoundEvent {
    pub(crate) stamp: Stamp,
    pub(super) block: Entries,
    pub(super) value: Range<usize>,
}

impl FoundEvent {
    /// The stored value, borrowed from the block; `None` if it is malformed.
    pub(crate) fn borrowed(&self) -> Option<StoredRef<'_>> {
        StoredRef::decode(self.block.slice(self.value.clone()))
    }

    /// The stored value with a body of its own. `table` is where it was found.
    ///
    /// # Errors
    /// [`Error::Corrupt`], or a failed read of a large value.
    pub(crate) fn stored(&self, table: &Table) -> Result<Stored, Error> {
        let malformed = || Error::corrupt(&table.path, 0, "malformed event");
        let stored = self.borrowed().ok_or_else(malformed)?;
        if let Some(place) = stored.place() {
            return table.values.read(&table.path, stored, place);
        }
        let StoredRef { kind, request, body, .. } = stored;
        let body = self.block.value(self.value.end - body.len()..self.value.end);
        Ok(Stored { kind, request, body })
    }
}

/// What a point read may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    /// Only the cache: the read never waits for the disk.
    Cache,
    Disk,
}

/// The result of a point read; [`NotCached`] only with [`Reach::Cache`].
pub(crate) type Lookup<T> = Result<Option<T>, NotCached>;

/// A read would have to wait for the disk, or take long for another reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotCached;

/// An open table.
pub(crate) struct Table {
    number: u64,
    /// The sorted run it belongs to.
    run: u64,
    size: u64,
    path: String,
    pub(super) file: OpenFile,
    bounds: Bounds,
    sections: Index<SectionHandle>,
    filters: Pinned<Bloom>,
    indexes: Pinned<Index<Handle>>,
    /// The least key above all keys.
    upper: Box<[u8]>,
    /// The place of the list of sections, which follows the data.
    pub(super) sections_at: Handle,
    partitions: Handle,
    cache: Arc<BlockCache>,
    hidden: Hidden,
    /// See [`Self::logs`].
    logs: OnceLock<Owners>,
    digests: KnownDigests,
    values: Values,
}

impl Table {
    /// Opens table `number`, which has `size` bytes according to the manifest. Other tables may
    /// have large values in the same `files`.
    ///
    /// # Errors
    /// [`Error::Missing`], [`Error::Corrupt`], [`Error::NewerFormat`], or [`Error::Io`].
    pub(crate) fn open(
        disk: &dyn Disk,
        dir: &str,
        (number, run, size): (u64, u64, u64),
        cache: Arc<BlockCache>,
        files: &ValueFiles,
    ) -> Result<Self, Error> {
        let path = super::path(dir, number);
        let file = disk.open_read(&path).map_err(Error::io("open", &path))?;
        // Cursors read ahead by themselves, and only when they will use it.
        file.advise_random_reads();
        let found = file.len().map_err(Error::io("measure", &path))?;
        if found != size {
            return Err(Error::corrupt(&path, found.min(size), "the table's length"));
        }
        let footer = read_footer(&file, &path, size)?;
        if footer.table != number {
            return Err(Error::corrupt(&path, size, "the table's number"));
        }
        let damaged = |_| Error::corrupt(&path, footer.sections.offset, "a table block");
        let contents =
            read_block(&file, (&path, size), footer.sections, Kind::Sections, cache.buffers())?;
        let (sections, upper) = sections(contents).map_err(damaged)?;
        let mut values = Values::default();
        for (segment, share) in read_shares(&file, (&path, size), &footer, cache.buffers())? {
            values.0.insert(segment, (share, files.open(disk, dir, segment)?));
        }
        Ok(Self {
            values,
            number,
            run,
            size,
            path,
            file,
            bounds: footer.bounds,
            filters: Pinned::new(sections.len(), FILTERS_PERCENT_MAX, Arc::clone(&cache)),
            indexes: Pinned::new(sections.len(), INDEXES_PERCENT_MAX, Arc::clone(&cache)),
            sections,
            upper,
            sections_at: footer.sections,
            partitions: footer.partitions,
            cache,
            hidden: Hidden::default(),
            logs: OnceLock::new(),
            digests: KnownDigests::default(),
        })
    }

    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    pub(crate) fn run(&self) -> u64 {
        self.run
    }

    /// Size of the file, in bytes.
    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    /// The same with its large values: about what a merge may free.
    pub(crate) fn weight(&self) -> u64 {
        self.size.saturating_add(self.values.bytes())
    }

    /// The segments that have its large values.
    pub(crate) fn values(&self) -> &Values {
        &self.values
    }

    pub(crate) fn bounds(&self) -> &Bounds {
        &self.bounds
    }

    /// Memory held while it is open that does not count against the cache, in bytes.
    pub(crate) fn pinned_bytes(&self) -> usize {
        self.sections.size()
            + self.filters.list_bytes()
            + self.indexes.list_bytes()
            + self.upper.len()
            + self.path.len()
            + size_of::<Self>()
    }

    /// Whether it may have events of this partition, hidden or not.
    pub(crate) fn spans(&self, partition: u32) -> bool {
        self.bounds.partition_least <= partition && partition <= self.bounds.partition_greatest
    }

    /// Whether it may have events of the key with this prefix in `partition` that are not hidden.
    #[inline]
    pub(crate) fn may_show(&self, partition: u32, prefix: &[u8]) -> bool {
        self.spans(partition) && !self.hidden.covers(prefix)
    }

    /// Dropped logs whose events are still in it. Its own reads and cursors do not check this.
    pub(crate) fn hidden(&self) -> &Hidden {
        &self.hidden
    }

    /// The known digests of its keyspaces.
    pub(in crate::tree) fn known_digests(&self) -> &KnownDigests {
        &self.digests
    }

    /// Its logs, hidden or not, each with about how many bytes it has uncompressed. The first call
    /// reads a block for each.
    ///
    /// # Errors
    /// [`Error::Corrupt`] or [`Error::Io`] if a block is unreadable.
    pub(crate) fn logs(self: &Arc<Self>) -> Result<&[(LogId, u64)], Error> {
        Ok(&self.owners()?.logs)
    }

    pub(super) fn owners(self: &Arc<Self>) -> Result<&Owners, Error> {
        if let Some(logs) = self.logs.get() {
            return Ok(logs);
        }
        let logs = super::logs::list(self)?;
        Ok(self.logs.get_or_init(|| logs))
    }

    /// Whether it may have an event at or after the internal key `from` with the same key. `hash`
    /// is the key's [`super::key_hash`].
    ///
    /// # Errors
    /// [`Error::Corrupt`] or [`Error::Io`] if the filter is unreadable.
    pub(crate) fn may_contain(&self, from: &[u8], hash: u64) -> Result<bool, Error> {
        let Some(section) = self.section_of_key(from) else { return Ok(false) };
        let filter = self.cached_filter(section)?.map_or_else(|| self.read_filter(section), Ok)?;
        if filter.may_contain(hash) {
            return Ok(true);
        }
        // The versions of a key may continue in the next section.
        let prefix = internal_key::prefix_of(from);
        Ok(self.lower_of(section + 1).starts_with(prefix))
    }

    /// Prefetches the bits that [`Self::get`] will test, if their filter is pinned.
    pub(crate) fn prefetch_filter(&self, target: &[u8], hash: u64) {
        if let Some(filter) =
            self.section_of_key(target).and_then(|section| self.filters.get(section))
        {
            filter.prefetch(hash);
        }
    }

    /// The first event at or after the internal key `target`, if it has the same key. `hash` is the
    /// key's [`super::key_hash`].
    ///
    /// # Errors
    /// [`Error::Corrupt`] or [`Error::Io`] if a block that may have it is unreadable.
    pub(crate) fn get(
        self: &Arc<Self>,
        target: &[u8],
        hash: u64,
    ) -> Result<Option<FoundEvent>, Error> {
        Ok(self.look_up(target, hash, Reach::Disk)?.expect("the disk has everything"))
    }

    /// As [`Self::get`], as far as `reach` allows.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub(crate) fn look_up(
        self: &Arc<Self>,
        target: &[u8],
        hash: u64,
        reach: Reach,
    ) -> Result<Lookup<FoundEvent>, Error> {
        let Some(number) = self.section_of_key(target) else { return Ok(Ok(None)) };
        let filter = match (self.cached_filter(number)?, reach) {
            (Some(filter), _) => filter,
            (None, Reach::Disk) => self.read_filter(number)?,
            (None, Reach::Cache) => return Ok(Err(NotCached)),
        };
        let prefix = internal_key::prefix_of(target);
        // The versions of a key may continue in the next section, and in the next block.
        let after = || words::starts_with(self.lower_of(number + 1), prefix);
        if !filter.may_contain(hash) && !after() {
            return Ok(Ok(None));
        }
        let index = match (self.cached_index(number)?, reach) {
            (Some(index), _) => index,
            (None, Reach::Disk) => Cow::Owned(self.read_index(number, true)?),
            (None, Reach::Cache) => return Ok(Err(NotCached)),
        };
        let place = index.floor(target);
        let handle = *index.value(place);
        let block = match (self.cached(handle)?, reach) {
            (Some(block), _) => block,
            (None, Reach::Disk) => self.read_data(handle, true)?,
            (None, Reach::Cache) => return Ok(Err(NotCached)),
        };
        if let Some(found) = block.find(target).map_err(|_| self.damaged(handle))? {
            if !block.begins_with(&found, target, prefix.len()) {
                return Ok(Ok(None));
            }
            let stamp = stamp_of(&block, &found, target).ok_or_else(|| self.damaged(handle))?;
            return Ok(Ok(Some(FoundEvent { stamp, block, value: found.value })));
        }
        let goes_on = if place + 1 < index.len() {
            index.key(place + 1).starts_with(prefix)
        } else {
            after()
        };
        if !goes_on {
            return Ok(Ok(None));
        }
        if reach == Reach::Cache {
            return Ok(Err(NotCached));
        }
        let cursor = TableCursor::seek(Arc::clone(self), target, true)?;
        let found = cursor.into_found().filter(|(key, _)| key.starts_with(prefix));
        Ok(Ok(found.map(|(_, found)| found)))
    }

    /// The summary of `partition`; `None` if there are no events of it.
    ///
    /// # Errors
    /// [`Error::Corrupt`] or [`Error::Io`] if it is unreadable.
    pub(crate) fn summary(&self, partition: u32) -> Result<Option<PartitionSummary>, Error> {
        if !self.spans(partition) {
            return Ok(None);
        }
        let entries = self.entries(self.partitions, Kind::Partitions)?;
        partitions::find(&entries, partition).map_err(|_| self.damaged(self.partitions))
    }

    /// The partitions in the table, with their summaries.
    ///
    /// # Errors
    /// [`Error::Corrupt`] or [`Error::Io`] if they are unreadable.
    pub(crate) fn summaries(&self) -> Result<Vec<(u32, PartitionSummary)>, Error> {
        let entries = self.entries(self.partitions, Kind::Partitions)?;
        partitions::list(entries).map_err(|_| self.damaged(self.partitions))
    }

    /// A cursor at the first event of the block that has this byte of the file, or of one near it.
    ///
    /// # Errors
    /// [`Error::Corrupt`] or [`Error::Io`] if a block is unreadable.
    pub(crate) fn cursor_at(self: &Arc<Self>, offset: u64) -> Result<TableCursor, Error> {
        let last = self.sections() - 1;
        let section = (0..last).find(|it| offset < self.sections.value(*it).index.offset);
        let index = self.index(section.unwrap_or(last), true)?;
        let place = (0..index.len()).rfind(|it| index.value(*it).offset <= offset);
        TableCursor::seek(Arc::clone(self), index.key(place.unwrap_or(0)), true)
    }

    /// Whether `other` begins with the key that this table ends with.
    pub(crate) fn goes_on_in(&self, other: &Self) -> bool {
        let last = self.last_key().filter(|last| Stamp::SIZE < last.len());
        last.is_some_and(|last| other.first_key().starts_with(internal_key::prefix_of(last)))
    }

    /// The section with the first event at or after `target`, or the one before that; `None` past
    /// the end.
    pub(super) fn section_of(&self, target: &[u8]) -> Option<usize> {
        if words::compare(&self.upper, target).is_le() {
            return None;
        }
        Some(self.sections.floor(target))
    }

    /// The first event's internal key, if the table is intact.
    pub(crate) fn first_key(&self) -> &[u8] {
        self.sections.key(0)
    }

    /// The least internal key after all events.
    pub(crate) fn upper(&self) -> &[u8] {
        &self.upper
    }

    /// The section to search for the versions of a key from the internal key `from` on; `None` if
    /// they are outside the table's range.
    fn section_of_key(&self, from: &[u8]) -> Option<usize> {
        let section = self.section_of(from)?;
        let (prefix, first) = (internal_key::prefix_of(from), self.first_key());
        let is_before = || prefix < first && !first.starts_with(prefix);
        (section > 0 || !is_before()).then_some(section)
    }

    /// The last event's internal key, if the table is intact.
    pub(super) fn last_key(&self) -> Option<&[u8]> {
        self.upper.strip_suffix(&[0])
    }

    /// Number of sections.
    pub(super) fn sections(&self) -> usize {
        self.sections.len()
    }

    /// The lower bound of this section, or the end of the last one.
    pub(super) fn lower_of(&self, section: usize) -> &[u8] {
        if section < self.sections.len() { self.sections.key(section) } else { &self.upper }
    }

    /// The index of a section; `keep` says whether it stays in the cache.
    pub(super) fn index(&self, section: usize, keep: bool) -> Result<Arc<Index<Handle>>, Error> {
        match self.cached_index(section)? {
            Some(index) => Ok(index.into_owned()),
            None => self.read_index(section, keep),
        }
    }

    fn cached_index(&self, section: usize) -> Result<Option<Cow<'_, Arc<Index<Handle>>>>, Error> {
        if let Some(index) = self.indexes.get(section) {
            return Ok(Some(Cow::Borrowed(index)));
        }
        let at = self.sections.value(section).index;
        match self.cache.get(self.number, at.offset) {
            Some(CachedBlock::Index(index)) => Ok(Some(Cow::Owned(index))),
            Some(_) => Err(self.damaged(at)),
            None => Ok(None),
        }
    }

    fn read_index(&self, section: usize, keep: bool) -> Result<Arc<Index<Handle>>, Error> {
        let at = self.sections.value(section).index;
        let index = Index::new(self.contents(at, Kind::Index)?, Handle::from_bytes);
        let index = Arc::new(index.map_err(|_| self.damaged(at))?);
        if keep && !self.indexes.try_pin(section, &index, index.size()) {
            self.cache.insert(self.number, at.offset, CachedBlock::Index(Arc::clone(&index)));
        }
        Ok(index)
    }

    fn cached_filter(&self, section: usize) -> Result<Option<Cow<'_, Arc<Bloom>>>, Error> {
        if let Some(filter) = self.filters.get(section) {
            return Ok(Some(Cow::Borrowed(filter)));
        }
        let at = self.sections.value(section).filter;
        match self.cache.get(self.number, at.offset) {
            Some(CachedBlock::Filter(filter)) => Ok(Some(Cow::Owned(filter))),
            Some(_) => Err(self.damaged(at)),
            None => Ok(None),
        }
    }

    fn read_filter(&self, section: usize) -> Result<Cow<'_, Arc<Bloom>>, Error> {
        let at = self.sections.value(section).filter;
        let filter = Arc::new(Bloom::from_bytes(&self.contents(at, Kind::Filter)?));
        if !self.filters.try_pin(section, &filter, filter.bytes().len()) {
            self.cache.insert(self.number, at.offset, CachedBlock::Filter(Arc::clone(&filter)));
        }
        Ok(Cow::Owned(filter))
    }

    /// Reads the data block at `handle`; `keep` says whether to offer it to the cache.
    pub(super) fn read_data(&self, handle: Handle, keep: bool) -> Result<Entries, Error> {
        let entries = self.read(handle, Kind::Data)?;
        if keep && self.cache.admits(self.number, handle.offset, entries.size()) {
            self.cache.insert(self.number, handle.offset, CachedBlock::Entries(entries.clone()));
        }
        Ok(entries)
    }

    /// The block at `handle`, if it is in the cache.
    pub(super) fn cached(&self, handle: Handle) -> Result<Option<Entries>, Error> {
        match self.cache.get(self.number, handle.offset) {
            Some(CachedBlock::Entries(entries)) => {
                entries.prefetch_all();
                Ok(Some(entries))
            }
            Some(_) => Err(self.damaged(handle)),
            None => Ok(None),
        }
    }

    /// The block at `handle`, from the cache or the file.
    fn entries(&self, handle: Handle, kind: Kind) -> Result<Entries, Error> {
        if let Some(entries) = self.cached(handle)? {
            return Ok(entries);
        }
        let entries = self.read(handle, kind)?;
        self.cache.insert(self.number, handle.offset, CachedBlock::Entries(entries.clone()));
        Ok(entries)
    }

    fn read(&self, handle: Handle, kind: Kind) -> Result<Entries, Error> {
        EntriesBlock::open(self.contents(handle, kind)?).map_err(|_| self.damaged(handle))
    }

    fn contents(&self, handle: Handle, kind: Kind) -> Result<Bytes, Error> {
        read_block(&self.file, (&self.path, self.size), handle, kind, self.buffers())
    }

    /// The buffers for its blocks.
    pub(super) fn buffers(&self) -> &Arc<Buffers> {
        self.cache.buffers()
    }

    /// The file's path in the data directory.
    pub(crate) fn path(&self) -> &str {
        &self.path
    }

    pub(super) fn damaged(&self, handle: Handle) -> Error {
        Error::corrupt(&self.path, handle.offset, "a table block")
    }
}

/// The sections, at least one, and the key that ends the last one.
pub(super) fn sections(contents: Bytes) -> Result<(Index<SectionHandle>, Box<[u8]>), Damaged> {
    // Only the last entry has no value.
    let decode = |value: &[u8]| match value {
        [] => Some(None),
        _ => SectionHandle::from_bytes(value).map(Some),
    };
    let mut index = Index::new(contents, decode)?;
    let Some((upper, None)) = index.pop() else { return Err(Damaged) };
    Ok((index.unwrap_all().ok_or(Damaged)?, upper))
}

/// The segments with large values of a table. Their list is what lies before the footer, if anything does.
pub(super) fn read_shares(
    file: &OpenFile,
    (path, size): (&str, u64),
    footer: &Footer,
    buffers: &Arc<Buffers>,
) -> Result<BTreeMap<u64, Share>, Error> {
    let offset = footer.partitions.offset.saturating_add(footer.partitions.length.into());
    let damaged = || Error::corrupt(path, offset, "a table block");
    let length = (size - FOOTER_SIZE as u64).saturating_sub(offset);
    if length == 0 {
        return Ok(BTreeMap::new());
    }
    let handle = Handle { offset, length: u32::try_from(length).map_err(|_| damaged())? };
    let contents = read_block(file, (path, size), handle, Kind::Values, buffers)?;
    decode_shares(&contents).ok_or_else(damaged)
}

/// Reads the contents of the block at `handle`.
pub(super) fn read_block(
    file: &OpenFile,
    (path, size): (&str, u64),
    handle: Handle,
    kind: Kind,
    buffers: &Arc<Buffers>,
) -> Result<Bytes, Error> {
    let bytes = read_bytes(file, (path, size), handle, buffers)?;
    let damaged = |_| Error::corrupt(path, handle.offset, "a table block");
    block::decode(kind, &bytes, buffers).map_err(damaged)
}

/// Reads the bytes at `handle`.
pub(super) fn read_bytes(
    file: &OpenFile,
    (path, size): (&str, u64),
    handle: Handle,
    buffers: &Arc<Buffers>,
) -> Result<Bytes, Error> {
    let damaged = || Error::corrupt(path, handle.offset, "a table block");
    let end = handle.offset.checked_add(u64::from(handle.length));
    if end.is_none_or(|end| size < end) {
        return Err(damaged());
    }
    buffers.filled(handle.length as usize, |bytes| {
        let read = file.read_full_at(bytes, handle.offset).map_err(Error::io("read", path))?;
        if read == bytes.len() { Ok(()) } else { Err(damaged()) }
    })
}

/// The stamp of what a search for `target` found, which has the same key; `None` if it is not an
/// event.
fn stamp_of(block: &Entries, found: &Found, target: &[u8]) -> Option<Stamp> {
    let suffix = block.slice(found.suffix.clone());
    if found.shared + suffix.len() != target.len() {
        return None;
    }
    // The stamp may share its first bytes with that of the target.
    let mut stamp = *target.last_chunk::<{ Stamp::SIZE }>()?;
    let own = suffix.len().min(Stamp::SIZE);
    stamp[Stamp::SIZE - own..].copy_from_slice(&suffix[suffix.len() - own..]);
    internal_key::stamp_of(&stamp)
}

pub(super) fn read_footer(file: &OpenFile, path: &str, size: u64) -> Result<Footer, Error> {
    let offset = size
        .checked_sub(FOOTER_SIZE as u64)
        .ok_or_else(|| Error::corrupt(path, 0, "a table without footer"))?;
    let mut bytes = [0; FOOTER_SIZE];
    let read = file.read_full_at(&mut bytes, offset).map_err(Error::io("read", path))?;
    if read != FOOTER_SIZE {
        return Err(Error::corrupt(path, offset, "the table's footer"));
    }
    Footer::decode(&bytes).map_err(|error| match error {
        FooterError::Damaged => Error::corrupt(path, offset, "the table's footer"),
        FooterError::Newer { version } => {
            Error::NewerFormat { file: path.to_owned(), found: version, supported: VERSION }
        }
    })
}
