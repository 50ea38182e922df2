//! [`LogState`]: this node's in-memory state for one partition's log. Storage has the durable
//! state.
//!
//! Invariants:
//!
//! - A log has one activity at a time: proposing a cut, catching up, or regaining its vote.
//!   Catching up cancels the other two, which are useless to a replica that is behind. The
//!   exception is an attempt whose cut is already decided.
//! - An answer goes to the activity that asked for it, and is dropped if that activity has ended.
//! - An activity ends by itself, at the latest at its deadline.
//!
//! There is no I/O and no clock.

use std::collections::{BTreeMap, VecDeque};

use starling_clock::{NodeId, Stamp};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{Ballot, Event, LogAnswer, LogId, LogPosition, LogReport, LogRequest};

use super::attempt::{Attempt, AttemptPlan, End, GRACE_MS, OfferPlan, UndecidedCut};
use super::backoff::{Backoff, Timeouts};
use super::catch_up::CatchUp;
use super::leads::Leads;
use super::queue::{Dequeued, Queue};
use super::rejoin::{CUTS_UNKNOWN, Next, Rejoin};
use super::reminders::Reminders;
use super::undelivered::{Remedy, Undelivered};
use super::watermark::Watermark;
use crate::base::limits::LOG_STEP_TIMEOUT_MS;
use crate::base::quorum::Quorum;
use crate::clock::instant::Instant;
use crate::logs::log_link::{ReplicaRequest, Requester};
use crate::runtime::health::Degradation;

/// Queued ordered writes fail after this many failed attempts in a row.
const TRIES_MAX: u32 = 3;

/// Requests and news for the other subsystems in the core.
#[derive(Debug)]
pub(crate) enum CutsOutput {
    Ask(Requester, ReplicaRequest),
    /// The decision on an offered cut of plain writes, which may wait for the next message to its replica.
    Defer(ReplicaRequest),
    /// The log grew here, or is complete up to a later stamp.
    Grew(LogId, LogPosition),
    /// A replica needs this event of an ordered write as a hint.
    Missed(NodeId, Event),
    /// The log alone cannot bring all events to this node, or from this node to the others.
    /// Anti-entropy must compare the replicas.
    Gap,
    /// This disk, which replaces a lost one, may vote on the log.
    MayVote(LogId),
}

/// The environment of one call to a [`LogState`], and the destination of its outputs.
#[derive(Debug)]
pub(super) struct Context<'a> {
    pub(super) log: LogId,
    pub(super) own: NodeId,
    pub(super) now: Instant,
    /// The time by which values expire.
    pub(super) ttl_ms: u64,
    pub(super) timeouts: Timeouts,
    /// The limit on logs that catch up at the same time has not been reached.
    pub(super) may_catch_up: bool,
    pub(super) degraded: &'a BTreeMap<NodeId, Degradation>,
    /// This node is at one end of a cut link.
    pub(super) has_cut_link: bool,
    /// See [`AttemptPlan::has_deciding_votes`].
    pub(super) has_deciding_votes: bool,
    /// Set if the log may need another cut.
    pub(super) has_news: bool,
    /// Set if an attempt has left something that the next survey must find.
    pub(super) is_urgent: bool,
    pub(super) leads: &'a mut Leads,
    pub(super) reminders: &'a mut Reminders,
    pub(super) outputs: &'a mut VecDeque<CutsOutput>,
    pub(super) dequeued: &'a mut VecDeque<Dequeued>,
}

impl Context<'_> {
    pub(super) fn ask(&mut self, requester: Requester, request: ReplicaRequest) {
        self.outputs.push_back(CutsOutput::Ask(requester, request));
    }

    fn is_silent(&self, node: NodeId) -> bool {
        self.degraded.get(&node) == Some(&Degradation::Silent)
    }

    fn deadline(&self) -> Instant {
        self.now.plus_ms(LOG_STEP_TIMEOUT_MS)
    }
}

/// The home replicas of a log, as this node sees them now.
#[derive(Debug)]
pub(super) struct Replicas {
    /// A majority of them.
    pub(super) quorum: Quorum,
    /// The reachable home replicas, not including this node.
    pub(super) others: Vec<NodeId>,
    /// How many available replicas come before this node in the order of proposers.
    pub(super) turn: u64,
    /// See [`AttemptPlan::is_compared`].
    pub(super) is_compared: bool,
    /// See [`OfferPlan::is_ordered_only`].
    pub(super) is_ordered_only: bool,
    /// The lowest ballot that may be used in this ring epoch.
    pub(super) least: Ballot,
}

