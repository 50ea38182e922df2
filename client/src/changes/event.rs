//! [`ChangesEvent`] and [`Change`]: what a subscription to a keyspace returns.

use bytes::Bytes;
use starling_clock::Stamp;
use starling_event::Marks;
use starling_wire::LogEvent;

use crate::event::{Row, Version};

/// An event in the log of its partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The partition of the key.
    pub partition: u32,
    /// Its place in the log of the partition, the same at every node. Grows, with gaps where a
    /// filter applies.
    pub offset: u64,
    /// The key.
    pub key: Bytes,
    /// The event.
    pub version: Version,
    /// It is out of stamp order: the log had already passed its stamp.
    pub late: bool,
    /// The log already had a newer event of the key, or this very value from the same write. Only
    /// with [`Changes::with_hidden`](crate::Changes::with_hidden).
    pub hidden: bool,
    /// An event of the same write is before it in the log, because the write was repeated or got a
    /// new stamp. To process each write once, skip changes that have this, and subscribe
    /// [with hidden ones](crate::Changes::with_hidden): the first event of a write may be one. To
    /// maintain the value of each key, ignore it.
    pub again: bool,
}

impl Change {
    pub(super) fn new(partition: u32, event: LogEvent) -> Self {
        let LogEvent { offset, key, version, marks } = event;
        Self {
            partition,
            offset,
            key: key.0,
            version: version.into(),
            late: marks.0.has(Marks::LATE),
            hidden: marks.0.has(Marks::HIDDEN),
            again: marks.0.has(Marks::AGAIN),
        }
    }
}

/// What [`ChangeStream::next_item`](crate::ChangeStream::next_item) returns.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StreamItem {
    /// A change, a value of the snapshot, a watermark or a gap.
    Event(ChangesEvent),
    /// The subscription has reached the end of each log, as the node that serves it had it. This
    /// comes once; further events are new ones.
    CaughtUp,
}

/// What a subscription returns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangesEvent {
    /// An event.
    Change(Change),
    /// The value of a key when it was read, before all changes. Only with
    /// [`Start::Snapshot`](crate::Start::Snapshot). A change that was made meanwhile comes again,
    /// under the same stamp or followed by it.
    Snapshot(Row),
    /// All values have arrived, and changes follow.
    SnapshotEnd,
    /// All events up to this stamp have arrived, from all partitions of the subscription, if they
    /// were acknowledged at quorum without [`late`](crate::Written::late) or
    /// [`superseded`](crate::Written::superseded). Others may still come, even without a
    /// [`late`](Change::late) mark. Only with [`Changes::watermarks`](crate::Changes::watermarks).
    Watermark(Stamp),
    /// Retention has dropped the events of a partition from offset `from` up to `to`, exclusive;
    /// the subscription continues at `to` (G8 in `GUARANTEES.md`).
    ///
    /// If the two are equal, the log was lost with the disks that had it, and has gone on from
    /// `to`. Events may be missing, and offsets from there on come again, with other events.
    Gap {
        /// The partition.
        partition: u32,
        /// Where the consumer was.
        from: u64,
        /// The oldest event that is kept.
        to: u64,
    },
}
