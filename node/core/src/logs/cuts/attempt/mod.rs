//! [`Attempt`]: one attempt of this node to get the next cut of a log agreed on.
//!
//! It asks the home replicas to join its ballot. Their reports say what they have for the cut, and
//! whether one was accepted before. From them it makes a cut, or takes up the accepted one, and
//! asks them to accept it: Paxos, with a first phase that costs no disk write while the ballot
//! stays. `prepare` has that phase, `newest` what conditions depend on, and `vote` the second phase.
//! After a cut of its own, a node may skip the first phase: see `offer`.
//!
//! Invariants:
//!
//! - Only reports of replicas that have followed the log exactly as far as this node count. A
//!   replica that is ahead ends the attempt.
//! - A replica that has copied a part of the cut cannot vote, but shows that the cut is decided. It
//!   counts for a cut that is proposed again, never for a new one.
//! - A cut that any of the reports names as accepted is proposed again unchanged, the one of the
//!   highest ballot first.
//! - A new cut has every event that any report has up to the cut's end, and that end is closed at a
//!   majority. If a reported event cannot be fetched, the whole report is dropped.
//! - One ballot never names two cuts: unless it offers a cut, this node accepts it before the others
//!   see it.
//! - Ordered writes are evaluated by a node that has all earlier cuts and, asked after their time
//!   was closed, the newest events that a majority has of their keys. No client is answered before
//!   the cut is decided: until then another node may decide one with an earlier try of a write.
//! - It ends by itself: at the latest at its deadline.
//!
//! No IO, no clock. Call one `handle_*`, then drain `poll_output` until `None`, then look at
//! [`Attempt::end`].

mod newest;
mod offer;
mod prepare;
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
use crate::logs::log_link::Ask;
use offer::Offer;
pub use offer::OfferPlan;

/// The parameters of an attempt.
#[derive(Clone, Debug)]
pub struct AttemptPlan {
    /// This node.
    pub own: NodeId,
    /// A majority of the home replicas.
    pub quorum: Quorum,
    /// The home replicas that can be reached, without this node.
    pub others: Vec<NodeId>,
    /// What this node has for the cut.
    pub report: LogReport,
    /// The highest ballot that other replicas have refused this node for.
    pub refused: Ballot,
    /// Until then, the attempt waits for more reports than it needs.
    pub grace: Instant,
    /// When it gives up.
    pub deadline: Instant,
    /// Ordered writes to be evaluated, in stamp order.
    pub writes: Vec<StampedWrite>,
    /// The cut ends here at the latest: later ordered writes wait for the next one.
    pub up_to_max: Stamp,
    /// Somebody waits for the cut, even if there are no events for it.
    pub is_awaited: bool,
    /// This node has compared its data with a majority since it last met a gap in a log.
    pub is_compared: bool,
    /// The last attempt [could not deliver](Attempt::is_undeliverable) an event.
    pub stands_back: bool,
}

/// How an attempt ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The cut is decided, and in this node's log.
    Decided,
    /// There is nothing to cut.
    Idle,
    /// This node is behind: the other one has more of the log.
    Behind(NodeId),
    /// Others take part in a higher ballot.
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
    /// Those that have reported are asked for the newest events of some keys.
    AskingNewest {
        /// Their answers.
        newest: BTreeMap<NodeId, Vec<Option<Stamp>>>,
    },
    /// This node's storage makes the cut, or accepts the one found.
    Making {
        request: Box<LogRequest>,
        /// Who had accepted the cut, if it is proposed again.
        source: Option<NodeId>,
    },
    /// The others are asked to accept it.
    Voting,
    /// This node's storage adds it to the log.
    Deciding,
    Ended(End),
}

/// How far a replica has come in the attempt.
#[derive(Debug, Default)]
struct Progress {
    /// It is another node, and could be reached when the attempt began.
    is_asked: bool,
    /// Its first answer is outstanding.
    is_awaited: bool,
    /// Its report, if that counts.
    report: Option<LogReport>,
    /// If its report does not count: its pending events after the last cut, in stamp order.
    witnessed: Vec<Stamp>,
    /// Its next offset, if it has copied the beginning of the cut from a replica that had decided it.
    copied_to: Option<u64>,
    /// It has accepted the cut; once that is decided: it has the cut in its log.
    has_cut: bool,
    /// It was asked for that in vain.
    has_failed: bool,
    /// The events of the cut that it lacks, while they are read for it.
    lacking: Option<Vec<Stamp>>,
    /// How many it lacked last: copies that it cannot apply are not sent again.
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
    /// Of every home replica.
    replicas: BTreeMap<NodeId, Progress>,
    inputs: CutInputs,
    /// Empty until this node has accepted or drafted it.
    cut: Cut,
    outcomes: Vec<(Stamp, ConditionOutcome)>,
    /// Set if the cut is offered.
    offer: Option<Offer>,
    /// See [`Attempt::is_undeliverable`].
    is_undeliverable: bool,
    /// See [`Attempt::repeated`].
    repeated: Vec<Stamp>,
    /// See [`Attempt::logged`].
    logged: Option<LogPosition>,
    grace: Instant,
    deadline: Instant,
    phase: Phase,
    outputs: VecDeque<Ask>,
}

/// What a new cut is made of, beside the reports: see [`AttemptPlan`].
#[derive(Debug, Default)]
struct CutInputs {
    writes: Vec<StampedWrite>,
    /// Writes that are older than an event of their key which this cut cannot have, and that event.
    beaten: BTreeMap<Stamp, Stamp>,
    up_to_max: Stamp,
    /// Most events of plain writes in the cut.
    events_max: usize,
    is_awaited: bool,
    is_compared: bool,
    stands_back: bool,
}

