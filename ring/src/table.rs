//! [`RoutingTable`]: the placement of one epoch at one replication factor, as flat arrays.
//!
//! Invariants:
//!
//! - A preference list has min(replication factor, members) distinct nodes.
//! - The table depends only on the epoch and the replication factor.
//! - Lookups allocate nothing.
//!
//! Lists of different replication factors are not prefixes of each other, as the load caps differ.
//! A keyspace that changes its factor moves data.

use starling_clock::NodeId;

use crate::placement::place;
use crate::shares::Shares;
use crate::{Epoch, Partition, Partitions};

/// The largest replication factor.
pub const REPLICATION_MAX: u8 = 16;

/// The factor is zero or over [`REPLICATION_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("replication factor {0} is not from 1 to {REPLICATION_MAX}")]
pub struct ReplicationError(pub u8);

/// The number of distinct nodes for a keyspace's data: N, from 1 to [`REPLICATION_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplicationFactor(u8);

impl Default for ReplicationFactor {
    /// Three: a quorum survives the loss of one node.
    fn default() -> Self {
        Self(3)
    }
}

impl ReplicationFactor {
    /// A replication factor of `count`.
    ///
    /// # Errors
    /// [`ReplicationError`] if `count` is not from 1 to [`REPLICATION_MAX`].
    pub const fn new(count: u8) -> Result<Self, ReplicationError> {
        if 0 < count && count <= REPLICATION_MAX {
            Ok(Self(count))
        } else {
            Err(ReplicationError(count))
        }
    }

    /// The number.
    pub const fn get(self) -> u8 {
        self.0
    }
}

/// The home replicas of every partition, in one epoch at one replication factor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoutingTable {
    epoch: u64,
    partitions: Partitions,
    replication: ReplicationFactor,
    /// Length of each list: the replication factor, or less if there are fewer members.
    list_length: usize,
    /// The preference lists, concatenated.
    homes: Vec<NodeId>,
    /// The members, sorted.
    nodes: Vec<NodeId>,
    /// The number of partitions of each member.
    loads: Vec<usize>,
}

impl RoutingTable {
    /// Places all partitions of `epoch`. Costs O(virtual nodes x log) for the ring and a few steps
    /// per replica: milliseconds for tens of nodes, a second for thousands of nodes with the most
    /// partitions.
    #[expect(clippy::missing_panics_doc, reason = "an epoch is checked when it is made")]
    pub fn new(epoch: &Epoch, replication: ReplicationFactor) -> Self {
        let seated = epoch.by_seat().expect("no two members share a seat");
        let shares = Shares::new(&seated, replication.get().into());
        let list_length = shares.replicas as usize;
        let mut by_seat: Vec<u32> = (0..).take(epoch.members().len()).collect();
        by_seat.sort_by_key(|&member| epoch.seats()[member as usize]);
        let places = place(&seated, &shares).into_iter();
        let members: Vec<u32> = places.map(|seat| by_seat[seat as usize]).collect();
        let nodes: Vec<NodeId> = epoch.members().iter().map(|member| member.node).collect();

        let mut loads = vec![0; nodes.len()];
        for &member in &members {
            loads[member as usize] += 1;
        }
        let homes = members.iter().map(|&member| nodes[member as usize]).collect();
        let partitions = epoch.partitions();
        let epoch = epoch.number();
        Self { epoch, partitions, replication, list_length, homes, nodes, loads }
    }

    /// The number of the epoch.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// The number of partitions.
    pub fn partitions(&self) -> Partitions {
        self.partitions
    }

    /// The requested replication factor; lists are shorter if there are fewer members.
    pub fn replication(&self) -> ReplicationFactor {
        self.replication
    }

    /// The members of the epoch, ascending.
    pub fn nodes(&self) -> &[NodeId] {
        &self.nodes
    }

    /// The home replicas of `partition`: distinct nodes, in order of preference.
    ///
    /// # Panics
    /// If the partition does not exist; check external input with [`Partitions::contains`].
    pub fn preference_list(&self, partition: Partition) -> &[NodeId] {
        assert!(self.partitions.contains(partition), "no partition {partition}");
        let start = partition.0 as usize * self.list_length;
        &self.homes[start..start + self.list_length]
    }

    /// Whether `node` is a home replica of `partition`; false for nodes that are not members.
    ///
    /// # Panics
    /// If the partition does not exist.
    pub fn is_home(&self, node: NodeId, partition: Partition) -> bool {
        self.preference_list(partition).contains(&node)
    }

    /// The partitions that `node` is a home replica of, ascending; none if it is not a member.
    pub fn partitions_of(&self, node: NodeId) -> impl Iterator<Item = Partition> {
        self.partitions.all().filter(move |partition| self.is_home(node, *partition))
    }

    /// Number of partitions that each member is a home replica of, ascending by node.
    pub fn loads(&self) -> impl ExactSizeIterator<Item = (NodeId, usize)> {
        self.nodes.iter().copied().zip(self.loads.iter().copied())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Member;

    fn table(nodes: u64, replication: u8) -> RoutingTable {
        let member = |node| Member { node: NodeId(node), zone: String::new(), weight: 1 };
        let members = (1..=nodes).map(member).collect();
        let epoch = Epoch::new(4, Partitions::default(), members).unwrap();
        RoutingTable::new(&epoch, ReplicationFactor::new(replication).unwrap())
    }

    #[test]
    fn replication_is_bounded() {
        for count in [0, REPLICATION_MAX + 1, u8::MAX] {
            assert_eq!(ReplicationFactor::new(count), Err(ReplicationError(count)));
        }
        for count in 1..=REPLICATION_MAX {
            assert_eq!(ReplicationFactor::new(count).map(ReplicationFactor::get), Ok(count));
        }
    }

    #[test]
    fn routing_agrees_with_itself() {
        let table = table(5, 3);
        assert_eq!((table.epoch(), table.replication().get()), (4, 3));
        for &node in table.nodes() {
            let held: Vec<_> = table.partitions_of(node).collect();
            let scanned: Vec<_> =
                table.partitions().all().filter(|&all| table.is_home(node, all)).collect();
            assert_eq!(held, scanned);
        }
        let loads: usize = table.loads().map(|(_, load)| load).sum();
        assert_eq!(loads, 3 * 1024);
    }

    #[test]
    fn strangers_are_home_to_nothing() {
        let table = table(3, 2);
        assert_eq!(table.partitions_of(NodeId(9)).count(), 0);
        assert!(table.partitions().all().all(|partition| !table.is_home(NodeId(9), partition)));
    }

    #[test]
    fn fewer_members_make_shorter_lists() {
        let table = table(2, 3);
        assert_eq!(table.preference_list(Partition(0)).len(), 2);
        assert_eq!(table.replication().get(), 3);
    }

    #[test]
    #[should_panic(expected = "no partition 1024")]
    fn partitions_out_of_range_are_a_programmer_error() {
        table(3, 3).preference_list(Partition(1024));
    }
}
