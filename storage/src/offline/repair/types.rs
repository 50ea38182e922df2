//! What a repair is asked, and what it reports.

use bytes::Bytes;
use starling_clock::{DiskId, Stamp};

use crate::{Identity, KeyspaceId};

/// What a repair may do.
#[derive(Clone, Debug, Default)]
pub struct RepairOptions {
    /// Perform the repair; otherwise only report what it would do.
    pub write: bool,
    /// Give up the unreadable part of the write-ahead log: writes that this node acknowledged.
    pub cut_log: bool,
    /// Give up the named values of an unreadable state file: promises of this node other than
    /// events.
    pub drop_state: bool,
    /// The owner of the directory, if the identity file is unreadable.
    pub identity: Option<Identity>,
    /// The new id of the directory, if it loses anything or its id is unreadable. Drawn at random.
    pub disk: DiskId,
    /// Seed of the checksums of new segments; a secret of the node.
    pub log_salt: u32,
}

/// One step of a repair.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Appends `.damaged` to a file's name, so that storage ignores it.
    Quarantine {
        /// File name, relative to the data directory.
        file: String,
    },
    /// Writes the readable events of a damaged table to new tables.
    SalvageTable {
        /// File name, relative to the data directory.
        file: String,
        /// Number of readable events.
        events: u64,
    },
    /// Writes events of the write-ahead log to tables, except those that are already in one.
    SalvageLog {
        /// Number of events, at most.
        events: u64,
    },
    /// Restores a missing or damaged file from another name of it.
    Relink {
        /// File name, relative to the data directory.
        file: String,
        /// The other name.
        from: String,
    },
    /// Writes the readable records of a damaged segment to new ones, and quarantines it.
    SalvageSegment {
        /// File name, relative to the data directory.
        file: String,
        /// Number of readable records.
        records: u64,
    },
    /// Copies changes that the change log lacks from the write-ahead log.
    RestoreChanges {
        /// Number of changes.
        changes: u64,
    },
    /// Notes that changes are lost, so that the change log opens without them.
    SkipChanges {
        /// The first of them.
        first: u64,
        /// The last of them.
        last: u64,
    },
    /// Writes a manifest of the intact and the new tables.
    RebuildManifest {
        /// Number of intact tables.
        tables: u64,
    },
    /// Writes a state file with everything known.
    RewriteState,
    /// Starts an empty log.
    RestartLog {
        /// Its directory.
        dir: String,
        /// Number of its first record.
        first: u64,
    },
    /// Writes the owner and a new id of the directory.
    WriteIdentity,
}

/// Data that is given up.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Loss {
    /// Description.
    pub what: String,
    /// The file it was in.
    pub file: String,
    /// First and last partition that may be affected; `None` if unknown: any.
    pub partitions: Option<(u32, u32)>,
    /// Least and greatest stamp of its events; `None` if unknown.
    pub stamps: Option<(Stamp, Stamp)>,
    /// Numbers of the first and last record.
    pub records: Option<(u64, u64)>,
    /// Number of events, at most; losses in the same file share this number.
    pub events: Option<u64>,
    /// Number of deletes among them, at most. A lost delete may bring back what it hid, so 0 is
    /// good news.
    pub deletes: Option<u64>,
    /// For part of a table: the lost events lie between these keys, inclusive. An inner `None` is
    /// the start or the end of the table.
    pub between: Option<(Option<KeyPlace>, Option<KeyPlace>)>,
}

/// A key with its partition and keyspace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyPlace {
    /// Its partition.
    pub partition: u32,
    /// Its keyspace.
    pub keyspace: KeyspaceId,
    /// The key.
    pub key: Bytes,
}

/// The plan or the result of a repair.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Repair {
    /// The steps, in order. Empty if there is nothing to repair.
    pub steps: Vec<Step>,
    /// The data they give up.
    pub losses: Vec<Loss>,
    /// Damage that is repaired only on explicit request; each entry says how.
    pub refused: Vec<String>,
    /// Whether the steps were performed.
    pub written: bool,
}
