//! [`Plan`]: the faults of a run and their times, drawn from the seed in advance, so that they can
//! be printed and shrunk.
//!
//! Invariants:
//!
//! - The same seed, profile, nodes and duration give the same plan.
//! - Every fault begins after the cluster has formed and ends before the run does.
//! - Removing or shortening faults gives a valid plan: no fault depends on another.
//!
//! It does nothing itself: `faults` carries it out, and `damage` destroys data only as far as the
//! contract covers it.

mod changes;
mod machines;

use std::fmt;

use rand::{Rng, RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use starling_clock::NodeId;
use starling_storage::CrashMode;

pub use changes::{Aim, Moment, RingChange};
pub(crate) use machines::Machines;

/// How long a fault that destroys data waits until that is allowed, in microseconds.
const DESTROY_US: u64 = 20_000_000;

/// Links with this many bytes per millisecond deliver any message of a run within some
/// milliseconds.
const BRISK_BYTES_PER_MS: u64 = 1_000;

const DAY_MS: i64 = 24 * 3600 * 1000;

/// The kinds of faults in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
pub enum Profile {
    /// No faults.
    Calm,
    /// Partitions of all shapes; messages are delayed, lost, repeated and reordered.
    Net,
    /// Crashes, and disks that fail, fill up, slow down and lose data.
    Disk,
    /// Wall clocks, one or all, that are wrong, drift and jump, also by days; crashes.
    Clock,
    /// Only narrow links: every request learns its outcome in time.
    Queues,
    /// All of these, and paused and slow nodes. In some seeds the ring changes.
    All,
    /// The ring changes in every seed, and faults of all kinds are aimed at its phases.
    Ring,
    /// As `ring`, with topics and appends of several keys, and a twentieth of the usual load.
    Topics,
    /// As `all`, with values that expire, more wrong clocks, and a twentieth of the usual load. The ring
    /// changes in five seeds of eleven.
    Expiry,
    /// As `all`, with keys that are erased, and a twentieth of the usual load. The ring changes in five
    /// seeds of eleven.
    Erasures,
    /// As `all`, with work queues, and a twentieth of the usual load. The ring changes in five seeds of
    /// eleven, and keys are erased in two of five.
    Jobs,
    /// As `all`, with transactions on lists, and a twentieth of the usual load. The ring changes in five
    /// seeds of eleven.
    Lists,
    /// As `all`, with secondary indexes and their queries, and a twentieth of the usual load. The ring
    /// changes in five seeds of eleven.
    Indexes,
    /// As `all`, on three or four machines with several nodes each. Most faults strike whole machines.
    /// The placement is even, or is rebalanced. The ring changes otherwise in five seeds of eleven.
    Machines,
}

impl Profile {
    /// Whether the ring changes in every seed.
    pub fn changes_ring(self) -> bool {
        matches!(self, Self::Ring | Self::Topics)
    }
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Calm => "calm",
            Self::Net => "net",
            Self::Disk => "disk",
            Self::Clock => "clock",
            Self::Queues => "queues",
            Self::All => "all",
            Self::Ring => "ring",
            Self::Topics => "topics",
            Self::Expiry => "expiry",
            Self::Erasures => "erasures",
            Self::Jobs => "jobs",
            Self::Lists => "lists",
            Self::Indexes => "indexes",
            Self::Machines => "machines",
        })
    }
}

/// Which messages a partition blocks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shape {
    /// Between these nodes and all others.
    Split(Vec<NodeId>),
    /// From the first node to the second, in this direction only.
    OneWay(NodeId, NodeId),
    /// Each node hears only its neighbours.
    Ring,
    /// Between two halves, except for this node, which both can reach.
    Bridge(NodeId),
    /// Between all pairs without this node.
    Star(NodeId),
    /// From all others to this node; they still hear it.
    Deaf(NodeId),
}

