//! [`View`]: reads of the tree, the change log and the logs of partitions, from any thread.
//!
//! Invariants:
//!
//! - A view is cheap to clone and never waits for a write or a sync.
//! - Reads of the tree see everything applied before the view was taken, and may see later events.
//!   Reads of the change log see what is published when they run.
//! - A read as of a stamp always gives the same result, through any view, except for events with
//!   lower stamps that arrive later (such as copies) and for history dropped by retention. A view
//!   keeps its tables and memtables alive: what merges drop stays readable through it and takes up
//!   disk and memory until the view goes. It has no other cost.
//! - Memory is bounded by the caller's limits.
//! - No read returns an erased value, however old the view is.
//! - Damage is an error, never silently skipped.

use std::ops::Range;

use starling_clock::Stamp;
use starling_event::KEY_SIZE_MAX;
use starling_mutation::{self as mutation, Mutation};

use crate::changes::ChangeReader;
use crate::partition_log::LogsReader;
use crate::tree::{Addresses, Limits, TreeView};
use crate::{
    Action, Change, Digest, Error, Event, EventId, Horizon, KeyspaceDigest, KeyspaceId, LogId,
    LogSlice, Order, PartitionCursor, Previous, Scan, ScanPage, SpanPage,
};

pub use crate::tree::{NotCached, Page};

/// A snapshot for reads. See the module documentation.
#[derive(Clone)]
pub struct View {
    tree: TreeView,
    changes: ChangeReader,
    logs: LogsReader,
}

impl View {
    pub(crate) fn new(tree: TreeView, changes: ChangeReader, logs: LogsReader) -> Self {
        Self { tree, changes, logs }
    }

    pub(crate) fn tree(&self) -> &TreeView {
        &self.tree
    }

    /// Removes the values that these erasures cover from all reads, at once and without the disk.
    /// This lasts only until a restart, so [`Storage::erase`](crate::Storage::erase) must follow.
    pub fn hide(&self, erasures: &[crate::Erasure]) {
        self.logs.erasures().hide(erasures);
    }

    /// The key's newest event at or before `at`, deletes included. [`Stamp::MAX`] for the newest of
    /// all.
    ///
    /// # Errors
    /// [`Error::Corrupt`], [`Error::Missing`] or a failed read.
    pub fn get(
        &self,
        partition: u32,
        keyspace: KeyspaceId,
        key: &[u8],
        at: Stamp,
    ) -> Result<Option<Event>, Error> {
        Ok(self.logs.erasures().redacted(self.tree.get(partition, keyspace, key, at)?))
    }

    /// The key's newest event, deletes included, without waiting for the disk.
    ///
    /// # Errors
    /// [`NotCached`] if that takes [`Self::get`].
    pub fn get_cached(
        &self,
        partition: u32,
        keyspace: KeyspaceId,
        key: &[u8],
    ) -> Result<Option<Event>, NotCached> {
        self.get_across_cached(&[partition], keyspace, key)
    }

