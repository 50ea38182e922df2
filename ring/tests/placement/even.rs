//! Properties of even placements: every keyspace and its proposers are spread, and little moves.

#![expect(clippy::unwrap_used, reason = "helpers of tests are tests")]
#![expect(clippy::cast_precision_loss, reason = "counts of partitions are small")]

use std::collections::BTreeMap;

use proptest::prelude::*;
use starling_clock::NodeId;
use starling_ring::{
    Epoch, Member, PLACEMENT_SIZE_MAX, Partition, Partitions, Placement, ReplicationFactor,
    RoutingTable, STRIPE,
};

use crate::properties::{check_table, equals, fair_shares, members, moved};

fn hashed(partitions: u32, members: &[Member]) -> Epoch {
    Epoch::new(1, Partitions::new(partitions).unwrap(), members.to_vec()).unwrap()
}

/// An even ring whose members change.
struct Ring {
    epoch: Epoch,
    table: RoutingTable,
}

impl Ring {
    fn new(partitions: u32, replication: u8, members: &[Member]) -> Self {
        let epoch = hashed(partitions, members).evenly();
        let table = RoutingTable::new(&epoch, ReplicationFactor::new(replication).unwrap());
        Self { epoch, table }
    }

    /// Returns how many replicas have moved, relative to the fewest that give the new loads.
    fn change(&mut self, members: &[Member]) -> f64 {
        self.epoch = hashed(self.epoch.partitions().count(), members).following(&self.epoch);
        let next = RoutingTable::reusing(&self.epoch, self.table.replication(), &[&self.table]);
        let before = std::mem::replace(&mut self.table, next);
        let loads: BTreeMap<NodeId, usize> = before.loads().collect();
        let gain =
            |(node, load): (NodeId, usize)| load.saturating_sub(*loads.get(&node).unwrap_or(&0));
        let least: usize = self.table.loads().map(gain).sum();
        moved(&before, &self.table) as f64 / least.max(1) as f64
    }

    /// Checks the bounds of every keyspace that the ring can have.
    fn check(&self) {
        let (members, ring) = (self.epoch.members(), self.epoch.partitions().count());
        check_table(&self.table, members);
        let replicas = members.len().min(self.table.replication().get().into());
        let shares = fair_shares(ring, replicas, members);
        for size in (0..=ring.ilog2()).map(|bits| 1 << bits) {
            let is_default = size == STRIPE.min(ring);
            for first in 0..ring / size {
                let (loads, firsts) = count(&self.table, first, size);
                for (Member { node, .. }, share) in members.iter().zip(&shares) {
                    let share = share * f64::from(size) / f64::from(ring);
                    let (load, firsts) =
                        (*loads.get(node).unwrap_or(&0), *firsts.get(node).unwrap_or(&0));
                    let slack = if is_default || size == ring { 0.0 } else { 1.0 };
                    let bounds = (share + 1e-6).floor() - slack..=(share - 1e-9).ceil() + slack;
                    assert!(
                        bounds.contains(&(load as f64)),
                        "node {node} has {load} of {size} partitions, share {share}"
                    );
                    assert!(
                        !is_default || firsts <= load.div_ceil(replicas),
                        "node {node} is first in {firsts} of {load}"
                    );
                }
            }
        }
    }
}

/// Each node's replicas and first places in the keyspace of `size` partitions that begins at `first`.
fn count(
    table: &RoutingTable,
    first: u32,
    size: u32,
) -> (BTreeMap<NodeId, usize>, BTreeMap<NodeId, usize>) {
    let (mut loads, mut firsts) = (BTreeMap::new(), BTreeMap::new());
    for number in 0..size {
        let list =
            table.preference_list(Partition(first + number * (table.partitions().count() / size)));
        for node in list {
            *loads.entry(*node).or_default() += 1;
        }
        *firsts.entry(list[0]).or_default() += 1;
    }
    (loads, firsts)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn any_members_are_even_after_any_changes(
        pool in members(1..16),
        changes in prop::collection::vec(any::<u16>(), 0..4),
        bits in 0..9_u32,
        replication in prop_oneof![Just(3_u8), 1..=16_u8],
    ) {
        let mut ring = Ring::new(1 << bits, replication, &pool);
        ring.check();
        for absent in changes {
            let is_present = |(index, _): &(usize, Member)| *index == 0 || absent >> index & 1 == 0;
            let mut members: Vec<Member> = pool.iter().cloned().enumerate().filter(is_present).map(|it| it.1).collect();
            members[0].weight = 1 + u32::from(absent % 3);
            ring.change(&members);
            ring.check();
        }
        // A node that starts now computes the same table from the stored placement.
        let placement = Placement::decode(&ring.epoch.placement().encode()).unwrap();
        let stored = hashed(1 << bits, ring.epoch.members()).placed(placement).unwrap();
        prop_assert_eq!(RoutingTable::new(&stored, ring.table.replication()), ring.table);
    }

    #[test]
    fn a_heavier_member_takes_little_more_than_its_gain(
        count in 4..12_u64,
        base in 0..u64::MAX / 2,
        replication in prop_oneof![Just(1_u8), Just(3)],
    ) {
        let mut members = equals(base..base + count, 1);
        let mut ring = Ring::new(1024, replication, &members);
        members[0].weight = 2;
        let ratio = ring.change(&members);
        prop_assert!(ratio <= 1.3, "{ratio} times the minimum moved");
    }
}

