//! [`Attempt`]: one attempt by this node to get the next cut of a log agreed. A *cut* is the next
//! piece of a partition's log: a list of events, and the stamp at which the piece ends.
//!
//! Each cut is one instance of Paxos among the partition's home replicas:
//!
//! 1. The attempt asks the replicas to join its ballot (`prepare.rs`). Each answers with a
//!    *report*: its pending events, the stamp up to which it has *closed* (it refuses direct writes
//!    up to that stamp), and any cut that it has already accepted. This phase costs no disk write
//!    while the ballot stays the same.
//! 2. If there are conditional writes, the attempt asks for the newest events of their keys
//!    (`newest.rs`).
//! 3. The attempt builds a cut from the reports, or adopts the accepted cut, and asks the replicas
//!    to accept it (`vote.rs`).
//!
//! A node that has made the previous cut may skip the first phase: see `offer.rs`. How an attempt
//! gets past a replica that stops answering is in `unanswered.rs`.
//!
//! Invariants:
//!
//! - A report counts only if its replica has exactly as many cuts as this node. A replica that is
//!   ahead ends the attempt.
//! - A replica that has copied part of the cut cannot vote, but proves that the cut is already
//!   decided. Such a replica counts as a vote for a cut that is proposed again, never for a new
//!   cut.
//! - If any report names an accepted cut, the one with the highest ballot is proposed again
//!   unchanged.
//! - A new cut has every reported event up to the cut's end, and a majority has closed that end. If
//!   a reported event cannot be fetched, the whole report is dropped.
//! - One ballot never names two cuts: except in an offer, this node accepts the cut before the
//!   others see it.
//! - Ordered writes are evaluated by a node that has all earlier cuts, and also the newest events
//!   of their keys from a majority, requested after the writes' stamps were closed. No client is
//!   answered before the cut is decided, because until then another node may decide a cut that has
//!   an earlier try of the same write.
//! - The attempt ends by itself, at its deadline at the latest.
//!
//! There is no I/O and no clock. Call one `handle_*` method, drain `poll_output` until it returns
//! `None`, and then check [`Attempt::end`].

mod newest;
mod offer;
mod prepare;
mod unanswered;
mod vote;

use std::collections::{BTreeMap, VecDeque};

use starling_clock::{NodeId, Stamp};
use starling_event::cut::CUT_EVENTS_MAX;
use starling_storage::{
    Annotation, Ballot, ConditionOutcome, Cut, Event, LogAnswer, LogId, LogPosition, LogReport,
    LogRequest, StampedWrite, sibling,
};

use crate::base::quorum::Quorum;
use crate::clock::instant::Instant;
use crate::logs::log_link::ReplicaRequest;
use offer::Offer;
pub use offer::OfferPlan;

/// How long an attempt waits for the remaining answers, in milliseconds: for reports when a majority would
/// do, and for an acceptance when one replica has declined an offer.
pub const GRACE_MS: u64 = 20;

/// The parameters of an attempt.
#[derive(Clone, Debug)]
pub struct AttemptPlan {
    /// This node.
    pub own: NodeId,
    /// A majority of the home replicas.
    pub quorum: Quorum,
    /// The reachable home replicas, not including this node.
    pub others: Vec<NodeId>,
    /// This node's own report.
    pub report: LogReport,
    /// The highest ballot with which another replica has refused this node.
    pub refused: Ballot,
    /// Until this time, the attempt waits for the remaining reports even if it has a majority.
    pub grace: Instant,
    /// When the attempt gives up.
    pub deadline: Instant,
    /// Ordered writes to be evaluated, in stamp order.
    pub writes: Vec<StampedWrite>,
    /// The latest stamp at which the cut may end. Later ordered writes wait for the next cut.
    pub up_to_max: Stamp,
    /// A replica or a watermark is waiting for the cut, so it is made even without events.
    pub is_awaited: bool,
    /// This node has compared its data with a majority since it last found a gap in a log.
    pub is_compared: bool,
    /// The previous attempt [could not deliver](Attempt::is_undeliverable) an event, so this
    /// attempt relies on the other replicas' reports.
    pub stands_back: bool,
    /// The latest cut that an earlier attempt of this node has put to the vote without success.
    pub undecided: Option<UndecidedCut>,
    /// See [`Features::has_deciding_votes`](crate::format::Features::has_deciding_votes).
    pub has_deciding_votes: bool,
}

