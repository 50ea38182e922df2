//! The tree's background work: chooses the next job, and installs the results.
//!
//! Invariants:
//!
//! - A flush or merge takes effect once its edit is in the manifest, and is visible only then.
//! - One memtable is flushed at a time, oldest first: the tree's position never leaves a gap.
//! - [`Tree::work`] runs the same jobs, step by step, that [`Tree::begin_job`] hands out; both can
//!   be used together.

use std::sync::Arc;

use super::compaction_filter::DropRules;
use super::flush::Flush;
use super::job::{Task, TreeJob};
use super::manifest::Edit;
use super::merge_plan::MergePlan;
use super::merges::MERGES_MAX;
use super::removed::{RECENT_MS, Removed};
use super::run_writer::Written;
use super::table::Table;
use super::values::{self, Placer};
use super::{Tree, notes, table};
use crate::Retentions;
use crate::error::Error;
use crate::lsn::Lsn;
use crate::types::Progress;

/// A finished flush, or range of a merge, whose edit is not durable yet.
pub(super) struct Install {
    /// Tables to remove.
    removed: Vec<u64>,
    written: Written,
    origin: Origin,
    /// Number of drops before the job began.
    drops: u64,
}

/// The job that has written the tables of an [`Install`].
enum Origin {
    /// The flush of the memtable that ends at this position.
    Flush(Lsn),
    Merge(MergePlan),
}

impl Tree {
    /// Does one step of background work; `now_ms` is milliseconds since the Unix epoch.
    ///
    /// # Errors
    /// [`Error::Full`], [`Error::Io`]: the next call retries the step. [`Error::Corrupt`],
    /// [`Error::Missing`]: a merge found a damaged table, and its inputs are no longer merged.
    /// [`Error::WriteFailed`],
    /// [`Error::Poisoned`]: nothing more becomes durable until the tree is reopened. Reads still
    /// work in all cases.
    pub(crate) fn work(&mut self, now_ms: u64, retentions: &Retentions) -> Result<Progress, Error> {
        self.guarded(|tree| tree.step(now_ms, retentions))
    }

    /// The next job that can run alongside those in progress, if there is one.
    pub(crate) fn begin_job(&mut self, now_ms: u64, retentions: &Retentions) -> Option<TreeJob> {
        if self.poisoned {
            return None;
        }
        if !self.obsolete.is_empty() {
            self.removals += 1;
            let task = Task::Remove(std::mem::take(&mut self.obsolete));
            return Some(self.job(task));
        }
        if let Some(contents) = self.take_due_notes(now_ms) {
            self.notes.is_writing = true;
            return Some(self.job(Task::Notes(contents)));
        }
        self.begin_flush(now_ms, retentions).or_else(|| self.begin_merge(now_ms, retentions))
    }

    /// Completes a job. If it ran to its end, its result takes effect and becomes visible.
    ///
    /// # Errors
    /// As [`Self::work`]. If the job ran to its end, [`Error::Full`] means that a later
    /// [`Self::install`] completes it.
    pub(crate) fn finish_job(&mut self, job: TreeJob) -> Result<(), Error> {
        self.guarded(|tree| {
            tree.take_back(job)?;
            tree.install().map(|_| ())
        })
    }

    /// Installs results that were waiting for space in the manifest; returns whether there were
    /// any.
    ///
    /// # Errors
    /// As [`Self::work`].
    pub(crate) fn install_waiting(&mut self) -> Result<bool, Error> {
        self.guarded(Self::install)
    }

    pub(super) fn guarded<T>(
        &mut self,
        act: impl FnOnce(&mut Self) -> Result<T, Error>,
    ) -> Result<T, Error> {
        if self.poisoned {
            return Err(Error::Poisoned);
        }
        let result = act(self);
        self.poisoned = matches!(result, Err(Error::WriteFailed { .. }));
        self.invariants();
        result
    }