impl Shape {
    /// Whether a message between two nodes is blocked. Nodes are given by index: id less one.
    pub fn cuts(&self, from: usize, to: usize, nodes: usize) -> bool {
        let index = |node: NodeId| usize::try_from(node.0 - 1).expect("nodes are few");
        let is_cut = match self {
            Self::Split(side) => {
                let inside = |at: usize| side.iter().any(|&node| index(node) == at);
                inside(from) != inside(to)
            }
            Self::OneWay(a, b) => (from, to) == (index(*a), index(*b)),
            Self::Ring => {
                let apart = (from + nodes - to) % nodes;
                apart != 1 && apart != nodes - 1
            }
            Self::Bridge(node) => {
                let half = |at: usize| at < nodes / 2;
                from != index(*node) && to != index(*node) && half(from) != half(to)
            }
            Self::Star(node) => from != index(*node) && to != index(*node),
            Self::Deaf(node) => to == index(*node),
        };
        is_cut && from != to
    }
}

/// What is wrong with a node's member list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WrongList {
    /// This member is missing.
    Lacks(NodeId),
    /// It has one member too many.
    Adds,
    /// The node is the only member.
    Alone,
}

/// A kind of fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FaultKind {
    /// Messages are lost, repeated and delayed.
    Rough {
        /// Lost messages per thousand.
        lost: u32,
        /// Repeated messages per thousand.
        repeated: u32,
        /// Longest extra delay, in microseconds.
        delay_us: u64,
    },
    /// Links are so narrow that queues of large messages fill up.
    Narrow {
        /// Bytes per millisecond that a link carries.
        bytes_per_ms: u64,
    },
    /// Some nodes do not hear some others.
    Partition(Shape),
    /// The node crashes at its n-th disk call from the start of the fault, and restarts when the
    /// fault ends. With `recovery`, it crashes once more at that call of the recovery.
    Crash {
        /// The node.
        node: NodeId,
        /// Disk calls until the crash.
        calls: u64,
        /// What is left of unsynced data.
        mode: CrashMode,
        /// Disk calls of the recovery until the second crash.
        recovery: Option<u64>,
    },
    /// The node stops for a while, and then continues without noticing.
    Pause(NodeId),
    /// Everything on the node takes `factor` times as long.
    Slow {
        /// The node.
        node: NodeId,
        /// The factor.
        factor: u64,
    },
    /// The node's disk takes `factor` times as long.
    SlowDisk {
        /// The node.
        node: NodeId,
        /// The factor.
        factor: u64,
    },
    /// The disk has room for only `room` more bytes. If that is an even number, the power fails
    /// meanwhile.
    Full {
        /// The node.
        node: NodeId,
        /// Bytes left.
        room: u64,
    },
    /// The n-th disk call from the start of the fault fails with EIO. A failed sync loses the data
    /// that it was for.
    Eio {
        /// The node.
        node: NodeId,
        /// Disk calls until the error.
        calls: u64,
    },
    /// Bits of a file at rest flip as soon as that is allowed. The node's disk is replaced when
    /// everything heals, or before.
    FlipBits {
        /// The node.
        node: NodeId,
        /// Selects the file and the bits.
        seed: u64,
    },
    /// A file at rest disappears as soon as that is allowed. The node's disk is replaced when
    /// everything heals, or before.
    LoseFile {
        /// The node.
        node: NodeId,
        /// Selects the file.
        seed: u64,
    },
    /// The node shuts down cleanly, and restarts when the fault ends.
    Stop {
        /// The node.
        node: NodeId,
    },
    /// The node restarts with a wrong member list, and again with the right one when the fault
    /// ends.
    Members {
        /// The node.
        node: NodeId,
        /// The wrong list.
        list: WrongList,
    },
    /// The node's disk is lost, and an operator replaces it with an empty one.
    Replace {
        /// The node.
        node: NodeId,
    },
    /// The node's disk returns to its state of some seconds ago: an operator restores a backup.
    Restore {
        /// The node.
        node: NodeId,
    },
    /// The node's wall clock is wrong until the fault ends.
    Skew {
        /// The node.
        node: NodeId,
        /// Milliseconds ahead; negative if behind.
        skew_ms: i64,
    },
    /// The node's wall clock runs fast or slow, and is corrected when the fault ends.
    Drift {
        /// The node.
        node: NodeId,
        /// Microseconds gained per second; negative if it runs slow.
        per_second_us: i64,
    },
    /// All wall clocks are wrong by the same amount until the fault ends.
    SkewAll {
        /// Milliseconds ahead; negative if behind.
        skew_ms: i64,
    },
    /// All nodes are killed at once, and restart when the fault ends.
    KillAll,
    /// Many requests go to one key.
    HotKey {
        /// Number of the key.
        key: u64,
        /// Requests to it per thousand.
        per_mille: u32,
    },
    /// An operator changes the ring, as soon as it is stable.
    Change(RingChange),
    /// Another fault, at a moment of a change that comes before this one ends.
    Aimed(Box<Aim>),
}

