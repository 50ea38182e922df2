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
    /// When and at which node the event was written. The stamp is unique in the cluster.
    pub stamp: Stamp,
    /// The id of the request that wrote it.
    pub request: RequestId,
    /// Put or delete.
    pub action: Action,
    /// Headers and the producer's time, as they were written.
    pub attributes: Attributes,
    /// The value that was written. May be empty.
    pub payload: Bytes,
}

impl Version {
    /// The value of the last header with this name; `None` if there is none, or it has no value.
    pub fn header(&self, name: &str) -> Option<&Bytes> {
        self.attributes.header(name)
    }

    /// Whether this event is the delete that an [erasure](crate::Keyspace::erase) wrote, or a
    /// placeholder for an erased event.
    pub fn is_erased(&self) -> bool {
        self.action == Action::Delete && self.header(wire::ERASED_HEADER).is_some()
    }

    /// If a [transaction](crate::Transaction) has written this event: its request id, and how many events
    /// it has written in all keyspaces together.
    pub fn transaction(&self) -> Option<(RequestId, u32)> {
        let text = |name| str::from_utf8(self.header(name)?).ok();
        let id = RequestId::from_text(text(wire::TRANSACTION_HEADER)?)?;
        Some((id, text(wire::TRANSACTION_EVENTS_HEADER)?.parse().ok()?))
    }

    /// If this is a put that is [due later](crate::Write::due_in): when, by the cluster's clock.
    pub fn due_at(&self) -> Option<SystemTime> {
        self.time_in(wire::DUE_HEADER)
    }

    /// If the cluster has written this put because its value fell due: when the value was due.
    pub fn was_due_at(&self) -> Option<SystemTime> {
        self.time_in(wire::WAS_DUE_HEADER)
    }

    fn time_in(&self, header: &str) -> Option<SystemTime> {
        let value = self.header(header).filter(|_| self.action == Action::Put)?;
        match wire::DueTime::of_header(Some(value)) {
            Ok(wire::DueTime::At { time_ms, .. }) => Some(crate::due::time_of(time_ms)),
            Ok(wire::DueTime::After(_)) | Err(_) => None,
        }
    }

    /// When the event happened according to its producer; `None` if the producer set no time.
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

/// Details of an event: its revision, its position in an append, and its expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct EventInfo {
    /// The number of the event among the events of its key, counted from 0. Only ordered
    /// keyspaces count revisions. Events that were written before data format 3 have no revision.
    pub revision: Option<u64>,
    /// Whether this is the first event of its [append](crate::Append). Always true for a single put
    /// or delete. A stream may start in the middle of an append after a gap, or when it starts from
    /// a stamp.
    pub begins_append: bool,
    /// Whether this is the last event of its [append](crate::Append). Always true for a single put
    /// or delete.
    pub ends_append: bool,
    /// Whether this is a delete that records the expiry of the previous value, rather than a delete
    /// that a client sent. In a read, its stamp directly follows that value's stamp, and
    /// [`Self::expires_at`] is the time of the expiry. In a change stream, its stamp is the time at
    /// which it was written.
    pub is_expiry: bool,
    /// When the value expires or expired, in cluster time. Set by reads, but not by change streams.
    pub expires_at: Option<SystemTime>,
    /// The time that a put had left until [`Self::expires_at`] when it was read, by the client's
    /// estimate of the cluster time. Zero if that time had already passed.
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
    /// The time to live with which a copy of `version`, which these details are about, expires when
    /// `version` does. It counts from the due time of a value that is due later, and else from now.
    #[doc(hidden)] // for the command line
    pub fn ttl_of_copy(&self, version: &Version) -> Option<Duration> {
        let from_due = self.expires_at.zip(version.due_at());
        let from_due = from_due.map(|(end, due)| end.duration_since(due).unwrap_or_default());
        let left = self.time_left?.min(from_due.unwrap_or(Duration::MAX));
        Some(left.max(Duration::from_millis(1)))
    }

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

    /// The details of a version that was read at cluster time `now_ms`.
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
    /// How many home replicas had acknowledged the write when the node answered.
    pub acks: u8,
    /// The event may appear out of stamp order in its partition's log, because the write was
    /// repeated or its stamp was already old when it arrived.
    pub late: bool,
    /// The id of the request.
    pub request: RequestId,
    /// How many times the client sent the request.
    pub attempts: u32,
}

/// An event that a node applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeChange {
    /// The position of the event in the node's change log. Sequences increase, with gaps where a
    /// filter skips events. The records of one batch that a producer sent to a topic share a
    /// sequence.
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
    /// The stamp of the key's newest version at this node before this event.
    ///
    /// The node may look it up only when the change is read. It is then `None` if the node no longer
    /// stores the key's history, and may be that of an older event which arrived later.
    pub previous: Option<Stamp>,
    /// Set if the change log already has events of the same write, because the write was repeated
    /// or got a new stamp. Holds the greatest stamp of those events.
    ///
    /// To process each write once, skip changes in which this field is set. To maintain the value
    /// of a key, ignore this field and keep the version with the greatest stamp.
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
        /// Where to continue after these changes.
        next: ChangesCursor,
        /// The end of the node's log when it sent this batch: one past the newest sequence. The
        /// difference between `end` and `next` is the consumer's lag.
        end: u64,
    },
    /// The node no longer has the changes between `from` and `to`, and continues at `to` (G8 in
    /// `GUARANTEES.md`).
    ///
    /// If both cursors belong to the same log, retention dropped the changes. Otherwise the node's
    /// disk was replaced: the stream continues at the start of the new log and may repeat events.
    /// Events that the new log lacks are in the logs of other nodes.
    Gap {
        /// The node.
        node: NodeId,
        /// Where the consumer was.
        from: ChangesCursor,
        /// The oldest change that the node has.
        to: ChangesCursor,
    },
    /// The stream has reached the end of the node's log. Only sent when
    /// [`follow`](crate::NodeChanges::follow) is off.
    End {
        /// The node.
        node: NodeId,
        /// Where to continue later.
        next: ChangesCursor,
    },
}
