//! [`Store`]: the files of all archives and what they hold, shared by readers, the writer and its job.
//!
//! Invariants:
//!
//! - A log holds no descriptor and no buffer: each read and each write opens its file.
//! - Files change only through a [`Files`], of which there is one at a time. Readers never wait for a sync.
//! - The files of a dropped log go one by one. An archive that is begun after a drop names it, so that a start
//!   can tell it from what is left of the one before.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use starling_event::LogId;

use super::holding::{Holding, Position};
use super::segment::{SegmentWriter, Stored};
use super::{DIR, dir_of, remove_if_there};
use crate::erasures::Erasures;
use crate::log::{LogKind, Segment, remove_durably, segment_path, spare_path, write_failed};
use crate::partition_log::archive_index;
use crate::partition_log::types::Logged;
use crate::{Config, DamageLog, Disk, Error, Lsn};

/// The name of the empty file that says after which drop an archive was begun starts with this.
const SINCE: &str = "since-";
/// A segment grows to this part of its archive, since only whole segments are freed.
const SEGMENTS_MIN: u64 = 8;
/// It may always grow to this part of the greatest size.
const SMALL_PART: u64 = 64;

/// See the module documentation.
pub(crate) struct Store {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) config: Config,
    pub(super) damage: DamageLog,
    pub(crate) erasures: Erasures,
    holdings: RwLock<BTreeMap<LogId, Holding>>,
    /// Held while a name is opened, and exclusively while it is given to another file.
    names: RwLock<()>,
    drops: Mutex<Drops>,
}

/// The logs that were dropped.
#[derive(Debug, Default)]
pub(super) struct Drops {
    /// By log: the last record of the write-ahead log before its latest drop.
    pub(super) latest: BTreeMap<LogId, Lsn>,
    /// Those that may still have files.
    pub(super) gone: BTreeSet<LogId>,
    /// Those that were dropped since the current job began, which must leave them alone.
    pub(super) during_job: BTreeSet<LogId>,
}

/// The right to change files.
pub(super) struct Files<'a> {
    pub(super) store: &'a Store,
    pub(super) drops: MutexGuard<'a, Drops>,
}

impl Store {
    pub(super) fn new(disk: Arc<dyn Disk>, config: Config, damage: DamageLog) -> Self {
        let (erasures, holdings, names, drops) = Default::default();
        Self { disk, config, damage, erasures, holdings, names, drops }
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

    /// The same without waiting for a job's write.
    pub(super) fn try_files(&self) -> Option<Files<'_>> {
        Some(Files { store: self, drops: self.drops.try_lock().ok()? })
    }

