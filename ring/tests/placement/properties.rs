//! Properties of placement for any members: distinct nodes, separate zones, loads within the cap,
//! little movement.
//!
//! The rules are implemented again from the documentation, in floating point, to expose errors in
//! the integers of `shares.rs`.

#![expect(clippy::unwrap_used, reason = "helpers of tests are tests")]
#![expect(clippy::cast_precision_loss, reason = "counts of partitions are small")]

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use starling_clock::NodeId;
use starling_ring::{Epoch, Member, Partition, Partitions, ReplicationFactor, RoutingTable, moves};

fn epoch(partitions: u32, members: &[Member]) -> Epoch {
    Epoch::new(1, Partitions::new(partitions).unwrap(), members.to_vec()).unwrap()
}

fn place(partitions: u32, replication: u8, members: &[Member]) -> RoutingTable {
    let replication = ReplicationFactor::new(replication).unwrap();
    RoutingTable::new(&epoch(partitions, members), replication)
}

/// The most replicas of one partition in a zone: as few as leave room for all.
pub(crate) fn zone_limit(members: &[Member], replicas: usize) -> usize {
    let mut sizes: BTreeMap<&str, usize> = BTreeMap::new();
    for member in members {
        *sizes.entry(&member.zone).or_default() += 1;
    }
    let room = |limit: usize| sizes.values().map(|&size| size.min(limit)).sum::<usize>();
    (1..=replicas).find(|&limit| room(limit) >= replicas).unwrap()
}

/// Fair shares in partition replicas: all grow in proportion to weight; a member stops at one
/// replica of each partition, a zone at its limit. Computed by distributing small steps of the
/// rest.
pub(crate) fn fair_shares(partitions: u32, replicas: usize, members: &[Member]) -> Vec<f64> {
    let full = f64::from(partitions);
    let limit = zone_limit(members, replicas) as f64;
    let mut shares = vec![0.0_f64; members.len()];
    let zone_total = |shares: &[f64], zone: &str| -> f64 {
        let of_zone = members.iter().zip(shares).filter(|(member, _)| member.zone == zone);
        of_zone.map(|(_, share)| share).sum()
    };
    let tiny = 1e-6;
    for _ in 0..=2 * members.len() {
        let left = full * replicas as f64 - shares.iter().sum::<f64>();
        let growing: Vec<bool> = (0..members.len())
            .map(|at| {
                let zone = &members[at].zone;
                shares[at] < full - tiny && zone_total(&shares, zone) < full * limit - tiny
            })
            .collect();
        if left < tiny || !growing.contains(&true) {
            break;
        }
        let weight_of = |at: usize| if growing[at] { f64::from(members[at].weight) } else { 0.0 };
        let mut step = left / (0..members.len()).map(weight_of).sum::<f64>();
        for at in (0..members.len()).filter(|&at| growing[at]) {
            let zone = &members[at].zone;
            let zone_weight: f64 =
                (0..members.len()).filter(|&of| members[of].zone == *zone).map(weight_of).sum();
            step = step.min((full - shares[at]) / weight_of(at));
            step = step.min((full * limit - zone_total(&shares, zone)) / zone_weight);
        }
        for (at, share) in shares.iter_mut().enumerate() {
            *share += step * weight_of(at);
        }
    }
    shares
}

/// Checks every rule of placement.
fn check(partitions: u32, replication: u8, members: &[Member]) -> RoutingTable {
    let table = place(partitions, replication, members);
    check_table(&table, members);
    table
}

pub(crate) fn check_table(table: &RoutingTable, members: &[Member]) {
    let partitions = table.partitions().count();
    let replicas = members.len().min(table.replication().get().into());
    let limit = zone_limit(members, replicas);
    let zones: BTreeMap<NodeId, &str> =
        members.iter().map(|member| (member.node, member.zone.as_str())).collect();
    for partition in table.partitions().all() {
        let list = table.preference_list(partition);
        assert_eq!(list.len(), replicas, "partition {partition}");
        let distinct: BTreeSet<NodeId> = list.iter().copied().collect();
        assert_eq!(distinct.len(), replicas, "partition {partition} names a node twice: {list:?}");
        for zone in zones.values() {
            let held = list.iter().filter(|node| zones[node] == *zone).count();
            assert!(held <= limit, "zone {zone:?} has {held} replicas of partition {partition}");
        }
    }
    let mut sorted = members.to_vec();
    sorted.sort_by_key(|member| member.node);
    let shares = fair_shares(partitions, replicas, &sorted);
    for ((node, load), share) in table.loads().zip(shares) {
        let cap = (1.05 * share - 1e-4).ceil();
        assert!(load as f64 <= cap, "node {node} holds {load}, cap {cap}, fair share {share}");
    }
}

