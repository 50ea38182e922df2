//! [`Archive`]: the logs of the keyspaces that keep theirs longer than the change log keeps
//! changes. See FORMAT.md, "Archive".
//!
//! Events are copied here in the order of their log, a while before the change log drops them.
//! Readers take from here whatever is here.
//!
//! Other logs may have a *remnant* here: on a new disk or a learner, the events that it followed
//! and that its change log lacks or has in key order. It goes when the change log would have dropped them.
//!
//! Invariants:
//!
//! - The change log keeps every change whose event the archive still lacks.
//! - An age or a size takes nothing from readers that the change log keeps anyway. An archive may
//!   have a remnant too, so while the change log has its beginning, nothing younger than that
//!   log's age goes.
//! - Only decided events are copied, so no record ever changes, unless compaction removes it.
//! - The records of a log have no gaps: an event that this replica does not have takes an empty
//!   one.
//! - The files of a dropped log go one by one. An archive that is begun after a drop names it, so
//!   that a start can tell it from what is left of the one before.
//! - Damage is skipped and recorded: it never keeps the node from starting, and readers who need
//!   the damaged events get an error.

mod compaction;
mod reader;
mod record;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use starling_clock::Stamp;
use starling_event::{Event, KeyspaceId, LogId, Provenance};

use super::index::Place;
use super::reader::{LogSlice, LogsReader};
use super::types::Logged;
use super::{PartitionLogs, archive_index, read};
use crate::LogTrim;
use crate::changes::{ChangeLog, ChangeReader};
use crate::log::{LogKind, LogOptions, RecordLog, list_segments, remove_durably, write_failed};
use crate::{Change, Config, DamageLog, Disk, Error, FoundBy, LogRetention, Lsn};
use compaction::Compaction;
pub(super) use reader::ArchiveReader;
use record::{MISSING, stamp_in};
use record::{PART, REMOVED};
pub(crate) use record::{decode, encode};

/// The directory of all archives.
pub(crate) const DIR: &str = "archive";
/// The name of the empty file that says after which drop an archive was begun starts with this.
const SINCE: &str = "since-";
/// Bytes and events copied in one step: commits wait for it.
const STEP_BYTES: usize = 256 << 10;
const STEP_EVENTS: usize = 4096;
/// Empty records written in one step.
const STEP_MISSING: u64 = 1 << 16;
/// How long to wait for pending events to enter their logs before looking again.
const PENDING_MS: u64 = 1000;
/// A segment has at most about this share of the age that its log keeps.
const SEGMENTS_PER_AGE: u64 = 8;
/// Of the places in a finished segment, one in this many is kept in memory.
const MARKS_THINNED: usize = 8;

/// The archive of one log. The event with offset n is record n + 1.
struct Archived<D: Disk> {
    records: RecordLog<D>,
    /// The greatest stamp in each sealed segment, by its first record.
    sealed: BTreeMap<u64, Stamp>,
    /// The greatest stamp after those.
    greatest: Stamp,
    /// When the newest segment was first seen with a record in it.
    opened_ms: Option<u64>,
    /// Up to this offset, each key has one record.
    compacted: u64,
}

/// Copies what the change log will drop next.
struct Pass {
    /// Once it has ended, the change log may drop everything before this change.
    up_to: u64,
    /// The logs still to be copied, and up to which offset.
    todo: BTreeMap<LogId, u64>,
}

/// See the module documentation.
pub(super) struct Archive<D: Disk> {
    disk: Arc<D>,
    salt: u32,
    segment_bytes_max: u64,
    /// How long the change log keeps changes, in milliseconds.
    change_age_ms_max: u64,
    logs: BTreeMap<LogId, Archived<D>>,
    reader: ArchiveReader<D::File>,
    /// The keyspaces that have archives; `None` until that is known.
    kept: Option<BTreeMap<KeyspaceId, LogRetention>>,
    /// Logs whose files are being removed.
    gone: BTreeSet<LogId>,
    /// By log: the last record of the write-ahead log before its latest drop.
    drops: BTreeMap<LogId, Lsn>,
    /// The change log may drop everything before this change.
    covered: u64,
    pass: Option<Pass>,
    trims: BTreeMap<LogId, LogTrim>,
    compaction: Option<Compaction<D>>,
    compact_at: u64,
    /// When to look for pending events, and for old ones.
    look_at: u64,
    expire_at: u64,
    expire_interval_ms: u64,
    damage: DamageLog,
}

