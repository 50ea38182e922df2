//! [`ClusterTime`]: clusters with wrong wall clocks, and the time they agree on.

use proptest::prelude::*;
use starling_clock::{ALONE_MS, AgeClock, ClusterTime, HybridTime, NodeId, TimeReport};

const START_MS: u64 = 1_700_000_000_000;
const DAY_MS: i64 = 24 * 3600 * 1000;
const HOUR_MS: i64 = 3600 * 1000;

/// Nodes that exchange reports once a second while they run and are not cut off.
struct Cluster {
    passed_ms: u64,
    nodes: Vec<Node>,
    /// Pairs of nodes that do not hear each other.
    cuts: Vec<(usize, usize)>,
}

struct Node {
    time: Option<ClusterTime>,
    skew_ms: i64,
    is_cut: bool,
}

impl Cluster {
    fn new(skews_ms: &[i64]) -> Self {
        let node = |&skew_ms| Node { time: None, skew_ms, is_cut: false };
        let mut cluster =
            Self { passed_ms: 0, nodes: skews_ms.iter().map(node).collect(), cuts: Vec::new() };
        (0..skews_ms.len()).for_each(|node| cluster.start(node, 0));
        cluster.pass(5);
        cluster
    }

    fn mono_us(&self) -> u64 {
        self.passed_ms * 1000
    }

    fn true_ms(&self) -> u64 {
        START_MS + self.passed_ms
    }

    fn wall_ms(&self, node: usize) -> u64 {
        self.true_ms().saturating_add_signed(self.nodes[node].skew_ms)
    }

    fn start(&mut self, node: usize, kept_ms: u64) {
        let (mono_us, wall_ms) = (self.mono_us(), self.wall_ms(node));
        let (members, kept) = (self.nodes.len(), HybridTime::new(kept_ms, 0));
        let time = ClusterTime::new(members, kept, AgeClock::default(), mono_us, wall_ms);
        self.nodes[node].time = Some(time);
    }

    fn pass(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.passed_ms += 1000;
            self.talk();
        }
    }

    fn talk(&mut self) {
        let mono_us = self.mono_us();
        for from in 0..self.nodes.len() {
            let wall_ms = self.wall_ms(from);
            let Node { time: Some(time), is_cut, .. } = &mut self.nodes[from] else { continue };
            time.reckon(mono_us, wall_ms);
            let (told, is_cut) = (time.told(mono_us, wall_ms), *is_cut);
            for to in (0..self.nodes.len()).filter(|&to| to != from && !is_cut) {
                if self.cuts.contains(&(from.min(to), from.max(to))) {
                    continue;
                }
                let wall_ms = self.wall_ms(to);
                if let Node { time: Some(time), is_cut: false, .. } = &mut self.nodes[to] {
                    time.hear(NodeId(from as u64), told, mono_us, wall_ms);
                }
            }
        }
    }

    /// How far a node's time is ahead of the true one.
    fn ahead_ms(&self, node: usize) -> Option<i64> {
        let now_ms = self.nodes[node].time.as_ref()?.now_ms(self.mono_us())?;
        Some(now_ms.cast_signed() - self.true_ms().cast_signed())
    }

    fn all_ahead_ms(&self) -> Vec<i64> {
        (0..self.nodes.len()).filter_map(|node| self.ahead_ms(node)).collect()
    }
}

#[test]
fn one_wrong_clock_moves_nothing_and_is_told_so() {
    for wrong_ms in [HOUR_MS, -HOUR_MS, 400 * DAY_MS, i64::MIN / 2, i64::MAX] {
        let mut cluster = Cluster::new(&[0, 0, 0]);
        cluster.nodes[0].skew_ms = wrong_ms;
        cluster.pass(60);
        assert_eq!(cluster.all_ahead_ms(), [0; 3]);
        let ahead_ms = cluster.nodes[0].time.as_ref().unwrap().wall_ahead_ms();
        assert!(HOUR_MS <= ahead_ms.abs() && ahead_ms.signum() == wrong_ms.signum());
        // Nor after a restart, or alone.
        let kept_ms = cluster.true_ms();
        cluster.start(0, kept_ms);
        cluster.pass(1);
        assert_eq!(cluster.all_ahead_ms(), [0; 3]);
        cluster.nodes[0].is_cut = true;
        cluster.pass(3600);
        assert_eq!(cluster.all_ahead_ms(), [0; 3]);
    }
}

#[test]
fn of_two_members_the_smaller_time_counts() {
    let mut cluster = Cluster::new(&[0, 0]);
    cluster.nodes[1].skew_ms = DAY_MS;
    cluster.pass(60);
    assert_eq!(cluster.all_ahead_ms(), [0, 0]);
}

#[test]
fn a_member_that_is_out_of_order_does_not_use_up_the_stamps() {
    let mut cluster = Cluster::new(&[0, 0, 0]);
    let (mono_us, wall_ms) = (cluster.mono_us(), cluster.true_ms());
    for time_ms in [HybridTime::PHYSICAL_MS_MAX, u64::MAX] {
        let told = TimeReport { wall_ms: time_ms, time_ms, age_ms: wall_ms, ttl_ms: 0 };
        cluster.nodes[0].time.as_mut().unwrap().hear(NodeId(2), told, mono_us, wall_ms);
        assert_eq!(cluster.all_ahead_ms(), [0; 3]);
    }
}