impl FaultKind {
    /// Whether it is only the operator's work, with all nodes alive.
    pub fn is_harmless(&self) -> bool {
        match self {
            Self::Change(change) => {
                !matches!(change, RingChange::DeclareDead { .. } | RingChange::Recover { .. })
            }
            Self::Aimed(aim) => aim.kind.is_harmless(),
            _ => false,
        }
    }

    /// The nodes that it hits, if it names any.
    pub(crate) fn nodes_mut(&mut self) -> Vec<&mut NodeId> {
        match self {
            Self::Partition(Shape::Split(nodes)) => nodes.iter_mut().collect(),
            Self::Partition(Shape::OneWay(from, to)) => vec![from, to],
            Self::Partition(Shape::Bridge(node) | Shape::Star(node) | Shape::Deaf(node))
            | Self::Crash { node, .. }
            | Self::Pause(node)
            | Self::Slow { node, .. }
            | Self::SlowDisk { node, .. }
            | Self::Full { node, .. }
            | Self::Eio { node, .. }
            | Self::FlipBits { node, .. }
            | Self::LoseFile { node, .. }
            | Self::Stop { node }
            | Self::Replace { node }
            | Self::Restore { node }
            | Self::Skew { node, .. }
            | Self::Drift { node, .. } => vec![node],
            // Only the first members have a member list.
            Self::Members { .. }
            | Self::Partition(Shape::Ring)
            | Self::Rough { .. }
            | Self::Narrow { .. }
            | Self::SkewAll { .. }
            | Self::KillAll
            | Self::HotKey { .. }
            | Self::Change(_)
            | Self::Aimed(_) => Vec::new(),
        }
    }

    /// Whether it destroys data permanently.
    pub fn destroys(&self) -> bool {
        matches!(
            self,
            Self::FlipBits { .. }
                | Self::LoseFile { .. }
                | Self::Replace { .. }
                | Self::Restore { .. }
        )
    }
}

/// A fault and its time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// When it begins, in microseconds from the start of the run.
    pub from_us: u64,
    /// When it ends.
    pub to_us: u64,
    /// What happens.
    pub kind: FaultKind,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = |us: u64| us / 1000;
        write!(f, "{:>8} ms to {:>8} ms: {:?}", ms(self.from_us), ms(self.to_us), self.kind)
    }
}

/// All faults of a run, in the order in which they begin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The faults.
    pub faults: Vec<Fault>,
}

impl Plan {
    /// Whether the plan does nothing but fill queues, and every queued message is still delivered
    /// soon.
    pub fn only_fills_queues(&self) -> bool {
        let is_brisk = |fault: &Fault| match fault.kind {
            FaultKind::Narrow { bytes_per_ms } => BRISK_BYTES_PER_MS <= bytes_per_ms,
            _ => false,
        };
        self.faults.iter().all(is_brisk)
    }

    /// Whether nothing goes wrong: at most, an operator changes the ring.
    pub fn is_harmless(&self) -> bool {
        self.faults.iter().all(|fault| fault.kind.is_harmless())
    }

    /// Whether the ring changes.
    pub fn changes_ring(&self) -> bool {
        self.faults.iter().any(|fault| matches!(fault.kind, FaultKind::Change(_)))
    }

    /// Adds changes of a ring of `nodes` nodes, each step of which takes at least `poll_us`. With
    /// `has_faults`, faults are aimed at them.
    pub(crate) fn add_changes(
        &mut self,
        seed: u64,
        (nodes, has_faults): (u64, bool),
        poll_us: u64,
        (begin_us, end_us): (u64, u64),
    ) {
        self.faults.extend(changes::draw(seed, (nodes, has_faults), poll_us, (begin_us, end_us)));
        self.faults.sort_by_key(|fault| fault.from_us);
    }

