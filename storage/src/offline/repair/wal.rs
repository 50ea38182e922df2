//! Saves what the write-ahead log has for the tables and the state file, and gives up a damaged one.

use std::collections::BTreeMap;
use std::sync::Arc;

use starling_clock::Stamp;

use super::{Plan, Step};
use crate::batch::index_entries;
use crate::expiry::Slot;
use crate::log::{LogItem, LogKind, walk_log};
use crate::offline::logs::WAL_DIR;
use crate::offline::tables::DIR as TABLES_DIR;
use crate::state::State;
use crate::tree::inspect::{
    ManifestState, ManifestTable, has_event, internal_key_of, open_table, write_run,
};
use crate::tree::{is_dropped, replaced_mark};
use crate::wal::record::WalRecord;
use crate::{Disk, Error, Event, Lsn};

/// Events of a damaged write-ahead log are written to a table once they take this many bytes in
/// memory.
const SALVAGE_BYTES_MAX: usize = 64 << 20;

impl Plan {
    /// Restores events from an intact log: a start would ignore its records up to where the tables
    /// end.
    pub(super) fn plan_salvage_log(
        &mut self,
        disk: &dyn Disk,
        after: u64,
        until: u64,
    ) -> Result<(), Error> {
        let mut events = 0;
        walk_wal(disk, |found| {
            if let Found::Record(number, WalRecord::Event { .. }) = found {
                events += u64::from(after < number && number <= until);
            }
        })?;
        if events > 0 {
            self.repair.steps.push(Step::SalvageLog { events });
            self.salvage = Some((after, until));
        }
        Ok(())
    }

    /// Salvages the readable records, and starts an empty log after all numbers ever used. Returns
    /// the last record whose events are then in tables.
    pub(super) fn plan_wal(
        &mut self,
        disk: &dyn Disk,
        state: &mut State,
        flushed: u64,
    ) -> Result<u64, Error> {
        let after = flushed;
        let mut events = 0;
        let mut lost = Vec::new();
        walk_wal(disk, |found| match found {
            Found::Record(number, record) => {
                take_record(state, number, &record);
                events += u64::from(after < number && matches!(record, WalRecord::Event { .. }));
            }
            Found::Lost { path, from, to } => lost.push((path, from, to)),
        })?;
        for (path, from, to) in lost {
            self.lose("records of the write-ahead log", &path, |loss| {
                loss.records = Some((from, to.max(from)));
            });
        }
        if events > 0 {
            self.repair.steps.push(Step::SalvageLog { events });
        }
        self.salvage = Some((after, u64::MAX));
        self.wal_goes = true;
        let (next, bound) = self.facts.wal.extent.map_or((1, 1), |wal| (wal.next, wal.bound));
        let manifest = self.facts.manifest.as_ref().map_or(0, |manifest| manifest.log_end().0);
        let known = manifest.max(state.up_to.0);
        if bound <= known {
            self.lose("the end of the write-ahead log", WAL_DIR, |loss| {
                loss.records = Some((next, known));
            });
        }
        let last = (bound - 1).max(known);
        for (path, _) in self.facts.wal.segments.clone() {
            self.quarantine(&path);
        }
        state.up_to = Lsn(last);
        self.restarts.push((WAL_DIR.to_owned(), LogKind::WriteAhead, last.saturating_add(1)));
        Ok(last)
    }
}

/// What a walk of the write-ahead log finds.
#[expect(clippy::large_enum_variant, reason = "it is passed on one by one and never collected")]
pub(super) enum Found {
    Record(u64, WalRecord),
    Lost { path: String, from: u64, to: u64 },
}