/// Whether retention has dropped any change.
fn is_trimmed<D: Disk>(changes: &ChangeLog<D>) -> bool {
    1 < changes.reader().range().0
}

fn dir_of(log: LogId) -> String {
    format!("{DIR}/{:020}-{:010}", log.keyspace.0, log.partition)
}

fn parse_dir(name: &str) -> Option<LogId> {
    let (keyspace, partition) = name.split_once('-')?;
    Some(LogId { keyspace: KeyspaceId(keyspace.parse().ok()?), partition: partition.parse().ok()? })
}

impl<D: Disk> Archive<D> {
    /// Opens the archives of all logs.
    ///
    /// # Errors
    /// [`Error::NewerFormat`] or failed IO.
    pub(super) fn open(
        disk: &Arc<D>,
        config: &Config,
        drops: BTreeMap<LogId, Lsn>,
        damage: DamageLog,
    ) -> Result<Self, Error> {
        let mut archive = Self {
            disk: Arc::clone(disk),
            salt: config.log_salt,
            segment_bytes_max: config.change_segment_bytes_max,
            change_age_ms_max: config.change_age_ms_max,
            logs: BTreeMap::new(),
            reader: ArchiveReader::new(damage.clone()),
            kept: None,
            gone: BTreeSet::new(),
            drops,
            covered: 0,
            pass: None,
            trims: BTreeMap::new(),
            compaction: None,
            compact_at: 0,
            look_at: 0,
            expire_at: 0,
            expire_interval_ms: config.logs.expire_interval_ms,
            damage,
        };
        if disk.exists(DIR).map_err(Error::io("look for", DIR))? {
            let names = disk.list(DIR).map_err(Error::io("list", DIR))?;
            for log in names.iter().filter_map(|name| parse_dir(name)) {
                if let Some(path) = archive.since_path(log)
                    && !disk.exists(&path).map_err(Error::io("look for", &path))?
                {
                    archive.gone.insert(log);
                } else if !list_segments(&**disk, &dir_of(log))?.is_empty() {
                    archive.open_log(log, 1)?;
                }
            }
        }
        Ok(archive)
    }

    /// The file that a log's archive has if it is younger than the log's latest drop; `None` if the
    /// log was never dropped.
    fn since_path(&self, log: LogId) -> Option<String> {
        self.drops.get(&log).map(|up_to| format!("{}/{SINCE}{:020}", dir_of(log), up_to.0))
    }

    /// Notes that logs were dropped after the record `up_to` of the write-ahead log.
    pub(super) fn note_drops(&mut self, logs: &BTreeSet<LogId>, up_to: Lsn) {
        self.drops.extend(logs.iter().map(|log| (*log, up_to)));
    }

    /// Opens the archive of a log, whose directory must exist. A new one begins with record
    /// `start`.
    fn open_log(&mut self, log: LogId, start: u64) -> Result<(), Error> {
        let options = || LogOptions {
            dir: dir_of(log),
            kind: LogKind::Archive,
            salt: self.salt,
            segment_bytes_max: self.segment_bytes_max,
            start,
        };
        let (mut sealed, mut scanned) = (BTreeMap::new(), BTreeMap::new());
        let opened = RecordLog::open(
            &self.disk,
            options(),
            |segment| {
                let index = archive_index::read(&*self.disk, segment)?;
                Ok(index.map(|(entry, greatest)| {
                    sealed.insert(segment.head.first, greatest);
                    entry
                }))
            },
            |first, frame| {
                let greatest: &mut Stamp = scanned.entry(first).or_default();
                for record in frame.records() {
                    let logged = record.and_then(|(_, record)| stamp_in(record));
                    *greatest = logged.unwrap_or_default().max(*greatest);
                }
                Ok(())
            },
        );
        let records = match opened {
            Err(Error::Corrupt { .. }) => {
                RecordLog::open_past_damage(&self.disk, options(), &self.damage)?
            }
            opened => opened?,
        };
        let newest = records.active_first();
        let greatest = newest.and_then(|first| scanned.remove(&first)).unwrap_or_default();
        self.reader.write().insert(log, records.reader());
        let mut archived = Archived { records, sealed, greatest, opened_ms: None, compacted: 0 };
        for (first, greatest) in scanned {
            archived.sealed.insert(first, greatest);
            archived.write_index(&*self.disk, first, greatest)?;
        }
        self.logs.insert(log, archived);
        Ok(())
    }

