//! What consumers received: of change logs, of the logs of partitions, and as members of groups.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_event::{KeyspaceId, Marks};
use starling_wire::ChangesCursor;

use super::Seen;

/// An item that a consumer received from a node's change log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TailItem {
    /// When it arrived.
    pub at_us: u64,
    /// The node.
    pub node: NodeId,
    /// The change log: the id of the node's disk at that time.
    pub log: u64,
    /// The subscription; sequence numbers only grow within one.
    pub subscription: u64,
    /// The content.
    pub what: Tailed,
}

/// Why a consumer of a node's change log may not be sent a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Withheld {
    /// The change is a lock of a transaction.
    Lock,
    /// The change is in the keyspace of an index, whose old entries may show erased values.
    IndexEntry,
    /// The change is of this keyspace, which may have been dropped.
    Keyspace(KeyspaceId),
}

/// Content of a [`TailItem`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tailed {
    /// The consumer continued from this cursor.
    From(ChangesCursor),
    /// One change.
    Change {
        /// Sequence number in the node's change log.
        sequence: u64,
        /// Name of the keyspace.
        keyspace: String,
        /// The key.
        key: Bytes,
        /// Stamp of the event.
        stamp: Stamp,
        /// Payload of the event.
        payload: Bytes,
    },
    /// The cursor after a batch. Everything before it was sent, since these consumers have no
    /// filter.
    Next(u64),
    /// The changes from `from` up to but excluding `to` are gone.
    Gap {
        /// The consumer's cursor.
        from: ChangesCursor,
        /// The oldest change that still exists.
        to: ChangesCursor,
    },
}

/// A consumer of the logs of a keyspace, from their beginning. After a crash it continues from its
/// last stored cursor, and what it received after that is not here.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Consumer {
    /// Its name in messages.
    pub name: String,
    /// Name of the keyspace.
    pub keyspace: String,
    /// What it received of each partition, in that order, hidden events included.
    pub logs: BTreeMap<u32, Vec<Consumed>>,
    /// Its last watermark.
    pub watermark: Stamp,
}

/// A consumer group of a keyspace. A member that crashed while it processed an event has not
/// processed it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Group {
    /// Name of the keyspace, which also has a [`Consumer`].
    pub keyspace: String,
    /// Offsets of the events that a member has processed, by partition.
    pub processed: BTreeMap<u32, BTreeSet<u64>>,
    /// What the group had committed at the end, by partition.
    pub committed: BTreeMap<u32, u64>,
}

/// A consumer, or all members of a group, as nodes serve it. Unlike a [`Consumer`], it may filter,
/// read events twice, and fall behind retention.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subscriber {
    /// Name of the keyspace.
    pub keyspace: String,
    /// The partitions of the keyspace that it reads, from offset 0.
    pub partitions: Range<u32>,
    /// It wants only keys with this prefix.
    pub prefix: Bytes,
    /// Whether it wants hidden events.
    pub hidden: bool,
    /// Whether it wants the watermarks of idle logs.
    pub watermarks: bool,
    /// Whether it is a group.
    pub is_group: bool,
    /// What it received, in order of time.
    pub deliveries: Vec<Delivery>,
}

/// A batch or a gap that a [`Subscriber`] received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// When it was sent.
    pub at_us: u64,
    /// The node that sent it.
    pub node: NodeId,
    /// The partition of the keyspace.
    pub partition: u32,
    /// From the cursor before it to the cursor after it.
    pub offsets: Range<u64>,
    /// Offset, stamp and marks of each event; `None` for a gap.
    pub events: Option<Vec<(u64, Stamp, Marks)>>,
    /// The watermark after it.
    pub watermark: Stamp,
}

/// The time for which a member of a group held its partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tenure {
    /// How often the group's coordinator had changed or failed before.
    pub reign: u64,
    /// The partitions.
    pub partitions: BTreeSet<u32>,
    /// From their assignment until the member gave them up, crashed, or may have timed out.
    pub during_us: Range<u64>,
}

/// An event that a [`Consumer`] received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Consumed {
    /// Its offset in the log of the partition.
    pub offset: u64,
    /// The key.
    pub key: Bytes,
    /// The event.
    pub seen: Seen,
    /// How the log marks it.
    pub marks: Marks,
    /// The consumer's last watermark before it.
    pub watermark: Stamp,
}
