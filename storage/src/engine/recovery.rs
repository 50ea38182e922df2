//! [`Recovery`]: restores the tree, the change log, the hints and the logs of partitions from the
//! write-ahead log.
//!
//! Invariants:
//!
//! - The change log gets only what it lacks. It goes on sharing the newest segment, if it did.
//! - Nothing returns that was dropped with its log.
//! - A full disk does not prevent opening: what cannot be written stays in memory, and reads work.
//! - No memtable exceeds `memtable_bytes_max` by more than one event, however long the log is.
//! - Events enter a memtable in bulk, when it is full or the log ends: sorted events need no
//!   search.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use starling_clock::{DiskId, Stamp};
use starling_mutation::{self as mutation, Mutation};

use super::commit::awaits_cut;
use super::retries::new_entries;
use super::{HINTS_DIR, WAL_DIR, floors, holdings};
use crate::changes::ChangeLog;
use crate::dirs::{CHANGES_DIR, TABLES_DIR};
use crate::expiry::Slot;
use crate::hints::Hints;
use crate::log::{LogKind, Segment, Use, parse_segment_name, write_failed};
use crate::partition_log::{self, LogRecord, PartitionLogs, Waiting};
use crate::state::State;
use crate::tree::inspect::inspect_manifest;
use crate::tree::{Addresses, Bulk, Tree, is_dropped, replaced_mark};
use crate::wal::Wal;
use crate::wal::record::WalRecordRef;
use crate::{Config, DamageLog, Disk, Error, LogId, Lsn, Previous, Retentions};
use starling_event::{Annotation, EventRef};

const MANIFEST: &str = "tables/MANIFEST";

/// Creates the directories of a new disk, and syncs the names in them.
pub(super) fn prepare_directories(disk: &dyn Disk, is_new: bool) -> Result<(), Error> {
    if is_new {
        for dir in [WAL_DIR, CHANGES_DIR, HINTS_DIR, partition_log::DIR, TABLES_DIR] {
            disk.create_dir(dir).map_err(Error::io("create", dir))?;
        }
    }
    // Names left by an earlier process may not be on disk yet.
    for dir in ["", TABLES_DIR, HINTS_DIR] {
        disk.sync_dir(dir).map_err(write_failed("sync", dir))?;
    }
    Ok(())
}

/// The tombstone floors, and the settled stamp of each partition.
pub(super) fn restore_floors(
    state: &State,
    tree: &Tree,
    disk_id: DiskId,
) -> (Retentions, BTreeMap<u32, Stamp>) {
    let mut retentions = Retentions::default();
    let mut settled = BTreeMap::new();
    if let Some(floors) = floors::restore(&state.metas, disk_id) {
        let is_known = !floors.is_empty();
        for floor in floors {
            settled.insert(floor.partition, floor.settled);
            retentions.set_tombstone_floor(floor.partition, floor.collected);
        }
        // Those of the tree may be of an earlier life of the disk.
        for (partition, floor) in tree.floors().iter().filter(|_| !is_known) {
            retentions.set_tombstone_floor(*partition, *floor);
        }
    }
    retentions.set_floor_starts(floors::restore_starts(&state.metas));
    retentions.set_learning(holdings::restore_learning(&state.metas));
    (retentions, settled)
}

/// Checks that the write-ahead log reaches back to where the state file and the tables end. This
/// must precede any change: the next reader of a manifest removes tables that it no longer names.
///
/// # Errors
/// [`Error::Missing`] or [`Error::Corrupt`] for the file that ends too early, or failed IO.
fn check_begin(disk: &dyn Disk, state: &State) -> Result<(), Error> {
    let names = disk.list(WAL_DIR).map_err(Error::io("list", WAL_DIR))?;
    // Without segments, opening the log decides.
    let Some(first) = names.iter().find_map(|name| parse_segment_name(name)) else { return Ok(()) };
    let early = |file: &str, is_there: bool| {
        if is_there {
            Error::corrupt(file, 0, "the write-ahead log begins behind where it ends")
        } else {
            Error::Missing { file: file.to_owned() }
        }
    };
    if state.up_to.0.saturating_add(1) < first {
        let is_there = disk.exists("state").map_err(Error::io("look for", "state"))?;
        return Err(early("state", is_there));
    }
    match inspect_manifest(disk, TABLES_DIR) {
        Ok((manifest, ..)) if manifest.flushed.0.saturating_add(1) < first => {
            Err(early(MANIFEST, true))
        }
        Err(Error::Missing { .. }) if 1 < first => Err(early(MANIFEST, false)),
        Err(error @ Error::Io { .. }) => Err(error),
        // The tree reports any other fault of the manifest.
        _ => Ok(()),
    }
}

