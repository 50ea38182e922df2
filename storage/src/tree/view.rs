//! [`TreeView`]: reads the tree as of when the view was taken, and later inserts into its active
//! memtable.
//!
//! Invariants:
//!
//! - A view is cheap to create and clone, readable from any thread, and never waits for a write.
//! - A point read stops at a table only if no remaining table can have a newer version.
//! - Memory is bounded by the caller's limits: `limit` events, and about `bytes_max` bytes plus one
//!   event.
//! - Damage is an error of the read that finds it: a read never omits what it could not read.

use std::borrow::Borrow;
use std::sync::Arc;

use bytes::Bytes;
use starling_clock::Stamp;

use super::Snapshot;
use super::address::Address;
use super::cursor::{MergeCursor, Source};
use super::digests;
use super::internal_key::{self, SearchKey};
use super::marks;
use super::memtable::Entry;
use super::stored::{Stored, StoredRef};
use super::table::{FoundEvent, NotCached, Reach, Table, TableCursor, key_hash};
use crate::config::Floors;
use crate::error::Error;
use crate::types::{Digest, Horizon, Order};
use starling_event::{Event, EventId, KEY_SIZE_MAX, KeyspaceId};

/// Larger values take too long to copy for a read that must not wait, in bytes.
const CACHED_BYTES_MAX: usize = 64 << 10;

/// Events in order, up to the limits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The events.
    pub events: Vec<Event>,
    /// Whether a limit ended the read: there may be more.
    pub more: bool,
}

/// Limits on the result of a read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// At most this many events.
    pub(crate) events: usize,
    /// Stop once keys, attributes and payloads take this many bytes; the first event is returned
    /// whatever its size.
    pub(crate) bytes: usize,
}

impl Limits {
    pub(super) fn reached(self, events: usize, bytes: usize) -> bool {
        self.events <= events || (events > 0 && self.bytes <= bytes)
    }
}

/// A snapshot of the tree.
#[derive(Clone)]
pub(crate) struct TreeView {
    pub(super) snapshot: Arc<Snapshot>,
    /// For scans that skip dead keys.
    pub(crate) floors: Option<Arc<Floors>>,
}

impl TreeView {
    pub(super) fn new(snapshot: Arc<Snapshot>) -> Self {
        Self { snapshot, floors: None }
    }

    /// The key's newest event at or before `at`, without replaced ones; tombstones are returned.
    ///
    /// # Errors
    /// [`Error::Corrupt`] or [`Error::Io`] if a table that may have it cannot be read.
    pub(crate) fn get(
        &self,
        partition: u32,
        keyspace: KeyspaceId,
        key: &[u8],
        at: Stamp,
    ) -> Result<Option<Event>, Error> {
        let found = self.locate_counting(partition, keyspace, key, at)?;
        found.map(|found| found.event(partition, keyspace, key)).transpose()
    }