    pub(super) fn reader(&self) -> &ArchiveReader<D::File> {
        &self.reader
    }

    /// Bytes on disk and in memory.
    pub(super) fn bytes(&self) -> u64 {
        self.logs.values().map(|archived| archived.records.bytes()).sum()
    }

    /// The logs with an archive, and its bytes.
    pub(super) fn sizes(&self) -> impl Iterator<Item = (LogId, u64)> {
        self.logs.iter().map(|(log, archived)| (*log, archived.records.bytes()))
    }

    fn keeps(&self, keyspace: KeyspaceId) -> bool {
        self.kept.as_ref().is_some_and(|kept| kept.contains_key(&keyspace))
    }

    /// Removes the archives of logs that are gone.
    pub(super) fn drop_logs(&mut self, is_gone: impl Fn(LogId) -> bool) {
        for (log, _) in self.logs.extract_if(.., |log, _| is_gone(*log)) {
            self.reader.write().remove(&log);
            self.gone.insert(log);
        }
        self.compaction.take_if(|it| is_gone(it.log));
        if let Some(pass) = &mut self.pass {
            pass.todo.retain(|log, _| !is_gone(*log));
        }
    }

    /// Sets which keyspaces keep their logs longer than the change log keeps changes, and how long.
    fn set_kept(&mut self, kept: BTreeMap<KeyspaceId, LogRetention>, is_trimmed: bool) {
        if kept.keys().any(|keyspace| !self.keeps(*keyspace)) {
            (self.covered, self.pass) = (0, None);
        }
        let mut ended = self.kept.take().unwrap_or_default();
        ended.retain(|keyspace, _| !kept.contains_key(keyspace));
        // Otherwise they stay as remnants.
        self.drop_logs(|log| is_trimmed && ended.contains_key(&log.keyspace));
        self.kept = Some(kept);
        (self.look_at, self.expire_at) = (0, 0);
    }

    /// Gives up the remnants that are too old, or that the change log no longer continues.
    fn drop_remnants(&mut self, now_ms: u64, reader: &LogsReader<D::File>) {
        let is_over = |&(&log, archived): &(&LogId, &Archived<D>)| {
            let greatest = archived.sealed.values().copied().fold(archived.greatest, Stamp::max);
            let next = archived.records.next() - 1;
            self.change_age_ms_max < now_ms.saturating_sub(greatest.time.physical_ms())
                || reader.read_changes(log, next, 1, 0).is_ok_and(|slice| next < slice.first)
        };
        let remnants = self.logs.iter().filter(|(log, _)| !self.keeps(log.keyspace));
        let over: BTreeSet<LogId> = remnants.filter(is_over).map(|(log, _)| *log).collect();
        self.drop_logs(|log| over.contains(&log));
    }

    /// Removes a file of a log that is gone, or a segment that its log no longer keeps; returns
    /// whether there was any.
    fn tidy(&mut self, now_ms: u64, is_trimmed: bool) -> Result<bool, Error> {
        if let Some(&log) = self.gone.first() {
            return self.remove_file(log).map(|()| true);
        }
        if now_ms < self.expire_at {
            return Ok(false);
        }
        let spared_ms = (!is_trimmed).then_some(self.change_age_ms_max);
        for (log, archived) in &mut self.logs {
            let kept = self.kept.as_ref().and_then(|kept| kept.get(&log.keyspace));
            if let Some(kept) = kept
                && archived.expire(
                    &*self.disk,
                    (*kept, self.reader.start(*log)),
                    spared_ms,
                    now_ms,
                )?
            {
                return Ok(true);
            }
        }
        self.expire_at = now_ms.saturating_add(self.expire_interval_ms);
        Ok(false)
    }

    /// Removes a file of a log that is gone.
    fn remove_file(&mut self, log: LogId) -> Result<(), Error> {
        let dir = dir_of(log);
        // What vouches for the segments first, then the oldest, so that a crash leaves no hole.
        let names = self.disk.list(&dir).map_err(Error::io("list", &dir))?;
        if let Some(name) = names.iter().find(|name| name.starts_with(SINCE)).or(names.first()) {
            return remove_durably(&*self.disk, &dir, &format!("{dir}/{name}"));
        }
        self.gone.remove(&log);
        Ok(())
    }

