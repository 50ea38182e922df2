//! Reads of another node's replica.

use starling_storage::KeyspaceId;
use starling_wire::codec::bincode::{BorrowDecode, Encode};
use starling_wire::codec::{Blob, List, WireStamp};

use super::{GetAcross, RangeAcross, RangeQuery};

/// A query to a replica.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub enum ReadQuery {
    /// See `StorageRequest::Get`.
    Get {
        /// Keyspace id.
        keyspace: u64,
        /// Key.
        key: Blob,
        /// Greatest stamp wanted.
        at: WireStamp,
        /// Longest payload to return: a longer one is left out.
        payload_size_max: u32,
    },
    /// See `StorageRequest::Versions`.
    Versions {
        /// Keyspace id.
        keyspace: u64,
        /// Key.
        key: Blob,
        /// First stamp wanted.
        from: WireStamp,
        /// Last stamp wanted.
        to: WireStamp,
        /// Newest first.
        descending: bool,
        /// Most events.
        limit: u32,
    },
    /// See `StorageRequest::Scan`.
    Scan {
        /// First partition.
        first: u32,
        /// Last partition.
        last: u32,
        /// The distance between two partitions of the keyspace in the ring.
        step: u32,
        /// Keyspace id.
        keyspace: u64,
        /// Only keys with this prefix.
        prefix: Blob,
        /// In the first partition, only keys after this one.
        after: Option<Blob>,
        /// How many live keys to return.
        rows: u32,
        /// Whether deletes below the tombstone floor are returned too.
        all_deletes: bool,
    },
    /// See `StorageRequest::Digests`.
    Digests {
        /// First partition.
        first: u32,
        /// Last partition.
        last: u32,
    },
    /// See `StorageRequest::PartitionEvents`.
    PartitionEvents {
        /// Partition.
        partition: u32,
        /// Only events after this (keyspace, key, stamp).
        after: Option<(u64, Blob, WireStamp)>,
        /// Most events.
        limit: u32,
        /// Without payloads.
        ids_only: bool,
    },
    /// See `StorageRequest::KeyspaceDigests`.
    KeyspaceDigests {
        /// Partition.
        partition: u32,
        /// The greatest stamp included.
        up_to: WireStamp,
    },
    /// See `StorageRequest::Attempt`.
    Attempt {
        /// Keyspace id.
        keyspace: u64,
        /// Key.
        key: Blob,
        /// The client that made the request.
        client: u64,
        /// The client's number of the request.
        sequence: u64,
    },
    /// See `StorageRequest::Reached`.
    Reached {
        /// Keyspace id.
        keyspace: u64,
        /// The client.
        client: u64,
        /// Its number of the next request.
        next: u64,
        /// Older events do not show a gap.
        since: WireStamp,
    },
    /// As `Get`, in a partition of a topic. This query and the following ones need
    /// `Features::has_key_layouts`.
    GetIn {
        /// The partition of the ring.
        partition: u32,
        /// Keyspace id.
        keyspace: u64,
        /// Key.
        key: Blob,
        /// The greatest stamp.
        at: WireStamp,
        /// Longest payload to return.
        payload_size_max: u32,
    },
    /// As `Versions`, in a partition of a topic.
    VersionsIn {
        /// The partition of the ring.
        partition: u32,
        /// Keyspace id.
        keyspace: u64,
        /// Key.
        key: Blob,
        /// First stamp.
        from: WireStamp,
        /// Last stamp.
        to: WireStamp,
        /// Newest first.
        descending: bool,
        /// Most events.
        limit: u32,
    },
    /// See `StorageRequest::Range`.
    Range(Box<RangeQuery>),
    /// See `StorageRequest::GetAcross`. This query and the next need
    /// `Features::has_reads_across_partitions`.
    GetAcross(Box<GetAcross>),
    /// See `StorageRequest::RangeAcross`.
    RangeAcross(Box<RangeAcross>),
    /// As `Attempt`, in a partition of a topic. This query needs `Features::has_placed_writes`.
    AttemptIn {
        /// The partition of the ring.
        partition: u32,
        /// Keyspace id.
        keyspace: u64,
        /// Key.
        key: Blob,
        /// The client that made the request.
        client: u64,
        /// The client's number of the request.
        sequence: u64,
    },
    /// See `StorageRequest::AppliedDigests`. Needs data format 6.
    AppliedDigests {
        /// Partition.
        partition: u32,
        /// The greatest stamp included.
        up_to: WireStamp,
    },
}

