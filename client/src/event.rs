//! The events that the client returns, in types without the protocol's wrappers.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};

use starling_wire::{
    self as wire, Action, Annotation, Attributes, ChangesCursor, Provenance, RequestId,
};

/// One event of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    /// When and where it was written. Unique in the cluster.
    pub stamp: Stamp,
    /// The id of the request that wrote it.
    pub request: RequestId,
    /// Put or delete.
    pub action: Action,
    /// Headers and the producer's time, as they were written.
    pub attributes: Attributes,
    /// May be empty.
    pub payload: Bytes,
}

impl Version {
    /// The value of the last header with this name; `None` if there is none, or it has no value.
    pub fn header(&self, name: &str) -> Option<&Bytes> {
        self.attributes.header(name)
    }

    /// Whether it is the delete of an [erasure](crate::Keyspace::erase), or stands in the place of an erased event.
    pub fn is_erased(&self) -> bool {
        self.action == Action::Delete && self.header(wire::ERASED_HEADER).is_some()
    }

    /// When the event happened according to its producer, if that said so.
    pub fn produced_at(&self) -> Option<SystemTime> {
        SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(self.attributes.produced_ms?))
    }
}

impl From<wire::Version> for Version {
    fn from(version: wire::Version) -> Self {
        let wire::Version { stamp, request, action, attributes, payload } = version;
        let attributes = Attributes::decode(&attributes).expect("checked when it was received");
        Self { stamp: stamp.0, request, action, attributes, payload: payload.0 }
    }
}

/// Where an event stands among those of its key, and what it has to do with expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct EventInfo {
    /// The number of the event among those of its key, from 0. Only conditional-only keyspaces
    /// count them. Events that were imported with their stamps, or written before data format 3,
    /// have none.
    pub revision: Option<u64>,
    /// No event of the same [append](crate::Append) is before it. True of every put and delete.
    /// After a gap, or from a stamp, a stream may begin within an append.
    pub begins_append: bool,
    /// No further event of the same [append](crate::Append) follows. True of every put and delete.
    pub ends_append: bool,
    /// It is a delete that nobody has asked for: the value before it has expired. A read shows it with
    /// a stamp right after that value, and [`Self::expires_at`] is its time. A change has a stamp of
    /// its own time.
    pub is_expiry: bool,
    /// When the value expires or has expired, in cluster time. Reads tell it, changes do not.
    pub expires_at: Option<SystemTime>,
    /// How long a put had until [`Self::expires_at`] when it was read, by the client's estimate of the
    /// cluster time; zero if that has passed.
    pub time_left: Option<Duration>,
}

impl Default for EventInfo {
    fn default() -> Self {
        Self {
            revision: None,
            begins_append: true,
            ends_append: true,
            is_expiry: false,
            expires_at: None,
            time_left: None,
        }
    }
}

impl EventInfo {
    pub(crate) fn of(version: &wire::Version) -> Self {
        let Annotation { part, revision, role, .. } = Annotation::of(&version.attributes);
        Self {
            revision,
            begins_append: part.before == 0,
            ends_append: part.after == 0,
            is_expiry: role.is_expiry(),
            ..Self::default()
        }
    }

    /// A version that was read when the cluster time was `now_ms`.
    pub(crate) fn of_read(version: &wire::Version, now_ms: u64) -> Self {
        let deadline_ms = Annotation::of(&version.attributes).deadline_ms;
        let left_ms = deadline_ms
            .filter(|_| version.action == Action::Put)
            .map(|ms| ms.saturating_sub(now_ms));
        Self {
            expires_at: deadline_ms
                .and_then(|ms| SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(ms))),
            time_left: left_ms.map(Duration::from_millis),
            ..Self::of(version)
        }
    }
}

/// A key and its newest version, from a scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// The key.
    pub key: Bytes,
    /// The newest version: a put, unless the scan includes deleted keys.
    pub version: Version,
}

impl From<wire::Row> for Row {
    fn from(row: wire::Row) -> Self {
        Self { key: row.key.0, version: row.version.into() }
    }
}

/// The result of a successful write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Written {
    /// The stamp of the event.
    pub stamp: Stamp,
    /// The key already has a newer event, so this one is part of its history only (G4 in
    /// `GUARANTEES.md`).
    pub superseded: bool,
    /// How many home replicas had acknowledged it when the node answered.
    pub acks: u8,
    /// The event may come out of stamp order in its partition's log: the write was repeated, or its
    /// stamp was already old when it arrived.
    pub late: bool,
    /// The id of the request.
    pub request: RequestId,
    /// How many times the client sent it.
    pub attempts: u32,
}

/// An event that a node applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeChange {
    /// Its place in the change log of the node. Grows, with gaps where a filter applies. The records of
    /// a batch that a producer has sent to a topic share one.
    pub sequence: u64,
    /// The name of the keyspace, or its id in hexadecimal if the node does not know the name yet.
    pub keyspace: String,
    /// The key.
    pub key: Bytes,
    /// The partition of the key.
    pub partition: u32,
    /// The event.
    pub version: Version,
    /// How the event reached the node.
    pub provenance: Provenance,
    /// The newest stamp that the node had for the key before.
    pub previous: Option<Stamp>,
    /// Set if the change log already has an event of the same write, because the write was repeated
    /// or got a new stamp: the greatest stamp of those.
    ///
    /// To process each write once, skip changes that have this. To maintain the value of a key,
    /// ignore this field and keep the version with the greatest stamp.
    pub again: Option<Stamp>,
}

impl From<wire::Change> for NodeChange {
    fn from(change: wire::Change) -> Self {
        Self {
            sequence: change.sequence,
            keyspace: change.keyspace.0,
            key: change.key.0,
            partition: change.partition,
            version: change.version.into(),
            provenance: change.provenance,
            previous: change.previous.map(|stamp| stamp.0),
            again: change.again.map(|stamp| stamp.0),
        }
    }
}

/// What a subscription to a node's changes returns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeChangesEvent {
    /// Changes in the order of the node's log. Empty if the filter matched none.
    Batch {
        /// The node.
        node: NodeId,
        /// The changes.
        changes: Vec<NodeChange>,
        /// Where to continue after these.
        next: ChangesCursor,
        /// The end of the node's log when it sent this: one past the newest sequence. The consumer
        /// is behind by the difference to `next`.
        end: u64,
    },
    /// The node no longer has the changes between `from` and `to`, and continues at `to` (G8 in
    /// `GUARANTEES.md`).
    ///
    /// If both cursors are of the same log, retention dropped the changes. If not, the disk of the
    /// node was replaced: its new log follows from the start and may repeat events, and what it
    /// lacks is in the logs of other nodes.
    Gap {
        /// The node.
        node: NodeId,
        /// Where the consumer was.
        from: ChangesCursor,
        /// The oldest change that the node has.
        to: ChangesCursor,
    },
    /// The end of the node's log. Only without [`follow`](crate::NodeChanges::follow).
    End {
        /// The node.
        node: NodeId,
        /// Where to continue later.
        next: ChangesCursor,
    },
}
