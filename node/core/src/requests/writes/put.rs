//! [`Put`]: the coordinator's state machine for one put or delete. It gets a stamp, sends the event
//! to all home replicas, and counts their acks. It restamps the event if a replica has a newer one,
//! stores hints for the replicas that miss it, and answers the client once.
//!
//! Invariants:
//!
//! - Exactly one [`PutOutput::Answer`] is emitted, and it is final.
//! - The answer is `Ok` only after as many distinct home replicas as the level requires have
//!   accepted the event with the stamp in the answer. At level ANY, a durable hint counts too.
//!   With [`Start::Dropped`], the caller has made sure of the replicas.
//! - When the machine is done, every home replica has accepted the event with its last stamp, or
//!   has a hint for it. Otherwise nothing happened anywhere: all replicas refused the event
//!   cleanly, or it was never stamped.
//! - There are at most [`RESTAMPS_MAX`] restamps, and none after the answer or once the driver says
//!   that it is too late.
//! - A replica that has *closed* the event's time, in order to extend the partition's log, refuses
//!   the event, and gets it as a copy after the answer. The event is restamped only if the level
//!   cannot be met without such replicas, or if the remaining replicas are slow to answer.
//! - An event is `repeated` if its request may have created another event, because the request was
//!   sent before or the event was restamped.
//! - An ack stops counting when the replica's disk is replaced or the ring's epoch changes. The
//!   machine then sends the event again.
//! - An event that was in transit when a connection broke is resent on the next connection if the
//!   client is still waiting, at most [`RESENDS_MAX`] times per write. But a write that cannot meet
//!   its level without the lost replica fails at once, so that the client learns sooner and can
//!   retry with the same request id.
//! - The machine ends by itself: `poll_timeout` is `Some` until it is done.
//!
//! There is no I/O and no clock. Call one `handle_*` method, then drain `poll_output` until it
//! returns `None`. The machine does not create stamps: it requests one with [`PutOutput::Stamp`].

mod types;

use std::collections::VecDeque;

use starling_clock::{NodeId, Stamp};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{Event, Mode};

use crate::base::error::Refusal;
use crate::base::limits::{RESENDS_MAX, RESTAMPS_MAX};
use crate::base::quorum::Count;
use crate::clock::instant::Instant;
use crate::peer::WriteOutcome;
pub use types::{Needed, PutOutput, PutPlan, Start, Written};

/// What is known about the last dispatch to a home replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The event was sent, and there is no answer yet. `copy`: it was sent as a copy, which a
    /// replica accepts even if the event is late or superseded.
    Asked { copy: bool },
    /// The replica has the event.
    Acked,
    /// The replica does not have the event, and needs a hint if the write happens at all.
    Refused(WriteOutcome),
    /// The connection broke after the event was sent, so the replica may or may not have it.
    Lost,
    /// A hint is stored for the replica.
    Hinted,
    /// No hint could be stored for the replica, so anti-entropy must deliver the event.
    Unhinted,
}

/// One home replica.
#[derive(Clone, Copy, Debug)]
struct Replica {
    node: NodeId,
    reachable: bool,
    state: State,
}

/// The state of one write.
#[derive(Debug)]
pub struct Put {
    event: Event,
    replicas: Vec<Replica>,
    needed: Needed,
    deadline: Instant,
    hint_at: Instant,
    /// The number of dispatches so far; 0 if nothing has been sent.
    attempt: u32,
    restamps: u32,
    resends: u32,
    mode: Mode,
    superseded: bool,
    /// A replica has an event of this key that is newer than the current stamp.
    is_beaten: bool,
    late: bool,
    /// A stamp was requested and has not arrived.
    stamping: bool,
    answered: bool,
    outputs: VecDeque<PutOutput>,
}

