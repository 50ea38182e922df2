//! [`Gather`]: one read, from the coordinator's side: ask home replicas, repair differences, answer
//! once.
//!
//! Invariants:
//!
//! - Exactly one [`ReadOutput::Answer`] is emitted, and nothing after it.
//! - No more replicas are asked than needed. One that does not answer within the hedging time is
//!   joined by another, not replaced: the first answers that make a quorum count.
//! - Answers of a replica do not count once it has another disk.
//! - If the answers have a part of an append, the replicas are asked again until they have all of it.
//! - It ends by itself: [`Gather::poll_timeout`] is `Some` until the answer is out.
//!
//! The [`Plan`] sends the requests and evaluates the answers: `key.rs` has the one for a key,
//! `scan.rs` the one for a page.
//!
//! No IO, no clock, no task. Call one `handle_*`, then drain [`Gather::poll_output`] until `None`.
//! It does not know which nodes are alive (the caller orders the candidates), and does not place
//! keys.

use std::collections::VecDeque;
use std::fmt::Debug;

use starling_clock::{NodeId, Stamp};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::Event;

use crate::base::pending::{PendingRequests, RequestNumber};
use crate::base::quorum::{Count, Quorum};
use crate::base::small_map::SmallMap;
use crate::clock::instant::Instant;
use crate::local::replica::ReplicaAnswer;
use crate::peer::{ReadQuery, WriteOutcome};
use crate::requests::reads::answer::{ReadFailure, ReadValue, Trouble};

/// The replicas that a read may ask, and how long it may take.
#[derive(Clone, Debug)]
pub struct Candidates {
    /// Home replicas that seem reachable, distinct, in the order to ask them.
    pub nodes: Vec<NodeId>,
    /// When the read fails.
    pub deadline: Instant,
    /// How long to wait before one more replica is asked, in milliseconds.
    pub hedge_ms: u64,
}

/// The requests of a read, and the evaluation of the answers.
pub trait Plan: Debug + Sized {
    /// What is known about one replica.
    type Found: Debug;

    /// The replicas that must answer: one quorum per partition.
    fn quorums(&self) -> &[Quorum];

    /// The first request to another replica.
    fn first_request(gather: &Gather<Self>) -> (Self::Found, ReadQuery);

    /// Records the answer of `from`.
    ///
    /// # Errors
    /// [`Trouble::Malformed`] if it does not answer the request.
    fn accept(
        &self,
        from: NodeId,
        found: &mut Self::Found,
        answer: ReplicaAnswer,
    ) -> Result<(), Trouble>;

    /// Records `events` as applied at the replica that they were sent to.
    fn note_sent(found: &mut Self::Found, events: &[Event]);

    /// Records the outcomes of the events that were last sent to a replica.
    fn note_outcomes(&mut self, _found: &mut Self::Found, _outcomes: &[WriteOutcome]) {}

    /// A quorum has answered: answers the client, or asks for what is missing.
    fn evaluate(gather: &mut Gather<Self>);
}

/// What the driver must do, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadOutput {
    /// Ask a replica; loss is covered by hedging and the deadline.
    Ask {
        /// Returned with the answer.
        number: RequestNumber,
        /// The replica; may be this node.
        to: NodeId,
        /// The query.
        query: ReadQuery,
    },
    /// Apply these events as copies, with the provenance of a read repair.
    Repair {
        /// Returned with the outcomes.
        number: RequestNumber,
        /// The replica; may be this node.
        to: NodeId,
        /// The events that it lacks.
        events: Vec<Event>,
    },
    /// The result of the read.
    Answer(Result<ReadValue, ReadFailure>),
}

/// The state of a replica in a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReplicaState {
    /// Has not answered yet.
    Asked,
    /// Has answered.
    Answered,
    /// Has answered, and is asked for something that it left out.
    Fetching,
    /// Has answered, and is being sent what it lacks.
    Repairing,
    /// Does not count.
    Failed,
}

impl ReplicaState {
    fn counts(self) -> bool {
        match self {
            Self::Answered | Self::Fetching | Self::Repairing => true,
            Self::Asked | Self::Failed => false,
        }
    }
}

#[derive(Debug)]
struct Replica<F> {
    state: ReplicaState,
    found: F,
}