#[test]
fn eight_times_the_nodes_carry_eight_times_the_load() {
    for zones in [1, 3, 4] {
        let [small, large] = [3, 24].map(|nodes| Ring::new(1024, 3, &equals(1..=nodes, zones)));
        for size in [16, 64, 256] {
            let busiest = |ring: &Ring| {
                let loads = (0..1024 / size)
                    .flat_map(|first| count(&ring.table, first, size).0.into_values());
                loads.max().unwrap()
            };
            assert_eq!(busiest(&small), 8 * busiest(&large), "{size} partitions in {zones} zones");
        }
    }
}

#[test]
fn growing_to_200_nodes_and_shrinking_again_moves_little() {
    let mut all = Vec::new();
    for (zones, replication) in [(1, 3), (3, 3), (4, 3), (1, 1), (3, 5)] {
        let mut ids: Vec<u64> = (1..=6).collect();
        let mut ring = Ring::new(1024, replication, &equals(ids.clone(), zones));
        let mut ratios = Vec::new();
        for id in 7..=200 {
            ids.push(id);
            ratios.push(ring.change(&equals(ids.clone(), zones)));
        }
        ring.check();
        let firsts = count(&ring.table, 0, 1024).1.into_values().max().unwrap();
        assert!(firsts <= 1024 / 200 + 4, "a node is first in {firsts} partitions");
        while 12 < ids.len() {
            ids.remove(ids.len() * 7919 % 211 % ids.len());
            ratios.push(ring.change(&equals(ids.clone(), zones)));
        }
        ring.check();
        ratios.sort_by(f64::total_cmp);
        let (usual, worst) = (ratios[ratios.len() / 2], ratios[ratios.len() - 1]);
        assert!(usual < 1.5 && worst <= 3.0, "{zones} zones, N = {replication}: {usual}, {worst}");
        all.extend(ratios);
    }
    let usual = all.iter().filter(|ratio| **ratio < 1.5).count();
    assert!(all.len() * 4 <= usual * 5, "{usual} of {} changes", all.len());
}

#[test]
fn a_replacement_takes_exactly_the_partitions_of_its_seat() {
    let ring = Ring::new(256, 3, &equals(1..=5, 1));
    let seat = |node| if node == NodeId(9) { NodeId(2) } else { node };
    let replaced =
        hashed(256, &equals([1, 3, 4, 5, 9], 1)).seated(seat).unwrap().following(&ring.epoch);
    assert_eq!(replaced.placement(), ring.epoch.placement());
    let after = RoutingTable::new(&replaced, ring.table.replication());
    assert!(ring.table.partitions_of(NodeId(2)).eq(after.partitions_of(NodeId(9))));
}

#[test]
fn a_hashed_placement_stays_hashed_and_has_another_digest() {
    let (before, after) = (hashed(64, &equals(1..=3, 1)), hashed(64, &equals(1..=4, 1)));
    assert_eq!(after.clone().following(&before), after);
    assert_ne!(after.digest(), after.clone().evenly().digest());
    assert_ne!(after.clone().evenly().digest(), after.following(&before.evenly()).digest());
}

#[test]
fn a_history_is_bounded_and_must_fit_its_members() {
    let mut epoch = hashed(16, &equals(1..=3, 1)).evenly();
    let mut has_begun_afresh = false;
    for first in 2..700 {
        epoch = hashed(16, &equals(first..first + 3, 1)).following(&epoch);
        assert!(epoch.placement().encode().len() <= PLACEMENT_SIZE_MAX);
        has_begun_afresh |= *epoch.placement() == Placement::even();
    }
    assert!(has_begun_afresh);
    assert_eq!(hashed(16, &equals(698..=700, 1)).placed(epoch.placement().clone()), None);
}