/// The outcomes of the ordered writes in a cut that was put to the vote, but not seen to be decided.
///
/// A cut does not record these outcomes. If a later attempt adopted the cut without them, its writes
/// would need new stamps and another cut, which a slow replica could delay in the same way forever.
#[derive(Clone, Debug)]
pub struct UndecidedCut {
    /// The number and the ballot, which together identify the cut.
    id: (u64, Ballot),
    outcomes: Vec<(Stamp, ConditionOutcome)>,
}

/// How an attempt ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The cut is decided, and in this node's log.
    Decided,
    /// There is nothing to cut.
    Idle,
    /// This node is behind: the named node has more of the log.
    Behind(NodeId),
    /// Another replica has joined this higher ballot.
    Refused(Ballot),
    /// Too few replicas answered, storage failed, or an offer was declined.
    Failed,
}

#[derive(Debug, PartialEq)]
enum Phase {
    /// This node's storage drafts an offer.
    Drafting,
    /// This node joins a new ballot.
    Beginning,
    /// The others are asked for reports.
    Preparing,
    /// The replicas that have reported are asked for the newest events of some keys.
    AskingNewest {
        /// Their answers.
        newest: BTreeMap<NodeId, Vec<Option<Stamp>>>,
    },
    /// This node's storage builds and accepts a new cut, or accepts the cut that a report named.
    Making {
        request: Box<LogRequest>,
        /// If the cut is being proposed again: the replica that had accepted it, and in which ballot.
        source: Option<(NodeId, Ballot)>,
    },
    /// The other replicas are asked to accept the cut.
    Voting,
    /// The cut is decided, and this node's storage adds it to the log.
    Deciding,
    Ended(End),
}

/// How far a replica has come in the attempt.
#[derive(Debug, Default)]
struct Progress {
    /// The replica is another node, and was reachable when the attempt began.
    is_asked: bool,
    /// The replica has not sent its first answer yet.
    is_awaited: bool,
    /// The replica's report, if the report counts.
    report: Option<LogReport>,
    /// If the report does not count: the replica's pending events after the last cut, in stamp
    /// order.
    witnessed: Vec<Stamp>,
    /// If the replica was behind: when it may be asked for another report.
    ask_again_at: Option<Instant>,
    /// The replica's next offset, if it has copied the start of this cut from a replica that knew
    /// the cut to be decided.
    copied_to: Option<u64>,
    /// The replica has accepted the cut.
    has_accepted: bool,
    /// The replica was asked for a vote that decides the cut, and has not answered yet.
    is_deciding: bool,
    /// The replica has the cut in its log.
    has_logged: bool,
    /// The request to accept the cut, or to add it to the log, has failed.
    has_failed: bool,
    /// The events of the cut that the replica lacks, while this node reads them in order to send
    /// them.
    lacking: Option<Vec<Stamp>>,
    /// How many events the replica lacked last time. This detects a lack of progress, so that
    /// copies that it cannot apply are not sent again.
    lacked: Option<usize>,
}

impl Progress {
    /// The events that the replica has for the cut, in stamp order.
    fn pending(&self) -> &[Stamp] {
        self.report.as_ref().map_or(&self.witnessed, |report| &report.pending)
    }
}

/// One round of Paxos for the next cut of a log.
#[derive(Debug)]
pub struct Attempt {
    own: NodeId,
    log: LogId,
    quorum: Quorum,
    ballot: Ballot,
    /// The number of the cut.
    number: u64,
    /// The next offset of this node's log.
    next: u64,
    /// The progress of every home replica.
    replicas: BTreeMap<NodeId, Progress>,
    inputs: CutInputs,
    /// Empty until this node has accepted or drafted the cut.
    cut: Cut,
    outcomes: Vec<(Stamp, ConditionOutcome)>,
    /// Set if the cut is offered.
    offer: Option<Offer>,
    /// See [`AttemptPlan::has_deciding_votes`].
    has_deciding_votes: bool,
    /// A majority has accepted the cut. This stays true however the attempt ends.
    has_majority: bool,
    /// See [`Attempt::is_undeliverable`].
    is_undeliverable: bool,
    /// See [`Attempt::repeated`].
    repeated: Vec<Stamp>,
    /// See [`Attempt::logged`].
    logged: Option<LogPosition>,
    grace: Instant,
    deadline: Instant,
    phase: Phase,
    outputs: VecDeque<ReplicaRequest>,
}

