//! [`Placement`]: the replicas of each partition in each epoch, and which quorums must meet.
//!
//! Invariants:
//!
//! - An answer counts for the sides of its epoch: the old one, and in a joint epoch both.
//! - After a switch, every replica has what was acknowledged before the joint epoch (G12).
//!
//! It judges nothing.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use starling_clock::NodeId;
use starling_wire::{Level, RingPhase};

use crate::history::{History, KeyspaceFacts, Sides};

/// A partition of a keyspace in one epoch.
#[derive(Clone, Debug)]
pub(crate) struct Stage {
    pub(crate) epoch: u64,
    /// From its first installation to that of the next epoch.
    pub(crate) during_us: RangeInclusive<u64>,
    pub(crate) sides: Sides,
    /// Quorums need both sides, which differ.
    pub(crate) is_joint: bool,
    /// The nodes that count in this epoch or a later one.
    pub(crate) homes: Homes,
    /// How often the partition has moved before.
    moves: u32,
    /// The next epoch is the switch.
    is_last: bool,
    /// Replicas of the old side that are dead in this epoch, and in the end.
    dead: (u8, u8),
}

/// The nodes that are replicas of a partition from some epoch on, each for its time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Homes {
    pub(crate) tenures: BTreeMap<NodeId, RangeInclusive<u64>>,
    /// The number of replicas after each switch, and its time.
    pub(crate) switches: Vec<(u64, u8)>,
}

impl Homes {
    /// These nodes, at all times.
    pub(crate) fn always(nodes: &[NodeId]) -> Self {
        let tenures = nodes.iter().map(|&node| (node, 0..=u64::MAX)).collect();
        Self { tenures, switches: Vec::new() }
    }

    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.tenures.keys().copied().collect()
    }

    /// How many of them must have an event by then that `required` had.
    pub(crate) fn holders(&self, required: u8, until_us: u64) -> u8 {
        let before = self.switches.iter().filter(|(at_us, _)| *at_us <= until_us);
        before.map(|(_, replicas)| *replicas).fold(required, u8::min)
    }
}

/// So many of one side's replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Count {
    /// How often the partition had moved before this side was the old one; `None` if it never was.
    moves: Option<u32>,
    pub(crate) required: u8,
    pub(crate) replicas: u8,
}

impl Count {
    pub(crate) fn is_majority(self) -> bool {
        self.replicas < 2 * self.required
    }
}

/// The replicas that an answer stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Quorum {
    pub(crate) epoch: u64,
    pub(crate) old: Count,
    /// In a joint epoch, if the partition moves.
    pub(crate) new: Option<Count>,
    /// Nodes that were declared dead could have given the answer alone.
    is_of_the_dead: bool,
    /// The epoch was recorded, not inferred from the time.
    is_sure: bool,
}

impl Quorum {
    fn counts(self) -> impl Iterator<Item = Count> {
        std::iter::once(self.old).chain(self.new)
    }

    /// The fewest replicas on any side; 0 for ANY.
    pub(crate) fn required(self) -> u8 {
        self.counts().map(|count| count.required).min().unwrap_or(0)
    }

    pub(crate) fn is_majority(self) -> bool {
        self.counts().all(Count::is_majority)
    }

    /// Whether a `later` quorum must include a replica that has what this one had.
    pub(crate) fn meets(self, later: Self) -> bool {
        let overlap = |one: Count| {
            let is_same = |other: &Count| one.moves.is_some() && one.moves == other.moves;
            later.counts().filter(is_same).any(|other| one.replicas < one.required + other.required)
        };
        if self.counts().any(overlap) {
            return true;
        }
        let last = |quorum: Self| quorum.counts().map(|count| count.moves).max().flatten();
        let is_handed_over = last(self) < later.old.moves;
        // A replica that has missed a switch was declared dead, or refuses to answer.
        let is_behind = last(later) < self.old.moves && !later.is_of_the_dead;
        if self.required() == 0 || later.required() == 0 {
            return false;
        }
        let is_all = |count: Count| count.required == count.replicas;
        let by_level =
            self.is_majority() && later.is_majority() || is_all(self.old) || is_all(later.old);
        is_handed_over && self.is_sure && later.is_sure || (is_handed_over || is_behind) && by_level
    }
}

