//! [`Store`]: the files of all archives and the record of what they hold. Readers, the writing
//! thread and the archive job share it.
//!
//! Invariants:
//!
//! - A log keeps no open file and no buffer: each read and each write opens its file.
//! - Files change only through a [`Files`] guard, and only one guard exists at a time. Readers
//!   never wait for a sync.
//! - The files of a dropped log are removed one by one. If the log gets a new archive, a marker
//!   file names the drop, so that recovery can tell the new archive from the remains of the old
//!   one.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use starling_event::LogId;

use super::holding::{Holding, Position};
use super::removed_tail::RemovedTail;
use super::segment::{SegmentWriter, Stored};
use super::{DIR, dir_of, remove_if_there};
use crate::erasures::Erasures;
use crate::log::{LogKind, Segment, remove_durably, segment_path, spare_path, write_failed};
use crate::partition_log::archive_index;
use crate::partition_log::census::Census;
use crate::partition_log::types::Logged;
use crate::{Config, DamageLog, Disk, Error, Lsn};

/// The prefix of the empty marker file whose name says after which drop an archive was created.
const SINCE: &str = "since-";
/// A segment grows to the size of its archive divided by this. Only whole segments can be freed, so
/// an archive needs several.
const SEGMENTS_MIN: u64 = 8;
/// However small the archive, a segment may grow to the maximum segment size divided by this.
const SMALL_PART: u64 = 64;

/// See the module documentation.
pub(crate) struct Store {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) config: Config,
    pub(super) damage: DamageLog,
    pub(crate) erasures: Erasures,
    holdings: RwLock<BTreeMap<LogId, Holding>>,
    /// Held for reading while a segment is opened by name, and for writing while a segment is
    /// replaced or removed.
    names: RwLock<()>,
    drops: Mutex<Drops>,
    censuses: Mutex<BTreeMap<LogId, Arc<Mutex<Census>>>>,
}

/// The logs that were dropped.
#[derive(Debug, Default)]
pub(super) struct Drops {
    /// By log: the last record of the write-ahead log before its latest drop.
    pub(super) latest: BTreeMap<LogId, Lsn>,
    /// The dropped logs that may still have files.
    pub(super) gone: BTreeSet<LogId>,
    /// The logs that were dropped since the current job began. The job must not touch them.
    pub(super) during_job: BTreeSet<LogId>,
}

/// A guard that gives the exclusive right to change archive files.
pub(super) struct Files<'a> {
    pub(super) store: &'a Store,
    pub(super) drops: MutexGuard<'a, Drops>,
}

impl Store {
    pub(super) fn new(disk: Arc<dyn Disk>, config: Config, damage: DamageLog) -> Self {
        Self {
            disk,
            config,
            damage,
            erasures: Erasures::default(),
            holdings: RwLock::default(),
            names: RwLock::default(),
            drops: Mutex::default(),
            censuses: Mutex::default(),
        }
    }

    pub(super) fn holdings(&self) -> RwLockReadGuard<'_, BTreeMap<LogId, Holding>> {
        self.holdings.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn holdings_mut(&self) -> RwLockWriteGuard<'_, BTreeMap<LogId, Holding>> {
        self.holdings.write().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn look<T>(&self, log: LogId, look: impl FnOnce(&Holding) -> T) -> T {
        look(self.holdings().get(&log).unwrap_or(&Holding::default()))
    }

    pub(super) fn change<T>(&self, log: LogId, change: impl FnOnce(&mut Holding) -> T) -> T {
        change(self.holdings_mut().entry(log).or_default())
    }