/// The inputs to a new cut other than the reports: see [`AttemptPlan`].
#[derive(Debug, Default)]
struct CutInputs {
    writes: Vec<StampedWrite>,
    /// Maps each write that is older than an event of its key, which this cut cannot include, to
    /// the stamp of that event.
    beaten: BTreeMap<Stamp, Stamp>,
    up_to_max: Stamp,
    /// The maximum number of events of plain writes in the cut.
    events_max: usize,
    is_awaited: bool,
    is_compared: bool,
    stands_back: bool,
    undecided: Option<UndecidedCut>,
}

impl Attempt {
    /// Starts the attempt.
    pub fn new(plan: AttemptPlan) -> Self {
        let AttemptPlan { own, quorum, others, report, refused, stands_back, undecided, .. } = plan;
        let AttemptPlan { grace, deadline, writes, up_to_max, is_awaited, is_compared, .. } = plan;
        // Reserve two places for each event of an ordered write: it may bring along the event that
        // it follows.
        let room = writes.iter().map(|it| 2 * it.write.events_max()).sum::<usize>();
        let promised = report.promised;
        let owns = promised.node == own && refused <= promised;
        let ballot = if owns {
            promised
        } else {
            Ballot { round: promised.max(refused).round + 1, node: own }
        };
        let progress = |node| {
            let is_asked = others.contains(&node);
            (node, Progress { is_asked, is_awaited: is_asked, ..Progress::default() })
        };
        let beaten = BTreeMap::new();
        let events_max = CUT_EVENTS_MAX - room;
        let mut attempt = Self {
            own,
            log: report.log,
            replicas: quorum.homes().iter().map(progress).collect(),
            quorum,
            ballot,
            number: report.position.cuts + 1,
            next: report.position.next,
            inputs: CutInputs {
                writes,
                beaten,
                up_to_max,
                events_max,
                is_awaited,
                is_compared,
                stands_back,
                undecided,
            },
            cut: Cut::default(),
            outcomes: Vec::new(),
            offer: None,
            has_deciding_votes: plan.has_deciding_votes,
            has_majority: false,
            is_undeliverable: false,
            repeated: Vec::new(),
            logged: None,
            grace,
            deadline,
            phase: Phase::Beginning,
            outputs: VecDeque::new(),
        };
        if owns {
            attempt.prepare_others(report);
        } else {
            let decided = (report.position.cuts, report.position.ballot);
            attempt.ask(own, LogRequest::Prepare { log: report.log, ballot, decided });
        }
        attempt
    }

    /// How the attempt ended, or `None` while it is running.
    pub fn end(&self) -> Option<End> {
        if let Phase::Ended(end) = self.phase { Some(end) } else { None }
    }

    /// Whether the attempt is obsolete in a log with this many cuts, because another node has
    /// already made the cut with its number.
    pub fn is_overtaken(&self, cuts: u64) -> bool {
        self.number <= cuts && !self.is_decided()
    }

    /// Whether a majority has accepted the cut. Such an attempt must be allowed to finish, because
    /// only it knows the outcomes of the conditional writes in the cut.
    pub fn is_decided(&self) -> bool {
        self.phase == Phase::Deciding
    }

    /// Whether the cut has an event that a replica cannot take: either the replica lacks the event
    /// and this node's change log has dropped it, or the replica has it in its log already.
    pub fn is_undeliverable(&self) -> bool {
        self.is_undeliverable
    }

    /// The events of the cut that another replica already has in its log. This node received copies
    /// of them, and did not recognize those as duplicates.
    pub fn repeated(&self) -> &[Stamp] {
        &self.repeated
    }

    /// The attempt's ballot.
    pub fn ballot(&self) -> Ballot {
        self.ballot
    }

    /// Where this node's log ends, once the attempt has added its cut or found nothing to offer.
    pub fn logged(&self) -> Option<LogPosition> {
        self.logged
    }

    /// The next offset of this node's log when the attempt began.
    pub fn next_offset(&self) -> u64 {
        self.next
    }

    /// How many cuts this node's log had when the attempt began.
    pub fn cuts(&self) -> u64 {
        self.number - 1
    }

    /// The outcomes of the ordered writes, by stamp. They are valid only once [`Self::may_answer`]
    /// holds. A write that is not listed was not evaluated.
    pub fn outcomes(&self) -> &[(Stamp, ConditionOutcome)] {
        &self.outcomes
    }

