//! [`Version`]: an immutable list of the tables at one moment. A flush or merge creates a new one.
//!
//! Invariants:
//!
//! - Tables are ordered by their greatest stamp, descending: a point read stops at the first table
//!   whose greatest stamp is not above the version found.
//! - A table's file lives as long as any version that contains it, so readers of old versions are
//!   never disturbed.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::pick::Run;
use super::table::Table;
use super::values::Values;

/// A list of open tables.
pub(crate) struct Version {
    tables: Vec<Arc<Table>>,
    runs: Vec<Run>,
    values: Values,
}

impl Version {
    pub(crate) fn new(mut tables: Vec<Arc<Table>>) -> Self {
        tables.sort_by_key(|table| (Reverse(table.bounds().stamp_greatest), table.number()));
        Self { runs: runs(&tables), values: Values::of(&tables), tables }
    }

    /// Greatest stamp first.
    pub(crate) fn tables(&self) -> &[Arc<Table>] {
        &self.tables
    }

    /// A copy without the tables `removed`, and with `added`.
    pub(crate) fn edited(&self, removed: &[u64], added: Vec<Arc<Table>>) -> Self {
        let kept = self.tables.iter().filter(|table| !removed.contains(&table.number()));
        Self::new(kept.cloned().chain(added).collect())
    }

    /// Whether another table of its run goes on with the last key of this one.
    pub(crate) fn ends_within_key(&self, number: u64) -> bool {
        let Some(table) = self.tables.iter().find(|it| it.number() == number) else { return false };
        let mut others =
            self.tables.iter().filter(|it| it.run() == table.run() && it.number() != number);
        others.any(|other| table.goes_on_in(other))
    }

    /// The large values of these tables.
    pub(crate) fn values(&self) -> &Values {
        &self.values
    }

    /// The runs of these tables, by number.
    pub(crate) fn runs(&self) -> &[Run] {
        &self.runs
    }
}

fn runs(tables: &[Arc<Table>]) -> Vec<Run> {
    let mut runs: BTreeMap<u64, Run> = BTreeMap::new();
    for table in tables {
        let bounds = table.bounds();
        let run = runs.entry(table.run()).or_insert(Run {
            number: table.run(),
            bytes: 0,
            events: 0,
            keys: 0,
            deletes: 0,
            stamp_greatest: bounds.stamp_greatest,
            partitions: (bounds.partition_least, bounds.partition_greatest),
        });
        run.bytes = run.bytes.saturating_add(table.weight());
        run.events += bounds.events;
        run.keys += bounds.keys;
        run.deletes += bounds.deletes;
        run.stamp_greatest = run.stamp_greatest.max(bounds.stamp_greatest);
        run.partitions.0 = run.partitions.0.min(bounds.partition_least);
        run.partitions.1 = run.partitions.1.max(bounds.partition_greatest);
    }
    runs.into_values().collect()
}
