//! [`DumpRecord`]: what a dump lists.

use bytes::Bytes;
use starling_clock::{DiskId, NodeId, Stamp};

use crate::{Ballot, Change, Cut, Event, Identity, LogId, LogPosition, Marks};

/// A table named by the manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DumpTable {
    /// Its number.
    pub number: u64,
    /// The sorted run it belongs to.
    pub run: u64,
    /// Size of its file, in bytes.
    pub bytes: u64,
    /// The bounds in its footer; `None` if it is unreadable.
    pub bounds: Option<DumpBounds>,
}

/// The bounds of a table's events, all inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DumpBounds {
    /// Least and greatest partition.
    pub partitions: (u32, u32),
    /// Least and greatest stamp.
    pub stamps: (Stamp, Stamp),
    /// Number of events.
    pub events: u64,
}

/// A change of the state of a partition's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DumpLogStep {
    /// The votes from here on are this disk's.
    Disk(DiskId),
    /// This replica takes part in no lower ballot.
    Promised(Ballot),
    /// This replica accepted a cut.
    Accepted {
        /// The ballot.
        ballot: Ballot,
        /// The number of the cut.
        number: u64,
        /// The cut.
        cut: Cut,
    },
    /// The accepted cut with this number entered the log.
    Decided(u64),
    /// The log went on with a part of another replica's.
    Followed {
        /// The offset of the first event.
        first: u64,
        /// The stamp of each event, its change here (0: not known) and its marks.
        events: Vec<(Stamp, u64, Marks)>,
        /// The end of the log, if this reached it.
        end: Option<LogPosition>,
    },
    /// A cut named an event that was here and not pending.
    Named {
        /// Its stamp.
        stamp: Stamp,
        /// Its change; 0 if that is not known.
        change: u64,
    },
}

/// One record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DumpRecord {
    /// The owner of the directory.
    Identity(Identity),
    /// The extent of the state file.
    State {
        /// Last write-ahead log record that the state includes.
        up_to: u64,
        /// Number of the next change at that time.
        changes: u64,
    },
    /// A named value, from the state file or (with its record's number) from the write-ahead log.
    Meta {
        /// Record of the write-ahead log.
        number: Option<u64>,
        /// Its name.
        name: String,
        /// Its value.
        value: Bytes,
    },
    /// A node's hint progress in the state file.
    HintMark {
        /// The node the hints are for.
        target: NodeId,
        /// The last hint it has.
        done: u64,
        /// The number of its next hint.
        next: u64,
    },
    /// The state of a partition's log in the state file.
    Log {
        /// The log.
        log: LogId,
        /// Where it ends here.
        position: LogPosition,
        /// The highest ballot that this replica takes part in.
        promised: Ballot,
        /// The cut that it accepted, and in which ballot.
        accepted: Option<(Ballot, Cut)>,
        /// Number of events in no cut.
        pending: u64,
    },
    /// The extent of the manifest.
    Manifest {
        /// Last write-ahead log record whose events are in tables.
        flushed: u64,
        /// Number of the next table; higher numbers are unused.
        next_table: u64,
    },
    /// A dropped log.
    Dropped {
        /// The log.
        log: LogId,
        /// Events of write-ahead log records up to this one are gone.
        up_to: u64,
        /// Events of changes before this one are gone.
        changes: u64,
    },
    /// A table named by the manifest.
    Table(DumpTable),
    /// Events of a dropped log that are still in a table, but no longer read.
    Hidden {
        /// The table's number.
        table: u64,
        /// The log.
        log: LogId,
    },
    /// An event in a table.
    TableEvent {
        /// The table's number.
        table: u64,
        /// The event.
        event: Event,
    },
    /// An event in the write-ahead log, as a change.
    WalEvent {
        /// The record's number.
        number: u64,
        /// The change.
        change: Change,
    },
    /// A hint in the write-ahead log.
    WalHint {
        /// The record's number.
        number: u64,
        /// The node the hint is for.
        target: NodeId,
        /// The hint's number.
        hint: u64,
        /// The event.
        event: Event,
    },
    /// A record of consumed hints in the write-ahead log.
    HintsDone {
        /// The record's number.
        number: u64,
        /// The node that has them.
        target: NodeId,
        /// The last hint it has.
        up_to: u64,
    },
    /// A change of the state of a partition's log, in the write-ahead log.
    LogStep {
        /// The record's number.
        number: u64,
        /// The log; `None`: all.
        log: Option<LogId>,
        /// The change.
        step: DumpLogStep,
    },
    /// Where events of a partition's log are.
    LogEvents {
        /// The record's number.
        number: u64,
        /// The log.
        log: LogId,
        /// The offset of the first event.
        first: u64,
        /// The change of each event (0: not known) and its marks.
        events: Vec<(u64, Marks)>,
    },
    /// Events in no cut of a partition's log.
    LogPending {
        /// The record's number.
        number: u64,
        /// The log.
        log: LogId,
        /// The stamp of each event, and its change (0: not known).
        events: Vec<(Stamp, u64)>,
    },
    /// A change.
    Change(Change),
    /// A hint.
    Hint {
        /// The node the hint is for.
        target: NodeId,
        /// The hint's number.
        number: u64,
        /// The event.
        event: Event,
    },
    /// Damaged bytes.
    Damaged {
        /// File name, relative to the data directory.
        file: String,
        /// Where they begin.
        offset: u64,
        /// What is wrong.
        what: String,
    },
}
