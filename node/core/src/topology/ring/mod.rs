//! [`Ring`]: the members of the cluster, which of them store data, and the change that is under way.
//! It is part of the value that `agreement` decides on; `docs/internals/ring-protocol.md` has the rules.
//!
//! A *layout* is the nodes that store data and the replication of each keyspace. A change leads from
//! the current layout to a *target*.
//!
//! Invariants:
//!
//! - Epoch 1 is the configured ring, and has no such value. Founding it is epoch 2.
//! - Whatever changes, except for the throttle, begins a new epoch.
//! - There is a target exactly if the phase is not stable. No node of it is dead.
//! - Every node of a layout is a member, and a node of the current one is alive.
//! - An id that has been a member is never one again: stamps and ballots contain it.

mod codec;

use std::collections::{BTreeMap, BTreeSet};

use starling_clock::{NodeId, Stamp};
use starling_event::KeyspaceId;
use starling_ring::Epoch;
use starling_wire::RingPhase;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The epoch in which the ring becomes an agreed value.
pub const FOUNDING_EPOCH: u64 = 2;
/// How fast a node copies until an operator says otherwise, in bytes per second.
pub const THROTTLE_DEFAULT: u64 = 64 << 20;

/// A member of the cluster, whether it stores data or not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Where it was last known to be, as `host:port`.
    pub address: String,
    /// The zone that it has when it is added.
    pub zone: String,
    /// The weight that it has when it is added.
    pub weight: u32,
    /// It stops being a member once it has neither data nor hints.
    pub is_leaving: bool,
}

/// The layout that the cluster is changing to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) nodes: Epoch,
    /// The keyspaces whose replication changes.
    pub(crate) replication: BTreeMap<KeyspaceId, u8>,
}

/// The members and layouts of one epoch, as agreed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ring {
    /// Drawn when it was founded.
    id: u64,
    /// The digest of epoch 1.
    origin: u64,
    /// The nodes of the current layout, under the number of the epoch.
    pub(crate) current: Epoch,
    /// Of the keyspaces whose replication has ever changed.
    pub(crate) replication: BTreeMap<KeyspaceId, u8>,
    pub(crate) target: Option<Target>,
    /// Changes of replication that wait for a target: dead nodes have left too few for one.
    pub(crate) deferred: BTreeMap<KeyspaceId, u8>,
    /// In a joint epoch: the digest of the disks with which it began.
    pub(crate) joint_disks: Option<u64>,
    /// The epochs in which the target was set, and in which the current layout became that.
    pub(crate) target_since: u64,
    pub(crate) layout_since: u64,
    pub(crate) members: BTreeMap<NodeId, Member>,
    pub(crate) dead: BTreeSet<NodeId>,
    pub(crate) removed: BTreeSet<NodeId>,
    /// The keyspaces whose replication an operator has set.
    pub(crate) set_by_hand: BTreeSet<KeyspaceId>,
    /// When it was set, and the bytes per second.
    pub(crate) throttle: (Stamp, Option<u64>),
    /// The epoch that the last recovery began.
    pub(crate) recovered: Option<u64>,
}

impl Ring {
    /// The ring of a cluster that has run with the configured members `first` until `now`.
    pub fn found(first: &Epoch, address_of: impl Fn(NodeId) -> String, now: Stamp) -> Self {
        let member = |it: &starling_ring::Member| {
            let (address, zone) = (address_of(it.node), it.zone.clone());
            (it.node, Member { address, zone, weight: it.weight, is_leaving: false })
        };
        Self {
            id: xxh3_64_with_seed(&now.to_bytes(), first.digest()),
            origin: first.digest(),
            current: first.clone().numbered(FOUNDING_EPOCH),
            replication: BTreeMap::new(),
            target: None,
            deferred: BTreeMap::new(),
            joint_disks: None,
            target_since: 1,
            layout_since: 1,
            members: first.members().iter().map(member).collect(),
            dead: BTreeSet::new(),
            removed: BTreeSet::new(),
            set_by_hand: BTreeSet::new(),
            throttle: (Stamp::ZERO, Some(THROTTLE_DEFAULT)),
            recovered: None,
        }
    }