    /// What a later attempt needs if this one has failed. `None` unless this attempt has put a cut
    /// with ordered writes to the vote.
    pub fn undecided(&self) -> Option<UndecidedCut> {
        let id = (self.number, self.ballot);
        (!self.outcomes.is_empty()).then(|| UndecidedCut { id, outcomes: self.outcomes.clone() })
    }

    /// The conditional event with this stamp, if the cut has it.
    pub fn made(&self, stamp: Stamp) -> Option<&Event> {
        let conditional = &self.cut.conditional;
        conditional.binary_search_by_key(&stamp, |it| it.stamp).ok().map(|at| &conditional[at])
    }

    /// The offset and the revision of the conditional event stamped `first`. Returns `None` unless
    /// that event starts a run of `count` events that are adjacent in the cut and have consecutive
    /// stamps.
    pub fn place_of(&self, first: Stamp, count: usize) -> Option<(u64, Option<u64>)> {
        let Cut { events, conditional, .. } = &self.cut;
        let from = conditional.binary_search_by_key(&first, Event::first_stamp).ok()?;
        let own = conditional.get(from..from + count)?;
        let at = events.binary_search_by_key(&own[0].stamp, |it| it.0).ok()?;
        let is_whole =
            events.get(at..at + count)?.iter().map(|it| it.0).eq(own.iter().map(|it| it.stamp))
                && own.is_sorted_by(|one, next| sibling(one.stamp, 1) == next.first_stamp());
        let further: u64 = conditional[..from].iter().map(|it| u64::from(it.span()) - 1).sum();
        is_whole
            .then(|| (self.next + at as u64 + further, Annotation::of(&own[0].attributes).revision))
    }

    /// The hints to store if the cut is decided: each event of an ordered write in the cut, for each
    /// replica that was unreachable.
    pub fn missed(&self) -> impl Iterator<Item = (NodeId, &Event)> {
        let is_away = |node: &NodeId| *node != self.own && !self.is(*node, |it| it.is_asked);
        let away = self.quorum.homes().iter().filter(is_away).filter(|_| self.has_majority);
        away.flat_map(|node| self.cut.conditional.iter().map(move |event| (node, event)))
    }

    /// The replicas to remind of the cut if it is decided, each with the cut's number and ballot. These
    /// are the replicas that have not confirmed its ordered writes, or have not been told of the decision.
    pub fn unconfirmed(&self) -> impl Iterator<Item = (NodeId, (u64, Ballot))> {
        let has_writes = !self.cut.conditional.is_empty();
        let is_owed = move |it: &Progress| !it.has_logged && (has_writes || it.is_deciding);
        let unconfirmed =
            self.replicas.iter().filter(move |(_, it)| self.has_majority && is_owed(it));
        unconfirmed.map(|(node, _)| (*node, (self.number, self.ballot)))
    }

    /// Whether the attempt needs the answer to one of its requests. The other replicas need not confirm
    /// a cut without events of ordered writes, because no client waits for them.
    pub fn awaits_answer(&self, request: &ReplicaRequest) -> bool {
        request.to == self.own
            || !matches!(request.body, LogRequest::Decide { .. })
            || !self.cut.conditional.is_empty()
    }

    /// Lets the ordered writes be evaluated as of `ttl_ms`, unless storage has them already. Values
    /// may expire while the attempt waits for the other replicas.
    pub fn advance_expiry_time(&mut self, ttl_ms: u64) {
        for stamped in &mut self.inputs.writes {
            stamped.now_ms = stamped.now_ms.max(ttl_ms);
        }
    }

    /// The next output.
    pub fn poll_output(&mut self) -> Option<ReplicaRequest> {
        self.outputs.pop_front()
    }

    /// When to call [`Self::handle_timeout`] next.
    pub fn poll_timeout(&self) -> Instant {
        let has_enough = self.phase == Phase::Preparing && self.has_quorum_of_reports();
        let next =
            if has_enough || self.is_declined() { Some(self.grace) } else { self.asks_again_at() };
        next.map_or(self.deadline, |at| at.min(self.deadline))
    }

