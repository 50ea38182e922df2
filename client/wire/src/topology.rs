//! The members of the cluster and the status of nodes, as clients see them.

use crate::codec::{Blob, List, Text, WireNode};
use bincode::{BorrowDecode, Encode};

/// The state of a member, in the view of the node that answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum Liveness {
    /// The member answers.
    Alive,
    /// The member has stopped answering, and will be considered dead unless it answers soon.
    Suspect,
    /// The member is considered dead. It keeps its place in the ring.
    Dead,
    /// The member was shut down.
    Left,
    /// The answering node has not heard from the member since it started.
    Unknown,
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct MemberInfo {
    /// The id of the member.
    pub node: WireNode,
    /// The address at which clients and other nodes reach the member, as `host:port`.
    pub address: Text,
    /// The member's zone; may be empty.
    pub zone: Text,
    /// The member's share of the keys, relative to the weights of the other members.
    pub weight: u32,
    /// Whether the member is alive.
    pub liveness: Liveness,
}

/// The home replicas of all ring partitions, for keyspaces with the same number of replicas.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct RingTable {
    /// The number of replicas, N.
    pub replication: u8,
    /// For each ring partition its home replicas, preferred one first: N of them, or all members if
    /// there are fewer. Each is an index into [`Topology::members`], in two bytes, little-endian.
    pub homes: Blob,
}

/// The members of the cluster, and where keys are placed.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Topology {
    /// The name of the cluster.
    pub cluster: Text,
    /// The node that sent this topology.
    pub node: WireNode,
    /// The number of the ring epoch.
    pub epoch: u64,
    /// The digest of the ring epoch. Nodes with different digests place keys differently.
    pub epoch_digest: u64,
    /// The number of ring partitions.
    pub partitions: u32,
    /// The members, sorted by id.
    pub members: List<MemberInfo>,
    /// The largest payload that the node accepts, in bytes.
    pub payload_size_max: u64,
    /// The cluster time at the node, in milliseconds since the Unix epoch; 0 if the node does not
    /// know it yet.
    pub time_ms: u64,
    /// The placement tables, one for each replica count that some keyspace uses. Empty unless
    /// requested.
    pub tables: List<RingTable>,
}

/// The hints that a node holds for another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct PeerHints {
    /// The node that they are for.
    pub target: WireNode,
    /// How many there are.
    pub pending: u64,
    /// Their size on disk, in bytes.
    pub bytes: u64,
}

/// What a node's storage holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
pub struct StorageStatus {
    /// Size of the memtables, in bytes.
    pub memtable_bytes: u64,
    /// The most that the memtables may take while flushes are behind, in bytes.
    pub memtable_bytes_max: u64,
    /// Size of the cached blocks of tables, in bytes.
    pub cache_bytes: u64,
    /// The most that cached blocks may take, in bytes.
    pub cache_bytes_max: u64,
    /// Size of the tables' top-level indexes, which stay in memory, in bytes.
    pub index_bytes: u64,
    /// How far flushes and compactions are behind: from 0, not at all, to 100, writes are refused.
    pub pressure: u32,
    /// Number of tables on disk.
    pub tables: u64,
    /// Size of the tables, in bytes.
    pub table_bytes: u64,
    /// Size of the write-ahead log, in bytes.
    pub wal_bytes: u64,
    /// The oldest sequence in the change log.
    pub changes_first: u64,
    /// One past the newest sequence in the change log.
    pub changes_end: u64,
    /// Size of the change log, and of the logs that keyspaces keep for longer, in bytes.
    pub change_bytes: u64,
    /// How long the change log keeps a change at most, in milliseconds.
    pub change_age_ms_max: u64,
    /// A sync has failed, so the node takes no writes until it restarts.
    pub poisoned: bool,
    /// Free space on the disk, in bytes.
    pub free_bytes: u64,
    /// The disk is full, or about to be: writes fail until there is more room.
    pub full: bool,
}

/// How damage was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum FoundBy {
    /// At the start of the node.
    Start,
    /// By a request.
    Request,
    /// By background work, such as a flush or a compaction.
    Work,
    /// By the background check of the disk.
    Scrub,
}