impl Put {
    /// Starts the write.
    ///
    /// # Panics
    /// If the level needs no replica, or more replicas than there are. The caller must check that.
    pub fn new(plan: PutPlan, start: Start) -> Self {
        let quorum = plan.needed.quorum();
        assert!(!quorum.is_met(|_| false));
        assert!(start == Start::Uncertain || quorum.can_be_met(|_| false));

        let mode = if plan.event.repeated { Mode::Again } else { Mode::Direct };
        let mut put = Self {
            event: plan.event,
            replicas: plan.replicas.into_iter().map(Replica::new).collect(),
            needed: plan.needed,
            deadline: plan.deadline,
            hint_at: plan.hint_at.min(plan.deadline),
            attempt: 0,
            restamps: 0,
            resends: 0,
            mode,
            superseded: false,
            is_beaten: false,
            late: false,
            stamping: false,
            answered: false,
            outputs: VecDeque::new(),
        };
        match start {
            Start::Fresh => put.ask_for_stamp(None),
            Start::Uncertain => {
                put.replicas.clear();
                put.answer(Err(Refusal::EarlierAttemptUnknown));
            }
            Start::Found { superseded } => {
                put.event.repeated = true;
                put.mode = Mode::Copy;
                put.superseded = superseded;
                put.late = true;
                put.dispatch();
            }
            Start::Dropped { stamp, superseded } => {
                put.replicas.clear();
                let acks = put.needed.replicas().max(1);
                let acks = u8::try_from(acks).expect("a key has at most 16 home replicas");
                put.answer(Ok(Written { stamp, superseded, late: true, acks }));
            }
        }
        put.invariants();
        put
    }

    /// The event as it is sent now.
    pub fn event(&self) -> &Event {
        &self.event
    }

    /// Whether the client has its answer.
    pub fn is_answered(&self) -> bool {
        self.answered
    }

    /// Whether nothing is outstanding.
    pub fn is_done(&self) -> bool {
        self.answered && !self.stamping && self.replicas.iter().all(Replica::is_settled)
    }

    /// The event's stamp, or `None` if it has none yet.
    pub fn stamp(&self) -> Option<Stamp> {
        Some(self.event.stamp).filter(|stamp| *stamp != Stamp::ZERO)
    }

    /// Whether the write is waiting for a stamp.
    pub fn is_stamping(&self) -> bool {
        self.stamping
    }

    /// Repeats the request for a stamp if the write is still waiting for one, because one may be
    /// available now.
    pub fn ask_again(&mut self) {
        if self.stamping {
            self.outputs.push_back(PutOutput::Stamp { above: None });
        }
    }

    /// Sets the requested stamp, and sends the event.
    ///
    /// # Panics
    /// If no stamp was requested.
    pub fn handle_stamp(&mut self, stamp: Stamp) {
        assert!(self.stamping);
        self.stamping = false;
        self.is_beaten = false;
        self.event.stamp = stamp;
        self.event.repeated = self.mode == Mode::Again;
        self.dispatch();
        self.invariants();
    }

    /// Handles a restamp that is impossible because the key's newer stamp is too far ahead of the
    /// clock. The event keeps its stamp, and enters the key's history as a superseded version.
    ///
    /// # Panics
    /// If no stamp was requested.
    pub fn handle_skewed(&mut self) {
        assert!(self.stamping);
        assert!(self.attempt > 0);
        self.stamping = false;
        self.superseded = true;
        self.mode = Mode::Copy;
        self.dispatch();
        self.invariants();
    }

    /// Handles a write that is too old to be stamped. If it was never sent, it is refused.
    /// Otherwise the event keeps its stamp, and is sent as a copy.
    ///
    /// # Panics
    /// If no stamp was requested.
    pub fn handle_too_late(&mut self) {
        if self.attempt == 0 {
            return self.handle_no_stamp(Refusal::NoStamp);
        }
        assert!(self.stamping);
        self.stamping = false;
        self.superseded |= self.is_beaten;
        self.late = true;
        self.mode = Mode::Copy;
        self.dispatch();
        self.invariants();
    }

