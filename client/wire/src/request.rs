//! Requests of clients, with their consistency [`Level`] and [`Durability`].

use std::fmt;
use std::str::FromStr;

#[cfg(doc)]
use crate::Response;
use crate::codec::{Blob, List, Text, WireAttributes, WireStamp};
use crate::layout::Layout;
use crate::{
    Action, Attributes, BackupRequest, GroupRequest, ImportRequest, KeyEvents, KeyspaceStep,
    RequestId, RingRequest, Row, Ttl,
};
use bincode::{BorrowDecode, Encode};
use starling_event::Partitioning;

/// Precedes every request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Header {
    /// The id of the request, chosen by the client.
    pub request: RequestId,
    /// How many earlier attempts of the request may have taken effect. If there are any, the
    /// coordinator looks for their event before it makes a new one (G2 in `GUARANTEES.md`).
    pub attempt: u8,
    /// How long the client will wait, in milliseconds. The node has a limit of its own.
    pub timeout_ms: u32,
    /// The ring epoch that the client routes by; 0 if it has none yet.
    pub epoch: u64,
    /// The greatest hybrid time (packed) that the client has seen. The event of a write is ordered
    /// after it (G5 in `GUARANTEES.md`).
    pub observed: u64,
    /// The greatest hybrid time (packed) that the event of a write may be stamped with; 0: any. The
    /// client asks another node after that, and its event must be the later one.
    pub until: u64,
}

/// The consistency level of a request: how many distinct home replicas must answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum Level {
    /// One replica.
    One,
    /// Two replicas.
    Two,
    /// More than half of the replicas.
    Quorum,
    /// All replicas.
    All,
    /// This many replicas: at least 1, and at most the number that the keyspace has.
    Count(u8),
    /// For writes only: one replica, or a hint that the coordinating node stores for later
    /// delivery. Succeeds even while all home replicas are down.
    Any,
}

/// When a replica acknowledges a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum Durability {
    /// Once the write is on disk (`fdatasync`).
    Sync,
    /// Once the write is in the file of the write-ahead log. It reaches the disk within the node's
    /// sync interval, 100 ms by default.
    Interval,
}

/// The text is not a name. Says which ones there are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected {0}")]
pub struct ParseNameError(&'static str);

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::One => "one",
            Self::Two => "two",
            Self::Quorum => "quorum",
            Self::All => "all",
            Self::Any => "any",
            Self::Count(count) => return count.fmt(f),
        })
    }
}

impl FromStr for Level {
    type Err = ParseNameError;

    fn from_str(text: &str) -> Result<Self, ParseNameError> {
        Ok(match text.to_ascii_lowercase().as_str() {
            "one" => Self::One,
            "two" => Self::Two,
            "quorum" => Self::Quorum,
            "all" => Self::All,
            "any" => Self::Any,
            number => match number.parse() {
                Ok(count @ 1..) => Self::Count(count),
                _ => {
                    return Err(ParseNameError("one, two, quorum, all, any, or a number from 1"));
                }
            },
        })
    }
}

impl fmt::Display for Durability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Sync => "sync",
            Self::Interval => "interval",
        })
    }
}

impl FromStr for Durability {
    type Err = ParseNameError;

    fn from_str(text: &str) -> Result<Self, ParseNameError> {
        match text.to_ascii_lowercase().as_str() {
            "sync" => Ok(Self::Sync),
            "interval" => Ok(Self::Interval),
            _ => Err(ParseNameError("sync or interval")),
        }
    }
}

/// How long a keyspace keeps the logs of its partitions, which consumers read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
pub enum LogRetention {
    /// The nodes' settings decide. By default they keep a week, and except for topics at most 4 GiB
    /// of the keyspace's events at each node. If [`KeyspaceSettings::log_bytes`] is set, only that
    /// size applies.
    #[default]
    Node,
    /// Keep each event for this many milliseconds after its stamp, and then delete it within a
    /// minute. An age below the default is enforced only if it was set in data format 4 or later.
    AgeMs(u64),
    /// Keep events regardless of their age.
    Forever,
}

