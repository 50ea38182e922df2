//! Changes of the ring: what operators ask for, and what they are told.

use bincode::{BorrowDecode, Encode};

use crate::codec::{Blob, List, Text, WireNode};
use crate::topology::Liveness;

/// A request about the ring. Any node takes it, and repeating it is safe.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum RingRequest {
    /// Show the ring and the progress of its change. Answer: [`RingResponse::Status`].
    Status,
    /// Make a node a member that stores nothing, a *spare*. A node asks this for itself. Answer:
    /// [`RingResponse::Joined`].
    Join {
        /// Its id, which its certificate must prove.
        node: WireNode,
        /// Where others reach it, as `host:port`.
        address: Text,
        /// Its zone; may be empty.
        zone: Text,
        /// Its share of the keys once it is added.
        weight: u32,
    },
    /// Set or edit the target. Answer: [`RingResponse::Plan`], once the target is decided.
    Change {
        /// What is to change.
        edit: RingEdit,
        /// Only tell the plan.
        dry_run: bool,
        /// Accept a target that puts a majority of a partition's replicas into one zone.
        force: bool,
        /// Declare nodes dead even if they are most of a partition's replicas. A dry run needs no
        /// such consent.
        accept_loss: bool,
    },
    /// Limit how fast each node copies. Answer: [`RingResponse::Status`].
    Throttle {
        /// 0 pauses; `None` is no limit.
        bytes_per_second: Option<u64>,
    },
    /// Go on with these nodes after most of the others were lost. Answer: [`RingResponse::Plan`].
    Recover {
        /// The nodes that are left. All others are dead from now on.
        keep: List<WireNode>,
        /// Only tell the plan.
        dry_run: bool,
    },
    /// Show where each partition is, and its size. Answer: [`RingResponse::Placement`].
    Placement,
    /// Tell what a client needs beside the members to compute the current layout's tables. Answer:
    /// [`RingResponse::History`].
    History,
}

/// One change of the target.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum RingEdit {
    /// Spares get their share of the data.
    Add {
        /// The spares.
        nodes: List<WireNode>,
        /// Also raise all keyspaces with fewer replicas to this many.
        replication: Option<u8>,
    },
    /// Nodes hand over their data, and exit.
    Remove {
        /// The nodes.
        nodes: List<WireNode>,
        /// They are gone for good: nobody waits for them.
        dead: bool,
    },
    /// A spare takes exactly the partitions of a node, which is removed.
    Replace {
        /// The node.
        old: WireNode,
        /// The spare.
        new: WireNode,
        /// The old node is gone for good.
        dead: bool,
    },
    /// A node gets another zone or weight.
    Set {
        /// The node.
        node: WireNode,
        /// `None`: as it is.
        zone: Option<Text>,
        /// `None`: as it is.
        weight: Option<u32>,
    },
    /// A keyspace gets another number of replicas.
    Replication {
        /// Its name.
        keyspace: Text,
        /// The number.
        replication: u8,
    },
    /// The target is the current layout again.
    Cancel,
    /// The placement becomes even, unless it is so already.
    Rebalance,
}

/// The response to a [`RingRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum RingResponse {
    /// The ring as it is.
    Status(RingStatus),
    /// What moves.
    Plan(RingPlan),
    /// The node is a member.
    Joined {
        /// The number of the ring's partitions.
        partitions: u32,
        /// The cluster's data format.
        format: u32,
        /// The agreed ring and keyspaces, with which the node starts.
        value: Blob,
    },
    /// The partitions of each keyspace that the client may read, in the order of their numbers.
    Placement(List<(Text, List<PartitionPlacement>)>),
    /// The method of placement with its earlier layouts, as `starling-ring` encodes it.
    History(Blob),
}

/// Where a partition of a keyspace is.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct PartitionPlacement {
    /// The partition of the ring that it is in.
    pub ring_partition: u32,
    /// Its home replicas, preferred one first.
    pub replicas: List<WireNode>,
    /// The same after the change that is under way.
    pub target: List<WireNode>,
    /// The most that one of its replicas has of it, roughly, in bytes.
    pub bytes: u64,
}