    /// Draws a plan between `begin_us` and `end_us` for nodes with the ids from 1 to `nodes`.
    pub fn draw(seed: u64, profile: Profile, nodes: u64, begin_us: u64, end_us: u64) -> Self {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut draw = Draw { nodes, victim: None, profile };
        let mut faults = Vec::new();
        if profile == Profile::Calm || end_us <= begin_us {
            return Self { faults };
        }
        // Some runs have a fault per second, others one in ten seconds.
        let pause_us = random.random_range(400_000..6_000_000_u64);
        // A change waits for every node, and has faults of its own.
        let pause_us = if profile.changes_ring() { 1_500_000 + pause_us } else { pause_us };
        let mut at_us = begin_us;
        loop {
            at_us += random.random_range(1..2 * pause_us);
            let length_us = match random.random_range(0..10) {
                0..5 => random.random_range(10_000..1_000_000),
                5..9 => random.random_range(500_000..5_000_000),
                _ => random.random_range(3_000_000..15_000_000),
            };
            if end_us <= at_us {
                break;
            }
            let kind = draw.kind(&mut random);
            if let FaultKind::Replace { node } | FaultKind::Restore { node } = kind
                && (matches!(
                    profile,
                    Profile::All
                        | Profile::Expiry
                        | Profile::Erasures
                        | Profile::Jobs
                        | Profile::Lists
                        | Profile::Indexes
                        | Profile::Machines
                ) || profile.changes_ring())
            {
                // Writes are in flight that this disk has acked and that others receive only after
                // its successor has copied from them.
                let kind = FaultKind::Partition(Shape::Star(node));
                let to_us = at_us + random.random_range(700_000..1_300_000);
                faults.push(Fault { from_us: at_us, to_us: to_us.min(end_us), kind });
                at_us = (at_us + random.random_range(50_000..300_000)).min(end_us);
            }
            // A fault that destroys data may have to wait.
            let length_us = if kind.destroys() { DESTROY_US } else { length_us };
            faults.push(Fault { from_us: at_us, to_us: (at_us + length_us).min(end_us), kind });
        }
        Self { faults }
    }
}

struct Draw {
    nodes: u64,
    /// The node whose data was destroyed last, until its disk is replaced.
    victim: Option<NodeId>,
    profile: Profile,
}

impl Draw {
    fn kind(&mut self, random: &mut ChaCha8Rng) -> FaultKind {
        let family = match self.profile {
            Profile::Queues => return Self::narrow(random, 10),
            Profile::Calm | Profile::Net => 0,
            Profile::Disk => 1,
            Profile::Clock => [1, 2, 2, 2][random.random_range(0..4)],
            Profile::Expiry => [0, 0, 1, 1, 1, 2, 2, 3][random.random_range(0..8)],
            Profile::All
            | Profile::Ring
            | Profile::Topics
            | Profile::Erasures
            | Profile::Jobs
            | Profile::Lists
            | Profile::Indexes
            | Profile::Machines => [0, 0, 0, 1, 1, 1, 2, 3][random.random_range(0..8)],
        };
        match family {
            0 => self.net(random),
            1 => self.disk(random),
            2 => self.clock(random),
            _ => self.pace(random),
        }
    }

    fn node(&self, random: &mut ChaCha8Rng) -> NodeId {
        NodeId(random.random_range(1..=self.nodes))
    }

    /// Links that carry at least 2 to the power of `least` bytes per millisecond.
    fn narrow(random: &mut ChaCha8Rng, least: u32) -> FaultKind {
        FaultKind::Narrow { bytes_per_ms: 1 << random.random_range(least..14) }
    }

    fn net(&self, random: &mut ChaCha8Rng) -> FaultKind {
        let node = self.node(random);
        let shape = match random.random_range(0..11) {
            10 => return Self::narrow(random, 6),
            0..3 => {
                return FaultKind::Rough {
                    lost: random.random_range(0..200),
                    repeated: random.random_range(0..100),
                    delay_us: 1000 << random.random_range(0..10),
                };
            }
            3..5 => Shape::Split(vec![node]),
            5 => {
                let side = (1..=self.nodes).map(NodeId).filter(|_| random.random_range(0..2) == 0);
                Shape::Split(side.collect())
            }
            6..8 => {
                let step = random.random_range(1..self.nodes.max(2));
                Shape::OneWay(node, NodeId((node.0 - 1 + step) % self.nodes + 1))
            }
            8 => [Shape::Ring, Shape::Deaf(node)][random.random_range(0..2)].clone(),
            _ => Shape::Bridge(node),
        };
        FaultKind::Partition(shape)
    }