#[test]
fn a_node_that_starts_alone_goes_on_from_what_it_kept() {
    let mut cluster = Cluster::new(&[0, 0, 0]);
    let kept_ms = cluster.true_ms();
    cluster.pass(600);
    cluster.nodes[0] = Node { time: None, skew_ms: DAY_MS, is_cut: true };
    cluster.start(0, kept_ms);
    assert_eq!(cluster.ahead_ms(0), None, "somebody may still be heard");
    cluster.pass(ALONE_MS.div_ceil(1000));
    assert_eq!(cluster.ahead_ms(0), Some(-600_000), "behind by as long as it was down");
    // A time seen by a client is accepted if the wall clock agrees.
    let seen = |ms| HybridTime::new(ms, 0);
    let (mono_us, now_ms) = (cluster.mono_us(), cluster.true_ms());
    let wall_ms = cluster.wall_ms(0);
    let time = cluster.nodes[0].time.as_mut().unwrap();
    time.hear_client(seen(wall_ms + 1), mono_us, wall_ms);
    assert_eq!(cluster.ahead_ms(0), Some(-600_000));
    let time = cluster.nodes[0].time.as_mut().unwrap();
    time.hear_client(seen(now_ms), mono_us, wall_ms);
    assert_eq!(cluster.ahead_ms(0), Some(0));
    cluster.nodes[0].is_cut = false;
    cluster.pass(1);
    assert_eq!(cluster.all_ahead_ms(), [0; 3]);
    // A new node has no time to continue from.
    cluster.nodes[0] = Node { time: None, skew_ms: DAY_MS, is_cut: true };
    cluster.start(0, 0);
    cluster.pass(60);
    assert_eq!(cluster.ahead_ms(0), None);
}

#[test]
fn when_all_were_ahead_the_time_goes_on_and_is_caught_up_with() {
    const AHEAD_MS: i64 = HOUR_MS / 2;
    let mut cluster = Cluster::new(&[0, 0, 0]);
    cluster.nodes.iter_mut().for_each(|node| node.skew_ms = AHEAD_MS);
    cluster.pass(3);
    assert_eq!(cluster.all_ahead_ms(), [AHEAD_MS; 3]);
    cluster.nodes.iter_mut().for_each(|node| node.skew_ms = 0);
    for passed_s in [60, 600] {
        let before_ms = cluster.true_ms() + cluster.ahead_ms(0).unwrap().cast_unsigned();
        cluster.pass(passed_s);
        let now_ms = cluster.true_ms() + cluster.ahead_ms(0).unwrap().cast_unsigned();
        let ran_ms = now_ms - before_ms;
        let slower_ms = passed_s * 1000 * 15 / 16;
        assert!((slower_ms..slower_ms + 1000).contains(&ran_ms), "{ran_ms}");
    }
    // All restart, one of them after a long time: the other two know better.
    let kept_ms = cluster.true_ms() + cluster.ahead_ms(0).unwrap().cast_unsigned();
    let old_ms = START_MS;
    for (node, kept_ms) in [old_ms, kept_ms, kept_ms].into_iter().enumerate() {
        cluster.start(node, kept_ms);
    }
    cluster.pass(2);
    assert!(cluster.all_ahead_ms().iter().all(|&ahead_ms| AHEAD_MS / 2 < ahead_ms));
    cluster.pass(16 * 1800);
    assert_eq!(cluster.all_ahead_ms(), [0; 3]);
}

#[test]
fn a_node_that_starts_while_all_clocks_jump_follows_no_sooner_than_the_others() {
    let mut cluster = Cluster::new(&[0; 5]);
    let kept_ms = cluster.true_ms();
    cluster.nodes.iter_mut().for_each(|node| node.skew_ms = DAY_MS);
    cluster.start(0, kept_ms);
    let (mono_us, wall_ms) = (cluster.mono_us(), cluster.wall_ms(0));
    let told = cluster.nodes[1].time.as_ref().unwrap().told(mono_us, wall_ms);
    cluster.nodes[0].time.as_mut().unwrap().hear(NodeId(1), told, mono_us, wall_ms);
    assert_eq!(cluster.all_ahead_ms(), [0; 5]);
    cluster.pass(3);
    assert_eq!(cluster.all_ahead_ms(), [DAY_MS; 5]);
}

