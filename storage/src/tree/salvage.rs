//! For tools: counts the readable events of a damaged table, and writes them to new tables.
//!
//! Invariants:
//!
//! - Exactly the counted events are written: both use the same walk over the blocks.
//! - Large values stay where they are, also the sound ones of a damaged file: a small table may name
//!   more of them than the disk has room for.
//! - Events of dropped partitions are omitted, so the new tables hide nothing.
//! - At most [`LOST_MAX`] ranges are reported; if there are more, the last one extends to the end
//!   of the damage.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::inspect::table_space;
use super::internal_key;
use super::manifest::{State, TableEntry};
use super::run_writer::RunWriter;
use super::table::{Bounds, Salvage, Salvaged};
use super::values::{Placer, Values};
use crate::{Action, Disk, Error};

/// Maximum number of ranges of lost events reported for a table.
const LOST_MAX: usize = 100;

/// Lost events between two readable ones, or before the first or after the last of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LostRange {
    /// Offset in the file.
    pub(crate) offset: u64,
    /// Internal key of the last readable event before them.
    pub(crate) after: Option<Vec<u8>>,
    /// Internal key of the first readable event after them.
    pub(crate) before: Option<Vec<u8>>,
}

/// The readable part of a table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Kept {
    pub(crate) events: u64,
    /// Number of deletes among them.
    pub(crate) deletes: u64,
    /// The unreadable ranges, in order.
    pub(crate) lost: Vec<LostRange>,
    /// The original contents according to the footer, if it is readable.
    pub(crate) claimed: Option<Bounds>,
}

/// Reads everything readable in a damaged table.
///
/// # Errors
/// A file that cannot be opened.
pub(crate) fn count_kept(disk: &dyn Disk, dir: &str, entry: TableEntry) -> Result<Kept, Error> {
    let mut kept = Kept::default();
    let mut last: Option<Vec<u8>> = None;
    let mut table = Salvage::open(disk, dir, (entry.number, entry.size))?;
    table.visit(&mut |item| {
        match item {
            Salvaged::Event(key, stored) => {
                kept.events += 1;
                kept.deletes += u64::from(stored.kind.action() == Action::Delete);
                if let Some(lost) = kept.lost.last_mut().filter(|lost| lost.before.is_none()) {
                    lost.before = Some(key.to_vec());
                }
                let last = last.get_or_insert_default();
                last.clear();
                last.extend_from_slice(key);
            }
            Salvaged::Lost { offset } => kept.lose(offset, last.as_ref()),
        }
        Ok(())
    })?;
    kept.claimed = table.bounds;
    Ok(kept)
}

impl Kept {
    fn lose(&mut self, offset: u64, last: Option<&Vec<u8>>) {
        let full = self.lost.len() == LOST_MAX;
        match self.lost.last_mut() {
            // Adjacent blocks form one range.
            Some(open) if open.before.is_none() => {}
            Some(open) if full => open.before = None,
            _ => self.lost.push(LostRange { offset, after: last.cloned(), before: None }),
        }
    }
}

/// Writes the readable events of a damaged table durably to new ones, which replace it in `state`.
///
/// # Errors
/// A failed write, which leaves orphaned tables.
pub(crate) fn rewrite_kept(
    disk: &Arc<dyn Disk>,
    dir: &str,
    state: &mut State,
    entry: TableEntry,
) -> Result<(), Error> {
    let space = Arc::new(table_space(disk, dir, state.next_table));
    let mut table = Salvage::open(&**disk, dir, (entry.number, entry.size))?;
    let placer = Placer::of_merge(Values(table.values.0.clone()), BTreeSet::new());
    let mut writer =
        RunWriter::new(Arc::clone(&space), space.config.table_bytes_max).placing(placer);
    let hidden = state.hidden.clone();
    table.visit(&mut |item| match item {
        Salvaged::Event(key, stored) => {
            let log = internal_key::log_of(key);
            let dropped = log.is_some_and(|it| hidden.contains(&(entry.number, it)));
            if dropped { Ok(()) } else { writer.add(key, stored) }
        }
        Salvaged::Lost { .. } => Ok(()),
    })?;
    let written = writer.finish()?;
    state.next_table = space.numbers.next();
    state.tables.extend(written.entries.into_iter().map(|entry| (entry.number, entry)));
    Ok(())
}
