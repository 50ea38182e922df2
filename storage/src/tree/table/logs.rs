//! Finds the logs that a table has events of, with one search for each.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use super::cursor::TableCursor;
use super::reader::Table;
use crate::error::Error;
use crate::tree::internal_key;
use crate::{KeyspaceId, LogId};

/// Blocks read of a log to tell how much its large values add.
const SAMPLES: u64 = 4;
/// A partition's counts stand for a log that has at least this share of its bytes, in percent.
const SOLE_OWNER_PERCENT: u64 = 99;

/// Whose the bytes of a table are, roughly.
#[derive(Debug, Default)]
pub(super) struct Owners {
    /// In the order of their events, with their bytes of internal keys and bodies.
    pub(super) logs: Vec<(LogId, u64)>,
    /// With their bytes in the file, and those of the large values that it names.
    keyspaces: BTreeMap<KeyspaceId, (u64, u64)>,
    /// Of the partitions that one keyspace has to itself.
    versions: BTreeMap<KeyspaceId, VersionSample>,
}

/// A part of a keyspace whose replaced versions were counted.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct VersionSample {
    /// Its bytes.
    pub(crate) bytes: u64,
    /// Those of its replaced versions, if all versions are of the same size.
    pub(crate) old_bytes: u64,
}

impl Table {
    /// Whether the table has events of any of these keyspaces. An unreadable table may have any.
    pub(crate) fn has_any(self: &Arc<Self>, keyspaces: &BTreeSet<KeyspaceId>) -> bool {
        let Ok(logs) = self.logs() else { return true };
        logs.iter().any(|(log, _)| keyspaces.contains(&log.keyspace))
    }

    /// Whether the table has events of this log. An unreadable table may have any.
    pub(crate) fn may_have(self: &Arc<Self>, wanted: LogId) -> bool {
        let Ok(logs) = self.logs() else { return true };
        let order = |log: &LogId| (log.partition, log.keyspace);
        logs.binary_search_by_key(&order(&wanted), |(log, _)| order(log)).is_ok()
    }

    /// Adds the table's samples to `sums`. A version counts as replaced only if the same table has
    /// a newer one.
    ///
    /// # Errors
    /// [`Error::Corrupt`] or [`Error::Io`] if a block is unreadable.
    pub(crate) fn sample_versions(
        self: &Arc<Self>,
        sums: &mut BTreeMap<KeyspaceId, VersionSample>,
    ) -> Result<(), Error> {
        for (keyspace, sample) in &self.owners()?.versions {
            let sum = sums.entry(*keyspace).or_default();
            sum.bytes += sample.bytes;
            sum.old_bytes += sample.old_bytes;
        }
        Ok(())
    }
}

/// As much of `all` as `part` is of `whole`.
pub(crate) fn portion(all: u64, part: u64, whole: u64) -> u64 {
    u64::try_from(u128::from(all) * u128::from(part) / u128::from(whole.max(1))).unwrap_or(u64::MAX)
}

/// # Errors
/// [`Error::Corrupt`] or [`Error::Io`] if a block is unreadable.
pub(super) fn list(table: &Arc<Table>) -> Result<Owners, Error> {
    let mut cursor = TableCursor::seek(Arc::clone(table), &[], true)?;
    let mut owners = Owners::default();
    while let Some(log) = cursor.key().and_then(internal_key::log_of) {
        let start = cursor.offset();
        cursor.reseek(&internal_key::past_log(log))?;
        let end = if cursor.key().is_some() { cursor.offset() } else { table.sections_at.offset };
        // Logs that are within one block count as equal.
        let stored = end.saturating_sub(start) + 1;
        let named = if table.values().0.is_empty() { 0 } else { named(table, log, start..end)? };
        owners.logs.push((log, stored + named));
        let sums = owners.keyspaces.entry(log.keyspace).or_default();
        *sums = (sums.0 + stored, sums.1 + named);
    }
    // The table knows the bytes of each partition. Its logs share them as they share the disk.
    for logs in owners.logs.chunk_by_mut(|one, next| one.0.partition == next.0.partition) {
        let summary = table.summary(logs[0].0.partition)?.unwrap_or_default();
        let stored: u64 = logs.iter().map(|(_, stored)| stored).sum();
        let events = summary.digest.events;
        for (log, size) in logs {
            let is_sole_owner = SOLE_OWNER_PERCENT <= portion(100, *size, stored);
            *size = portion(summary.bytes, *size, stored);
            if is_sole_owner {
                let sample = owners.versions.entry(log.keyspace).or_default();
                sample.bytes += *size;
                sample.old_bytes += portion(*size, events.saturating_sub(summary.keys), events);
            }
        }
    }
    Ok(owners)
}

/// About how many bytes of large values a log names, whose blocks begin at these offsets.
fn named(table: &Arc<Table>, log: LogId, blocks: Range<u64>) -> Result<u64, Error> {
    let is_own = |cursor: &TableCursor| cursor.key().and_then(internal_key::log_of) == Some(log);
    let rest_of_block = |cursor: &mut TableCursor| {
        let (block, mut named) = (cursor.offset(), 0);
        while is_own(cursor) && cursor.offset() == block {
            cursor.arrive()?;
            named += cursor.borrowed()?.place().map_or(0, |place| place.size() as u64);
            cursor.advance()?;
        }
        Ok::<u64, Error>(named)
    };
    // A short log is counted exactly.
    let mut cursor = TableCursor::seek(Arc::clone(table), &internal_key::before_log(log), true)?;
    let mut named = rest_of_block(&mut cursor)? + rest_of_block(&mut cursor)?;
    if is_own(&cursor) {
        let start = cursor.offset();
        let distance = blocks.end.saturating_sub(start) / SAMPLES;
        for at in 0..SAMPLES {
            let mut cursor = table.cursor_at(start + at * distance + distance / 2)?;
            let (block, found) = (cursor.offset(), rest_of_block(&mut cursor)?);
            let end = if block < cursor.offset() { cursor.offset() } else { blocks.end };
            named = named.saturating_add(portion(found, distance, end.saturating_sub(block)));
        }
    }
    Ok(named.min(table.values().bytes()))
}

impl Table {
    /// Divides its file, and `value_bytes` for its large values, among its keyspaces.
    ///
    /// # Errors
    /// As [`Self::logs`].
    pub(crate) fn divide(
        self: &Arc<Self>,
        value_bytes: u64,
        sums: &mut BTreeMap<KeyspaceId, u64>,
    ) -> Result<(), Error> {
        let keyspaces = &self.owners()?.keyspaces;
        let all = keyspaces.values().fold((0, 0), |all, it| (all.0 + it.0, all.1 + it.1));
        for (keyspace, &(stored, named)) in keyspaces {
            // The samples may have missed all large values.
            let (part, whole) = if all.1 == 0 { (stored, all.0) } else { (named, all.1) };
            *sums.entry(*keyspace).or_default() +=
                portion(self.size(), stored, all.0) + portion(value_bytes, part, whole);
        }
        Ok(())
    }
}