#[derive(Debug, Default)]
pub(super) enum Activity {
    #[default]
    Idle,
    Proposing(Box<Attempt>),
    CatchingUp(Box<CatchUp>),
    Rejoining(Box<Rejoin>),
}

/// What this node is doing for one log, and what is waiting for the log.
#[derive(Debug, Default)]
pub(super) struct LogState {
    pub(super) activity: Activity,
    /// Set while the log has pending events that this node has not yet got into a cut.
    pub(super) backoff: Option<Backoff>,
    /// Set while a consumer waits for the log's watermark.
    pub(super) watermark: Option<Watermark>,
    pub(super) queue: Queue,
    /// Make cuts up to this number, even empty ones, because a replica or a watermark waits for
    /// them.
    wanted: Option<u64>,
    /// The log has received new events since the current attempt began.
    pub(super) is_fresh: bool,
    undelivered: Undelivered,
    undecided: Option<UndecidedCut>,
}

impl LogState {
    pub(super) fn is_idle(&self) -> bool {
        matches!(self.activity, Activity::Idle)
    }

    /// Whether the log needs a cut even if storage has no pending events.
    pub(super) fn is_awaited(&self) -> bool {
        !self.queue.is_empty() || self.wanted.is_some()
    }

    /// Whether the state holds nothing, and can be removed.
    pub(super) fn is_empty(&self) -> bool {
        self.is_idle() && !self.is_awaited() && self.backoff.is_none() && self.watermark.is_none()
    }

