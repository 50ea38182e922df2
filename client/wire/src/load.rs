//! What clients ask of a node: how much, how quickly it answers, and which keys they ask for most.

use bincode::{BorrowDecode, Encode};

use crate::codec::{Blob, List, Text};

/// The requests for keys that a node has coordinated lately.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
pub struct NodeLoad {
    /// The time that one sample covers, in milliseconds.
    pub interval_ms: u64,
    /// Consecutive intervals, oldest first. The last one has just ended.
    pub samples: List<LoadSample>,
    /// The time up to now that `keyspaces` covers, in milliseconds.
    pub window_ms: u64,
    /// The keyspaces that had requests, and that the client may read.
    pub keyspaces: List<KeyspaceLoad>,
}

/// The requests that ended in one interval.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
pub struct LoadSample {
    /// Gets, and pages of histories and scans.
    pub reads: Served,
    /// Puts, deletes, appends, and the records of producers.
    pub writes: Served,
    /// Reads and writes that ended in an error. They count nowhere else.
    pub errors: u64,
}

/// Requests that succeeded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Served {
    /// How many.
    pub count: u64,
    /// Their median latency, in microseconds.
    pub p50_us: u64,
    /// The 99th percentile.
    pub p99_us: u64,
}

/// The busiest partitions and keys of a keyspace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
pub struct KeyspaceLoad {
    /// Its name.
    pub name: Text,
    /// By partition.
    pub partitions: List<(u32, Demand)>,
    /// By partition and key.
    pub keys: List<(u32, Blob, Demand)>,
}

/// How often a key or a partition was asked for, at least.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Demand {
    /// Gets, and pages of histories.
    pub reads: u64,
    /// Puts, deletes, appends, and the records of producers.
    pub writes: u64,
    /// Those of them that were refused because their key had too many requests in flight.
    pub refused: u64,
}