/// Mostly small, as every unit means 256 virtual nodes to sort.
fn weight() -> impl Strategy<Value = u32> {
    prop_oneof![60 => Just(1_u32), 40 => 1..10_u32, 1 => 1..=1000_u32]
}

pub(crate) fn members(
    count: impl Into<prop::collection::SizeRange>,
) -> impl Strategy<Value = Vec<Member>> {
    let zones = prop_oneof![Just(1_usize), 2..6_usize];
    let parts =
        prop::collection::btree_map(any::<u64>(), (weight(), any::<prop::sample::Index>()), count);
    (zones, parts).prop_map(|(zones, parts)| {
        let member = |(node, (weight, zone)): (u64, (u32, prop::sample::Index))| Member {
            node: NodeId(node),
            zone: format!("zone-{}", zone.index(zones)),
            weight,
        };
        parts.into_iter().map(member).collect()
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn any_members_are_placed_by_the_rules(
        members in members(1..16),
        bits in 0..10_u32,
        replication in 1..=16_u8,
    ) {
        check(1 << bits, replication, &members);
    }

    /// Lists with nearly all members, where walking and filling are not enough.
    #[test]
    fn replication_near_the_number_of_members(
        members in members(4..12),
        fewer in 1..4_usize,
    ) {
        let replication = u8::try_from(members.len() - fewer).unwrap();
        check(256, replication, &members);
    }

    #[test]
    fn order_of_members_is_irrelevant(
        (sorted, shuffled) in members(1..10).prop_flat_map(|all| (Just(all.clone()), Just(all).prop_shuffle())),
    ) {
        prop_assert_eq!(place(128, 3, &sorted), place(128, 3, &shuffled));
        prop_assert_eq!(epoch(128, &sorted).digest(), epoch(128, &shuffled).digest());
    }

    #[test]
    fn moves_lead_from_one_table_to_the_other(
        before in members(1..10),
        after in members(1..10),
        shared in 0..10_usize,
        replications in (1..6_u8, 1..6_u8),
    ) {
        let mut after: BTreeMap<u64, Member> = after.into_iter().map(|m| (m.node.0, m)).collect();
        after.extend(before.iter().take(shared).map(|m| (m.node.0, m.clone())));
        let after: Vec<Member> = after.into_values().collect();
        let (from, to) = (place(64, replications.0, &before), place(64, replications.1, &after));
        let all = moves(&from, &to);
        let mut named = all.iter().map(|each| each.partition).peekable();
        for partition in from.partitions().all() {
            let sorted = |table: &RoutingTable| -> BTreeSet<NodeId> {
                table.preference_list(partition).iter().copied().collect()
            };
            let (mut homes, goal) = (sorted(&from), sorted(&to));
            prop_assert_eq!(homes != goal, named.peek() == Some(&partition));
            if homes == goal {
                continue;
            }
            named.next();
            let each = all.iter().find(|each| each.partition == partition).unwrap();
            for node in &each.lost {
                prop_assert!(homes.remove(node));
            }
            prop_assert_eq!(&homes, &each.sources.iter().copied().collect());
            for &node in &each.gained {
                prop_assert!(homes.insert(node));
            }
            prop_assert_eq!(homes, goal);
        }
        prop_assert_eq!(named.next(), None);
    }
}

/// Members with the node ids `ids`, spread over `zones` zones.
pub(crate) fn equals(ids: impl IntoIterator<Item = u64>, zones: u64) -> Vec<Member> {
    let member =
        |node| Member { node: NodeId(node), zone: format!("zone-{}", node % zones), weight: 1 };
    ids.into_iter().map(member).collect()
}

/// Number of replicas that must be sent between two tables.
pub(crate) fn moved(from: &RoutingTable, to: &RoutingTable) -> usize {
    moves(from, to).iter().map(|each| each.gained.len()).sum()
}

fn load(table: &RoutingTable, node: u64) -> usize {
    table.partitions_of(NodeId(node)).count()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// The newcomer's share has to move; everything else is waste. Measured: at most 1.1 times the
    /// minimum while members hold several hundred partitions each, 1.4 times at a hundred each,
    /// where the caps are coarse.
    #[test]
    fn a_join_moves_little_more_than_the_newcomers_share(
        count in 4..25_u64,
        base in 0..u64::MAX / 2,
        zones in prop_oneof![Just(1_u64), Just(3)],
    ) {
        let count = count.max(2 * zones);
        let before = place(1024, 3, &equals(base..base + count, zones));
        let after = place(1024, 3, &equals(base..=base + count, zones));
        let ideal = load(&after, base + count);
        let actual = moved(&before, &after);
        prop_assert!(ideal <= actual);
        prop_assert!(actual * 10 <= ideal * 13 + 10 * 16, "{actual} moved, {ideal} had to");
    }

    #[test]
    fn a_leave_moves_little_more_than_the_leavers_share(
        count in 5..25_u64,
        base in 0..u64::MAX / 2,
        leaver in any::<prop::sample::Index>(),
        zones in prop_oneof![Just(1_u64), Just(3)],
    ) {
        let count = count.max(2 * zones + 1);
        let leaver = base + leaver.index(usize::try_from(count).unwrap()) as u64;
        let before = place(1024, 3, &equals(base..base + count, zones));
        let rest = (base..base + count).filter(|&node| node != leaver);
        let after = place(1024, 3, &equals(rest, zones));
        let ideal = load(&before, leaver);
        let actual = moved(&before, &after);
        prop_assert!(ideal <= actual);
        prop_assert!(actual * 10 <= ideal * 13 + 10 * 16, "{actual} moved, {ideal} had to");
    }

    /// Changing one weight moves about the difference of the shares.
    ///
    /// About one set of ids in 10,000 hashes so unevenly that it exceeds this bound, so a new seed
    /// can fail: `count = 11, base = 1232449274400493670` moves 135 replicas where 83 have to. The
    /// hashed placement is a format and cannot be improved. `even.rs` tests its successor.
    #[test]
    fn a_heavier_member_takes_little_more_than_its_gain(
        count in 4..12_u64,
        base in 0..u64::MAX / 2,
    ) {
        let mut members = equals(base..base + count, 1);
        let before = place(1024, 1, &members);
        members[0].weight = 2;
        let after = place(1024, 1, &members);
        let ideal = load(&after, base).abs_diff(load(&before, base));
        let actual = moved(&before, &after);
        prop_assert!(actual * 10 <= ideal * 13 + 10 * 24, "{actual} moved, {ideal} had to");
    }
}

#[test]
fn a_large_cluster_is_placed_by_the_rules() {
    let table = check(8192, 3, &equals(0..200, 5));
    let loads: Vec<usize> = table.loads().map(|(_, load)| load).collect();
    assert_eq!(loads.iter().sum::<usize>(), 3 * 8192);
    // The cap only bounds loads from above; only the hash keeps nodes from being idle.
    assert!(*loads.iter().min().unwrap() > 122 / 2, "fair share 122.88, loads {loads:?}");
}

#[test]
fn two_members_of_one_zone_part_once_there_are_enough_zones() {
    let table = place(1024, 2, &equals([2, 4, 5], 2)); // 2 and 4 share zone 0
    let together = |partition: Partition| {
        table.is_home(NodeId(2), partition) && table.is_home(NodeId(4), partition)
    };
    assert!(!table.partitions().all().any(together));
    assert_eq!(load(&table, 5), 1024, "the only member of the other zone holds everything");
}

#[test]
fn a_replacement_takes_exactly_the_partitions_of_its_seat() {
    let epoch = |nodes: [u64; 5]| {
        let member = |node| Member { node: NodeId(node), zone: String::new(), weight: 1 };
        Epoch::new(1, Partitions::new(256).unwrap(), nodes.map(member).into()).unwrap()
    };
    let seat = |node| if node == NodeId(9) { NodeId(2) } else { node };
    let before = RoutingTable::new(&epoch([1, 2, 3, 4, 5]), ReplicationFactor::default());
    let replaced = epoch([1, 3, 4, 5, 9]).seated(seat).unwrap();
    let after = RoutingTable::new(&replaced, ReplicationFactor::default());
    for partition in before.partitions().all() {
        let seats = after.preference_list(partition).iter().map(|&node| seat(node));
        assert_eq!(seats.collect::<Vec<_>>(), before.preference_list(partition));
    }
    assert!(before.partitions_of(NodeId(2)).eq(after.partitions_of(NodeId(9))));
    assert_ne!(replaced.digest(), epoch([1, 3, 4, 5, 9]).digest());
    assert!(epoch([1, 2, 3, 4, 9]).seated(seat).is_err());
}
