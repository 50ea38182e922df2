//! [`MergePlan`]: divides a merge into ranges of keys, so that it needs little free space.
//!
//! Each range is a merge of its own, whose inputs are removed before the next range begins
//! (`ScyllaDB`'s incremental compaction). A table cannot be removed in part. So the events that the
//! inputs have beyond the end of the range go to a separate run, whose tables are inputs of later
//! ranges. If the disk has room, one range covers everything.
//!
//! Invariants:
//!
//! - A range has all tables of the plan that begin before its end. So it sees all versions of its
//!   keys that one merge of the whole plan would see.
//! - A range ends between two keys, and after the end of at least one of its tables.
//! - Between two ranges the tree has only ordinary runs, so a crash loses nothing but the plan.

use std::sync::Arc;

use starling_clock::Stamp;

use super::pick::Pick;
use super::run_writer::RunWriter;
use super::table::Table;

/// See the module documentation.
pub(super) struct MergePlan {
    pub(super) pick: Pick,
    /// The number of drops before the plan began.
    pub(super) drops: u64,
    /// The runs that no other merge may use: the picked ones, and those that the plan has written.
    pub(super) runs: Vec<u64>,
    /// The run that gets the merged events; `None` until it has a table.
    pub(super) output_run: Option<u64>,
    /// The weight of the picked tables, and that of the merged tables so far.
    pub(super) bytes_picked: u64,
    pub(super) bytes_merged: u64,
    /// The tables of later ranges, ordered by their first keys.
    remaining: Vec<Arc<Table>>,
    /// The first keys of the tables that stay in the output run, in order.
    kept: Vec<Vec<u8>>,
    /// Where the current range ends; `None` if it is the last one.
    end: Option<Vec<u8>>,
}

impl MergePlan {
    pub(super) fn new(pick: Pick, mut tables: Vec<Arc<Table>>, drops: u64) -> Self {
        sort(&mut tables);
        Self {
            runs: pick.runs.clone(),
            pick,
            drops,
            output_run: None,
            bytes_picked: tables.iter().map(|table| table.weight()).sum(),
            bytes_merged: 0,
            remaining: tables,
            kept: Vec::new(),
            end: None,
        }
    }

    /// Leaves these tables of `run` as they are, and writes the output around them.
    pub(super) fn keep(&mut self, run: u64, mut tables: Vec<Arc<Table>>) {
        sort(&mut tables);
        self.remaining.retain(|table| !tables.iter().any(|kept| Arc::ptr_eq(kept, table)));
        self.bytes_picked -= tables.iter().map(|table| table.weight()).sum::<u64>();
        self.kept = tables.iter().map(|table| table.first_key().to_vec()).collect();
        self.output_run = Some(run);
    }

    /// Makes a writer put the output of the current range where it belongs.
    pub(super) fn direct(&self, writer: RunWriter) -> RunWriter {
        writer.of_run(self.output_run, self.kept.clone()).splitting_at(self.end.clone())
    }

    /// Whether all ranges have begun.
    pub(super) fn is_complete(&self) -> bool {
        self.remaining.is_empty()
    }

    /// The bytes of the tables of the smallest range that could come next.
    pub(super) fn bytes_needed(&self) -> u64 {
        self.remaining[..self.count_for(0)].iter().map(|table| table.size()).sum()
    }

    /// Begins the next range, and returns its tables. They have at most `room` bytes, unless even
    /// the smallest range has more.
    pub(super) fn begin_range(&mut self, room: u64) -> Vec<Arc<Table>> {
        let tables = self.remaining.drain(..self.count_for(room)).collect();
        self.end = self.remaining.first().map(|next| first_key_of(next).to_vec());
        tables
    }

    /// Takes the output of the current range.
    pub(super) fn end_range(&mut self, written: &[Arc<Table>]) {
        for table in written {
            if !self.runs.contains(&table.run()) {
                self.runs.push(table.run());
            }
            if self.end.as_deref().is_some_and(|end| end <= table.first_key()) {
                self.remaining.push(Arc::clone(table));
            } else {
                self.output_run = Some(table.run());
                self.bytes_merged += table.weight();
            }
        }
        sort(&mut self.remaining);
    }

    /// How many of the remaining tables the next range takes.
    fn count_for(&self, room: u64) -> usize {
        let mut bytes = 0;
        let mut earliest_end: Option<&[u8]> = None;
        for (count, table) in self.remaining.iter().enumerate() {
            bytes += table.size();
            let has_whole_table = earliest_end.is_some_and(|end| end <= first_key_of(table));
            if has_whole_table && bytes > room {
                return count;
            }
            earliest_end = Some(earliest_end.map_or(table.upper(), |end| end.min(table.upper())));
        }
        self.remaining.len()
    }
}

fn sort(tables: &mut [Arc<Table>]) {
    tables.sort_by(|one, other| one.first_key().cmp(other.first_key()));
}

/// The prefix of the table's first key, which sorts before all versions of that key.
fn first_key_of(table: &Table) -> &[u8] {
    let first = table.first_key();
    &first[..first.len().saturating_sub(Stamp::SIZE)]
}
