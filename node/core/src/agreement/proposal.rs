//! [`Proposal`]: a change to the keyspaces that a majority of the members agrees on. [`Acceptor`]:
//! the vote of one member.
//!
//! This is `CASPaxos` (Rystsov 2018): Paxos on one register, whose next value is made from the last
//! one. A ballot is a stamp, so no two are equal.
//!
//! Invariants:
//!
//! - Each value that a majority accepted was made from the one before it: a second proposer sees
//!   what the first one did, whichever majorities they reached, even if the first one crashed
//!   halfway.
//! - Exactly one [`ProposalOutput::Answer`]: `Ok` only once a majority, including this node, uses
//!   the value. An error before the first [`ProposalOutput::Ask`] with a value means that nothing
//!   happened; after it, the change may still happen.
//! - It ends by itself: [`Proposal::poll_timeout`] is `Some` until it is done.
//!
//! Call one `handle_*`, then drain [`Proposal::poll_output`] until `None`. Any message may be lost:
//! after a while, another ballot starts. The driver knows what a value means, and stores a vote
//! before it sends it.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use starling_clock::{Backoff, NodeId, Stamp};

use crate::base::error::Refusal;
use crate::base::quorum::{Count, Quorum};
use crate::clock::instant::Instant;
use crate::peer::Vote;

/// How long to wait for a member's vote, in milliseconds: then a message was lost, or the member is
/// slow.
const VOTE_TIMEOUT_MS: u64 = 1000;
/// Bounds the random pause before the next ballot.
const RETRY: Backoff = Backoff::new(8, 500);

/// The vote of one member. Changes must be on disk before the vote is sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acceptor {
    promised: Stamp,
    accepted: Stamp,
    value: Bytes,
}

impl Acceptor {
    /// Restores what an earlier run promised and accepted.
    pub fn new(promised: Stamp, accepted: Stamp, value: Bytes) -> Self {
        Self { promised: promised.max(accepted), accepted, value }
    }

    /// Takes part in `ballot` unless it promised not to; the requester knows the accepted values up
    /// to `known`.
    pub fn prepare(&mut self, ballot: Stamp, known: Stamp) -> Vote {
        self.promised = self.promised.max(ballot);
        let value = (known < self.accepted).then(|| self.value.clone());
        Vote { promised: self.promised, accepted: self.accepted, value }
    }

    /// Records `value`, decided at `stamp`, as accepted here. A new disk has not voted for it, and
    /// may be needed for the majority that its predecessor was part of.
    pub fn learn(&mut self, stamp: Stamp, value: impl FnOnce() -> Bytes) {
        if self.accepted < stamp {
            *self = Self::new(self.promised, stamp, value());
        }
    }

    /// Takes part in no ballot before this one.
    pub fn promise(&mut self, ballot: Stamp) {
        self.promised = self.promised.max(ballot);
    }

    /// What it has promised, and what it has accepted in which ballot.
    pub fn state(&self) -> (Stamp, Stamp, &Bytes) {
        (self.promised, self.accepted, &self.value)
    }

    /// Accepts the value of `ballot` unless it promised not to.
    pub fn accept(&mut self, ballot: Stamp, value: Bytes) -> Vote {
        if self.promised <= ballot {
            *self = Self { promised: ballot, accepted: ballot, value };
        }
        Vote { promised: self.promised, accepted: self.accepted, value: None }
    }
}

/// What the driver must do, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProposalOutput {
    /// Give a ballot, which is a stamp above this one: [`Proposal::handle_ballot`] or
    /// [`Proposal::handle_no_ballot`].
    Ballot {
        /// The greatest known ballot.
        above: Stamp,
    },
    /// Make the next value: [`Proposal::handle_value`].
    Make {
        /// The last value that a member accepted; `None`: the one that this node knows.
        last: Option<Bytes>,
    },
    /// Ask a member for its vote: [`Proposal::handle_vote`] with the same `number`.
    Ask {
        /// The member; may be this node.
        to: NodeId,
        /// Distinguishes the vote from those on earlier requests.
        number: u32,
        /// The ballot.
        ballot: Stamp,
        /// The value to accept; `None`: take part in the ballot.
        value: Option<Bytes>,
    },
    /// The value is decided: send it to this member. [`Proposal::handle_told`] once it is on the
    /// member's disk.
    Tell {
        /// The member; this node is the first.
        to: NodeId,
        /// The ballot that decided it.
        ballot: Stamp,
        /// The value.
        value: Bytes,
    },
    /// Tell the waiting clients how many nodes have the value on disk. Emitted exactly once.
    Answer(Result<usize, Refusal>),
}

