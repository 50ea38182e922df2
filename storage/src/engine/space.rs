//! When the change log drops a segment, and where space comes from when the disk is short.
//!
//! Invariants:
//!
//! - A segment goes only once each log has a synced copy of what it keeps there. If the copying falls behind,
//!   writers are slowed down.
//! - Writes are refused once the free space, not counting the reserve, cannot hold the writes that are
//!   still in memory. This keeps the reserve for the work that frees space.
//! - A recent segment goes only once the traces of its requests are in a file.
//! - Space comes back in this order: what is dead; the change log, if much of it is dead; keyspaces that wait for an
//!   undrop, which the node purges; the archive of the largest keyspace that is no topic and has no retention of its own.
//!   If that keyspace has no archive, its oldest events move there from the change log, or are
//!   removed if the disk has no room for that copy. A log that loses events like this *gives way*.
//! - A segment stays while it has events that wait for their offsets, unless their log is *stranded*.
//!   A stranded log is allowed to give way, is behind another replica, and cannot catch up because
//!   the disk is exhausted. Its waiting events occupy the room that catching up needs. So they are
//!   dropped, and fetched again from the other replica.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

use starling_mutation::{self as mutation, Mutation};

use super::Storage;
use crate::partition_log::ArchiveJob;
use crate::{DamagedFiles, Disk, Error, KeyspaceId, LogId, Progress, Sync, Write};

/// A disk is short with less room than this part of its data, and exhausted with less than that part.
const SHORT_PART: u64 = 4;
const EXHAUSTED_PART: u64 = 16;
/// The change log is shortened early only if this part of it is dead: copying the rest frees nothing.
const DEAD_PART: u64 = 4;
/// A segment is not dropped early until it is this many `expire_interval_ms` old, so that readers
/// and lagging replicas can catch up. An exhausted disk does not wait.
const SPARED_INTERVALS: u64 = 3;
/// A flush is assumed to shrink a memtable by at most this factor. With less free space than that, logs
/// give way first: attempts to flush would fail, and take the remaining room.
const COMPRESSION_MAX: u64 = 8;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Room {
    #[default]
    Ample,
    Short,
    /// Writes are refused, or soon will be.
    Exhausted,
}

/// How the last copy for the change log went.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Copying {
    #[default]
    Fits,
    /// It has a part of the reserve until the segment is dropped.
    Borrows,
    Stuck,
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Space {
    /// What repairs have set aside. They run before storage is opened.
    damaged: OnceLock<DamagedFiles>,
    /// When the next two were found out; `None` if something was freed since.
    measured_ms: Option<u64>,
    room: Room,
    shortens_early: bool,
    copying: Copying,
    /// Tables wait to be flushed or to be rewritten to free space, but the last work on tables has
    /// failed for lack of room.
    pub(super) are_tables_stuck: bool,
    /// The logs that are behind another replica, each with its next offset when that was noticed. An
    /// entry is outdated once the log grows.
    behind: BTreeMap<LogId, u64>,
    /// The least size of the change log since it has been waiting for copies. It may have been far too large for
    /// other reasons, so only its growth slows writers down.
    behind_from: Option<u64>,
    /// How many segments each keyspace has given up since the start, of its archives or of the change log.
    pub(super) given_way: BTreeMap<KeyspaceId, u64>,
}

impl Space {
    /// Looks for them when they are first asked about, so that a start need not.
    pub(super) fn damaged(&self, disk: &dyn Disk) -> &DamagedFiles {
        self.damaged.get_or_init(|| DamagedFiles::find(disk))
    }

    pub(super) fn remove_damaged(&mut self, disk: &dyn Disk) -> Result<bool, Error> {
        self.damaged(disk);
        self.damaged.get_mut().map_or(Ok(false), |files| files.remove_oldest(disk))
    }

    /// Notes that another replica has more of a log, whose next offset here is `next`.
    pub(super) fn note_behind(&mut self, log: LogId, next: u64) {
        self.behind.insert(log, next);
    }

    pub(super) fn is_borrowing(&self) -> bool {
        self.copying == Copying::Borrows
    }

    /// A copy has failed although room was lent to it. Other work must not wait for it.
    pub(super) fn stop_borrowing(&mut self) {
        if self.is_borrowing() {
            self.copying = Copying::Fits;
        }
    }

    /// Whether the change log is about to free some.
    pub(super) fn is_reclaiming(&self) -> bool {
        self.shortens_early && self.copying != Copying::Stuck
    }
}