/// The settings of a keyspace.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct KeyspaceSettings {
    /// The name of the keyspace.
    pub name: Text,
    /// N, the number of home replicas of each key: 1 to 16. When creating a keyspace, 0 means 3, or
    /// all nodes of a smaller cluster.
    pub replication: u8,
    /// The number of partitions: a power of two, and at most the number of
    /// ring partitions. When creating a keyspace, 0 means 16, or the number of ring partitions if
    /// that is smaller.
    pub partitions: u32,
    /// Default level of writes.
    pub write_level: Level,
    /// Default level of reads.
    pub read_level: Level,
    /// Default durability of writes.
    pub durability: Durability,
    /// How many versions of a key to keep; `None`: all. The newest is always kept.
    pub history_versions_max: Option<u32>,
    /// How long to keep a version after a newer one replaced it, in milliseconds; `None`: forever.
    pub history_age_ms_max: Option<u64>,
    /// Whether writes without a [`Condition`] are refused, so that every key is linearizable.
    /// Cannot change.
    pub conditional_only: bool,
    /// How long to keep the logs of the keyspace's partitions.
    pub log_retention: LogRetention,
    /// How many bytes of each partition's log to keep, unless an age in `log_retention` drops
    /// events sooner. A size below the default is enforced only if it was set in data format 4 or
    /// later.
    pub log_bytes: Option<u64>,
}

impl KeyspaceSettings {
    /// The partition of a key.
    ///
    /// # Panics
    /// If the number of partitions is not a power of two. That never applies to the settings of an
    /// existing keyspace.
    pub fn partition_of(&self, key: &[u8]) -> u32 {
        Partitioning::new("", self.partitions, self.partitions).partition_of(key)
    }
}

impl Default for KeyspaceSettings {
    fn default() -> Self {
        Self {
            name: Text::default(),
            replication: 0,
            partitions: 0,
            write_level: Level::Quorum,
            read_level: Level::Quorum,
            durability: Durability::Sync,
            history_versions_max: None,
            history_age_ms_max: None,
            conditional_only: false,
            log_retention: LogRetention::Node,
            log_bytes: None,
        }
    }
}

/// A new value for one of the [`KeyspaceSettings`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum KeyspaceSetting {
    /// The number of replicas. A new number starts a change of the ring, and takes effect when that
    /// change is complete.
    Replication(u8),
    /// Default level of writes.
    WriteLevel(Level),
    /// Default level of reads.
    ReadLevel(Level),
    /// Default durability of writes.
    Durability(Durability),
    /// How many versions of a key to keep. Older versions are deleted permanently.
    HistoryVersionsMax(Option<u32>),
    /// How long to keep replaced versions, in milliseconds. Older ones are deleted permanently.
    HistoryAgeMsMax(Option<u64>),
    /// How long to keep the logs of the partitions. A longer retention does not bring back events
    /// that were already dropped.
    LogRetention(LogRetention),
    /// How many bytes to keep of each partition's log.
    LogBytes(Option<u64>),
}

/// An existing keyspace.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct KeyspaceInfo {
    /// The id of the keyspace. A keyspace that is dropped and created again gets a new id.
    pub id: u64,
    /// The settings of the keyspace.
    pub settings: KeyspaceSettings,
    /// The ring partition that holds the keyspace's first partition. Its other partitions follow at
    /// equal distances around the ring.
    pub ring_partition: u32,
}

/// Where a scan continues.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Cursor {
    /// The partition.
    pub partition: u32,
    /// The last key that was read, or `None` at the beginning of the partition.
    pub after: Option<Blob>,
}

/// What must hold for a write to happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum Condition {
    /// The key has no value.
    Absent,
    /// The key's newest event has this stamp.
    Version(WireStamp),
}