#[derive(Debug)]
enum State {
    /// Starts another ballot at this time.
    Pausing {
        until: Instant,
    },
    /// Waits for a ballot.
    Balloting,
    /// The members that take part, and the last value that one of them accepted.
    Preparing {
        votes: BTreeSet<NodeId>,
        accepted: Stamp,
        value: Option<Bytes>,
    },
    /// Waits for the next value.
    Making,
    /// The members that accepted the value.
    Accepting {
        votes: BTreeSet<NodeId>,
        value: Bytes,
    },
    /// The value is decided. `waiting`: the members that do not use it yet; `told`: those that do.
    Telling {
        waiting: BTreeSet<NodeId>,
        told: BTreeSet<NodeId>,
        value: Bytes,
    },
    Done,
}

/// The state of one proposal.
#[derive(Debug)]
pub struct Proposal {
    own: NodeId,
    reachable: BTreeSet<NodeId>,
    /// The members that are sent the decided value like the others, but are not waited for.
    degraded: BTreeSet<NodeId>,
    /// A majority of the voters.
    quorum: Quorum,
    state: State,
    ballot: Stamp,
    /// The greatest known ballot.
    highest: Stamp,
    /// The members that take part in a later ballot.
    refused: BTreeSet<NodeId>,
    number: u32,
    /// The number of failed ballots.
    failures: u32,
    /// A value was sent, and may be decided.
    is_sent: bool,
    deadline: Instant,
    /// When the current step times out.
    votes_due_at: Instant,
    outputs: VecDeque<ProposalOutput>,
}

impl Proposal {
    /// A proposal of `own` to the `reachable` members, which include it; a `quorum` of the voters decides.
    pub fn new(
        now: Instant,
        own: NodeId,
        reachable: BTreeSet<NodeId>,
        quorum: Quorum,
        deadline: Instant,
    ) -> Self {
        assert!(reachable.contains(&own));

        let mut proposal = Self {
            own,
            reachable,
            degraded: BTreeSet::new(),
            quorum,
            state: State::Pausing { until: now },
            ballot: Stamp::ZERO,
            highest: Stamp::ZERO,
            refused: BTreeSet::new(),
            number: 0,
            failures: 0,
            is_sent: false,
            deadline,
            votes_due_at: deadline,
            outputs: VecDeque::new(),
        };
        proposal.begin(now);
        proposal
    }

    /// Whether enough members are reachable to decide.
    fn has_majority(&self) -> bool {
        self.quorum.is_met(|node| self.reachable.contains(&node))
    }

    /// The current ballot.
    pub fn ballot(&self) -> Stamp {
        self.ballot
    }

    /// Whether it waits for a ballot.
    pub fn is_balloting(&self) -> bool {
        matches!(self.state, State::Balloting)
    }

    /// Whether there is nothing left to do.
    pub fn is_done(&self) -> bool {
        matches!(self.state, State::Done)
    }

    /// Requests a ballot again if it still waits for one: there may be one now.
    pub fn ask_again(&mut self) {
        if self.is_balloting() {
            self.outputs.push_back(ProposalOutput::Ballot { above: self.highest });
        }
    }

    /// The requested ballot.
    pub fn handle_ballot(&mut self, now: Instant, ballot: Stamp) {
        if !self.is_balloting() {
            return;
        }
        assert!(self.highest < ballot);
        (self.ballot, self.highest) = (ballot, ballot);
        let (votes, accepted, value) = (BTreeSet::new(), Stamp::ZERO, None);
        self.state = State::Preparing { votes, accepted, value };
        self.ask_all(now, None);
    }

    /// No ballot can be given.
    pub fn handle_no_ballot(&mut self, refusal: Refusal) {
        if self.is_balloting() {
            self.finish(Err(refusal));
        }
    }

