//! The epochs of the ring, and who installed them.

use std::collections::BTreeMap;

use starling_clock::NodeId;
use starling_wire::RingPhase;

use super::History;

/// One epoch of the ring. All lists of nodes are ascending, except for those of [`Sides`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RingFacts {
    /// When the first node installed it.
    pub from_us: u64,
    /// Its phase.
    pub phase: RingPhase,
    /// The nodes that store data, dead ones included.
    pub layout: Vec<NodeId>,
    /// Those of the target; the same if there is none.
    pub target: Vec<NodeId>,
    /// The living members, spares included.
    pub members: Vec<NodeId>,
    /// The members that are to exit.
    pub leaving: Vec<NodeId>,
    /// All nodes that were declared dead so far.
    pub dead: Vec<NodeId>,
    /// By keyspace, the replicas of each partition of the ring.
    pub sides: BTreeMap<String, Vec<Sides>>,
}

/// The replicas of a partition, preferred one first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sides {
    /// In the current layout.
    pub old: Vec<NodeId>,
    /// In the target; the same if there is none.
    pub new: Vec<NodeId>,
}

/// A node begins to act in an epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Install {
    /// When it does.
    pub at_us: u64,
    /// The node.
    pub node: NodeId,
    /// The number of the epoch.
    pub epoch: u64,
    /// A digest of the phase, both layouts, the members and the dead.
    pub digest: u64,
}

impl RingFacts {
    /// The nodes of the layout that are not dead.
    pub fn voters(&self) -> Vec<NodeId> {
        self.layout.iter().copied().filter(|node| !self.dead.contains(node)).collect()
    }

    /// Whether no change is in progress or due.
    pub fn is_settled(&self) -> bool {
        self.phase == RingPhase::Stable && self.leaving.is_empty() && self.voters() == self.layout
    }
}

impl Sides {
    /// Whether the sides have different nodes.
    pub fn differ(&self) -> bool {
        self.old.len() != self.new.len() || self.old.iter().any(|node| !self.new.contains(node))
    }
}

impl History {
    /// Records an epoch, or more keyspaces of a known one. The facts of the keyspaces follow the
    /// latest epoch.
    ///
    /// # Panics
    /// If a partition has more than 255 replicas.
    pub fn note_ring(&mut self, epoch: u64, mut ring: RingFacts) {
        let sides = std::mem::take(&mut ring.sides);
        let is_latest = self.rings.last_key_value().is_none_or(|(last, _)| *last <= epoch);
        let known = self.rings.entry(epoch).or_insert(ring);
        for (name, sides) in sides {
            let Some(facts) = self.keyspaces.get_mut(&name) else { continue };
            let sides = known.sides.entry(name).or_insert(sides);
            if is_latest && let Some(first) = sides.first() {
                facts.replication = u8::try_from(first.old.len()).expect("replicas are few");
                facts.homes = sides.iter().map(|sides| sides.old.clone()).collect();
            }
        }
    }

    /// The latest epoch, if any was recorded.
    pub fn ring(&self) -> Option<&RingFacts> {
        self.rings.values().next_back()
    }

    /// The members of the latest epoch.
    pub fn members(&self) -> &[NodeId] {
        self.ring().map_or(&self.nodes, |ring| &ring.members)
    }
}