/// The first record of the newest segment of the write-ahead log, if that is shared.
fn shared_from(disk: &dyn Disk) -> Result<Option<Lsn>, Error> {
    let names = disk.list(WAL_DIR).map_err(Error::io("list", WAL_DIR))?;
    let Some(first) = names.iter().filter_map(|name| parse_segment_name(name)).max() else {
        return Ok(None);
    };
    let newest = Segment::open_read(disk, WAL_DIR, LogKind::WriteAhead, first)?;
    Ok((newest.usage != Use::Own).then_some(Lsn(first)))
}

/// Adds the entry of an event to the schedule, if it is a value that expires or is due later.
fn schedule(bulk: &mut Bulk, event: &EventRef<'_>) {
    if let Some(slot) = Slot::of(event).filter(|_| !mutation::is(Mutation::ForgetDeadlines)) {
        let entry = slot.entry(event);
        bulk.add_at(Addresses::default().only(entry.partition, entry.id()), &entry.borrow());
    }
}

/// Adds what a batch or an expiry has added to the key index. See [`new_entries`].
fn add_records(bulk: &mut Bulk, tree: &Tree, batch: &EventRef<'_>, may_have: bool) {
    if mutation::is(Mutation::ForgetRecords) {
        return;
    }
    let mut addresses = Addresses::default();
    for entry in new_entries(&tree.view(), &batch.to_event(), may_have) {
        bulk.add_at(addresses.only(entry.partition, entry.id()), &entry.borrow());
        schedule(bulk, &entry.borrow());
    }
}

/// The state restored so far.
pub(super) struct Recovery {
    pub(super) tree: Tree,
    pub(super) changes: ChangeLog,
    pub(super) hints: Hints,
    pub(super) logs: PartitionLogs,
    pub(super) state: State,
    pub(super) buffer_bytes_max: usize,
    pub(super) memtable_bytes_max: usize,
    /// Events of the active memtable that are not inserted yet.
    pub(super) bulk: Option<Bulk>,
    /// Reused for the address of each event.
    pub(super) addresses: Addresses,
    pub(super) last_change: Option<u64>,
    /// The first record of the newest segment, if the change log is to take that as it is.
    shared_from: Option<Lsn>,
    /// Whether an event of that segment has come.
    is_in_shared: bool,
    /// The greatest stamp of the log's events.
    pub(super) greatest: Stamp,
}

impl Recovery {
    /// Opens everything but the write-ahead log, as it was last saved.
    pub(super) fn begin(
        disk: &Arc<dyn Disk>,
        config: &Config,
        damage: &DamageLog,
    ) -> Result<Self, Error> {
        let mut state = State::read(&**disk)?;
        check_begin(&**disk, &state)?;
        let tree = Tree::open(Arc::clone(disk), TABLES_DIR, config.tree.clone())?;
        let drops = tree.dropped().iter().map(|(log, dropped)| (*log, dropped.up_to)).collect();
        let mut saved = std::mem::take(&mut state.logs);
        saved.logs.retain(|log, _| !is_dropped(tree.dropped(), *log, state.up_to));
        let logs = PartitionLogs::open(disk, config, saved, drops, damage.clone())?;
        Ok(Self {
            tree,
            logs,
            changes: ChangeLog::open(disk, config)?,
            hints: Hints::open(disk, config, &state.hints, damage.clone())?,
            state,
            buffer_bytes_max: config.log_buffer_bytes_max,
            memtable_bytes_max: config.memtable_bytes_max,
            bulk: None,
            addresses: Addresses::default(),
            last_change: None,
            shared_from: shared_from(&**disk)?,
            is_in_shared: false,
            greatest: Stamp::ZERO,
        })
    }