/// A request of a client.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum Request {
    /// Write an event.
    Write {
        /// The name of the keyspace.
        keyspace: Text,
        /// 1 to [`crate::KEY_SIZE_MAX`] bytes.
        key: Blob,
        /// Put or delete.
        action: Action,
        /// Headers and a time of the producer.
        attributes: WireAttributes,
        /// May be empty.
        payload: Blob,
        /// `None`: the default of the keyspace.
        level: Option<Level>,
        /// `None`: the default of the keyspace.
        durability: Option<Durability>,
        /// The write happens only if this holds. It is then on the disks of a majority of the home
        /// replicas, whatever `level` and `durability` are.
        condition: Option<Condition>,
    },
    /// Read the newest event of a key.
    Get {
        /// The name of the keyspace.
        keyspace: Text,
        /// The key.
        key: Blob,
        /// Read the event that was the newest at this stamp.
        at: Option<WireStamp>,
        /// `None`: the default of the keyspace.
        level: Option<Level>,
    },
    /// Read the events of a key in stamp order.
    History {
        /// The name of the keyspace.
        keyspace: Text,
        /// The key.
        key: Blob,
        /// The first stamp. If retention has dropped later versions, the response is
        /// [`Response::NotKept`]. Zero: the oldest version that is kept.
        from: WireStamp,
        /// The last stamp, inclusive.
        to: WireStamp,
        /// Newest first.
        descending: bool,
        /// Versions per page: 1 to [`crate::PAGE_ROWS_MAX`]. A page goes on to the end of an append.
        limit: u32,
        /// `None`: the default of the keyspace.
        level: Option<Level>,
    },
    /// Read a page of keys, ordered by partition, then key. Those of a topic are ordered by key.
    Scan {
        /// The name of the keyspace.
        keyspace: Text,
        /// Only keys with this prefix; empty: all.
        prefix: Blob,
        /// Where to continue; `None`: the beginning.
        cursor: Option<Cursor>,
        /// Rows per page: 1 to [`crate::PAGE_ROWS_MAX`].
        limit: u32,
        /// Whether to include deleted keys.
        deletes: bool,
        /// `None`: the default of the keyspace.
        level: Option<Level>,
    },
    /// Show the members of the cluster.
    Topology {
        /// Whether to include the placement tables. They change only with the epoch's digest.
        tables: bool,
    },
    /// Show the status of this node.
    Status,
    /// Create a keyspace. Succeeds if it already exists with the same settings.
    KeyspaceCreate {
        /// Its settings.
        settings: KeyspaceSettings,
    },
    /// List all keyspaces.
    KeyspaceList,
    /// Change settings of a keyspace.
    KeyspaceAlter {
        /// Its name.
        name: Text,
        /// The new values.
        settings: List<KeyspaceSetting>,
    },
    /// Drop a keyspace with all its keys and their history. From data format 3 on, it can be brought
    /// back for a day.
    KeyspaceDrop {
        /// Its name.
        name: Text,
        /// Drop it only if it has this [`KeyspaceInfo::id`]. Succeeds if there is no such keyspace
        /// any more. `None`: whatever its id.
        id: Option<u64>,
    },
    /// Take part in a consumer group, or see or change it.
    Group {
        /// The group: 1 to [`crate::GROUP_SIZE_MAX`] bytes.
        group: Text,
        /// The request.
        request: GroupRequest,
    },
    /// Show the release of this node.
    Release,
    /// Fill a keyspace with events that keep their stamps.
    Import {
        /// The name of the keyspace.
        keyspace: Text,
        /// Its [`KeyspaceInfo::id`].
        id: u64,
        /// The step.
        request: ImportRequest,
    },
    /// Show or change the ring.
    Ring(RingRequest),
    /// Show how well this node knows the users.
    Users,
    /// Write several events, all or none. They are then on the disks of a majority of the home
    /// replicas, and have consecutive offsets.
    Append {
        /// The name of the keyspace.
        keyspace: Text,
        /// The keys and their events. Several keys must differ, and share a partition key.
        keys: List<KeyEvents>,
    },
    /// Show what clients have asked of this node lately.
    Load,
    /// List all keyspaces that the nodes store, also those that are dropped or being restored.
    KeyspaceStates,
    /// Bring back, purge or protect a keyspace, or change its layout.
    KeyspaceStep {
        /// Its name.
        name: Text,
        /// Its [`KeyspaceInfo::id`].
        id: u64,
        /// What to do.
        step: KeyspaceStep,
    },
    /// Read a keyspace for a backup, or fill it from one.
    Backup {
        /// The name of the keyspace.
        keyspace: Text,
        /// Its [`KeyspaceInfo::id`].
        id: u64,
        /// The step.
        request: BackupRequest,
    },
    /// Note that a backup is complete, for the metrics.
    BackupTaken {
        /// The ids of its keyspaces.
        keyspaces: List<u64>,
        /// It has their events up to this time, in milliseconds since the Unix epoch.
        until_ms: u64,
    },
    /// As [`Self::KeyspaceCreate`], with a layout.
    KeyspaceCreateWith {
        /// Its settings. A topic has its number of partitions in the layout.
        settings: KeyspaceSettings,
        /// Its layout.
        layout: Layout,
    },
    /// List all keyspaces with their layouts.
    KeyspaceLayouts,
    /// Read a page of keys in their order. The cursor of the page has the last key that it covers,
    /// which may come after the last row. The next page has the keys beyond that one.
    Range {
        /// The name of the keyspace.
        keyspace: Text,
        /// Only keys with this prefix; empty: all.
        prefix: Blob,
        /// Only this key and greater ones; empty: all. It may be one byte longer than a key.
        from: Blob,
        /// Only keys that are less than this one, which may be as long.
        before: Option<Blob>,
        /// Greatest key first.
        descending: bool,
        /// Rows per page: 1 to [`crate::PAGE_ROWS_MAX`].
        limit: u32,
        /// Whether to include deleted keys.
        deletes: bool,
        /// `None`: the default of the keyspace.
        level: Option<Level>,
    },
    /// As [`Self::KeyspaceCreateWith`], with a time to live for values that name none.
    KeyspaceCreateExpiring {
        /// Its settings.
        settings: KeyspaceSettings,
        /// Its layout.
        layout: Layout,
        /// The time to live, in milliseconds.
        ttl_ms: u64,
    },
    /// What this node's disk holds.
    Usage,
    /// Changes a JSON value. Answered with [`Response::Updated`], [`Response::Rejected`] or [`Response::Conflict`].
    Update {
        /// The name of the keyspace.
        keyspace: Text,
        /// The key.
        key: Blob,
        /// What changes.
        update: crate::UpdateRequest,
    },
    /// About secondary indexes.
    Index {
        /// The name of their keyspace.
        keyspace: Text,
        /// What is wanted.
        request: crate::IndexRequest,
    },
    /// Erases values.
    Erase {
        /// The name of their keyspace.
        keyspace: Text,
        /// Which.
        request: crate::EraseRequest,
    },
    /// About all erasures.
    Erasures(crate::ErasuresRequest),
    /// The node's HTTP address and memory.
    Process,
    /// As [`Self::Append`], for a client that derives the id of an append from its first key.
    AppendWithAliases {
        /// The name of the keyspace.
        keyspace: Text,
        /// The keys and their events.
        keys: List<KeyEvents>,
        /// The ids that the append has if another key comes first: at most
        /// [`crate::APPEND_EVENTS_MAX`]. If one of them has written these keys, this is a
        /// retry.
        aliases: List<RequestId>,
    },
    /// What this node knows of its health without asking its disk. Answered with
    /// [`Response::Facts`].
    Health,
    /// What this node's disk says about a keyspace, beyond [`Self::Usage`]. Answered with
    /// [`Response::Facts`].
    KeyspaceFacts {
        /// The name of the keyspace.
        keyspace: Text,
    },
    /// Set or lift the requirement that every node asks its clients to log in.
    RequireLogins(bool),
    /// As [`Self::KeyspaceCreateWith`], with options.
    KeyspaceDefine {
        /// Its settings.
        settings: KeyspaceSettings,
        /// Its layout.
        layout: Layout,
        /// Its options. Those that are not named have their defaults.
        options: List<crate::KeyspaceOption>,
    },
    /// List all keyspaces with their layouts and options.
    KeyspaceDefinitions,
    /// Work on the jobs of a queue, or see or change it.
    Queue {
        /// The name of its keyspace.
        keyspace: Text,
        /// Its name.
        queue: Text,
        /// The request.
        request: crate::QueueRequest,
    },
    /// Carry out all these steps or none. Answered with [`Response::Transacted`] or
    /// [`Response::TransactionRefused`].
    Transaction {
        /// 1 to [`crate::TRANSACTION_STEPS_MAX`].
        steps: List<crate::TransactionStep>,
    },
    /// A [`Self::Transaction`] whose events name another id than that of the request.
    LabeledTransaction {
        /// 1 to [`crate::TRANSACTION_STEPS_MAX`].
        steps: List<crate::TransactionStep>,
        /// The id for the header `starling.transaction`.
        label: RequestId,
    },
    /// A page of the values that keys had at a past time. Answered with [`Response::Page`] or
    /// [`Response::NotKept`].
    ScanAt {
        /// The name of the keyspace.
        keyspace: Text,
        /// Which keys the page has.
        scan: crate::PastScan,
    },
    /// Count the events in ranges of logs of which the node is a home replica. Answered with
    /// [`Response::EventCounts`].
    CountEvents {
        /// The keyspace.
        keyspace: Text,
        /// Its id: offsets mean nothing in another keyspace of the same name.
        id: u64,
        /// At most [`crate::COUNTED_RANGES_MAX`].
        ranges: List<crate::LogRange>,
    },
    /// Asks for the values that events of a log have replaced. Answer: [`Response::Previous`].
    Previous {
        /// The name of the keyspace.
        keyspace: Text,
        /// The events.
        request: crate::PreviousRequest,
    },
    /// Reads or changes a keyspace's schema and owner. Answered with [`Response::Contract`].
    Contract {
        /// The name of the keyspace.
        keyspace: Text,
        /// What to do.
        request: crate::ContractRequest,
    },
    /// Lists or changes standbys. A change is answered with [`Response::KeyspaceChanged`].
    Standby(crate::StandbyRequest),
}

