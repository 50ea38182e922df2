//! Background work: the steps of [`Storage::work`], and the jobs handed out to other threads.
//!
//! Invariants:
//!
//! - Work that frees space is tried even if work that needs space has failed.
//! - The reserve of disk space is lent only to work that frees space in the end. It is refilled
//!   once no such work is left.
//! - The result of a job takes effect only in [`Storage::finish_job`]. Jobs on archives are the
//!   exception: each of their steps takes effect at once.
//! - Upkeep cannot seal or remove segments while a job writes the change log. If upkeep finds such a
//!   job running, no further one starts until upkeep has caught up. Otherwise steady writes would keep
//!   upkeep waiting, and both the write-ahead log and the change log would grow without a bound.

use super::Storage;
use super::commit::FROZEN_MAX;
use super::job::Task;
use crate::state::State;
use crate::{Error, Job, Lsn, Progress, Work};

/// Above this many sorted runs of tables, reads get slower, so writers are slowed down.
const RUNS_EASY_MAX: usize = 24;
/// The number of runs at which writers are slowed down the most.
const RUNS_HARD_MAX: usize = 64;

/// Tracks the early flush of a memtable that holds many events of dropped keyspaces, or many old
/// tombstones.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct MemtableDrop {
    /// Whether the active memtable should be frozen, so that its flush discards those events.
    pub(super) is_due: bool,
    /// The last write-ahead log record of the latest memtable that was frozen for this reason.
    up_to: Lsn,
}

/// A unit of background work; returns whether there was anything to do.
type Unit = fn(&mut Storage, now_ms: u64) -> Result<bool, Error>;

impl Storage {
    /// Does one bounded unit of background work; `now_ms` is milliseconds since the Unix epoch.
    ///
    /// # Errors
    /// [`Error::Full`], [`Error::Io`]: the next call retries the unit. [`Error::Corrupt`],
    /// [`Error::Missing`]: a merge found damage. [`Error::WriteFailed`], [`Error::Poisoned`]: no
    /// more work is done until storage is reopened.
    pub fn work(&mut self, now_ms: u64) -> Result<Progress, Error> {
        let tree = self.run_units(&[|storage, now_ms| storage.work_tree(now_ms)], now_ms);
        self.space.are_tables_stuck =
            matches!(tree, Err(Error::Full { .. })) && self.has_urgent_table_work();
        match tree {
            Ok(Progress::Did) | Err(Error::WriteFailed { .. } | Error::Poisoned) => tree,
            Ok(Progress::Idle) => self.upkeep(now_ms),
            // Free space even if work that needs space has failed.
            Err(_) => match self.upkeep(now_ms) {
                Ok(Progress::Idle) => tree,
                result => result,
            },
        }
    }

    /// As [`Self::work`] without flushes and merges, for callers that run those as jobs.
    ///
    /// # Errors
    /// As [`Self::work`].
    pub fn upkeep(&mut self, now_ms: u64) -> Result<Progress, Error> {
        self.is_upkeep_waiting |= self.changes.is_writing();
        let units: [Unit; 17] = [
            |storage, _| storage.tree.install_waiting(),
            |storage, _| storage.trim_wal(),
            |storage, _| Ok(storage.tree.examine(&storage.retentions)),
            Self::switch_sharing,
            Self::trim_changes,
            |storage, now_ms| storage.changes.work(now_ms),
            Self::work_traces,
            Self::tidy_archive,
            |storage, _| storage.work_hints(),
            |storage, _| storage.end_dropped_memtable(),
            |storage, _| storage.fill_reserve(),
            |storage, now_ms| Ok(storage.give_way(now_ms)),
            Self::work_archive,
            |storage, _| storage.freeze_to_make_room(),
            Self::purge,
            |storage, _| Ok(storage.end_turn_of_upkeep()),
            // This unit comes last, because every commit gives it more to do and it would starve
            // the others.
            |storage, _| storage.write_logs(),
        ];
        self.run_units(&units, now_ms)
    }