/// The clocks of a minority are arbitrary.
fn skews() -> impl Strategy<Value = (Vec<i64>, Vec<i64>)> {
    (1_usize..5).prop_flat_map(|liars| {
        let wrong = prop_oneof![-400 * DAY_MS..400 * DAY_MS, Just(i64::MIN / 2), Just(i64::MAX)];
        let right = prop::collection::vec(-200..200_i64, liars + 1..liars + 4);
        (right, prop::collection::vec(wrong, liars))
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, ..ProptestConfig::default() })]

    #[test]
    fn a_minority_of_liars_moves_it_by_nothing_beyond_what_the_others_say(
        (right, wrong) in skews(),
        again in any::<prop::sample::Index>(),
    ) {
        let skews: Vec<i64> = right.iter().chain(&wrong).copied().collect();
        let mut cluster = Cluster::new(&vec![0; skews.len()]);
        for (node, &skew_ms) in cluster.nodes.iter_mut().zip(&skews) {
            node.skew_ms = skew_ms;
        }
        let mut last = vec![0; skews.len()];
        for round in 0..60 {
            if round == 30 {
                let kept_ms = cluster.true_ms();
                cluster.start(again.index(skews.len()), kept_ms);
            }
            cluster.pass(1);
            for (node, last) in last.iter_mut().enumerate() {
                let ahead_ms = cluster.ahead_ms(node).expect("all are heard");
                prop_assert!((-200..=200).contains(&ahead_ms), "{ahead_ms} at node {node}");
                let now_ms = cluster.true_ms().saturating_add_signed(ahead_ms);
                prop_assert!(*last <= now_ms || round == 30);
                *last = now_ms;
            }
        }
    }

    /// Whatever all clocks do, any node can overwrite what another stamped a second earlier.
    #[test]
    fn no_time_is_taken_back(
        jumps in prop::collection::vec((prop::collection::vec(-9..9_i64, 3), 1..20_u64), 1..20),
    ) {
        let mut cluster = Cluster::new(&[0, 0, 0]);
        for (days, seconds) in jumps {
            for (node, days) in cluster.nodes.iter_mut().zip(days) {
                node.skew_ms = days * DAY_MS;
            }
            for _ in 0..seconds {
                let greatest = *cluster.all_ahead_ms().iter().max().unwrap();
                let before_ms = cluster.true_ms().saturating_add_signed(greatest);
                cluster.pass(1);
                for ahead_ms in cluster.all_ahead_ms() {
                    prop_assert!(before_ms <= cluster.true_ms().saturating_add_signed(ahead_ms));
                }
            }
        }
    }

    /// Clocks jump, links break, nodes restart and lose their disks. Then all hear each other, and
    /// go by the same time: none refuses what another has stamped.
    #[test]
    fn all_go_by_the_same_time_once_they_hear_each_other(
        steps in prop::collection::vec(
            (
                prop_oneof![Just(0), -9..9_i64],
                prop::collection::vec((0..5_usize, 0..5_usize), 0..10),
                prop::option::of((0..5_usize, any::<bool>())),
                0..4_u64,
            ),
            1..20,
        ),
    ) {
        let mut cluster = Cluster::new(&[0; 5]);
        for (days, cuts, restarted, seconds) in steps {
            cluster.nodes.iter_mut().for_each(|node| node.skew_ms = days * DAY_MS);
            cluster.cuts = cuts.into_iter().map(|(one, two)| (one.min(two), one.max(two))).collect();
            if let Some((node, is_wiped)) = restarted {
                let mono_us = cluster.mono_us();
                let known_ms = cluster.nodes[node].time.as_ref().unwrap().known_ms(mono_us);
                cluster.start(node, if is_wiped { 0 } else { known_ms });
            }
            cluster.pass(seconds);
        }
        cluster.nodes.iter_mut().for_each(|node| node.skew_ms = 0);
        cluster.cuts.clear();
        cluster.pass(11);
        let ahead_ms = cluster.all_ahead_ms();
        prop_assert_eq!(ahead_ms.len(), 5);
        let spread_ms = ahead_ms.iter().max().unwrap() - ahead_ms.iter().min().unwrap();
        prop_assert!(spread_ms <= 1, "{:?}", ahead_ms);
    }
}

#[test]
fn a_time_with_all_nodes_off_counts_for_values_though_a_slow_clock_is_heard_first() {
    let (kept, wall_ms) = (HybridTime::new(START_MS, 0), START_MS + 60_000);
    let mut time = ClusterTime::new(3, kept, AgeClock::default(), 0, wall_ms);
    time.hear(
        NodeId(2),
        TimeReport { wall_ms: START_MS - 60_000, ..TimeReport::default() },
        0,
        wall_ms,
    );
    assert!(time.is_confirmed() && !time.knows_ttl());

    let mut without_third = time.clone();
    without_third.reckon(2_000_000, wall_ms + 2_000);
    assert!(without_third.knows_ttl());

    time.hear(NodeId(3), TimeReport { wall_ms, ..TimeReport::default() }, 0, wall_ms);
    assert_eq!((time.knows_ttl(), time.ttl_ms(0)), (true, wall_ms));
}

/// A learner sets deadlines by its own clock, and has run while the only member was off.
#[test]
fn values_expire_by_the_time_of_a_node_that_does_not_vote() {
    let mut time = ClusterTime::new(1, HybridTime::ZERO, AgeClock::default(), 0, START_MS);
    time.follow(START_MS + 322, 0, START_MS);
    assert_eq!(time.ttl_ms(0), START_MS);
    time.follow_ttl(START_MS + 322, 0);
    assert_eq!(time.ttl_ms(0), START_MS + 322);
}
