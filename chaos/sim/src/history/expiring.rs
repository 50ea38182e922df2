//! What the clients of a keyspace whose values expire have sent and received.

use std::ops::Range;

use bytes::Bytes;
use starling_clock::NodeId;
use starling_storage::{Marks, RequestId, Role};
use starling_wire::{Condition, Level};

use super::{Attempt, Seen};

/// A keyspace whose values have times to live.
#[derive(Clone, Debug, Default)]
pub struct Expiring {
    /// Whether it is a topic. Each record is in the partition that its key hashes to.
    pub is_topic: bool,
    /// All events that were sent, in the order in which they began.
    pub writes: Vec<TimedWrite>,
    /// Answered gets, scans and ranges.
    pub reads: Vec<TimedRead>,
    /// What consumers have received of its logs, in order of time.
    pub received: Vec<Received>,
    /// When the final reads began: the cluster had healed, and all short times to live were long over.
    pub settled_us: Option<u64>,
    /// Whether floors have had time to rise after that, and every node has then merged all its tables.
    pub is_merged: bool,
}

/// A put, a delete, an event of an append or a record of a batch.
#[derive(Clone, Debug)]
pub struct TimedWrite {
    /// Its request id. The records of a batch share one.
    pub request: RequestId,
    /// The key.
    pub key: Bytes,
    /// Unique in the run; `None` for a delete.
    pub value: Option<Bytes>,
    /// Its time to live, in milliseconds.
    pub ttl_ms: Option<u64>,
    /// QUORUM if a cut decides on it.
    pub level: Level,
    /// What must hold for it to happen.
    pub condition: Option<Condition>,
    /// Every time that it was sent. An acknowledgement has the stamp of this very event.
    pub attempts: Vec<Attempt>,
}

/// An answered read of the present.
#[derive(Clone, Debug)]
pub struct TimedRead {
    /// The node that was asked.
    pub node: NodeId,
    /// Whether that had learned the time since its start.
    pub knows_time: bool,
    /// From the request to the answer.
    pub during_us: Range<u64>,
    /// Whether it was read at QUORUM; otherwise at ONE.
    pub is_quorum: bool,
    /// The keys that it tells of, each with its newest version if it shows one.
    pub keys: Vec<(Bytes, Option<Seen>)>,
}

/// An event of a log, or a record of a batch there.
#[derive(Clone, Debug)]
pub struct Received {
    /// The node that served it.
    pub node: NodeId,
    /// When it did.
    pub at_us: u64,
    /// Its offset in the log of its key.
    pub offset: u64,
    /// Its marks.
    pub marks: Marks,
    /// Its key.
    pub key: Bytes,
    /// The event.
    pub seen: Seen,
    /// What it is.
    pub role: Role,
}

impl TimedWrite {
    /// When it was first sent.
    pub fn from_us(&self) -> u64 {
        self.attempts.first().map_or(u64::MAX, |attempt| attempt.from_us)
    }
}