    /// When to call [`Self::handle_timeout`] next; `None` if and only if the log is idle.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        match &self.activity {
            Activity::Idle => None,
            Activity::Proposing(attempt) => Some(attempt.poll_timeout()),
            Activity::CatchingUp(catch_up) => Some(catch_up.deadline()),
            Activity::Rejoining(rejoin) => Some(rejoin.deadline()),
        }
    }

    /// The time of [`Self::poll_timeout`] has come.
    pub(super) fn handle_timeout(&mut self, cx: &mut Context<'_>) {
        if let Activity::Proposing(attempt) = &mut self.activity {
            attempt.handle_timeout(cx.now);
            self.drain_attempt(cx);
        } else {
            self.activity = Activity::Idle;
        }
    }

    /// Requests cuts until the log has `number` of them. `position` is its current end on this
    /// node.
    pub(super) fn advance(&mut self, cx: &mut Context<'_>, position: &LogPosition, number: u64) {
        if position.cuts < number {
            self.wanted = Some(number.min(position.cuts + CUTS_UNKNOWN));
            cx.has_news = true;
        }
    }

    /// Starts an attempt to cut the events in `report` and the ordered writes up to `closed`. Does
    /// nothing if it is another replica's turn, or if no majority is reachable.
    pub(super) fn propose(
        &mut self,
        cx: &mut Context<'_>,
        replicas: Replicas,
        report: LogReport,
        closed: Stamp,
    ) {
        assert!(self.is_idle());
        let Replicas { quorum, others, turn, is_compared, least, .. } = replicas;
        let own = cx.own;
        let now = cx.now;
        let position = report.position;
        self.queue.prune(position.up_to, cx.dequeued);
        // An offer that was declined has closed the log beyond `closed`.
        let (writes, up_to_max) = self.queue.closed_writes(closed.max(report.up_to), cx.ttl_ms);
        self.wanted.take_if(|number| *number <= position.cuts);
        let is_awaited = self.wanted.is_some();
        let pending = report.pending.first().copied().or(writes.first().map(|it| it.write.first()));
        let Some(oldest) = pending.or(is_awaited.then_some(position.up_to)) else { return };
        let backoff = self.backoff.get_or_insert_default();
        backoff.has_events = pending.is_some();
        backoff.note_oldest(now, oldest, position.cuts);
        if backoff.note_promised(report.promised) && report.promised.node != own {
            backoff.note_rival(now, cx.timeouts, position.cuts);
        }
        let yields = report.promised.node != own
            && backoff.yields(
                now,
                now.plus_ms(cx.timeouts.takeover_ms),
                report.promised,
                position.cuts,
            );
        // The replicas before this one would pass its ordered writes again and again.
        let others_ms = if writes.is_empty() { turn * cx.timeouts.takeover_ms } else { 0 };
        let waits_for_rival = yields || backoff.is_rivals_turn(now, cx.timeouts, position.cuts);
        // A deaf rival can begin ballots, but never finishes one.
        if (waits_for_rival && !cx.is_silent(report.promised.max(backoff.refused).node))
            || backoff.is_early(now, others_ms)
            || !quorum.is_met(|it| it == own || others.contains(&it))
        {
            return;
        }
        backoff.note_attempt();
        let attempt = Attempt::new(AttemptPlan {
            own,
            quorum,
            others,
            report,
            refused: backoff.refused.max(least),
            grace: now.plus_ms(GRACE_MS),
            deadline: now.plus_ms(backoff.timeout_ms()),
            writes,
            up_to_max,
            is_awaited,
            is_compared,
            stands_back: backoff.stands_back,
            undecided: self.undecided.clone(),
            has_deciding_votes: cx.has_deciding_votes,
        });
        cx.leads.note_begun(cx.log, attempt.ballot());
        self.activity = Activity::Proposing(Box::new(attempt));
        self.drain_attempt(cx);
    }

    /// Offers the cut that follows `position`, with this node's events up to `up_to_max`.
    pub(super) fn offer(
        &mut self,
        cx: &mut Context<'_>,
        replicas: Replicas,
        position: LogPosition,
        up_to_max: Stamp,
    ) {
        assert!(self.is_idle());
        let Replicas { quorum, others, is_compared, is_ordered_only, .. } = replicas;
        self.queue.prune(position.up_to, cx.dequeued);
        let (writes, fits_to) = self.queue.closed_writes(up_to_max, cx.ttl_ms);
        self.activity = Activity::Proposing(Box::new(Attempt::offer(OfferPlan {
            own: cx.own,
            log: cx.log,
            position,
            quorum,
            others,
            deadline: cx.deadline(),
            writes,
            up_to_max: up_to_max.min(fits_to),
            is_compared,
            is_ordered_only,
            has_deciding_votes: cx.has_deciding_votes,
        })));
        self.drain_attempt(cx);
    }

    /// Starts copying the log from `source`, beginning at offset `next`. A silent source is passed
    /// over: behind a link that is cut in one direction, it tells of its cuts but never sends them.
    /// The log is then free to learn them from another replica.
    pub(super) fn catch_up(&mut self, cx: &mut Context<'_>, source: NodeId, next: u64) {
        let goes_on = match &self.activity {
            Activity::Proposing(attempt) => attempt.is_decided(),
            Activity::CatchingUp(_) => true,
            Activity::Idle | Activity::Rejoining(_) => false,
        };
        if cx.may_catch_up && !goes_on && !cx.is_silent(source) {
            let (catch_up, first) = CatchUp::new(cx.own, cx.log, source, next, cx.deadline());
            cx.has_news |= matches!(self.activity, Activity::Proposing(_));
            self.activity = Activity::CatchingUp(Box::new(catch_up));
            cx.ask(Requester::CatchUp, first);
        }
    }

    /// Asks the other replicas for the first cut on which this replacement disk may vote.
    pub(super) fn rejoin(&mut self, cx: &mut Context<'_>, replicas: Replicas, report: &LogReport) {
        assert!(self.is_idle());
        let rejoin = Rejoin::new(cx.own, report, replicas.quorum, cx.deadline());
        for other in replicas.others {
            cx.ask(Requester::Rejoin, rejoin.request(other));
        }
        self.activity = Activity::Rejoining(Box::new(rejoin));
    }

    /// A replica has answered [`Requester::Proposer`].
    pub(super) fn handle_vote(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        request: &LogRequest,
        answer: Option<LogAnswer>,
    ) {
        if let Activity::Proposing(attempt) = &mut self.activity {
            attempt.advance_expiry_time(cx.ttl_ms);
            attempt.handle_answer(cx.now, from, request, answer);
            self.drain_attempt(cx);
        }
    }

    /// A replica has answered [`Requester::CatchUp`].
    pub(super) fn handle_page(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        request: &LogRequest,
        answer: Option<LogAnswer>,
    ) {
        let Activity::CatchingUp(catch_up) = &mut self.activity else { return };
        if !catch_up.awaits(from, request) {
            return;
        }
        if let Some(next) = catch_up.handle_answer(answer, cx.deadline()) {
            cx.ask(Requester::CatchUp, next);
        } else if !catch_up.is_waiting() {
            self.activity = Activity::Idle;
            cx.has_news = true;
        }
    }

    /// Whether the log is catching up, and the predicate `is` holds for its [`CatchUp`].
    pub(super) fn is_catching_up(&self, is: impl FnOnce(&CatchUp) -> bool) -> bool {
        matches!(&self.activity, Activity::CatchingUp(catch_up) if is(catch_up))
    }

    /// Requests the next page, if the log was waiting for its turn to catch up.
    pub(super) fn take_turn(&mut self, cx: &mut Context<'_>) {
        if let Activity::CatchingUp(catch_up) = &mut self.activity
            && let Some(request) = catch_up.take_turn(cx.deadline())
        {
            cx.ask(Requester::CatchUp, request);
        }
    }

    /// A replica has answered [`Requester::Rejoin`].
    pub(super) fn handle_end(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        answer: Option<LogAnswer>,
    ) {
        let Activity::Rejoining(rejoin) = &mut self.activity else { return };
        match rejoin.handle_answer(from, answer) {
            Next::Wait => {}
            Next::Ask(request) => cx.ask(Requester::Rejoin, request),
            Next::End => self.activity = Activity::Idle,
            Next::Behind(source) => {
                let next = rejoin.position().next;
                self.activity = Activity::Idle;
                self.catch_up(cx, source, next);
            }
        }
    }

    /// Handles what a peer's request has revealed: the log ends at `position` on this node, and has
    /// at least `decided` cuts on the peer.
    pub(super) fn handle_served(
        &mut self,
        cx: &mut Context<'_>,
        peer: NodeId,
        decided: u64,
        position: LogPosition,
    ) {
        cx.outputs.push_back(CutsOutput::Grew(cx.log, position));
        // Cancel an overtaken attempt. It might otherwise wait a long time for a lost answer, and
        // hold up ordered writes and watermarks.
        if matches!(&self.activity, Activity::Proposing(it) if it.is_overtaken(position.cuts)) {
            self.activity = Activity::Idle;
            cx.has_news = true;
        }
        if position.cuts < decided {
            if let Activity::CatchingUp(catch_up) = &mut self.activity {
                catch_up.note_ahead(peer, decided);
            }
            self.catch_up(cx, peer, position.next);
        }
    }

    /// Another replica has asked for a report, for the next cut of this node's log.
    pub(super) fn handle_rival_prepare(&mut self, cx: &mut Context<'_>) {
        if let Some(backoff) = self.backoff.as_mut().filter(|_| !self.queue.is_empty()) {
            backoff.note_report_to_rival(cx.now);
        }
    }

    /// Handles a replica that no longer has events that this node needs for a cut. See
    /// [`Undelivered::note`].
    pub(super) fn miss(&mut self, cx: &mut Context<'_>, stamps: &[Stamp], has_compared: bool) {
        match self.undelivered.note(stamps, has_compared) {
            Some(Remedy::Compare) => cx.outputs.push_back(CutsOutput::Gap),
            Some(Remedy::Forgo(stamps)) => {
                let request = LogRequest::Forgo { log: cx.log, stamps };
                cx.ask(Requester::Nobody, ReplicaRequest::new(cx.own, request));
            }
            None => {}
        }
    }

    /// Handles a change of members. The home replicas may differ now, so all votes and reports
    /// counted so far are void.
    pub(super) fn handle_members(&mut self, cx: &mut Context<'_>) {
        self.activity = Activity::Idle;
        self.watermark = None;
        cx.has_news = true;
    }

    /// `node` cannot be reached any more.
    pub(super) fn handle_unreachable(&mut self, cx: &mut Context<'_>, node: NodeId) {
        match &mut self.activity {
            Activity::Proposing(attempt) => {
                attempt.handle_unreachable(cx.now, node);
                self.drain_attempt(cx);
            }
            Activity::CatchingUp(it) if it.source() == node => self.activity = Activity::Idle,
            Activity::Idle | Activity::CatchingUp(_) | Activity::Rejoining(_) => {}
        }
    }

    /// Ends an activity that relies on `node`, which has fallen silent.
    pub(super) fn handle_silent(&mut self, cx: &mut Context<'_>, node: NodeId) {
        match &mut self.activity {
            Activity::Proposing(attempt) => {
                attempt.handle_fallen_silent(node);
                self.drain_attempt(cx);
            }
            Activity::CatchingUp(it) if it.source() == node => {
                self.activity = Activity::Idle;
                cx.has_news = true;
            }
            Activity::Idle | Activity::CatchingUp(_) | Activity::Rejoining(_) => {}
        }
    }

    /// Asks the reachable home replicas for their reports, from which the watermark is computed.
    pub(super) fn ask_watermark(
        &mut self,
        cx: &mut Context<'_>,
        quorum: Quorum,
        is_reachable: impl Fn(NodeId) -> bool,
    ) {
        let watermark = self.watermark.get_or_insert_with(|| Watermark::new(quorum));
        let homes: Vec<NodeId> = watermark.homes().filter(|&node| is_reachable(node)).collect();
        let ballot = watermark.ballot();
        if let Some((ahead, next)) = watermark.end_round(is_reachable) {
            self.catch_up(cx, ahead, next);
        }
        for to in homes {
            ask_report(cx, to, ballot);
        }
    }

    /// A replica has answered [`Requester::Watermark`], which asked in the ballot `asked`.
    pub(super) fn handle_report(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        asked: Ballot,
        answer: Option<LogAnswer>,
    ) {
        let Some(watermark) = &mut self.watermark else { return };
        match answer {
            Some(LogAnswer::Report(report)) => {
                watermark.handle_report(from, from == cx.own, &report);
                cx.outputs.extend(watermark.position().map(|it| CutsOutput::Grew(cx.log, it)));
            }
            Some(LogAnswer::Newer(ballot)) if asked < ballot => {
                watermark.handle_newer(ballot);
                ask_report(cx, from, ballot);
            }
            _ => {}
        }
    }

    /// Forwards the attempt's requests, and cleans up if the attempt has ended.
    fn drain_attempt(&mut self, cx: &mut Context<'_>) {
        let Activity::Proposing(attempt) = &mut self.activity else { return };
        while let Some(request) = attempt.poll_output() {
            // The only request that needs no answer is the decision on a cut of plain writes.
            if attempt.awaits_answer(&request) {
                cx.ask(Requester::Proposer, request);
            } else if attempt.is_offer() {
                cx.outputs.push_back(CutsOutput::Defer(request));
            } else {
                cx.ask(Requester::Nobody, request);
            }
        }
        if attempt.may_answer() || mutation::is(Mutation::AnswerUndecided) {
            self.queue.settle(attempt, cx.dequeued);
        }
        let Some(end) = attempt.end() else { return };
        cx.outputs.extend(attempt.missed().map(|(to, it)| CutsOutput::Missed(to, it.clone())));
        for (node, cut) in attempt.unconfirmed() {
            cx.reminders.note_owed(cx.now, node, cx.log, cut);
        }
        if end == End::Decided {
            self.undecided = None;
        } else if let Some(undecided) = attempt.undecided() {
            self.undecided = Some(undecided);
        }
        if !attempt.repeated().is_empty() && !mutation::is(Mutation::RecordsAgain) {
            let request = LogRequest::Withdraw { log: cx.log, stamps: attempt.repeated().to_vec() };
            cx.ask(Requester::Nobody, ReplicaRequest::new(cx.own, request));
        }
        let next = attempt.next_offset();
        let cuts = attempt.cuts();
        let is_offer = attempt.is_offer();
        let ballot = attempt.ballot();
        let undelivered = attempt.is_undeliverable().then_some(ballot);
        // An offer that found nothing to cut has changed nothing, so this node keeps its lead.
        let is_led = end == End::Decided || (is_offer && end == End::Idle);
        if let Some(position) = attempt.logged().filter(|it| is_led && it.ballot == ballot) {
            cx.leads.note_decided(cx.log, position);
        }
        self.activity = Activity::Idle;
        cx.has_news = true;
        cx.is_urgent = end != End::Decided;
        self.is_fresh |= !self.queue.is_empty();
        if is_offer && end == End::Failed && !self.queue.is_empty() {
            // A replica that has declined may have begun a ballot since, and then gets its turn.
            self.backoff.get_or_insert_default().note_promised(ballot);
        }
        if is_offer && matches!(end, End::Idle | End::Failed) {
            // An attempt with reports follows.
            return;
        }
        let backoff = self.backoff.get_or_insert_default();
        match end {
            End::Idle if backoff.has_events => *backoff = Backoff::held_back(cuts),
            End::Decided | End::Idle => self.backoff = None,
            End::Refused(ballot) => self.handle_refusal(cx, ballot, cuts),
            End::Failed => {
                if let Some(ballot) = undelivered {
                    // This ballot has named the undeliverable cut, and may never name another.
                    // Force a new one.
                    backoff.refused =
                        backoff.refused.max(Ballot { node: NodeId(u64::MAX), ..ballot });
                    backoff.stands_back = true;
                }
                if TRIES_MAX <= backoff.fail(cx.now) {
                    self.queue.give_up(cx.dequeued);
                }
            }
            End::Behind(source) => {
                backoff.note_behind(cx.now, next);
                self.catch_up(cx, source, next);
            }
        }
    }

    /// An attempt after `cuts` cuts has ended because a replica has joined the higher `ballot`.
    fn handle_refusal(&mut self, cx: &mut Context<'_>, ballot: Ballot, cuts: u64) {
        let backoff = self.backoff.get_or_insert_default();
        backoff.note_refused(ballot);
        if ballot.node != cx.own {
            backoff.note_promised(ballot);
            backoff.note_outbid(cx.now, cx.timeouts, cuts);
            // Behind a cut link, taking turns is slow. The writes go to another proposer.
            if cx.has_cut_link {
                self.queue.give_up(cx.dequeued);
            }
        }
        backoff.fail(cx.now);
    }

    pub(super) fn invariants(&self) {
        if let Activity::Proposing(attempt) = &self.activity {
            assert!(attempt.end().is_none(), "an attempt that is over was removed");
        }
        assert_ne!(self.wanted, Some(0), "cuts are numbered from 1");
    }
}