    /// The requested value.
    pub fn handle_value(&mut self, now: Instant, value: Bytes) {
        if matches!(self.state, State::Making) {
            self.is_sent = true;
            self.ask_all(now, Some(&value));
            self.state = State::Accepting { votes: BTreeSet::new(), value };
        }
    }

    /// The vote of a member on the request `number`.
    pub fn handle_vote(&mut self, now: Instant, from: NodeId, number: u32, vote: Vote) {
        if number != self.number {
            return;
        }
        let (quorum, ballot) = (&self.quorum, self.ballot);
        self.highest = self.highest.max(vote.promised);
        match &mut self.state {
            State::Preparing { .. } | State::Accepting { .. } if ballot < vote.promised => {
                self.refused.insert(from);
                self.pause_if_outvoted(now);
            }
            State::Preparing { votes, accepted, value } => {
                votes.insert(from);
                if vote.value.is_some() && *accepted < vote.accepted {
                    (*accepted, *value) = (vote.accepted, vote.value);
                }
                if quorum.is_met(|node| votes.contains(&node)) {
                    let last = value.take();
                    self.state = State::Making;
                    self.outputs.push_back(ProposalOutput::Make { last });
                }
            }
            State::Accepting { votes, value } if vote.accepted == ballot => {
                votes.insert(from);
                if quorum.is_met(|node| votes.contains(&node)) {
                    let (value, waiting) = (value.clone(), self.reachable.clone());
                    let told = BTreeSet::new();
                    self.state =
                        State::Telling { waiting: waiting.clone(), told, value: value.clone() };
                    self.tell(now, &waiting, &value);
                }
            }
            _ => {}
        }
    }

    /// A member has the value on disk, and uses it.
    pub fn handle_told(&mut self, from: NodeId) {
        if let State::Telling { waiting, told, .. } = &mut self.state
            && waiting.remove(&from)
        {
            told.insert(from);
            self.answer_unless_waiting();
        }
    }

    /// A member may never answer. If it is this node, the proposal fails, because a success says
    /// that this node has the value on disk.
    pub fn handle_degraded(&mut self, now: Instant, node: NodeId) {
        if node != self.own {
            self.degraded.insert(node);
            if matches!(self.state, State::Preparing { .. } | State::Accepting { .. }) {
                self.pause_if_outvoted(now);
            }
            self.answer_unless_waiting();
        } else if !self.is_done() {
            self.give_up();
        }
    }

    /// Gives up a ballot that a member has refused, unless the healthy members can still decide it.
    fn pause_if_outvoted(&mut self, now: Instant) {
        let is_lost = |node| {
            !self.reachable.contains(&node)
                || self.refused.contains(&node)
                || self.degraded.contains(&node)
        };
        if !self.refused.is_empty() && !self.quorum.can_be_met(is_lost) {
            self.pause(now);
        }
    }

    /// Answers once every member that is worth waiting for has the decided value.
    fn answer_unless_waiting(&mut self) {
        if let State::Telling { waiting, .. } = &self.state
            && (waiting.is_empty() || waiting.is_subset(&self.degraded) && self.is_told())
        {
            self.answer_told();
        }
    }

    /// A member no longer answers.
    pub fn handle_unreachable(&mut self, now: Instant, node: NodeId) {
        self.reachable.remove(&node);
        let is_hopeless = !self.has_majority();
        match &mut self.state {
            State::Telling { waiting, .. } => {
                waiting.remove(&node);
                self.answer_unless_waiting();
            }
            State::Done => {}
            _ if is_hopeless => self.give_up(),
            // It may come back with another disk, without its promise.
            State::Preparing { votes, .. } if votes.contains(&node) => self.pause(now),
            _ => {}
        }
    }

    /// A member has another disk, without the promises and votes of the previous one: starts
    /// another ballot.
    pub fn handle_replaced(&mut self, now: Instant) {
        if matches!(
            self.state,
            State::Preparing { .. } | State::Accepting { .. } | State::Telling { .. }
        ) {
            self.pause(now);
        }
    }

    /// Another epoch has begun, which is another instance of Paxos, with these voters. Returns whether
    /// another ballot starts: a value that is decided stays so.
    pub fn handle_epoch(
        &mut self,
        now: Instant,
        quorum: Quorum,
        reachable: BTreeSet<NodeId>,
    ) -> bool {
        (self.quorum, self.reachable) = (quorum, reachable);
        let is_open = !matches!(self.state, State::Telling { .. } | State::Done);
        if is_open {
            self.number += 1;
            self.begin(now);
        }
        is_open
    }

