//! The changes of the ring in a [`Plan`](super::Plan), and the faults that are aimed at them.
//!
//! Invariant: a change says what the operator wants, whatever the ring is by then. `moves` finds
//! the commands for it, or leaves it out.

use rand::{Rng, RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use starling_clock::NodeId;
use starling_storage::CrashMode;

use super::{Draw, Fault, FaultKind, Profile, Shape};

/// Faults and changes also name this many nodes that have not joined yet.
const JOINERS: u64 = 3;

/// What an operator does to the ring. A node that is no member stands for one that is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RingChange {
    /// New nodes join, and are added.
    Add {
        /// How many.
        count: u8,
        /// Keyspaces with fewer replicas get this many.
        replication: Option<u8>,
    },
    /// The node is removed, after keyspaces with too many replicas were altered.
    Remove(NodeId),
    /// A new node replaces this one.
    Replace(NodeId),
    /// The node is lost, and declared dead.
    DeclareDead {
        /// The node.
        node: NodeId,
        /// It is only cut off from the others, and returns after it was declared dead.
        is_running: bool,
        /// A new node replaces it, even if there are enough others.
        is_replaced: bool,
    },
    /// The node gets another zone and weight.
    Set {
        /// The node.
        node: NodeId,
        /// The zone.
        zone: &'static str,
        /// The weight.
        weight: u32,
    },
    /// A keyspace gets another number of replicas, and the cluster the nodes for that.
    Replication {
        /// Selects the keyspace; 0 is `default`.
        keyspace: usize,
        /// The number. If the keyspace has it already, it gets 3, or 1 instead of 3.
        replication: u8,
    },
    /// The placement becomes even.
    Rebalance,
    /// The change is cancelled.
    Cancel,
    /// The last command that set a target is given again.
    Again,
    /// Copying is limited, or paused by 0, for a while.
    Throttle {
        /// The limit.
        bytes_per_second: u64,
        /// For how long, in microseconds.
        length_us: u64,
    },
    /// Most voters are lost at once. The ring is recovered, and gets new nodes.
    Recover {
        /// Selects the nodes that are left.
        seed: u64,
    },
}

/// A moment of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// The first node installs an epoch in which learners copy.
    Copying,
    /// The first node installs a joint epoch.
    Joint,
    /// The first node installs the epoch after a switch.
    Switch,
}

/// A fault that waits for a moment of a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Aim {
    /// It waits until this many planned changes have begun.
    pub changes: usize,
    /// The moment.
    pub moment: Moment,
    /// It begins this much later, in microseconds.
    pub after_us: u64,
    /// How long it lasts.
    pub length_us: u64,
    /// What happens. A change does not wait for a stable ring.
    pub kind: FaultKind,
}

/// Draws changes between `begin_us` and `end_us`. With `has_faults`, also faults that are aimed at
/// them. Each step of a change takes at least `poll_us`.
pub(crate) fn draw(
    seed: u64,
    (nodes, has_faults): (u64, bool),
    poll_us: u64,
    (begin_us, end_us): (u64, u64),
) -> Vec<Fault> {
    let random = ChaCha8Rng::seed_from_u64(seed);
    let faults = Draw { nodes: nodes + JOINERS, victim: None, profile: Profile::All };
    let mut changes = Changes { random, faults, poll_us, has_faults, aims: Vec::new(), count: 0 };
    let mut planned = Vec::new();
    let mut from_us = begin_us + changes.random.random_range(0..=(end_us - begin_us) / 5);
    while from_us < end_us {
        let is_alone = nodes < 3 && changes.count == 0;
        let change = if is_alone { changes.growth() } else { changes.change() };
        changes.count += 1;
        changes.aim();
        let aims = changes.aims.drain(..).map(|aim| FaultKind::Aimed(Box::new(aim)));
        let kinds = std::iter::once(FaultKind::Change(change)).chain(aims);
        planned.extend(kinds.map(|kind| Fault { from_us, to_us: end_us, kind }));
        from_us += changes.random.random_range(1_000_000..5_000_000) + 2 * poll_us;
    }
    planned
}

struct Changes {
    random: ChaCha8Rng,
    faults: Draw,
    poll_us: u64,
    has_faults: bool,
    /// What is aimed at the last change.
    aims: Vec<Aim>,
    /// Changes so far.
    count: usize,
}

impl Changes {
    fn node(&mut self) -> NodeId {
        self.faults.node(&mut self.random)
    }

