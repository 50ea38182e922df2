//! The responses of nodes.

use bincode::{BorrowDecode, Encode};

#[cfg(doc)]
use crate::Request;
use crate::codec::{Blob, List, WireAttributes, WireStamp};
use crate::{
    Action, BackupResponse, Cursor, GroupResponse, ImportState, KeyspaceInfo, KeyspaceSettings,
    KeyspaceState, Layout, NodeLoad, NodeStatus, ReleaseInfo, RequestId, RingResponse, Topology,
    UsersStatus, WireError,
};

/// One event of a key.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Version {
    /// When and where it was written. Unique in the cluster.
    pub stamp: WireStamp,
    /// The id of the request that wrote it.
    pub request: RequestId,
    /// Put or delete.
    pub action: Action,
    /// Headers and time, as they were written.
    pub attributes: WireAttributes,
    /// May be empty.
    pub payload: Blob,
}

/// A key and its newest version.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Row {
    /// The key.
    pub key: Blob,
    /// The newest version: a put, unless deleted keys were requested.
    pub version: Version,
}

impl Row {
    /// The most bytes that it takes in a message.
    pub fn size(&self) -> usize {
        const FIELDS_SIZE_MAX: usize = 48;
        self.key.len()
            + self.version.attributes.len()
            + self.version.payload.len()
            + FIELDS_SIZE_MAX
    }
}

/// The response to a [`Request`].
#[derive(Clone, Debug, PartialEq, Encode, BorrowDecode)]
pub enum Response {
    /// The write succeeded at its level.
    Written {
        /// The stamp of the event.
        stamp: WireStamp,
        /// The key already has a newer event, so this one is part of its history only (G4 in
        /// `GUARANTEES.md`).
        superseded: bool,
        /// How many home replicas had acknowledged it.
        acks: u8,
        /// The event may come out of stamp order in its partition's log: the write was repeated, or
        /// its stamp was already old when it arrived.
        late: bool,
    },
    /// The newest event, which may be a delete; `None` if the key has none.
    Value {
        /// The event.
        version: Option<Version>,
    },
    /// A page of versions.
    History {
        /// The versions, in the requested order.
        versions: List<Version>,
        /// Whether there may be more after the last one.
        more: bool,
    },
    /// A page of rows.
    Page {
        /// The rows.
        rows: List<Row>,
        /// Where to continue; `None` after the last page.
        cursor: Option<Cursor>,
    },
    /// The members of the cluster.
    Topology(Topology),
    /// The status of the node.
    Status(Box<NodeStatus>),
    /// The keyspace exists.
    KeyspaceCreated {
        /// How many nodes have stored it so far.
        nodes: u32,
    },
    /// The keyspaces that the node knows.
    Keyspaces {
        /// Sorted by name.
        keyspaces: List<KeyspaceInfo>,
        /// There are no others, unless one was created just now. A node that has just started or
        /// has a new disk may not know them all.
        is_complete: bool,
    },
    /// The request failed.
    Error(WireError),
    /// Retention has dropped versions that the answer needs.
    NotKept {
        /// The oldest stamp that can be read.
        oldest: WireStamp,
    },
    /// The settings were changed.
    KeyspaceAltered {
        /// All settings of the keyspace.
        settings: KeyspaceSettings,
        /// How many nodes have stored them so far.
        nodes: u32,
    },
    /// The keyspace was dropped. Nodes that are down learn of it when they return.
    KeyspaceDropped {
        /// How many nodes know so far.
        nodes: u32,
    },
    /// The condition of the write does not hold. Nothing was written.
    Conflict {
        /// The stamp of the key's newest event, which may be a delete; `None` if there is none.
        newest: Option<WireStamp>,
    },
    /// The answer of a group.
    Group(GroupResponse),
    /// The release of the node.
    Release(ReleaseInfo),
    /// The step of an import is done.
    Import {
        /// The import of the keyspace; `None` if it never had one.
        import: Option<ImportState>,
        /// How many nodes have stored the step.
        nodes: u32,
    },
    /// The answer about the ring.
    Ring(Box<RingResponse>),
    /// How well the node knows the users.
    Users(UsersStatus),
    /// The append has happened. Each further event has the next logical time, offset and revision.
    Appended {
        /// The partition of the keyspace.
        partition: u32,
        /// The stamp of the first event.
        stamp: WireStamp,
        /// Its offset; `None` if the append was repeated after the log had dropped it.
        offset: Option<u64>,
        /// Its revision, in an ordered keyspace.
        revision: Option<u64>,
    },
    /// What clients have asked of the node.
    Load(NodeLoad),
    /// The keyspaces that the nodes store.
    KeyspaceStates {
        /// Those in use first, by name.
        keyspaces: List<KeyspaceState>,
        /// The node knows of no write that is stamped after this, in milliseconds since the Unix epoch.
        time_ms: u64,
    },
    /// The step in the life of a keyspace is done.
    KeyspaceChanged {
        /// The keyspace; `None` if it is gone, or the request named several.
        keyspace: Option<Box<KeyspaceState>>,
        /// How many nodes have stored the step.
        nodes: u32,
    },
    /// The answer about a partition, for a backup or a restore.
    Backup(BackupResponse),
    /// As [`Self::Keyspaces`], with the layout of each, and its time to live in milliseconds.
    KeyspaceLayouts {
        /// Sorted by name.
        keyspaces: List<(KeyspaceInfo, Layout, Option<u64>)>,
        /// As in [`Self::Keyspaces`].
        is_complete: bool,
    },
    /// What the node's disk holds.
    Usage(crate::NodeUsage),
    /// The update has happened.
    Updated {
        /// The stamp of its event.
        stamp: WireStamp,
        /// The new value; `None` if an earlier attempt has made it.
        payload: Option<Blob>,
    },
    /// The update does not apply to the value. This is as final as a conflict.
    Rejected(crate::Rejected),
    /// To [`Request::Index`].
    Index(crate::IndexResponse),
    /// To [`Request::Erase`] and [`Request::Erasures`].
    Erase(crate::EraseResponse),
    /// To [`Request::Process`].
    Process(crate::NodeProcess),
    /// From protocol 4 on, to a write, an append or an update: an earlier request with its id has
    /// happened, and was not the same.
    Repeated {
        /// The answer to that request.
        first: crate::FirstAnswer,
        /// How this request varies from it.
        variation: crate::Variation,
    },
    /// To [`Request::Health`] and [`Request::KeyspaceFacts`].
    Facts(List<crate::Fact>),
    /// To [`Request::RequireLogins`].
    LoginsSet {
        /// How many nodes have stored the change so far.
        nodes: u32,
    },
    /// As [`Self::Keyspaces`], with the layout of each, and its options that are not the defaults.
    KeyspaceDefinitions {
        /// Sorted by name.
        keyspaces: List<(KeyspaceInfo, Layout, List<crate::KeyspaceOption>)>,
        /// As in [`Self::Keyspaces`].
        is_complete: bool,
    },
    /// To [`Request::Queue`].
    Queue(crate::QueueResponse),
    /// To [`Request::Transaction`]: all steps have happened.
    Transacted {
        /// One for each step, in their order.
        steps: List<crate::StepOutcome>,
    },
    /// To [`Request::Transaction`]: no step has happened.
    TransactionRefused {
        /// The step that is to blame, from 0.
        step: u8,
        /// Why.
        reason: crate::StepRefusal,
    },
    /// To [`Request::CountEvents`]: one for each range, in their order.
    EventCounts(List<crate::RangeCount>),
    /// To [`Request::Previous`]: one for each of the first offsets, in their order.
    Previous(List<crate::Replaced>),
    /// From protocol 5 on, in place of `TransactionRefused`, if the step's key has a value that the
    /// user may read.
    TransactionRefusedFor {
        /// The step that is to blame, from 0.
        step: u8,
        /// Why.
        reason: crate::StepRefusal,
        /// The value that the step has found.
        found: Box<Version>,
    },
    /// To [`Request::Contract`].
    Contract(crate::ContractResponse),
    /// To [`StandbyRequest::List`](crate::StandbyRequest::List).
    Standbys(List<crate::StandbyState>),
}

