//! The ring as a part of [`Keyspaces`], and the changes that lead from one epoch to the next.
//!
//! Invariants:
//!
//! - Repeating a change that has happened changes nothing.
//! - A keyspace's number of replicas is that of the current layout. It changes at the switch.

use std::sync::Arc;

use starling_clock::{NodeId, Stamp};
use starling_ring::PLACEMENT_SIZE_MAX;
use starling_wire::{RingEdit, RingPhase};
use xxhash_rust::xxh3::xxh3_64;

use super::target::{self, Draft};
use super::{Capacity, Keyspace, Keyspaces};
use crate::base::error::Refusal;
use crate::topology::ring::{Member, Ring};

/// A recovery skips this many epochs: the lost nodes may have decided some.
const RECOVERY_EPOCHS: u64 = 1000;

/// A change of the ring.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RingChange {
    /// A node becomes a spare.
    Join(NodeId, Member),
    /// An operator edits the target.
    Edit {
        /// The edit.
        edit: RingEdit,
        /// How many nodes were dead when its risk was assessed, if that matters.
        deaths: Option<usize>,
    },
    /// An operator sets the throttle.
    Throttle(Option<u64>),
    /// The driver takes the next step. What the members have confirmed holds only for this epoch,
    /// these keyspaces ([`Keyspaces::digest`]) and these disks.
    Step {
        /// The step.
        step: Step,
        /// The epoch.
        epoch: u64,
        /// The keyspaces.
        keyspaces: u64,
        /// The disks.
        disks: u64,
    },
}

/// What the driver of a change proposes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Raise the replication of the keyspaces that follow the cluster.
    Adjust,
    /// All learners are ready.
    BeginJoint,
    /// The joint epoch makes no progress.
    FallBack,
    /// The handover is done.
    Switch,
    /// A member that leaves has delivered its hints.
    Release(NodeId),
}

impl Keyspaces {
    /// The agreed ring; `None` while the configured one holds.
    pub fn ring(&self) -> Option<&Ring> {
        self.ring.as_deref()
    }

    /// The same, to be shared.
    pub(crate) fn shared_ring(&self) -> Option<Arc<Ring>> {
        self.ring.clone()
    }

    /// The number of the ring's epoch.
    pub fn epoch(&self) -> u64 {
        self.ring().map_or(1, Ring::epoch)
    }

    /// A hash of which keyspaces exist.
    pub fn digest(&self) -> u64 {
        xxh3_64(&self.by_id.keys().flat_map(|id| id.0.to_le_bytes()).collect::<Vec<u8>>())
    }

    /// The number of replicas of a keyspace once the change under way has ended.
    pub fn target_replication(&self, keyspace: &Keyspace) -> u8 {
        let changed = self.ring().and_then(|ring| ring.target_replication(keyspace.id));
        changed.unwrap_or(keyspace.settings.replication)
    }

    /// Makes the ring a part of this value.
    pub fn found(&mut self, ring: Ring) {
        self.ring = Some(Arc::new(ring));
    }

    /// Whether [`Step::Adjust`] would begin a change of `ring`, which may be about to be founded.
    pub fn needs_adjusting(&self, ring: &Ring) -> bool {
        let is_whole = ring.members().keys().all(|&node| !ring.is_dead(node));
        ring.phase() == RingPhase::Stable
            && is_whole
            && Draft::of(ring).finish(self, ring).is_ok_and(|it| it.is_some())
    }

