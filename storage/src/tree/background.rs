//! The tree's background work: chooses the next job, and installs the results.
//!
//! Invariants:
//!
//! - A flush or merge takes effect once its edit is in the manifest, and is visible only then.
//! - One memtable is flushed at a time, oldest first: the tree's position never leaves a gap.
//! - A run is an input of at most one merge at a time.
//! - [`Tree::work`] runs the same jobs, step by step, that [`Tree::begin_job`] hands out; both can
//!   be used together.

use std::sync::Arc;

use super::flush::Flush;
use super::job::{Task, TreeJob};
use super::manifest::Edit;
use super::merge::Merge;
use super::pick::{Pick, Picker, Run};
use super::run_writer::{RunWriter, Written};
use super::sieve::DropRules;
use super::table::Table;
use super::values::{self, Placer};
use super::{Tree, table};
use crate::Retentions;
use crate::error::Error;
use crate::lsn::Lsn;
use crate::types::Progress;

/// Merges in progress at once: small ones continue while a large one runs.
const MERGES_MAX: usize = 2;

/// If there is nothing to merge, only time can change that: look again after this many
/// milliseconds.
const LOOK_INTERVAL_MS: u64 = 1000;

/// A finished flush or merge whose edit is not durable yet.
pub(super) struct Install {
    /// Tables to remove.
    removed: Vec<u64>,
    pick: Pick,
    written: Written,
    /// Set by a flush: its memtable is released.
    flushed: Option<Lsn>,
    /// Number of drops before the job began.
    drops: u64,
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

    fn job(&self, task: Task) -> TreeJob {
        TreeJob::new(Arc::clone(&self.space), task, self.drops_count)
    }

    fn begin_flush(&mut self, now_ms: u64, retentions: &Retentions) -> Option<TreeJob> {
        if self.flushing {
            return None;
        }
        let (memtable, up_to) = self.frozen.front()?;
        self.flushing = true;
        let placer = Placer::of_flush(self.placeable.get(up_to).cloned());
        let writer = RunWriter::new(Arc::clone(&self.space)).placing(placer);
        let flush =
            Flush::new(Arc::clone(memtable), *up_to, DropRules::new(now_ms, retentions), writer);
        Some(self.job(Task::Flush(flush)))
    }

    fn begin_merge(&mut self, now_ms: u64, retentions: &Retentions) -> Option<TreeJob> {
        let full = self.merge_all.is_some_and(|up_to| up_to <= self.flushed());
        if self.merges == MERGES_MAX || (full && 0 < self.merges) {
            return None;
        }
        if !full && let Some(pick) = self.pick_sweep().or_else(|| self.pick_reclaim()) {
            return Some(self.merge(pick, now_ms, retentions));
        }
        // Before other merges, which may fail for ever on a full disk.
        if !full && let Some(survey) = self.begin_survey(now_ms, retentions) {
            return Some(self.job(Task::Survey(survey)));
        }
        let fresh = |(looked_ms, revision): (u64, u64)| {
            revision == retentions.revision() && now_ms < looked_ms.saturating_add(LOOK_INTERVAL_MS)
        };
        if self.looked.is_some_and(fresh) {
            return None;
        }
        let is_free = |run: &&Run| {
            !self.unmergeable.contains(&run.number) && !self.merging.contains(&run.number)
        };
        let runs: Vec<Run> = self.snapshot.version.runs().iter().filter(is_free).copied().collect();
        let pick = if full {
            self.merge_all = None;
            Picker::whole(&runs, retentions, now_ms)
        } else {
            let alone = self.merges == 0;
            self.picker.pick(&runs, alone, &self.space.config, retentions, now_ms)
        };
        let pick = if pick.runs.is_empty() {
            self.pick_purge().unwrap_or_else(|| self.pick_sparse(&runs))
        } else {
            pick
        };
        if pick.runs.is_empty() {
            self.looked = Some((now_ms, retentions.revision()));
            return None;
        }
        Some(self.merge(pick, now_ms, retentions))
    }

    /// A table of these runs that keeps a sparse segment; an empty pick if there is none.
    fn pick_sparse(&self, runs: &[Run]) -> Pick {
        let (version, sparse) = (&self.snapshot.version, self.sparse());
        let mut free =
            version.tables().iter().filter(|it| runs.iter().any(|run| run.number == it.run()));
        let found = free.find(|table| table.values().0.keys().any(|it| sparse.contains(it)));
        let pick = |table: &Arc<Table>| Pick {
            runs: vec![table.run()],
            table: Some(table.number()),
            ..Pick::default()
        };
        found.map(pick).unwrap_or_default()
    }

