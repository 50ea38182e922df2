//! Rewrites tables with many bytes of dropped keyspaces, or with hidden logs, to free disk space.
//!
//! Any flush or merge drops such events (`compaction_filter.rs`). But a full disk cannot wait for
//! merges, and has no room for one of whole runs. So tables are rewritten one by one within their
//! runs, starting with the one that shrinks to the fewest bytes. A table with nothing else is
//! removed without writing a byte.
//!
//! Invariants:
//!
//! - A table is examined once per drop, and rewritten at most once for it.
//! - The output of jobs that began before a drop is examined too, as it may have dropped events.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Tree;
use super::pick::{Inputs, Pick};
use super::table::{Table, portion};
use crate::Retentions;
use crate::error::Error;

/// A memtable or table is rewritten if at least this percentage of it was dropped.
const MUCH_PERCENT: u64 = 10;
/// Tables examined per step, which holds up commits.
const TABLES_PER_STEP: usize = 4;

/// Pending work for dropped keyspaces and logs.
#[derive(Debug, Default)]
pub(super) struct Sweeps {
    /// Tables to examine.
    unexamined: BTreeSet<u64>,
    /// Tables to rewrite, with an estimate of the bytes left of each.
    pending: BTreeMap<u64, u64>,
    /// Number of the latest drop of keyspaces, among all drops.
    last_drop: u64,
}

impl Sweeps {
    pub(super) fn is_pending(&self) -> bool {
        !self.unexamined.is_empty() || !self.pending.is_empty()
    }

    /// Forgets tables that are removed or must not be merged.
    pub(super) fn forget(&mut self, tables: &[u64]) {
        for table in tables {
            self.unexamined.remove(table);
            self.pending.remove(table);
        }
    }

    /// Records the new tables of a job that began after `drops` drops.
    pub(super) fn handle_written(&mut self, drops: u64, tables: impl Iterator<Item = u64>) {
        if drops < self.last_drop {
            self.unexamined.extend(tables);
        }
    }
}

impl Tree {
    /// Whether a good part of the events in the active memtable was dropped.
    pub(crate) fn is_much_of_memtable(&self, retentions: &Retentions) -> bool {
        let is_dropped = |keyspace| retentions.is_dropped(keyspace);
        let (dropped, all) = self.snapshot.active.count_of(is_dropped);
        dropped > 0 && all * MUCH_PERCENT <= dropped * 100
    }

    /// Number of events in the active memtable.
    pub(crate) fn memtable_events(&self) -> u64 {
        self.snapshot.active.count_of(|_| true).1
    }

    /// Schedules all tables to be examined for dropped keyspaces.
    pub(crate) fn handle_dropped_keyspaces(&mut self) {
        self.drops_count += 1;
        let tables = self.snapshot.version.tables().iter();
        self.sweeps.unexamined = tables.map(|table| table.number()).collect();
        self.sweeps.last_drop = self.drops_count;
    }

    /// Schedules all tables with hidden logs to be rewritten.
    pub(super) fn sweep_hidden(&mut self) {
        for table in self.snapshot.version.tables() {
            if table.hidden().any() && !self.unmergeable.contains(&table.run()) {
                self.sweeps.pending.entry(table.number()).or_insert(table.size());
            }
        }
    }

    /// Whether there may be tables to rewrite, for drops or for their large values.
    pub(crate) fn is_sweeping(&self) -> bool {
        self.sweeps.is_pending() || self.reclaim.is_pending()
    }

    /// Examines some tables; returns whether there were any.
    pub(crate) fn examine(&mut self, retentions: &Retentions) -> bool {
        let did = !self.sweeps.unexamined.is_empty();
        for _ in 0..TABLES_PER_STEP {
            let Some(number) = self.sweeps.unexamined.pop_first() else { break };
            let mut tables = self.snapshot.version.tables().iter();
            let Some(table) = tables.find(|table| table.number() == number) else { continue };
            // Merges and reads report damage.
            if !self.unmergeable.contains(&table.run())
                && let Ok((dropped, all)) = dropped_bytes(table, retentions)
                && dropped > 0
                && all * MUCH_PERCENT <= dropped * 100
            {
                let left = portion(table.size(), all - dropped, all);
                self.sweeps.pending.insert(number, left);
            }
        }
        did
    }

    /// The next table to rewrite.
    pub(super) fn pick_sweep(&self) -> Option<Pick> {
        let tables = self.snapshot.version.tables().iter();
        let free = tables.filter(|table| !self.merging.contains(&table.run()));
        let pending = free.filter_map(|table| {
            let left = *self.sweeps.pending.get(&table.number())?;
            Some((left, table.number(), table.run()))
        });
        let (_, table, run) = pending.min()?;
        Some(Pick { runs: vec![run], inputs: Inputs::Table(table) })
    }
}

/// About how many bytes of the table were dropped, and how many it has.
fn dropped_bytes(table: &Arc<Table>, retentions: &Retentions) -> Result<(u64, u64), Error> {
    let (mut dropped, mut all) = (0, 0);
    for &(log, bytes) in table.logs()? {
        all += bytes.max(1);
        dropped += if retentions.is_dropped(log.keyspace) { bytes.max(1) } else { 0 };
    }
    // It is cheap to rewrite, and a few large values may keep whole segments on the disk.
    let has_mostly_places = table.size() < table.values().bytes();
    Ok((if has_mostly_places && dropped > 0 { dropped.max(all / 2) } else { dropped }, all))
}