    /// Applies one record of the write-ahead log; `sealed` if it is known to be on disk.
    pub(super) fn take(
        &mut self,
        lsn: Lsn,
        sealed: bool,
        record: &WalRecordRef<'_>,
    ) -> Result<(), Error> {
        match *record {
            WalRecordRef::Event { sequence, ref event, change, arrival } => {
                self.greatest = self.greatest.max(event.stamp);
                let is_lacking = self.is_lacking(lsn, sequence)?;
                let address = self.addresses.only(event.partition, event.id());
                if is_lacking {
                    self.changes.stage(address, event, change);
                }
                self.last_change = Some(sequence);
                let is_gone = is_dropped(self.tree.dropped(), event.log(), lsn);
                let is_logged = awaits_cut(event.attributes, arrival.provenance);
                if self.state.up_to < lsn && !is_gone && is_logged {
                    let arrived = Waiting { stamp: event.stamp, sequence };
                    self.logs.take(event.log(), arrived, arrival.again);
                }
                if self.tree.flushed() < lsn && !is_gone {
                    let bulk = self.bulk.get_or_insert_with(|| self.tree.bulk());
                    if Annotation::of(event.attributes).role.is_log_only() {
                        add_records(bulk, &self.tree, event, arrival.previous != Previous::Absent);
                    } else {
                        bulk.add_at(address, event);
                        schedule(bulk, event);
                    }
                    if let Some(again) = arrival.again {
                        let mark = replaced_mark(event, again.min(event.stamp));
                        bulk.add_at(self.addresses.only(mark.partition, mark.id()), &mark);
                    }
                    if self.memtable_bytes_max <= bulk.bytes() {
                        self.fill_memtable();
                        self.tree.rotate(lsn);
                    }
                }
            }
            WalRecordRef::Hint { .. } if mutation::is(Mutation::LoseHints) => {}
            WalRecordRef::Hint { target, sequence, hint, .. } => {
                self.hints.recover(target, sequence, hint)?;
            }
            WalRecordRef::HintsDone { target, up_to } => self.hints.consume(target, up_to),
            WalRecordRef::Meta { name, value } => {
                if self.state.up_to < lsn {
                    self.state.metas.insert(name.to_owned(), Bytes::copy_from_slice(value));
                }
            }
            WalRecordRef::Log(record) if self.state.up_to < lsn => {
                let record = LogRecord::decode(record)
                    .map_err(|_| Error::corrupt(WAL_DIR, 0, "record of a partition's log"))?;
                let is_gone = |log: LogId| is_dropped(self.tree.dropped(), log, lsn);
                if record.log().is_some_and(is_gone) {
                    // What it closed stays closed.
                    self.logs.close(record.closes().map_or(Stamp::ZERO, |(_, stamp)| stamp));
                } else {
                    self.logs.apply(record);
                }
            }
            WalRecordRef::Log(_) => {}
        }
        let staged = || self.changes.staged_bytes() + self.hints.staged_bytes();
        if sealed && staged() > self.buffer_bytes_max {
            self.changes.publish();
            self.hints.publish();
            let written = self.changes.write_out().and_then(|_| self.hints.write_out());
            match written {
                // Without space they stay in memory and in the write-ahead log.
                Ok(_) | Err(Error::Full { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Whether the change log is to get a copy of the change in record `lsn`.
    fn is_lacking(&mut self, lsn: Lsn, sequence: u64) -> Result<bool, Error> {
        let next = self.changes.next();
        if !self.is_in_shared && self.shared_from.is_some_and(|first| first <= lsn) {
            self.is_in_shared = next == sequence;
            // Otherwise some of its changes were copied, and so is the rest.
            self.shared_from.take_if(|_| !self.is_in_shared);
        }
        if !self.is_in_shared && next < sequence {
            return Err(Error::corrupt("changes", 0, "changes are missing"));
        }
        Ok(!self.is_in_shared && next == sequence)
    }

    fn fill_memtable(&mut self) {
        if let Some(bulk) = self.bulk.take() {
            bulk.finish();
        }
    }

    /// Inserts the remaining events, and checks that the write-ahead log has everything that other
    /// files refer to.
    pub(super) fn finish(&mut self, wal: &Wal) -> Result<(), Error> {
        self.fill_memtable();
        let last = wal.last();
        let lost = "the end of the log is missing: later files know of it";
        if last < self.tree.log_end() || last < self.state.up_to {
            return Err(Error::corrupt(WAL_DIR, 0, lost));
        }
        if let Some(shared) = wal.shared().filter(|_| self.shared_from.is_some()) {
            self.changes.adopt(shared)?;
        }
        if self.changes.next() < self.state.changes {
            return Err(Error::corrupt("changes", 0, "changes are missing"));
        }
        if self.last_change.is_some_and(|sequence| sequence + 1 != self.changes.next()) {
            return Err(Error::corrupt(WAL_DIR, 0, lost));
        }
        Ok(())
    }
}
