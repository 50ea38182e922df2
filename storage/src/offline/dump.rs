//! Lists the records of a data directory. See [`dump()`].
//!
//! Invariants:
//!
//! - A record is listed only if its checksum is valid; damage is listed as [`DumpRecord::Damaged`],
//!   and the dump continues after it.
//! - Only one record is in memory at a time.

mod records;

use bytes::Bytes;
use starling_clock::NodeId;

use super::logs::{CHANGES_DIR, HINTS_DIR, WAL_DIR, hints_dir};
use super::tables::{DIR as TABLES_DIR, MANIFEST};
use crate::error::reason;
use crate::log::{LogItem, LogKind, Record, walk_log};
use crate::partition_log::{DIR as LOGS_DIR, LogRecord, Run, SavedLog, Votes};
use crate::state::State;
use crate::tree::inspect::{
    ManifestTable, inspect_manifest, is_mark_key, open_table, table_number, table_path, walk_table,
};
use crate::wal::record::WalRecord;
use crate::{Disk, Error, Event, KeyspaceId, LogId, identity};
use crate::{changes, packed};
pub use records::{DumpBounds, DumpLogStep, DumpRecord, DumpTable};

/// What to list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DumpKind {
    /// The owner of the directory.
    Identity,
    /// Named values and consumed hints.
    State,
    /// The tables.
    Manifest,
    /// Events in tables, table by table.
    Tables,
    /// The write-ahead log.
    Wal,
    /// The change log.
    Changes,
    /// Hints, target by target.
    Hints,
    /// The indexes of partitions' logs.
    Logs,
}

/// Which records to list; all by default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DumpFilter {
    /// Log records with this number or a higher one.
    pub from: Option<u64>,
    /// Log records with this number or a lower one.
    pub to: Option<u64>,
    /// Only events of this keyspace.
    pub keyspace: Option<KeyspaceId>,
    /// Only events whose keys have this prefix.
    pub key_prefix: Option<Bytes>,
    /// Only events of this partition.
    pub partition: Option<u32>,
    /// Hints for this node.
    pub target: Option<NodeId>,
    /// This table.
    pub table: Option<u64>,
}

impl DumpFilter {
    fn has_number(&self, number: u64) -> bool {
        self.from.is_none_or(|from| from <= number) && self.to.is_none_or(|to| number <= to)
    }

    fn has_event(&self, event: &Event) -> bool {
        self.keyspace.is_none_or(|keyspace| keyspace == event.keyspace)
            && self.key_prefix.as_ref().is_none_or(|prefix| event.key.starts_with(prefix))
            && self.partition.is_none_or(|partition| partition == event.partition)
    }

    fn has_log(&self, log: LogId) -> bool {
        self.keyspace.is_none_or(|keyspace| keyspace == log.keyspace)
            && self.key_prefix.is_none()
            && self.partition.is_none_or(|partition| partition == log.partition)
    }

    fn wants_events_alone(&self) -> bool {
        self.keyspace.is_some() || self.key_prefix.is_some() || self.partition.is_some()
    }
}

type Sink<'a, E> = &'a mut dyn FnMut(DumpRecord) -> Result<(), E>;

/// Passes the records of `kind` that match the filter to `sink`, in the order they are stored.
///
/// # Errors
/// [`Error::NewerFormat`] or a directory that cannot be listed, converted to `E`; or an error of
/// `sink`, which ends the dump.
pub fn dump<E: From<Error>>(
    disk: &dyn Disk,
    kind: DumpKind,
    filter: &DumpFilter,
    mut sink: impl FnMut(DumpRecord) -> Result<(), E>,
) -> Result<(), E> {
    let sink: Sink<'_, E> = &mut sink;
    match kind {
        DumpKind::Identity => match identity::read(disk) {
            Ok(Some(identity)) => sink(DumpRecord::Identity(identity)),
            Ok(None) => Ok(()),
            Err(error) => damaged("identity", error, sink),
        },
        DumpKind::State => dump_state(disk, sink),
        DumpKind::Manifest => dump_manifest(disk, sink),
        DumpKind::Tables => dump_tables(disk, filter, sink),
        DumpKind::Wal => dump_log(disk, WAL_DIR, LogKind::WriteAhead, filter, sink, wal_record),
        DumpKind::Changes => {
            dump_log(disk, CHANGES_DIR, LogKind::Changes, filter, sink, change_record)
        }
        DumpKind::Hints => dump_hints(disk, filter, sink),
        DumpKind::Logs => dump_log(disk, LOGS_DIR, LogKind::Runs, filter, sink, run_record),
    }
}

