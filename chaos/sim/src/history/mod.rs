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

mod consumers;
mod erasing;
mod expiring;
mod incidents;
mod indexes;
mod keyspace;
mod ledger;
mod lists;
mod operations;
mod progress;
mod protocol;
mod queues;
mod replica;
mod retention;
mod ring;
mod seals;
mod sinks;
mod topics;

use std::collections::{BTreeMap, BTreeSet};

use starling_clock::{NodeId, Stamp};
use starling_storage::{KeyspaceId, RequestId};
use starling_wire::{KeyspaceSettings, Level};

pub use consumers::{
    Consumed, Consumer, Delivery, Group, Subscriber, TailItem, Tailed, Tenure, Withheld,
};
pub use erasing::{Erasing, KeyRequest, Look};
pub use expiring::{Expiring, Received, TimedRead, TimedWrite};
pub use incidents::{Incident, IncidentKind};
pub use indexes::{IndexedWrite, Indexing, RecordedQuery, WriteOutcome};
pub use keyspace::{KeyspaceFacts, LogPromise};
pub use ledger::{Ledger, Posting, Statement, Transfer};
pub use lists::{ListGet, ListRefusal, ListStep, ListTransaction, ListValue, Lists};
pub use operations::{Command, Operation, Place, Reply, Seen};
pub use progress::Wait;
pub use protocol::{Drain, OutdatedAnswer, ProposedSwitch, ProtocolFacts};
pub use queues::{
    Handout, JobHistory, JobPlace, QueueEnding, QueueHistory, QueuedWrite, Queuing, SentVerdict,
};
pub use replica::Replica;
pub use retention::{Inspected, Inspection};
pub use ring::{Install, RingFacts, Sides};
pub use seals::Sealed;
pub use sinks::Sink;
pub use topics::{
    Attempt, Deletion, Ending, KeyRead, LogEntry, Outcome, SentRecord, Stretch, TopicHistory,
    TopicWrite, WriteKind,
};

/// One run, from the start of the cluster until it has healed.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// All nodes that ever ran, ascending.
    pub nodes: Vec<NodeId>,
    /// The epochs of the ring, by number. It may be empty if the ring never changed.
    pub rings: BTreeMap<u64, RingFacts>,
    /// When each node installed an agreed epoch, in order of time. Simulated runs only.
    pub installs: Vec<Install>,
    /// The epoch in which a node answered an operation, once the ring has changed. Other answers
    /// count for the epoch of their time.
    pub answered_in: BTreeMap<usize, u64>,
    /// What nodes told each other while the ring changed. Simulated runs only.
    pub protocol: ProtocolFacts,
    /// The last attempts of requests that the client library gave up. Simulated runs only.
    pub failed: Vec<usize>,
    /// Whether there were no faults: at most, an operator changed the ring.
    pub is_harmless: bool,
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
    /// Nodes whose change logs lost their beginning to retention, on any disk, and a time at which
    /// they still had it. Simulated runs only.
    pub trimmed: BTreeMap<NodeId, u64>,
    /// The nodes' `storage.changes_bytes_max`, if it was set.
    pub default_log_bytes: Option<u64>,
    /// The replicas' logs could not be read, as in a cluster that others run.
    pub has_unread_logs: bool,
    /// The keyspaces of which a node has reported that they gave way, while its disk was full.
    pub given_way: BTreeSet<(NodeId, KeyspaceId)>,
    /// What was found at nodes, in order of time. Trials only.
    pub inspections: Vec<Inspection>,
    /// Erasures, and the values that were seen around them. Their requests are not among the operations.
    pub erasing: Erasing,
    /// The consumers of the keyspaces whose keys are erased.
    pub sinks: Vec<Sink>,
    /// Work queues and their jobs. Their requests are not among the operations.
    pub queuing: Queuing,
    /// Transactions on lists. They are not among the operations.
    pub lists: Lists,
    /// Queries of secondary indexes, and the writes that they find. They are not among the operations.
    pub indexing: Indexing,
    /// The keyspace that was sealed, if there is one. Trials only.
    pub sealed: Option<Sealed>,
    /// How long clients waited while a majority was sound. Trials only.
    pub waits: Vec<Wait>,
    /// Acknowledged changes of keyspaces, at most one each: when it was first asked for, and all
    /// settings after it.
    pub altered: Vec<(u64, KeyspaceSettings)>,
    /// Acks of writes that complete home replicas lacked at that moment, where this was checked.
    pub lacking_acks: Vec<LackingAck>,
    /// Agreements that allow tombstones to be dropped, in order of time.
    pub floors: Vec<Floor>,
    /// When a node last ended an attempt that its client had given up without limiting its stamp,
    /// in microseconds. Simulated runs only.
    pub stragglers: BTreeMap<RequestId, u64>,
    /// What consumers of local change logs received, in order of time.
    pub tails: Vec<TailItem>,
    /// The changes that those consumers need not get, by node, change log and sequence number. They
    /// are recorded when a node reads them, because retention may remove them. Simulated runs only.
    pub withheld: BTreeMap<(NodeId, u64, u64), Withheld>,
    /// Consumers of the logs of keyspaces, and what they received.
    pub consumers: Vec<Consumer>,
    /// Consumer groups, and what their members processed.
    pub groups: Vec<Group>,
    /// Simulated consumers of logs, and every batch that nodes sent them.
    pub subscribers: Vec<Subscriber>,
    /// What the members of the simulated group were assigned, in order of time.
    pub tenures: Vec<Tenure>,
    /// The keyspaces that are topics, by name. Their requests are not among the operations.
    pub topics: BTreeMap<String, TopicHistory>,
    /// The keyspace with partition keys, if there is one. Nor are its requests among the operations.
    pub ledger: Option<Ledger>,
    /// The keyspaces whose values expire, by name. Nor are theirs.
    pub expiring: BTreeMap<String, Expiring>,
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

/// Sizes of a node's queues at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sample {
    /// When they were sampled.
    pub at_us: u64,
    /// The node.
    pub node: NodeId,
    /// Clients' unanswered requests, as counted by the core.
    pub in_flight: usize,
    /// Operations, including repair and requests of peers.
    pub operations: usize,
    /// Requests that wait for storage.
    pub storage_waiting: usize,
}

impl History {
    /// Home replicas of a partition of a keyspace in the latest epoch; empty if the keyspace is unknown.
    pub fn homes(&self, keyspace: &str, partition: u32) -> &[NodeId] {
        let homes = self.keyspaces.get(keyspace).and_then(|facts| {
            let index = usize::try_from(partition).ok()?;
            facts.homes.get(index)
        });
        homes.map_or(&[], Vec::as_slice)
    }

    /// Whether a keyspace is a topic.
    pub fn is_topic(&self, keyspace: &str) -> bool {
        self.topics.contains_key(keyspace)
            || self.expiring.get(keyspace).is_some_and(|it| it.is_topic)
            || self.erasing.topic == Some(keyspace)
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
