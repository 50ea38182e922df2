//! [`History`]: all requests and answers of clients, all incidents, and the final state of every
//! replica.
//!
//! Invariants:
//!
//! - All times (`at_us`, `from_us`, `to_us`) are microseconds of the recorder's clock, the true
//!   time. No node's clock is involved; only [`IncidentKind::Clock`] describes one.
//! - Operations are in the order in which they began, and identified by their index. Payloads of
//!   puts are unique in a history, so a returned payload identifies the write.
//! - Nodes are identified by id. Events and changes are as storage returned them, without
//!   interpretation.
//!
//! It judges nothing. Checkers are pure functions of a history, so the same ones judge simulated
//! and real clusters.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_core::Core;
use starling_core::groups::records::GROUPS;
use starling_event::{Marks, Partitioning};
use starling_ring::{Epoch, Partition, ReplicationFactor, RoutingTable};
use starling_storage::{
    Action, Change, Disk, Error, Event, HistoryRetention, KeyspaceId, LogId, LogSlice, RequestId,
    Storage, View,
};
use starling_wire::{
    ChangesCursor, Condition, Durability, ErrorCode, ErrorKind, KeyspaceSettings, Level,
};

/// One run, from the start of the cluster until it has healed.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// The members of the ring, ascending.
    pub nodes: Vec<NodeId>,
    /// Number of partitions of the ring.
    pub partitions: u32,
    /// The correct wall-clock time when the recorder's clock is 0, in milliseconds since the Unix
    /// epoch.
    pub wall_ms: u64,
    /// Keyspaces by name, including those that clients create during the run.
    pub keyspaces: BTreeMap<String, KeyspaceFacts>,
    /// Names of keyspaces that clients dropped or may have dropped, by their ids in events.
    /// Acknowledged writes to them may be lost.
    pub dropped: BTreeMap<KeyspaceId, String>,
    /// All operations of clients, in the order in which they began.
    pub operations: Vec<Operation>,
    /// All incidents, in order of time.
    pub incidents: Vec<Incident>,
    /// Moments during load and faults at which all home replicas were equal, in order of time.
    pub equal: Vec<Equal>,
    /// Acks of writes that complete home replicas lacked at that moment, where this was checked.
    pub lacking_acks: Vec<LackingAck>,
    /// Agreements that allow tombstones to be dropped, in order of time.
    pub floors: Vec<Floor>,
    /// When a node last ended an attempt that its client had given up without limiting its stamp,
    /// in microseconds. Simulated runs only.
    pub stragglers: BTreeMap<RequestId, u64>,
    /// What consumers of local change logs received, in order of time.
    pub tails: Vec<TailItem>,
    /// Consumers of the logs of keyspaces, and what they received.
    pub consumers: Vec<Consumer>,
    /// Consumer groups, and what their members processed.
    pub groups: Vec<Group>,
    /// Simulated consumers of logs, and every batch that nodes sent them.
    pub subscribers: Vec<Subscriber>,
    /// What the members of the simulated group were assigned, in order of time.
    pub tenures: Vec<Tenure>,
    /// Whether the only faults were full queues, and links delivered every message within moments.
    pub only_queues: bool,
    /// Sizes of queues, sampled during the run.
    pub samples: Vec<Sample>,
    /// When faults had stopped and healing began; clients had stopped before.
    pub healing_from_us: u64,
    /// When all replicas were equal; `None` if they were not within the allowed time.
    pub healed_at_us: Option<u64>,
    /// When the run ended.
    pub ended_us: u64,
    /// The final state of each replica. Nodes that could not be started are missing.
    pub replicas: BTreeMap<NodeId, Replica>,
}

/// A keyspace of the run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyspaceFacts {
    /// Its id in events.
    pub id: KeyspaceId,
    /// Number of replicas.
    pub replication: u8,
    /// Default level of writes.
    pub write_level: Level,
    /// Default level of reads.
    pub read_level: Level,
    /// Default durability of writes.
    pub durability: Durability,
    /// Its history retention.
    pub retention: HistoryRetention,
    /// How it is partitioned.
    pub partitioning: Partitioning,
    /// Home replicas of each partition of the ring, by partition number.
    pub homes: Vec<Vec<NodeId>>,
    /// Others write to it than the clients whose operations are recorded.
    pub has_other_writers: bool,
}

impl KeyspaceFacts {
    /// Resolves `settings` on this ring.
    ///
    /// # Panics
    /// If a keyspace cannot have that many replicas.
    pub fn new(epoch: &Epoch, settings: &KeyspaceSettings, id: KeyspaceId) -> Self {
        let factor = ReplicationFactor::new(settings.replication).expect("1 to 5");
        let table = RoutingTable::new(epoch, factor);
        let partitions = 0..epoch.partitions().count();
        Self {
            id,
            replication: settings.replication,
            write_level: settings.write_level,
            read_level: settings.read_level,
            durability: settings.durability,
            retention: HistoryRetention {
                versions_max: settings.history_versions_max,
                age_ms_max: settings.history_age_ms_max,
            },
            partitioning: Partitioning::new(
                &settings.name,
                settings.partitions,
                epoch.partitions().count(),
            ),
            homes: partitions.map(|it| table.preference_list(Partition(it)).to_vec()).collect(),
            has_other_writers: settings.name.0 == GROUPS,
        }
    }