    /// The key's newest event in any of these partitions, deletes included.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub fn get_across(
        &self,
        partitions: &[u32],
        keyspace: KeyspaceId,
        key: &[u8],
    ) -> Result<Option<Event>, Error> {
        Ok(self.logs.erasures().redacted(self.tree.get_across(partitions, keyspace, key)?))
    }

    /// The same without waiting for the disk.
    ///
    /// # Errors
    /// [`NotCached`] if that takes [`Self::get_across`].
    pub fn get_across_cached(
        &self,
        partitions: &[u32],
        keyspace: KeyspaceId,
        key: &[u8],
    ) -> Result<Option<Event>, NotCached> {
        Ok(self.logs.erasures().redacted(self.tree.get_cached(partitions, keyspace, key)?))
    }

    /// The stamp of the key's newest event.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub fn newest_stamp(
        &self,
        partition: u32,
        keyspace: KeyspaceId,
        key: &[u8],
    ) -> Result<Option<Stamp>, Error> {
        self.tree.newest_stamp(partition, keyspace, key)
    }

    /// Reads what a search for the key's newest event reads in the tables that have a stamp from
    /// `from` on, so that a later search finds those blocks in a cache.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub fn prefetch(&self, log: LogId, key: &[u8], from: Stamp) -> Result<(), Error> {
        if key.len() <= KEY_SIZE_MAX {
            let mut addresses = Addresses::default();
            let id = EventId { keyspace: log.keyspace, key, stamp: Stamp::MAX };
            let address = addresses.push(log.partition, id);
            self.tree.newest_without_old_tables(log.partition, addresses.get(address), from)?;
        }
        Ok(())
    }

    /// The key's events with `from` <= stamp <= `to`: at most `limit`, and at most about
    /// `bytes_max` bytes of keys, attributes and payloads, but at least one event.
    ///
    /// # Errors
    /// As [`Self::get`].
    #[expect(clippy::too_many_arguments, reason = "a query has that many parts")]
    pub fn versions(
        &self,
        partition: u32,
        keyspace: KeyspaceId,
        key: &[u8],
        from: Stamp,
        to: Stamp,
        order: Order,
        limit: usize,
        bytes_max: usize,
    ) -> Result<Page, Error> {
        let limits = Limits { events: limit, bytes: bytes_max };
        let mut page = self.tree.versions(partition, keyspace, key, (from, to), order, limits)?;
        self.logs.erasures().redact_all(&mut page.events);
        Ok(page)
    }

    /// The key's newest event at or before `at`. Unlike a history, this includes the earlier attempts
    /// of a write that got a new stamp, because the log has those too.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub fn attempt_at(&self, log: LogId, key: &[u8], at: Stamp) -> Result<Option<Event>, Error> {
        let id = EventId { keyspace: log.keyspace, key, stamp: at };
        let mut event = self.tree.listed_event(log.partition, id)?;
        self.logs.erasures().redact_all(&mut event);
        Ok(event)
    }

    /// As [`Self::scan_page`], in ascending order, over `scan.partition` and every `step`th
    /// partition after it up to `last`, with a single search for all of them. `scan.after` applies
    /// to the first.
    ///
    /// # Panics
    /// If `step` is 0.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub fn scan_partitions(
        &self,
        scan: &Scan<'_>,
        last: u32,
        step: u32,
    ) -> Result<SpanPage, Error> {
        let mut page = self.tree.scan_partitions(scan, scan.partition..=last, step)?;
        self.logs.erasures().redact_all(&mut page.events);
        Ok(page)
    }

    /// As [`Self::scan_page`] over these partitions instead of the scan's own, in the order of their keys.
    /// A key that is in several appears with its newest event.
    ///
    /// # Panics
    /// If there are no partitions, or the scan is of the past.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub fn scan_interleaved(&self, scan: &Scan<'_>, partitions: &[u32]) -> Result<ScanPage, Error> {
        let mut page = self.tree.scan_interleaved(scan, partitions)?;
        self.logs.erasures().redact_all(&mut page.events);
        Ok(page)
    }

    /// One version of each key in a range, deletes included, as far as the limits of `scan` allow.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub fn scan_page(&self, scan: &Scan<'_>) -> Result<ScanPage, Error> {
        let mut page = self.tree.scan(scan)?;
        self.logs.erasures().redact_all(&mut page.events);
        Ok(page)
    }

    /// How far back the key's versions go here; `None` if none was dropped or erased. Versions older
    /// than [`Horizon::gone`] cannot answer a read as of a stamp, as versions between them may be
    /// missing.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub fn horizon(
        &self,
        partition: u32,
        keyspace: KeyspaceId,
        key: &[u8],
    ) -> Result<Option<Horizon>, Error> {
        let (dropped, erased) = (
            self.tree.horizon(partition, keyspace, key)?,
            self.logs.erasures().before(keyspace, key),
        );
        // Another replica may not know of the erasure yet, and have versions that are not here.
        let gone = erased
            .to_bits()
            .checked_sub(1)
            .and_then(Stamp::from_bits)
            .filter(|_| !mutation::is(Mutation::ErasureWithoutHorizon));
        let Some(gone) = gone.filter(|gone| dropped.is_none_or(|it| it.gone < *gone)) else {
            return Ok(dropped);
        };
        let kept =
            self.versions(partition, keyspace, key, erased, Stamp::MAX, Order::Ascending, 1, 1)?;
        Ok(Some(Horizon { gone, oldest: kept.events.first().map_or(erased, |it| it.stamp) }))
    }

    /// The newest version of the key that retention has dropped here. Unlike [`Self::horizon`], this
    /// does not count erased versions, which stay as deletes.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub fn newest_dropped(&self, log: LogId, key: &[u8]) -> Result<Option<Stamp>, Error> {
        Ok(self.tree.horizon(log.partition, log.keyspace, key)?.map(|horizon| horizon.gone))
    }

    /// The replaced and deleted entries of an index are erased if they are older than this stamp.
    pub fn obsolete_before(&self, keyspace: KeyspaceId) -> Stamp {
        self.logs.erasures().obsolete(keyspace)
    }

    /// Up to this stamp, all replicas of the log have had the same events.
    pub fn tombstone_floor(&self, log: LogId) -> Stamp {
        self.tree.floors.as_ref().map_or(Stamp::ZERO, |it| it.of(log.partition, log.keyspace))
    }

    /// The partition's events after a position, by keyspace, key, and stamp descending. Limits as
    /// in [`Self::versions`].
    ///
    /// # Errors
    /// As [`Self::get`].
    pub fn partition_events(
        &self,
        partition: u32,
        after: Option<&PartitionCursor>,
        limit: usize,
        bytes_max: usize,
    ) -> Result<Page, Error> {
        let limits = Limits { events: limit, bytes: bytes_max };
        let mut page = self.tree.partition_events(partition, after, limits)?;
        self.logs.erasures().redact_all(&mut page.events);
        Ok(page)
    }

    /// As [`Self::partition_events`] without payloads, for comparing replicas. Payloads are neither
    /// copied nor counted, but a page ends once it has read past 16 MiB of them.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub fn partition_identities(
        &self,
        partition: u32,
        after: Option<&PartitionCursor>,
        limit: usize,
        bytes_max: usize,
    ) -> Result<Page, Error> {
        let limits = Limits { events: limit, bytes: bytes_max };
        self.tree.partition_identities(partition, after, limits)
    }

    /// Visits the identity and action of every event of the partition, in the order of
    /// [`Self::partition_events`], in constant memory.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub fn visit_partition(
        &self,
        partition: u32,
        visit: impl FnMut(EventId<'_>, Action),
    ) -> Result<(), Error> {
        self.tree.visit_partition(partition, visit)
    }

    /// A digest of all events of the partition, to compare with another replica's. Tables store
    /// theirs, so no event is read.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub fn digest(&self, partition: u32) -> Result<Digest, Error> {
        self.tree.digest(partition)
    }

    /// A digest of the events up to `up_to` for each keyspace in the partition, ordered by id.
    /// Reads the partition's keys in memtables, and in tables only the logs with newer events.
    ///
    /// Tables whose digests are unknown must be read once. The result is `None` if that takes more than
    /// [`crate::DIGEST_STEP_EVENTS`] events: the next call continues there.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub fn keyspace_digests(
        &self,
        partition: u32,
        up_to: Stamp,
    ) -> Result<Option<Vec<KeyspaceDigest>>, Error> {
        self.tree.keyspace_digests(partition, up_to, crate::types::DIGEST_STEP_EVENTS)
    }

    /// As [`Self::keyspace_digests`], but the digests also count the events that retention has
    /// dropped. So they are equal at replicas that have applied the same events.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub fn applied_digests(
        &self,
        partition: u32,
        up_to: Stamp,
    ) -> Result<Option<Vec<KeyspaceDigest>>, Error> {
        let stored = self.keyspace_digests(partition, up_to)?;
        Ok(stored.map(|stored| self.tree.with_removed(partition, up_to, stored)))
    }

    /// The first change kept, and one past the last readable one.
    pub fn change_range(&self) -> (u64, u64) {
        self.changes.range()
    }

    /// Changes from sequence `from` on: at most `limit`, and at most about `bytes_max` bytes, but
    /// at least one. Empty at the end. None has [`Previous::AtMost`]: those stamps are looked up now.
    ///
    /// # Errors
    /// [`Error::Gap`] if `from` is past retention, or a repair has lost it; otherwise as [`Self::get`].
    pub fn changes(&self, from: u64, limit: usize, bytes_max: usize) -> Result<Vec<Change>, Error> {
        let mut changes = self.changes.read(from, limit, bytes_max)?;
        for Change { event, previous, .. } in &mut changes {
            if let Previous::AtMost(bound) = *previous {
                let Event { partition, keyspace, ref key, .. } = *event;
                *previous = self.tree.stamp_up_to(partition, keyspace, key, bound)?.into();
            }
        }
        if !mutation::is(Mutation::ErasedInChanges) {
            self.logs.erasures().redact_all(changes.iter_mut().map(|it| &mut it.event));
        }
        Ok(changes)
    }

    /// The first kept sequence whose event is stamped `stamp` or later; the end if there is none.
    /// Later sequences may have earlier stamps, as the log is in order of application.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub fn changes_at(&self, stamp: Stamp) -> Result<u64, Error> {
        self.changes.seek(stamp)
    }

    /// Events of a partition's log from offset `from` on: at most `limit`, and at most about
    /// `bytes_max` bytes, but at least one. Those that its keyspace has removed, or that are not here, are
    /// passed over.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub fn log(
        &self,
        log: LogId,
        from: u64,
        limit: usize,
        bytes_max: usize,
    ) -> Result<LogSlice, Error> {
        self.redacting(log, || {
            self.logs.read(log, from.max(self.logs.start(log)), limit, bytes_max)
        })
    }

    /// Reads a log without erased values. Finding them in a batch takes long, so that ends once they have left the disk.
    fn redacting<E>(
        &self,
        log: LogId,
        read: impl FnOnce() -> Result<LogSlice, E>,
    ) -> Result<LogSlice, E> {
        let unpurged = self.logs.erasures().unpurged(log.keyspace);
        let mut slice = read()?;
        if Stamp::ZERO < unpurged && !mutation::is(Mutation::ErasedInLog) {
            let events = slice.events.iter_mut().map(|it| &mut it.change.event);
            self.logs.erasures().redact_all(events.filter(|it| it.first_stamp() < unpurged));
        }
        Ok(slice)
    }

    /// As [`Self::log`], for consumers, who must not take what this replica lacks for the end of retention.
    ///
    /// # Errors
    /// [`Error::Lacking`] if another replica may have events that it would pass over; otherwise as [`Self::get`].
    pub fn whole_log(
        &self,
        log: LogId,
        from: u64,
        limit: usize,
        bytes_max: usize,
    ) -> Result<LogSlice, Error> {
        let mut passed = from.max(self.logs.start(log));
        loop {
            let slice = self.log(log, from, limit, bytes_max)?;
            // What was lacking during the read may have come before the check, so it reads once more.
            if slice.first <= passed {
                return Ok(slice);
            }
            passed = slice.first;
            self.check_whole(log, from..passed)?;
        }
    }

    /// As [`Self::log_at`], in the manner of [`Self::whole_log`].
    ///
    /// # Errors
    /// As [`Self::whole_log`].
    pub fn whole_log_at(&self, log: LogId, stamp: Stamp) -> Result<u64, Error> {
        if stamp != Stamp::MAX && self.logs.lacks(log, 0..u64::MAX) {
            let from = self.logs.after_older(log, stamp)?;
            self.check_whole(log, from..self.logs.seek_from(log, from, stamp)?)?;
        }
        self.log_at(log, stamp)
    }

    fn check_whole(&self, log: LogId, offsets: Range<u64>) -> Result<(), Error> {
        let is_lacking = self.logs.lacks(log, offsets) && !mutation::is(Mutation::GapWhileLacking);
        if is_lacking { Err(Error::Lacking) } else { Ok(()) }
    }

    /// As [`Self::log`], for a reader that is near the end and must not wait.
    ///
    /// # Errors
    /// [`NotCached`] unless the rest of the log is short and in memory.
    pub fn log_cached(
        &self,
        log: LogId,
        from: u64,
        limit: usize,
        bytes_max: usize,
    ) -> Result<LogSlice, NotCached> {
        let from = from.max(self.logs.start(log));
        self.redacting(log, || self.logs.read_recent(log, from, limit, bytes_max).ok_or(NotCached))
    }

    /// Where a partition's log ends here.
    #[must_use]
    pub fn log_end(&self, log: LogId) -> crate::LogPosition {
        self.logs.end(log)
    }

    /// The offsets of a partition's log, from the first one that is neither removed nor lost.
    #[must_use]
    pub fn log_offsets(&self, log: LogId) -> Range<u64> {
        self.logs.offsets(log)
    }

    /// The last offsets that retention has removed from a partition's log, as far as they had nothing
    /// for consumers.
    #[must_use]
    pub fn removed_tail(&self, log: LogId) -> crate::RemovedTail {
        self.logs.removed_tail(log)
    }

    /// Counts the events at these offsets of a partition's log. An end of `u64::MAX` stands for the
    /// end of the log here.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub fn count_log(
        &self,
        log: LogId,
        offsets: Range<u64>,
        counting: crate::Counting,
    ) -> Result<crate::EventCount, Error> {
        self.logs.count(log, offsets, counting)
    }

    /// Visits the schedule of a log in the order of its times, from after a time and a stamp on, until
    /// `visit` returns `false`. Each place comes with its value if that is still due then.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub fn visit_due_values(
        &self,
        log: LogId,
        after: (u64, Stamp),
        mut visit: impl FnMut((u64, Stamp), Option<Event>) -> bool,
    ) -> Result<(), Error> {
        let from = crate::expiry::Slot { deadline_ms: after.0, stamp: after.1 };
        self.tree.visit_schedule(log, from, |slot, key| {
            if slot == from {
                return Ok(true);
            }
            let is_due = |value: &Event| {
                value.stamp == slot.stamp && value.borrow().due_ms() == Some(slot.deadline_ms)
            };
            // Most entries are about expiries or replaced values, whose payloads are not worth reading.
            let head = self.tree.newest_head(log.partition, log.keyspace, key)?;
            let value = match head.filter(is_due) {
                Some(_) => self.get(log.partition, log.keyspace, key, slot.stamp)?.filter(is_due),
                None => None,
            };
            Ok(visit((slot.deadline_ms, slot.stamp), value))
        })
    }

    /// The logs with their deleted records: replicas need them until they are gone.
    pub(crate) fn logs(&self) -> &LogsReader {
        &self.logs
    }

    /// The offset of the first event in a partition's log that is stamped `stamp` or later and not
    /// marked late; the end of the log if there is none.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub fn log_at(&self, log: LogId, stamp: Stamp) -> Result<u64, Error> {
        Ok(self.logs.seek(log, stamp)?.max(self.logs.start(log)))
    }
}