    /// The next piece of work that can run alongside the jobs in progress, on any thread; `None` if
    /// there is none, or storage is poisoned. Several jobs may be in progress at once. From the
    /// first call on, a commit that finds no room is refused with [`Error::Busy`] instead of doing
    /// the work itself.
    pub fn begin_job(&mut self, now_ms: u64) -> Option<Job> {
        self.has_background_workers = true;
        if self.wal.is_poisoned() {
            return None;
        }
        // A flush would take the room that is lent for freeing a segment of the change log, and fail.
        if !self.space.is_borrowing()
            && let Some(job) = self.tree.begin_job(now_ms, &self.retentions)
        {
            return Some(Job { task: Task::Tree(Box::new(job)) });
        }
        // An archive job fails to start only if a sync has failed and poisoned storage.
        if let Some(job) = self.begin_archive_job(now_ms).ok()? {
            return Some(Job { task: Task::Archive(Box::new(job)) });
        }
        if let Some(job) = self.begin_trace_job(now_ms) {
            return Some(Job { task: Task::Traces(Box::new(job)) });
        }
        let staged = self.changes.staged_bytes() + self.hints.staged_bytes();
        // Sync rarely, because each sync delays commits and the flushes that free memory. But start
        // at half the limit at which a commit must sync by itself, so that commits rarely have to.
        if self.buffers_max() / 2 <= staged
            && let Some(sync) = self.begin_sync()
        {
            return Some(sync);
        }
        if !self.reserve.is_whole() || self.is_upkeep_waiting {
            return None;
        }
        // If the write cannot start, upkeep retries it and reports the error.
        let write = self.changes.begin_write();
        let write = self.poison_on(write).ok().flatten()?;
        Some(Job { task: Task::Changes(write) })
    }

    /// Begins a [`Self::sync`] as a job, so that commits can continue meanwhile. Returns `None` if
    /// there is nothing to sync, or a sync job is already running.
    pub fn begin_sync(&mut self) -> Option<Job> {
        if self.wal.is_poisoned() {
            return None;
        }
        let sync = self.wal.begin_sync()?;
        self.changes.set_aside();
        self.hints.set_aside();
        Some(Job { task: Task::Sync(sync) })
    }

    /// Completes a job. If the job ran to its end, one small write and sync put its result into
    /// effect.
    ///
    /// # Errors
    /// As [`Self::work`]; a later job starts the failed work again.
    pub fn finish_job(&mut self, job: Job) -> Result<(), Error> {
        match job.task {
            Task::Sync(sync) => {
                if self.wal.finish_sync(sync)? {
                    self.changes.publish_aside();
                    self.hints.publish_aside();
                }
                Ok(())
            }
            Task::Changes(write) => {
                let result = self.changes.finish_write(write);
                self.poison_on(result)
            }
            Task::Archive(job) => {
                self.check_poison()?;
                let result =
                    self.finish_archive_job(*job).inspect_err(|_| self.space.stop_borrowing());
                self.poison_on(result)
            }
            Task::Traces(job) => {
                self.check_poison()?;
                let result =
                    self.finish_trace_job(*job).inspect_err(|_| self.space.stop_borrowing());
                self.poison_on(result)
            }
            Task::Tree(job) => {
                self.check_poison()?;
                let result = self.tree.finish_job(*job);
                self.are_tables_out_of_space = matches!(result, Err(Error::Full { .. }));
                let stays_full = self.are_tables_out_of_space && !self.lend_to_make_room()?;
                self.space.are_tables_stuck = stays_full && self.has_urgent_table_work();
                self.poison_on(result)
            }
        }
    }

    /// How far background work is behind, from 0 (not at all) to 100 (there is no room for the next
    /// memtable, and commits are refused with [`Error::Busy`] or held up). Writers should slow down
    /// as it rises.
    pub fn pressure(&self) -> u8 {
        let full = self.config.memtable_bytes_max;
        let active = self.tree.memtable_bytes().min(full) * 100 / full;
        // It is normal for one memtable to be flushed while the next one fills.
        let memtables = (self.tree.frozen() * 100 + active).saturating_sub(150);
        let memtables = memtables * 100 / (FROZEN_MAX * 100 - 50);
        let runs = self.tree.runs().saturating_sub(RUNS_EASY_MAX);
        let runs = (runs * 90 / (RUNS_HARD_MAX - RUNS_EASY_MAX)).min(90);
        let waiting = self.changes.pending_bytes();
        let easy = self.buffers_max();
        let logs = waiting.saturating_sub(easy) * 100 / (self.backlog_max() - easy);
        let space = self.handover_pressure().max(self.tree.crowding());
        let most = space.max(memtables.max(runs).max(logs) as u64);
        u8::try_from(most.min(100)).expect("at most 100")
    }

    /// Freezes the memtable, whatever its size, so that jobs or [`Self::work`] flush it: for
    /// instance before the directory is copied. Syncs all commits.
    ///
    /// # Errors
    /// As [`Self::sync`].
    pub fn rotate(&mut self) -> Result<(), Error> {
        self.check_poison()?;
        let result = self.roll();
        self.poison_on(result)
    }