impl Response {
    /// Whether it says that a write did not happen because of the state of a key. A later attempt
    /// may find another state.
    pub fn is_conflict(&self) -> bool {
        matches!(
            self,
            Self::Conflict { .. }
                | Self::Rejected(_)
                | Self::TransactionRefused { .. }
                | Self::TransactionRefusedFor { .. }
        )
    }

    /// The same response, but without the value for which a transaction was refused.
    #[must_use]
    pub fn without_found_value(self) -> Self {
        match self {
            Self::TransactionRefusedFor { step, reason, .. } => {
                Self::TransactionRefused { step, reason }
            }
            other => other,
        }
    }

    /// Size of all attributes and payloads in it, in bytes.
    pub fn payload_size(&self) -> usize {
        let size = |version: &Version| version.attributes.len() + version.payload.len();
        match self {
            Self::Value { version } => version.as_ref().map_or(0, size),
            Self::Updated { payload, .. } => payload.as_ref().map_or(0, |it| it.len()),
            Self::Transacted { steps } => steps.iter().map(crate::StepOutcome::size).sum(),
            Self::TransactionRefusedFor { found, .. } => size(found),
            Self::Previous(values) => values.iter().map(crate::Replaced::size).sum(),
            Self::History { versions, .. } => versions.iter().map(size).sum(),
            Self::Queue(crate::QueueResponse::Jobs { jobs, .. }) => {
                jobs.iter().map(|job| size(&job.event.version)).sum()
            }
            Self::Page { rows, .. }
            | Self::Index(
                crate::IndexResponse::Page { rows, .. }
                | crate::IndexResponse::Scanned { rows, .. },
            )
            | Self::Backup(BackupResponse::Versions { rows, .. }) => {
                rows.iter().map(|row| size(&row.version)).sum()
            }
            _ => 0,
        }
    }
}
