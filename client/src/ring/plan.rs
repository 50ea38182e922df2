//! [`RingPlan`]: what a change of the ring moves.

use starling_clock::NodeId;

/// The data that has to move to get from the current layout to the target layout.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RingPlan {
    /// The epoch in which the target was set; after a dry run, the epoch in which it would be set.
    pub epoch: u64,
    /// The nodes that gain or lose something, sorted by id.
    pub nodes: Vec<NodePlan>,
    /// The keyspaces whose number of replicas changes.
    pub replication: Vec<ReplicationChange>,
    /// The keyspaces that keep fewer than three replicas although there are enough nodes for more,
    /// each with its number of replicas.
    pub few_replicas: Vec<(String, u8)>,
    /// By keyspace, the partitions in which a majority of the replicas is dead. Their acknowledged
    /// writes may be lost.
    pub at_risk: Vec<(String, Vec<u32>)>,
    /// Human-readable notes for the operator.
    pub notes: Vec<String>,
}

/// What a node gains and loses, counted in partitions of all keyspaces and estimated in bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodePlan {
    /// The node.
    pub node: NodeId,
    /// The number of partitions that the node copies from others.
    pub gains: u64,
    /// The approximate size of the partitions that it copies.
    pub gains_bytes: u64,
    /// The number of partitions that the node drops.
    pub loses: u64,
    /// The approximate size of the partitions that it drops.
    pub loses_bytes: u64,
}

/// A keyspace whose number of replicas changes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicationChange {
    /// The name of the keyspace.
    pub keyspace: String,
    /// The current number of replicas.
    pub from: u8,
    /// The number of replicas in the target layout.
    pub to: u8,
}

#[doc(hidden)] // for nodes
impl From<starling_wire::RingPlan> for RingPlan {
    fn from(plan: starling_wire::RingPlan) -> Self {
        let node = |it: starling_wire::NodePlan| NodePlan {
            node: it.node.0,
            gains: it.gains,
            gains_bytes: it.gains_bytes,
            loses: it.loses,
            loses_bytes: it.loses_bytes,
        };
        Self {
            epoch: plan.epoch,
            nodes: plan.nodes.0.into_iter().map(node).collect(),
            replication: plan.replication.0.into_iter().map(ReplicationChange::of).collect(),
            few_replicas: plan.few_replicas.0.into_iter().map(|(name, n)| (name.0, n)).collect(),
            at_risk: plan.at_risk.0.into_iter().map(|(name, list)| (name.0, list.0)).collect(),
            notes: plan.notes.0.into_iter().map(|note| note.0).collect(),
        }
    }
}

impl ReplicationChange {
    pub(super) fn of(change: starling_wire::ReplicationChange) -> Self {
        Self { keyspace: change.keyspace.0, from: change.from, to: change.to }
    }
}