impl Storage {
    /// The free space, not counting the reserve.
    fn free_bytes(&self) -> u64 {
        let free = || self.disk.free().unwrap_or(u64::MAX);
        if self.reserve.is_whole() {
            free()
        } else if self.makes_room() {
            // Nobody has tried to refill the reserve, so it says nothing about the disk.
            free().saturating_sub(self.config.reserve_bytes)
        } else {
            0
        }
    }

    /// Refuses further writes while the disk has no room for the accepted ones. Otherwise their flushes
    /// would use up the reserve, and leave no room for the work that frees space.
    pub(super) fn check_room(&self) -> Result<(), Error> {
        self.reserve.check_whole()?;
        if self.lacks_room() { Err(Error::Full { file: "tables".to_owned() }) } else { Ok(()) }
    }

    /// Whether the writes that are still in memory may not fit on the disk.
    fn lacks_room(&self) -> bool {
        let unwritten_bytes = || self.tree.unflushed_bytes() + self.changes.pending_bytes() as u64;
        // Measure only a disk that is short, so that other commits make no system call for this.
        self.space.room != Room::Ample && self.free_bytes() <= unwritten_bytes()
    }

    /// Freezes the memtable if writes are refused because it looks too large for the disk, but may fit
    /// once compressed. Nothing else would flush it, because it no longer grows.
    pub(super) fn freeze_to_make_room(&mut self) -> Result<bool, Error> {
        let is_last_resort = self.reserve.is_whole()
            && self.tree.frozen() == 0
            && !self.space.is_reclaiming()
            && self.lacks_room();
        let least_bytes = self.tree.memtable_bytes() as u64 / COMPRESSION_MAX;
        if is_last_resort && least_bytes > 0 && least_bytes < self.free_bytes() {
            self.rotate_tree().map(|()| true)
        } else {
            Ok(false)
        }
    }

    fn measure_room(&mut self, now_ms: u64) {
        if self.space.measured_ms.replace(now_ms) == Some(now_ms) {
            return;
        }
        let (archive, changes) = (&self.logs.archive, self.changes.bytes());
        let free = self.free_bytes();
        let (used, config) = (self.used_bytes(), &self.config);
        let flushes = 2 * (config.change_segment_bytes_max + config.memtable_bytes_max as u64);
        let is_short = free < (used / SHORT_PART).min(config.change_bytes_max);
        let is_freeing_stuck = self.space.copying == Copying::Stuck
            || (self.space.are_tables_stuck && self.tree.is_sweeping());
        let unflushed = self.tree.unflushed_bytes();
        self.space.room = match free {
            _ if free <= (used / EXHAUSTED_PART).min(flushes) => Room::Exhausted,
            _ if is_freeing_stuck && free <= flushes => Room::Exhausted,
            _ if self.space.are_tables_stuck && free <= unflushed => Room::Exhausted,
            _ if is_short && free <= unflushed / COMPRESSION_MAX => Room::Exhausted,
            _ if is_short => Room::Short,
            _ => Room::Ample,
        };
        let spared_ms = SPARED_INTERVALS * config.logs.expire_interval_ms;
        let is_exhausted = self.space.room == Room::Exhausted;
        let may_go = |ms: u64| is_exhausted || ms.saturating_add(spared_ms) < now_ms;
        let oldest = self.changes.oldest().filter(|(_, ms)| may_go(*ms));
        let kept_bytes =
            || if is_exhausted { archive.lasting_recent_bytes() } else { archive.recent_bytes() };
        // Finish with a segment once its copying has begun. Half a copy frees nothing.
        let is_copying = self.space.is_borrowing() || archive.is_working();
        let has_begun = is_exhausted && is_copying && self.space.is_reclaiming();
        let end = oldest.map(|(end, _)| end).filter(|end| {
            Room::Short <= self.space.room
                && (has_begun
                    || archive.has_all_before(*end)
                    || kept_bytes() <= changes - changes / DEAD_PART)
        });
        let (first, _) = self.change_range();
        let stranded = self.stranded_logs();
        self.space.shortens_early =
            end.is_some_and(|end| !self.logs.awaits(first..end, |log, _| !stranded.contains(&log)));
    }

