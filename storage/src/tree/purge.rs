//! Rewrites the tables that may have erased values. Any flush or merge redacts those
//! (`compaction_filter.rs`), but old tables may never be merged again.
//!
//! Invariants:
//!
//! - The output of jobs that began before the purge is examined too.
//! - No shared segment from before the purge stays: beside its large values it has all that was written with them.

use std::collections::BTreeSet;

use starling_mutation::{self as mutation, Mutation};

use super::pick::{Inputs, Pick};
use super::{Tree, table, values};
use crate::erasures::Extent;
use crate::{Error, KeyspaceId, LogId, Lsn, Retentions};

/// A purge that is under way.
#[derive(Debug)]
pub(super) struct Purge {
    extent: Extent,
    /// The last record of the write-ahead log before it.
    wal: Lsn,
    /// Its number among all drops.
    drop: u64,
    unexamined: BTreeSet<u64>,
    /// The tables whose files must go.
    doomed: BTreeSet<u64>,
    /// A key goes together with its tombstone only in a merge of all tables of its keyspace. That is
    /// still to be done for the indexes whose obsolete entries are erased.
    needs_index_merge: bool,
}

impl Purge {
    /// Records the new tables of a job that began after `drops` drops.
    pub(super) fn handle_written(&mut self, drops: u64, tables: impl Iterator<Item = u64>) {
        if drops < self.drop {
            self.unexamined.extend(tables);
        }
    }

    /// Records the end of a merge that began after `drops` drops.
    pub(super) fn handle_merged(&mut self, drops: u64, inputs: &Inputs) {
        if drops >= self.drop && matches!(inputs, Inputs::Everything(_) | Inputs::Keyspaces(_)) {
            self.needs_index_merge = false;
        }
    }

    fn indexes(&self) -> BTreeSet<KeyspaceId> {
        self.extent.obsolete.keys().copied().collect()
    }
}

impl Tree {
    /// Begins a purge. The write-ahead log must be flushed up to `wal`, and have no erased values after that.
    pub(crate) fn begin_purge(&mut self, extent: Extent, wal: Lsn) {
        self.drops_count += 1;
        let unexamined =
            self.snapshot.version.tables().iter().map(|table| table.number()).collect();
        let purge = Purge {
            extent,
            wal,
            drop: self.drops_count,
            unexamined,
            doomed: BTreeSet::new(),
            needs_index_merge: false,
        };
        self.purge = (!mutation::is(Mutation::PurgeSkipsTables)).then_some(purge);
    }

    pub(crate) fn is_purging(&self) -> bool {
        self.purge.is_some()
    }

    /// Examines a table, or ends the purge; returns whether it did.
    ///
    /// # Errors
    /// A failed read.
    pub(crate) fn step_purge(&mut self, retentions: &Retentions) -> Result<bool, Error> {
        let Some(purge) = &mut self.purge else { return Ok(false) };
        let tables = self.snapshot.version.tables();
        if let Some(&number) = purge.unexamined.first() {
            let mut is_doomed = true;
            if let Some(table) = tables.iter().find(|table| table.number() == number) {
                let logs = table.logs()?.iter().map(|(log, _)| *log);
                purge.needs_index_merge |=
                    logs.clone().any(|log| purge.extent.obsolete.contains_key(&log.keyspace));
                // A keyspace that is gone may have been an index.
                let is_affected = |log: LogId| {
                    table.bounds().stamp_least < purge.extent.before(log)
                        || retentions.is_dropped(log.keyspace)
                };
                is_doomed = table.hidden().any()
                    || table.values().0.keys().any(|segment| *segment <= purge.wal.0)
                    || logs.clone().any(is_affected);
            } else {
                // Its keys may be in the output of a merge by now.
                purge.needs_index_merge |= !purge.extent.obsolete.is_empty();
            }
            purge.unexamined.remove(&number);
            purge.doomed.extend(is_doomed.then_some(number));
            self.looked = None;
            return Ok(true);
        }
        if purge.needs_index_merge {
            let indexes = purge.indexes();
            purge.needs_index_merge = tables.iter().any(|table| table.has_any(&indexes));
            return Ok(!purge.needs_index_merge);
        }
        if tables.iter().any(|table| purge.doomed.contains(&table.number()))
            || !self.obsolete.is_empty()
            || self.removals > 0
        {
            return Ok(false);
        }
        let (disk, dir) = (&self.space.disk, &self.space.dir);
        // A removal may have failed.
        for name in disk.list(dir).map_err(Error::io("list", dir))? {
            let is_unused = |segment| {
                segment <= purge.wal.0 && !self.snapshot.version.values().0.contains_key(&segment)
            };
            if table::number(&name).is_some_and(|it| purge.doomed.contains(&it))
                || values::number(&name).is_some_and(is_unused)
            {
                self.obsolete.push_back(format!("{dir}/{name}"));
            }
        }
        if self.obsolete.is_empty() {
            disk.sync_dir(dir).map_err(Error::io("sync", dir))?;
            self.purge = None;
        }
        Ok(true)
    }

    /// The indexes whose tables must be merged next.
    pub(super) fn keyspaces_to_purge(&self) -> Option<BTreeSet<KeyspaceId>> {
        let purge = self.purge.as_ref()?;
        let is_due =
            purge.needs_index_merge && purge.unexamined.is_empty() && self.unmergeable.is_empty();
        is_due.then(|| purge.indexes())
    }

    /// The next table to rewrite.
    pub(super) fn pick_purge(&self) -> Option<Pick> {
        let purge = self.purge.as_ref().filter(|it| !it.needs_index_merge)?;
        let is_free = |run| !self.merging.contains(&run) && !self.unmergeable.contains(&run);
        let table = self
            .snapshot
            .version
            .tables()
            .iter()
            .find(|it| purge.doomed.contains(&it.number()) && is_free(it.run()))?;
        Some(Pick::of_table(table))
    }

    /// The shared segments that a purge empties.
    pub(super) fn purged_segments(&self) -> impl Iterator<Item = u64> {
        let segments = self.snapshot.version.values().0.keys().copied();
        segments.filter(|segment| self.purge.as_ref().is_some_and(|it| *segment <= it.wal.0))
    }
}
