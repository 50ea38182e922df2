//! What backups and restores need beside the logs of partitions.

use bincode::{BorrowDecode, Encode};

use crate::codec::{Blob, List, WireMarks, WireStamp};
use crate::{KeyspaceState, Row};

/// A step of a backup or a restore of one keyspace. `source` identifies what is restored, so that
/// an interrupted restore is not continued with something else.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum BackupRequest {
    /// Read a page of all versions that this node has of a partition: by key, then newest first.
    Versions {
        /// The partition, of which the node is a home replica.
        partition: u32,
        /// The node must have followed the log of the partition up to this offset.
        reached: u64,
        /// Only versions with a lower stamp.
        before: WireStamp,
        /// Where to continue; `None`: the beginning.
        after: Option<(Blob, WireStamp)>,
    },
    /// Create the keyspace, hidden from clients. The request's id is the one that it had. The caller
    /// repeats this until all members have stored it.
    Begin {
        /// What is restored.
        source: u64,
        /// See [`KeyspaceState::settings`](crate::KeyspaceState::settings).
        settings: Blob,
        /// The number of replicas; `None`: that of the settings, as far as there are nodes.
        replication: Option<u8>,
        /// No event is stamped after this, in milliseconds since the Unix epoch.
        until_ms: u64,
        /// See [`KeyspaceState::ttl_ms`](crate::KeyspaceState::ttl_ms).
        ttl_ms: Option<u64>,
    },
    /// Write versions from before the start of a partition's log to all its home replicas.
    Load {
        /// The partition.
        partition: u32,
        /// At least one.
        rows: List<Row>,
    },
    /// Continue the log of a partition at all its home replicas.
    Log {
        /// The partition.
        partition: u32,
        /// The offset of the first event: any for the first page, then the next one.
        first: u64,
        /// The events.
        events: List<(Row, WireMarks)>,
        /// Set if the log ends here: its watermark.
        end: Option<WireStamp>,
    },
    /// All logs have ended: show the keyspace to clients.
    End {
        /// For the keyspace `default`: the id of the one whose place it takes.
        replaces: Option<u64>,
    },
    /// Ask since when the keyspace has its settings.
    Describe,
}

/// The answer to a [`BackupRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum BackupResponse {
    /// A page of versions, which may be empty.
    Versions {
        /// The versions.
        rows: List<Row>,
        /// Where to continue; `None` after the last page.
        after: Option<(Blob, WireStamp)>,
        /// The node has no event that is stamped after this, in milliseconds since the Unix epoch.
        time_ms: u64,
    },
    /// All home replicas have the versions on disk.
    Loaded,
    /// All home replicas have the log on disk up to here.
    Logged {
        /// The next offset.
        next: u64,
        /// Whether the log has ended.
        has_ended: bool,
    },
    /// The keyspace as this node knows it.
    Described {
        /// Its state.
        keyspace: Box<KeyspaceState>,
        /// That has not changed after this time, in milliseconds since the Unix epoch.
        changed_ms: u64,
    },
}

impl BackupRequest {
    /// The most bytes that its events take in a message.
    pub fn size(&self) -> usize {
        match self {
            Self::Load { rows, .. } => rows.iter().map(Row::size).sum(),
            Self::Log { events, .. } => events.iter().map(|(row, _)| row.size() + 1).sum(),
            Self::Versions { .. } | Self::Begin { .. } | Self::End { .. } | Self::Describe => 0,
        }
    }
}
