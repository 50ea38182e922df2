//! [`Cluster`]: the only owner of the members and of the ring's epoch, with the routing tables of the
//! current layout and of the target.
//!
//! Invariants:
//!
//! - All tables belong to one epoch, and there are those of every keyspace that it has followed.
//! - In epoch 1, only the members among which data was placed serve it ([`may_serve`]).
//!
//! It does not know which nodes are reachable. Whatever keeps state for each member follows a new
//! epoch in `driver/epochs.rs`. The rest asks here each time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use starling_clock::NodeId;
use starling_event::Partitioning;
use starling_mutation::{self as mutation, Mutation};
use starling_ring::{Epoch, Member, Partition, Placement, ReplicationFactor, RoutingTable};
use starling_storage::LogId;
use starling_wire::codec::List;
use starling_wire::{RingPhase, RingTable};

use crate::base::error::StartError;
use crate::base::quorum::{Homes, Quorum};
use crate::keyspaces::{Keyspace, Keyspaces};
use crate::topology::ring::Ring;

/// Whether a node configured with the members `configured` may serve data that was placed among
/// `kept`; both are sorted by id. Any other list gives keys other home replicas, which do not have
/// the data.
pub fn may_serve(kept: &[Member], configured: &[Member]) -> bool {
    kept == configured || mutation::is(Mutation::AnyMembers)
}

/// The members of the ring and the placement of keys.
#[derive(Debug)]
pub struct Cluster {
    name: String,
    own: NodeId,
    /// The current layout.
    epoch: Epoch,
    /// `None` in epoch 1.
    ring: Option<Arc<Ring>>,
    digest: u64,
    /// Those that are alive, sorted.
    members: Vec<NodeId>,
    voters: Quorum,
    admitters: Quorum,
    /// As configured.
    addresses: BTreeMap<NodeId, String>,
    tables: BTreeMap<u8, RoutingTable>,
    target_tables: BTreeMap<u8, RoutingTable>,
}

impl Cluster {
    /// Creates the cluster `name` as seen by the member `own`: with the ring of the `keyspaces`, or else
    /// in its configured `epoch`.
    ///
    /// # Errors
    /// [`StartError`] if `own` is not a member or a member has no address.
    pub fn new(
        name: String,
        own: NodeId,
        epoch: Epoch,
        addresses: BTreeMap<NodeId, String>,
        keyspaces: &Keyspaces,
    ) -> Result<Self, StartError> {
        if let Some(ring) = keyspaces.ring() {
            if !ring.is_alive(own) {
                return Err(StartError::Removed { is_dead: ring.is_dead(own) });
            }
        } else if epoch.member(own).is_none() {
            return Err(StartError::NotAMember(own));
        } else if let Some(node) = nodes(&epoch).find(|node| !addresses.contains_key(node)) {
            return Err(StartError::NoAddress(node));
        }
        Ok(Self::of(name, own, epoch, None, addresses).with(keyspaces))
    }

    fn of(
        name: String,
        own: NodeId,
        epoch: Epoch,
        ring: Option<Arc<Ring>>,
        addresses: BTreeMap<NodeId, String>,
    ) -> Self {
        let is_alive = |node: &NodeId| ring.as_ref().is_none_or(|ring| ring.is_alive(*node));
        let members = match &ring {
            Some(ring) => ring.members().keys().copied().filter(is_alive).collect(),
            None => nodes(&epoch).collect(),
        };
        let voters = Homes::new(nodes(&epoch).filter(is_alive));
        let joint = ring.as_ref().filter(|ring| ring.phase() == RingPhase::Joint);
        let admitters = match joint.and_then(|ring| ring.target()) {
            Some(target) => voters.clone().changing_to(nodes(target)),
            None => voters.clone(),
        };
        Self {
            name,
            own,
            digest: epoch.digest(),
            epoch,
            ring,
            members,
            voters: Quorum::majority(voters),
            admitters: Quorum::majority(admitters),
            addresses,
            tables: BTreeMap::new(),
            target_tables: BTreeMap::new(),
        }
    }

    /// The cluster as it is with these keyspaces and their ring.
    #[must_use]
    pub fn with(&self, keyspaces: &Keyspaces) -> Self {
        let epoch = keyspaces.ring().map_or(&self.epoch, Ring::current).clone();
        let ring = keyspaces.shared_ring();
        let mut next = Self::of(self.name.clone(), self.own, epoch, ring, self.addresses.clone());
        next.build_tables(
            keyspaces,
            &self.tables().chain(self.target_tables.values()).collect::<Vec<_>>(),
        );
        next
    }

    /// Builds the tables that keyspaces of this epoch need.
    pub fn follow(&mut self, keyspaces: &Keyspaces) {
        self.build_tables(keyspaces, &[]);
    }

