//! [`Snapshot`]: a copy of what the core knows of members and keyspaces, for code that runs outside it.

use std::collections::BTreeMap;

use starling_clock::{DiskId, NodeId};
use starling_ring::{Partition, RoutingTable};

use super::Core;
use crate::base::quorum::Homes;
use crate::keyspaces::{Keyspace, Keyspaces};
use crate::runtime::health::{Health, MemberHealth};
use crate::topology::format::Features;

/// The members and keyspaces at one moment.
#[derive(Debug)]
pub struct Snapshot {
    /// The cluster's name.
    pub cluster: String,
    /// This node.
    pub node: NodeId,
    /// By id: spares too, but not the dead.
    pub members: Vec<Member>,
    /// The number of nodes that store data.
    pub storing: usize,
    /// Whether the ring has ever been changed.
    pub has_changed: bool,
    /// The number of the ring's partitions.
    pub partitions: u32,
    /// The keyspaces, including dropped ones that are still stored.
    pub keyspaces: Keyspaces,
    /// See [`Core::has_learned_keyspaces`].
    pub has_learned_keyspaces: bool,
    /// See [`Core::knows_all_keyspaces`].
    pub knows_all_keyspaces: bool,
    /// See [`Core::is_confirmed`].
    pub is_confirmed: bool,
    /// See [`Core::has_given_up_duties`].
    pub has_given_up_duties: bool,
    /// See [`Health::is_cut_off`].
    pub is_cut_off: bool,
    /// The node has begun to stop.
    pub is_stopping: bool,
    /// The data format that the cluster uses.
    pub format: u32,
    /// The same, unless it may be about to rise.
    pub settled_format: Option<u32>,
    ring_digest: u64,
    /// By the number of replicas.
    tables: BTreeMap<u8, RoutingTable>,
}

/// A member as this node sees it.
#[derive(Debug)]
pub struct Member {
    /// Its id.
    pub node: NodeId,
    /// Its zone; empty if it has none.
    pub zone: String,
    /// Where it serves Starling's clients, as `host:port`.
    pub address: String,
    /// Where it serves Kafka's; `None` if it does not, or that is not known yet.
    pub kafka: Option<String>,
    /// It has handed over its data, and is about to exit.
    pub has_left: bool,
    /// Its health and its disk.
    pub state: MemberState,
}

/// What changes about a member when nodes and disks fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberState {
    /// Whether it can serve.
    pub health: MemberHealth,
    /// Its disk is not its first one.
    pub is_replaced: bool,
    /// Its current disk, if that is known.
    pub disk: Option<DiskId>,
}

impl MemberState {
    fn of(core: &Core, node: NodeId) -> Self {
        let disk = core.disks().table().get(node);
        Self {
            health: core.health().health_of(node),
            is_replaced: disk.is_some_and(|disk| 1 < disk.generation),
            disk: disk.map(|installed| installed.disk),
        }
    }
}

impl Snapshot {
    /// Copies what the core knows now.
    pub fn of(core: &Core) -> Self {
        let cluster = core.cluster();
        let members = cluster.members().map(|node| {
            let storing = cluster.epoch().member(node);
            let agreed = cluster.ring().and_then(|ring| ring.members().get(&node));
            let zone = storing.map(|it| &it.zone).or(agreed.map(|it| &it.zone));
            Member {
                node,
                zone: zone.cloned().unwrap_or_default(),
                address: cluster.address(node).unwrap_or_default().to_owned(),
                kafka: core.kafka_address(node).map(str::to_owned),
                has_left: storing.is_none() && agreed.is_some_and(|it| it.is_leaving),
                state: MemberState::of(core, node),
            }
        });
        Self {
            cluster: cluster.name().to_owned(),
            node: core.node(),
            members: members.collect(),
            storing: cluster.epoch().members().len(),
            has_changed: cluster.ring().is_some(),
            partitions: cluster.epoch().partitions().count(),
            keyspaces: core.keyspaces().clone(),
            has_learned_keyspaces: core.has_learned_keyspaces(),
            knows_all_keyspaces: core.knows_all_keyspaces(),
            is_confirmed: core.is_confirmed(),
            has_given_up_duties: core.has_given_up_duties(),
            is_cut_off: core.health().is_cut_off(),
            is_stopping: !core.is_serving(),
            format: core.formats().cluster,
            settled_format: settled_format(core),
            ring_digest: cluster.digest(),
            tables: cluster.tables().map(|it| (it.replication().get(), it.clone())).collect(),
        }
    }

    /// Whether a new one would be the same. Allocates nothing.
    pub fn is_current(&self, core: &Core) -> bool {
        let is_current = |member: &Member| {
            member.state == MemberState::of(core, member.node)
                && member.kafka.as_deref() == core.kafka_address(member.node)
                && member.address == core.cluster().address(member.node).unwrap_or_default()
        };
        self.ring_digest == core.cluster().digest()
            && self.format == core.formats().cluster
            && self.settled_format == settled_format(core)
            && self.has_learned_keyspaces == core.has_learned_keyspaces()
            && self.knows_all_keyspaces == core.knows_all_keyspaces()
            && self.is_confirmed == core.is_confirmed()
            && self.has_given_up_duties == core.has_given_up_duties()
            && self.is_cut_off == core.health().is_cut_off()
            && self.is_stopping != core.is_serving()
            && self.members.iter().all(is_current)
            && self.keyspaces.stored().eq(core.keyspaces().stored())
    }

    /// What the cluster's data format has.
    pub fn features(&self) -> Features {
        Features::of(self.format)
    }

    /// The member with this id, unless it is dead or unknown.
    pub fn member(&self, node: NodeId) -> Option<&Member> {
        let at = self.members.binary_search_by_key(&node, |member| member.node).ok()?;
        Some(&self.members[at])
    }

    /// Whether this node is cut off from the cluster, and from a majority of a partition's replicas.
    pub fn is_cut_off_from_partition(&self, keyspace: &Keyspace, partition: u32) -> bool {
        self.is_cut_off_from(Homes::new(self.homes(keyspace, partition).iter().copied()))
    }

    /// The home replicas of a keyspace's partition, preferred one first.
    pub fn homes(&self, keyspace: &Keyspace, partition: u32) -> &[NodeId] {
        let place = Partition(keyspace.partitioning(self.partitions).ring_partition(partition));
        let table = self.tables.get(&keyspace.settings.replication);
        table.map_or(&[], |table| table.preference_list(place))
    }
}

impl Health for Snapshot {
    fn own(&self) -> NodeId {
        self.node
    }

    fn health_of(&self, node: NodeId) -> MemberHealth {
        self.member(node).map_or_default(|member| member.state.health)
    }

    fn is_cut_off(&self) -> bool {
        self.is_cut_off
    }
}

fn settled_format(core: &Core) -> Option<u32> {
    (!core.format_may_rise()).then(|| core.formats().cluster)
}