impl Request {
    /// Size of its attributes and payload, in bytes.
    pub fn payload_size(&self) -> usize {
        match self {
            Self::Write { attributes, payload, .. } => attributes.len() + payload.len(),
            Self::Append { keys, .. } | Self::AppendWithAliases { keys, .. } => {
                keys.iter().map(KeyEvents::size).sum()
            }
            Self::Update { update, .. } => update.size(),
            Self::Transaction { steps } | Self::LabeledTransaction { steps, .. } => {
                steps.iter().map(crate::TransactionStep::size).sum()
            }
            Self::Import { request: ImportRequest::Events { events, .. }, .. } => {
                events.iter().map(Row::size).sum()
            }
            Self::Backup { request, .. } => request.size(),
            _ => 0,
        }
    }

    /// Whether it writes a value that is due later.
    fn is_due_later(&self) -> bool {
        let is_due = |attributes: &[u8]| crate::DueTime::of(attributes) != Ok(None);
        let has_due = |events: &[crate::NewEvent]| events.iter().any(|it| is_due(&it.attributes));
        match self {
            Self::Write { attributes, .. } => is_due(attributes),
            Self::Update { update, .. } => is_due(&update.attributes),
            Self::Append { keys, .. } | Self::AppendWithAliases { keys, .. } => {
                keys.iter().any(|key| has_due(&key.events))
            }
            Self::Transaction { steps } => steps.iter().any(|step| match &step.operation {
                crate::StepOperation::Write(events) => has_due(events),
                crate::StepOperation::Update(update) => is_due(&update.attributes),
                crate::StepOperation::Check | crate::StepOperation::Read => false,
            }),
            _ => false,
        }
    }

