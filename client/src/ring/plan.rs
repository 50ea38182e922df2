//! [`RingPlan`]: what a change of the ring moves.

use starling_clock::NodeId;

/// What moves between the layout that serves now and the target.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RingPlan {
    /// The epoch that has the target; after a dry run, the one that would.
    pub epoch: u64,
    /// The nodes that gain or lose something, sorted by id.
    pub nodes: Vec<NodePlan>,
    /// The keyspaces whose number of replicas changes.
    pub replication: Vec<ReplicationChange>,
    /// Keyspaces that keep fewer than three replicas although there are nodes for more, each with
    /// its number.
    pub few_replicas: Vec<(String, u8)>,
    /// By keyspace, the partitions of which most replicas are dead: acknowledged writes may be lost.
    pub at_risk: Vec<(String, Vec<u32>)>,
    /// What else the operator should know, for people.
    pub notes: Vec<String>,
}

/// What a node gains and loses, in partitions of all keyspaces and roughly in bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodePlan {
    /// The node.
    pub node: NodeId,
    /// Partitions that it copies.
    pub gains: u64,
    /// Their size.
    pub gains_bytes: u64,
    /// Partitions that it drops.
    pub loses: u64,
    /// Their size.
    pub loses_bytes: u64,
}

/// A keyspace whose number of replicas changes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicationChange {
    /// Its name.
    pub keyspace: String,
    /// The number now.
    pub from: u8,
    /// The number in the target.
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
