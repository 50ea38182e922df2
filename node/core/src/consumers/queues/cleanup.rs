//! Deletes the stored state that remains after a queue is dropped or its keyspace is permanently
//! deleted. The keys are listed and deleted one page at a time.
//!
//! Nothing refers to that state any more, so a failed request only wastes space, and is not
//! retried.

use bytes::Bytes;
use starling_wire::Response;

use super::TableRequester;
use crate::consumers::state_table::{self, StateTable};

/// The number of keys in a page, which is also the most keys with one prefix that are deleted
/// concurrently.
const PAGE_ROWS: u32 = 128;

/// Why the cleanup has sent a request to the database.
#[derive(Debug)]
pub(crate) enum Purpose {
    /// Reading a page of the keys with this prefix.
    List(String),
    /// Deleting a key. The last key of a page uses `DeleteLast` instead if more pages follow, and
    /// its response triggers the read of the next page.
    Delete,
    DeleteLast {
        prefix: String,
        after: Bytes,
    },
}

/// Starts deleting all keys with this prefix.
pub(super) fn begin(table: &mut StateTable<TableRequester>, prefix: String) {
    list(table, prefix, None);
}

/// Deletes one key.
pub(super) fn delete(table: &mut StateTable<TableRequester>, key: Bytes) {
    table.ask(
        TableRequester::Cleanup(Purpose::Delete),
        state_table::write(key, None, Bytes::new(), None),
    );
}

fn list(table: &mut StateTable<TableRequester>, prefix: String, after: Option<&[u8]>) {
    let request = state_table::range(&prefix, after, PAGE_ROWS);
    table.ask(TableRequester::Cleanup(Purpose::List(prefix)), request);
}

/// Handles the database's response to a request of the cleanup.
pub(super) fn handle_answer(
    table: &mut StateTable<TableRequester>,
    purpose: Purpose,
    answer: Response,
) {
    match (purpose, answer) {
        (Purpose::List(prefix), Response::Page { mut rows, cursor }) => {
            let mut delete = |purpose, key| {
                let request = state_table::write(key, None, Bytes::new(), None);
                table.ask(TableRequester::Cleanup(purpose), request);
            };
            let last = rows.0.pop();
            for row in rows.0 {
                delete(Purpose::Delete, row.key.0);
            }
            match (last, cursor.and_then(|cursor| cursor.after)) {
                (Some(row), Some(after)) => {
                    delete(Purpose::DeleteLast { prefix, after: after.0 }, row.key.0);
                }
                (Some(row), None) => delete(Purpose::Delete, row.key.0),
                (None, Some(after)) => list(table, prefix, Some(&after)),
                (None, None) => {}
            }
        }
        (Purpose::DeleteLast { prefix, after }, _) => list(table, prefix, Some(&after)),
        (Purpose::List(_) | Purpose::Delete, _) => {}
    }
}
