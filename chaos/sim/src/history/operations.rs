//! The requests of clients, and their answers.

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_storage::{Action, RequestId, sibling};
use starling_wire::{
    Condition, Durability, ErrorCode, ErrorKind, Expectation, KeyspaceSettings, Level,
};

use super::{History, KeyspaceFacts};

/// One attempt of a client's request. A retry is an operation of its own, with the same request id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The client, which is one session. Its operations follow one another unless it gave one up.
    pub client: u64,
    /// The request's id.
    pub request: RequestId,
    /// How many earlier attempts of the request may have taken effect.
    pub attempt: u8,
    /// The node that it was sent to.
    pub coordinator: NodeId,
    /// The greatest hybrid time that the client sent as seen, packed; 0 if it sent none.
    pub observed: u64,
    /// The greatest hybrid time that the client allowed for its event, packed; 0 if there was no
    /// limit.
    pub until: u64,
    /// Name of the keyspace.
    pub keyspace: String,
    /// The request.
    pub command: Command,
    /// When the client sent it.
    pub from_us: u64,
    /// When the answer arrived; `None` if it never did, because the client or the node vanished.
    pub to_us: Option<u64>,
    /// The answer; [`Reply::None`] if there is none, which leaves a write's outcome unknown.
    pub reply: Reply,
}

/// A client's request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Put or delete.
    Write {
        /// The key.
        key: Bytes,
        /// Put or delete.
        action: Action,
        /// Unique for each put.
        payload: Bytes,
        /// `None` for the keyspace's default.
        level: Option<Level>,
        /// `None` for the keyspace's default.
        durability: Option<Durability>,
        /// What must hold for it to happen.
        condition: Option<Condition>,
    },
    /// Several events of a key, all or none.
    Append {
        /// The key.
        key: Bytes,
        /// What must hold for it to happen.
        expected: Expectation,
        /// Action and payload of each. Only the last one may be a delete.
        events: Vec<(Action, Bytes)>,
    },
    /// The newest version, or the newest one up to a stamp.
    Get {
        /// The key.
        key: Bytes,
        /// `None` for the newest version.
        at: Option<Stamp>,
        /// `None` for the keyspace's default.
        level: Option<Level>,
    },
    /// One page of a key's versions in stamp order, oldest first.
    Versions {
        /// The key.
        key: Bytes,
        /// First stamp of the page; zero on the first page.
        from: Stamp,
        /// Maximum number of versions.
        limit: u32,
        /// `None` for the keyspace's default.
        level: Option<Level>,
    },
    /// One page of the live keys with a prefix, in the order (partition, key).
    Scan {
        /// Prefix of the keys.
        prefix: Bytes,
        /// End of the previous page; `None` for the first page.
        after: Option<Place>,
        /// Maximum number of rows.
        limit: u32,
        /// `None` for the keyspace's default.
        level: Option<Level>,
    },
    /// Creates the operation's keyspace.
    Create {
        /// Settings of the new keyspace.
        settings: KeyspaceSettings,
    },
    /// Drops the operation's keyspace, whatever its id.
    Drop,
    /// Commits an offset of a consumer group.
    Commit {
        /// Number of the group.
        group: u64,
        /// Unique in the run.
        offset: u64,
    },
    /// Reads the offset of a consumer group.
    Offset {
        /// Number of the group.
        group: u64,
    },
}

/// A position in a scan: at the start of a partition of the keyspace, or after one of its keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// The partition.
    pub partition: u32,
    /// After this key; `None` for the start of the partition.
    pub key: Option<Bytes>,
}

impl Place {
    /// For comparison with borrowed keys.
    pub fn as_tuple(&self) -> (u32, Option<&Bytes>) {
        (self.partition, self.key.as_ref())
    }
}

