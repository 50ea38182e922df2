//! [`Cluster`]: the node's ring epoch, and a routing table for each replication factor in use.
//!
//! Invariants:
//!
//! - All tables belong to one epoch; each is built at its first use.
//! - Every member has an address.
//! - Only the members among which data was placed serve it ([`may_serve`]).
//!
//! It does not know which nodes are alive, and the epoch does not change while the node runs.

use std::collections::BTreeMap;

use starling_clock::NodeId;
use starling_clock::mutation::{self, Mutation};
use starling_event::Partitioning;
use starling_ring::{Epoch, Member, Partition, ReplicationFactor, RoutingTable};
use starling_wire::RingTable;
use starling_wire::codec::List;

use crate::error::StartError;
use crate::keyspaces::Keyspace;
use crate::quorum::Homes;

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
    epoch: Epoch,
    digest: u64,
    addresses: BTreeMap<NodeId, String>,
    tables: BTreeMap<u8, RoutingTable>,
}

impl Cluster {
    /// Creates the cluster `name` in `epoch`, as seen by the member `own`.
    ///
    /// # Errors
    /// [`StartError`] if `own` is not a member or a member has no address.
    pub fn new(
        name: String,
        own: NodeId,
        epoch: Epoch,
        addresses: BTreeMap<NodeId, String>,
    ) -> Result<Self, StartError> {
        if epoch.member(own).is_none() {
            return Err(StartError::NotAMember(own));
        }
        for member in epoch.members() {
            if !addresses.contains_key(&member.node) {
                return Err(StartError::NoAddress(member.node));
            }
        }
        let digest = epoch.digest();
        Ok(Self { name, own, epoch, digest, addresses, tables: BTreeMap::new() })
    }

    /// The cluster's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// This node.
    pub fn own(&self) -> NodeId {
        self.own
    }

    /// The ring epoch.
    pub fn epoch(&self) -> &Epoch {
        &self.epoch
    }

    /// The digest of the epoch.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// The configured address of a member, as `host:port`.
    pub fn address(&self, node: NodeId) -> Option<&str> {
        self.addresses.get(&node).map(String::as_str)
    }

    /// All members except this node.
    pub fn peers(&self) -> impl Iterator<Item = NodeId> {
        let own = self.own;
        self.epoch.members().iter().map(|member| member.node).filter(move |&node| node != own)
    }

    /// All members, as the homes of cluster-wide data.
    pub fn members(&self) -> Homes {
        Homes::new(self.epoch.members().iter().map(|member| member.node))
    }

    /// Whether the node is a member of the epoch.
    pub fn is_member(&self, node: NodeId) -> bool {
        self.epoch.member(node).is_some()
    }

    /// The partitioning of a keyspace in this ring.
    pub fn partitioning(&self, keyspace: &Keyspace) -> Partitioning {
        keyspace.partitioning(self.epoch.partitions().count())
    }

    /// The table for a replication factor, built at its first use.
    ///
    /// # Panics
    /// If the factor is not from 1 to 16: settings are checked when they are received.
    pub fn table(&mut self, replication: u8) -> &RoutingTable {
        let Self { epoch, tables, .. } = self;
        tables.entry(replication).or_insert_with(|| {
            let factor = ReplicationFactor::new(replication).expect("settings are checked");
            RoutingTable::new(epoch, factor)
        })
    }

    /// The tables of all replication factors in use.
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

    /// The home replicas of a keyspace's partition, preferred one first. The table must have been
    /// built.
    ///
    /// # Panics
    /// If the keyspace has no such partition.
    pub fn homes_of(&self, keyspace: &Keyspace, partition: u32) -> &[NodeId] {
        let place = Partition(self.partitioning(keyspace).ring_partition(partition));
        let table = self.tables.get(&keyspace.settings.replication);
        table.map_or(&[], |table| table.preference_list(place))
    }

    /// The home replicas of a partition.
    ///
    /// # Panics
    /// If there is no such partition or the factor is not from 1 to 16.
    pub fn homes(&mut self, replication: u8, partition: u32) -> Homes {
        Homes::new(self.table(replication).preference_list(Partition(partition)).iter().copied())
    }
}