    /// The tables of an `earlier` epoch save most of the work.
    fn build_tables(&mut self, keyspaces: &Keyspaces, earlier: &[&RoutingTable]) {
        self.ring = keyspaces.shared_ring();
        let build = |tables: &mut BTreeMap<u8, RoutingTable>, epoch: &Epoch, n: u8| {
            let Ok(factor) = ReplicationFactor::new(n) else { return };
            tables.entry(n).or_insert_with(|| RoutingTable::reusing(epoch, factor, earlier));
        };
        for keyspace in keyspaces.stored() {
            build(&mut self.tables, &self.epoch, keyspace.settings.replication);
            if let Some(target) = keyspaces.ring().and_then(Ring::target) {
                build(&mut self.target_tables, target, keyspaces.target_replication(keyspace));
            }
        }
    }

    /// The digest that this epoch would have with a hashed placement, if it is the configured epoch
    /// and even. A node with a new disk assumes an even placement, and may find that its peers
    /// have this one.
    pub fn hashed_digest(&self) -> Option<u64> {
        let is_assumed = self.ring.is_none() && self.epoch.placement().is_even();
        let hashed = is_assumed.then(|| self.epoch.clone().placed(Placement::Hashed))??;
        Some(hashed.digest())
    }

    /// The agreed ring; `None` in epoch 1.
    pub fn ring(&self) -> Option<&Ring> {
        self.ring.as_deref()
    }

    /// How far a change of the ring is.
    pub fn phase(&self) -> RingPhase {
        self.ring().map_or(RingPhase::Stable, Ring::phase)
    }

    /// Whether a client that routes by this epoch has the current tables, or later ones.
    pub fn has_layout_of(&self, epoch: u64) -> bool {
        self.ring().map_or(self.is_current(epoch), |ring| ring.layout_since <= epoch)
    }

    /// Whether a request that names this epoch may be served.
    pub fn is_current(&self, epoch: u64) -> bool {
        epoch == self.epoch.number()
    }

    /// The cluster's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// This node.
    pub fn own(&self) -> NodeId {
        self.own
    }

    /// The current layout, under the number of the epoch.
    pub fn epoch(&self) -> &Epoch {
        &self.epoch
    }

    /// The digest of the epoch.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// The address of a member, as `host:port`: the configured one, or else the agreed one.
    pub fn address(&self, node: NodeId) -> Option<&str> {
        let agreed = || Some(&self.ring()?.members().get(&node)?.address);
        self.addresses.get(&node).or_else(agreed).map(String::as_str)
    }

    /// This node's zone and weight.
    pub fn own_place(&self) -> (String, u32) {
        let agreed = self.ring().and_then(|ring| ring.members().get(&self.own));
        let configured = || self.epoch.member(self.own).map(|it| (it.zone.clone(), it.weight));
        agreed.map(|it| (it.zone.clone(), it.weight)).or_else(configured).unwrap_or_default()
    }

    /// All members except this node.
    pub fn peers(&self) -> impl Iterator<Item = NodeId> {
        self.members().filter(|&node| node != self.own)
    }

    /// All members that are not dead, this node and spares included.
    pub fn members(&self) -> impl Iterator<Item = NodeId> {
        self.members.iter().copied()
    }

    /// The members that are nodes of the current layout or of the target.
    pub fn storing(&self) -> impl Iterator<Item = NodeId> {
        let target = self.ring().and_then(Ring::target);
        let is_in = move |node| self.epoch.member(node).or_else(|| target?.member(node)).is_some();
        self.members().filter(move |&node| is_in(node))
    }

    /// The majority that decides what concerns the whole cluster: keyspaces, the ring and the time.
    pub fn voters(&self) -> &Quorum {
        &self.voters
    }

    /// The majority that must know a new disk. In a joint epoch that is one of the target too: the
    /// switch may have been decided.
    pub fn admitters(&self) -> &Quorum {
        &self.admitters
    }

    /// The members that are not among the [`Self::admitters`]: no quorum counts their answers.
    pub fn bystanders(&self) -> BTreeSet<NodeId> {
        self.members().filter(|&node| !self.admitters.homes().contains(node)).collect()
    }

    /// The distinct sets of home replicas that include this node, in these partitions of all
    /// keyspaces, without the dead. In a joint epoch each side is one.
    pub fn groups(&self, partitions: &BTreeSet<u32>) -> BTreeSet<Vec<NodeId>> {
        let is_joint = self.phase() == RingPhase::Joint && !mutation::is(Mutation::NewDiskOneSide);
        let tables = self.tables().chain(self.target_tables.values().filter(|_| is_joint));
        let lists = tables.flat_map(|table| {
            partitions.iter().map(move |&partition| table.preference_list(Partition(partition)))
        });
        let sorted = |homes: &[NodeId]| {
            let mut group: Vec<_> =
                homes.iter().copied().filter(|&it| self.is_member(it)).collect();
            group.sort();
            group
        };
        lists.filter(|homes| homes.contains(&self.own)).map(sorted).collect()
    }

    /// Whether the node is a member, and not dead.
    pub fn is_member(&self, node: NodeId) -> bool {
        self.members.binary_search(&node).is_ok()
    }