    /// Time has passed. Early calls change nothing.
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.deadline <= now || (self.is_declined() && self.grace <= now) {
            self.finish(End::Failed);
        } else if self.phase == Phase::Preparing && self.grace <= now {
            self.choose();
        }
        self.ask_lagging_again(now);
    }

    /// Handles a replica's answer to `request`. `None` means that the replica refused or could not
    /// be reached. Late answers to earlier attempts are recognized by their requests, and ignored.
    pub fn handle_answer(
        &mut self,
        now: Instant,
        from: NodeId,
        request: &LogRequest,
        answer: Option<LogAnswer>,
    ) {
        if self.end().is_some() || !self.replicas.contains_key(&from) {
            return;
        }
        let is_own = from == self.own;
        match (request, answer) {
            (_, Some(LogAnswer::Newer(ballot))) if self.ballot < ballot => {
                self.finish(End::Refused(ballot));
            }
            (LogRequest::Prepare { ballot, decided, .. }, answer)
                if (*ballot, decided.0 + 1) == (self.ballot, self.number)
                    && (!is_own || self.phase == Phase::Beginning) =>
            {
                match answer {
                    Some(LogAnswer::Report(report)) => self.handle_report(now, from, *report),
                    Some(LogAnswer::Lacks(stamps)) => self.handle_witness(now, from, stamps),
                    _ => self.handle_silence(now, from),
                }
            }
            (
                LogRequest::Draft { ballot, number, .. }
                | LogRequest::DraftAndAccept { ballot, number, .. },
                answer,
            ) if (*ballot, *number) == (self.ballot, self.number)
                && self.phase == Phase::Drafting =>
            {
                self.handle_draft(answer);
            }
            (LogRequest::Propose { .. } | LogRequest::Accept { .. }, answer)
                if is_own && !self.is_offer() =>
            {
                self.handle_made(request, answer);
            }
            (
                LogRequest::Accept { ballot, number, .. }
                | LogRequest::AcceptAndDecide { ballot, number, .. }
                | LogRequest::Offer { ballot, number, .. },
                answer,
            ) if (*ballot, *number) == (self.ballot, self.number) => {
                let was_declined = self.is_declined();
                self.handle_vote(from, answer);
                if self.is_declined() && !was_declined {
                    // A refusal needs no sync, so it usually overtakes the other replica's acceptance.
                    self.grace = now.plus_ms(GRACE_MS);
                }
            }
            (LogRequest::Events { stamps, .. }, answer) => {
                let events = match answer {
                    Some(LogAnswer::Events(events)) => events,
                    _ => Vec::new(),
                };
                if is_own {
                    self.forward(stamps, events);
                } else {
                    self.handle_fetched(from, events);
                }
            }
            (LogRequest::Newest { keys, .. }, answer) => self.handle_newest(from, keys, answer),
            (LogRequest::Decide { number, .. }, answer)
                if *number == self.number && self.phase == Phase::Deciding =>
            {
                self.handle_decision(from, answer.as_ref());
            }
            _ => {}
        }
        self.invariants();
    }

    /// `node` cannot be reached any more.
    pub fn handle_unreachable(&mut self, now: Instant, node: NodeId) {
        if self.is(node, |it| it.is_asked) && self.end().is_none() {
            self.handle_silence(now, node);
        }
    }

    fn is(&self, node: NodeId, is: impl Fn(&Progress) -> bool) -> bool {
        self.replicas.get(&node).is_some_and(is)
    }

    fn nodes(&self, is: impl Fn(&Progress) -> bool) -> Vec<NodeId> {
        self.replicas.iter().filter(|(_, it)| is(it)).map(|(node, _)| *node).collect()
    }

    fn progress(&mut self, node: NodeId) -> &mut Progress {
        self.replicas.get_mut(&node).expect("it is a home replica")
    }

    /// The reports that count, by replica.
    fn reports(&self) -> impl Iterator<Item = (NodeId, &LogReport)> {
        self.replicas.iter().filter_map(|(node, it)| Some((*node, it.report.as_ref()?)))
    }

    fn ask(&mut self, to: NodeId, request: LogRequest) {
        self.outputs.push_back(ReplicaRequest::new(to, request));
    }

    fn finish(&mut self, end: End) {
        self.phase = Phase::Ended(end);
    }

    fn invariants(&self) {
        let own = &self.replicas[&self.own];
        assert!(self.reports().all(|(_, report)| report.position.cuts + 1 == self.number));
        match self.phase {
            Phase::Drafting | Phase::Beginning | Phase::Ended(_) => {}
            Phase::Preparing => assert!(own.report.is_some()),
            Phase::AskingNewest { .. } | Phase::Making { .. } => {
                assert!(self.has_quorum_of_reports());
            }
            Phase::Voting => {
                assert!(own.has_accepted || self.is_offer(), "one ballot names one cut");
            }
            Phase::Deciding => assert!(!own.has_failed),
        }
    }
}

#[cfg(test)]
mod tests;
