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

use std::collections::BTreeMap;

use starling_clock::NodeId;

use crate::holdings::Holdings;
use crate::shares::Shares;
use crate::{Epoch, Partition, Partitions, Placement, level, proposers, walk};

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
    /// The epoch, with its members named after their seats.
    layout: Epoch,
    placement: Placement,
    replication: ReplicationFactor,
    /// Length of each list: the replication factor, or less if there are fewer members.
    list_length: usize,
    /// The preference lists, concatenated: as seats, and as nodes.
    seats: Vec<NodeId>,
    homes: Vec<NodeId>,
    /// The members, sorted.
    nodes: Vec<NodeId>,
    /// The number of partitions of each member.
    loads: Vec<usize>,
}

impl RoutingTable {
    /// Places all partitions of `epoch`. Costs O(virtual nodes x log) for the ring and a few steps
    /// per replica: milliseconds for tens of nodes, a second for thousands of nodes with the most
    /// partitions. An even placement takes about as long again for each of its earlier layouts.
    pub fn new(epoch: &Epoch, replication: ReplicationFactor) -> Self {
        Self::reusing(epoch, replication, &[])
    }

    /// The same as [`Self::new`], but quicker if one of the `known` tables has the same layout, or
    /// one that an even placement has come from.
    #[expect(clippy::missing_panics_doc, reason = "an epoch is checked when it is made")]
    pub fn reusing(epoch: &Epoch, replication: ReplicationFactor, known: &[&Self]) -> Self {
        let layout = epoch.by_seat().expect("no two members share a seat");
        let placement = epoch.placement().clone();
        let seats = place(&layout, &placement, replication, known);
        let nodes: Vec<NodeId> = epoch.members().iter().map(|member| member.node).collect();
        let by_seat: BTreeMap<NodeId, usize> = epoch.seats().iter().copied().zip(0..).collect();

        let (mut homes, mut loads) = (Vec::with_capacity(seats.len()), vec![0; nodes.len()]);
        for seat in &seats {
            homes.push(nodes[by_seat[seat]]);
            loads[by_seat[seat]] += 1;
        }
        let list_length = nodes.len().min(replication.get().into());
        Self { layout, placement, replication, list_length, seats, homes, nodes, loads }
    }

    /// The number of the epoch.
    pub fn epoch(&self) -> u64 {
        self.layout.number()
    }

    /// The number of partitions.
    pub fn partitions(&self) -> Partitions {
        self.layout.partitions()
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
        assert!(self.partitions().contains(partition), "no partition {partition}");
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
        self.partitions().all().filter(move |partition| self.is_home(node, *partition))
    }

    /// Number of partitions that each member is a home replica of, ascending by node.
    pub fn loads(&self) -> impl ExactSizeIterator<Item = (NodeId, usize)> {
        self.nodes.iter().copied().zip(self.loads.iter().copied())
    }
}

/// The preference lists of a layout whose members are named after their seats, concatenated.
fn place(
    layout: &Epoch,
    placement: &Placement,
    replication: ReplicationFactor,
    known: &[&RoutingTable],
) -> Vec<NodeId> {
    let shares = |layout: &Epoch| Shares::new(layout, replication.get().into());
    let seats = |layout: &Epoch, lists: Vec<u32>| -> Vec<NodeId> {
        lists.into_iter().map(|member| layout.members()[member as usize].node).collect()
    };
    // Go back through the earlier layouts, to one whose table is known or to the first.
    let (mut layout, mut changes, mut to_level) = (layout.clone(), placement.changes(), Vec::new());
    let mut lists = loop {
        let is_same = |table: &&&RoutingTable| {
            (table.replication, table.partitions()) == (replication, layout.partitions())
                && table.layout.members() == layout.members()
                && table.placement.is_even() == placement.is_even()
                && table.placement.changes() == changes
        };
        if let Some(table) = known.iter().find(is_same) {
            break table.seats.clone();
        }
        to_level.extend(placement.is_even().then(|| layout.clone()));
        let Some((last, earlier)) = changes.split_last() else {
            break seats(&layout, walk::place(&layout, &shares(&layout)));
        };
        (layout, changes) = (layout.before(last).expect("an epoch's history is valid"), earlier);
    };
    for layout in to_level.iter().rev() {
        let shares = shares(layout);
        let mut levelled = level::level(layout, &shares, &Holdings::new(layout, &shares, &lists));
        proposers::order(layout, &mut levelled, &lists);
        lists = seats(layout, levelled);
    }
    lists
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