    fn one_of<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.random.random_range(0..all.len())]
    }

    fn growth(&mut self) -> RingChange {
        RingChange::Add { count: 2, replication: self.one_of(&[None, Some(3)]) }
    }

    fn change(&mut self) -> RingChange {
        let node = self.node();
        match self.random.random_range(0..if self.has_faults { 24 } else { 19 }) {
            0..4 => RingChange::Add { count: self.one_of(&[1, 1, 2]), replication: None },
            4 => self.growth(),
            5..9 => RingChange::Remove(node),
            9..11 => RingChange::Replace(node),
            11..13 => {
                let (zone, weight) = (self.one_of(&["", "a", "b"]), self.random.random_range(1..5));
                RingChange::Set { node, zone, weight }
            }
            13..19 => RingChange::Replication {
                keyspace: self.random.random_range(0..6),
                replication: self.one_of(&[1, 1, 2, 3, 3, 5, 5]),
            },
            19..23 => RingChange::DeclareDead {
                node,
                is_running: self.random.random(),
                is_replaced: self.random.random(),
            },
            _ => RingChange::Recover { seed: self.random.next_u64() },
        }
    }

    /// Draws what happens during the last change.
    fn aim(&mut self) {
        let moment = self.one_of(&[Moment::Copying, Moment::Joint]);
        let after_us = self.delay_us(moment);
        match self.random.random_range(0..12) {
            0 => self.order(moment, after_us, RingChange::Cancel),
            1 | 2 => {
                let change = self.change();
                self.order(moment, after_us, change);
            }
            3 => {
                let bytes_per_second = self.one_of(&[0, 20_000, 200_000]);
                let length_us = self.random.random_range(500_000..4_000_000);
                self.order(
                    Moment::Copying,
                    0,
                    RingChange::Throttle { bytes_per_second, length_us },
                );
            }
            4 | 5 => self.there_and_back(moment, after_us),
            _ => {}
        }
        let faults = if self.has_faults { self.random.random_range(0..4) } else { 0 };
        for _ in 0..faults {
            let moment =
                self.one_of(&[Moment::Copying, Moment::Joint, Moment::Joint, Moment::Switch]);
            let (after_us, kind) = (self.delay_us(moment), self.fault());
            let longest_us = self.one_of(&[300_000, 1_000_000, 3_000_000]);
            let length_us = self.random.random_range(10_000..longest_us);
            self.aims.push(Aim { changes: self.count, moment, after_us, length_us, kind });
        }
    }

    /// The change is cancelled and ordered again, and a node misses both.
    fn there_and_back(&mut self, moment: Moment, after_us: u64) {
        let pause_us = self.random.random_range(100_000..3_500_000);
        self.order(moment, after_us + 10_000, RingChange::Cancel);
        self.order(moment, after_us + pause_us, RingChange::Again);
        if self.has_faults {
            let kind = FaultKind::Partition(Shape::Split(vec![self.node()]));
            let length_us = pause_us + 500_000;
            self.aims.push(Aim { changes: self.count, moment, after_us, length_us, kind });
        }
    }

    fn order(&mut self, moment: Moment, after_us: u64, change: RingChange) {
        let kind = FaultKind::Change(change);
        self.aims.push(Aim { changes: self.count, moment, after_us, length_us: 0, kind });
    }

    /// Often before the other nodes have heard of the epoch, otherwise at any step of the phase.
    fn delay_us(&mut self, moment: Moment) -> u64 {
        let steps = if moment == Moment::Joint { 3 } else { 1 };
        let longest_us = self.one_of(&[200, 2_000, steps * self.poll_us, steps * self.poll_us]);
        self.random.random_range(0..longest_us)
    }

    fn fault(&mut self) -> FaultKind {
        let node = self.node();
        match self.random.random_range(0..16) {
            0..3 => FaultKind::Partition(Shape::Split(vec![node])),
            3 => FaultKind::Partition(Shape::Split(vec![node, self.node()])),
            4 => FaultKind::Partition(Shape::Deaf(node)),
            5 | 6 => FaultKind::Pause(node),
            7..10 => FaultKind::Crash {
                node,
                calls: self.random.random_range(0..12),
                mode: self.one_of(&[CrashMode::LoseUnsynced, CrashMode::Torn, CrashMode::KeepAll]),
                recovery: None,
            },
            10 | 11 => FaultKind::Replace { node },
            12 => FaultKind::KillAll,
            _ => self.faults.kind(&mut self.random),
        }
    }
}