    /// Whether retention keeps every event; only tombstones, and what they hide, may be dropped.
    pub fn keeps_all(&self) -> bool {
        self.retention == HistoryRetention::default()
    }
}

/// A moment at which all home replicas held the same events up to a stamp. All of them have the
/// writes acked before with stamps up to that one, so earlier losses do not add to later ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Equal {
    /// When it was.
    pub at_us: u64,
    /// Events up to this stamp were compared.
    pub up_to: Stamp,
}

/// An acked write that some complete home replicas lacked, together with any newer event of its
/// key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LackingAck {
    /// Index of the operation.
    pub operation: usize,
    /// The home replicas that lacked it.
    pub lacking: Vec<NodeId>,
}

/// The nodes agree that every home replica of a partition has every event below a stamp (G10).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Floor {
    /// When the first node acts on it.
    pub at_us: u64,
    /// The partition.
    pub partition: u32,
    /// Tombstones below this may be dropped, with what they hide.
    pub below: Stamp,
    /// Complete home replicas that lacked one of these events at that moment.
    pub lacking: Vec<NodeId>,
}

/// One attempt of a client's request. A retry is an operation of its own, with the same request id
/// and an `attempt` above 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The client, which is one session. Its operations follow one another unless it gave one up.
    pub client: u64,
    /// The request's id.
    pub request: RequestId,
    /// Number of the attempt, from 0.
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
    pub ask: Ask,
    /// When the client sent it.
    pub from_us: u64,
    /// When the answer arrived; `None` if it never did, because the client or the node vanished.
    pub to_us: Option<u64>,
    /// The answer; [`Reply::None`] if there is none, which leaves a write's outcome unknown.
    pub reply: Reply,
}

/// A client's request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ask {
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

/// Something that happened to a node at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incident {
    /// When it happened.
    pub at_us: u64,
    /// The node.
    pub node: NodeId,
    /// What happened.
    pub what: IncidentKind,
}

/// Kinds of [`Incident`]: those that guarantees depend on. Partitions and slowness change no
/// guarantee and are only in the trace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IncidentKind {
    /// The node restarted and takes requests.
    Started,
    /// The node serves the ring with this digest. Recorded with every [`Self::Started`].
    Serves {
        /// Digest of the ring's epoch, including the members.
        ring: u64,
    },
    /// The node crashed. Everything that it had synced survives.
    Crashed {
        /// The power failed, so unsynced data may be lost. Otherwise only the process died.
        power: bool,
    },
    /// The node was shut down cleanly: everything that it had accepted is on disk.
    Stopped,
    /// The difference between the node's wall clock and the true time. Between two of these it
    /// changes linearly; a jump is two of them at the same time. Before the first one the clock is
    /// right.
    Clock {
        /// Milliseconds ahead; negative if behind.
        skew_ms: i64,
    },
    /// A sync failed: the node must not acknowledge writes until it restarts.
    SyncFailed,
    /// Bits on the disk were flipped or a file was lost. The node may refuse to serve, but must not
    /// serve wrong data.
    Damaged {
        /// The damaged file.
        file: String,
        /// It was the end of the write-ahead log: a damaged end looks like a torn one that was
        /// never acknowledged.
        end: bool,
    },
    /// Storage refused to open because of damage, or an operator gave up the disk: its data is
    /// lost. Counts as the permanent loss of the node, which starts again with an empty disk or an
    /// older copy.
    Wiped,
    /// Storage refused to open although nothing damaged it: always a bug.
    Unopenable {
        /// The error.
        error: String,
    },
    /// The node panicked: always a bug.
    Panicked {
        /// The panic message.
        message: String,
    },
}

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

/// Sizes of a node's queues at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sample {
    /// When they were sampled.
    pub at_us: u64,
    /// The node.
    pub node: NodeId,
    /// Clients' unanswered requests, as counted by the core.
    pub in_flight: usize,
    /// Flights, including repair and requests of peers.
    pub flights: usize,
    /// Requests that wait for storage.
    pub storage_waiting: usize,
}

/// The final state of a replica.
#[derive(Clone, Debug, Default)]
pub struct Replica {
    /// All events in its tables, in internal order: partition, keyspace, key, newest first.
    pub events: Vec<Event>,
    /// All changes that its change log still has.
    pub changes: Vec<Change>,
    /// First sequence number in the change log, and one past the last.
    pub change_range: (u64, u64),
    /// What it serves of the agreed logs of partitions.
    pub logs: BTreeMap<LogId, LogSlice>,
    /// Why some events or changes could not be read; the others are here.
    pub unreadable: Option<String>,
    /// Names of the keyspaces that the node knows.
    pub keyspaces: BTreeSet<String>,
    /// Number of hints that it still holds, by destination.
    pub hints: BTreeMap<NodeId, u64>,
}

