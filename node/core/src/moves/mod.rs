//! `Moves`: this node's part in a change of the ring. `docs/internals/ring-protocol.md` has the rules.
//!
//! | file | job |
//! |---|---|
//! | `holdings` | which logs this disk holds, and how far it has copied those that it gains |
//! | `learner`, `transfer`, `throttle` | copies them, a few at a time and at a bounded rate |
//! | `logs/sweep` | keeps the logs that move close to their ends, and drains them |
//! | `standstill` | which partition the change waits for, if it makes no progress |
//! | `conductor` | on one voter: asks all members how far they are, and proposes the next epoch |
//!
//! This file answers the conductor.
//!
//! Invariants:
//!
//! - A member confirms only what is on its disk, for the epoch, keyspaces and disks that it names.
//! - A ring that does not change costs nothing.

mod conductor;
pub(crate) mod holdings;
pub(crate) mod learner;
mod record;
mod standstill;
mod throttle;
mod transfer;

use std::collections::{BTreeMap, BTreeSet};
use std::mem::{Discriminant, discriminant};

use bytes::Bytes;
use starling_clock::NodeId;
use starling_mutation::{self as mutation, Mutation};
use starling_storage::LogId;
use starling_wire::RingPhase;

use crate::agreement::Agreement;
use crate::clock::instant::{Instant, earlier};
use crate::logs::cuts::Cuts;
use crate::logs::log_link::{Answered, LogLink, Requester};
use crate::logs::sweep::{Goal, Sweep, fence};
use crate::peer::{Duty, DutyProgress, PeerMessage, RingMessage};
use crate::repair::anti_entropy::comparing::Comparisons;
use crate::repair::handoff::Handoff;
use crate::requests::writes::Writes;
use crate::runtime::kernel::Kernel;
use crate::runtime::operations::OperationIds;
use conductor::Conductor;
use holdings::Holdings;
use learner::Learner;
use standstill::Obstacle;
pub use standstill::Standstill;

/// How often a member looks at the logs that move, in milliseconds.
const TICK_MS: u64 = 50;
/// How long a learner that is close to the ends of its logs waits until it looks again.
const FOLLOW_PAUSE_MS: u64 = 400;
/// A learner is close to the ends if it reaches them within this many milliseconds.
const CLOSE_MS: u64 = 1000;
/// How often a standstill is logged, in milliseconds.
const WARN_MS: u64 = 30_000;

/// The change of the ring as this node sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RingProgress {
    /// The number of the epoch.
    pub epoch: u64,
    /// The phase.
    pub phase: RingPhase,
    /// The partitions of all keyspaces that this node still has to copy.
    pub partitions_left: u64,
    /// Bytes that it has copied since it started.
    pub bytes_copied: u64,
    /// It has handed over its data, and is about to exit.
    pub is_leaving: bool,
}

/// The other subsystems, as far as they bear on what this node can confirm.
#[derive(Clone, Copy)]
pub(crate) struct Others<'a> {
    pub(crate) comparisons: &'a Comparisons,
    pub(crate) handoff: &'a Handoff,
    pub(crate) writes: &'a Writes,
}

/// The subsystem for this node's part in a change of the ring.
#[derive(Debug)]
pub(crate) struct Moves {
    pub(crate) holdings: Holdings,
    pub(crate) learner: Learner,
    conductor: Conductor,
    /// What the last review has seen: the revision of the keyspaces, their epoch, whether the disk
    /// lacked data, and while copying the digest of all disks.
    reviewed: Option<(u64, (u64, bool, u64))>,
    /// The digest of the keyspaces then.
    keyspaces: u64,
    /// The logs that move, and of which this node is on either side.
    moving: BTreeSet<LogId>,
    sweep: Option<Sweep>,
    sweeps: u32,
    /// Since when each log has been missing each kind of goal. This outlasts the epochs of a change,
    /// because a handover that gets nowhere falls back to copying, and begins again.
    unswept_since: BTreeMap<LogId, Vec<(Discriminant<Goal>, Instant)>>,
    /// When to look for a standstill to log.
    warn_at: Instant,
    /// How long the last sweep of a learner took, in milliseconds, and whether that is close enough.
    followed: Option<(u64, bool)>,
    tick_at: Option<Instant>,
}