    /// Handles a failure to get a stamp. Before the first dispatch, `refusal` is the answer. After
    /// it, the event keeps its stamp.
    ///
    /// # Panics
    /// If no stamp was requested.
    pub fn handle_no_stamp(&mut self, refusal: Refusal) {
        assert!(self.stamping);
        if self.attempt > 0 {
            return self.handle_skewed();
        }
        self.stamping = false;
        self.replicas.clear();
        self.answer(Err(refusal));
        self.invariants();
    }

    /// Handles a replica's outcome for the dispatch numbered `attempt`. Unknown nodes, duplicate
    /// outcomes and earlier dispatches are ignored.
    pub fn handle_outcome(&mut self, from: NodeId, attempt: u32, outcome: WriteOutcome) {
        if attempt != self.attempt || self.stamping {
            return;
        }
        let Some(at) = self.replicas.iter().position(|replica| replica.node == from) else {
            return;
        };
        match (outcome, self.replicas[at].state) {
            (_, State::Acked) => return,
            (WriteOutcome::Applied | WriteOutcome::Duplicate | WriteOutcome::Replaced, _) => {
                self.replicas[at].state = State::Acked;
            }
            (WriteOutcome::Late, _) => {
                self.replicas[at].state = State::Acked;
                self.late |= !self.answered;
            }
            (WriteOutcome::Older, _) => {
                self.replicas[at].state = State::Acked;
                self.superseded |= !self.answered && !mutation::is(Mutation::HideSuperseded);
            }
            (WriteOutcome::Superseded(newest), State::Asked { copy: false }) => {
                self.handle_superseded(at, newest.0);
            }
            (WriteOutcome::Closed(_), State::Asked { copy: false })
                if self.answered || self.needed.is_any() =>
            {
                self.late |= !self.answered;
                self.send(at, Mode::Copy);
            }
            // A replica must never refuse a copy for these reasons, so this one violates the
            // protocol.
            (
                WriteOutcome::Superseded(_) | WriteOutcome::Closed(_),
                State::Asked { copy: true },
            ) => {
                self.replicas[at].state = State::Refused(WriteOutcome::Invalid);
            }
            // The replica has sent its view of the members' disks, so a resend can match that view.
            (WriteOutcome::OtherDisks, State::Asked { copy })
                if !self.answered && self.resends < RESENDS_MAX =>
            {
                self.resends += 1;
                self.send(at, if copy { Mode::Copy } else { self.mode });
            }
            (refusal, State::Asked { .. }) => self.replicas[at].state = State::Refused(refusal),
            (_, State::Refused(_) | State::Lost | State::Hinted | State::Unhinted) => return,
        }
        self.decide();
        self.invariants();
    }

    /// Handles a hint that has reached the disk (`kept`), or could not be stored.
    pub fn handle_hinted(&mut self, to: NodeId, kept: bool) {
        let hinted = |replica: &&mut Replica| replica.node == to && replica.state == State::Hinted;
        let Some(replica) = self.replicas.iter_mut().find(hinted) else { return };
        if !kept {
            replica.state = State::Unhinted;
        } else if !self.answered && !self.stamping && self.needed.is_any() {
            self.answer_ok();
        }
        self.decide();
        self.invariants();
    }

    /// The connection to `node` is lost, or the node is considered dead.
    pub fn handle_unreachable(&mut self, node: NodeId) {
        for replica in self.replicas.iter_mut().filter(|replica| replica.node == node) {
            replica.reachable = false;
            if matches!(replica.state, State::Asked { .. }) {
                replica.state = State::Lost;
            }
        }
        self.decide();
        self.invariants();
    }

    /// Handles a new connection to `node`. It may replace a broken one that lost the event in
    /// transit, so the event is sent again. Applying an event twice is a no-op.
    pub fn handle_reachable(&mut self, node: NodeId) {
        for at in 0..self.replicas.len() {
            if self.replicas[at].node != node {
                continue;
            }
            self.replicas[at].reachable = true;
            let is_open = matches!(self.replicas[at].state, State::Asked { .. } | State::Lost);
            if is_open && !self.answered && !self.stamping && self.resends < RESENDS_MAX {
                self.resends += 1;
                self.send(at, self.mode);
            }
        }
        self.invariants();
    }