/// What a node serves of a log, in as many pages as it takes.
fn whole_log<D: Disk>(view: &View<D>, log: LogId) -> Result<LogSlice, Error> {
    let mut whole = view.log(log, 0, usize::MAX, usize::MAX)?;
    while let Some(last) = whole.events.last()
        && last.offset + 1 < whole.end.next
    {
        let page = view.log(log, last.offset + 1, usize::MAX, usize::MAX)?;
        if page.events.is_empty() {
            break;
        }
        whole.events.extend(page.events);
    }
    Ok(whole)
}

impl Replica {
    /// Reads everything from a node's storage, except for the names of the keyspaces.
    pub fn of<D: Disk>(storage: &Storage<D>, partitions: u32) -> Self {
        let view = storage.view();
        let mut replica = Self { change_range: view.change_range(), ..Self::default() };
        for partition in 0..partitions {
            match view.partition_events(partition, None, usize::MAX, usize::MAX) {
                Ok(page) => replica.events.extend(page.events),
                Err(error) => replica.unreadable = Some(error.to_string()),
            }
        }
        match view.changes(replica.change_range.0, usize::MAX, usize::MAX) {
            Ok(changes) => replica.changes = changes,
            Err(error) => replica.unreadable = Some(error.to_string()),
        }
        let events = replica.changes.iter().map(|change| &change.event).chain(&replica.events);
        let logs: BTreeSet<LogId> = events.map(Event::log).collect();
        for log in logs {
            match whole_log(&view, log) {
                Ok(slice) => _ = replica.logs.insert(log, slice),
                Err(error) => replica.unreadable = Some(error.to_string()),
            }
        }
        let hints = storage.hint_targets().into_iter();
        replica.hints = hints.map(|(target, count, _)| (target, count)).collect();
        replica
    }

    /// Reads everything from a running node.
    pub fn of_node<D: Disk>(core: &Core, storage: &Storage<D>, partitions: u32) -> Self {
        let known = core.keyspaces().iter().map(|it| it.settings.name.0.clone());
        Self { keyspaces: known.collect(), ..Self::of(storage, partitions) }
    }
}

impl History {
    /// Home replicas of a partition of a keyspace; empty if the keyspace is unknown.
    pub fn homes(&self, keyspace: &str, partition: u32) -> &[NodeId] {
        let homes = self.keyspaces.get(keyspace).and_then(|facts| {
            let index = usize::try_from(partition).ok()?;
            facts.homes.get(index)
        });
        homes.map_or(&[], Vec::as_slice)
    }

    /// The partition of the ring that a key belongs to; `None` if the keyspace is unknown.
    pub fn ring_partition(&self, keyspace: &str, key: &[u8]) -> Option<u32> {
        Some(self.keyspaces.get(keyspace)?.partitioning.ring_partition_of(key))
    }

    /// Number of home replicas that a level requires with `replication` replicas; 0 for
    /// [`Level::Any`].
    pub fn required(level: Level, replication: u8) -> u8 {
        match level {
            Level::One => 1,
            Level::Two => 2,
            Level::Quorum => replication / 2 + 1,
            Level::All => replication,
            Level::Count(count) => count,
            Level::Any => 0,
        }
    }

    /// Incidents of a node, in order of time.
    pub fn incidents_of(&self, node: NodeId) -> impl Iterator<Item = &Incident> {
        self.incidents.iter().filter(move |incident| incident.node == node)
    }
}

impl Operation {
    /// Home replicas that had to answer.
    pub fn required(&self, facts: &KeyspaceFacts) -> u8 {
        let level = match &self.ask {
            Ask::Write { level, .. } => level.unwrap_or(facts.write_level),
            Ask::Get { level, .. } | Ask::Versions { level, .. } | Ask::Scan { level, .. } => {
                level.unwrap_or(facts.read_level)
            }
            Ask::Create { .. } | Ask::Drop | Ask::Commit { .. } | Ask::Offset { .. } => {
                Level::Quorum
            }
        };
        History::required(level, facts.replication)
    }

    /// The key of the request; `None` for scans, and for creating and dropping keyspaces.
    pub fn key(&self) -> Option<&Bytes> {
        match &self.ask {
            Ask::Write { key, .. } | Ask::Get { key, .. } | Ask::Versions { key, .. } => Some(key),
            Ask::Scan { .. }
            | Ask::Create { .. }
            | Ask::Drop
            | Ask::Commit { .. }
            | Ask::Offset { .. } => None,
        }
    }

    /// Whether it had an effect, or may still have one.
    pub fn may_have_happened(&self) -> bool {
        match &self.reply {
            Reply::None
            | Reply::Written { .. }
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