    /// Copies some events of a log from the change log, up to offset `until`; returns whether that
    /// is reached.
    fn copy(
        &mut self,
        (log, until): (LogId, u64),
        reader: &LogsReader<D::File>,
    ) -> Result<bool, Error> {
        if let Some(archived) = self.logs.get_mut(&log) {
            // An earlier write may have failed.
            archived.records.write_out()?;
        }
        let next = self.logs.get(&log).map(|archived| archived.records.next() - 1);
        let from = next.unwrap_or(0);
        if until <= from {
            return self.finish(log).map(|()| true);
        }
        let slice = match reader.read_changes(log, from, STEP_EVENTS, STEP_BYTES) {
            Err(Error::Corrupt { .. }) => self.read_one(log, from, reader)?,
            slice => slice?,
        };
        if next.is_none() {
            if until <= slice.first {
                return Ok(true);
            }
            self.create(log, slice.first)?;
        }
        let archived = self.logs.get_mut(&log).expect("it was created");
        let missing = slice.first - (archived.records.next() - 1);
        for _ in 0..missing.min(STEP_MISSING) {
            archived.records.stage(&[&MISSING]);
        }
        if missing <= STEP_MISSING {
            slice.events.iter().for_each(|logged| archived.stage(logged));
        }
        archived.records.publish();
        archived.records.write_out()?;
        if archived.records.is_segment_full() {
            archived.seal(&*self.disk)?;
        }
        Ok(false)
    }

    /// Appends the events from offset `first` on that are not here yet, and syncs them.
    fn append(&mut self, log: LogId, first: u64, events: &[(Event, Place)]) -> Result<(), Error> {
        if !self.logs.contains_key(&log) {
            self.create(log, first)?;
        }
        let archived = self.logs.get_mut(&log).expect("it was created");
        archived.records.write_out()?;
        while archived.records.next() - 1 < first {
            let missing = first - (archived.records.next() - 1);
            (0..missing.min(STEP_MISSING)).for_each(|_| archived.records.stage(&[&MISSING]));
            archived.records.publish();
            archived.records.write_out()?;
        }
        let mut next = first;
        for (event, place) in events {
            let offset = next;
            next += u64::from(place.span());
            if archived.records.next() <= next {
                let change = Change {
                    sequence: place.sequence(),
                    event: event.clone(),
                    provenance: Provenance::Log,
                    previous: None,
                    again: None,
                };
                archived.stage(&Logged { offset, marks: place.marks(), change });
            }
        }
        archived.records.publish();
        archived.records.write_out()?;
        if archived.records.is_segment_full() {
            archived.seal(&*self.disk)?;
        }
        archived.records.sync()
    }

    /// Reads the event at `from`; if it is damaged, passes over it.
    fn read_one(
        &self,
        log: LogId,
        from: u64,
        reader: &LogsReader<D::File>,
    ) -> Result<LogSlice, Error> {
        match reader.read_changes(log, from, 1, 0) {
            Err(error @ Error::Corrupt { .. }) => {
                self.damage.note_error(FoundBy::Work, &error);
                Ok(LogSlice { first: from + 1, ..LogSlice::default() })
            }
            slice => slice,
        }
    }

    /// Creates the archive of a log, beginning with offset `first`.
    fn create(&mut self, log: LogId, first: u64) -> Result<(), Error> {
        while self.gone.contains(&log) {
            self.remove_file(log)?;
        }
        let dir = dir_of(log);
        for (dir, parent) in [(DIR, ""), (&dir, DIR)] {
            self.disk.create_dir(dir).map_err(Error::io("create", dir))?;
            self.disk.sync_dir(parent).map_err(write_failed("sync", dir))?;
        }
        if let Some(path) = self.since_path(log) {
            if !self.disk.exists(&path).map_err(Error::io("look for", &path))? {
                self.disk.create(&path).map_err(Error::io("create", &path))?;
            }
            self.disk.sync_dir(&dir).map_err(write_failed("sync", &dir))?;
        }
        self.open_log(log, first + 1)
    }

    fn finish(&mut self, log: LogId) -> Result<(), Error> {
        self.logs.get_mut(&log).map_or(Ok(()), |archived| archived.records.sync())
    }
}

