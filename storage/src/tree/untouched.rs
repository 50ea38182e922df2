//! Finds the tables that a merge of all runs can leave as they are. So the garbage of one keyspace
//! does not rewrite the others.
//!
//! Invariant: the merge writes no event within the key range of such a table, so its output can
//! join the table's run.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::schedule;
use super::table::Table;
use super::version::Version;
use crate::error::Error;
use crate::{HistoryRetention, KeyspaceId, Retentions};

/// Logs in the order of internal keys.
type Logs = BTreeSet<(u32, KeyspaceId)>;

/// The tables of `run` that have nothing to drop, and whose logs no other run has.
///
/// # Errors
/// A table is unreadable.
pub(super) fn find(
    version: &Version,
    run: u64,
    retentions: &Retentions,
) -> Result<Vec<Arc<Table>>, Error> {
    let (own, others): (Vec<_>, Vec<_>) =
        version.tables().iter().partition(|table| table.run() == run);
    let mut elsewhere = Logs::new();
    for table in others {
        elsewhere.extend(logs_of(table)?);
    }
    let mut untouched = Vec::new();
    for table in &own {
        let logs = logs_of(table)?;
        let Some((first, last)) = logs.first().zip(logs.last()) else { continue };
        let shares_a_key = own.iter().any(|other| {
            other.number() != table.number() && (table.goes_on_in(other) || other.goes_on_in(table))
        });
        if elsewhere.range(first..=last).next().is_none()
            && !shares_a_key
            && !may_have_garbage(table, &logs, retentions)?
        {
            untouched.push(Arc::clone(table));
        }
    }
    Ok(untouched)
}

fn logs_of(table: &Arc<Table>) -> Result<Logs, Error> {
    Ok(table.logs()?.iter().map(|(log, _)| (log.partition, log.keyspace)).collect())
}

/// Whether a merge might drop an event of the table, without any other version of its key.
fn may_have_garbage(table: &Table, logs: &Logs, retentions: &Retentions) -> Result<bool, Error> {
    let bounds = table.bounds();
    // The bounds count marks as deletes, and the digests do not count them at all.
    let events: u64 = table.summaries()?.iter().map(|(_, summary)| summary.digest.events).sum();
    let has_tombstones = bounds.deletes > bounds.events.saturating_sub(events);
    let has_old_versions = events > bounds.keys;
    let may_lose = |&(partition, keyspace): &(u32, KeyspaceId)| {
        let is_limited = retentions.history(keyspace) != HistoryRetention::default();
        schedule::is_schedule(partition)
            || retentions.is_dropped(keyspace)
            || (has_old_versions && is_limited)
    };
    Ok(has_tombstones || table.hidden().any() || logs.iter().any(may_lose))
}
