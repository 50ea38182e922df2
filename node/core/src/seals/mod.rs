//! `Seals`: carries out the seals by which keyspaces become ordered or read-only.
//! `docs/internals/seals.md` has the rules.
//!
//! One voter, the *conductor*, polls all members (`round`). Each member does the duty that it is asked
//! for, and confirms it (`duties`). This file connects both to the rest of the node, and answers the
//! clients that wait for a seal to end.
//!
//! Invariants:
//!
//! - All state here can be lost: any voter can begin a stage again.
//! - A confirmation counts only for its seal, its ring epoch and its disks.
//! - A node without a seal has no timer.

mod duties;
mod round;

use std::collections::BTreeMap;

use starling_clock::{NodeId, Stamp};
use starling_storage::{KeyspaceId, LogId};
use starling_wire::{Response, RingPhase};

use crate::agreement::{Agreement, SealWaiter};
use crate::base::error::{Refusal, all_of};
use crate::clock::instant::{Instant, earlier};
use crate::keyspaces::{Keyspace, Seal};
use crate::logs::cuts::Cuts;
use crate::logs::log_link::{Answered, LogLink};
use crate::logs::sweep::fence;
use crate::peer::{PeerMessage, SealPoll};
use crate::repair::anti_entropy::comparing::Comparisons;
use crate::repair::handoff::Handoff;
use crate::requests::erasing::Erasing;
use crate::requests::producers::Producers;
use crate::requests::writes::Writes;
use crate::runtime::health::Health;
use crate::runtime::kernel::Kernel;
use duties::Duties;
use round::Round;

/// How often the conductor polls, in milliseconds: at first, and once a stage has taken `HURRY_MS`.
const POLL_MS: (u64, u64) = (10, 250);
const HURRY_MS: u64 = 3_000;

/// The subsystems that a seal waits for, or works through.
pub(crate) struct Others<'a> {
    pub(crate) agreement: &'a mut Agreement,
    pub(crate) link: &'a mut LogLink,
    pub(crate) handoff: &'a mut Handoff,
    pub(crate) writes: &'a mut Writes,
    pub(crate) producers: &'a Producers,
    pub(crate) erasing: &'a Erasing,
    pub(crate) comparisons: &'a Comparisons,
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(crate) struct Seals {
    /// The revision of the keyspaces that `stages` is made from.
    revision: Option<u64>,
    stages: BTreeMap<KeyspaceId, Stage>,
    /// The latest poll about each keyspace that is yet to be looked at, with its sender.
    polls: BTreeMap<KeyspaceId, (NodeId, SealPoll)>,
    waiters: Vec<SealWaiter>,
    /// The number of the last sweep.
    sweeps: u32,
    tick_at: Option<Instant>,
    is_due: bool,
}

/// This node's part in one stage of a seal.
#[derive(Debug)]
struct Stage {
    seal: Seal,
    since: Instant,
    duties: Duties,
    /// Set while this node is the conductor.
    round: Option<Round>,
}

impl Seals {
    pub(crate) fn has_work(&self, kernel: &Kernel, agreement: &Agreement, writes: &Writes) -> bool {
        self.is_due
            || self.revision != Some(kernel.keyspaces_revision)
            || !self.polls.is_empty()
            || !agreement.seal_waiters.is_empty()
            || !writes.settled.is_empty()
    }