/// How far a change of the ring is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
pub enum RingPhase {
    /// Nothing moves.
    #[default]
    Stable,
    /// The new replicas copy their partitions. Only the old ones serve.
    Copying,
    /// Requests need both the old and the new replicas. This takes seconds.
    Joint,
}

/// A member's part in the ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum RingRole {
    /// It stores data, and stays.
    Storing,
    /// It stores nothing.
    Spare,
    /// It is in the target only.
    Joining,
    /// It exits once it has handed over its data and its hints.
    Leaving,
    /// It was declared dead, and its partitions have not moved yet.
    Dead,
}

/// A member in [`RingStatus`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct RingMember {
    /// Its id.
    pub node: WireNode,
    /// The id by which its partitions are placed now: that of the node that it has replaced, or its own.
    pub seat: WireNode,
    /// Its address, as `host:port`.
    pub address: Text,
    /// Its zone in the target; may be empty.
    pub zone: Text,
    /// Its weight in the target.
    pub weight: u32,
    /// Its part.
    pub role: RingRole,
    /// Its state, in the view of the node that answers.
    pub liveness: Liveness,
    /// The partitions of all keyspaces that it is a replica of now.
    pub partitions: u64,
    /// The same in the target.
    pub target_partitions: u64,
    /// About how many bytes it holds of partitions; 0 if it has not answered.
    pub bytes: u64,
    /// About how many bytes it still has to copy.
    pub bytes_left: u64,
}

/// A keyspace whose number of replicas changes.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct ReplicationChange {
    /// Its name.
    pub keyspace: Text,
    /// The number now.
    pub from: u8,
    /// The number in the target.
    pub to: u8,
}

/// The ring, and the progress of its change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
pub struct RingStatus {
    /// The number of the epoch.
    pub epoch: u64,
    /// The phase.
    pub phase: RingPhase,
    /// Nothing is left to do: the phase is stable, no node is about to leave, and every member
    /// that answers has this epoch and has dropped what moved away.
    pub is_settled: bool,
    /// Sorted by id.
    pub members: List<RingMember>,
    /// The keyspaces whose number of replicas changes.
    pub replication: List<ReplicationChange>,
    /// About how many bytes the change copies in all.
    pub bytes: u64,
    /// About how many of them are left.
    pub bytes_left: u64,
    /// How fast all nodes together are copying.
    pub bytes_per_second: u64,
    /// The limit for each node, in bytes per second.
    pub throttle: Option<u64>,
    /// The members that the change waits for, and why, for people.
    pub waits_for: List<(WireNode, Text)>,
    /// The epoch that the last recovery began, if there was one.
    pub recovered: Option<u64>,
}

/// What a node gains and loses, in partitions of all keyspaces and roughly in bytes.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct NodePlan {
    /// The node.
    pub node: WireNode,
    /// Partitions that it copies.
    pub gains: u64,
    /// Their size.
    pub gains_bytes: u64,
    /// Partitions that it drops.
    pub loses: u64,
    /// Their size.
    pub loses_bytes: u64,
}

/// What moves between the current layout and the target.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
pub struct RingPlan {
    /// The epoch that has the target; after a dry run, the one that would.
    pub epoch: u64,
    /// The nodes that gain or lose something, sorted by id.
    pub nodes: List<NodePlan>,
    /// The keyspaces whose number of replicas changes.
    pub replication: List<ReplicationChange>,
    /// Keyspaces that keep fewer than three replicas although there are nodes for more.
    pub few_replicas: List<(Text, u8)>,
    /// By keyspace, the partitions of which most replicas are dead: acknowledged writes may be lost.
    pub at_risk: List<(Text, List<u32>)>,
    /// What else the operator should know, for people.
    pub notes: List<Text>,
}