impl Moves {
    pub(crate) fn new(
        kernel: &mut Kernel,
        metas: &[(String, Bytes)],
        ids: &mut OperationIds,
    ) -> Self {
        Self {
            holdings: Holdings::restore(kernel, metas, ids),
            learner: Learner::new(ids),
            conductor: Conductor::default(),
            reviewed: None,
            keyspaces: 0,
            moving: BTreeSet::new(),
            sweep: None,
            sweeps: 0,
            unswept_since: BTreeMap::new(),
            warn_at: Instant::default(),
            followed: None,
            tick_at: None,
        }
    }

    /// Follows the ring, the keyspaces and the disk, if one of them has changed. Until then, a log
    /// that this node gains does not count as missing.
    pub(crate) fn review(&mut self, kernel: &mut Kernel) {
        let is_copying = kernel.cluster.phase() == RingPhase::Copying;
        let disks = if is_copying { kernel.disks.table().digest() } else { 0 };
        let now = (kernel.keyspaces_revision, (kernel.epoch(), kernel.disks.lacks_data(), disks));
        let before = self.reviewed.replace(now);
        if before != Some(now) {
            self.follow(kernel, before.is_none_or(|(_, rest)| rest != now.1));
        }
    }

    #[cold]
    fn follow(&mut self, kernel: &mut Kernel, epoch_changed: bool) {
        self.conductor.review(kernel, epoch_changed);
        let keyspaces = kernel.keyspaces.digest();
        let has_others = std::mem::replace(&mut self.keyspaces, keyspaces) != keyspaces;
        let is_changing = kernel.cluster.phase() != RingPhase::Stable;
        if kernel.cluster.ring().is_none() || !(epoch_changed || has_others && is_changing) {
            return;
        }
        let own = kernel.node();
        let moving =
            kernel.cluster.placements(&kernel.keyspaces).filter(|it| it.has(own) && it.differ());
        self.moving = moving.map(|it| it.log).collect();
        self.unswept_since.retain(|log, _| self.moving.contains(log));
        self.holdings.review(kernel);
        self.learner.review(&self.holdings, epoch_changed);
        (self.sweep, self.followed) = (None, None);
        self.tick_at = (!self.moving.is_empty()).then_some(kernel.now.mono);
    }

    /// Drives the operations that are ready.
    pub(crate) fn drive(&mut self, kernel: &mut Kernel, comparisons: &mut Comparisons) {
        self.holdings.drive(kernel);
        self.learner.drive(kernel, &mut self.holdings, comparisons);
    }

