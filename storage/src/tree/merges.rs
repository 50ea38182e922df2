//! Chooses the next merge, and how much of it the disk has room for.
//!
//! Invariants:
//!
//! - A run is an input of at most one merge at a time.
//! - A merge that is not expected to free space begins only if the disk has room for it.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::job::{Task, TreeJob};
use super::merge::Merge;
use super::merge_plan::MergePlan;
use super::pick::{Inputs, Pick, Picker, Run};
use super::run_writer::RunWriter;
use super::table::Table;
use super::{Tree, untouched};
use crate::{KeyspaceId, Retentions};

/// Merges in progress at once: small ones continue while a large one runs.
pub(super) const MERGES_MAX: usize = 2;
/// If there is nothing to merge, only time can change that: look again after this many
/// milliseconds.
const LOOK_INTERVAL_MS: u64 = 1000;
/// A range of a merge takes at most the free space divided by this. The rest is for another merge,
/// and for the writes that arrive meanwhile.
const RANGE_DIVISOR: u64 = 3;
/// A table takes at most the space that the tables could fill, divided by this. The smallest range of
/// a merge has about one table of each run.
const TABLE_DIVISOR: u64 = 128;
/// However small the disk is, a table may have this many blocks.
const TABLE_BLOCKS_MIN: u64 = 256;
/// While a merge frees space, writers are held up if there is only room for this many tables.
const SPARE_TABLES: u64 = 8;

impl Tree {
    /// How far writers must slow down, from 0 to 100, to leave room for a merge that frees space.
    pub(crate) fn crowding(&self) -> u64 {
        if !self.is_merging_everything {
            return 0;
        }
        let spare = SPARE_TABLES * self.table_bytes_max();
        (2 * spare).saturating_sub(self.free_bytes).min(spare) * 100 / spare
    }

    /// Measures the free space, and returns a writer of tables whose size suits it.
    pub(super) fn run_writer(&mut self) -> RunWriter {
        self.measure_free_space();
        RunWriter::new(Arc::clone(&self.space), self.table_bytes_max())
    }

    fn measure_free_space(&mut self) {
        self.free_bytes = self.space.disk.free().unwrap_or(u64::MAX);
    }

    fn table_bytes_max(&self) -> u64 {
        let config = &self.space.config;
        let used: u64 = self.snapshot.version.runs().iter().map(|run| run.bytes).sum();
        let fitting = used.saturating_add(self.free_bytes) / TABLE_DIVISOR;
        fitting.max(TABLE_BLOCKS_MIN * config.block_bytes as u64).min(config.table_bytes_max)
    }

    /// Begins the next range of a merge, or a survey.
    pub(super) fn begin_merge(&mut self, now_ms: u64, retentions: &Retentions) -> Option<TreeJob> {
        if !self.unfinished.is_empty() {
            // The next range needs the space of the last one's inputs. No other merge or survey begins
            // before it, or a series of them could hold it up for ever.
            let is_space_freed = !self.has_files_to_remove() && self.jobs_with_all_tables == 0;
            let plan = self.unfinished.pop_front_if(|_| is_space_freed)?;
            return Some(self.begin_range(plan, now_ms, retentions));
        }
        let is_merging_all = self.merge_all.is_some_and(|up_to| up_to <= self.flushed());
        if self.merges == MERGES_MAX || (is_merging_all && self.merges > 0) {
            return None;
        }
        if !is_merging_all && let Some(pick) = self.pick_sweep().or_else(|| self.pick_reclaim()) {
            let plan = self.plan(pick, retentions);
            return Some(self.begin_plan(plan, now_ms, retentions));
        }
        // Before other merges, which may fail for ever on a full disk.
        if !is_merging_all && let Some(survey) = self.begin_survey(now_ms, retentions) {
            return Some(self.job(Task::Survey(Box::new(survey))));
        }
        let is_fresh = |(looked_ms, revision): (u64, u64)| {
            revision == retentions.revision() && now_ms < looked_ms.saturating_add(LOOK_INTERVAL_MS)
        };
        if self.looked.is_some_and(is_fresh) {
            return None;
        }
        let plan = self.choose_plan(is_merging_all, now_ms, retentions);
        if plan.is_none() {
            self.looked = Some((now_ms, retentions.revision()));
        }
        Some(self.begin_plan(plan?, now_ms, retentions))
    }