/// Asks a replica for its report. A `Prepare` in a ballot that the replica has already joined has
/// no other effect, and it is the only such request that peers of all releases know.
fn ask_report(cx: &mut Context<'_>, to: NodeId, ballot: Ballot) {
    let request = LogRequest::Prepare { log: cx.log, ballot, decided: (0, Ballot::default()) };
    cx.ask(Requester::Watermark, ReplicaRequest::new(to, request));
}

#[cfg(test)]
mod tests {
    use starling_storage::Cut;

    use super::*;
    use crate::base::quorum::Homes;
    use crate::local::replica::testing::stamp;

    #[test]
    fn catching_up_ends_an_attempt_unless_its_cut_is_decided() {
        for is_decided in [false, true] {
            let own = NodeId(1);
            let outputs = &mut VecDeque::new();
            let dequeued = &mut VecDeque::new();
            let log = LogId::default();
            let now = Instant(0);
            let cx = &mut Context {
                log,
                own,
                now,
                ttl_ms: 0,
                timeouts: Timeouts::new(0),
                may_catch_up: true,
                degraded: &BTreeMap::new(),
                has_cut_link: false,
                has_deciding_votes: true,
                has_news: false,
                is_urgent: false,
                leads: &mut Leads::default(),
                reminders: &mut Reminders::default(),
                outputs,
                dequeued,
            };
            let quorum = Quorum::majority(Homes::new([own]));
            let replicas = Replicas {
                quorum,
                others: Vec::new(),
                turn: 0,
                is_compared: true,
                is_ordered_only: false,
                least: Ballot::default(),
            };
            let promised = Ballot { round: 1, node: own };
            let pending = vec![stamp(5)];
            let report = LogReport { promised, pending, up_to: stamp(9), ..LogReport::default() };
            let mut state = LogState::default();
            state.propose(cx, replicas, report, stamp(9));
            let Some(CutsOutput::Ask(_, request)) = cx.outputs.pop_front() else { panic!() };
            if is_decided {
                let made = LogAnswer::Proposed { cut: Cut::default(), outcomes: Vec::new() };
                state.handle_vote(cx, own, &request.body, Some(made));
            }
            state.catch_up(cx, NodeId(2), 0);
            assert_eq!(matches!(state.activity, Activity::Proposing(_)), is_decided);
        }
    }
}