/// The state of one read.
#[derive(Debug)]
pub struct Gather<P: Plan> {
    plan: P,
    /// Candidates that have not been asked.
    waiting: VecDeque<NodeId>,
    replicas: SmallMap<NodeId, Replica<P::Found>>,
    pending: PendingRequests,
    deadline: Instant,
    hedge_ms: u64,
    hedge_at: Instant,
    /// Replicas that are asked beyond a quorum, because others are slow.
    spare: usize,
    /// The event of an append that the answers lacked when they were last evaluated.
    missing: Option<Stamp>,
    /// The replicas are to be asked again at `hedge_at`.
    repeats_request: bool,
    answered: bool,
    outputs: VecDeque<ReadOutput>,
}

impl<P: Plan> Gather<P> {
    /// Starts the read. If the candidates cannot meet the level, it fails at once.
    ///
    /// # Panics
    /// If a quorum needs no replica.
    pub fn new(now: Instant, plan: P, candidates: Candidates) -> Self {
        let Candidates { mut nodes, deadline, hedge_ms } = candidates;
        assert!(plan.quorums().iter().all(|quorum| !quorum.is_met(|_| false)));
        let needed = plan.quorums().iter().map(|quorum| quorum.count(|_| false).needed).max();
        let needed = needed.expect("something is read");
        nodes.retain(|&node| plan.quorums().iter().any(|quorum| quorum.homes().contains(node)));
        let mut gather = Self {
            waiting: nodes.into(),
            plan,
            replicas: SmallMap::with_capacity(needed),
            pending: PendingRequests::with_capacity(needed),
            deadline,
            hedge_ms,
            hedge_at: now.plus_ms(hedge_ms),
            spare: 0,
            missing: None,
            repeats_request: false,
            answered: false,
            outputs: VecDeque::with_capacity(needed),
        };
        gather.ask_enough(Trouble::Unreachable);
        gather.invariants();
        gather
    }

    /// A replica answered a request. Answers to closed requests are ignored.
    pub fn handle_answer(&mut self, number: RequestNumber, answer: ReplicaAnswer) {
        let Some(node) = self.pending.close(number) else { return };
        if self.answered {
            return;
        }
        let replica = self.replicas.get_mut(&node).expect("it was asked");
        let accepted = match answer {
            ReplicaAnswer::Declined(declined) => Err(declined.into()),
            answer => self.plan.accept(node, &mut replica.found, answer),
        };
        match accepted {
            Ok(()) => {
                replica.state = ReplicaState::Answered;
                self.evaluate();
            }
            Err(trouble) => self.fail(node, trouble),
        }
        self.invariants();
    }

    /// The outcomes of a repair at a replica. Events that it took are applied there, at the
    /// requested durability.
    pub fn handle_repaired(&mut self, number: RequestNumber, outcomes: &[WriteOutcome]) {
        let Some(node) = self.pending.close(number) else { return };
        if self.answered {
            return;
        }
        let replica = self.replicas.get_mut(&node).expect("it was asked");
        self.plan.note_outcomes(&mut replica.found, outcomes);
        if WriteOutcome::all_taken(outcomes) {
            replica.state = ReplicaState::Answered;
            self.evaluate();
        } else {
            self.fail(node, Trouble::NotRepaired);
        }
        self.invariants();
    }

    /// The connection to `node` is lost: its open requests will not be answered.
    pub fn handle_unreachable(&mut self, node: NodeId) {
        self.waiting.retain(|&waiting| waiting != node);
        if !self.answered && self.pending.forget(node) {
            self.fail(node, Trouble::Unreachable);
        }
        self.invariants();
    }

    /// `node` may never answer. Gives up on its open request, if the other replicas suffice.
    /// Hedging does not cover that: the request may be for a value that the node alone has named.
    pub fn handle_degraded(&mut self, node: NodeId) {
        let may_count = |other| {
            let is_asked =
                self.replicas.get(&other).is_some_and(|it| it.state != ReplicaState::Failed);
            other != node && (is_asked || self.waiting.contains(&other))
        };
        let can_spare = self.plan.quorums().iter().all(|quorum| quorum.is_met(may_count));
        if !self.answered && can_spare && self.pending.forget(node) {
            self.fail(node, Trouble::Unreachable);
        }
        self.invariants();
    }