    /// Whether the node was removed, or declared dead.
    pub fn has_left(&self, node: NodeId) -> bool {
        self.ring().is_some_and(|ring| ring.gone().any(|gone| gone == node))
    }

    /// The partitioning of a keyspace in this ring.
    pub fn partitioning(&self, keyspace: &Keyspace) -> Partitioning {
        keyspace.partitioning(self.epoch.partitions().count())
    }

    /// The tables of the current layout, for all replication factors in use.
    pub fn tables(&self) -> impl Iterator<Item = &RoutingTable> {
        self.tables.values()
    }

    /// The tables as sent to clients.
    pub fn tables_on_the_wire(&self) -> List<RingTable> {
        let members = self.epoch.members();
        let place = |node: &NodeId| {
            let place = members.binary_search_by_key(node, |member| member.node);
            let place = place.expect("homes are members, which are sorted");
            u16::try_from(place).expect("members are bounded").to_le_bytes()
        };
        let table = |table: &RoutingTable| {
            let partitions = table.partitions().all();
            let homes = partitions.flat_map(|it| table.preference_list(it).iter().flat_map(place));
            let homes = homes.collect::<Vec<u8>>().into();
            RingTable { replication: table.replication().get(), homes }
        };
        self.tables().map(table).collect()
    }

    /// The home replicas of a keyspace's partition in the current layout, preferred one first.
    ///
    /// # Panics
    /// If the keyspace has no such partition.
    pub fn homes_of(&self, keyspace: &Keyspace, partition: u32) -> &[NodeId] {
        self.sides(keyspace, self.partitioning(keyspace).ring_partition(partition)).0
    }

    /// The replicas of a keyspace at a partition of the ring: in the current layout, and in the
    /// target if there is one, or else the same.
    ///
    /// # Panics
    /// If there is no such partition.
    pub fn sides(&self, keyspace: &Keyspace, partition: u32) -> (&[NodeId], &[NodeId]) {
        let (n, place) = (keyspace.settings.replication, Partition(partition));
        let old = self.tables.get(&n).map_or(&[][..], |table| table.preference_list(place));
        let Some(ring) = self.ring().filter(|ring| ring.target().is_some()) else {
            return (old, old);
        };
        let table = self.target_tables.get(&ring.target_replication(keyspace.id).unwrap_or(n));
        (old, table.map_or(old, |table| table.preference_list(place)))
    }

    /// The replicas whose answers count: those of the old side that are alive, and in a joint epoch
    /// those of the new side.
    ///
    /// # Panics
    /// If there is no such partition.
    pub fn homes(&self, keyspace: &Keyspace, partition: u32) -> Homes {
        let (old, new) = self.sides(keyspace, partition);
        let homes = Homes::new(old.iter().copied());
        let Some(ring) = self.ring() else { return homes };
        let homes = homes.without(|node| ring.is_dead(node));
        let is_joint = ring.phase() == RingPhase::Joint && differ(old, new);
        if is_joint { homes.changing_to(new.iter().copied()) } else { homes }
    }

    /// Each log of these keyspaces, with its sides.
    pub fn placements<'a>(&'a self, keyspaces: &'a Keyspaces) -> impl Iterator<Item = Sides<'a>> {
        keyspaces.stored().flat_map(move |keyspace| {
            let partitioning = self.partitioning(keyspace);
            (0..partitioning.count()).map(move |number| {
                let log =
                    LogId { keyspace: keyspace.id, partition: partitioning.ring_partition(number) };
                let (old, new) = self.sides(keyspace, log.partition);
                Sides { keyspace, number, log, old, new }
            })
        })
    }
}

/// The replicas of a log before and after a change.
#[derive(Clone, Copy, Debug)]
pub struct Sides<'a> {
    /// Its keyspace.
    pub keyspace: &'a Keyspace,
    /// Its partition, as numbered in the keyspace.
    pub number: u32,
    /// The log.
    pub log: LogId,
    /// In the current layout.
    pub old: &'a [NodeId],
    /// In the target.
    pub new: &'a [NodeId],
}

impl Sides<'_> {
    /// Whether the log moves.
    pub fn differ(&self) -> bool {
        differ(self.old, self.new)
    }

    /// Whether the node is on the new side only.
    pub fn is_learner(&self, node: NodeId) -> bool {
        self.new.contains(&node) && !self.old.contains(&node)
    }

    /// Whether the node is on either side.
    pub fn has(&self, node: NodeId) -> bool {
        self.old.contains(&node) || self.new.contains(&node)
    }
}

/// Whether two sides are different sets; their order does not matter.
pub fn differ(old: &[NodeId], new: &[NodeId]) -> bool {
    old.len() != new.len() || old.iter().any(|node| !new.contains(node))
}

fn nodes(epoch: &Epoch) -> impl Iterator<Item = NodeId> {
    epoch.members().iter().map(|member| member.node)
}