/// The stages of each partition of the ring, by keyspace.
#[derive(Debug)]
pub(crate) struct Placement<'a> {
    history: &'a History,
    stages: BTreeMap<&'a str, Vec<Vec<Stage>>>,
}

impl<'a> Placement<'a> {
    pub(crate) fn new(history: &'a History) -> Self {
        let of_keyspace = |(name, facts): (&'a String, &KeyspaceFacts)| {
            let stages = (0..facts.homes.len()).map(|it| stages_of(history, (name, facts), it));
            (name.as_str(), stages.collect())
        };
        Self { history, stages: history.keyspaces.iter().map(of_keyspace).collect() }
    }

    /// The stages of a partition, in order; none if the keyspace is unknown.
    pub(crate) fn stages(&self, keyspace: &str, partition: u32) -> &[Stage] {
        let all = self.stages.get(keyspace).and_then(|all| all.get(partition as usize));
        all.map_or(&[], Vec::as_slice)
    }

    /// # Panics
    /// If the keyspace is unknown.
    pub(crate) fn stage(&self, keyspace: &str, partition: u32, epoch: u64) -> &Stage {
        let stages = self.stages(keyspace, partition);
        &stages[stages.partition_point(|stage| stage.epoch <= epoch).saturating_sub(1)]
    }

    /// The epoch of an operation's answer.
    pub(crate) fn epoch_of(&self, index: usize) -> u64 {
        let History { answered_in, operations, rings, .. } = self.history;
        answered_in.get(&index).copied().unwrap_or_else(|| {
            let at_us = operations[index].to_us.unwrap_or(operations[index].from_us);
            let ring = rings.iter().rfind(|(_, ring)| ring.from_us <= at_us);
            ring.map_or(1, |(epoch, _)| *epoch)
        })
    }

    /// The quorum that an operation stands for in a partition; `None` if its keyspace is unknown.
    pub(crate) fn quorum(&self, index: usize, partition: u32) -> Option<Quorum> {
        let operation = &self.history.operations[index];
        let level = operation.level(self.history.keyspaces.get(&operation.keyspace)?);
        let stage = self.stage(&operation.keyspace, partition, self.epoch_of(index));
        Some(Quorum { is_sure: !self.history.installs.is_empty(), ..stage.quorum(level) })
    }

    /// All nodes that ever counted for a partition.
    pub(crate) fn all_homes(&self, keyspace: &str, partition: u32) -> Vec<NodeId> {
        self.stages(keyspace, partition).first().map_or_else(Vec::new, |it| it.homes.nodes())
    }

    /// Whether a node may have dropped what it had of a partition: it has left both sides, or was a
    /// learner, which may start from nothing again.
    pub(crate) fn may_have_dropped(&self, node: NodeId, keyspace: &str, partition: u32) -> bool {
        let stages = self.stages(keyspace, partition);
        let is_on = |it: &Stage| it.sides.old.contains(&node) || it.sides.new.contains(&node);
        stages.iter().any(is_on) && !stages.iter().all(|stage| stage.sides.old.contains(&node))
    }
}

impl Stage {
    fn quorum(&self, level: Level) -> Quorum {
        let count = |side: &[NodeId], moves| {
            let replicas = u8::try_from(side.len()).unwrap_or(u8::MAX);
            Count { moves, required: History::required(level, replicas), replicas }
        };
        let mut old = count(&self.sides.old, Some(self.moves));
        let mut new = None;
        if self.is_joint {
            old.required = old.required.min(old.replicas - self.dead.0);
            let side = count(&self.sides.new, self.is_last.then_some(self.moves + 1));
            new = Some(Count { required: side.required.min(side.replicas), ..side });
        }
        let is_of_the_dead = old.required <= self.dead.1;
        Quorum { epoch: self.epoch, old, new, is_of_the_dead, is_sure: false }
    }

    /// The nodes whose answers count.
    pub(crate) fn voters(&self) -> impl Iterator<Item = NodeId> {
        let Sides { old, new } = &self.sides;
        old.iter().chain(new.iter().filter(|it| self.is_joint && !old.contains(it))).copied()
    }
}