    fn step(&mut self, now_ms: u64, retentions: &Retentions) -> Result<Progress, Error> {
        if self.install()? {
            return Ok(Progress::Did);
        }
        if let Some(path) = self.obsolete.pop_front() {
            self.space.disk.remove(&path).map_err(Error::io("remove", &path))?;
            return Ok(Progress::Did);
        }
        if let Some(contents) = self.take_due_notes(now_ms) {
            notes::write(&self.space, &contents);
        }
        if self.examine(retentions) {
            return Ok(Progress::Did);
        }
        if self.own_merge.is_none() {
            self.own_merge = self.begin_merge(now_ms, retentions);
        }
        if self.own_flush.is_none() {
            self.own_flush = self.begin_flush(now_ms, retentions);
        }
        // Alternate, so that neither memtables nor tables pile up.
        self.merge_turn = !self.merge_turn;
        let (first, second) = if self.merge_turn {
            (&mut self.own_merge, &mut self.own_flush)
        } else {
            (&mut self.own_flush, &mut self.own_merge)
        };
        let Some(slot) = [first, second].into_iter().find(|slot| slot.is_some()) else {
            return Ok(Progress::Idle);
        };
        let ended = slot.as_mut().is_some_and(|job| job.step() == Progress::Idle);
        if let Some(job) = if ended { slot.take() } else { None } {
            self.take_back(job)?;
        }
        Ok(Progress::Did)
    }

    pub(super) fn job(&mut self, task: Task) -> TreeJob {
        self.jobs_with_all_tables += usize::from(task.keeps_all_tables_open());
        TreeJob::new(Arc::clone(&self.space), task, self.drops_count)
    }

    /// The rules for a job that begins now.
    pub(super) fn drop_rules(&self, now_ms: u64, retentions: &Retentions) -> DropRules {
        DropRules { recent_from_ms: self.recent_from_ms(), ..DropRules::new(now_ms, retentions) }
    }

    fn recent_from_ms(&self) -> u64 {
        self.tables_greatest().time.physical_ms().saturating_sub(RECENT_MS)
    }

    fn begin_flush(&mut self, now_ms: u64, retentions: &Retentions) -> Option<TreeJob> {
        if self.flushing {
            return None;
        }
        let (memtable, up_to) = self.frozen.front()?.clone();
        self.flushing = true;
        let placer = Placer::of_flush(self.placeable.get(&up_to).cloned());
        let writer = self.run_writer().placing(placer);
        let flush = Flush::new(memtable, up_to, self.drop_rules(now_ms, retentions), writer);
        Some(self.job(Task::Flush(Box::new(flush))))
    }

    /// Queues a job's result to be installed, or lets a later job retry it.
    fn take_back(&mut self, job: TreeJob) -> Result<(), Error> {
        let drops = job.drops;
        let (task, outcome) = job.end();
        self.jobs_with_all_tables -= usize::from(task.keeps_all_tables_open());
        match (task, outcome) {
            (Task::Flush(flush), Some(Ok(written))) => {
                let (removed, origin) = (Vec::new(), Origin::Flush(flush.up_to));
                self.installs.push_back(Install { removed, written, origin, drops });
                Ok(())
            }
            (Task::Flush(flush), outcome) => {
                flush.abandon();
                self.flushing = false;
                outcome.map_or(Ok(()), |result| result.map(|_| ()))
            }
            (Task::Merge(merge), Some(Ok(written))) => {
                let (removed, origin) = (merge.inputs, Origin::Merge(merge.plan));
                self.installs.push_back(Install { removed, written, origin, drops });
                Ok(())
            }
            (Task::Merge(merge), outcome) => {
                if let Some(Err(error)) = &outcome {
                    self.leave_alone(error, &merge.runs());
                    let is_full = matches!(error, Error::Full { .. });
                    self.reclaim_after_failure(&merge.plan.pick, is_full);
                }
                self.end_merge(&merge.plan);
                merge.abandon();
                outcome.map_or(Ok(()), |result| result.map(|_| ()))
            }
            (Task::Survey(survey), outcome) => {
                self.end_survey(*survey, outcome.is_some());
                Ok(())
            }
            (Task::Notes(_), outcome) => {
                self.notes.is_writing = false;
                self.notes.is_stale |= outcome.is_none();
                Ok(())
            }
            (Task::Remove(rest), outcome) => {
                self.removals -= 1;
                self.obsolete.extend(rest);
                outcome.map_or(Ok(()), |result| result.map(|_| ()))
            }
        }
    }