/// Lists damage as a record; any other error ends the dump.
fn damaged<E: From<Error>>(file: &str, error: Error, sink: Sink<'_, E>) -> Result<(), E> {
    let offset = match &error {
        Error::Corrupt { offset, .. } => *offset,
        Error::Io { .. } | Error::Missing { .. } => 0,
        _ => return Err(error.into()),
    };
    sink(DumpRecord::Damaged { file: file.to_owned(), offset, what: reason(&error) })
}

fn dump_state<E: From<Error>>(disk: &dyn Disk, sink: Sink<'_, E>) -> Result<(), E> {
    let state = match State::read(disk) {
        Ok(state) => state,
        Err(error) => return damaged("state", error, sink),
    };
    sink(DumpRecord::State { up_to: state.up_to.0, changes: state.changes })?;
    for (name, value) in state.metas {
        sink(DumpRecord::Meta { number: None, name, value })?;
    }
    for (target, mark) in state.hints {
        sink(DumpRecord::HintMark { target, done: mark.done, next: mark.next })?;
    }
    for (log, SavedLog { replica, .. }) in state.logs.logs {
        let (position, pending) = (replica.position, replica.pending.count());
        let Votes { promised, accepted, .. } = replica.votes;
        sink(DumpRecord::Log { log, position, promised, accepted, pending })?;
    }
    Ok(())
}

fn dump_manifest<E: From<Error>>(disk: &dyn Disk, sink: Sink<'_, E>) -> Result<(), E> {
    let state = match inspect_manifest(disk, TABLES_DIR) {
        Ok((state, ..)) => state,
        Err(error) => return damaged(MANIFEST, error, sink),
    };
    let (flushed, next_table) = (state.flushed.0, state.next_table);
    sink(DumpRecord::Manifest { flushed, next_table })?;
    for (&log, dropped) in &state.dropped {
        let (up_to, changes) = (dropped.up_to.0, dropped.changes);
        sink(DumpRecord::Dropped { log, up_to, changes })?;
    }
    for entry in state.tables.values() {
        let bounds = open_table(disk, TABLES_DIR, *entry).ok().map(|table| {
            let facts = table.bounds();
            DumpBounds {
                partitions: (facts.partition_least, facts.partition_greatest),
                stamps: (facts.stamp_least, facts.stamp_greatest),
                events: facts.events,
            }
        });
        let (number, run, bytes) = (entry.number, entry.run, entry.size);
        sink(DumpRecord::Table(DumpTable { number, run, bytes, bounds }))?;
    }
    for (table, log) in state.hidden {
        sink(DumpRecord::Hidden { table, log })?;
    }
    Ok(())
}

fn dump_tables<E: From<Error>>(
    disk: &dyn Disk,
    filter: &DumpFilter,
    sink: Sink<'_, E>,
) -> Result<(), E> {
    let names = disk.list(TABLES_DIR).map_err(Error::io("list", TABLES_DIR))?;
    let numbers = names.iter().filter_map(|name| table_number(name));
    for number in numbers.filter(|number| filter.table.is_none_or(|wanted| wanted == *number)) {
        let path = table_path(TABLES_DIR, number);
        let size = disk.open_read(&path).and_then(|file| file.len());
        let size = size.map_err(Error::io("open", &path))?;
        let entry = ManifestTable { number, run: number, size };
        // Carries the sink's error out of the walk, which has another error type.
        let mut stopped = None;
        let walked = open_table(disk, TABLES_DIR, entry).and_then(|table| {
            walk_table(&table, |key, stored| {
                if is_mark_key(key) {
                    return Ok(());
                }
                let event = stored.into_event(key);
                let event = event.ok_or_else(|| Error::corrupt(&path, 0, "an internal key"))?;
                if filter.has_event(&event) {
                    let given = sink(DumpRecord::TableEvent { table: number, event });
                    if let Err(error) = given {
                        stopped = Some(error);
                        return Err(Error::Poisoned);
                    }
                }
                Ok(())
            })
        });
        match (walked, stopped) {
            (_, Some(error)) => return Err(error),
            (Ok(()), None) => {}
            (Err(error), None) => damaged(&path, error, sink)?,
        }
    }
    Ok(())
}

fn dump_hints<E: From<Error>>(
    disk: &dyn Disk,
    filter: &DumpFilter,
    sink: Sink<'_, E>,
) -> Result<(), E> {
    let names = disk.list(HINTS_DIR).map_err(Error::io("list", HINTS_DIR))?;
    let targets = names.iter().filter_map(|name| name.parse().ok().map(NodeId));
    for target in targets.filter(|target| filter.target.is_none_or(|wanted| wanted == *target)) {
        dump_log(disk, &hints_dir(target), LogKind::Hints, filter, sink, |record| {
            let event = packed::event(&record.payload).ok()?;
            Some(DumpRecord::Hint { target, number: record.number, event })
        })?;
    }
    Ok(())
}