    /// `node` has another disk: answers of the previous one do not count.
    pub fn handle_replaced(&mut self, node: NodeId) {
        let state = self.replicas.get(&node).map(|replica| replica.state);
        if !self.answered && state.is_some_and(|state| state != ReplicaState::Failed) {
            self.pending.forget(node);
            self.fail(node, Trouble::OtherDisks);
        }
        self.invariants();
    }

    /// Time has passed. Early calls change nothing.
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.answered {
            return;
        }
        if now >= self.deadline {
            let Count { nodes: answered, needed } = self.count(ReplicaState::counts);
            let timeout = ReadFailure::Timeout { answered, needed };
            self.answer(Err(self.missing.map_or(timeout, ReadFailure::PartOfAppend)));
        } else if now >= self.hedge_at && self.repeats_request {
            self.hedge_at = now.plus_ms(self.hedge_ms.max(1));
            self.repeat_request();
        } else if now >= self.hedge_at && !self.waiting.is_empty() {
            self.spare += 1;
            self.hedge_at = now.plus_ms(self.hedge_ms.max(1));
            self.ask_enough(Trouble::Unreachable);
        }
        self.invariants();
    }

    /// When to call [`Self::handle_timeout`] next; `None` once the answer is out.
    pub fn poll_timeout(&self) -> Option<Instant> {
        let is_idle = self.waiting.is_empty() && !self.repeats_request;
        let hedge_at = if is_idle { self.deadline } else { self.hedge_at };
        (!self.answered).then(|| hedge_at.min(self.deadline))
    }

    /// The next output.
    pub fn poll_output(&mut self) -> Option<ReadOutput> {
        self.outputs.pop_front()
    }

    /// Replicas that have not answered although others were asked for them.
    pub fn late(&self) -> impl Iterator<Item = NodeId> {
        let replicas = self.replicas.iter().filter(|_| self.spare > 0);
        let late = replicas.filter(|(_, replica)| replica.state == ReplicaState::Asked);
        late.map(|(&node, _)| node)
    }

    /// The plan of the read.
    pub(super) fn plan(&self) -> &P {
        &self.plan
    }

    /// What the replicas that count have.
    pub(super) fn counting(&self) -> impl Iterator<Item = &P::Found> {
        let counting = self.replicas.values().filter(|replica| replica.state.counts());
        counting.map(|replica| &replica.found)
    }

    /// What the replicas that may still count have.
    pub(super) fn promising(&self) -> impl Iterator<Item = &P::Found> {
        let promising = self.replicas.values().filter(|it| it.state != ReplicaState::Failed);
        promising.map(|replica| &replica.found)
    }

    /// Whether a quorum has answered and lacks nothing.
    pub(super) fn is_repaired(&self) -> bool {
        let is_early = mutation::is(Mutation::AnswerBeforeRepair);
        self.count(|it| it == ReplicaState::Answered || is_early && it.counts()).is_met()
    }

    /// Asks the replicas again whose answers are useless; they do not count meanwhile. Returns
    /// whether there are any.
    pub(super) fn ask_again(
        &mut self,
        query: &ReadQuery,
        is_useless: impl Fn(&P, &P::Found) -> bool,
    ) -> bool {
        let mut asked = false;
        for (&node, replica) in self.replicas.iter_mut() {
            if replica.state == ReplicaState::Answered && is_useless(&self.plan, &replica.found) {
                replica.state = ReplicaState::Asked;
                let (number, query) = (self.pending.open(node), query.clone());
                self.outputs.push_back(ReadOutput::Ask { number, to: node, query });
                asked = true;
            }
        }
        asked
    }

    /// Asks one of the replicas that have it for what was left out, unless one is being asked.
    pub(super) fn fetch(&mut self, query: ReadQuery, has: impl Fn(&P::Found) -> bool) {
        if self.replicas.values().any(|replica| replica.state == ReplicaState::Fetching) {
            return;
        }
        let holds = |it: &Replica<P::Found>| it.state.counts() && has(&it.found);
        let holder = self.replicas.iter_mut().find(|(_, replica)| holds(replica));
        let (&to, replica) = holder.expect("a counted replica reported it");
        replica.state = ReplicaState::Fetching;
        let number = self.pending.open(to);
        self.outputs.push_back(ReadOutput::Ask { number, to, query });
    }

    /// Sends each replica that answered what it lacks, and assumes that it is applied: if not, the
    /// replica fails.
    pub(super) fn repair(&mut self, lacking: impl Fn(&P, NodeId, &P::Found) -> Vec<Event>) {
        for (&to, replica) in self.replicas.iter_mut() {
            if replica.state != ReplicaState::Answered {
                continue;
            }
            let events = lacking(&self.plan, to, &replica.found);
            if events.is_empty() {
                continue;
            }
            replica.state = ReplicaState::Repairing;
            P::note_sent(&mut replica.found, &events);
            let number = self.pending.open(to);
            self.outputs.push_back(ReadOutput::Repair { number, to, events });
        }
    }

    /// The answers lack this event of an append: asks one more replica, and all of them again in a
    /// moment.
    pub(super) fn wait_for(&mut self, missing: Stamp) {
        (self.missing, self.repeats_request) = (Some(missing), true);
        if !self.waiting.is_empty() {
            self.spare += 1;
            self.ask_enough(Trouble::Unreachable);
        }
    }

    /// Repeats the first request to the replicas that have answered.
    fn repeat_request(&mut self) {
        self.repeats_request = false;
        let answered = self.replicas.iter().filter(|(_, it)| it.state == ReplicaState::Answered);
        for to in answered.map(|(&node, _)| node).collect::<Vec<_>>() {
            self.ask(to);
        }
    }

    pub(super) fn answer(&mut self, result: Result<ReadValue, ReadFailure>) {
        assert!(!self.answered);
        self.answered = true;
        self.outputs.push_back(ReadOutput::Answer(result));
    }

    /// The count of the quorum that lacks most; `counts` tells which replicas count, by their
    /// state.
    fn count(&self, counts: impl Fn(ReplicaState) -> bool) -> Count {
        let counts = |node| self.replicas.get(&node).is_some_and(|it| counts(it.state));
        let quorums = self.plan.quorums().iter().map(|quorum| quorum.count(counts));
        quorums.max_by_key(|count| count.lacking()).expect("something is read")
    }

    /// Asks candidates, in order, until replicas that have not failed can meet every quorum. If
    /// that is impossible, the read fails with `reason`.
    fn ask_enough(&mut self, reason: Trouble) {
        let mut at = 0;
        while let Some(&node) = self.waiting.get(at) {
            let asked =
                |node| self.replicas.get(&node).is_some_and(|it| it.state != ReplicaState::Failed);
            if self.plan.quorums().iter().any(|quorum| quorum.wants(node, asked, self.spare)) {
                assert!(!self.replicas.contains_key(&node), "a replica is asked once");
                self.waiting.remove(at);
                self.ask(node);
            } else {
                at += 1;
            }
        }
        if !self.count(|state| state != ReplicaState::Failed).is_met() {
            let Count { nodes: answered, needed } = self.count(ReplicaState::counts);
            self.answer(Err(ReadFailure::TooFew { answered, needed, reason }));
        }
    }

    /// Sends a replica the first request, and forgets what it has answered before.
    fn ask(&mut self, to: NodeId) {
        let (found, query) = P::first_request(self);
        self.replicas.insert(to, Replica { state: ReplicaState::Asked, found });
        let number = self.pending.open(to);
        self.outputs.push_back(ReadOutput::Ask { number, to, query });
    }

    /// `node` no longer counts: asks another replica, or fails the read.
    fn fail(&mut self, node: NodeId, reason: Trouble) {
        let replica = self.replicas.get_mut(&node).expect("it was asked");
        replica.state = ReplicaState::Failed;
        self.ask_enough(reason);
        self.evaluate();
    }

    fn evaluate(&mut self) {
        if !self.answered && self.count(ReplicaState::counts).is_met() {
            (self.missing, self.repeats_request) = (None, false);
            P::evaluate(self);
        }
    }

    fn invariants(&self) {
        assert!(self.pending.nodes().all(|node| self.replicas.contains_key(&node)));
        for (&node, replica) in self.replicas.iter() {
            let expected = match replica.state {
                ReplicaState::Asked | ReplicaState::Fetching | ReplicaState::Repairing => 1,
                ReplicaState::Answered | ReplicaState::Failed => 0,
            };
            assert!(self.answered || self.pending.count(node) == expected, "{node}: {replica:?}");
        }
        let waits = self.repeats_request || !self.pending.is_empty();
        assert!(self.answered || waits, "something is being waited for");
    }
}