    /// The logs that are stranded, as the module documentation defines it. Forgets logs that have grown.
    fn stranded_logs(&mut self) -> BTreeSet<LogId> {
        let Self { space, logs, .. } = self;
        space.behind.retain(|log, next| logs.position(*log).next == *next);
        let is_stranded =
            |log: &LogId| space.room == Room::Exhausted && logs.archive.gives_way(*log);
        space.behind.keys().copied().filter(is_stranded).collect()
    }

    fn note_given_way(&mut self, keyspaces: impl IntoIterator<Item = KeyspaceId>) {
        for keyspace in keyspaces {
            *self.space.given_way.entry(keyspace).or_default() += 1;
        }
    }

    /// Where the segment ends that the change log wants to drop.
    fn leaving(&mut self, now_ms: u64) -> Option<u64> {
        self.measure_room(now_ms);
        let is_due = self.space.shortens_early || self.changes.is_due(now_ms);
        let leaving = self
            .changes
            .oldest()
            .map(|(end, _)| end)
            .filter(|end| is_due || self.is_purged_now(*end));
        if leaving.is_none() {
            (self.space.copying, self.space.behind_from) = (Copying::Fits, None);
        }
        leaving
    }

    /// As [`Self::leaving`], once the logs have copied what they keep of that segment.
    pub(super) fn handed_over(&mut self, now_ms: u64) -> Option<u64> {
        self.leaving(now_ms).filter(|end| self.logs.archive.has_all_before(*end))
    }

    /// Whether work that can wait may take this many bytes of the disk.
    pub(super) fn has_ample_room(&self, bytes: u64) -> bool {
        self.space.room == Room::Ample && 2 * bytes < self.free_bytes()
    }

    /// Whether the segment that ends at this change goes early for an erasure. No pending event is given up for that.
    fn is_purged_now(&mut self, end: u64) -> bool {
        self.purges.hurries(end) && !self.logs.awaits(self.change_range().0..end, |_, _| true)
    }

    /// Whether events in the changes before `end` wait for a cut, and are waited for. That has a limit, or one
    /// stuck partition would fill the disk.
    fn waits_for_cut(&mut self, end: u64) -> bool {
        let excess = self.changes.bytes().saturating_sub(self.config.change_bytes_max);
        let is_within = excess < self.config.logs.pending_bytes_max;
        let (first, _) = self.change_range();
        let stranded = self.stranded_logs();
        // The copy of a tree gets its place in the log from another replica.
        let learning = self.retentions.tombstone_floors().learning();
        (excess == 0 || is_within || self.space.room < Room::Exhausted)
            && self.logs.awaits(first..end, |log, policy| {
                let is_exempt = learning.contains(&log) || stranded.contains(&log);
                !is_exempt && (is_within || policy.is_chosen())
            })
    }

    /// Drops the oldest segment of the change log, if it is time and no log needs it; returns whether it did.
    pub(super) fn trim_changes(&mut self, now_ms: u64) -> Result<bool, Error> {
        let Some(end) = self.leaving(now_ms) else { return Ok(false) };
        let is_copied = self.logs.archive.has_all_before(end) && self.has_saved_traces(end, now_ms);
        if !is_copied && !mutation::is(Mutation::DropBeforeHandover) {
            return Ok(false);
        }
        self.space.copying = Copying::Fits;
        if self.waits_for_cut(end) {
            self.space.behind_from = None;
            return Ok(false);
        }
        let (first, _) = self.change_range();
        let mut losers = self.stranded_logs();
        losers.retain(|loser| self.logs.awaits(first..end, |log, _| log == *loser));
        self.note_given_way(losers.iter().map(|log| log.keyspace).collect::<BTreeSet<_>>());
        self.space.measured_ms = None;
        let removed = self.changes.remove_oldest();
        self.retries.note_dropped(self.changes.reader().range().0);
        removed.map(|()| true)
    }

    /// Takes spare room for what must be written before a segment can go, which gives it back. Returns whether there
    /// was any.
    pub(super) fn borrow_room(&mut self) -> Result<bool, Error> {
        let has_room = self.wal.remove_spare()? || self.reserve.lend_spare()?;
        self.space.copying = if has_room { Copying::Borrows } else { Copying::Stuck };
        Ok(has_room)
    }

