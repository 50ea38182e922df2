//! [`ChangesEvent`] and [`Change`]: what a subscription to a keyspace returns.

use bytes::Bytes;
use starling_clock::Stamp;
use starling_event::Marks;
use starling_wire::LogEvent;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::event::{Row, Version};

/// An event in the log of its partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The partition of the key.
    pub partition: u32,
    /// The position of the event in the partition's log, which is the same at every node. Offsets
    /// increase, with gaps where a filter skips events.
    pub offset: u64,
    /// The key.
    pub key: Bytes,
    /// The event.
    pub version: Version,
    /// The event is out of stamp order: the log had already passed its stamp when it arrived.
    pub late: bool,
    /// The log already had a newer event of the key, or the same value from the same write. Such
    /// events are returned only with [`Changes::with_hidden`](crate::Changes::with_hidden).
    pub hidden: bool,
    /// The log has an earlier event of the same write, because the write was repeated or got a new
    /// stamp.
    ///
    /// To process each write once, subscribe with [`Changes::once`](crate::Changes::once). To
    /// maintain the value of each key, ignore this flag.
    pub again: bool,
}

impl Change {
    /// Identifies the write within its keyspace: a retry or a new stamp makes another event with
    /// the same id. The events of an append have different ids.
    pub fn id(&self) -> u128 {
        // DO NOT CHANGE: consumers store these ids.
        let Version { request, stamp, .. } = &self.version;
        if !request.is_named() {
            return xxh3_128_with_seed(&stamp.to_bytes(), 0);
        }
        let of_key = xxh3_128_with_seed(&self.key, request.hash());
        of_key ^ (u128::from(request.client) << 64 | u128::from(request.sequence))
    }

    pub(crate) fn new(partition: u32, event: LogEvent) -> Self {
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
    /// The subscription has reached the end of every log, as seen by the node that serves that log.
    /// This item is returned once, and the events after it are new.
    CaughtUp,
}

/// What a subscription returns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangesEvent {
    /// An event.
    Change(Change),
    /// The value of a key at the time when it was read. These values come before all changes, and
    /// only with [`Start::Snapshot`](crate::Start::Snapshot). A write that was made while the
    /// snapshot was read also arrives as a change, so a change may have the stamp of this value, or
    /// be followed by the change that has it.
    Snapshot(Row),
    /// All values of the snapshot have arrived, and changes follow.
    SnapshotEnd,
    /// All events up to this stamp have arrived, from all partitions of the subscription. This
    /// covers the writes that were acknowledged at quorum without [`late`](crate::Written::late) or
    /// [`superseded`](crate::Written::superseded). Other writes may still arrive with older stamps,
    /// even without a [`late`](Change::late) mark. Returned only with
    /// [`Changes::watermarks`](crate::Changes::watermarks).
    Watermark(Stamp),
    /// Retention has dropped the events of a partition from offset `from` up to `to`, exclusive;
    /// the subscription continues at `to` (G8 in `GUARANTEES.md`).
    ///
    /// If `from` equals `to`, the log was lost together with the disks that held it, and has
    /// restarted at `to`. Events may be missing, and the offsets from `to` on are reused for other
    /// events.
    Gap {
        /// The partition.
        partition: u32,
        /// The offset that the consumer had reached.
        from: u64,
        /// The offset of the oldest event that is kept.
        to: u64,
    },
}
