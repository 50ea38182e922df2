//! The logs of a keyspace's partitions: one request on a stream of its own, which then carries
//! items until it ends.
//!
//! Every home replica of a partition has the same log, so a consumer may continue at any of them
//! with the same offsets. QUIC's flow control is the back-pressure: a node reads its logs no faster
//! than the consumer takes them.

use crate::codec::{Blob, List, WireMarks, WireStamp};
use crate::{Action, Version, WireError};
use bincode::{BorrowDecode, Encode};

/// Where to start in the log of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum LogFrom {
    /// At the oldest event that the node still has.
    Earliest,
    /// After the newest event.
    Latest,
    /// At this offset. If retention has passed it, the partition begins with a gap.
    Offset(u64),
    /// At the first event with this stamp or a later one. Events that are marked late do not count:
    /// some that follow may have earlier stamps.
    Stamp(WireStamp),
    /// As `Offset`, if the log is the one that the consumer has read. If it has a newer event
    /// before that offset, it was lost and has begun anew: then the partition begins with a gap
    /// that leads back to that event. Needs protocol 2.
    Checked {
        /// The offset.
        offset: u64,
        /// No event before it that is on time was stamped after this, in milliseconds since the
        /// Unix epoch.
        newest_ms: u64,
    },
    /// As `Checked`, with events as they are stored: a [batch](crate::Role::Batch) is one event, whose
    /// offset is that of its first record, and may be before this one. It holds for all partitions of
    /// the request. Needs protocol 2.
    Stored {
        /// The offset.
        offset: u64,
        /// As in `Checked`; `u64::MAX`: unknown.
        newest_ms: u64,
    },
}

/// Subscribes to the logs of partitions that the node is a home replica of.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct LogRequest {
    /// [`KeyspaceInfo::id`](crate::KeyspaceInfo::id): offsets mean nothing in another keyspace of
    /// the same name.
    pub keyspace: u64,
    /// The partitions, each at most once, and where to start in each.
    pub partitions: List<(u32, LogFrom)>,
    /// Only keys with this prefix; empty: all.
    pub prefix: Blob,
    /// Only puts, or only deletes; `None`: both.
    pub action: Option<Action>,
    /// Whether to include events that are marked hidden.
    pub hidden: bool,
    /// Whether to send every new watermark, even if there are no events. Otherwise a partition
    /// without events for the consumer is mentioned about once a second at most.
    pub watermarks: bool,
    /// Whether to wait for new events at the ends of the logs.
    pub follow: bool,
}

/// An event in a log.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct LogEvent {
    /// Its place. Grows, with gaps where a filter applies.
    pub offset: u64,
    /// The key.
    pub key: Blob,
    /// The event.
    pub version: Version,
    /// What consumers have to know about it.
    pub marks: WireMarks,
}

/// The next part of a partition's log.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct LogBatch {
    /// The partition.
    pub partition: u32,
    /// The events in log order. Empty if the filter matched none.
    pub events: List<LogEvent>,
    /// The offset to continue at after these.
    pub next: u64,
    /// The offset after the newest event, when the node read this. Less than `next` if the node
    /// lags behind the one that the consumer read from before.
    pub end: u64,
    /// The watermark at `next`: later events that were acknowledged on time at QUORUM have greater
    /// stamps. Zero if it is unknown.
    pub up_to: WireStamp,
}

/// What the node sends on the stream.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum LogItem {
    /// Parts of the logs of some partitions. The first one about each partition is sent at once,
    /// even if it has no events.
    Batches(List<LogBatch>),
    /// The node no longer has the events of a partition from offset `from` up to `to`, exclusive,
    /// and continues at `to` (G8 in `GUARANTEES.md`).
    Gap {
        /// The partition.
        partition: u32,
        /// Where the consumer was.
        from: u64,
        /// The oldest event that the node has.
        to: u64,
    },
    /// The node does not serve this partition, or no longer does. Others continue.
    Refused {
        /// The partition.
        partition: u32,
        /// The reason.
        error: WireError,
    },
    /// No partition is left: each was refused or, without `follow`, read to its end. The stream
    /// ends.
    End,
    /// The subscription has failed; the stream ends.
    Error(WireError),
}