/// A damaged place on a node's disk. Its data is not served.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct DamagedPlace {
    /// The file, relative to the storage directory.
    pub file: Text,
    /// Offset of the damaged record or block in the file, in bytes; 0 if it is unknown or the file
    /// is missing.
    pub offset: u64,
    /// What is wrong.
    pub what: Text,
    /// How it was first found.
    pub found_by: FoundBy,
}

/// The damage found on a node's disk since the node started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
pub struct DamageStatus {
    /// Number of damaged places. Counted up to [`DAMAGED_PLACES_MAX`].
    pub places: u64,
    /// The places found last, latest first.
    pub latest: List<DamagedPlace>,
    /// How many times the whole disk has been checked in the background.
    pub scrub_rounds: u64,
    /// Damaged places found by the last complete check.
    pub scrub_damaged: u64,
}

/// A node counts at most this many damaged places.
pub const DAMAGED_PLACES_MAX: u64 = 1000;

/// The certificates that a node uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
pub struct CertificateStatus {
    /// When its certificate expires, in seconds since the Unix epoch; 0 if unknown.
    pub until_s: u64,
    /// How many certificates of authorities it trusts: at least two while an authority is being
    /// replaced.
    pub authorities: u32,
}

/// How complete a node's disk is. Only complete disks count in reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum DiskStage {
    /// The node has just started, and asks the others whether its disk was replaced.
    Asking,
    /// The disk is new, restored from an older copy, or repaired with losses. The node takes no
    /// writes until the others know.
    New,
    /// The node copies what the disk lacks.
    CatchingUp,
    /// The disk has everything that it should have.
    Complete,
    /// As [`Self::Complete`], but it replaces a lost one, and has no vote on some logs yet. If
    /// another one is lost before it has, they may get no more events.
    WithoutVotes,
}

/// A node's disk, which is its data directory.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct DiskStatus {
    /// Its id.
    pub id: u64,
    /// How complete it is.
    pub stage: DiskStage,
    /// Rough progress of [`DiskStage::CatchingUp`], in percent.
    pub percent: u8,
    /// The members that it needs to continue, as far as is known.
    pub waits_for: List<WireNode>,
    /// Keyspaces that lost data because their only replica was on the disk that this one replaced.
    /// Listed until the node restarts.
    pub lost: List<Text>,
}

/// The status of a node. Counters start at 0 when the node starts.
#[derive(Clone, Debug, PartialEq, Encode, BorrowDecode)]
pub struct NodeStatus {
    /// The id of the node.
    pub node: WireNode,
    /// Version of Starling.
    pub version: Text,
    /// The name of the cluster.
    pub cluster: Text,
    /// Milliseconds since the node started.
    pub uptime_ms: u64,
    /// The node's hybrid clock, in packed form.
    pub clock: u64,
    /// The node's wall clock, in milliseconds since the Unix epoch.
    pub wall_ms: u64,
    /// How far the node's wall clock is ahead of the median of the members' clocks, in
    /// milliseconds; 0 while it hears from no other member.
    pub wall_ahead_ms: i64,
    /// The members as this node sees them.
    pub members: List<MemberInfo>,
    /// The sizes and state of the node's storage.
    pub storage: StorageStatus,
    /// The hints that the node holds: writes that it still has to deliver to other nodes.
    pub hints: List<PeerHints>,
    /// Writes coordinated.
    pub writes: u64,
    /// Reads coordinated.
    pub reads: u64,
    /// Replicas repaired by reads.
    pub read_repairs: u64,
    /// Hints delivered.
    pub hints_delivered: u64,
    /// Hints dropped for lack of room. Anti-entropy delivers their events later.
    pub hints_lost: u64,
    /// Events sent to other replicas by anti-entropy.
    pub anti_entropy_events: u64,
    /// Requests refused because of overload.
    pub overloaded: u64,
    /// Requests in flight.
    pub in_flight: u64,
    /// Open change subscriptions.
    pub subscriptions: u64,
    /// How long the oldest event that is not yet in its partition's log has been waiting, in
    /// milliseconds.
    pub log_delay_ms: u64,
    /// The node's certificates.
    pub certificate: CertificateStatus,
    /// Whether the node's disk has all the data that it should have.
    pub disk: DiskStatus,
    /// Damage found on the node's disk.
    pub damage: DamageStatus,
}