/// The answer to an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// None, or none before the client gave up.
    None,
    /// The write was accepted.
    Written {
        /// Stamp of the event.
        stamp: Stamp,
        /// A newer event of the key was known.
        superseded: bool,
        /// Home replicas that had the event when the answer was sent.
        acks: u8,
        /// The event may be out of stamp order in its partition's log.
        late: bool,
    },
    /// The append has happened.
    Appended {
        /// Stamp of its first event.
        stamp: Stamp,
        /// Offset of that, unless the log has dropped it.
        offset: Option<u64>,
        /// Revision of that, in a conditional-only keyspace.
        revision: Option<u64>,
    },
    /// The write's condition did not hold; the key's newest stamp.
    Conflict(Option<Stamp>),
    /// Answers a get.
    Value(Option<Seen>),
    /// Answers a read of versions.
    Versions {
        /// In the order of the answer.
        versions: Vec<Seen>,
        /// There may be more.
        more: bool,
    },
    /// Answers a read as of a stamp: retention has dropped the version.
    NotKept,
    /// Answers a scan.
    Rows {
        /// In the order of the answer.
        rows: Vec<(Bytes, Seen)>,
        /// End of the page; `None` if it was the last.
        end: Option<Place>,
    },
    /// The keyspace exists.
    Created {
        /// Nodes that have it on disk.
        nodes: u32,
    },
    /// The keyspace was dropped.
    Dropped {
        /// Nodes that know it.
        nodes: u32,
    },
    /// The offset was committed.
    Committed,
    /// The group's offset, if it has one.
    Offset(Option<u64>),
    /// The request failed.
    Error {
        /// The error code.
        code: ErrorCode,
        /// What the error means for a write.
        kind: ErrorKind,
    },
}

/// A version that a client saw.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seen {
    /// Its stamp.
    pub stamp: Stamp,
    /// The request that wrote it.
    pub request: RequestId,
    /// Put or delete.
    pub action: Action,
    /// Its payload.
    pub payload: Bytes,
}

impl Operation {
    /// Home replicas that had to answer, if the keyspace always had its number of replicas.
    pub fn required(&self, facts: &KeyspaceFacts) -> u8 {
        History::required(self.level(facts), facts.replication)
    }

    /// Its own level, or that of the keyspace.
    pub fn level(&self, facts: &KeyspaceFacts) -> Level {
        match &self.command {
            Command::Write { level, .. } => level.unwrap_or(facts.write_level),
            Command::Get { level, .. }
            | Command::Versions { level, .. }
            | Command::Scan { level, .. } => level.unwrap_or(facts.read_level),
            Command::Append { .. }
            | Command::Create { .. }
            | Command::Drop
            | Command::Commit { .. }
            | Command::Offset { .. } => Level::Quorum,
        }
    }

    /// The key of the request; `None` for scans, and for creating and dropping keyspaces.
    pub fn key(&self) -> Option<&Bytes> {
        match &self.command {
            Command::Write { key, .. }
            | Command::Append { key, .. }
            | Command::Get { key, .. }
            | Command::Versions { key, .. } => Some(key),
            Command::Scan { .. }
            | Command::Create { .. }
            | Command::Drop
            | Command::Commit { .. }
            | Command::Offset { .. } => None,
        }
    }

    /// Request id, action and payload of each event that it is to write.
    pub fn events(&self) -> Vec<(RequestId, Action, &Bytes)> {
        match &self.command {
            Command::Write { action, payload, .. } => vec![(self.request, *action, payload)],
            Command::Append { events, .. } => {
                let events = events.iter().zip(0..);
                events.map(|((action, it), at)| (self.request.of_part(at), *action, it)).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Request id, action and stamp of each event that the answer says was written.
    pub fn written(&self) -> Vec<(RequestId, Action, Stamp)> {
        let (Reply::Written { stamp, .. } | Reply::Appended { stamp, .. }) = self.reply else {
            return Vec::new();
        };
        let events = self.events().into_iter().zip(0..);
        events.map(|((request, action, _), at)| (request, action, sibling(stamp, at))).collect()
    }

    /// What it expects of its key, if that is a version or none.
    pub fn condition(&self) -> Option<Condition> {
        match self.command {
            Command::Write { condition, .. } => condition,
            Command::Append { expected: Expectation::Absent, .. } => Some(Condition::Absent),
            Command::Append { expected: Expectation::Version(it), .. } => {
                Some(Condition::Version(it))
            }
            _ => None,
        }
    }

    /// Whether a cut decides on it.
    pub fn waits_for_cut(&self) -> bool {
        matches!(self.command, Command::Write { condition: Some(_), .. } | Command::Append { .. })
    }

    /// Whether it had an effect, or may still have one.
    pub fn may_have_happened(&self) -> bool {
        match &self.reply {
            Reply::None
            | Reply::Written { .. }
            | Reply::Appended { .. }
            | Reply::Created { .. }
            | Reply::Dropped { .. }
            | Reply::Committed => true,
            Reply::Error { kind, .. } => *kind == ErrorKind::Unknown,
            Reply::Conflict(_)
            | Reply::Value(_)
            | Reply::Versions { .. }
            | Reply::NotKept
            | Reply::Offset(_)
            | Reply::Rows { .. } => false,
        }
    }
}