    fn disk(&mut self, random: &mut ChaCha8Rng) -> FaultKind {
        let node = self.node(random);
        let calls_max = 1 << random.random_range(1..9);
        match random.random_range(0..27) {
            0..10 => FaultKind::Crash {
                node,
                calls: random.random_range(0..calls_max),
                mode: [
                    CrashMode::LoseUnsynced,
                    CrashMode::KeepPrefix,
                    CrashMode::Torn,
                    CrashMode::KeepAll,
                ][random.random_range(0..4)],
                recovery: (random.random_range(0..3) == 0).then(|| random.random_range(0..120)),
            },
            10..12 => FaultKind::SlowDisk { node, factor: 1 << random.random_range(1..9) },
            12..14 => FaultKind::Full { node, room: random.random_range(0..60_000) },
            14..18 => FaultKind::Eio { node, calls: random.random_range(0..200) },
            18..21 => FaultKind::Stop { node },
            21..23 => FaultKind::Replace { node: self.victim.take().unwrap_or(node) },
            23 => FaultKind::Restore { node: self.victim.take().unwrap_or(node) },
            26 => FaultKind::Members { node, list: self.wrong_list(node, random) },
            damage => {
                let node = *self.victim.get_or_insert(node);
                let seed = random.next_u64();
                if damage == 24 {
                    FaultKind::FlipBits { node, seed }
                } else {
                    FaultKind::LoseFile { node, seed }
                }
            }
        }
    }

    fn wrong_list(&self, node: NodeId, random: &mut ChaCha8Rng) -> WrongList {
        match (random.random_range(0..3), self.node(random)) {
            (0, other) if other != node => WrongList::Lacks(other),
            (1, _) if 1 < self.nodes => WrongList::Alone,
            _ => WrongList::Adds,
        }
    }

    fn clock(&self, random: &mut ChaCha8Rng) -> FaultKind {
        let node = self.node(random);
        let sign = if random.random_range(0..2) == 0 { 1 } else { -1 };
        let days_ms = sign * random.random_range(DAY_MS..400 * DAY_MS);
        match random.random_range(0..10) {
            0..2 => FaultKind::Skew { node, skew_ms: sign * random.random_range(1..450) },
            2..4 => FaultKind::Skew { node, skew_ms: sign * random.random_range(450..20_000) },
            4..6 => FaultKind::Skew { node, skew_ms: days_ms },
            6 => FaultKind::SkewAll { skew_ms: days_ms },
            7 => FaultKind::KillAll,
            _ => FaultKind::Drift { node, per_second_us: sign * random.random_range(10..100_000) },
        }
    }

    fn pace(&self, random: &mut ChaCha8Rng) -> FaultKind {
        let node = self.node(random);
        match random.random_range(0..4) {
            0..2 => FaultKind::Pause(node),
            2 => FaultKind::Slow { node, factor: 1 << random.random_range(1..8) },
            _ => FaultKind::HotKey {
                key: random.next_u64(),
                per_mille: random.random_range(300..1_000),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_seed_gives_one_plan() {
        let end_us = 600_000_000;
        let mut kinds = std::collections::BTreeSet::new();
        for seed in 0..50 {
            let plan = Plan::draw(seed, Profile::All, 5, 1_000_000, end_us);
            assert_eq!(plan, Plan::draw(seed, Profile::All, 5, 1_000_000, end_us));
            assert!(plan.faults.is_sorted_by_key(|fault| fault.from_us));
            assert!(plan.faults.iter().all(|it| it.from_us <= it.to_us && it.to_us <= end_us));
            let name = |fault: &Fault| {
                let kind = format!("{:?}", fault.kind);
                kind.split([' ', '(']).next().unwrap_or_default().to_owned()
            };
            kinds.extend(plan.faults.iter().map(name));
        }
        assert_eq!(kinds.len(), 20, "{kinds:?}");
        assert!(Plan::draw(1, Profile::Calm, 5, 0, end_us).faults.is_empty());
    }
}
