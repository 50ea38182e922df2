//! [`Conductor`]: drives a change of the ring. It asks all members how far they are with a duty, goes
//! on to the next one once all have confirmed it, and after the last proposes the next epoch.
//!
//! Any voter may do that, and the lowest healthy one does. It keeps no state that another would
//! need.
//!
//! Invariants:
//!
//! - A confirmation counts only for the epoch, the keyspaces and the disks of its round.
//! - A member that is down stops the change, not the service: a joint epoch without progress falls
//!   back to copying, which needs fewer nodes.

use std::collections::BTreeMap;

use starling_clock::{NodeId, Stamp};
use starling_mutation::{self as mutation, Mutation};
use starling_wire::RingPhase;

use crate::agreement::{Agreement, first_ring};
use crate::clock::instant::Instant;
use crate::keyspaces::{RingChange, Step};
use crate::peer::{Duty, DutyProgress, PeerMessage, RingMessage};
use crate::runtime::health::Health;
use crate::runtime::kernel::Kernel;

/// The least time between two polls outside a joint epoch, in milliseconds.
const SLOW_POLL_MS: u64 = 250;

/// The state of the voter that polls the members during a change of the ring.
#[derive(Debug, Default)]
pub(super) struct Conductor {
    /// `None` while there is nothing to drive.
    poll_at: Option<Instant>,
    /// Keyspaces that follow the cluster lack replicas.
    needs_adjusting: bool,
    round: Option<Round>,
    /// When the epoch began here, or a conductor last asked this node.
    polled_at: Instant,
}

/// The confirmations of one duty.
#[derive(Debug)]
struct Round {
    duty: Duty,
    keyspaces: u64,
    disks: u64,
    progress: BTreeMap<NodeId, DutyProgress>,
    /// The least that was left to do, and when.
    least: (u64, Instant),
}

impl Round {
    fn new(kernel: &Kernel, duty: Duty) -> Self {
        let (keyspaces, disks) = (kernel.keyspaces.digest(), kernel.storing_disks());
        Self {
            duty,
            keyspaces,
            disks,
            progress: BTreeMap::new(),
            least: (u64::MAX, kernel.now.mono),
        }
    }

    fn left(&self, node: NodeId) -> u64 {
        let counts = |it: &&DutyProgress| (it.keyspaces, it.disks) == (self.keyspaces, self.disks);
        self.progress
            .get(&node)
            .filter(counts)
            .map_or(u32::MAX.into(), |it| it.left.min(u32::MAX.into()))
    }

    fn is_confirmed(&self, kernel: &Kernel) -> bool {
        let open = kernel.cluster.members().filter(|&node| self.left(node) > 0).count();
        match self.duty {
            Duty::Drain(_) if mutation::is(Mutation::NoDrain) => true,
            Duty::Drain(_) if mutation::is(Mutation::DrainMajority) => {
                2 * open < kernel.cluster.members().count()
            }
            _ => open == 0,
        }
    }
}