    fn merge(&mut self, pick: Pick, now_ms: u64, retentions: &Retentions) -> TreeJob {
        self.merges += 1;
        self.merging.extend(&pick.runs);
        let mut writer = RunWriter::new(Arc::clone(&self.space));
        // A horizon follows all versions of its key, so it might overlap the next table of the run.
        let may_overlap =
            |table| retentions.has_limits() && self.snapshot.version.ends_within_key(table);
        if pick.table.is_some_and(|table| !may_overlap(table)) {
            writer = writer.of_run(pick.runs[0]);
        }
        let rules = DropRules::new(now_ms, retentions);
        let emptied = self.sparse().into_iter().chain(self.purged_segments()).collect();
        let merge = Merge::new(&self.snapshot, pick, rules, writer, emptied);
        self.job(Task::Merge(merge))
    }

    /// Queues a job's result to be installed, or lets a later job retry it.
    fn take_back(&mut self, job: TreeJob) -> Result<(), Error> {
        let drops = job.drops;
        let (task, outcome) = job.end();
        match (task, outcome) {
            (Task::Flush(flush), Some(Ok(written))) => {
                let flushed = Some(flush.up_to);
                let (removed, pick) = (Vec::new(), Pick::default());
                self.installs.push_back(Install { removed, pick, written, flushed, drops });
                Ok(())
            }
            (Task::Flush(flush), outcome) => {
                flush.abandon();
                self.flushing = false;
                outcome.map_or(Ok(()), |result| result.map(|_| ()))
            }
            (Task::Merge(merge), Some(Ok(written))) => {
                let Merge { inputs: removed, pick, .. } = merge;
                let flushed = None;
                self.installs.push_back(Install { removed, pick, written, flushed, drops });
                Ok(())
            }
            (Task::Merge(merge), outcome) => {
                if let Some(Err(error)) = &outcome {
                    self.leave_alone(error, &merge.pick.runs);
                    self.reclaim_after_failure(&merge.pick, matches!(error, Error::Full { .. }));
                }
                self.end_merge(&merge.pick.runs);
                merge.abandon();
                outcome.map_or(Ok(()), |result| result.map(|_| ()))
            }
            (Task::Survey(survey), outcome) => {
                self.end_survey(survey, outcome.is_some());
                Ok(())
            }
            (Task::Remove(rest), outcome) => {
                self.removals -= 1;
                self.obsolete.extend(rest);
                outcome.map_or(Ok(()), |result| result.map(|_| ()))
            }
        }
    }

    fn end_merge(&mut self, runs: &[u64]) {
        self.looked = None;
        self.merges -= 1;
        for run in runs {
            self.merging.remove(run);
        }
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
                flushed: install.flushed.unwrap_or(self.manifest.state().flushed),
                next_table: self.space.numbers.next(),
                removed: install.removed.clone(),
                added: install.written.entries.clone(),
                floors: install.written.floors.clone(),
                ..Edit::default()
            };
            self.hide_dropped(install.drops, &install.written.tables, &mut edit);
            self.manifest.append(&*self.space.disk, &edit)?;
            let install = self.installs.pop_front().expect("just seen");
            if let Some(up_to) = install.flushed {
                self.placeable.remove(&up_to);
                self.frozen.pop_front();
                self.flushing = false;
            } else {
                self.end_merge(&install.pick.runs);
                self.learn(&install);
            }
            self.sweeps.forget(&install.removed);
            let written = install.written.tables.iter().map(|table| table.number());
            if let Some(purge) = &mut self.purge {
                purge.handle_written(
                    install.drops,
                    written.clone(),
                    install.pick.whole && self.unmergeable.is_empty(),
                );
            }
            self.sweeps.handle_written(install.drops, written);
            self.replace_tables(&install.removed, install.written.tables);
            if !edit.hidden.is_empty() {
                self.sweep_hidden();
            }
            did = true;
        }
        self.forget_drops();
        Ok(did)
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

    /// Tells the picker how much its merge removed.
    fn learn(&mut self, install: &Install) {
        let runs = self.snapshot.version.runs().iter();
        let before =
            runs.filter(|run| install.pick.runs.contains(&run.number)).map(|run| run.bytes);
        let entries = &install.written.entries;
        let bytes = install.written.tables.iter().map(|table| table.weight()).sum();
        let after = entries.first().map(|entry| (entry.run, bytes));
        self.picker.handle_merged(&install.pick, before.sum(), after);
    }

    fn invariants(&self) {
        assert_eq!(self.snapshot.frozen.len(), self.frozen.len());
        assert_eq!(self.snapshot.version.tables().len(), self.manifest.state().tables.len());
        assert!(!self.flushing || !self.frozen.is_empty());
        assert!(self.merges <= MERGES_MAX && self.merges <= self.merging.len());
    }
}
