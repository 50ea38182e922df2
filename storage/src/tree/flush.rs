//! [`Flush`]: writes a frozen memtable to a run of tables, in steps.
//!
//! Invariants:
//!
//! - Versions past history retention are omitted. The newest version of each key is written, and so
//!   is every tombstone within retention: only merges drop those.
//! - Events of dropped logs are omitted.
//! - The memtable stays readable until its tables are in the manifest.

use std::sync::Arc;

use super::compaction_filter::{CompactionFilter, DropRules};
use super::internal_key;
use super::memtable::Memtable;
use super::run_writer::{RunWriter, Written};
use crate::error::Error;
use crate::lsn::Lsn;

/// A flush in progress.
pub(crate) struct Flush {
    memtable: Arc<Memtable>,
    /// The tree's position in the log after this flush.
    pub(crate) up_to: Lsn,
    /// The last event examined.
    after: Option<Vec<u8>>,
    compaction_filter: CompactionFilter,
    writer: RunWriter,
}

impl Flush {
    pub(crate) fn new(
        memtable: Arc<Memtable>,
        up_to: Lsn,
        rules: DropRules,
        writer: RunWriter,
    ) -> Self {
        Self {
            memtable,
            up_to,
            after: None,
            compaction_filter: CompactionFilter::new(rules),
            writer,
        }
    }

    /// Reads about `bytes` more; returns the tables once everything is written.
    pub(crate) fn step(&mut self, bytes: usize) -> Result<Option<Written>, Error> {
        let mut cursor = match &self.after {
            Some(after) => self.memtable.seek_past(after),
            None => self.memtable.seek(&[]),
        };
        let mut done = 0;
        while let Some(entry) = cursor.entry() {
            let internal = entry.key();
            if self.memtable.hidden().covers(internal) {
                let log = internal_key::log_of(internal).expect("an internal key");
                cursor = self.memtable.seek(&internal_key::past_log(log));
                continue;
            }
            let stored = entry.stored();
            done += internal.len() + stored.body.len();
            // A memtable alone cannot prove that a tombstone hides nothing, so assume there are
            // older versions elsewhere.
            self.compaction_filter.pass(internal, stored, &mut self.writer, |_| true)?;
            if bytes <= done {
                self.after = Some(internal.to_vec());
                return Ok(None);
            }
            cursor.advance();
        }
        self.compaction_filter.finish(&mut self.writer).map(Some)
    }

    /// Removes the written tables.
    pub(crate) fn abandon(self) {
        self.writer.abandon();
    }
}