fn wal_record(record: &Record) -> Option<DumpRecord> {
    let number = record.number;
    Some(match WalRecord::decode(record).ok()? {
        WalRecord::Event { sequence, arrival, event, .. } => {
            let change = changes::change(sequence, arrival, event);
            DumpRecord::WalEvent { number, change }
        }
        WalRecord::Hint { target, sequence, event, .. } => {
            DumpRecord::WalHint { number, target, hint: sequence, event }
        }
        WalRecord::HintsDone { target, up_to } => DumpRecord::HintsDone { number, target, up_to },
        WalRecord::Meta { name, value } => DumpRecord::Meta { number: Some(number), name, value },
        WalRecord::Log(record) => {
            DumpRecord::LogStep { number, log: record.log(), step: log_step(record) }
        }
    })
}

fn log_step(record: LogRecord) -> DumpLogStep {
    match record {
        LogRecord::Disk(disk) => DumpLogStep::Disk(disk),
        LogRecord::Promise { ballot, .. } => DumpLogStep::Promised(ballot),
        LogRecord::Vote { ballot, number, cut, .. } => {
            DumpLogStep::Accepted { ballot, number, cut }
        }
        LogRecord::Decided { number, .. } => DumpLogStep::Decided(number),
        LogRecord::Page { page, .. } => {
            let events = page.events.into_iter();
            DumpLogStep::Followed {
                first: page.first,
                events: events.map(|(stamp, it)| (stamp, it.sequence(), it.marks())).collect(),
                end: page.end.map(|end| end.position),
            }
        }
        LogRecord::Named { event, .. } => {
            DumpLogStep::Named { stamp: event.stamp, change: event.sequence }
        }
    }
}

fn run_record(record: &Record) -> Option<DumpRecord> {
    let number = record.number;
    Some(match Run::decode(&record.payload).ok()? {
        Run::Places { log, first, places } => {
            let events = places.into_iter().map(|it| (it.sequence(), it.marks())).collect();
            DumpRecord::LogEvents { number, log, first, events }
        }
        Run::Waiting { log, events } => {
            let events = events.into_iter().map(|it| (it.stamp, it.sequence)).collect();
            DumpRecord::LogPending { number, log, events }
        }
    })
}

fn change_record(record: &Record) -> Option<DumpRecord> {
    changes::decode(record).ok().map(DumpRecord::Change)
}

fn dump_log<E: From<Error>>(
    disk: &dyn Disk,
    dir: &str,
    kind: LogKind,
    filter: &DumpFilter,
    sink: Sink<'_, E>,
    decode: impl Fn(&Record) -> Option<DumpRecord>,
) -> Result<(), E> {
    let mut stopped = None;
    let walked = walk_log(disk, dir, kind, |item| {
        let record = match item {
            LogItem::Record { record, .. } if !filter.has_number(record.number) => None,
            LogItem::Record { path, offset, record } => match decode(record) {
                Some(record) => lets_through(filter, &record).then_some(record),
                None => Some(bad(path, offset, "malformed record".to_owned())),
            },
            LogItem::Damaged { path, offset, reason, .. } => Some(bad(path, offset, reason)),
            LogItem::Hole { path, from, to } => {
                Some(bad(path, 0, format!("records {from} to {} are not there", to - 1)))
            }
            LogItem::Segment { .. } | LogItem::Torn { .. } => None,
        };
        if let Some(record) = record
            && let Err(error) = sink(record)
        {
            stopped = Some(error);
            return Err(Error::Poisoned);
        }
        Ok(())
    });
    match (walked, stopped) {
        (_, Some(error)) => Err(error),
        (Err(error), None) => Err(error.into()),
        (Ok(_), None) => Ok(()),
    }
}

fn bad(file: &str, offset: u64, what: String) -> DumpRecord {
    DumpRecord::Damaged { file: file.to_owned(), offset, what }
}

fn lets_through(filter: &DumpFilter, record: &DumpRecord) -> bool {
    match record {
        DumpRecord::WalEvent { change, .. } | DumpRecord::Change(change) => {
            filter.has_event(&change.event)
        }
        DumpRecord::WalHint { event, .. } | DumpRecord::Hint { event, .. } => {
            filter.has_event(event)
        }
        DumpRecord::LogStep { log: Some(log), .. }
        | DumpRecord::LogEvents { log, .. }
        | DumpRecord::LogPending { log, .. } => filter.has_log(*log),
        _ => !filter.wants_events_alone(),
    }
}