    /// The key's newest event without its payload, which is neither read nor copied.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub(crate) fn newest_head(
        &self,
        partition: u32,
        keyspace: KeyspaceId,
        key: &[u8],
    ) -> Result<Option<Event>, Error> {
        let Some(found) = self.locate(partition, keyspace, key, Stamp::MAX)? else {
            return Ok(None);
        };
        let stored = match &found {
            Located::Memtable(entry) => entry.stored(),
            Located::Table(table, event) => {
                event.borrowed().ok_or_else(|| damaged(table.path()))?
            }
        };
        let attributes = &stored.body[..stored.body.len() - stored.split().1.len()];
        let head = StoredRef::new(stored.kind, stored.request, attributes).to_stored();
        Ok(Some(head.event(partition, keyspace, Bytes::copy_from_slice(key), found.stamp())))
    }

    /// The key's newest event in any of these partitions.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub(crate) fn get_across(
        &self,
        partitions: &[u32],
        keyspace: KeyspaceId,
        key: &[u8],
    ) -> Result<Option<Event>, Error> {
        let found = self.locate_newest(partitions, keyspace, key, Table::get)?;
        found.map(|(partition, found)| found.event(partition, keyspace, key)).transpose()
    }

    /// As [`Self::get_across`], if memtables and cached blocks tell it.
    ///
    /// # Errors
    /// [`NotCached`] if they do not, or the event is large or damaged.
    pub(crate) fn get_cached(
        &self,
        partitions: &[u32],
        keyspace: KeyspaceId,
        key: &[u8],
    ) -> Result<Option<Event>, NotCached> {
        let cached = |table: &Arc<Table>, target: &[u8], hash| {
            table.look_up(target, hash, Reach::Cache).unwrap_or(Err(NotCached))
        };
        match self.locate_newest(partitions, keyspace, key, cached)? {
            None => Ok(None),
            Some((_, found)) if !found.is_at_hand() => Err(NotCached),
            Some((partition, found)) => {
                found.event(partition, keyspace, key).map(Some).map_err(|_| NotCached)
            }
        }
    }

    /// Finds the result of [`Self::get_across`] and its partition. It goes from new sources to old ones, so an
    /// event in one partition spares the search of older tables in all others.
    fn locate_newest<E>(
        &self,
        partitions: &[u32],
        keyspace: KeyspaceId,
        key: &[u8],
        get: impl Fn(&Arc<Table>, &[u8], u64) -> Result<Option<FoundEvent>, E>,
    ) -> Result<Option<(u32, Located<'_>)>, E> {
        if key.len() > KEY_SIZE_MAX {
            return Ok(None);
        }
        let mut search = SearchKey::new(0, keyspace, key, Stamp::MAX);
        let hash = key_hash(internal_key::prefix_of(search.as_bytes()));
        let (mut best, mut newest) = (None, None);
        let beats = |stamp, newest| newest < Some(stamp) && !marks::is_mark(stamp);
        for &partition in partitions {
            let prefix = internal_key::prefix_of(search.move_to(partition));
            for memtable in self.snapshot.memtables_of(prefix) {
                if let Some(entry) =
                    memtable.get(prefix, hash, Stamp::MAX).filter(|it| beats(it.stamp(), newest))
                {
                    (newest, best) =
                        (Some(entry.stamp()), Some((partition, Located::Memtable(entry))));
                }
            }
        }
        for table in self.snapshot.version.tables() {
            if Some(table.bounds().stamp_greatest) <= newest {
                break;
            }
            for &partition in partitions {
                let target = search.move_to(partition);
                if table.may_show(partition, internal_key::prefix_of(target))
                    && let Some(found) =
                        get(table, target, hash)?.filter(|it| beats(it.stamp, newest))
                {
                    (newest, best) =
                        (Some(found.stamp), Some((partition, Located::Table(table, found))));
                }
            }
        }
        Ok(best)
    }

    /// Finds the result of [`Self::get`].
    fn locate_counting(
        &self,
        partition: u32,
        keyspace: KeyspaceId,
        key: &[u8],
        mut at: Stamp,
    ) -> Result<Option<Located<'_>>, Error> {
        loop {
            let found = self.locate(partition, keyspace, key, at)?;
            let Some(stamp) = found.as_ref().map(Located::stamp) else { return Ok(None) };
            // A key's newest event is never replaced.
            let id = EventId { keyspace, key, stamp };
            if at == Stamp::MAX || !self.is_replaced(partition, id)? {
                return Ok(found);
            }
            at = Stamp::from_bits(stamp.to_bits() - 1).expect("it is below another one");
        }
    }

    /// Whether the event does not count because a later one of its request is here.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub(crate) fn is_replaced(&self, partition: u32, id: EventId<'_>) -> Result<bool, Error> {
        self.contains(partition, EventId { stamp: marks::replaced(id.stamp), ..id })
    }

    /// Whether any event of the key may be replaced.
    fn has_replaced(
        &self,
        partition: u32,
        keyspace: KeyspaceId,
        key: &[u8],
    ) -> Result<bool, Error> {
        let target = SearchKey::new(partition, keyspace, key, marks::GREATEST);
        let prefix = internal_key::prefix_of(target.as_bytes());
        let place = (prefix, key_hash(prefix), marks::GREATEST);
        let tables = self.snapshot.version.tables();
        let found = self.locate_any(tables, partition, place, || &target)?;
        Ok(found.is_some_and(|found| marks::HORIZON_GREATEST < found.stamp()))
    }

    /// The stamp of the key's newest event.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub(crate) fn newest_stamp(
        &self,
        partition: u32,
        keyspace: KeyspaceId,
        key: &[u8],
    ) -> Result<Option<Stamp>, Error> {
        let found = self.locate(partition, keyspace, key, Stamp::MAX)?;
        Ok(found.map(|found| found.stamp()))
    }

    /// [`Self::newest_stamp`] for an event in `partition` with a known address.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub(crate) fn newest_stamp_at(
        &self,
        partition: u32,
        address: Address<'_>,
    ) -> Result<Option<Stamp>, Error> {
        let prefix = internal_key::prefix_of(address.key);
        let place = (prefix, address.key_hash, Stamp::MAX);
        let target = || SearchKey::newest_of(prefix);
        Ok(self.locate_in(partition, place, target)?.map(|found| found.stamp()))
    }

    /// Splits the tables into the recent ones, which have an event from `stamp` on, and the old ones.
    fn split_tables(&self, stamp: Stamp) -> (&[Arc<Table>], &[Arc<Table>]) {
        let tables = self.snapshot.version.tables();
        tables.split_at(tables.partition_point(|table| stamp <= table.bounds().stamp_greatest))
    }

    /// The greatest stamp of the tables whose events are all older than `stamp`, if there are any.
    pub(crate) fn greatest_of_old_tables(&self, stamp: Stamp) -> Option<Stamp> {
        let (_, old) = self.split_tables(stamp);
        old.first().map(|table| table.bounds().stamp_greatest)
    }

    /// As [`Self::newest_stamp_at`], without the tables whose events are all older than `stamp`.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub(crate) fn newest_without_old_tables(
        &self,
        partition: u32,
        address: Address<'_>,
        stamp: Stamp,
    ) -> Result<Option<Stamp>, Error> {
        let prefix = internal_key::prefix_of(address.key);
        let place = (prefix, address.key_hash, Stamp::MAX);
        let (recent, _) = self.split_tables(stamp);
        let found = self.locate_any(recent, partition, place, || SearchKey::newest_of(prefix))?;
        Ok(found.map(|found| found.stamp()).filter(|stamp| !marks::is_mark(*stamp)))
    }

    /// The key's greatest stamp up to `bound`, among its versions and the newest dropped one.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub(crate) fn stamp_up_to(
        &self,
        partition: u32,
        keyspace: KeyspaceId,
        key: &[u8],
        bound: Stamp,
    ) -> Result<Option<Stamp>, Error> {
        let kept = self.locate(partition, keyspace, key, bound)?.map(|found| found.stamp());
        let dropped = self.horizon(partition, keyspace, key)?.map(|horizon| horizon.gone);
        Ok(kept.max(dropped.filter(|gone| *gone <= bound)))
    }

    /// Prefetches what [`Self::newest_stamp_at`] will read.
    pub(crate) fn prefetch(&self, address: Address<'_>) {
        for memtable in self.snapshot.memtables() {
            memtable.prefetch(address.key_hash);
        }
    }

    /// Whether this event is here.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub(crate) fn contains(&self, partition: u32, id: EventId<'_>) -> Result<bool, Error> {
        let internal = internal_key::encode(partition, id.keyspace, id.key, id.stamp);
        if self.snapshot.memtables_of(&internal).any(|memtable| memtable.contains(&internal)) {
            return Ok(true);
        }
        let hash = key_hash(internal_key::prefix_of(&internal));
        for table in self.snapshot.version.tables() {
            let bounds = table.bounds();
            if bounds.stamp_greatest < id.stamp {
                break;
            }
            if id.stamp < bounds.stamp_least || !table.may_show(partition, &internal) {
                continue;
            }
            if table.get(&internal, hash)?.is_some_and(|found| found.stamp == id.stamp) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The key's versions with `from` <= stamp <= `to`, without replaced ones; oldest first with
    /// [`Order::Ascending`]. In either order the cost is proportional to the result.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub(crate) fn versions(
        &self,
        partition: u32,
        keyspace: KeyspaceId,
        key: &[u8],
        (from, to): (Stamp, Stamp),
        order: Order,
        limits: Limits,
    ) -> Result<Page, Error> {
        if key.len() > KEY_SIZE_MAX || to < from {
            return Ok(Page::default());
        }
        let has_replaced = self.has_replaced(partition, keyspace, key)?;
        let newest = internal_key::encode(partition, keyspace, key, to);
        // Just above the oldest wanted version.
        let mut end = internal_key::encode(partition, keyspace, key, from.max(marks::FIRST_EVENT));
        end.push(0);
        let mut cursor = MergeCursor::new(self.sources(partition, Some(&newest))?);
        match order {
            Order::Descending => cursor.seek(&newest)?,
            Order::Ascending => cursor.seek_before(&end)?,
        }
        let (mut page, mut bytes) = (Page::default(), 0);
        while let Some(internal) = cursor.key() {
            if internal < newest.as_slice() || end.as_slice() <= internal {
                break;
            }
            if has_replaced {
                let stamp = internal_key::stamp_of(internal).ok_or_else(no_internal_key)?;
                if self.is_replaced(partition, EventId { keyspace, key, stamp })? {
                    cursor.advance()?;
                    continue;
                }
            }
            if limits.reached(page.events.len(), bytes) {
                page.more = true;
                break;
            }
            cursor.arrive()?;
            let internal = cursor.key().expect("it has not moved");
            let event = event(cursor.stored()?, internal)?;
            bytes += event.data_size();
            page.events.push(event);
            cursor.advance()?;
        }
        Ok(page)
    }

    /// The stamp of the key's newest version that retention has dropped.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub(crate) fn newest_dropped(
        &self,
        partition: u32,
        keyspace: KeyspaceId,
        key: &[u8],
    ) -> Result<Option<Stamp>, Error> {
        if key.len() > KEY_SIZE_MAX {
            return Ok(None);
        }
        let target = SearchKey::new(partition, keyspace, key, marks::HORIZON_GREATEST);
        let prefix = internal_key::prefix_of(target.as_bytes());
        let hash = key_hash(prefix);
        let mut gone = None;
        // Only merges and flushes create horizons.
        for table in
            self.snapshot.version.tables().iter().filter(|it| it.may_show(partition, prefix))
        {
            let Some(found) = table.get(target.as_bytes(), hash)? else { continue };
            let stored = found.borrowed().ok_or_else(|| damaged(table.path()))?;
            gone = gone.max(marks::gone(found.stamp, stored));
        }
        Ok(gone)
    }

    /// How far back the key's versions go here; `None` if retention dropped none.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub(crate) fn horizon(
        &self,
        partition: u32,
        keyspace: KeyspaceId,
        key: &[u8],
    ) -> Result<Option<Horizon>, Error> {
        let Some(gone) = self.newest_dropped(partition, keyspace, key)? else { return Ok(None) };
        let newest = internal_key::encode(partition, keyspace, key, Stamp::MAX);
        let prefix = internal_key::prefix_of(&newest);
        let mut cursor = MergeCursor::new(self.sources(partition, Some(&newest))?);
        cursor.seek_before(&internal_key::seek_version(prefix, gone))?;
        while let Some(internal) = cursor.key().filter(|internal| internal.starts_with(prefix)) {
            let oldest = internal_key::stamp_of(internal).ok_or_else(no_internal_key)?;
            if !self.is_replaced(partition, EventId { keyspace, key, stamp: oldest })? {
                return Ok(Some(Horizon { gone, oldest }));
            }
            cursor.advance()?;
        }
        Ok(None)
    }

    /// A digest of all events of the partition: the sum over tables and memtables. Each event is in
    /// exactly one of them, as an existing event is not inserted again.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub(crate) fn digest(&self, partition: u32) -> Result<Digest, Error> {
        let mut digest = Digest::default();
        for memtable in self.snapshot.memtables() {
            digest.combine(memtable.digest(partition));
        }
        for table in self.snapshot.version.tables() {
            digest.combine(digests::of_partition(table, partition)?);
        }
        Ok(digest)
    }

    fn locate(
        &self,
        partition: u32,
        keyspace: KeyspaceId,
        key: &[u8],
        at: Stamp,
    ) -> Result<Option<Located<'_>>, Error> {
        if key.len() > KEY_SIZE_MAX {
            return Ok(None);
        }
        let target = SearchKey::new(partition, keyspace, key, at);
        let prefix = internal_key::prefix_of(target.as_bytes());
        self.locate_in(partition, (prefix, key_hash(prefix), at), || &target)
    }

    /// Calls `target` only if tables must be read.
    fn locate_in<T: Borrow<SearchKey>>(
        &self,
        partition: u32,
        place: (&[u8], u64, Stamp),
        target: impl FnOnce() -> T,
    ) -> Result<Option<Located<'_>>, Error> {
        let found = self.locate_any(self.snapshot.version.tables(), partition, place, target)?;
        Ok(found.filter(|found| !marks::is_mark(found.stamp())))
    }

    /// As [`Self::locate_in`], including marks.
    fn locate_any<'a, T: Borrow<SearchKey>>(
        &'a self,
        tables: &'a [Arc<Table>],
        partition: u32,
        (prefix, hash, at): (&[u8], u64, Stamp),
        target: impl FnOnce() -> T,
    ) -> Result<Option<Located<'a>>, Error> {
        let mut best: Option<Located<'_>> = None;
        for memtable in self.snapshot.memtables_of(prefix) {
            let Some(entry) = memtable.get(prefix, hash, at) else { continue };
            if best.as_ref().is_none_or(|best| best.stamp() < entry.stamp()) {
                best = Some(Located::Memtable(entry));
            }
        }
        if tables.is_empty() {
            return Ok(best);
        }
        let target = target();
        let target = target.borrow().as_bytes();
        if best.is_none() {
            // Wait for the filters of all tables at once, and not for each in turn.
            let spanning = tables.iter().filter(|table| table.spans(partition));
            spanning.for_each(|table| table.prefetch_filter(target, hash));
        }
        for table in tables {
            let bounds = table.bounds();
            let newest = best.as_ref().map(Located::stamp);
            if newest.is_some_and(|newest| bounds.stamp_greatest <= newest) {
                break;
            }
            if at < bounds.stamp_least || !table.may_show(partition, prefix) {
                continue;
            }
            let Some(found) = table.get(target, hash)? else { continue };
            if newest.is_none_or(|newest| newest < found.stamp) {
                best = Some(Located::Table(table, found));
            }
        }
        Ok(best)
    }

    /// An unpositioned cursor over everything that may have events of `partition`.
    pub(super) fn cursor(&self, partition: u32) -> Result<MergeCursor<'_>, Error> {
        Ok(MergeCursor::new(self.sources(partition, None)?))
    }

    /// Sources that may have events of `partition`; with `newest`, only versions of its key that
    /// are no newer.
    pub(super) fn sources(
        &self,
        partition: u32,
        newest: Option<&[u8]>,
    ) -> Result<Vec<Source<'_>>, Error> {
        let memtables = self.snapshot.memtables();
        let snapshot = &self.snapshot;
        let most = 1 + snapshot.frozen.len() + snapshot.version.tables().len();
        let mut sources = Vec::with_capacity(most);
        sources.extend(memtables.map(|memtable| Source::Memtable(memtable, memtable.none())));
        let newest = newest.map(|newest| (newest, key_hash(internal_key::prefix_of(newest))));
        for table in self.snapshot.version.tables() {
            let wanted = table.spans(partition)
                && match newest {
                    Some((newest, hash)) => table.may_contain(newest, hash)?,
                    None => true,
                };
            if wanted {
                sources.push(Source::Table(Box::new(TableCursor::new(Arc::clone(table), true))));
            }
        }
        Ok(sources)
    }
}

