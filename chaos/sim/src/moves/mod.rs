//! Changes of the ring in a simulated cluster: nodes join and leave, an operator gives commands,
//! and faults are aimed at the phases.
//!
//! Invariants:
//!
//! - Nothing here changes a ring by itself: it sends the requests of `starling ring`.
//! - An epoch is in the history as soon as one node has installed it.
//!
//! This file records the epochs, and says when a change is over.

mod aiming;
mod joining;
mod operator;
mod orders;

use starling_clock::{NodeId, Stamp};
use starling_core::Core;
use starling_ring::Epoch;
use starling_wire::RingPhase;

use crate::history::{History, Install, RingFacts, Sides};
use crate::node::Node;
use crate::plan::Moment;
use crate::world::World;

pub(crate) use joining::JOINS;
pub(crate) use operator::{RING_OPERATOR, RingOperator, request_of};
pub(crate) use orders::NODES_MIN;

/// The epoch, the stamp of the keyspaces and their number, when a node's ring was last recorded.
pub(crate) type Noted = (u64, Stamp, usize);

impl World {
    /// The latest epoch that a node has installed.
    pub(crate) fn ring(&self) -> &RingFacts {
        self.history.ring().expect("the first epoch is there from the start")
    }

    /// Its number.
    pub(crate) fn epoch(&self) -> u64 {
        self.history.rings.keys().next_back().copied().unwrap_or(1)
    }

    /// Records the epoch and the keyspaces of a node, if they are new.
    pub(crate) fn note_ring(&mut self, node: usize) {
        let (known, latest) = (self.nodes.len(), self.epoch());
        let Node { id, running: Some(running), .. } = &mut self.nodes[node] else { return };
        let core = &running.core;
        if core.keyspaces().ring().is_none() {
            return;
        }
        let epoch = core.cluster().epoch().number();
        let noted = (epoch, core.keyspaces_stamp(), core.keyspaces().iter().count());
        let before = std::mem::replace(&mut running.noted, noted);
        if before == noted {
            return;
        }
        let (at_us, id) = (self.now_us, *id);
        let (ring, digest) = facts_of(core, known, at_us);
        if before.0 != epoch {
            self.history.installs.push(Install { at_us, node: id, epoch, digest });
            let RingFacts { phase, layout, target, members, dead, .. } = &ring;
            self.trace.note(at_us, id.0, 28, digest, || {
                format!("installs epoch {epoch}, {phase:?}: {layout:?} to {target:?} of {members:?}, dead {dead:?}")
            });
        }
        let moment = match (self.ring().phase, ring.phase) {
            _ if epoch <= latest => None,
            (_, RingPhase::Copying) => Some(Moment::Copying),
            (_, RingPhase::Joint) => Some(Moment::Joint),
            (RingPhase::Joint, RingPhase::Stable) => Some(Moment::Switch),
            (_, RingPhase::Stable) => None,
        };
        self.history.note_ring(epoch, ring);
        if let Some(moment) = moment {
            self.take_aim(moment);
        }
    }

    /// Whether the operator has nothing left to do, no change is in progress or due, all members
    /// are in the latest epoch, and all other nodes have ended.
    pub(crate) fn is_ring_settled(&self) -> bool {
        let (ring, epoch) = (self.ring(), self.epoch());
        // The nodes begin some changes by themselves, right after another one.
        let quiet_us = 3 * 1000 * self.settings.limits.move_poll_ms;
        let is_there = |node: &Node| match &node.running {
            Some(running) => ring.members.contains(&node.id) && running.epoch == epoch,
            None => node.is_gone,
        };
        self.ring_operator.is_idle()
            && ring.is_settled()
            && (epoch == 1 || ring.from_us + quiet_us <= self.now_us)
            && self.nodes.iter().all(is_there)
    }
}

/// The ring of a cluster whose nodes have not started yet.
pub(crate) fn first_ring(history: &History) -> RingFacts {
    let nodes = &history.nodes;
    let sides = history.keyspaces.iter().map(|(name, facts)| {
        let sides = facts.homes.iter().map(|it| Sides { old: it.clone(), new: it.clone() });
        (name.clone(), sides.collect())
    });
    RingFacts {
        layout: nodes.clone(),
        target: nodes.clone(),
        members: nodes.clone(),
        sides: sides.collect(),
        ..RingFacts::default()
    }
}

/// The agreed ring of a node, and its digest. There have been `known` nodes.
fn facts_of(core: &Core, known: usize, from_us: u64) -> (RingFacts, u64) {
    let (cluster, ring) = (core.cluster(), core.keyspaces().ring().expect("it is founded"));
    let nodes = |epoch: &Epoch| epoch.members().iter().map(|member| member.node).collect();
    let members = ring.members().iter().filter(|(node, _)| !ring.is_dead(**node));
    let mut facts = RingFacts {
        phase: ring.phase(),
        layout: nodes(ring.current()),
        target: nodes(ring.target().unwrap_or(ring.current())),
        members: members.clone().map(|(node, _)| *node).collect(),
        leaving: members.filter(|(_, it)| it.is_leaving).map(|(node, _)| *node).collect(),
        dead: (1..=known as u64).map(NodeId).filter(|node| ring.is_dead(*node)).collect(),
        ..RingFacts::default()
    };
    let whole = format!("{facts:?} {:?} {:?} {:?}", ring.current(), ring.target(), ring.members());
    facts.from_us = from_us;
    for keyspace in core.keyspaces().iter() {
        let sides = (0..cluster.epoch().partitions().count()).map(|partition| {
            let (old, new) = cluster.sides(keyspace, partition);
            Sides { old: old.to_vec(), new: new.to_vec() }
        });
        facts.sides.insert(keyspace.settings.name.0.clone(), sides.collect());
    }
    (facts, xxhash_rust::xxh3::xxh3_64(whole.as_bytes()))
}
