//! Finds the logs that a table has events of, with one search for each.

use std::sync::Arc;

use super::cursor::TableCursor;
use super::reader::Table;
use crate::LogId;
use crate::disk::DiskFile;
use crate::error::Error;
use crate::tree::internal_key;

/// The logs in the order of their events, each with about how many bytes of internal keys and
/// bodies it has.
///
/// # Errors
/// [`Error::Corrupt`] or [`Error::Io`] if a block is unreadable.
pub(super) fn list<F: DiskFile>(table: &Arc<Table<F>>) -> Result<Vec<(LogId, u64)>, Error> {
    let mut cursor = TableCursor::seek(Arc::clone(table), &[], true)?;
    let mut logs = Vec::new();
    while let Some(log) = cursor.key().and_then(internal_key::log_of) {
        let start = cursor.offset();
        cursor.reseek(&internal_key::past_log(log))?;
        let end = if cursor.key().is_some() { cursor.offset() } else { table.sections_at.offset };
        // Logs that are within one block count as equal.
        logs.push((log, end.saturating_sub(start) + 1));
    }
    // The table knows the bytes of each partition. Its logs share them as they share the file.
    for logs in logs.chunk_by_mut(|one, next| one.0.partition == next.0.partition) {
        let bytes = table.summary(logs[0].0.partition)?.map_or(0, |summary| summary.bytes);
        let stored: u64 = logs.iter().map(|(_, stored)| stored).sum();
        for (_, size) in logs {
            let share = u128::from(bytes) * u128::from(*size) / u128::from(stored);
            *size = u64::try_from(share).expect("at most all bytes");
        }
    }
    Ok(logs)
}