/// Where a version of a key is.
enum Located<'a> {
    Memtable(Entry<'a>),
    Table(&'a Table, FoundEvent),
}

impl Located<'_> {
    fn stamp(&self) -> Stamp {
        match self {
            Self::Memtable(entry) => entry.stamp(),
            Self::Table(_, found) => found.stamp,
        }
    }

    /// Whether the event is small, and all in memory.
    fn is_at_hand(&self) -> bool {
        let stored = match self {
            Self::Memtable(entry) => Some(entry.stored()),
            Self::Table(_, found) => found.borrowed(),
        };
        stored.is_some_and(|stored| stored.body.len() <= CACHED_BYTES_MAX && !stored.is_placed)
    }

    fn event(&self, partition: u32, keyspace: KeyspaceId, key: &[u8]) -> Result<Event, Error> {
        let stored = match self {
            Self::Memtable(entry) => entry.stored().to_stored(),
            Self::Table(table, found) => found.stored(table)?,
        };
        Ok(stored.event(partition, keyspace, Bytes::copy_from_slice(key), self.stamp()))
    }
}

fn damaged(table: &str) -> Error {
    Error::corrupt(table, 0, "malformed event")
}

pub(super) fn is_in(partition: u32, internal: &[u8]) -> bool {
    internal.starts_with(&partition.to_be_bytes())
}

pub(super) fn event(stored: Stored, internal: &[u8]) -> Result<Event, Error> {
    stored.into_event(internal).ok_or_else(no_internal_key)
}

/// With a valid checksum only a faulty writer can cause this; it is refused all the same.
pub(super) fn no_internal_key() -> Error {
    Error::corrupt("a table", 0, "malformed internal key")
}