pub(super) fn walk_wal(disk: &dyn Disk, mut visit: impl FnMut(Found)) -> Result<(), Error> {
    let walked = walk_log(disk, WAL_DIR, LogKind::WriteAhead, |item| {
        match item {
            LogItem::Record { path, record, .. } => visit(match WalRecord::decode(record) {
                Ok(decoded) => Found::Record(record.number, decoded),
                Err(_) => {
                    Found::Lost { path: path.to_owned(), from: record.number, to: record.number }
                }
            }),
            LogItem::Damaged { path, number, lost, .. } => {
                let to = number.saturating_add(lost).saturating_sub(1);
                visit(Found::Lost { path: path.to_owned(), from: number, to });
            }
            LogItem::Hole { path, from, to } => {
                visit(Found::Lost { path: path.to_owned(), from, to: to - 1 });
            }
            LogItem::Segment { .. } | LogItem::Torn { .. } => {}
        }
        Ok(())
    });
    match walked {
        Ok(_) | Err(Error::Missing { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Applies a record other than an event to the state.
fn take_record(state: &mut State, number: u64, record: &WalRecord) {
    match record {
        WalRecord::Meta { name, value } if state.up_to.0 < number => {
            state.metas.insert(name.clone(), value.clone());
        }
        WalRecord::HintsDone { target, up_to } => {
            let mark = state.hints.entry(*target).or_default();
            mark.done = mark.done.max(*up_to);
        }
        // The other replicas know the rest of the logs.
        WalRecord::Meta { .. }
        | WalRecord::Event { .. }
        | WalRecord::Hint { .. }
        | WalRecord::Log(_) => {}
    }
}

/// Writes the events of write-ahead log records `after` (exclusive) to `until` to tables, except
/// those that a table of `manifest` already has, and adds the tables to it.
pub(super) fn salvage(
    disk: &Arc<dyn Disk>,
    (after, until): (u64, u64),
    manifest: &mut ManifestState,
) -> Result<(), Error> {
    let mut events: BTreeMap<Vec<u8>, Event> = BTreeMap::new();
    let (mut bytes, mut failed) = (0, None);
    let dropped = manifest.dropped.clone();
    let open = |entry: &ManifestTable| open_table(&**disk, TABLES_DIR, *entry);
    let mut tables = manifest.tables.values().map(open).collect::<Result<Vec<_>, _>>()?;
    let mut save = |entry: Event| {
        let key = internal_key_of(&entry);
        // An event must be in one table only, as the digests that compare replicas count each copy.
        for table in &tables {
            if has_event(table, &key)? {
                return Ok(());
            }
        }
        bytes += entry.encoded_len();
        events.insert(key, entry);
        if SALVAGE_BYTES_MAX <= bytes {
            let first = manifest.next_table;
            write_run(disk, TABLES_DIR, manifest, &events)?;
            (bytes, events) = (0, BTreeMap::new());
            // The log may have a record twice: as a copy, and later in its batch.
            for (_, written) in manifest.tables.range(first..) {
                tables.push(open(written)?);
            }
        }
        Ok(())
    };
    walk_wal(&**disk, |found| {
        let Found::Record(number, WalRecord::Event { event, arrival, .. }) = found else { return };
        let gone = is_dropped(&dropped, event.log(), Lsn(number));
        if after < number && number <= until && !gone && failed.is_none() {
            failed = tree_entries(event, arrival.again).into_iter().try_for_each(&mut save).err();
        }
    })?;
    match failed {
        Some(error) => Err(error),
        None if events.is_empty() => Ok(()),
        None => write_run(disk, TABLES_DIR, manifest, &events),
    }
}

/// What the commit of an event has put into the tree. `again` is another event of its request.
fn tree_entries(event: Event, again: Option<Stamp>) -> Vec<Event> {
    let mark = again.map(|again| replaced_mark(&event.borrow(), again.min(event.stamp)).to_event());
    let mut entries = if event.role().is_log_only() { index_entries(&event) } else { vec![event] };
    let values = entries.iter().map(Event::borrow);
    let schedule: Vec<_> =
        values.filter_map(|value| Some(Slot::of(&value)?.entry(&value))).collect();
    entries.extend(schedule.into_iter().chain(mark));
    entries
}