    fn run_units(&mut self, units: &[Unit], now_ms: u64) -> Result<Progress, Error> {
        self.check_poison()?;
        let mut failed = None;
        for unit in units {
            let result = Work::Upkeep.run(|| unit(self, now_ms));
            match self.poison_on(result) {
                Ok(true) => return Ok(Progress::Did),
                Ok(false) => {}
                Err(error @ (Error::WriteFailed { .. } | Error::Poisoned)) => return Err(error),
                // The disk is full: give up the write-ahead log's spare file, or else lend the
                // reserve.
                Err(Error::Full { .. })
                    if self.wal.remove_spare()? || self.lend_to_make_room()? =>
                {
                    return Ok(Progress::Did);
                }
                Err(error) => failed = failed.or(Some(error)),
            }
        }
        failed.map_or(Ok(Progress::Idle), Err)
    }

    /// Lets jobs write the change log again, now that the earlier units of upkeep have nothing left to
    /// do. Returns whether upkeep had held those jobs back.
    fn end_turn_of_upkeep(&mut self) -> bool {
        !self.changes.is_writing() && std::mem::take(&mut self.is_upkeep_waiting)
    }

    /// Whether a memtable waits to be flushed, or tables wait to be rewritten to free space.
    fn has_urgent_table_work(&self) -> bool {
        self.tree.is_sweeping() || self.tree.frozen() > 0
    }

    /// Whether there is background work that frees more space than it takes.
    pub(super) fn makes_room(&self) -> bool {
        let flushed = self.tree.flushed();
        self.drop.is_due
            || flushed < self.drop.up_to
            || self.tree.is_sweeping()
            || self.wal.oldest_sealed().is_some_and(|last| last <= flushed)
    }

    /// Lends the whole reserve if there is work that frees space; returns whether anything was
    /// lent.
    fn lend_to_make_room(&mut self) -> Result<bool, Error> {
        if self.makes_room() { self.reserve.lend(u64::MAX) } else { Ok(false) }
    }

    fn fill_reserve(&mut self) -> Result<bool, Error> {
        if self.makes_room() || self.space.is_borrowing() { Ok(false) } else { self.reserve.fill() }
    }

    fn end_dropped_memtable(&mut self) -> Result<bool, Error> {
        self.drop.is_due |= self.tree.take_wish_to_flush();
        if !self.drop.is_due || FROZEN_MAX <= self.tree.frozen() {
            return Ok(false);
        }
        self.rotate_tree()?;
        self.drop = MemtableDrop { is_due: false, up_to: self.wal.last() };
        Ok(true)
    }

    /// Writes out changes and hints if enough are buffered. With background jobs, changes are
    /// written here only if the jobs fall behind.
    pub(super) fn write_logs(&mut self) -> Result<bool, Error> {
        if !self.reserve.is_whole() {
            self.are_logs_out_of_space = true;
            return Ok(false);
        }
        let waiting = self.changes.pending_bytes();
        let is_left = !self.has_background_workers || self.config.log_buffer_bytes_max < waiting;
        let changes = if is_left && !self.changes.is_writing() {
            self.changes.write_out()
        } else {
            Ok(false)
        };
        let hints = self.hints.write_out();
        let logs = self.logs.write_out();
        let no_room = |result: &Result<bool, Error>| matches!(result, Err(Error::Full { .. }));
        self.are_logs_out_of_space = no_room(&changes) || no_room(&hints);
        Ok(changes? | hints? | logs?)
    }

    pub(super) fn work_tree(&mut self, now_ms: u64) -> Result<bool, Error> {
        Ok(self.tree.work(now_ms, &self.retentions)? == Progress::Did)
    }

    fn work_hints(&mut self) -> Result<bool, Error> {
        // The record that hints were delivered must be durable before those hints are removed.
        if self.wal.unsynced() > 0 { Ok(false) } else { self.hints.work() }
    }

    /// Removes the oldest segment of the write-ahead log, if the effects of its records are durable
    /// elsewhere.
    fn trim_wal(&mut self) -> Result<bool, Error> {
        let flushed = self.tree.flushed();
        if self.wal.oldest_sealed().is_none_or(|last| flushed < last) || self.changes.is_writing() {
            return Ok(false);
        }
        self.sync()?;
        self.changes.sync()?;
        self.hints.sync()?;
        let up_to = self.wal.last();
        let (first_change, _) = self.change_range();
        let state = State {
            up_to,
            changes: self.changes.own_next(),
            metas: self.metas.clone(),
            hints: self.hints.marks(),
            logs: self.logs.save(self.disk_id, first_change)?,
        };
        if !state.write(&*self.disk)? {
            return Ok(false);
        }
        self.retries.save(&*self.disk, self.disk_id, self.changes.next());
        self.logs.remove_old()?;
        self.wal.remove_oldest(self.purges.may_recycle())?;
        Ok(true)
    }
}