impl Conductor {
    /// The keyspaces have changed; `epoch_changed`: the epoch too.
    pub(super) fn review(&mut self, kernel: &Kernel, epoch_changed: bool) {
        let (keyspaces, ring) = (&kernel.keyspaces, kernel.cluster.ring());
        self.needs_adjusting = match ring {
            Some(ring) => keyspaces.needs_adjusting(ring),
            None => keyspaces.needs_adjusting(&first_ring(kernel, Stamp::ZERO)),
        };
        let has_leavers = ring.is_some_and(|ring| ring.leavers().next().is_some());
        let is_needed =
            self.needs_adjusting || has_leavers || kernel.cluster.phase() != RingPhase::Stable;
        self.poll_at =
            is_needed.then(|| self.poll_at.filter(|_| !epoch_changed).unwrap_or(kernel.now.mono));
        if epoch_changed {
            self.polled_at = kernel.now.mono;
            self.round.take_if(|_| !mutation::is(Mutation::MarksOfOldEpoch));
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.poll_at
    }

    /// A conductor has asked this node.
    pub(super) fn note_polled(&mut self, now: Instant) {
        self.polled_at = now;
    }

    pub(super) fn handle_polled(&mut self, from: NodeId, duty: Duty, progress: DutyProgress) {
        if let Some(round) = self.round.as_mut().filter(|round| round.duty == duty) {
            round.progress.insert(from, progress);
        }
    }

    /// Takes the next step, if it is time. Returns what this node is asked like the others: a duty,
    /// and whether writes are slow at some member.
    pub(super) fn handle_timeout(
        &mut self,
        kernel: &mut Kernel,
        agreement: &mut Agreement,
    ) -> Option<(Duty, bool)> {
        let (now, phase) = (kernel.now.mono, kernel.cluster.phase());
        self.poll_at.filter(|at| *at <= now)?;
        let least_ms = if phase == RingPhase::Joint { 0 } else { SLOW_POLL_MS };
        self.poll_at = Some(now.plus_ms(kernel.limits.move_poll_ms.max(least_ms)));
        if !kernel.is_sound()
            || kernel.transition.is_removed()
            || !kernel.features().has_ring_changes()
        {
            return None;
        }
        let is_first = kernel.serves(kernel.cluster.voters().homes().iter());
        let step = match phase {
            _ if is_first => self.advance(kernel),
            // The first voter may be unable to.
            RingPhase::Joint if self.polled_at.plus_ms(kernel.limits.joint_timeout_ms) <= now => {
                Some(Step::FallBack)
            }
            _ => None,
        };
        if let Some(step) = step {
            let (epoch, keyspaces, disks) =
                (kernel.epoch(), kernel.keyspaces.digest(), kernel.storing_disks());
            agreement.step(kernel, RingChange::Step { step, epoch, keyspaces, disks });
        }
        let round = self.round.as_mut().filter(|_| is_first)?;
        round.progress.retain(|node, _| kernel.membership.is_reachable(*node));
        let (duty, is_strained) = (round.duty, round.progress.values().any(|it| it.is_strained));
        let poll = RingMessage::Poll { epoch: kernel.epoch(), duty, is_strained };
        let peers: Vec<NodeId> =
            kernel.cluster.peers().filter(|&it| kernel.membership.is_reachable(it)).collect();
        for peer in peers {
            kernel.send(peer, PeerMessage::Ring(poll.clone()));
        }
        Some((duty, is_strained))
    }

    /// Goes on to the next duty if all have confirmed this one. Returns the step that is due.
    fn advance(&mut self, kernel: &Kernel) -> Option<Step> {
        let Some(ring) = kernel.cluster.ring().filter(|_| !self.needs_adjusting) else {
            return Some(Step::Adjust);
        };
        let first = match ring.phase() {
            RingPhase::Stable => Duty::Leave,
            RingPhase::Copying => Duty::Copy,
            RingPhase::Joint => Duty::Fence,
        };
        let fresh = Round::new(kernel, first);
        // The acks and confirmations of a disk that was replaced are void.
        if ring.joint_disks.is_some_and(|it| it != fresh.disks)
            && !mutation::is(Mutation::SwitchAfterNewDisk)
        {
            return Some(Step::FallBack);
        }
        let is_of_joint = |duty| !matches!(duty, Duty::Copy | Duty::Leave);
        let is_void = |it: &Round| {
            (it.keyspaces, it.disks) != (fresh.keyspaces, fresh.disks)
                && !mutation::is(Mutation::SwitchAfterNewDisk)
        };
        let has_marks = self.round.as_ref().is_some_and(|it| is_of_joint(it.duty));
        if first == Duty::Copy && has_marks && mutation::is(Mutation::MarksOfOldEpoch) {
            return Some(Step::BeginJoint);
        }
        self.round.take_if(|it| {
            is_void(it) || (it.duty != first && !(is_of_joint(it.duty) && is_of_joint(first)))
        });
        let round = self.round.get_or_insert(fresh);
        let next = match round.duty {
            Duty::Leave => {
                return ring.leavers().find(|&node| round.left(node) == 0).map(Step::Release);
            }
            Duty::Copy => return round.is_confirmed(kernel).then_some(Step::BeginJoint),
            _ if !round.is_confirmed(kernel) => {
                let (left, now) =
                    (kernel.cluster.members().map(|node| round.left(node)).sum(), kernel.now.mono);
                if left < round.least.0 {
                    round.least = (left, now);
                }
                return (round.least.1.plus_ms(kernel.limits.joint_timeout_ms) <= now)
                    .then_some(Step::FallBack);
            }
            Duty::Fence => {
                Duty::Drain(round.progress.values().map(|it| it.fence).max().unwrap_or_default())
            }
            Duty::Drain(fence) => Duty::CatchUp(fence),
            Duty::CatchUp(_) => return Some(Step::Switch),
        };
        *round = Round::new(kernel, next);
        None
    }
}