    /// Notes where members are now, in a value that begins an epoch anyway.
    pub fn note_addresses<'a>(&mut self, address_of: impl Fn(NodeId) -> Option<&'a str>) {
        let Some(ring) = self.ring.as_mut().map(Arc::make_mut) else { return };
        for (node, member) in &mut ring.members {
            member.address = address_of(*node).unwrap_or(&member.address).to_owned();
        }
    }

    /// Goes on with the nodes `keep` alone; all others are dead.
    ///
    /// # Errors
    /// [`Refusal::Ring`] if one of them is not a member, or none stores data.
    pub fn recover(&mut self, keep: &[NodeId], stamp: Stamp) -> Result<(), Refusal> {
        let mut ring = self.founded()?.clone();
        keep.iter().try_for_each(|&node| target::check_alive(&ring, node))?;
        if keep.iter().all(|&node| ring.current.member(node).is_none()) {
            return Err(Refusal::Ring(
                "none of these nodes stores data: keep one that does".into(),
            ));
        }
        let is_lost = |node: &NodeId| ring.is_alive(*node) && !keep.contains(node);
        let lost: Vec<NodeId> = ring.members.keys().copied().filter(is_lost).collect();
        if lost.is_empty() {
            return Ok(());
        }
        ring.dead.extend(lost);
        let survivors = Draft::of_survivors(self, &ring, keep).finish(self, &ring)?;
        target::set_target(&mut ring, survivors);
        ring.begin_epoch(RECOVERY_EPOCHS);
        (ring.target_since, ring.recovered) = (ring.epoch(), Some(ring.epoch()));
        self.set_ring(ring, stamp);
        Ok(())
    }

    pub(super) fn change_ring(
        &mut self,
        capacity: Capacity,
        change: &RingChange,
        stamp: Stamp,
    ) -> Result<(), Refusal> {
        let before = self.founded()?;
        let mut ring = before.clone();
        match *change {
            RingChange::Throttle(rate) => ring.throttle = (stamp, rate),
            RingChange::Join(node, ref member) => join(&mut ring, node, member)?,
            RingChange::Edit { ref edit, deaths } => {
                target::edit(self, &mut ring, edit)?;
                if ring.target.is_some() {
                    self.check_no_restore()?;
                }
                if ring.dead != before.dead && deaths.is_some_and(|it| it != before.dead.len()) {
                    return Err(Refusal::KeyspacesBusy);
                }
                if ring != *before {
                    ring.begin_epoch(1);
                }
            }
            RingChange::Step { step, epoch, keyspaces, disks } => {
                if epoch != ring.epoch() || (keyspaces != self.digest() && step != Step::FallBack) {
                    return Err(Refusal::KeyspacesBusy);
                }
                self.step(&mut ring, step, disks)?;
            }
        }
        // Only joining is refused for this, with room for all keyspaces: a change must be able to end.
        let has_grown = before.members.len() < ring.members.len();
        let histories = if ring.current.placement().is_even() { 2 * PLACEMENT_SIZE_MAX } else { 0 };
        let ring_size = 3 * ring.encode().len() / 2 + histories;
        if has_grown && !capacity.fits(self.made.len(), capacity.keyspaces, ring_size) {
            return Err(Refusal::Ring(
                "the cluster has as many members as it can carry: remove spares".into(),
            ));
        }
        self.set_ring(ring, stamp);
        Ok(())
    }

    fn step(&self, ring: &mut Ring, step: Step, disks: u64) -> Result<(), Refusal> {
        match (step, ring.phase()) {
            (Step::Adjust, _) if self.needs_adjusting(ring) => {
                ring.target = Draft::of(ring).finish(self, ring)?;
                ring.target_since = ring.epoch() + 1;
            }
            (Step::BeginJoint, RingPhase::Copying) | (Step::FallBack, RingPhase::Joint) => {}
            (Step::Switch, RingPhase::Joint) => {
                let target = ring.target.take().expect("a joint epoch has one");
                ring.current = target.nodes;
                ring.replication.extend(target.replication);
                (ring.target_since, ring.layout_since) = (ring.epoch() + 1, ring.epoch() + 1);
            }
            (Step::Release(node), RingPhase::Stable) if ring.leavers().any(|it| it == node) => {
                ring.members.remove(&node);
                ring.removed.insert(node);
            }
            _ => return Err(Refusal::KeyspacesBusy),
        }
        ring.begin_epoch(1);
        ring.joint_disks = (step == Step::BeginJoint).then_some(disks);
        Ok(())
    }

    fn set_ring(&mut self, mut ring: Ring, stamp: Stamp) {
        if self.epoch() < ring.epoch() {
            ring.replication.retain(|id, _| self.by_id.contains_key(id));
            ring.set_by_hand.retain(|id| self.by_id.contains_key(id));
        }
        if ring.target.is_some() {
            self.abandon_restores();
        }
        self.found(ring);
        self.follow_ring(Some(stamp));
    }

    /// Gives the keyspaces the replication of the current layout; `changed` says when.
    pub(super) fn follow_ring(&mut self, changed: Option<Stamp>) {
        let Some(ring) = self.shared_ring() else { return };
        for (id, &replication) in &ring.replication {
            let known = self.by_id.get(id).filter(|it| it.settings.replication != replication);
            let Some(mut keyspace) = known.map(|known| Keyspace::clone(known)) else { continue };
            keyspace.changed = changed.unwrap_or(keyspace.changed);
            // Only a recovery lowers the replication below a level.
            keyspace.settings.force_replication(replication);
            self.insert(Arc::new(keyspace));
        }
    }

    /// Bytes that the ring takes in the encoding.
    pub(super) fn ring_size(&self) -> usize {
        self.ring().map_or(0, |ring| 1 + 4 + ring.encode().len())
    }

    fn founded(&self) -> Result<&Ring, Refusal> {
        self.ring().ok_or(Refusal::KeyspacesBusy)
    }
}

fn join(ring: &mut Ring, node: NodeId, member: &Member) -> Result<(), Refusal> {
    if ring.gone().any(|gone| gone == node) {
        let why = format!(
            "node {node} has left this cluster, and an id is used once: join under a new one"
        );
        return Err(Refusal::Ring(why));
    }
    target::check_member(ring, node, member)?;
    match ring.members.get_mut(&node) {
        Some(known) if known.address == member.address => return Ok(()),
        Some(known) => known.address.clone_from(&member.address),
        None => _ = ring.members.insert(node, member.clone()),
    }
    ring.begin_epoch(1);
    Ok(())
}

#[cfg(test)]
mod tests;