    fn choose_plan(
        &mut self,
        is_merging_all: bool,
        now_ms: u64,
        retentions: &Retentions,
    ) -> Option<MergePlan> {
        let is_free = |run: &&Run| {
            !self.unmergeable.contains(&run.number) && !self.merging.contains(&run.number)
        };
        let runs: Vec<Run> = self.snapshot.version.runs().iter().filter(is_free).copied().collect();
        let is_alone = self.merges == 0;
        let pick = if is_merging_all {
            self.merge_all = None;
            Picker::whole(&runs, retentions, now_ms)
        } else if let Some(keyspaces) = self.keyspaces_to_purge() {
            // Other merges must end first, because they may have versions of the same keys.
            is_alone.then(|| self.pick_keyspaces(keyspaces))?
        } else {
            let config = &self.space.config;
            self.picker.pick(&runs, is_alone, self.free_bytes, config, retentions, now_ms)
        };
        let mut plan = self.plan(pick, retentions);
        if !is_merging_all
            && matches!(plan.pick.inputs, Inputs::Everything(_))
            && let Some(largest) = runs.iter().max_by_key(|run| run.bytes)
            // The merge itself reports an unreadable table.
            && let Ok(tables) = untouched::find(&self.snapshot.version, largest.number, retentions)
        {
            plan.keep(largest.number, tables);
            if plan.is_complete() {
                self.picker.handle_merged(&plan.pick, 0, Some((largest.number, 0)));
            }
        }
        if !plan.is_complete() && (plan.pick.inputs != Inputs::Runs || self.has_room_for(&plan)) {
            return Some(plan);
        }
        let pick = self.pick_purge().or_else(|| self.pick_sparse(&runs))?;
        Some(self.plan(pick, retentions))
    }

    fn has_room_for(&mut self, plan: &MergePlan) -> bool {
        self.measure_free_space();
        plan.bytes_needed() <= self.free_bytes
    }

    /// Picks the tables that have events of these keyspaces.
    fn pick_keyspaces(&self, keyspaces: BTreeSet<KeyspaceId>) -> Pick {
        let tables = self.snapshot.version.tables().iter();
        let runs = tables.filter(|table| table.has_any(&keyspaces)).map(|table| table.run());
        let runs = runs.collect::<BTreeSet<u64>>().into_iter().collect();
        Pick { runs, inputs: Inputs::Keyspaces(keyspaces) }
    }

    /// Picks a table of these runs that keeps a sparse segment.
    fn pick_sparse(&self, runs: &[Run]) -> Option<Pick> {
        let sparse = self.sparse();
        let is_wanted = |table: &&Arc<Table>| {
            runs.iter().any(|run| run.number == table.run())
                && table.values().0.keys().any(|segment| sparse.contains(segment))
        };
        self.snapshot.version.tables().iter().find(is_wanted).map(|table| Pick::of_table(table))
    }

    fn plan(&self, pick: Pick, retentions: &Retentions) -> MergePlan {
        let version = &self.snapshot.version;
        let is_input = |table: &&Arc<Table>| match &pick.inputs {
            Inputs::Runs | Inputs::Everything(_) => pick.runs.contains(&table.run()),
            Inputs::Table(number) => *number == table.number(),
            Inputs::Keyspaces(keyspaces) => table.has_any(keyspaces),
        };
        let tables = version.tables().iter().filter(is_input).cloned().collect();
        // A horizon follows all versions of its key, so it might overlap the next table of the run.
        let may_overlap = |table| retentions.has_limits() && version.ends_within_key(table);
        let stays_in_run = pick.table().is_some_and(|table| !may_overlap(table));
        let output_run = stays_in_run.then(|| pick.runs[0]);
        let mut plan = MergePlan::new(pick, tables, self.drops_count);
        plan.output_run = output_run;
        plan
    }

    fn begin_plan(&mut self, plan: MergePlan, now_ms: u64, retentions: &Retentions) -> TreeJob {
        self.merges += 1;
        self.merging.extend(&plan.runs);
        self.is_merging_everything |= matches!(plan.pick.inputs, Inputs::Everything(_));
        self.begin_range(plan, now_ms, retentions)
    }

    fn begin_range(
        &mut self,
        mut plan: MergePlan,
        now_ms: u64,
        retentions: &Retentions,
    ) -> TreeJob {
        let writer = self.run_writer();
        let tables = plan.begin_range(self.free_bytes / RANGE_DIVISOR);
        let writer = plan.direct(writer);
        let rules = self.drop_rules(now_ms, retentions);
        let emptied = self.sparse().into_iter().chain(self.purged_segments()).collect();
        let merge = Merge::new(&self.snapshot, plan, tables, rules, writer, emptied);
        self.job(Task::Merge(Box::new(merge)))
    }

    /// The output of a range is in the manifest: queues the next range, or ends the merge.
    pub(super) fn end_range(&mut self, mut plan: MergePlan, written: &[Arc<Table>]) {
        plan.end_range(written);
        self.merging.extend(&plan.runs);
        if !plan.is_complete() {
            return self.unfinished.push_back(plan);
        }
        let after = plan.output_run.map(|run| (run, plan.bytes_merged));
        self.picker.handle_merged(&plan.pick, plan.bytes_picked, after);
        if let Some(purge) = self.purge.as_mut().filter(|_| self.unmergeable.is_empty()) {
            purge.handle_merged(plan.drops, &plan.pick.inputs);
        }
        self.end_merge(&plan);
    }

    /// Ends a merge, whether it is complete or not.
    pub(super) fn end_merge(&mut self, plan: &MergePlan) {
        self.looked = None;
        self.merges -= 1;
        self.is_merging_everything &= !matches!(plan.pick.inputs, Inputs::Everything(_));
        for run in &plan.runs {
            self.merging.remove(run);
        }
    }
}