    /// The same for a job; `None` if the log was dropped since that began.
    pub(super) fn files_for_job(&self, log: LogId) -> Option<Files<'_>> {
        Some(self.files()).filter(|files| !files.drops.during_job.contains(&log))
    }

    /// The first offset of a log that its keyspace has not removed.
    pub(crate) fn start(&self, log: LogId) -> u64 {
        self.look(log, Holding::start)
    }

    /// The first offset that is neither removed nor lost.
    pub(crate) fn first_kept(&self, log: LogId) -> u64 {
        let after = |at: u64, lost: &Range<u64>| if lost.contains(&at) { lost.end } else { at };
        self.look(log, |holding| holding.lost.iter().fold(holding.start(), after))
    }

    /// Whether another replica may have some of these offsets, which this one should have and has not.
    pub(crate) fn lacks(&self, log: LogId, offsets: Range<u64>) -> bool {
        let meets = |it: &Range<u64>| it.start < offsets.end && offsets.start < it.end;
        !offsets.is_empty() && self.look(log, Holding::lacking).iter().any(meets)
    }

    /// The offsets from `from` on of the first segment that has any.
    pub(crate) fn archived(&self, log: LogId, from: u64) -> Option<Range<u64>> {
        self.look(log, |holding| {
            let Range { start, end } = holding.segments_from(from).first()?.offsets;
            Some(start.max(from)..end)
        })
    }

    /// Events of the segment that has offset `from`, as in [`Stored::read`]; none if there is no such segment.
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

    /// As [`Stored::offset_at`]; 0 if the segment is gone. For jobs, which no compaction runs beside.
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
    /// Archives those of the events, which are in offset order, that are neither removed nor archived yet.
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

    /// Writes consecutive events at the beginning of the offsets `free`.
    fn write(&mut self, log: LogId, free: Range<u64>, events: &[Logged]) -> Result<(), Error> {
        let Store { disk, config, erasures, .. } = self.store;
        let (mut events, latest) = (Cow::Borrowed(events), erasures.latest(log.keyspace));
        if events.iter().any(|it| it.change.event.first_stamp() < latest) {
            erasures.redact_all(events.to_mut().iter_mut().map(|it| &mut it.change.event));
        }
        let (dir, most) = (dir_of(log), config.change_segment_bytes_max);
        let before = self.store.look(log, |holding| {
            let before = holding.segments_from(free.start.checked_sub(1)?).first()?;
            let full = (holding.archived_bytes() / SEGMENTS_MIN).clamp(most / SMALL_PART, most);
            // New events would keep the removed ones on the disk.
            let is_open = holding.start() <= before.offsets.start && !before.is_ragged;
            (before.offsets.end == free.start && is_open && before.bytes < full)
                .then(|| Stored::clone(before))
        });
        // A file that has been damaged must not stop the log.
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
        self.install(log, writer, free.end)?;
        self.store.change(log, |holding| holding.compacted = holding.compacted.min(free.start));
        Ok(())
    }

    /// Makes a file durable under its name, and lets readers have its offsets before `until`.
    pub(super) fn install(
        &mut self,
        log: LogId,
        writer: SegmentWriter,
        until: u64,
    ) -> Result<(), Error> {
        let (disk, dir) = (&*self.store.disk, dir_of(log));
        let (written, mut stored) = writer.finish()?;
        let path = segment_path(&dir, stored.offsets.start + 1);
        stored.is_ragged = until < stored.offsets.end;
        stored.offsets.end = stored.offsets.end.min(until);
        let put = || self.store.change(log, |holding| holding.put(stored.clone()));
        if written == path {
            put();
        } else {
            // While it is open, the rename does not wait for its blocks to be freed.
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
        let (disk, dir) = (&*self.store.disk, dir_of(log));
        while self.drops.gone.contains(&log) {
            self.remove_dropped(log)?;
        }
        let is_first = self.store.look(log, |holding| holding.segments.is_empty());
        // This also opens them, so that no sync fails for lack of a descriptor.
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

    /// The file that a log's archive has if it is younger than the log's latest drop; `None` if the log was never
    /// dropped.
    pub(super) fn since_path(&self, log: LogId) -> Option<String> {
        self.drops.latest.get(&log).map(|up_to| format!("{}/{SINCE}{:020}", dir_of(log), up_to.0))
    }

    /// Forgets the logs that are gone. Their files go later.
    pub(super) fn drop_logs(&mut self, is_gone: impl Fn(LogId) -> bool) {
        let _names = self.store.lock_names();
        self.store.holdings_mut().retain(|&log, holding| {
            if !is_gone(log) {
                return true;
            }
            self.drops.gone.insert(log);
            self.drops.during_job.insert(log);
            *holding = Holding { deleted: holding.deleted, ..Holding::default() };
            0 < holding.deleted
        });
    }

    /// Removes a file of a log that is gone.
    pub(super) fn remove_dropped(&mut self, log: LogId) -> Result<(), Error> {
        let (disk, dir) = (&*self.store.disk, dir_of(log));
        if disk.exists(&dir).map_err(Error::io("look for", &dir))? {
            let names = disk.list(&dir).map_err(Error::io("list", &dir))?;
            // What vouches for the segments goes first.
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
        let (disk, dir) = (&*self.store.disk, dir_of(log));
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