    /// Stores where the logs begin, or removes a file that they no longer need. On a short disk, so go those that
    /// a repair has replaced.
    pub(super) fn tidy_archive(&mut self, now_ms: u64) -> Result<bool, Error> {
        let starts = self.logs.archive.take_starts(&self.metas).into_iter();
        let writes: Vec<Write> = starts.map(|(name, value)| Write::Meta { name, value }).collect();
        if !writes.is_empty() {
            return self.commit(writes, Sync::Now, now_ms).map(|_| true);
        }
        let are_spare = match self.space.room {
            Room::Ample => false,
            // One may have the last copy of what is lacking.
            Room::Short => self.logs.archive.lacking_logs().is_empty(),
            Room::Exhausted => true,
        };
        let has_tidied =
            self.logs.archive.tidy()? || are_spare && self.space.remove_damaged(&*self.disk)?;
        self.space.measured_ms.take_if(|_| has_tidied);
        Ok(has_tidied)
    }

    /// Whether space is about to come back, because tables are being rewritten without their dead
    /// data. False if that rewrite has itself failed for lack of room.
    fn are_tables_freeing(&self) -> bool {
        self.tree.is_sweeping() && !self.space.are_tables_stuck
    }

    /// The last resort before writes are refused.
    pub(super) fn give_way(&mut self, now_ms: u64) -> bool {
        self.measure_room(now_ms);
        let is_freeing =
            self.space.is_reclaiming() || self.space.is_borrowing() || self.are_tables_freeing();
        if self.space.room < Room::Exhausted || is_freeing {
            return false;
        }
        // The reserve may have been filled since it was measured.
        self.space.measured_ms = None;
        self.measure_room(now_ms);
        let keyspace = (self.space.room == Room::Exhausted).then(|| self.logs.archive.give_way());
        self.note_given_way(keyspace.flatten());
        keyspace.flatten().is_some()
    }

    /// Removes the events that may give way from the segment that ends at this change, if a copy of them
    /// would not fit. Otherwise they would be copied in many small pieces, and each piece removed again.
    fn give_way_without_copy(&mut self, end: u64) {
        if self.space.room < Room::Exhausted || self.logs.archive.is_working() {
            return;
        }
        let has_dead_files = (self.makes_room() && !self.space.are_tables_stuck)
            || self.tree.has_files_to_remove()
            || self.space.damaged(&*self.disk).bytes() > 0;
        if has_dead_files {
            return;
        }
        // The copy may borrow the spare half of the reserve.
        let room = self.disk.free().unwrap_or(u64::MAX).saturating_add(self.reserve.spare());
        let keyspaces = self.logs.archive.give_way_before(end, room);
        self.note_given_way(keyspaces);
    }

    pub(super) fn begin_archive_job(&mut self, now_ms: u64) -> Result<Option<ArchiveJob>, Error> {
        if let Some(job) = self.archive_job.take() {
            return Ok(Some(job));
        }
        let leaving = self.leaving(now_ms);
        if let Some(end) = leaving {
            self.give_way_without_copy(end);
        }
        let job = self.logs.archive.begin_job(now_ms, leaving, self.reserve.is_whole());
        if job.as_ref().is_some_and(ArchiveJob::is_handover) {
            let sizes = self.space.behind_from.into_iter().chain([self.changes.bytes()]);
            self.space.behind_from = leaving.and(sizes.min());
            self.sync()?;
        }
        Ok(job)
    }

    pub(super) fn finish_archive_job(&mut self, job: ArchiveJob) -> Result<(), Error> {
        let (is_handover, now_ms) = (job.is_handover(), self.space.measured_ms.take());
        let result = self.logs.archive.finish_job(job);
        if is_handover && matches!(result, Err(Error::Full { .. })) && self.borrow_room()? {
            return Ok(());
        }
        result?;
        // Writers may be held up until then.
        now_ms.map_or(Ok(()), |now_ms| self.trim_changes(now_ms).map(drop))
    }

    /// A step of the work on archives, unless other threads do that.
    pub(super) fn work_archive(&mut self, now_ms: u64) -> Result<bool, Error> {
        let job = if self.has_background_workers { None } else { self.begin_archive_job(now_ms)? };
        let Some(mut job) = job else { return Ok(false) };
        match job.step() {
            Progress::Did => self.archive_job = Some(job),
            Progress::Idle => self.finish_archive_job(job)?,
        }
        Ok(true)
    }

    /// How far copying is behind, from 0 to 100 and more.
    pub(super) fn handover_pressure(&self) -> u64 {
        let Some(from) = self.space.behind_from.filter(|_| self.logs.archive.is_working()) else {
            return 0;
        };
        let slack = (self.config.change_bytes_max / 4).max(self.backlog_max() as u64);
        self.changes.bytes().saturating_sub(from + slack) * 100 / slack
    }
}