    pub(super) fn files(&self) -> Files<'_> {
        Files { store: self, drops: self.drops.lock().unwrap_or_else(PoisonError::into_inner) }
    }

    /// Like [`Self::files`], but returns `None` instead of waiting for a job's write.
    pub(super) fn try_files(&self) -> Option<Files<'_>> {
        Some(Files { store: self, drops: self.drops.try_lock().ok()? })
    }

    /// Like [`Self::files`], for a job. Returns `None` if the log was dropped since the job began.
    pub(super) fn files_for_job(&self, log: LogId) -> Option<Files<'_>> {
        Some(self.files()).filter(|files| !files.drops.during_job.contains(&log))
    }

    fn censuses(&self) -> MutexGuard<'_, BTreeMap<LogId, Arc<Mutex<Census>>>> {
        self.censuses.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What has been counted of a log.
    pub(in crate::partition_log) fn census(&self, log: LogId) -> Arc<Mutex<Census>> {
        Arc::clone(self.censuses().entry(log).or_default())
    }

    /// Forgets what has been counted of a log, after its offsets have got other contents. This does
    /// not wait for a count that is under way, whose findings are forgotten too.
    pub(in crate::partition_log) fn forget_census(&self, log: LogId) {
        self.censuses().remove(&log);
    }

    /// The first offset of a log that its keyspace has not removed.
    pub(crate) fn start(&self, log: LogId) -> u64 {
        self.look(log, Holding::start)
    }

    /// The last offsets that retention has removed from a log, as far as they had no events.
    pub(crate) fn removed_tail(&self, log: LogId) -> RemovedTail {
        self.look(log, |holding| holding.removed_tail)
    }

    /// The first offset that is neither removed nor lost.
    pub(crate) fn first_kept(&self, log: LogId) -> u64 {
        let after = |at: u64, lost: &Range<u64>| if lost.contains(&at) { lost.end } else { at };
        self.look(log, |holding| holding.lost.iter().fold(holding.start(), after))
    }

    /// Whether any of these offsets is lacking: missing at this replica, but perhaps available at
    /// another.
    pub(crate) fn lacks(&self, log: LogId, offsets: Range<u64>) -> bool {
        let meets = |it: &Range<u64>| it.start < offsets.end && offsets.start < it.end;
        !offsets.is_empty() && self.look(log, Holding::lacking).iter().any(meets)
    }

    /// The first range of offsets at or after `from` that one segment holds.
    pub(crate) fn archived(&self, log: LogId, from: u64) -> Option<Range<u64>> {
        self.look(log, |holding| {
            let Range { start, end } = holding.segments_from(from).first()?.offsets;
            Some(start.max(from)..end)
        })
    }

    /// Reads events from the segment that contains offset `from`, as [`Stored::read`] does. Returns
    /// no events if there is no such segment.
    ///
    /// # Errors
    /// [`Error::Corrupt`] or a failed read.
    pub(crate) fn read(
        &self,
        log: LogId,
        from: u64,
        limit: usize,
        bytes_max: usize,
    ) -> Result<Vec<Logged>, Error> {
        let names = self.names.read().unwrap_or_else(PoisonError::into_inner);
        let stored = self.look(log, |holding| holding.segments_from(from).first().cloned());
        let Some(stored) = stored.filter(|it| it.offsets.start <= from) else {
            return Ok(Vec::new());
        };
        let first = stored.offsets.start + 1;
        let file = Segment::open_read(&*self.disk, &dir_of(log), LogKind::Archive, first)?;
        drop(names);
        stored.read(&Segment { len: stored.bytes, ..file }, (log, from), (limit.max(1), bytes_max))
    }

    /// As [`Stored::offset_at`]; 0 if the segment is gone. Only for jobs, because no compaction can
    /// replace the file while another job runs.
    pub(super) fn offset_at(&self, log: LogId, Position { segment, byte }: Position) -> u64 {
        let stored = self.look(log, |holding| holding.segments_from(segment).first().cloned());
        stored.filter(|it| it.offsets.start == segment).map_or(0, |stored| {
            let file = Segment::open_read(&*self.disk, &dir_of(log), LogKind::Archive, segment + 1);
            stored.offset_at(byte, file.ok().as_ref())
        })
    }

    fn lock_names(&self) -> RwLockWriteGuard<'_, ()> {
        self.names.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Files<'_> {
    /// Archives the events that are neither removed nor archived yet. `events` must be in offset
    /// order.
    pub(super) fn add(&mut self, log: LogId, mut events: &[Logged]) -> Result<(), Error> {
        while let Some(first) = events.first() {
            let (free, start) =
                self.store.look(log, |it| (it.unarchived(first.offset), it.start()));
            let mut count = events.partition_point(|it| it.next() <= free.start.max(start));
            if count == 0 {
                let follows =
                    |it: &&[Logged]| it[0].next() == it[1].offset && it[1].offset < free.end;
                count = 1 + events.windows(2).take_while(follows).count();
                self.write(log, free, &events[..count])?;
            }
            events = &events[count..];
        }
        Ok(())
    }

    /// Writes consecutive events at the beginning of `free`, a range of offsets that no segment
    /// covers.
    fn write(&mut self, log: LogId, free: Range<u64>, events: &[Logged]) -> Result<(), Error> {
        let Store { disk, config, erasures, .. } = self.store;
        let mut events = Cow::Borrowed(events);
        let latest = erasures.latest(log.keyspace);
        if events.iter().any(|it| it.change.event.first_stamp() < latest) {
            erasures.redact_all(events.to_mut().iter_mut().map(|it| &mut it.change.event));
        }
        if self.store.look(log, |holding| free.start < holding.compacted) {
            self.unmark_compacted(log)?;
        }
        self.store.change(log, |holding| {
            holding.compacted = holding.compacted.min(free.start);
            holding.lowest_added = holding.lowest_added.min(free.start);
        });
        let dir = dir_of(log);
        let most = config.change_segment_bytes_max;
        let before = self.store.look(log, |holding| {
            let before = holding.segments_from(free.start.checked_sub(1)?).first()?;
            let full = (holding.archived_bytes() / SEGMENTS_MIN).clamp(most / SMALL_PART, most);
            // Do not append to a segment with removed events: new events would keep those on the
            // disk for longer.
            let is_open = holding.start() <= before.offsets.start && !before.is_ragged;
            // The size of the events behind a long hole would not be known.
            let is_open = is_open && !before.may_have_long_hole();
            (before.offsets.end == free.start && is_open && before.bytes < full)
                .then(|| Stored::clone(before))
        });
        // If the previous segment is damaged, start a new one, so that the log can still grow.
        let resumed = before.and_then(|before| {
            let file = Segment::open(&**disk, &dir, LogKind::Archive, before.offsets.start + 1);
            Some(SegmentWriter::resume(file.ok().filter(|it| before.bytes <= it.len)?, before))
        });
        let mut writer = if let Some(writer) = resumed {
            writer
        } else {
            self.create_dir(log)?;
            SegmentWriter::create(&**disk, spare_path(&dir), config.log_salt, free.start)?
        };
        writer.write(&events)?;
        self.install(log, writer, free.end)
    }

    /// Syncs a segment, gives it its final name, and makes its offsets before `until` visible to
    /// readers.
    pub(super) fn install(
        &mut self,
        log: LogId,
        writer: SegmentWriter,
        until: u64,
    ) -> Result<(), Error> {
        let disk = &*self.store.disk;
        let dir = dir_of(log);
        let (written, mut stored) = writer.finish()?;
        let path = segment_path(&dir, stored.offsets.start + 1);
        stored.is_ragged = until < stored.offsets.end;
        stored.offsets.end = stored.offsets.end.min(until);
        let put = || self.store.change(log, |holding| holding.put(stored.clone()));
        if written == path {
            put();
        } else {
            // Keep the old file open, so that the rename does not wait for its blocks to be freed.
            let _replaced = disk.open_read(&path);
            if disk.exists(&path).map_err(Error::io("look for", &path))? {
                remove_durably(disk, &dir, &archive_index::path(&path))?;
            }
            let names = self.store.lock_names();
            disk.rename(&written, &path).map_err(Error::io("rename", &written))?;
            put();
            drop(names);
            disk.sync_dir(&dir).map_err(write_failed("sync", &dir))?;
        }
        stored.write_index(disk, &path);
        Ok(())
    }

    fn create_dir(&mut self, log: LogId) -> Result<(), Error> {
        let disk = &*self.store.disk;
        let dir = dir_of(log);
        while self.drops.gone.contains(&log) {
            self.remove_dropped(log)?;
        }
        let is_first = self.store.look(log, |holding| holding.segments.is_empty());
        // `create_dir` also opens each directory, so that a later sync cannot fail for lack of a
        // file descriptor.
        for (dir, parent) in [(DIR, ""), (&dir, DIR)] {
            disk.create_dir(dir).map_err(Error::io("create", dir))?;
            if is_first {
                disk.sync_dir(parent).map_err(write_failed("sync", dir))?;
            }
        }
        if let Some(path) = self.since_path(log).filter(|_| is_first) {
            if !disk.exists(&path).map_err(Error::io("look for", &path))? {
                disk.create(&path).map_err(Error::io("create", &path))?;
            }
            disk.sync_dir(&dir).map_err(write_failed("sync", &dir))?;
        }
        Ok(())
    }

    /// The path of the marker file that shows that a log's archive was created after the log's
    /// latest drop; `None` if the log was never dropped.
    pub(super) fn since_path(&self, log: LogId) -> Option<String> {
        self.drops.latest.get(&log).map(|up_to| format!("{}/{SINCE}{:020}", dir_of(log), up_to.0))
    }

    /// Forgets the logs that are gone. Their files are removed later.
    pub(super) fn drop_logs(&mut self, is_gone: impl Fn(LogId) -> bool) {
        let _names = self.store.lock_names();
        self.store.censuses().retain(|log, _| !is_gone(*log));
        self.store.holdings_mut().retain(|&log, holding| {
            if !is_gone(log) {
                return true;
            }
            self.drops.gone.insert(log);
            self.drops.during_job.insert(log);
            *holding = Holding { deleted: holding.deleted, ..Holding::default() };
            holding.deleted > 0
        });
    }

    /// Removes one file of a dropped log, or its directory once that is empty.
    pub(super) fn remove_dropped(&mut self, log: LogId) -> Result<(), Error> {
        let disk = &*self.store.disk;
        let dir = dir_of(log);
        if disk.exists(&dir).map_err(Error::io("look for", &dir))? {
            let names = disk.list(&dir).map_err(Error::io("list", &dir))?;
            // Remove the marker file first, so that after a crash the remaining segments do not
            // look valid.
            if let Some(name) = names.iter().find(|name| name.starts_with(SINCE)).or(names.first())
            {
                return remove_durably(disk, &dir, &format!("{dir}/{name}"));
            }
            disk.remove_dir(&dir).map_err(Error::io("remove", &dir))?;
        }
        self.drops.gone.remove(&log);
        Ok(())
    }

    /// Removes the segment that begins at offset `first`.
    pub(super) fn remove(&mut self, log: LogId, first: u64) -> Result<(), Error> {
        let disk = &*self.store.disk;
        let dir = dir_of(log);
        let path = segment_path(&dir, first + 1);
        remove_if_there(disk, &archive_index::path(&path))?;
        let _open = disk.open_read(&path);
        let names = self.store.lock_names();
        remove_if_there(disk, &path)?;
        self.store.change(log, |holding| holding.segments.retain(|it| it.offsets.start != first));
        drop(names);
        disk.sync_dir(&dir).map_err(Error::io("sync", &dir))
    }
}