    /// Time has passed. Early calls change nothing.
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.poll_timeout().is_none_or(|timeout| now < timeout) {
            return;
        }
        match &self.state {
            State::Telling { .. } if self.is_told() => self.answer_told(),
            _ if self.deadline <= now => self.give_up(),
            State::Telling { waiting, value, .. } => {
                let (waiting, value) = (waiting.clone(), value.clone());
                self.tell(now, &waiting, &value);
            }
            State::Pausing { .. } => self.begin(now),
            _ => self.pause(now),
        }
    }

    /// When to call `handle_timeout` next; `None` once it is done.
    pub fn poll_timeout(&self) -> Option<Instant> {
        match self.state {
            State::Done => None,
            State::Pausing { until } => Some(until.min(self.deadline)),
            // A ballot waits for the disk.
            State::Balloting | State::Making => Some(self.deadline),
            State::Preparing { .. } | State::Accepting { .. } | State::Telling { .. } => {
                Some(self.votes_due_at.min(self.deadline))
            }
        }
    }

    /// The next output.
    pub fn poll_output(&mut self) -> Option<ProposalOutput> {
        self.outputs.pop_front()
    }

    fn begin(&mut self, now: Instant) {
        if !self.has_majority() || self.deadline <= now {
            self.give_up();
            return;
        }
        self.state = State::Balloting;
        self.outputs.push_back(ProposalOutput::Ballot { above: self.highest });
    }

    /// Another proposer is faster, or messages were lost: tries another ballot a little later.
    fn pause(&mut self, now: Instant) {
        let longest = RETRY.pause_ms(self.failures);
        let chance = xxhash_rust::xxh3::xxh3_64(&self.ballot.to_bytes());
        self.failures += 1;
        self.number += 1;
        self.state = State::Pausing { until: now.plus_ms(1 + chance % longest) };
    }

    fn ask_all(&mut self, now: Instant, value: Option<&Bytes>) {
        self.number += 1;
        self.refused.clear();
        self.votes_due_at = now.plus_ms(VOTE_TIMEOUT_MS);
        let (number, ballot) = (self.number, self.ballot);
        let ask = |&to| ProposalOutput::Ask { to, number, ballot, value: value.cloned() };
        let voters = self.reachable.iter().filter(|node| self.quorum.homes().contains(**node));
        self.outputs.extend(voters.map(ask));
    }

    fn tell(&mut self, now: Instant, waiting: &BTreeSet<NodeId>, value: &Bytes) {
        self.votes_due_at = now.plus_ms(VOTE_TIMEOUT_MS);
        let (own, ballot) = (self.own, self.ballot);
        let tell = |&to| ProposalOutput::Tell { to, ballot, value: value.clone() };
        let (first, others) = waiting.iter().partition::<Vec<_>, _>(|&&node| node == own);
        self.outputs.extend(first.into_iter().chain(others).map(tell));
    }

    /// Whether a majority and this node use the value: otherwise the client might not find its
    /// change here.
    fn is_told(&self) -> bool {
        matches!(&self.state, State::Telling { waiting, told, .. }
            if self.quorum.is_met(|node| told.contains(&node)) && !waiting.contains(&self.own))
    }

    fn answer_told(&mut self) {
        match &self.state {
            State::Telling { told, .. } if self.is_told() => {
                let told = told.len();
                self.finish(Ok(told));
            }
            _ => self.give_up(),
        }
    }

    fn give_up(&mut self) {
        let Count { nodes, needed } = self.quorum.count(|node| self.reachable.contains(&node));
        self.finish(Err(if self.is_sent {
            Refusal::KeyspaceTimeout { nodes: nodes.min(needed - 1), needed }
        } else if nodes < needed {
            let replicas = self.quorum.homes().iter().count();
            Refusal::Unavailable { reachable: nodes, needed, replicas }
        } else {
            Refusal::KeyspacesBusy
        }));
    }

    fn finish(&mut self, result: Result<usize, Refusal>) {
        assert!(!self.is_done());
        self.state = State::Done;
        self.outputs.push_back(ProposalOutput::Answer(result));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use starling_clock::HybridTime;

    use super::*;
    use crate::base::quorum::Homes;

    enum Message {
        Ask { by: usize, to: NodeId, number: u32, ballot: Stamp, value: Option<Bytes> },
        Vote { by: usize, from: NodeId, number: u32, vote: Vote },
        Told { by: usize, from: NodeId },
    }

    /// Proposals that each want to add their own letter to the last value, and members that vote,
    /// in a network that loses and reorders.
    struct World {
        now: Instant,
        proposals: Vec<Proposal>,
        acceptors: Vec<Acceptor>,
        messages: Vec<Message>,
        ballots: u64,
        decided: Vec<(Stamp, Bytes)>,
        answers: Vec<Option<Result<usize, Refusal>>>,
    }

    const MEMBERS: u64 = 5;

    fn majority(members: u64) -> Quorum {
        Quorum::majority(Homes::new((0..members).map(NodeId)))
    }

    impl World {
        fn new(proposals: usize) -> Self {
            let now = Instant(0);
            let reachable: BTreeSet<NodeId> = (0..MEMBERS).map(NodeId).collect();
            let proposal = |own: usize| {
                let deadline = now.plus_ms(60_000);
                Proposal::new(
                    now,
                    NodeId(own as u64),
                    reachable.clone(),
                    majority(MEMBERS),
                    deadline,
                )
            };
            Self {
                now,
                proposals: (0..proposals).map(proposal).collect(),
                acceptors: vec![Acceptor::default(); 5],
                messages: Vec::new(),
                ballots: 0,
                decided: Vec::new(),
                answers: vec![None; proposals],
            }
        }

        fn drain(&mut self, by: usize) {
            while let Some(output) = self.proposals[by].poll_output() {
                match output {
                    ProposalOutput::Ballot { above } => {
                        self.ballots = self.ballots.max(above.time.packed()) + 1;
                        let time = HybridTime::from_packed(self.ballots).unwrap();
                        let ballot = Stamp::new(time, NodeId(by as u64));
                        self.proposals[by].handle_ballot(self.now, ballot);
                    }
                    ProposalOutput::Make { last } => {
                        let mut next = last.unwrap_or_default().to_vec();
                        let letter = b'a' + u8::try_from(by).unwrap();
                        if !next.contains(&letter) {
                            next.push(letter);
                        }
                        self.proposals[by].handle_value(self.now, next.into());
                    }
                    ProposalOutput::Ask { to, number, ballot, value } => {
                        self.messages.push(Message::Ask { by, to, number, ballot, value });
                    }
                    ProposalOutput::Tell { to, ballot, value } => {
                        self.decided.push((ballot, value));
                        self.messages.push(Message::Told { by, from: to });
                    }
                    ProposalOutput::Answer(result) => {
                        assert!(self.answers[by].replace(result).is_none(), "answered once");
                    }
                }
            }
        }

        fn deliver(&mut self, message: Message) {
            let by = match message {
                Message::Ask { by, to, number, ballot, value } => {
                    let acceptor = &mut self.acceptors[usize::try_from(to.0).unwrap()];
                    let vote = match value {
                        None => acceptor.prepare(ballot, Stamp::ZERO),
                        Some(value) => acceptor.accept(ballot, value),
                    };
                    self.messages.push(Message::Vote { by, from: to, number, vote });
                    return;
                }
                Message::Vote { by, from, number, vote } => {
                    self.proposals[by].handle_vote(self.now, from, number, vote);
                    by
                }
                Message::Told { by, from } => {
                    self.proposals[by].handle_told(from);
                    by
                }
            };
            self.drain(by);
        }

        /// Runs until all are answered; `chances` select what is delivered next, and what is lost.
        fn run(&mut self, chances: &[u16]) {
            (0..self.proposals.len()).for_each(|by| self.drain(by));
            let mut chances = chances.iter().copied().map(usize::from).cycle();
            for _ in 0..100_000 {
                let chance = chances.next().unwrap();
                if !self.messages.is_empty() && chance % 64 != 0 {
                    let message = self.messages.swap_remove(chance % self.messages.len());
                    if chance % 16 != 1 {
                        self.deliver(message);
                    }
                    continue;
                }
                let due = self.proposals.iter().filter_map(Proposal::poll_timeout).min();
                let Some(due) = due else { return };
                self.now = self.now.max(due);
                for by in 0..self.proposals.len() {
                    self.proposals[by].handle_timeout(self.now);
                    self.drain(by);
                }
            }
            panic!("it does not end");
        }
    }

    proptest! {
        #[test]
        fn what_stands_is_in_everything_that_comes_to_stand_later(
            proposals in 1..4_usize,
            chances in prop::collection::vec(any::<u16>(), 50..400),
        ) {
            let mut world = World::new(proposals);
            world.run(&chances);
            world.decided.sort();
            for pair in world.decided.windows(2) {
                prop_assert!(pair[1].1.starts_with(&pair[0].1), "{:?}", world.decided);
            }
            for (by, answer) in world.answers.iter().enumerate() {
                let letter = b'a' + u8::try_from(by).unwrap();
                let stands = world.decided.last().is_some_and(|(_, last)| last.contains(&letter));
                match answer {
                    Some(Ok(nodes)) => prop_assert!(stands && 3 <= *nodes),
                    Some(Err(Refusal::KeyspaceTimeout { .. })) => {}
                    other => prop_assert!(!stands, "{other:?}"),
                }
            }
        }
    }

    fn stamp(ms: u64) -> Stamp {
        Stamp::new(HybridTime::new(ms, 0), NodeId(1))
    }

    /// The request that a proposal has just sent: its id and its value.
    fn asked(proposal: &mut Proposal) -> (u32, Option<Bytes>) {
        let outputs: Vec<_> = std::iter::from_fn(|| proposal.poll_output()).collect();
        let asked = outputs.into_iter().find_map(|output| match output {
            ProposalOutput::Ask { number, value, .. } => Some((number, value)),
            _ => None,
        });
        asked.expect("it asks")
    }

    #[test]
    fn what_a_lost_disk_has_voted_does_not_count() {
        let reachable = [0, 1, 2].map(NodeId).into();
        let mut proposal =
            Proposal::new(Instant(0), NodeId(1), reachable, majority(3), Instant(u64::MAX));
        proposal.handle_ballot(Instant(0), stamp(1));
        let (number, _) = asked(&mut proposal);
        let promised = Vote { promised: stamp(1), ..Vote::default() };
        proposal.handle_vote(Instant(0), NodeId(1), number, promised.clone());
        proposal.handle_vote(Instant(0), NodeId(2), number, promised);
        proposal.handle_value(Instant(0), Bytes::from_static(b"value"));
        let (number, value) = asked(&mut proposal);
        assert!(value.is_some());
        let accepted = Vote { promised: stamp(1), accepted: stamp(1), value: None };
        proposal.handle_vote(Instant(0), NodeId(2), number, accepted.clone());
        proposal.handle_replaced(Instant(0));
        proposal.handle_vote(Instant(0), NodeId(1), number, accepted);
        assert_eq!(
            proposal.poll_output(),
            None,
            "one living disk has the value, which decides nothing"
        );
        proposal.handle_timeout(proposal.poll_timeout().unwrap());
        assert_eq!(proposal.poll_output(), Some(ProposalOutput::Ballot { above: stamp(1) }));
    }

    #[test]
    fn a_new_disk_votes_by_what_stands() {
        let mut acceptor = Acceptor::default();
        acceptor.learn(stamp(5), || Bytes::from_static(b"stands"));
        let vote = acceptor.prepare(stamp(7), stamp(4));
        let value = Some(Bytes::from_static(b"stands"));
        assert_eq!(vote, Vote { promised: stamp(7), accepted: stamp(5), value });
        acceptor.learn(stamp(3), || unreachable!("it is older"));
        assert_eq!(acceptor.accept(stamp(6), Bytes::new()).accepted, stamp(5), "it has promised");
    }

    #[test]
    fn without_a_majority_nothing_happens() {
        let own = BTreeSet::from([NodeId(1)]);
        let mut proposal = Proposal::new(Instant(0), NodeId(1), own, majority(3), Instant(100));
        let refusal = Refusal::Unavailable { reachable: 1, needed: 2, replicas: 3 };
        assert_eq!(proposal.poll_output(), Some(ProposalOutput::Answer(Err(refusal))));
        assert!(proposal.is_done() && proposal.poll_timeout().is_none());
    }
}
