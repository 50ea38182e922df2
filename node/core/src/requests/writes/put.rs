//! One client write, from the coordinator's side: stamp it, send it to all home replicas, count the
//! acks, restamp it if it is superseded, leave hints, answer once.
//!
//! Invariants:
//!
//! - Exactly one [`PutOutput::Answer`] is emitted, and it is final.
//! - `Ok` is answered only after as many distinct home replicas as the level needs took the event
//!   with the stamp of the answer; at level ANY, a durable hint counts too.
//! - When the machine is done, every home replica took the event with its last stamp or got a hint
//!   for it. Or nothing happened anywhere: all replicas refused it cleanly, or it was never
//!   stamped.
//! - At most [`RESTAMPS_MAX`] restamps; none after the answer, or when the driver says that it is
//!   too late.
//! - A replica that has closed the time of the event refuses it, and gets a copy after the answer.
//!   Only if the level cannot be met without such replicas is the event stamped again.
//! - An event is `repeated` if its request may have made another one: it was sent before, or the
//!   event got a new stamp.
//! - Acks do not count once the replica has another disk or the ring another epoch: it asks again.
//! - What was in transit when a connection broke is sent again on the next one, if the client still
//!   waits, at most [`RESENDS_MAX`] times per write. A write that cannot meet its level without a
//!   lost replica does not wait for it: the client knows sooner, and repeats the write with the
//!   same request id.
//! - The machine ends by itself: `poll_timeout` is `Some` until it is done.
//!
//! No IO, no clock. Call one `handle_*`, then drain `poll_output` until `None`. It does not give
//! stamps: [`PutOutput::Stamp`] requests one.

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
    /// Asked; no answer yet. `copy`: it was sent as a copy.
    Asked { copy: bool },
    /// Has the event.
    Acked,
    /// Does not have it, and needs a hint if the write happens at all.
    Refused(WriteOutcome),
    /// The connection was lost after it was asked: it may have the event.
    Lost,
    /// A hint is stored for it.
    Hinted,
    /// No hint could be stored for it: anti-entropy must deliver the event.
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
    /// Counts dispatches; 0: nothing was sent yet.
    attempt: u32,
    restamps: u32,
    resends: u32,
    mode: Mode,
    superseded: bool,
    /// A replica has a newer event than the last stamp.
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
    /// If the level needs no replica, or more than there are: the caller checks that.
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

    /// The stamp of its event; `None` if it has none yet.
    pub fn stamp(&self) -> Option<Stamp> {
        Some(self.event.stamp).filter(|stamp| *stamp != Stamp::ZERO)
    }

    /// Whether it waits for a stamp.
    pub fn is_stamping(&self) -> bool {
        self.stamping
    }

    /// Requests a stamp again if it still waits for one: there may be one now.
    pub fn ask_again(&mut self) {
        if self.stamping {
            self.outputs.push_back(PutOutput::Stamp { above: None });
        }
    }

    /// The requested stamp.
    ///
    /// # Panics
    /// If none was requested.
    pub fn handle_stamp(&mut self, stamp: Stamp) {
        assert!(self.stamping);
        self.stamping = false;
        self.is_beaten = false;
        self.event.stamp = stamp;
        self.event.repeated = self.mode == Mode::Again;
        self.dispatch();
        self.invariants();
    }

    /// The key's newer stamp is too far ahead of the clock to be exceeded: the event goes into
    /// history as it is.
    ///
    /// # Panics
    /// If no stamp was requested.
    pub fn handle_skewed(&mut self) {
        assert!(self.stamping);
        assert!(0 < self.attempt);
        self.stamping = false;
        self.superseded = true;
        self.mode = Mode::Copy;
        self.dispatch();
        self.invariants();
    }

    /// The event may not get a stamp any more, or not another one: it stays as it is.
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

    /// No stamp can be given. Before the first dispatch, `refusal` is the answer; later, the event
    /// stays as it is.
    ///
    /// # Panics
    /// If no stamp was requested.
    pub fn handle_no_stamp(&mut self, refusal: Refusal) {
        assert!(self.stamping);
        if 0 < self.attempt {
            return self.handle_skewed();
        }
        self.stamping = false;
        self.replicas.clear();
        self.answer(Err(refusal));
        self.invariants();
    }

    /// The outcome of dispatch `attempt` at `from`. Unknown nodes, repetitions and earlier attempts
    /// are ignored.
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
            // Copies are always taken: the replica violates the protocol.
            (
                WriteOutcome::Superseded(_) | WriteOutcome::Closed(_),
                State::Asked { copy: true },
            ) => {
                self.replicas[at].state = State::Refused(WriteOutcome::Invalid);
            }
            // The replica has sent the disks that it knows, so the next try names those.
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

    /// A hint that the answer waits for is on disk, or could not be stored.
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

    /// `node` is connected, perhaps in place of a broken connection: what was in transit may be
    /// lost. Applying an event twice is a no-op.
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

    /// `node` has another disk: answers of the previous one do not count.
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

    /// Another epoch has begun, with these replicas: no earlier ack counts. The event keeps its stamp.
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

    /// Hints all outstanding replicas now: the driver has too many answered writes.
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
                // The deadline has passed since it was told to ask again.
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

    /// The replica has a newer event of the key: requests a greater stamp, unless it is too late or
    /// has been tried too often.
    fn handle_superseded(&mut self, at: usize, newest: Stamp) {
        let hide = mutation::is(Mutation::HideSuperseded);
        if !self.answered && !self.superseded && self.restamps < RESTAMPS_MAX && !hide {
            self.restamps += 1;
            self.is_beaten = true;
            self.mode = Mode::Again;
            self.ask_for_stamp(Some(newest));
            return;
        }
        // After an `Ok` it is only history at this replica; before, the answer reports it.
        self.superseded |= !self.answered && !mutation::is(Mutation::HideSuperseded);
        self.send(at, Mode::Copy);
    }

    /// The greatest stamp that a replica has closed which refused the event for that.
    fn closed(&self) -> Option<Stamp> {
        let closed = self.replicas.iter().filter_map(|replica| match replica.state {
            State::Refused(WriteOutcome::Closed(closed)) => Some(closed.0),
            _ => None,
        });
        closed.max()
    }

    /// The level cannot be met without a replica that has closed the event's time: requests a
    /// greater stamp, or sends copies if that was tried too often.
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
            let has_acks = 0 < self.acks();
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

    /// The level can no longer be met. If all replicas refused cleanly, nothing happened and
    /// nothing will.
    fn answer_impossible(&mut self) {
        let clean = |replica: &Replica| match replica.state {
            State::Refused(outcome) if outcome != WriteOutcome::Poisoned => Some(outcome),
            _ => None,
        };
        let refusals: Vec<_> = self.replicas.iter().filter_map(clean).collect();
        // Some replicas may have events with earlier stamps. They may also have this one, if an
        // earlier request made it or a replica was asked twice.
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

    /// Whether the node will not ack any more.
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