impl ReadQuery {
    /// The keyspace that it is about, if it is about one.
    pub fn keyspace(&self) -> Option<KeyspaceId> {
        match self {
            Self::Get { keyspace, .. }
            | Self::Versions { keyspace, .. }
            | Self::Attempt { keyspace, .. }
            | Self::AttemptIn { keyspace, .. }
            | Self::Reached { keyspace, .. }
            | Self::GetIn { keyspace, .. }
            | Self::VersionsIn { keyspace, .. }
            | Self::Scan { keyspace, .. } => Some(KeyspaceId(*keyspace)),
            Self::Range(query) => Some(KeyspaceId(query.keyspace)),
            Self::GetAcross(query) => Some(KeyspaceId(query.keyspace)),
            Self::RangeAcross(query) => Some(KeyspaceId(query.keyspace)),
            Self::Digests { .. }
            | Self::PartitionEvents { .. }
            | Self::KeyspaceDigests { .. }
            | Self::AppliedDigests { .. } => None,
        }
    }
}

/// The answer to a [`ReadQuery`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub enum ReadAnswer {
    /// To `Get`: the encoded event.
    Event {
        /// The event, if there is one.
        event: Option<Blob>,
        /// The payload was left out.
        cut: bool,
        /// As in `Events`.
        horizon: Option<(WireStamp, WireStamp)>,
    },
    /// To `Versions`, `PartitionEvents` and `Attempt`: encoded events.
    Events {
        /// The events.
        events: List<Blob>,
        /// There may be more.
        more: bool,
        /// The newest version that retention has dropped, and the oldest one after it. To
        /// `Attempt`, from data format 5 on: twice the stamp of the request's event, if that is
        /// dropped.
        horizon: Option<(WireStamp, WireStamp)>,
    },
    /// To `Scan`.
    Scanned {
        /// Newest event of each key, encoded.
        events: List<Blob>,
        /// The last place that was scanned; `None`: the whole range.
        covered: Option<(u32, Blob)>,
    },
    /// To `Digests`: (partition, events, hash) of each partition that has events.
    Digests(List<(u32, u64, u64)>),
    /// Refused: not a home replica, another epoch, or an unknown keyspace.
    NotHome,
    /// Refused: queues are full.
    Overloaded,
    /// The requested data is damaged there, or storage failed.
    Damaged,
    /// The query is out of bounds.
    Invalid,
    /// To `KeyspaceDigests`: (keyspace, events, hash, newer events) of each keyspace that has
    /// events.
    KeyspaceDigests(List<(u64, u64, u64, u64)>),
    /// Refused: a member has another disk than the sender knows. The replica has sent its table.
    OtherDisks,
    /// Refused: the replica does not have all its data yet.
    Incomplete,
    /// To `Reached`.
    Reached(u64),
    /// To `Range`: see `StorageAnswer::Ranged`.
    Ranged {
        /// Newest event of each key, encoded.
        events: List<Blob>,
        /// The last key that was looked at.
        covered: Option<Blob>,
        /// How far the log was.
        logged: WireStamp,
    },
    /// As `Ranged`, for several partitions.
    RangedAcross {
        /// Newest event of each key, encoded.
        events: List<Blob>,
        /// The last key that was looked at.
        covered: Option<Blob>,
        /// How far the log of each partition was.
        logged: List<WireStamp>,
    },
}