fn stages_of(
    history: &History,
    (name, facts): (&str, &KeyspaceFacts),
    partition: usize,
) -> Vec<Stage> {
    let stage = |epoch, from_us, sides: Sides| Stage {
        epoch,
        during_us: from_us..=u64::MAX,
        sides,
        is_joint: false,
        homes: Homes::default(),
        moves: 0,
        is_last: false,
        dead: (0, 0),
    };
    let mut stages: Vec<Stage> = Vec::new();
    for (&epoch, ring) in &history.rings {
        let Some(sides) = ring.sides.get(name).and_then(|it| it.get(partition)) else { continue };
        let dead = |dead: &[NodeId]| {
            u8::try_from(sides.old.iter().filter(|it| dead.contains(it)).count()).unwrap_or(u8::MAX)
        };
        let mut next = Stage {
            is_joint: ring.phase == RingPhase::Joint && sides.differ(),
            dead: (dead(&ring.dead), history.ring().map_or(0, |last| dead(&last.dead))),
            ..stage(epoch, if stages.is_empty() { 0 } else { ring.from_us }, sides.clone())
        };
        if let Some(before) = stages.last_mut() {
            before.is_last =
                Sides { old: before.sides.old.clone(), new: sides.old.clone() }.differ();
            before.during_us = *before.during_us.start()..=ring.from_us;
            next.moves = before.moves + u32::from(before.is_last);
        }
        stages.push(next);
    }
    if stages.is_empty() {
        let homes = &facts.homes[partition];
        stages.push(stage(1, 0, Sides { old: homes.clone(), new: homes.clone() }));
    }
    for first in 0..stages.len() {
        stages[first].homes = homes_of(&stages[first..]);
    }
    stages
}

fn homes_of(stages: &[Stage]) -> Homes {
    let mut homes = Homes::default();
    for (number, stage) in stages.iter().enumerate() {
        // An operation may have begun before the epoch of its answer.
        let from_us = if number == 0 { 0 } else { *stage.during_us.start() };
        for node in stage.voters() {
            let tenure = homes.tenures.entry(node).or_insert(from_us..=0);
            *tenure = *tenure.start()..=*stage.during_us.end();
        }
        if let Some(next) = stages.get(number + 1).filter(|_| stage.is_last) {
            let replicas = u8::try_from(next.sides.old.len()).unwrap_or(u8::MAX);
            homes.switches.push((*next.during_us.start(), replicas));
        }
    }
    homes
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Builder, KEYSPACE};
    use super::*;

    /// From nodes 1 to 3 to nodes 1 to 5. The joint epoch 3 falls back, and 5 ends in the switch.
    fn quorum(epoch: u64, level: Level) -> Quorum {
        let mut builder = Builder::new();
        let (old, new): (&[u64], &[u64]) = (&[1, 2, 3], &[1, 2, 3, 4, 5]);
        for (epoch, phase) in (2..).zip([RingPhase::Copying, RingPhase::Joint].repeat(2)) {
            builder.epoch(epoch, epoch * 100, phase, (old, new));
        }
        builder.epoch(6, 600, RingPhase::Stable, (new, new));
        let stage = Placement::new(&builder.history).stage(KEYSPACE, 0, epoch).clone();
        Quorum { is_sure: true, ..stage.quorum(level) }
    }

    #[test]
    fn a_level_counts_for_each_side_of_its_epoch() {
        let counts = |epoch| quorum(epoch, Level::Quorum).counts().map(|it| it.required).collect();
        assert_eq!([2, 5, 6].map::<_, Vec<u8>>(counts), [vec![2], vec![2, 3], vec![3]]);
        assert!(quorum(2, Level::Two).is_majority() && !quorum(5, Level::Two).is_majority());
    }

    #[test]
    fn quorums_meet_on_one_side_or_by_the_handover() {
        let meets = |(first, level), (later, read)| quorum(first, level).meets(quorum(later, read));
        assert!(meets((2, Level::Quorum), (5, Level::Quorum)));
        assert!(meets((5, Level::Quorum), (6, Level::Quorum)));
        assert!(meets((6, Level::Quorum), (4, Level::Quorum)));
        assert!(!meets((5, Level::Two), (6, Level::Quorum)), "2 and 3 of 5");
        assert!(!meets((2, Level::One), (5, Level::One)));
        assert!(meets((3, Level::One), (6, Level::One)), "it was before the last joint epoch");
        assert!(!meets((3, Level::Any), (6, Level::All)));
    }
}