impl Attempt {
    /// Starts the attempt.
    pub fn new(plan: AttemptPlan) -> Self {
        let AttemptPlan { own, quorum, others, report, refused, stands_back, .. } = plan;
        let AttemptPlan { grace, deadline, writes, up_to_max, is_awaited, is_compared, .. } = plan;
        // Each may bring along the event that it follows.
        let room = writes.iter().map(|it| 2 * it.write.events().len()).sum::<usize>();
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
            },
            cut: Cut::default(),
            outcomes: Vec::new(),
            offer: None,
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

    /// Set once nothing more will happen.
    pub fn end(&self) -> Option<End> {
        if let Phase::Ended(end) = self.phase { Some(end) } else { None }
    }

    /// Whether it is obsolete once the log has this many cuts: another node has made its cut.
    pub fn is_overtaken(&self, cuts: u64) -> bool {
        self.number <= cuts && !self.is_decided()
    }

    /// Whether a majority has accepted its cut. Only this attempt knows what became of the conditional
    /// writes in it.
    pub fn is_decided(&self) -> bool {
        self.phase == Phase::Deciding
    }

    /// Whether a replica lacks an event of the cut that this node's change log has dropped, or has
    /// one in its log already.
    pub fn is_undeliverable(&self) -> bool {
        self.is_undeliverable
    }

    /// The events of its cut that another replica has in its log already. This node did not recognize their copies.
    pub fn repeated(&self) -> &[Stamp] {
        &self.repeated
    }

    /// Its ballot.
    pub fn ballot(&self) -> Ballot {
        self.ballot
    }

    /// Where this node's log ends, once the attempt has added its cut or found nothing to offer.
    pub fn logged(&self) -> Option<LogPosition> {
        self.logged
    }

    /// The next offset of this node's log when it began.
    pub fn next_offset(&self) -> u64 {
        self.next
    }

    /// How many cuts this node's log had when it began.
    pub fn cuts(&self) -> u64 {
        self.number - 1
    }

    /// What became of ordered writes, by their stamps: counts once the attempt has ended as
    /// [`End::Decided`]. The others were not evaluated.
    pub fn outcomes(&self) -> &[(Stamp, ConditionOutcome)] {
        &self.outcomes
    }

    /// The conditional event with this stamp, if the cut has it.
    pub fn made(&self, stamp: Stamp) -> Option<&Event> {
        let conditional = &self.cut.conditional;
        conditional.binary_search_by_key(&stamp, |it| it.stamp).ok().map(|at| &conditional[at])
    }

    /// The offset and the revision of the conditional event with this stamp, if it is the first of
    /// `count` in a row that the cut has from one tick of a clock to the next.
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

    /// The events of ordered writes in the cut, and the replicas that were not reachable: they
    /// get hints.
    pub fn missed(&self) -> impl Iterator<Item = (NodeId, &Event)> {
        let is_away = |node: &NodeId| *node != self.own && !self.is(*node, |it| it.is_asked);
        let away = self.quorum.homes().iter().filter(is_away);
        away.flat_map(|node| self.cut.conditional.iter().map(move |event| (node, event)))
    }

    /// The replicas that have not confirmed a decided cut whose events get no hints, each with its number
    /// and ballot.
    pub fn unconfirmed(&self) -> impl Iterator<Item = (NodeId, (u64, Ballot))> {
        let is_unhinted = crate::logs::log_link::is_kept_by_voters(&self.cut);
        let unconfirmed = self.replicas.iter().filter(move |(_, it)| is_unhinted && !it.has_cut);
        unconfirmed.map(|(node, _)| (*node, (self.number, self.ballot)))
    }

    /// The next output.
    pub fn poll_output(&mut self) -> Option<Ask> {
        self.outputs.pop_front()
    }

    /// When to call [`Self::handle_timeout`] next.
    pub fn poll_timeout(&self) -> Instant {
        let has_enough = self.phase == Phase::Preparing && self.has_quorum_of_reports();
        if has_enough || self.is_declined() { self.grace.min(self.deadline) } else { self.deadline }
    }

    /// Time has passed. Early calls change nothing.
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.deadline <= now || (self.is_declined() && self.grace <= now) {
            self.finish(End::Failed);
        } else if self.phase == Phase::Preparing && self.grace <= now {
            self.choose();
        }
    }

    /// `from` answered a request; `None`: it refused or could not be reached. Answers to earlier
    /// attempts are told apart by their requests.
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
            (LogRequest::Draft { ballot, number, .. }, answer)
                if (*ballot, *number) == (self.ballot, self.number)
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
                | LogRequest::Offer { ballot, number, .. },
                answer,
            ) if (*ballot, *number) == (self.ballot, self.number)
                && self.phase == Phase::Voting =>
            {
                self.handle_vote(from, answer);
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
                let position = match answer {
                    Some(LogAnswer::At(at)) if *number <= at.cuts => Some(at),
                    _ => None,
                };
                if is_own {
                    self.logged = position;
                }
                self.handle_logged(from, position.is_some());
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
        self.outputs.push_back(Ask::new(to, request));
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
            Phase::Voting => assert!(own.has_cut || self.is_offer(), "one ballot names one cut"),
            Phase::Deciding => assert!(!own.has_failed),
        }
    }
}

#[cfg(test)]
mod tests;
