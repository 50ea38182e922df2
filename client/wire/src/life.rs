//! The life of a keyspace: it may be restored, protected, dropped and brought back.

use bincode::{BorrowDecode, Encode};

use crate::codec::{Blob, Text};

/// Where a keyspace is in its life. Clients can use it only while it is live or importing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum KeyspaceStage {
    /// It is in use.
    Live,
    /// It is in use, and takes events that keep their stamps.
    Importing,
    /// It is being filled from a backup.
    Restoring,
    /// It was dropped, and can be brought back.
    Dropped {
        /// When, in milliseconds since the Unix epoch.
        at_ms: u64,
    },
}

/// A keyspace that the nodes store.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct KeyspaceState {
    /// Its [`KeyspaceInfo::id`](crate::KeyspaceInfo::id).
    pub id: u64,
    /// Its name. Those that are not in use may share it with others.
    pub name: Text,
    /// The number of its partitions.
    pub partitions: u32,
    /// All its settings and its layout, as nodes store them.
    pub settings: Blob,
    /// When it was created, in milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// Where it is in its life.
    pub stage: KeyspaceStage,
    /// Whether it refuses to be dropped.
    pub is_protected: bool,
    /// What it is or was imported or restored from.
    pub source: Option<u64>,
    /// The id of the keyspace whose logs it continues, if it was restored.
    pub former: Option<u64>,
    /// The time to live of values that name none, in milliseconds.
    pub ttl_ms: Option<u64>,
}

/// A change in the life of a keyspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum KeyspaceStep {
    /// Bring it back after a drop.
    Undrop,
    /// Free the space of one that is dropped or being restored. Succeeds if there is none.
    Purge,
    /// Refuse to drop it, or no longer.
    Protect(bool),
    /// Give a topic this many partitions, which are not fewer than it has.
    Grow(u32),
    /// Set [`Topic::compaction_lag_ms`](crate::Topic::compaction_lag_ms).
    Compact(Option<u64>),
    /// Let the log of a partition begin at this offset, unless it begins later.
    DeleteRecords {
        /// The partition.
        partition: u32,
        /// The offset, which must not be beyond the end of the log.
        before: u64,
    },
    /// Set [`KeyspaceState::ttl_ms`], for later writes.
    Ttl(Option<u64>),
    /// While a topic is compacted, remove a replaced record within this many milliseconds.
    CompactWithin(Option<u64>),
    /// Set this option.
    Set(crate::KeyspaceOption),
}

impl KeyspaceState {
    /// Whether clients can use it.
    pub fn is_in_use(&self) -> bool {
        matches!(self.stage, KeyspaceStage::Live | KeyspaceStage::Importing)
    }
}
