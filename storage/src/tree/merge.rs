//! [`Merge`]: merges the tables of one range of a [`MergePlan`], in steps, and drops what need not be kept.
//!
//! Invariants:
//!
//! - The output has the events of the inputs, without duplicates and without what `history.rs`
//!   drops.
//! - A table that is rewritten alone also loses the large values that other tables have pushed out of
//!   their history. Memtables do not count for that: a repair may lose them.
//! - Inputs stay until the output is in the manifest.
//! - Retention settings and time are fixed when the merge begins; later ones could only drop more.
//! - A dropped tombstone hides nothing older, neither in tables outside the merge nor in a memtable
//!   of the time it began. The floor covers later arrivals: nothing at or below it is accepted.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Snapshot;
use super::compaction_filter::{CompactionFilter, DropRules};
use super::cursor::{MergeCursor, Source};
use super::history::Candidate;
use super::internal_key;
use super::merge_plan::MergePlan;
use super::run_writer::{RunWriter, Written};
use super::survey::{Evaluator, is_large};
use super::table::{self, Table, TableCursor};
use super::values::{Placer, Values};
use crate::TreeConfig;
use crate::error::Error;

/// Events of a dropped keyspace to step over before searching for its end.
const DROPPED_BEFORE_SEEK: usize = if cfg!(test) { 2 } else { 64 };

/// A merge in progress.
pub(crate) struct Merge {
    pub(super) plan: MergePlan,
    /// Numbers of the input tables.
    pub(crate) inputs: Vec<u64>,
    tables: Vec<Arc<Table>>,
    /// Created by the first step, as that does IO.
    cursor: Option<MergeCursor<'static>>,
    compaction_filter: CompactionFilter,
    /// Consecutive events dropped with their keyspace.
    dropped: usize,
    /// Where to look for older versions of a key; `None` if no tombstone can be dropped.
    elsewhere: Option<Arc<Snapshot>>,
    /// For a table that is rewritten alone.
    evaluator: Option<Evaluator>,
    writer: RunWriter,
}

impl Merge {
    /// The payloads in the `sparse` segments go into the new tables.
    pub(super) fn new(
        snapshot: &Arc<Snapshot>,
        plan: MergePlan,
        tables: Vec<Arc<Table>>,
        rules: DropRules,
        writer: RunWriter,
        sparse: BTreeSet<u64>,
    ) -> Self {
        let inputs = tables.iter().map(|table| table.number()).collect();
        let deletes: u64 = tables.iter().map(|table| table.bounds().deletes).sum();
        // The snapshot keeps memtables in memory until the merge ends, so take it only if needed.
        let asks = deletes > 0 && rules.tombstones_may_go();
        let elsewhere = asks.then(|| Arc::clone(snapshot));
        let evaluates = plan.pick.table().is_some() && rules.retentions.has_limits();
        let evaluator =
            evaluates.then(|| Evaluator::new(Arc::clone(&snapshot.version), rules.clone()));
        let compaction_filter = CompactionFilter::new(rules);
        let writer = writer.placing(Placer::of_merge(Values::of(&tables), sparse));
        Self {
            plan,
            inputs,
            tables,
            cursor: None,
            compaction_filter,
            dropped: 0,
            elsewhere,
            evaluator,
            writer,
        }
    }

    /// The runs of the input tables.
    pub(super) fn runs(&self) -> Vec<u64> {
        self.tables.iter().map(|table| table.run()).collect()
    }

    /// Whether it looks for versions of its keys in tables that are not its inputs.
    pub(super) fn searches_other_tables(&self) -> bool {
        self.elsewhere.is_some() || self.evaluator.is_some()
    }

    /// Reads about `work_bytes` more; returns the tables once everything is written.
    pub(crate) fn step(&mut self, config: &TreeConfig) -> Result<Option<Written>, Error> {
        let cursor = match &mut self.cursor {
            Some(cursor) => cursor,
            none => none.insert(walk(&self.tables)?),
        };
        let mut done = 0;
        let (inputs, elsewhere) = (&self.inputs, self.elsewhere.as_ref());
        while let Some(internal) = cursor.key() {
            if config.work_bytes <= done {
                return Ok(None);
            }
            let stored = cursor.borrowed()?;
            done += internal.len() + stored.size();
            if let Some(evaluator) = &mut self.evaluator
                && is_large(stored, config)
                && evaluator.is_dead(inputs[0], internal, &[])
            {
                self.compaction_filter.condemn(internal, &mut self.writer)?;
            }
            let has_older = |candidate| {
                elsewhere.is_none_or(|snapshot| has_older(snapshot, inputs, candidate, internal))
            };
            self.compaction_filter.pass(internal, stored, &mut self.writer, has_older)?;
            self.dropped = if self.compaction_filter.is_dropped() { self.dropped + 1 } else { 0 };
            if DROPPED_BEFORE_SEEK <= self.dropped
                && let Some(past) = internal_key::past(&internal[..internal_key::HEAD_SIZE])
            {
                self.dropped = 0;
                cursor.seek_onwards(&past)?;
            } else {
                cursor.advance()?;
            }
        }
        self.compaction_filter.finish(&mut self.writer).map(Some)
    }

    /// Removes the written tables.
    pub(crate) fn abandon(self) {
        self.writer.abandon();
    }
}

/// All events of the tables in order, bypassing the cache.
fn walk(tables: &[Arc<Table>]) -> Result<MergeCursor<'static>, Error> {
    let source = |table| Source::Table(Box::new(TableCursor::new(Arc::clone(table), false)));
    let mut cursor = MergeCursor::new(tables.iter().map(source).collect());
    cursor.seek(&[])?;
    Ok(cursor)
}

/// Whether an older version of this event's key may exist outside the merge.
fn has_older(snapshot: &Snapshot, inputs: &[u64], candidate: Candidate, internal: &[u8]) -> bool {
    let prefix = internal_key::prefix_of(internal);
    let hash = table::key_hash(prefix);
    let mut outside =
        snapshot.version.tables().iter().filter(|table| !inputs.contains(&table.number()));
    outside.any(|table| {
        table.bounds().stamp_least < candidate.stamp
            && table.may_contain(internal, hash).unwrap_or(true)
            // A false positive of a filter must not keep an erased entry of an index.
            && internal_key::log_of(internal).is_none_or(|log| table.may_have(log))
    }) || snapshot.memtables().any(|memtable| {
        memtable.seek_past(internal).key().is_some_and(|key| key.starts_with(prefix))
    })
}