    /// When to call [`Self::handle_timeout`] next.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        earlier(self.tick_at, self.waiters.iter().map(|waiter| waiter.deadline).min())
    }

    /// Time has passed. Early calls change nothing.
    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        self.is_due |= self.poll_timeout().is_some_and(|at| at <= now);
    }

    /// Notes a poll, by which the node that conducts a seal asks this node to do its next duty.
    pub(crate) fn handle_poll(&mut self, from: NodeId, poll: SealPoll) {
        let keyspace = KeyspaceId(poll.keyspace);
        if self.stages.contains_key(&keyspace) {
            self.polls.insert(keyspace, (from, poll));
        }
    }

    /// A member has done a duty for this node as the conductor.
    pub(crate) fn handle_confirmed(&mut self, from: NodeId, poll: SealPoll, fence: Stamp) {
        if let Some(round) = self.round_of(KeyspaceId(poll.keyspace)) {
            round.handle_confirmed(from, poll, fence);
        }
    }

    /// A replica has answered a sweep.
    pub(crate) fn handle_answer(&mut self, kernel: &Kernel, cuts: &mut Cuts, answered: Answered) {
        let keyspace = answered.request.log().unwrap_or_default().keyspace;
        if let Some(stage) = self.stages.get_mut(&keyspace) {
            stage.duties.handle_answer(kernel, cuts, answered);
        }
    }

    pub(crate) fn drive(&mut self, kernel: &mut Kernel, others: &mut Others<'_>) {
        if self.revision.replace(kernel.keyspaces_revision) != Some(kernel.keyspaces_revision) {
            self.review(kernel);
        }
        for (log, fence, is_settled) in std::mem::take(&mut others.writes.settled) {
            if let Some(round) = self.round_of(log.keyspace) {
                round.handle_settled(log, fence, is_settled);
            }
        }
        if std::mem::take(&mut self.is_due) {
            self.conduct(kernel, others);
        }
        while let Some((keyspace, (from, poll))) = self.polls.pop_first() {
            self.answer_poll(kernel, others, keyspace, from, poll);
        }
        self.waiters.append(&mut others.agreement.seal_waiters);
        self.waiters.retain(|waiter| !answer_if_due(kernel, waiter));
    }

    fn round_of(&mut self, keyspace: KeyspaceId) -> Option<&mut Round> {
        self.stages.get_mut(&keyspace)?.round.as_mut()
    }

    /// Follows a change of the keyspaces.
    fn review(&mut self, kernel: &Kernel) {
        let mut before = std::mem::take(&mut self.stages);
        for keyspace in kernel.keyspaces.iter() {
            let Some(seal) = keyspace.lifecycle.seal else { continue };
            let stage = before.remove(&keyspace.id).filter(|stage| stage.seal == seal);
            self.is_due |= stage.is_none();
            let duties = Duties::new(kernel);
            let new = Stage { seal, since: kernel.now.mono, duties, round: None };
            self.stages.insert(keyspace.id, stage.unwrap_or(new));
        }
        self.tick_at.take_if(|_| self.stages.is_empty());
    }

    /// Polls the members about each seal, if this node is the conductor.
    fn conduct(&mut self, kernel: &mut Kernel, others: &mut Others<'_>) {
        let now = kernel.now.mono;
        let pause_ms = |stage: &Stage| {
            if now.since_ms(stage.since) < HURRY_MS { POLL_MS.0 } else { POLL_MS.1 }
        };
        self.tick_at = self.stages.values().map(pause_ms).min().map(|ms| now.plus_ms(ms));
        let conducts = is_ready(kernel) && kernel.serves(kernel.cluster.voters().homes().iter());
        for (&id, stage) in &mut self.stages {
            stage.round.take_if(|round| !conducts || !is_current(kernel, round.poll()));
            let Some(keyspace) = kernel.keyspaces.get_id(id).filter(|_| conducts).cloned() else {
                continue;
            };
            let round = stage.round.get_or_insert_with(|| Round::new(kernel, id, stage.seal));
            for member in round.advance(kernel, others, &keyspace) {
                if member == kernel.node() {
                    self.polls.insert(id, (member, round.poll()));
                } else if kernel.membership.is_reachable(member) {
                    kernel.send(member, PeerMessage::SealPoll(round.poll()));
                }
            }
        }
    }

    /// Goes on with the duty of a poll, and confirms the duty if it is done.
    fn answer_poll(
        &mut self,
        kernel: &mut Kernel,
        others: &mut Others<'_>,
        id: KeyspaceId,
        from: NodeId,
        poll: SealPoll,
    ) {
        let stage = self.stages.get_mut(&id).filter(|it| it.seal.number.packed() == poll.seal);
        let Some((stage, keyspace)) = stage.zip(kernel.keyspaces.get_id(id)) else { return };
        if !is_ready(kernel)
            || !is_current(kernel, poll)
            || !stage.duties.carry_out(kernel, others, keyspace, poll, &mut self.sweeps)
        {
            return;
        }
        if from == kernel.node() {
            self.handle_confirmed(from, poll, fence(kernel));
        } else {
            kernel.send(from, PeerMessage::SealConfirmed { poll, fence: fence(kernel).into() });
        }
    }
}

/// Whether this node can take part in a seal: it is healthy, and no change of the ring is moving logs
/// between replicas.
fn is_ready(kernel: &Kernel) -> bool {
    kernel.is_sound() && kernel.cluster.phase() == RingPhase::Stable
}

/// Whether a poll is about the members and disks that this node knows.
fn is_current(kernel: &Kernel, poll: SealPoll) -> bool {
    (poll.epoch, poll.disks) == (kernel.epoch(), kernel.storing_disks())
}

fn logs_of(kernel: &Kernel, keyspace: &Keyspace) -> impl Iterator<Item = LogId> + use<> {
    let (id, partitioning) = (keyspace.id, kernel.cluster.partitioning(keyspace));
    (0..partitioning.count())
        .map(move |number| LogId { keyspace: id, partition: partitioning.ring_partition(number) })
}

/// Answers a client if its seal has ended or its time is up. Returns whether it has.
fn answer_if_due(kernel: &mut Kernel, waiter: &SealWaiter) -> bool {
    match kernel.keyspaces.get_live(waiter.keyspace) {
        None => kernel.refuse(waiter.client, Refusal::KeyspaceDropped),
        Some(keyspace) if keyspace.lifecycle.seal.is_none() => {
            let keyspace = keyspace.state().map(Box::new);
            let nodes = u32::try_from(kernel.reachable_members().count()).unwrap_or(u32::MAX);
            kernel.answer(waiter.client, Response::KeyspaceChanged { keyspace, nodes });
        }
        Some(_) if kernel.now.mono < waiter.deadline => return false,
        Some(_) => kernel.refuse(waiter.client, Refusal::SealUnfinished(awaited(kernel))),
    }
    true
}

/// What a seal waits for, as a clause.
fn awaited(kernel: &Kernel) -> String {
    let absent: Vec<NodeId> = kernel.cluster.peers().filter(|&it| !kernel.is_healthy(it)).collect();
    if kernel.cluster.phase() != RingPhase::Stable {
        "the change of the ring has ended".to_owned()
    } else if absent.is_empty() {
        "all earlier writes are in the logs".to_owned()
    } else {
        format!("node {} is back or declared dead", all_of(&absent))
    }
}