impl<D: Disk> Archived<D> {
    fn stage(&mut self, logged: &Logged) {
        let is_hole = logged.change.event.is_hole();
        // A crash may have left the first records of a batch.
        while self.records.next() < logged.next() {
            self.records.stage(&[if is_hole { &REMOVED } else { &PART }]);
        }
        if is_hole {
            return self.records.stage(&[&REMOVED]);
        }
        let mut record = Vec::new();
        encode(logged, &mut record);
        self.records.stage(&[&record]);
        self.greatest = self.greatest.max(logged.change.event.stamp);
    }

    /// Ends the newest segment.
    fn seal(&mut self, disk: &D) -> Result<(), Error> {
        let Some(first) = self.records.seal()? else { return Ok(()) };
        self.opened_ms = None;
        let greatest = std::mem::take(&mut self.greatest);
        self.sealed.insert(first, greatest);
        self.records.thin_marks(first, MARKS_THINNED);
        self.write_index(disk, first, greatest)
    }

    fn write_index(&self, disk: &D, first: u64, greatest: Stamp) -> Result<(), Error> {
        let write = |entry: &_| archive_index::write(disk, entry, greatest);
        match self.records.with_segment(first, write) {
            // The next start reads the segment instead.
            Some(Err(Error::Full { .. })) | None => Ok(()),
            Some(written) => written,
        }
    }

    /// Ends the newest segment, or removes the oldest one, if it is time to; returns whether it
    /// was. Events younger than `spared_ms` stay, whatever `kept` says, unless they are
    /// before the `start` of the log.
    fn expire(
        &mut self,
        disk: &D,
        (kept, start): (LogRetention, u64),
        spared_ms: Option<u64>,
        now_ms: u64,
    ) -> Result<bool, Error> {
        let age_ms = kept.age_ms.unwrap_or(u64::MAX);
        if self.records.has_open_segment() {
            let opened_ms = *self.opened_ms.get_or_insert(now_ms);
            if opened_ms.saturating_add(age_ms / SEGMENTS_PER_AGE) < now_ms {
                return self.seal(disk).map(|()| true);
            }
        }
        // The newest segment stays: it has the offset to continue from.
        let oldest = self.records.oldest_sealed().filter(|_| 1 < self.records.segments());
        let Some((first, next)) = oldest else { return Ok(false) };
        let greatest = self.sealed.get(&first).copied().unwrap_or(Stamp::MAX);
        let size = self.records.with_segment(first, |entry| entry.segment.len).unwrap_or(0);
        let is_surplus = kept.bytes.is_some_and(|bytes| bytes <= self.records.bytes() - size);
        let is_within = |ms| now_ms <= greatest.time.physical_ms().saturating_add(ms);
        let is_kept = spared_ms.is_some_and(is_within) || (!is_surplus && is_within(age_ms));
        if is_kept && start < next - 1 {
            return Ok(false);
        }
        if let Some(path) = self.records.with_segment(first, |entry| entry.segment.path.clone()) {
            let (dir, _) = path.rsplit_once('/').unwrap_or_default();
            remove_durably(disk, dir, &archive_index::path(&path))?;
        }
        self.records.remove_oldest()?;
        self.sealed.remove(&first);
        Ok(true)
    }
}

impl<D: Disk> PartitionLogs<D> {
    /// Sets which keyspaces keep their logs longer than the change log keeps changes, and how long.
    pub(crate) fn set_retentions(
        &mut self,
        kept: BTreeMap<KeyspaceId, LogRetention>,
        changes: &ChangeLog<D>,
    ) {
        self.archive.set_kept(kept, is_trimmed(changes));
    }

    /// Sets which logs lose records for other reasons than age and size.
    pub(crate) fn set_trims(&mut self, trims: BTreeMap<LogId, LogTrim>) {
        let archive = &mut self.archive;
        archive.reader.set_starts(trims.iter().map(|(log, trim)| (*log, trim.start)).collect());
        archive
            .compaction
            .take_if(|it| trims.get(&it.log).is_none_or(|trim| trim.compaction_lag_ms.is_none()));
        archive.trims = trims;
    }

    /// The change log may drop everything before this change.
    pub(crate) fn archived(&self) -> u64 {
        match &self.archive.kept {
            None => 0,
            Some(kept) if kept.is_empty() => u64::MAX,
            Some(_) => self.archive.covered,
        }
    }