    /// Whether files that the tree no longer needs still take space.
    pub(crate) fn has_files_to_remove(&self) -> bool {
        !self.obsolete.is_empty() || self.removals > 0
    }

    /// Keeps unreadable runs out of later merges.
    fn leave_alone(&mut self, error: &Error, runs: &[u64]) {
        if matches!(error, Error::Corrupt { .. } | Error::Missing { .. }) {
            self.unmergeable.extend(runs);
            let tables = self.snapshot.version.tables().iter();
            let theirs = tables.filter(|table| runs.contains(&table.run()));
            let theirs: Vec<u64> = theirs.map(|table| table.number()).collect();
            self.sweeps.forget(&theirs);
            self.reclaim.forget(&theirs);
        }
    }

    /// Makes finished flushes and merges durable, then visible; returns whether there were any.
    fn install(&mut self) -> Result<bool, Error> {
        let mut did = false;
        while let Some(install) = self.installs.front() {
            let mut edit = Edit {
                flushed: match install.origin {
                    Origin::Flush(up_to) => up_to,
                    Origin::Merge(_) => self.flushed(),
                },
                next_table: self.space.numbers.next(),
                removed: install.removed.clone(),
                added: install.written.entries.clone(),
                floors: install.written.floors.clone(),
                ..Edit::default()
            };
            self.hide_dropped(install.drops, &install.written.tables, &mut edit);
            self.manifest.append(&*self.space.disk, &edit)?;
            let install = self.installs.pop_front().expect("just seen");
            match install.origin {
                Origin::Flush(up_to) => {
                    self.placeable.remove(&up_to);
                    self.frozen.pop_front();
                    self.flushing = false;
                }
                Origin::Merge(plan) => self.end_range(plan, &install.written.tables),
            }
            self.sweeps.forget(&install.removed);
            let written = install.written.tables.iter().map(|table| table.number());
            if let Some(purge) = &mut self.purge {
                purge.handle_written(install.drops, written.clone());
            }
            self.sweeps.handle_written(install.drops, written);
            self.replace_tables(&install.removed, install.written.tables);
            self.count_removed(install.drops, install.written.removed);
            if !edit.hidden.is_empty() {
                self.sweep_hidden();
            }
            did = true;
        }
        self.forget_drops();
        Ok(did)
    }

    /// Adds the events that a job has dropped, which began after `drops` drops.
    fn count_removed(&mut self, drops: u64, mut added: Removed) {
        for (_, logs) in self.drops.iter().filter(|(number, _)| drops < *number) {
            added.retain(|log, _| !logs.contains(&log));
        }
        let recent_from_ms = self.recent_from_ms();
        self.change_removed(|removed| removed.add(&added, recent_from_ms));
    }

    /// Makes an edit visible that is in the manifest, and gives up the files that it leaves unused.
    pub(super) fn replace_tables(&mut self, removed: &[u64], added: Vec<Arc<Table>>) {
        let version = self.snapshot.version.edited(removed, added);
        let (dir, before) = (&self.space.dir, self.snapshot.version.values().0.keys());
        let unused = before.filter(|segment| !version.values().0.contains_key(segment));
        self.obsolete.extend(removed.iter().map(|number| table::path(dir, *number)));
        self.obsolete.extend(unused.map(|segment| values::path(dir, *segment)));
        self.reclaim.forget(removed);
        self.looked = None;
        self.publish(Arc::clone(&self.snapshot.active), Arc::new(version));
    }

    fn invariants(&self) {
        assert_eq!(self.snapshot.frozen.len(), self.frozen.len());
        assert_eq!(self.snapshot.version.tables().len(), self.manifest.state().tables.len());
        assert!(!self.flushing || !self.frozen.is_empty());
        assert!(self.merges <= MERGES_MAX && self.merges <= self.merging.len());
    }
}
