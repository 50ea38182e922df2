//! Frees the space of large values that are dead, that is, replaced or deleted and past retention.
//! This works even if no more writes arrive to trigger merges, and needs little free space.
//!
//! A [`Survey`] finds the tables with many dead values. Each such table is rewritten on its own
//! without those values, which frees the segments that held nothing else. Then the live values of
//! *sparse* (mostly dead) segments are moved into tables, for as many segments at once as the free
//! space allows.
//!
//! Invariant: a rewrite that does not fit on the disk is abandoned, because it would keep the
//! reserve from being refilled.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Tree;
use super::compaction_filter::DropRules;
use super::pick::Pick;
use super::survey::{Finding, Survey, is_worth};
use super::table::Table;
use crate::Retentions;

/// Minimum time between two surveys, in milliseconds.
const INTERVAL_MS: u64 = 3000;
/// Limits the average rate at which surveys read, in bytes per millisecond.
const BYTES_PER_MS: u64 = 1 << 10;
/// How often a rewrite is tried. After the first failures, storage frees its spare file and its
/// reserve, so a later try may fit.
const TRIES: u8 = 3;

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Reclaim {
    /// The results of the last survey, by table number.
    findings: BTreeMap<u64, Finding>,
    is_surveying: bool,
    due_ms: u64,
    /// The state when the last survey began, to detect changes: the next table number, the number
    /// of events in the memtable, and the revision of the retentions.
    seen: Option<(u64, u64, u64)>,
    wants_flush: bool,
    /// The tables to rewrite, each with the number of tries left.
    pending: BTreeMap<u64, u8>,
    /// The next table number when a full disk last caused a sparse segment to be emptied. That
    /// happens only once until a new table is written.
    pressed: Option<u64>,
}

impl Reclaim {
    pub(super) fn is_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Forgets tables that are removed.
    pub(super) fn forget(&mut self, tables: &[u64]) {
        self.pending.retain(|table, _| !tables.contains(table));
    }
}

/// Whether freeing `dead` bytes is worth rewriting the table.
fn is_worth_rewriting(table: &Table, dead: u64) -> bool {
    (table.size() / 2).max(table.weight() / 8) <= dead
}

impl Tree {
    /// Whether flushing the active memtable would free much more space than the memtable holds.
    /// Resets the flag.
    pub(crate) fn take_wish_to_flush(&mut self) -> bool {
        std::mem::take(&mut self.reclaim.wants_flush)
    }

    /// Begins a survey, if one is due and may find something new.
    pub(super) fn begin_survey(&mut self, now_ms: u64, retentions: &Retentions) -> Option<Survey> {
        let reclaim = &mut self.reclaim;
        if now_ms < reclaim.due_ms || reclaim.is_surveying {
            return None;
        }
        reclaim.due_ms = now_ms.saturating_add(INTERVAL_MS);
        let seen = (
            self.manifest.state().next_table,
            self.snapshot.active.count_of(|_| true).1,
            retentions.revision(),
        );
        let is_same = reclaim.seen.replace(seen) == Some(seen);
        if !retentions.has_limits() || (is_same && retentions.greatest_age_ms_max().is_none()) {
            return None;
        }
        let sample = |table| reclaim.findings.get(&table).map(|it| Arc::clone(&it.sample));
        let tables = self.snapshot.version.tables().iter();
        let tables = tables.filter(|table| is_worth(table, &self.space.config));
        let tables: Vec<_> = tables.map(|it| (Arc::clone(it), sample(it.number()))).collect();
        reclaim.is_surveying = !tables.is_empty();
        let rules = || DropRules::new(now_ms, retentions);
        reclaim.is_surveying.then(|| Survey::new(Arc::clone(&self.snapshot), rules(), tables))
    }

    /// Acts on what a survey has found.
    pub(super) fn end_survey(&mut self, survey: Survey, is_complete: bool) {
        let reclaim = &mut self.reclaim;
        reclaim.due_ms = reclaim.due_ms.saturating_add(survey.cost() / BYTES_PER_MS);
        reclaim.is_surveying = false;
        reclaim.findings = survey.findings;
        reclaim.seen.take_if(|_| !is_complete);
        let mut freed = 0;
        for table in self.snapshot.version.tables() {
            let found = reclaim.findings.get(&table.number());
            let Some(found) = found.filter(|_| !self.unmergeable.contains(&table.run())) else {
                continue;
            };
            if is_worth_rewriting(table, found.dead) {
                reclaim.pending.entry(table.number()).or_insert(TRIES);
            }
            if is_worth_rewriting(table, found.dead + found.dying) {
                freed += found.dying;
            }
        }
        // New values soon fill the memtable and cause a flush. Deletes are too small for that, so
        // ask for one.
        reclaim.wants_flush =
            self.frozen.is_empty() && 2 * (self.snapshot.active.bytes() as u64) < freed;
    }

    /// Picks the next table to rewrite: the smallest, because it needs the least free space.
    pub(super) fn pick_reclaim(&self) -> Option<Pick> {
        let tables = self.snapshot.version.tables().iter().filter(|table| {
            self.reclaim.pending.contains_key(&table.number())
                && !self.merging.contains(&table.run())
        });
        let table = tables.min_by_key(|table| table.size())?;
        Some(Pick::of_table(table))
    }

    /// Handles a failed merge. If the disk was full, schedules the sparsest segment to be emptied
    /// before the merge is tried again.
    pub(super) fn reclaim_after_failure(&mut self, pick: &Pick, is_full: bool) {
        let reclaim = &mut self.reclaim;
        let next = self.manifest.state().next_table;
        let version = &self.snapshot.version;
        if let Some(tries) = pick.table().and_then(|table| reclaim.pending.get_mut(&table)) {
            *tries -= 1;
            reclaim.pending.retain(|_, tries| *tries > 0);
            // The next survey tries again.
            reclaim.seen = None;
        } else if is_full && reclaim.pressed.replace(next) != Some(next) {
            let sparsest = version.values().sparse(|| 0);
            for table in version.tables().iter().filter(|it| !self.unmergeable.contains(&it.run()))
            {
                if sparsest.iter().any(|segment| table.values().0.contains_key(segment)) {
                    reclaim.pending.insert(table.number(), TRIES);
                }
            }
        }
    }

    /// The sparse segments whose live payloads the next merge should move into its tables. Moving
    /// them takes space before it frees any, so none are returned while other work can free space
    /// directly.
    pub(super) fn sparse(&self) -> BTreeSet<u64> {
        let Reclaim { pending, findings, .. } = &self.reclaim;
        let has_dead = |table: &Arc<Table>| {
            pending.contains_key(&table.number())
                && findings
                    .get(&table.number())
                    .is_some_and(|found| is_worth_rewriting(table, found.dead))
        };
        if self.sweeps.is_pending() || self.snapshot.version.tables().iter().any(has_dead) {
            return BTreeSet::new();
        }
        self.snapshot.version.values().sparse(|| self.space.disk.free().unwrap_or(u64::MAX) / 4)
    }
}
