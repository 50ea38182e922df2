//! Frees the space of dead large values, without further writes and with little room.
//!
//! A [`Survey`] finds the tables that have many. Each is rewritten alone, without them, which removes
//! the segments that had nothing else. Then sparse segments are emptied, as many at once as fit.
//!
//! Invariant: a rewrite that does not fit is given up, because it keeps the reserve from being refilled.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Tree;
use super::pick::Pick;
use super::sieve::Terms;
use super::survey::{Finding, Survey, is_worth};
use super::table::Table;
use crate::Retentions;

/// Least time between two surveys, in milliseconds.
const INTERVAL_MS: u64 = 3000;
/// Surveys read about this many bytes a millisecond, over time.
const BYTES_PER_MS: u64 = 1 << 10;
/// Tries of a rewrite. After the first ones storage gives up its spare file and its reserve.
const TRIES: u8 = 3;

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Reclaim {
    /// Of the last survey, by table.
    findings: BTreeMap<u64, Finding>,
    is_surveying: bool,
    due_ms: u64,
    /// What it went by: the next table, the events in the memtable, the revision of the retentions.
    seen: Option<(u64, u64, u64)>,
    wants_flush: bool,
    /// Tables to rewrite, with the tries that are left.
    pending: BTreeMap<u64, u8>,
    /// The next table when a full disk last asked for a sparse segment.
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

/// Whether to rewrite a table for so many dead bytes.
fn pays(table: &Table, dead: u64) -> bool {
    (table.size() / 2).max(table.weight() / 8) <= dead
}

impl Tree {
    /// Whether flushing the active memtable would free much more than that holds. Says so once.
    pub(crate) fn take_wish_to_flush(&mut self) -> bool {
        std::mem::take(&mut self.reclaim.wants_flush)
    }

    /// A survey, if one is due and may find something new.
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
        let terms = || Terms::new(now_ms, retentions);
        reclaim.is_surveying.then(|| Survey::new(Arc::clone(&self.snapshot), terms(), tables))
    }

    /// Acts on what a survey has found.
    pub(super) fn end_survey(&mut self, survey: Survey, is_complete: bool) {
        let reclaim = &mut self.reclaim;
        reclaim.due_ms = reclaim.due_ms.saturating_add(survey.cost() / BYTES_PER_MS);
        (reclaim.is_surveying, reclaim.findings) = (false, survey.findings);
        reclaim.seen.take_if(|_| !is_complete);
        let mut freed = 0;
        for table in self.snapshot.version.tables() {
            let found = reclaim.findings.get(&table.number());
            let Some(found) = found.filter(|_| !self.unmergeable.contains(&table.run())) else {
                continue;
            };
            if pays(table, found.dead) {
                reclaim.pending.entry(table.number()).or_insert(TRIES);
            }
            if pays(table, found.dead + found.dying) {
                freed += found.dying;
            }
        }
        // Values that replace others fill their memtable by themselves, but deletes do not.
        reclaim.wants_flush =
            self.frozen.is_empty() && 2 * (self.snapshot.active.bytes() as u64) < freed;
    }

    /// The next table to rewrite: the one that needs the least room.
    pub(super) fn pick_reclaim(&self) -> Option<Pick> {
        let tables = self.snapshot.version.tables().iter().filter(|table| {
            self.reclaim.pending.contains_key(&table.number())
                && !self.merging.contains(&table.run())
        });
        let table = tables.min_by_key(|table| table.size())?;
        Some(Pick { runs: vec![table.run()], table: Some(table.number()), ..Pick::default() })
    }

    /// A merge has failed. If that was for lack of room, the sparsest segment is emptied before the
    /// merge is tried again.
    pub(super) fn reclaim_after_failure(&mut self, pick: &Pick, is_full: bool) {
        let (reclaim, next) = (&mut self.reclaim, self.manifest.state().next_table);
        let version = &self.snapshot.version;
        if let Some(tries) = pick.table.and_then(|table| reclaim.pending.get_mut(&table)) {
            *tries -= 1;
            reclaim.pending.retain(|_, tries| 0 < *tries);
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

    /// The segments whose payloads go into the tables that are written now. That takes room before it
    /// frees any, so it waits for the work that only frees.
    pub(super) fn sparse(&self) -> BTreeSet<u64> {
        let Reclaim { pending, findings, .. } = &self.reclaim;
        let has_dead = |table: &Arc<Table>| {
            pending.contains_key(&table.number())
                && findings.get(&table.number()).is_some_and(|found| pays(table, found.dead))
        };
        if self.sweeps.is_pending() || self.snapshot.version.tables().iter().any(has_dead) {
            return BTreeSet::new();
        }
        self.snapshot.version.values().sparse(|| self.space.disk.free().unwrap_or(u64::MAX) / 4)
    }
}