    /// Handles a replica whose disk was replaced: an ack from its previous disk does not count.
    pub fn handle_replaced(&mut self, node: NodeId) {
        for at in 0..self.replicas.len() {
            let Replica { node: of, reachable, state } = self.replicas[at];
            let was_asked = matches!(state, State::Asked { .. } | State::Acked | State::Lost);
            if of != node || !was_asked || (self.answered && state == State::Acked) {
                continue;
            }
            self.replicas[at].state = State::Lost;
            let is_open = !self.answered && !self.stamping;
            if is_open && reachable && self.resends < RESENDS_MAX {
                self.resends += 1;
                self.send(at, self.mode);
            }
        }
        self.decide();
        self.invariants();
    }

    /// Handles a new ring epoch with these replicas. Earlier acks no longer count, but the event
    /// keeps its stamp.
    pub fn handle_epoch(&mut self, replicas: Vec<(NodeId, bool)>, needed: Needed) {
        if self.answered {
            return self.hint_slow_replicas();
        }
        self.replicas = replicas.into_iter().map(Replica::new).collect();
        self.needed = needed;
        if !self.stamping {
            self.dispatch();
            self.decide();
        }
        self.invariants();
    }

    /// Time has passed. Early calls change nothing.
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.poll_timeout().is_none_or(|timeout| now < timeout) {
            return;
        }
        if self.attempt == 0 {
            self.handle_no_stamp(Refusal::NoStamp);
        } else if self.answered || now >= self.deadline {
            self.stamping = false;
            self.hint_rest();
            if !self.answered {
                let Count { nodes: acks, needed } = self.count();
                self.answer(Err(Refusal::Timeout { acks, needed }));
            }
        } else {
            assert!(self.needed.is_any());
            self.hint_rest();
        }
        self.invariants();
    }

    /// Whether the write waits for a slow replica only because others have closed the event's time.
    /// With a greater stamp, the replicas that have answered would meet the level.
    pub fn is_held_up_by_closed(&self) -> bool {
        let would_ack = |it: &Replica| {
            matches!(it.state, State::Acked | State::Refused(WriteOutcome::Closed(_)))
        };
        let has_answered = |node| self.replicas.iter().any(|it| it.node == node && would_ack(it));
        !self.answered
            && !self.stamping
            && self.closed().is_some()
            && self.needed.quorum().is_met(has_answered)
    }

    /// Stops waiting for the slow replicas of a write that [is held up](Self::is_held_up_by_closed).
    pub fn bypass_slow_replicas(&mut self) {
        if let Some(closed) = self.closed().filter(|_| self.is_held_up_by_closed()) {
            self.handle_closed(closed);
        }
        self.invariants();
    }

    /// Stops waiting for the outstanding replicas of an answered write, and stores hints for them.
    /// The driver calls this when too many answered writes linger.
    pub fn hint_slow_replicas(&mut self) {
        if self.answered {
            self.hint_rest();
        }
        self.invariants();
    }

    /// When to call `handle_timeout` next; `None` once it is done.
    pub fn poll_timeout(&self) -> Option<Instant> {
        if self.is_done() {
            return None;
        }
        let outstanding = self.replicas.iter().any(|replica| !replica.is_settled());
        let hint = self.answered || (self.needed.is_any() && outstanding && !self.stamping);
        Some(if hint { self.hint_at } else { self.deadline })
    }

    /// The next output.
    pub fn poll_output(&mut self) -> Option<PutOutput> {
        loop {
            match self.outputs.pop_front()? {
                // Drop a stale request: the deadline passed after `ask_again` had queued it.
                PutOutput::Stamp { .. } if !self.stamping => {}
                output => return Some(output),
            }
        }
    }

    fn ask_for_stamp(&mut self, above: Option<Stamp>) {
        self.stamping = true;
        self.outputs.push_back(PutOutput::Stamp { above });
    }

    /// Sends the event to all reachable replicas and hints the others.
    fn dispatch(&mut self) {
        self.attempt += 1;
        for at in 0..self.replicas.len() {
            if self.replicas[at].reachable {
                self.send(at, self.mode);
            } else {
                self.hint(at);
            }
        }
    }

    fn send(&mut self, at: usize, mode: Mode) {
        let replica = &mut self.replicas[at];
        replica.state = State::Asked { copy: mode == Mode::Copy };
        let to = replica.node;
        let event = self.event.clone();
        let attempt = self.attempt;
        self.outputs.push_back(PutOutput::Send { to, event, mode, attempt });
    }

    fn hint(&mut self, at: usize) {
        self.replicas[at].state = State::Hinted;
        let wait = self.needed.is_any() && !self.answered;
        let to = self.replicas[at].node;
        let event = self.event.clone();
        self.outputs.push_back(PutOutput::Hint { to, event, wait });
    }

    fn hint_rest(&mut self) {
        for at in 0..self.replicas.len() {
            if !self.replicas[at].is_settled() {
                self.hint(at);
            }
        }
    }

    /// Handles a replica that has a newer event of the key. Requests a greater stamp, unless the
    /// client is already answered or there have been too many restamps.
    fn handle_superseded(&mut self, at: usize, newest: Stamp) {
        let hide = mutation::is(Mutation::HideSuperseded);
        if !self.answered && !self.superseded && self.restamps < RESTAMPS_MAX && !hide {
            self.restamps += 1;
            self.is_beaten = true;
            self.mode = Mode::Again;
            self.ask_for_stamp(Some(newest));
            return;
        }
        // Send the event as an old version. If the client is not answered yet, the answer will say
        // that the write was superseded.
        self.superseded |= !self.answered && !mutation::is(Mutation::HideSuperseded);
        self.send(at, Mode::Copy);
    }

    /// The greatest closed stamp among the replicas that refused the event because its time was
    /// closed.
    fn closed(&self) -> Option<Stamp> {
        let closed = self.replicas.iter().filter_map(|replica| match replica.state {
            State::Refused(WriteOutcome::Closed(closed)) => Some(closed.0),
            _ => None,
        });
        closed.max()
    }

    /// Handles a level that cannot be met without a replica that has closed the event's time.
    /// Requests a greater stamp, or sends copies if there have been too many restamps.
    fn handle_closed(&mut self, closed: Stamp) {
        if self.restamps < RESTAMPS_MAX {
            self.restamps += 1;
            self.mode = Mode::Again;
            self.ask_for_stamp(Some(closed));
        } else {
            self.late = true;
            self.mode = Mode::Copy;
            self.dispatch();
        }
    }

    /// Answers if the result is certain, and hints the replicas known not to have the event.
    fn decide(&mut self) {
        if self.stamping || self.attempt == 0 {
            return;
        }
        if !self.answered {
            let has_acks = self.acks() > 0;
            match &self.needed {
                Needed::Quorum(quorum) | Needed::Any(quorum)
                    if quorum.is_met(|node| self.has_acked(node)) =>
                {
                    self.answer_ok();
                }
                Needed::Quorum(_) if has_acks && mutation::is(Mutation::AckBeforeQuorum) => {
                    self.answer_ok();
                }
                Needed::Quorum(quorum) if !quorum.can_be_met(|node| self.has_failed(node)) => {
                    match self.closed() {
                        Some(closed) => return self.handle_closed(closed),
                        None => self.answer_impossible(),
                    }
                }

                Needed::Any(quorum)
                    if !quorum.can_be_met(|node| self.is_unhinted(node)) && !self.has_hints() =>
                {
                    let outcome = WriteOutcome::Full;
                    self.answer(Err(Refusal::Failed { acks: 0, needed: 1, outcome }));
                }
                Needed::Quorum(_) | Needed::Any(_) => {}
            }
        }
        if self.answered || self.needed.is_any() {
            for at in 0..self.replicas.len() {
                match self.replicas[at].state {
                    State::Refused(WriteOutcome::Closed(_)) => self.send(at, Mode::Copy),
                    State::Refused(_) | State::Lost => self.hint(at),
                    _ => {}
                }
            }
        }
    }

    /// Fails a write whose level can no longer be met. If all replicas refused it cleanly, the
    /// client is told that nothing happened.
    fn answer_impossible(&mut self) {
        let clean = |replica: &Replica| match replica.state {
            State::Refused(outcome) if outcome != WriteOutcome::Poisoned => Some(outcome),
            _ => None,
        };
        let refusals: Vec<_> = self.replicas.iter().filter_map(clean).collect();
        // Only a first dispatch can be refused cleanly. After a restamp, replicas may have the
        // event with an earlier stamp. They may also have this very event, if an earlier request
        // created it or it was resent.
        let is_first = self.attempt == 1 && self.resends == 0 && self.mode == Mode::Direct;
        if refusals.len() == self.replicas.len() && is_first {
            self.replicas.clear();
            self.answer(Err(Refusal::Refused { outcome: refusals[0] }));
            return;
        }
        let outcome = self.replicas.iter().find_map(|replica| match replica.state {
            State::Refused(outcome) => Some(outcome),
            _ => None,
        });
        let Count { nodes: acks, needed } = self.count();
        self.answer(Err(match outcome {
            Some(outcome) => Refusal::Failed { acks, needed, outcome },
            None => Refusal::Lost { acks, needed },
        }));
    }

    fn answer_ok(&mut self) {
        let acks = u8::try_from(self.acks()).expect("a key has at most 16 home replicas");
        let Self { superseded, late, .. } = *self;
        let written = Written { stamp: self.event.stamp, superseded, late, acks };
        self.answer(Ok(written));
    }

    fn answer(&mut self, result: Result<Written, Refusal>) {
        assert!(!self.answered);
        self.answered = true;
        self.outputs.push_back(PutOutput::Answer(result));
    }

    fn acks(&self) -> usize {
        self.replicas.iter().filter(|replica| replica.state == State::Acked).count()
    }

    /// The acks so far, and how many the level needs.
    fn count(&self) -> Count {
        self.needed.quorum().count(|node| self.has_acked(node))
    }

    fn is_unhinted(&self, node: NodeId) -> bool {
        self.replicas.iter().any(|it| it.node == node && it.state == State::Unhinted)
    }

    fn has_hints(&self) -> bool {
        self.replicas.iter().any(|it| it.state == State::Hinted || it.is_open())
    }

    fn has_acked(&self, node: NodeId) -> bool {
        self.replicas.iter().any(|it| it.node == node && it.state == State::Acked)
    }

    /// Whether the node has not acked, and no longer will.
    fn has_failed(&self, node: NodeId) -> bool {
        let may_ack = |it: &Replica| it.state == State::Acked || it.is_open();
        !self.replicas.iter().any(|it| it.node == node && may_ack(it))
    }

    fn invariants(&self) {
        assert!(self.restamps <= RESTAMPS_MAX);
        assert!(self.resends <= RESENDS_MAX);
        assert!(!(self.stamping && self.answered), "no re-stamp after the answer");
        if let (false, false, Needed::Quorum(quorum)) = (self.answered, self.stamping, &self.needed)
        {
            let is_met = quorum.is_met(|node| self.has_acked(node));
            assert!(!is_met, "an answer that can be given is given");
        }
    }
}

impl Replica {
    fn new((node, reachable): (NodeId, bool)) -> Self {
        Self { node, reachable, state: State::Refused(WriteOutcome::Overloaded) }
    }

    fn is_settled(&self) -> bool {
        matches!(self.state, State::Acked | State::Hinted | State::Unhinted)
    }

    fn is_open(&self) -> bool {
        matches!(self.state, State::Asked { .. })
    }
}

#[cfg(test)]
mod tests;