    /// The first version of the protocol that has it.
    pub fn protocol(&self) -> u16 {
        match self {
            // An earlier node would take the due time for any header, and hand out the job at once.
            _ if self.is_due_later() => 5,
            // An earlier node would take it for any header, and keep the value.
            Self::Write { action: Action::Put, attributes, .. }
                if matches!(Attributes::ttl(attributes), Ok(Some(Ttl::Ms(_)))) =>
            {
                2
            }
            Self::Index { request, .. } => request.protocol(),
            Self::Previous { .. }
            | Self::Contract { .. }
            | Self::LabeledTransaction { .. }
            | Self::ScanAt { .. }
            | Self::CountEvents { .. } => 5,
            Self::Queue { request, .. } => request.protocol(),
            Self::AppendWithAliases { .. }
            | Self::Health
            | Self::KeyspaceFacts { .. }
            | Self::RequireLogins(_)
            | Self::KeyspaceDefine { .. }
            | Self::KeyspaceDefinitions
            | Self::Transaction { .. }
            | Self::Ring(
                RingRequest::History | RingRequest::Change { edit: crate::RingEdit::Rebalance, .. },
            )
            | Self::KeyspaceStep { step: KeyspaceStep::Set(_), .. }
            | Self::Group {
                request: GroupRequest::Introduce { .. } | GroupRequest::Start { .. },
                ..
            }
            | Self::Erase { request: crate::EraseRequest::Inherit { .. }, .. }
            | Self::Erase { request: crate::EraseRequest::CountedKeys(_), .. } => 4,
            Self::Write { .. }
            | Self::Get { .. }
            | Self::History { .. }
            | Self::Scan { .. }
            | Self::Topology { .. }
            | Self::Status
            | Self::KeyspaceCreate { .. }
            | Self::KeyspaceList
            | Self::KeyspaceAlter { .. }
            | Self::KeyspaceDrop { .. }
            | Self::Group { .. } => 1,
            Self::Append { keys, .. } if keys.iter().any(|it| it.events.is_empty()) => 3,
            Self::Usage
            | Self::Process
            | Self::Update { .. }
            | Self::Erase { .. }
            | Self::Erasures(_)
            | Self::KeyspaceStep { step: KeyspaceStep::CompactWithin(_), .. }
            | Self::Backup { request: BackupRequest::Describe, .. } => 3,
            Self::Release
            | Self::Import { .. }
            | Self::Ring(_)
            | Self::Users
            | Self::KeyspaceStates
            | Self::KeyspaceStep { .. }
            | Self::Backup { .. }
            | Self::BackupTaken { .. }
            | Self::Standby(_)
            | Self::KeyspaceCreateWith { .. }
            | Self::KeyspaceCreateExpiring { .. }
            | Self::KeyspaceLayouts
            | Self::Range { .. }
            | Self::Append { .. }
            | Self::Load => 2,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_and_durabilities_are_read_as_they_are_written() {
        for text in ["one", "two", "quorum", "all", "any", "3"] {
            assert_eq!(text.parse::<Level>().unwrap().to_string(), text);
        }
        assert_eq!("QUORUM".parse(), Ok(Level::Quorum));
        for text in ["", "0", "256", "-1", "most"] {
            assert!(text.parse::<Level>().unwrap_err().to_string().contains("quorum"), "{text}");
        }
        for text in ["sync", "interval"] {
            assert_eq!(text.parse::<Durability>().unwrap().to_string(), text);
        }
        assert!("fsync".parse::<Durability>().is_err());
    }
}
