//! Drops logs when this replica is no longer home to them.
//!
//! Invariants:
//!
//! - A drop is a single edit of the manifest, so it is atomic. Its cost depends on the number of
//!   logs and tables, not on the number of events.
//! - Tables with nothing else are removed at once. Elsewhere the events are hidden: a flush omits
//!   them, and each such table is rewritten.
//! - The output of jobs that began before the drop has old events, so the logs are hidden there too.
//! - Later events of the logs go to other memtables and tables, and are readable.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Tree;
use super::manifest::{Dropped, Edit};
use super::table::Table;
use crate::LogId;
use crate::error::Error;
use crate::lsn::Lsn;

impl Tree {
    /// Visits each log of each memtable and table, with about how many bytes it has there. Passes
    /// over damaged tables, which merges and reads report.
    ///
    /// # Errors
    /// A failed read.
    pub(crate) fn visit_logs(&self, mut visit: impl FnMut(LogId, u64)) -> Result<(), Error> {
        for memtable in self.snapshot.memtables() {
            memtable.logs().for_each(|(log, bytes)| visit(log, bytes));
        }
        for table in self.snapshot.version.tables() {
            let logs = match table.logs() {
                Err(Error::Corrupt { .. }) => continue,
                logs => logs?,
            };
            let visible = logs.iter().filter(|(log, _)| !table.hidden().has(*log));
            visible.for_each(|(log, bytes)| visit(*log, *bytes));
        }
        Ok(())
    }

    /// Whether the active memtable has events of these logs: it must then be rotated before the
    /// drop.
    pub(crate) fn is_active(&self, logs: &BTreeSet<LogId>) -> bool {
        self.snapshot.active.logs().any(|(log, _)| logs.contains(&log))
    }

    /// Dropped logs, each with its latest drop.
    pub(crate) fn dropped(&self) -> &BTreeMap<LogId, Dropped> {
        &self.manifest.state().dropped
    }

    /// Drops all events of `logs`: those of write-ahead log records up to `dropped.up_to`.
    ///
    /// # Errors
    /// [`Error::Full`], [`Error::Io`]: nothing was dropped. [`Error::WriteFailed`]: all of the logs
    /// may or may not be dropped. [`Error::Poisoned`]: an earlier write or sync failed.
    ///
    /// # Panics
    /// If the active memtable has events of the logs.
    pub(crate) fn drop_logs(
        &mut self,
        logs: &BTreeSet<LogId>,
        dropped: Dropped,
    ) -> Result<(), Error> {
        assert!(!self.is_active(logs));
        self.guarded(|tree| {
            let edit = tree.edit_without(logs, dropped);
            tree.manifest.append(&*tree.space.disk, &edit)?;
            for (memtable, _) in &tree.frozen {
                let theirs = memtable.logs().filter(|(log, _)| logs.contains(log));
                theirs.for_each(|(log, _)| memtable.hidden().hide(log));
            }
            hide(tree.snapshot.version.tables(), &edit.hidden);
            tree.drops_count += 1;
            tree.drops.push((tree.drops_count, logs.clone()));
            tree.forget_drops();
            tree.sweeps.forget(&edit.removed);
            tree.replace_tables(&edit.removed, Vec::new());
            tree.change_removed(|removed| removed.retain(|log, _| !logs.contains(&log)));
            tree.sweep_hidden();
            Ok(())
        })
    }

    /// The edit that removes the tables with nothing but `logs`, and hides those in the others.
    fn edit_without(&self, logs: &BTreeSet<LogId>, dropped: Dropped) -> Edit {
        let mut edit = Edit {
            flushed: self.flushed(),
            next_table: self.space.numbers.next(),
            dropped: logs.iter().map(|log| (*log, dropped)).collect(),
            ..Edit::default()
        };
        for table in self.snapshot.version.tables() {
            // The inputs of a merge must exist until it ends.
            if !self.merging.contains(&table.run()) && has_nothing_but(table, logs) {
                edit.removed.push(table.number());
            } else {
                edit.hidden.extend(places(table, logs));
            }
        }
        edit
    }

    /// Adds to the edit of new tables the logs to hide in them: those dropped since their job began.
    pub(super) fn hide_dropped(&self, drops: u64, tables: &[Arc<Table>], edit: &mut Edit) {
        for (_, logs) in self.drops.iter().filter(|(number, _)| drops < *number) {
            edit.hidden.extend(tables.iter().flat_map(|table| places(table, logs)));
        }
        // The tables have no readers yet, and a failed edit is retried.
        hide(tables, &edit.hidden);
    }

    /// Drops are only remembered while jobs are in progress.
    pub(super) fn forget_drops(&mut self) {
        if !self.flushing && self.merges == 0 {
            self.drops.clear();
        }
    }
}

/// Hides logs in the tables that `hidden` names.
pub(super) fn hide(tables: &[Arc<Table>], hidden: &BTreeSet<(u64, LogId)>) {
    for table in tables {
        let from = hidden.range((table.number(), LogId::default())..);
        let own = from.take_while(|(number, _)| *number == table.number());
        own.for_each(|(_, log)| table.hidden().hide(*log));
    }
}

/// Those of `logs` that the table has, each with the table's number.
fn places(table: &Arc<Table>, logs: &BTreeSet<LogId>) -> Vec<(u64, LogId)> {
    let place = |log: &LogId| (table.number(), *log);
    match table.logs() {
        Ok(own) => own.iter().filter_map(|(log, _)| logs.get(log)).map(place).collect(),
        // An unreadable table may have any.
        Err(_) => logs.iter().filter(|log| table.spans(log.partition)).map(place).collect(),
    }
}

/// Whether all other logs in the table are hidden already.
fn has_nothing_but(table: &Arc<Table>, logs: &BTreeSet<LogId>) -> bool {
    let is_gone = |(log, _): &(LogId, u64)| logs.contains(log) || table.hidden().has(*log);
    table.logs().is_ok_and(|own| own.iter().all(is_gone))
}

/// Whether what the write-ahead log record `lsn` says about `log` was dropped with it.
pub(crate) fn is_dropped(dropped: &BTreeMap<LogId, Dropped>, log: LogId, lsn: Lsn) -> bool {
    dropped.get(&log).is_some_and(|dropped| lsn <= dropped.up_to)
}