    /// The number of the epoch.
    pub fn epoch(&self) -> u64 {
        self.current.number()
    }

    /// How far the change is.
    pub fn phase(&self) -> RingPhase {
        match (&self.target, self.joint_disks) {
            (None, _) => RingPhase::Stable,
            (Some(_), None) => RingPhase::Copying,
            (Some(_), Some(_)) => RingPhase::Joint,
        }
    }

    /// The epoch in which the current layout became that.
    pub fn layout_since(&self) -> u64 {
        self.layout_since
    }

    /// The nodes that store data now.
    pub fn current(&self) -> &Epoch {
        &self.current
    }

    /// The nodes that store data after the change.
    pub fn target(&self) -> Option<&Epoch> {
        self.target.as_ref().map(|target| &target.nodes)
    }

    /// The replication of a keyspace after the change, if that differs.
    pub fn target_replication(&self, keyspace: KeyspaceId) -> Option<u8> {
        self.target.as_ref()?.replication.get(&keyspace).copied()
    }

    /// All members. One that is dead is among them until its partitions have moved.
    pub fn members(&self) -> &BTreeMap<NodeId, Member> {
        &self.members
    }

    /// Whether the node is a member, and not dead.
    pub fn is_alive(&self, node: NodeId) -> bool {
        self.members.contains_key(&node) && !self.is_dead(node)
    }

    /// Whether an operator has declared the node dead.
    pub fn is_dead(&self, node: NodeId) -> bool {
        self.dead.contains(&node)
    }

    /// The nodes that were removed or declared dead.
    pub fn gone(&self) -> impl Iterator<Item = NodeId> {
        self.dead.iter().chain(&self.removed).copied()
    }

    /// The members that are to leave, and have handed over their data.
    pub fn leavers(&self) -> impl Iterator<Item = NodeId> {
        let is_out = |node: NodeId| self.current.member(node).is_none();
        self.members
            .iter()
            .filter(move |(node, it)| it.is_leaving && is_out(**node))
            .map(|it| *it.0)
    }

    /// Whether this grew out of the configured ring `first`.
    pub fn comes_from(&self, first: &Epoch) -> bool {
        self.origin == first.digest()
    }

    /// Whether both are rings of one cluster. One that lost a disk while it was founding its ring
    /// may have done so twice; the results differ in nothing that matters.
    pub fn is_kin(&self, other: &Self) -> bool {
        let is_founding = |it: &Self| it.epoch() == FOUNDING_EPOCH && 1 < it.members.len();
        self.id == other.id
            || self.origin == other.origin && (is_founding(self) || is_founding(other))
    }

    /// Whether this replaces `other`. Rings never merge.
    pub fn is_later_than(&self, other: &Self) -> bool {
        let rank = |it: &Self| (it.epoch(), it.throttle.0, it.id);
        rank(other) < rank(self)
    }

    /// Begins an epoch `steps` later. A change under way starts again at copying.
    pub(crate) fn begin_epoch(&mut self, steps: u64) {
        let number = self.epoch() + steps;
        self.current = self.current.clone().numbered(number);
        self.target =
            self.target.take().map(|it| Target { nodes: it.nodes.numbered(number), ..it });
        self.joint_disks = None;
        let Self { members, dead, current, .. } = self;
        members.retain(|node, _| !dead.contains(node) || current.member(*node).is_some());
    }

    /// Whether the invariants hold.
    fn is_valid(&self) -> bool {
        let nodes = |epoch: &Epoch| epoch.members().iter().map(|it| it.node).collect::<Vec<_>>();
        let (current, target) = (nodes(&self.current), self.target().map(nodes));
        let changing = self.target.iter().flat_map(|target| target.replication.values());
        FOUNDING_EPOCH <= self.epoch()
            && current.iter().all(|node| self.members.contains_key(node))
            && current.iter().any(|node| self.is_alive(*node))
            && target.iter().flatten().all(|node| self.is_alive(*node))
            && (target.is_some() || self.joint_disks.is_none())
            && changing
                .chain(self.replication.values())
                .chain(self.deferred.values())
                .all(|n| (1..=starling_ring::REPLICATION_MAX).contains(n))
    }
}
