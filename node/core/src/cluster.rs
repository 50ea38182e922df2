//! [`Cluster`]: the only owner of the members and of the ring's epoch, with a routing table for
//! each replication factor in use.
//!
//! Invariants:
//!
//! - All tables belong to one epoch; each is built at its first use.
//! - Every member has an address.
//! - Only the members among which data was placed serve it ([`may_serve`]).
//!
//! It does not know which nodes are alive. Whatever keeps state for each member has a
//! `handle_members`, which [`crate::Core::install`] calls. The rest asks here each time.

use std::collections::{BTreeMap, BTreeSet};

use starling_clock::NodeId;
use starling_clock::mutation::{self, Mutation};
use starling_event::Partitioning;
use starling_ring::{Epoch, Member, Partition, ReplicationFactor, RoutingTable};
use starling_wire::RingTable;
use starling_wire::codec::List;

use crate::error::StartError;
use crate::keyspaces::Keyspace;
use crate::quorum::{Homes, Quorum};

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
    voters: Quorum,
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
        let voters = Quorum::majority(Homes::new(epoch.members().iter().map(|it| it.node)));
        Ok(Self { name, own, epoch, digest, voters, addresses, tables: BTreeMap::new() })
    }

    /// Goes on in another epoch, with tables for the same replication factors.
    ///
    /// # Errors
    /// As for [`Self::new`]; then nothing has changed.
    pub fn install(
        &mut self,
        epoch: Epoch,
        addresses: BTreeMap<NodeId, String>,
    ) -> Result<(), StartError> {
        let next = Self::new(self.name.clone(), self.own, epoch, addresses)?;
        for replication in std::mem::replace(self, next).tables.into_keys() {
            self.table(replication);
        }
        Ok(())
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
        self.members().filter(|&node| node != self.own)
    }

    /// All members, this node included.
    pub fn members(&self) -> impl Iterator<Item = NodeId> {
        self.epoch.members().iter().map(|member| member.node)
    }

    /// The majority that decides what concerns the whole cluster: keyspaces, disks and the time.
    pub fn voters(&self) -> &Quorum {
        &self.voters
    }

    /// The distinct sets of home replicas that include this node, in these partitions of all
    /// keyspaces.
    pub fn groups(&self, partitions: &BTreeSet<u32>) -> BTreeSet<Vec<NodeId>> {
        let lists = self.tables().flat_map(|table| {
            partitions.iter().map(move |&partition| table.preference_list(Partition(partition)))
        });
        let sorted = |homes: &[NodeId]| {
            let mut group = homes.to_vec();
            group.sort();
            group
        };
        lists.filter(|homes| homes.contains(&self.own)).map(sorted).collect()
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
