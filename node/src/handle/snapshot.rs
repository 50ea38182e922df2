//! [`Snapshot`]: the members and keyspaces as the core knows them, for any thread to read.
//!
//! It is the only place where listeners learn of members: when the ring changes, [`Publisher`] sees
//! another digest, which covers the number of the epoch, and publishes the new ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use starling_clock::{DiskId, NodeId, Stamp};
use starling_core::format::Features;
use starling_core::quorum::Homes;
use starling_core::{Core, Health, Keyspace, Keyspaces, MemberHealth};
use starling_ring::{Partition, RoutingTable};
use tokio::sync::watch;

use super::PublishedTime;

/// The members and keyspaces at one moment.
#[derive(Debug)]
pub(crate) struct Snapshot {
    /// The cluster's name.
    pub(crate) cluster: String,
    /// This node.
    pub(crate) node: NodeId,
    /// By id: spares too, but not the dead.
    pub(crate) members: Vec<Member>,
    /// The number of nodes that store data.
    pub(crate) storing: usize,
    /// Whether the ring has ever been changed.
    pub(crate) has_changed: bool,
    /// The number of the ring's partitions.
    pub(crate) partitions: u32,
    pub(crate) keyspaces: Keyspaces,
    /// See [`Core::has_learned_keyspaces`].
    pub(crate) has_learned_keyspaces: bool,
    /// See [`Core::knows_all_keyspaces`].
    pub(crate) knows_all_keyspaces: bool,
    /// See [`Core::is_confirmed`].
    pub(crate) is_confirmed: bool,
    /// See [`Core::has_given_up_duties`].
    pub(crate) has_given_up_duties: bool,
    /// See [`Health::is_cut_off`].
    pub(crate) is_cut_off: bool,
    /// The node has begun to stop.
    pub(crate) is_stopping: bool,
    /// The data format that the cluster uses.
    pub(crate) format: u32,
    /// The same, unless it may be about to rise.
    pub(crate) settled_format: Option<u32>,
    ring_digest: u64,
    /// By the number of replicas.
    tables: BTreeMap<u8, RoutingTable>,
}

/// A member as this node sees it.
#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) node: NodeId,
    pub(crate) zone: String,
    /// Where it serves Starling's clients, as `host:port`.
    pub(crate) address: String,
    /// Where it serves Kafka's; `None` if it does not, or that is not known yet.
    pub(crate) kafka: Option<String>,
    /// It has handed over its data, and is about to exit.
    pub(crate) has_left: bool,
    pub(crate) state: MemberState,
}

/// What changes about a member when nodes and disks fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemberState {
    pub(crate) health: MemberHealth,
    /// Its disk is not its first one.
    pub(crate) is_replaced: bool,
    pub(crate) disk: Option<DiskId>,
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
    fn of(core: &Core) -> Self {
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
    fn is_current(&self, core: &Core) -> bool {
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
            && self.keyspaces.iter().eq(core.keyspaces().iter())
    }

    /// What the cluster's data format has.
    pub(crate) fn features(&self) -> Features {
        Features::of(self.format)
    }

    pub(crate) fn member(&self, node: NodeId) -> Option<&Member> {
        let at = self.members.binary_search_by_key(&node, |member| member.node).ok()?;
        Some(&self.members[at])
    }

    /// Whether this node is cut off from the cluster, and from a majority of a partition's replicas.
    pub(crate) fn is_cut_off_from_partition(&self, keyspace: &Keyspace, partition: u32) -> bool {
        self.is_cut_off_from(Homes::new(self.homes(keyspace, partition).iter().copied()))
    }

    /// The home replicas of a keyspace's partition, preferred one first.
    pub(crate) fn homes(&self, keyspace: &Keyspace, partition: u32) -> &[NodeId] {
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
        self.member(node).map(|member| member.state.health).unwrap_or_default()
    }

    fn is_cut_off(&self) -> bool {
        self.is_cut_off
    }
}

fn settled_format(core: &Core) -> Option<u32> {
    (!core.format_may_rise()).then(|| core.formats().cluster)
}

/// What tells in constant time that a snapshot may be outdated, except for who is reachable.
#[derive(Debug, PartialEq, Eq)]
struct Revision {
    ring: u64,
    disks: u64,
    keyspaces: Stamp,
    is_cut_off: bool,
    is_serving: bool,
    format: u32,
    has_learned_keyspaces: bool,
    is_complete: bool,
}

impl Revision {
    fn of(core: &Core) -> Self {
        Self {
            ring: core.cluster().digest(),
            disks: core.disks().table().revision(),
            keyspaces: core.keyspaces_stamp(),
            is_cut_off: core.health().is_cut_off(),
            is_serving: core.is_serving(),
            format: core.formats().cluster,
            has_learned_keyspaces: core.has_learned_keyspaces(),
            is_complete: core.disks().is_complete(),
        }
    }
}

/// The driver's end of the snapshots.
#[derive(Debug)]
pub(crate) struct Publisher {
    snapshots: watch::Sender<Arc<Snapshot>>,
    revision: Revision,
    time: PublishedTime,
    is_frozen: bool,
}

impl Publisher {
    pub(crate) fn new(core: &Core) -> Self {
        let snapshots = watch::Sender::new(Arc::new(Snapshot::of(core)));
        Self {
            snapshots,
            revision: Revision::of(core),
            time: PublishedTime::default(),
            is_frozen: false,
        }
    }

    /// Publishes nothing more.
    pub(crate) fn freeze(&mut self) {
        self.is_frozen = true;
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<Snapshot>> {
        self.snapshots.subscribe()
    }

    pub(crate) fn time(&self) -> PublishedTime {
        self.time.clone()
    }

    /// Publishes the time, and a snapshot if something has changed. This runs after every batch of
    /// inputs, so all members are compared only if the inputs were `about_members`, or the
    /// [`Revision`] is new.
    pub(crate) fn update(&mut self, core: &Core, about_members: bool) {
        if let Some((time_ms, at)) = core.time_reading() {
            self.time.publish(time_ms, at);
        }
        let revision = Revision::of(core);
        if self.is_frozen || (!about_members && revision == self.revision) {
            return;
        }
        self.revision = revision;
        let is_current = self.snapshots.borrow().is_current(core);
        if !is_current {
            self.snapshots.send_replace(Arc::new(Snapshot::of(core)));
        }
    }
}