    /// Removes what no archive keeps any more, a file at a time; returns whether there was any.
    ///
    /// # Errors
    /// Failed IO: the next attempt continues. [`Error::WriteFailed`]: the archive is unusable until
    /// restart.
    pub(crate) fn tidy_archive(
        &mut self,
        now_ms: u64,
        changes: &ChangeLog<D>,
    ) -> Result<bool, Error> {
        if self.archive.kept.is_some() && self.archive.expire_at <= now_ms {
            let reader = self.reader(changes.reader());
            self.archive.drop_remnants(now_ms, &reader);
        }
        self.archive.tidy(now_ms, is_trimmed(changes))
    }

    /// Whether [`Self::archive_some`] has something to do.
    pub(crate) fn is_archiving(&self) -> bool {
        self.archive.pass.is_some()
    }

    /// Up to which change to [begin archiving](Self::begin_archiving); `None` if there is no need
    /// to. `sealed` tells where the last segment of the change log ends that has no later changes
    /// than its argument.
    pub(crate) fn find_unarchived(
        &mut self,
        now_ms: u64,
        sealed: impl Fn(u64) -> u64,
    ) -> Option<u64> {
        let (archived, archive) = (self.archived(), &self.archive);
        let is_over = archive.kept.is_none() || sealed(u64::MAX) <= archived;
        if is_over || archive.pass.is_some() || now_ms < archive.look_at {
            return None;
        }
        self.settle();
        let Self { replicas, archive, .. } = self;
        let kept = replicas.iter().filter(|(log, _)| archive.keeps(log.keyspace));
        let pending = kept.filter_map(|(_, replica)| replica.pending.first_change()).min();
        let up_to = sealed(pending.unwrap_or(u64::MAX));
        if up_to <= archived {
            archive.look_at = now_ms.saturating_add(PENDING_MS);
            return None;
        }
        Some(up_to)
    }

    /// Starts to archive all changes before `up_to` whose events are in a log. They must be
    /// readable.
    pub(crate) fn begin_archiving(&mut self, up_to: u64) {
        let indexes = read(&self.indexes);
        let kept = indexes.iter().filter(|(log, _)| self.archive.keeps(log.keyspace));
        let todo = kept.map(|(log, index)| (*log, index.end.next)).collect();
        self.archive.pass = Some(Pass { up_to, todo });
    }

    /// Archives some events.
    ///
    /// # Errors
    /// [`Error::Full`], [`Error::Io`]: the next attempt continues. [`Error::WriteFailed`]: the
    /// archive is unusable until restart.
    pub(crate) fn archive_some(&mut self, changes: ChangeReader<D::File>) -> Result<(), Error> {
        let reader = self.reader(changes);
        let archive = &mut self.archive;
        let Some(pass) = &archive.pass else { return Ok(()) };
        let Some((&log, &until)) = pass.todo.first_key_value() else {
            archive.covered = pass.up_to;
            archive.pass = None;
            return Ok(());
        };
        if archive.copy((log, until), &reader)?
            && let Some(pass) = &mut archive.pass
        {
            pass.todo.remove(&log);
        }
        Ok(())
    }

    /// Whether the keyspace keeps its logs longer than the change log keeps changes.
    pub(crate) fn is_kept(&self, keyspace: KeyspaceId) -> bool {
        self.archive.keeps(keyspace)
    }

    /// If a change before this one enters a log of the keyspace now, the change log may drop it
    /// before it is archived. 0 if the keyspace has no archives.
    pub(crate) fn archiving_from(&self, keyspace: KeyspaceId) -> u64 {
        let Archive { covered, pass, .. } = &self.archive;
        let from = pass.as_ref().map_or(*covered, |pass| pass.up_to);
        if self.is_kept(keyspace) { from } else { 0 }
    }

    /// Archives a log up to its end here, because its index will begin later.
    ///
    /// # Errors
    /// As [`Self::archive_some`].
    pub(crate) fn archive_all(
        &mut self,
        log: LogId,
        changes: ChangeReader<D::File>,
    ) -> Result<(), Error> {
        let (reader, until) = (self.reader(changes), self.position(log).next);
        while !self.archive.copy((log, until), &reader)? {}
        Ok(())
    }

    /// Archives events of another replica from offset `first` on, which may be in no change here:
    /// merges have dropped them. Everything before must be [archived].
    ///
    /// # Errors
    /// As [`Self::archive_some`].
    ///
    /// [archived]: Self::archive_all
    pub(crate) fn archive_page(
        &mut self,
        log: LogId,
        first: u64,
        events: &[(Event, Place)],
    ) -> Result<(), Error> {
        self.archive.append(log, first, events)
    }
}