    /// When to call [`Self::handle_timeout`] next.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        earlier(self.tick_at, self.conductor.poll_timeout())
    }

    /// Time has passed. Early calls change nothing.
    pub(crate) fn handle_timeout(
        &mut self,
        kernel: &mut Kernel,
        link: &mut LogLink,
        agreement: &mut Agreement,
        others: Others<'_>,
    ) {
        let now = kernel.now.mono;
        if self.tick_at.is_some_and(|at| at <= now) {
            self.tick_at = Some(now.plus_ms(TICK_MS));
            self.learner.tick(kernel, &mut self.holdings);
            self.keep_following(kernel);
            if let Some(sweep) = &mut self.sweep {
                sweep.ask(kernel, link);
            }
            self.warn_of_standstill(kernel);
        }
        if let Some((duty, is_strained)) = self.conductor.handle_timeout(kernel, agreement) {
            let progress = self.poll(kernel, duty, is_strained, others);
            self.conductor.handle_polled(kernel.node(), duty, progress);
        }
    }

    /// A replica has answered the sweep with this number.
    pub(crate) fn handle_answer(
        &mut self,
        kernel: &Kernel,
        cuts: &mut Cuts,
        number: u32,
        answered: Answered,
    ) {
        let Some(sweep) = self
            .sweep
            .as_mut()
            .filter(|sweep| sweep.requester == Requester::Sweep(number) && sweep.left() > 0)
        else {
            return;
        };
        let log = answered.request.log().unwrap_or_default();
        sweep.handle_answer(kernel, cuts, answered);
        if let Some(goals) = self.unswept_since.get_mut(&log).filter(|_| !sweep.is_open(log)) {
            goals.retain(|(goal, _)| *goal != discriminant(&sweep.goal));
        }
        match sweep.goal {
            _ if sweep.left() > 0 => {}
            Goal::Follow => {
                // One that is no faster than last time will not get closer.
                let ms = kernel.now.mono.since_ms(sweep.began);
                let is_close = ms <= CLOSE_MS || self.followed.is_some_and(|(last, _)| last <= ms);
                self.followed = Some((ms, is_close));
            }
            Goal::Drain(_) if mutation::is(Mutation::DropWhenDrained) => self.holdings.drop_early(),
            Goal::Drain(_) => {}
            // Storing the record syncs the cuts that were followed.
            Goal::CatchUp(_) => self.holdings.save(),
        }
    }

    /// The conductor asks how far this node is.
    pub(crate) fn handle_poll(
        &mut self,
        kernel: &mut Kernel,
        from: NodeId,
        duty: Duty,
        is_strained: bool,
        others: Others<'_>,
    ) {
        let (epoch, progress) = (kernel.epoch(), self.poll(kernel, duty, is_strained, others));
        kernel.send(from, PeerMessage::Ring(RingMessage::Polled { epoch, duty, progress }));
    }

    /// A member has answered this node as the conductor.
    pub(crate) fn handle_polled(&mut self, from: NodeId, duty: Duty, progress: DutyProgress) {
        self.conductor.handle_polled(from, duty, progress);
    }

    pub(crate) fn progress(&self, kernel: &Kernel) -> RingProgress {
        RingProgress {
            epoch: kernel.epoch(),
            phase: kernel.cluster.phase(),
            partitions_left: self.learner.left().count() as u64,
            bytes_copied: kernel.counters.bytes_copied,
            is_leaving: kernel.transition.is_removed() || kernel.is_leaving(),
        }
    }

    /// The partition for which the change has long been waiting on this node, if any.
    pub(crate) fn standstill(&self, kernel: &Kernel) -> Option<Standstill> {
        let unswept = self.sweep.iter().flat_map(|sweep| {
            sweep.reasons().filter_map(|(log, reason)| {
                let mut goals = self.unswept_since.get(&log)?.iter();
                let &(_, since) = goals.find(|(goal, _)| *goal == discriminant(&sweep.goal))?;
                Some(Obstacle { log, since, reason })
            })
        });
        Standstill::of(kernel, self.learner.obstacles(kernel).chain(unswept))
    }

    fn warn_of_standstill(&mut self, kernel: &Kernel) {
        if kernel.now.mono < self.warn_at {
            return;
        }
        let standstill = self.standstill(kernel);
        self.warn_at = kernel.now.mono.plus_ms(if standstill.is_some() { WARN_MS } else { 1000 });
        if let Some(standstill) = standstill {
            tracing::warn!("the change of the ring stands still: {standstill}");
        }
    }

    /// Why a change must wait for this node, for people.
    pub(crate) fn delay(&self, kernel: &Kernel, others: Others<'_>) -> Option<&'static str> {
        let is_changing = kernel.cluster.phase() != RingPhase::Stable;
        let is_copying = self.learner.left().next().is_some();
        let delays = [
            (kernel.storage_health.is_poisoned(), "its storage has stopped: restart it"),
            (kernel.transition.is_outdated(), "its disk does not take the new ring"),
            (!self.holdings.is_saved() && !is_changing, "it is dropping what has moved away"),
            (
                kernel.is_leaving(),
                "it is delivering its last hints, for which all members must be up",
            ),
            (is_changing && !kernel.disks.is_complete(), "its disk is not complete yet"),
            (
                is_copying && self.learner.is_short_of_room(),
                "its disk is nearly full: copying pauses until it has room",
            ),
            (
                is_copying && throttle::limit(kernel) == Some(0),
                "copying is paused (starling ring throttle)",
            ),
            (is_copying, "it is copying"),
            (!self.has_compared(kernel, others), "it is comparing its data with the other nodes"),
            (is_changing && others.handoff.is_readdressing(), "it is delivering hints"),
            (
                self.sweep.as_ref().is_some_and(|it| it.goal != Goal::Follow && it.left() > 0),
                "it is handing over logs",
            ),
        ];
        delays.into_iter().find_map(|(holds, why)| holds.then_some(why))
    }

    pub(crate) fn invariants(&self, kernel: &Kernel) {
        assert_eq!(self.tick_at.is_none(), self.moving.is_empty(), "a stable ring needs no timer");
        let sweeping = self.sweep.as_ref().map_or(0, Sweep::left);
        assert!(sweeping <= self.moving.len() + self.holdings.copied().len());
        self.holdings.invariants(kernel);
        self.learner.invariants(&self.holdings);
    }

    /// Begins to do a duty, and says how far it is.
    fn poll(
        &mut self,
        kernel: &Kernel,
        duty: Duty,
        is_strained: bool,
        others: Others<'_>,
    ) -> DutyProgress {
        self.conductor.note_polled(kernel.now.mono);
        self.learner.note_strain(is_strained);
        let has_hints = others.handoff.is_readdressing();
        let left = match duty {
            Duty::Copy => {
                let is_close =
                    self.holdings.copied().is_empty() || self.followed.is_some_and(|it| it.1);
                self.learner.left().count() + usize::from(!is_close || has_hints)
            }
            Duty::Fence => usize::from(has_hints),
            Duty::Drain(fence) => self.sweep_to(kernel, Goal::Drain(fence.0)),
            Duty::CatchUp(fence) => {
                self.sweep_to(kernel, Goal::CatchUp(fence.0)) + kernel.transition.learning().len()
            }
            Duty::Leave => {
                let is_idle = kernel.in_flight() == 0
                    && !others.writes.are_lingering()
                    && others.handoff.is_idle();
                usize::from(!is_idle)
            }
        };
        let is_whole =
            kernel.is_sound() && self.holdings.is_saved() && self.has_compared(kernel, others);
        DutyProgress {
            left: left as u64 + u64::from(!is_whole),
            keyspaces: self.keyspaces,
            disks: kernel.storing_disks(),
            fence: fence(kernel).into(),
            is_strained: others.writes.latency.is_strained(kernel.now.mono),
        }
    }

    /// Whether every gap in a log that moves is healed.
    fn has_compared(&self, kernel: &Kernel, others: Others<'_>) -> bool {
        self.moving.is_empty()
            || others.comparisons.has_all(kernel)
            || mutation::is(Mutation::NoConvergence)
    }

    /// Begins a sweep for `goal`, unless there is one. Returns how many logs are left.
    fn sweep_to(&mut self, kernel: &Kernel, goal: Goal) -> usize {
        if self.sweep.as_ref().is_none_or(|sweep| sweep.goal != goal) {
            let logs = match goal {
                Goal::CatchUp(_) if mutation::is(Mutation::OnlyLearnersCatchUp) => {
                    self.holdings.copied().clone()
                }
                _ => self.moving.clone(),
            };
            self.begin_sweep(kernel, goal, logs);
            self.tick_at = self.tick_at.map(|_| kernel.now.mono);
        }
        self.sweep.as_ref().map_or(0, Sweep::left)
    }

    /// While others copy, a learner follows the logs that it has.
    fn keep_following(&mut self, kernel: &Kernel) {
        let is_over = |sweep: &Sweep| {
            sweep.left() == 0 && sweep.began.plus_ms(FOLLOW_PAUSE_MS) <= kernel.now.mono
        };
        if kernel.cluster.phase() == RingPhase::Copying && self.sweep.as_ref().is_none_or(is_over) {
            let logs = self.learner.done().clone();
            if !logs.is_empty() {
                self.begin_sweep(kernel, Goal::Follow, logs);
            }
        }
    }

    fn begin_sweep(&mut self, kernel: &Kernel, goal: Goal, logs: BTreeSet<LogId>) {
        for &log in &logs {
            let goals = self.unswept_since.entry(log).or_default();
            if goals.iter().all(|(known, _)| *known != discriminant(&goal)) {
                goals.push((discriminant(&goal), kernel.now.mono));
            }
        }
        self.sweeps = self.sweeps.wrapping_add(1);
        self.sweep = Some(Sweep::new(kernel, Requester::Sweep(self.sweeps), goal, logs));
    }
}
