//! `Cuts`: orders the events of this node's partitions into their logs, together with the other
//! home replicas.
//!
//! Writes have no leader: they are acknowledged first, and ordered afterwards. Every few
//! milliseconds one of a partition's home replicas proposes the next piece of its log, a *cut*, to
//! the others. The protocol is in `attempt`, the in-memory state of each log in `log`, and the
//! durable state in storage. This file finds the logs that need a cut, by a periodic *survey* of
//! storage, and routes answers to them.
//!
//! Invariants:
//!
//! - A log has one `LogState`, and only while there is work for it, so an idle partition costs
//!   nothing.
//! - That state changes only through `Cuts::update`, which keeps the timers and counters in step.

pub mod attempt;
mod backoff;
pub mod catch_up;
mod demand;
mod lag;
mod leads;
mod log;
mod offers;
mod pace;
mod queue;
pub mod rejoin;
mod reminders;
mod rounds;
mod traffic;
mod transacted;
mod undelivered;
mod votes;
pub mod watermark;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use starling_clock::{NodeId, Stamp};
use starling_storage::{LogAnswer, LogId, LogPosition, LogReport, LogRequest, StampedWrite};

use crate::base::limits::{CATCH_UP_TURNS_MAX, FOLLOWED_LOGS_MAX, Limits};
use crate::base::quorum::{Homes, Quorum};
use crate::clock::instant::{Instant, earlier};
use crate::clock::stamps::Stamps;
use crate::logs::log_link::{Answered, ReplicaRequest, Requester};
use crate::repair::anti_entropy::comparing::Comparisons;
use crate::runtime::health::Health;
use crate::runtime::kernel::Kernel;
use backoff::{Backoff, Timeouts};
use catch_up::CatchUp;
use leads::Leads;
pub(crate) use log::CutsOutput;
use log::{Activity, Context, LogState, Replicas};
use pace::Pace;
pub(crate) use queue::{Dequeued, Settled, Verdict};
use reminders::Reminders;
use rounds::Rounds;
use starling_event::cut::Ballot;
use starling_mutation::{self as mutation, Mutation};

/// The subsystem for all logs on this node that need a cut, need to catch up, or need to regain a
/// vote.
#[derive(Debug, Default)]
pub(crate) struct Cuts {
    pub(crate) pace: Pace,
    logs: BTreeMap<LogId, LogState>,
    leads: Leads,
    reminders: Reminders,
    rounds: Rounds,
    /// Idle logs whose next cuts are to be offered in the next round.
    fresh: BTreeSet<LogId>,
    /// The logs of the direct writes that storage has just been asked to apply.
    written: Vec<LogId>,
    /// The timer of each log that is not idle.
    timers: BTreeSet<(Instant, LogId)>,
    /// The number of ordered writes in the queues of all logs.
    queued: usize,
    /// The number of logs that are catching up.
    catching_up: usize,
    /// How many of those have a turn to copy a further page.
    with_turn: usize,
    /// Those that wait for a turn, oldest first.
    waiting: VecDeque<LogId>,
    /// The number of logs for which this node is regaining its vote.
    rejoining: usize,
    /// The greatest stamp that this node has reported as closed.
    reported: Stamp,
    outputs: VecDeque<CutsOutput>,
    dequeued: VecDeque<Dequeued>,
}

impl Cuts {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self { pace: Pace::new(limits), ..Self::default() }
    }

    /// The next output.
    pub(crate) fn poll_output(&mut self) -> Option<CutsOutput> {
        self.outputs.pop_front()
    }

    /// Whether [`Self::poll_output`] has any.
    pub(crate) fn has_outputs(&self) -> bool {
        !self.outputs.is_empty()
    }

    pub(crate) fn has_verdicts(&self) -> bool {
        !self.dequeued.is_empty()
    }

    /// The next verdict on a write of [`Self::queue`].
    pub(crate) fn poll_dequeued(&mut self) -> Option<Dequeued> {
        self.dequeued.pop_front()
    }

    /// Queues an ordered write, to be evaluated in one of the next cuts of its log.
    pub(crate) fn queue(&mut self, kernel: &Kernel, operation: u64, stamped: StampedWrite) {
        let log = stamped.write.log();
        self.update(kernel, log, |state, _| state.queue.push(operation, stamped));
        self.pace.note_queued(kernel, log.keyspace);
        if !(self.pace.is_eager(kernel, log.keyspace) && self.note_fresh(log)) {
            self.pace.hurry(kernel);
        }
    }

    /// Withdraws an ordered write whose operation has ended before its verdict.
    pub(crate) fn withdraw(&mut self, kernel: &Kernel, log: LogId, operation: u64) {
        self.update(kernel, log, |state, _| state.queue.withdraw(operation));
    }

    /// The lowest stamp of the ordered writes that are queued on this node.
    pub(crate) fn oldest_queued(&self) -> Option<Stamp> {
        self.logs.values().filter_map(|state| state.queue.oldest()).min()
    }

    /// The greatest stamp that this node has reported as closed. New ordered writes must be stamped
    /// after it.
    pub(crate) fn reported(&self) -> Stamp {
        self.reported
    }

    /// Starts copying a log from `source`, beginning at offset `next`.
    pub(crate) fn catch_up(&mut self, kernel: &Kernel, log: LogId, source: NodeId, next: u64) {
        self.update(kernel, log, |state, cx| state.catch_up(cx, source, next));
    }

    /// Requests cuts until the log has `number` of them. `position` is its current end on this
    /// node.
    pub(crate) fn advance(
        &mut self,
        kernel: &Kernel,
        log: LogId,
        position: &LogPosition,
        number: u64,
    ) {
        self.update(kernel, log, |state, cx| state.advance(cx, position, number));
    }

    /// Checks whether a log needs a cut, or this disk must regain its vote, even if the log has no
    /// new events.
    pub(crate) fn look_at(&mut self, kernel: &Kernel, log: LogId) {
        self.ask(Requester::Survey, ReplicaRequest::new(kernel.node(), LogRequest::Report { log }));
    }

    /// Asks the replicas for the watermarks of these idle logs, and stops tracking the watermarks
    /// of all other logs.
    pub(crate) fn ask_watermarks(&mut self, kernel: &mut Kernel, logs: &BTreeSet<LogId>) {
        for log in self.logs_where(|_, state| state.watermark.is_some()) {
            self.update(kernel, log, |state, cx| {
                // The replicas have had a whole round to answer. If the watermark is still held
                // back, only another cut can move it.
                if let Some(position) =
                    state.watermark.as_ref().and_then(watermark::Watermark::held_back)
                {
                    state.advance(cx, &position, position.cuts + 1);
                }
                state.watermark.take_if(|_| !logs.contains(&log));
            });
        }
        for &log in logs {
            let Some(homes) = kernel.own_homes_of(log) else { continue };
            let is_reachable = |node| kernel.membership.is_reachable(node);
            self.update(kernel, log, |state, cx| {
                state.ask_watermark(cx, Quorum::majority(homes), is_reachable);
            });
        }
    }

    /// How long the oldest pending event has been waiting for a cut, in milliseconds.
    pub(crate) fn delay_ms(&self, kernel: &Kernel) -> u64 {
        // An import keeps old stamps, which do not say when its events arrived.
        let is_import =
            |log: &LogId| kernel.keyspaces.get_id(log.keyspace).is_some_and(|it| it.is_importing());
        let waiting = self.logs.iter().filter(|(log, _)| !is_import(log));
        let waiting = waiting.filter_map(|(_, state)| state.backoff.filter(|it| it.has_events));
        let oldest = waiting.map(|backoff| backoff.oldest.time.physical_ms()).min();
        let now_ms = kernel.time.cluster.now_ms(kernel.now.mono.0);
        let delay = oldest.zip(now_ms).map(|(oldest_ms, now_ms)| now_ms.saturating_sub(oldest_ms));
        delay.unwrap_or_default()
    }

    /// When to call [`Self::handle_timeout`] next.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        let offers_at = self.next_round_at();
        let first = earlier(self.pace.poll_timeout(), offers_at);
        let first = earlier(first, self.reminders.poll_timeout());
        earlier(first, self.timers.first().map(|(at, _)| *at))
    }

    /// Time has passed. Early calls change nothing.
    pub(crate) fn handle_timeout(&mut self, kernel: &mut Kernel, stamps: &mut Stamps) {
        let now = kernel.now.mono;
        if self.pace.poll_timeout().is_some_and(|at| at <= now) {
            self.survey(kernel, stamps);
        }
        for request in self.reminders.handle_timeout(kernel) {
            self.ask(Requester::Reminder, request);
        }
        let due = self.timers.iter().take_while(|(at, _)| *at <= now);
        for log in due.map(|(_, log)| *log).collect::<Vec<_>>() {
            self.update(kernel, log, LogState::handle_timeout);
        }
    }

    /// The members have changed.
    pub(crate) fn handle_members(&mut self, kernel: &Kernel) {
        for log in self.logs_where(|_, _| true) {
            self.update(kernel, log, LogState::handle_members);
        }
        self.leads.clear();
        self.handle_reachable();
        self.pace.look_again();
    }

    /// Handles a member that has connected. It may have lost unsynced events in a power failure,
    /// and would then accept an offer that lacks them. So the next cuts use reports, which bring in
    /// those events from the other replicas.
    pub(crate) fn handle_connected(&mut self, kernel: &mut Kernel, peer: NodeId) {
        self.leads.require_reports();
        self.pace.demand.handle_connected(kernel, peer);
    }

    /// Handles a node that is reachable again.
    pub(crate) fn handle_reachable(&mut self) {
        self.logs
            .values_mut()
            .filter_map(|it| it.backoff.as_mut())
            .for_each(Backoff::handle_reachable);
    }

    /// Handles a change in the order of proposers.
    pub(crate) fn handle_new_order(&mut self, now: Instant) {
        for backoff in self.logs.values_mut().filter_map(|it| it.backoff.as_mut()) {
            backoff.handle_new_order(now);
        }
    }

    /// `node` cannot be reached any more.
    pub(crate) fn handle_unreachable(&mut self, kernel: &Kernel, node: NodeId) {
        for log in self.logs_where(|_, state| !state.is_idle()) {
            self.update(kernel, log, |state, cx| state.handle_unreachable(cx, node));
        }
    }

    /// Ends the activities that rely on `node`, which has fallen silent.
    pub(crate) fn handle_silent(&mut self, kernel: &Kernel, node: NodeId) {
        for log in self.logs_where(|_, state| !state.is_idle()) {
            self.update(kernel, log, |state, cx| state.handle_silent(cx, node));
        }
    }

    /// A replica has answered a request of this module.
    pub(crate) fn handle_answer(
        &mut self,
        kernel: &mut Kernel,
        comparisons: &Comparisons,
        answered: Answered,
    ) {
        let Answered { requester, from, request, mut answer } = answered;
        let Some(log) = request.log() else {
            return self.handle_survey(kernel, comparisons, answer);
        };
        let is_own = from == kernel.node();
        // Ignore a report whose accepted cut has invalid events: this node might adopt that cut and apply them.
        answer.take_if(|answer| {
            let LogAnswer::Report(report) = answer else { return false };
            let adoptable = report.accepted.as_ref().filter(|_| requester == Requester::Proposer);
            !is_own && adoptable.is_some_and(|(_, cut)| !kernel.admit_cut(log, cut))
        });
        self.learn_from_answer(kernel, comparisons, (from, log), &request, answer.as_ref());
        match (requester, &request) {
            (Requester::Survey, _) => {
                if let Some(LogAnswer::Report(report)) = answer {
                    self.consider(kernel, comparisons, *report);
                }
            }
            (Requester::Watermark, &LogRequest::Prepare { ballot, .. }) => {
                if is_own && let Some(LogAnswer::Report(report)) = &mut answer {
                    self.limit_report(report);
                }
                self.update(kernel, log, |state, cx| state.handle_report(cx, from, ballot, answer));
            }
            (Requester::Proposer, _) => {
                self.update(kernel, log, |state, cx| state.handle_vote(cx, from, &request, answer));
            }
            (Requester::CatchUp, _) => {
                self.update(kernel, log, |state, cx| state.handle_page(cx, from, &request, answer));
            }
            (Requester::Rejoin, _) => {
                self.update(kernel, log, |state, cx| state.handle_end(cx, from, answer));
            }
            (Requester::Reminder, _) => {}
            _ => unreachable!("{requester:?} does not ask {request:?} here"),
        }
    }

    /// Notes what an answer of the replica `from` says about `log`, whichever activity has asked.
    fn learn_from_answer(
        &mut self,
        kernel: &Kernel,
        comparisons: &Comparisons,
        (from, log): (NodeId, LogId),
        request: &LogRequest,
        answer: Option<&LogAnswer>,
    ) {
        let is_own = from == kernel.node();
        match (request, answer) {
            (
                LogRequest::Prepare { .. } | LogRequest::Report { .. },
                Some(LogAnswer::Report(report)),
            ) if is_own => {
                self.outputs.push_back(CutsOutput::Grew(log, report.position));
            }
            (
                LogRequest::Decide { .. } | LogRequest::CatchUp { .. },
                Some(LogAnswer::At(position)),
            )
            | (_, Some(LogAnswer::Decided(position)))
                if is_own =>
            {
                self.reported = self.reported.max(position.up_to);
                self.reminders.note_reached(from, log, position.cuts);
                self.outputs.push_back(CutsOutput::Grew(log, *position));
            }
            (LogRequest::Decide { .. }, Some(LogAnswer::At(position)))
            | (_, Some(LogAnswer::Decided(position))) => {
                self.reminders.note_reached(from, log, position.cuts);
            }
            // The attempt may have ended meanwhile, without telling this replica of the decision.
            (LogRequest::AcceptAndDecide { .. }, Some(_)) => {
                if let Some(reminder) = self.reminders.reminder(from, log) {
                    self.ask(Requester::Reminder, reminder);
                }
            }
            (LogRequest::Read { from, .. }, Some(LogAnswer::Page(page))) if *from < page.first => {
                self.outputs.push_back(CutsOutput::Gap);
            }
            (LogRequest::Events { stamps, .. }, Some(LogAnswer::Events(events)))
                if !is_own && events.is_empty() =>
            {
                let has_compared = comparisons.has_all(kernel);
                self.update(kernel, log, |state, cx| state.miss(cx, stamps, has_compared));
            }
            _ => {}
        }
    }

    /// Handles storage's answer to a peer's request, and returns the answer to send to the peer.
    pub(crate) fn handle_served(
        &mut self,
        kernel: &Kernel,
        peer: NodeId,
        request: &LogRequest,
        answer: LogAnswer,
    ) -> Option<LogAnswer> {
        let progress = match (request, &answer) {
            (LogRequest::Prepare { decided, .. }, LogAnswer::Report(report)) => {
                Some((decided.0, report.position))
            }
            (LogRequest::Decide { number, .. }, LogAnswer::At(position))
            | (LogRequest::AcceptAndDecide { number, .. }, LogAnswer::Decided(position)) => {
                Some((*number, *position))
            }
            (
                LogRequest::Accept { number, .. }
                | LogRequest::AcceptAndDecide { number, .. }
                | LogRequest::Offer { number, .. },
                LogAnswer::At(position),
            ) => Some((number.saturating_sub(1), *position)),
            (LogRequest::Advance { log, number }, LogAnswer::At(position)) => {
                self.advance(kernel, *log, position, *number);
                None
            }
            _ => None,
        };
        if let Some((log, (decided, position))) = request.log().zip(progress) {
            let is_rival =
                matches!(request, LogRequest::Prepare { .. }) && decided == position.cuts;
            self.update(kernel, log, |state, cx| {
                state.handle_served(cx, peer, decided, position);
                if is_rival {
                    state.handle_rival_prepare(cx);
                }
            });
        }
        let mut answer = votes::as_voter(kernel, answer)?;
        if let LogAnswer::Report(report) = &mut answer {
            self.limit_report(report);
        }
        Some(answer)
    }

    /// Truncates this node's report so that it ends before the first queued ordered write.
    fn limit_report(&mut self, report: &mut LogReport) {
        if let Some(state) = self.logs.get(&report.log) {
            state.queue.limit(report);
        }
        self.reported = self.reported.max(report.up_to);
    }

    /// Asks storage which logs have pending events, that is, events that are in no cut yet.
    fn survey(&mut self, kernel: &mut Kernel, stamps: &mut Stamps) {
        self.pace.schedule_next_survey(kernel, self.oldest_queued().is_some());
        if !kernel.is_sound() {
            return;
        }
        stamps.renew_bound_if_due(kernel);
        self.pace.begin_survey();
        self.ask(Requester::Survey, ReplicaRequest::new(kernel.node(), LogRequest::Survey));
        for log in self.logs_where(|_, state| state.is_awaited()) {
            self.look_at(kernel, log);
        }
    }

    fn handle_survey(
        &mut self,
        kernel: &mut Kernel,
        comparisons: &Comparisons,
        answer: Option<LogAnswer>,
    ) {
        let Some(LogAnswer::Open { reports, skipped, more, has_given_up }) = answer else {
            return self.pace.end_survey(true);
        };
        if has_given_up {
            self.outputs.push_back(CutsOutput::Gap);
        }
        // Keep surveying while anything is pending, in case the replica whose turn it is fails to
        // cut it.
        let has_awaited = self.logs.values().any(LogState::is_awaited);
        self.pace.end_survey(more || !reports.is_empty() || has_awaited);
        let is_open = |log: &LogId| {
            reports.binary_search_by_key(log, |report| report.log).is_ok() || skipped.contains(log)
        };
        for log in
            self.logs_where(|log, it| it.backoff.is_some() && !it.is_awaited() && !is_open(log))
        {
            self.update(kernel, log, |state, _| state.backoff = None);
        }
        // The next survey begins with the logs that this one has skipped, so a log that was passed
        // over now might never have its turn.
        let has_backlog = !skipped.is_empty();
        for report in reports {
            let keyspace = report.log.keyspace;
            self.pace.note_unfinished(kernel, keyspace);
            if has_backlog || self.pace.survey_covers(kernel.now.mono, keyspace) {
                self.consider(kernel, comparisons, report);
            }
        }
    }

    /// Starts whatever activity a log needs, if the log is idle.
    fn consider(&mut self, kernel: &mut Kernel, comparisons: &Comparisons, report: LogReport) {
        let log = report.log;
        if self.logs.get(&log).is_some_and(|state| !state.is_idle()) {
            return;
        }
        let Some(mut replicas) = replicas_of(kernel, comparisons, log) else {
            // The keyspace was purged, or is being restored and gets its offsets from the backup.
            return self.update(kernel, log, |state, _| *state = LogState::default());
        };
        if self.fresh.contains(&log) && self.can_offer(kernel, log, &replicas) {
            // The next round will offer this cut, which is cheaper than asking for reports.
            return;
        }
        if kernel.features().has_cut_offers() {
            replicas.least = replicas.least.max(self.leads.least(log, report.promised));
        }
        if !votes::may_vote(kernel, &report) {
            return self.regain_vote(kernel, replicas, &report);
        }
        if kernel.disks.has_predecessor() {
            self.outputs.push_back(CutsOutput::MayVote(log));
        }
        let closed = self.pace.closing(kernel);
        self.update(kernel, log, |state, cx| state.propose(cx, replicas, report, closed));
    }

    fn ask(&mut self, requester: Requester, request: ReplicaRequest) {
        self.outputs.push_back(CutsOutput::Ask(requester, request));
    }

    fn logs_where(&self, is: impl Fn(&LogId, &LogState) -> bool) -> Vec<LogId> {
        self.logs.iter().filter(|(log, state)| is(log, state)).map(|(log, _)| *log).collect()
    }

    /// Applies `change` to the state of a log. Creates the state if needed, and removes it if it
    /// ends up empty.
    fn update(
        &mut self,
        kernel: &Kernel,
        log: LogId,
        change: impl FnOnce(&mut LogState, &mut Context<'_>),
    ) {
        let state = self.logs.entry(log).or_default();
        let before = state.poll_timeout();
        let was_waiting = state.is_catching_up(CatchUp::is_waiting);
        self.queued -= state.queue.len();
        self.with_turn -= usize::from(state.is_catching_up(CatchUp::has_turn));
        self.catching_up -= usize::from(matches!(state.activity, Activity::CatchingUp(_)));
        self.rejoining -= usize::from(matches!(state.activity, Activity::Rejoining(_)));
        let mut cx = Context {
            log,
            own: kernel.node(),
            now: kernel.now.mono,
            ttl_ms: kernel.time.ttl_ms(kernel.now),
            timeouts: Timeouts::new(kernel.round_trip.ms()),
            may_catch_up: self.catching_up < FOLLOWED_LOGS_MAX,
            degraded: &kernel.degraded,
            has_cut_link: kernel.cut_link_ends.contains(&kernel.node()),
            has_deciding_votes: kernel.features().has_deciding_votes(),
            has_news: false,
            is_urgent: false,
            leads: &mut self.leads,
            reminders: &mut self.reminders,
            outputs: &mut self.outputs,
            dequeued: &mut self.dequeued,
        };
        change(state, &mut cx);
        state.invariants();
        self.queued += state.queue.len();
        if !matches!(state.activity, Activity::Proposing(_)) {
            self.rounds.note_ended(log);
        }
        if cx.has_news {
            self.pace.note_unfinished(kernel, log.keyspace);
        }
        let is_fresh = state.is_idle() && std::mem::take(&mut state.is_fresh);
        if (cx.is_urgent || is_fresh) && self.pace.is_eager(kernel, log.keyspace) {
            if cx.is_urgent {
                self.pace.hurry(kernel);
            } else {
                self.fresh.insert(log);
            }
        }
        match (was_waiting, state.is_catching_up(CatchUp::is_waiting)) {
            (false, true) => self.waiting.push_back(log),
            (true, false) => self.waiting.retain(|waiting| *waiting != log),
            _ => {}
        }
        self.with_turn += usize::from(state.is_catching_up(CatchUp::has_turn));
        self.catching_up += usize::from(matches!(state.activity, Activity::CatchingUp(_)));
        self.rejoining += usize::from(matches!(state.activity, Activity::Rejoining(_)));
        let after = state.poll_timeout();
        if before != after {
            assert!(before.is_none_or(|at| self.timers.remove(&(at, log))));
            self.timers.extend(after.map(|at| (at, log)));
        }
        if state.is_empty() {
            self.logs.remove(&log);
        }
        if self.with_turn < CATCH_UP_TURNS_MAX
            && let Some(&next) = self.waiting.front()
        {
            self.update(kernel, next, LogState::take_turn);
        }
    }

    pub(crate) fn invariants(&self) {
        assert!(self.catching_up.max(self.rejoining) <= FOLLOWED_LOGS_MAX);
        assert!(self.with_turn + self.waiting.len() <= self.catching_up);
        assert!(self.with_turn == CATCH_UP_TURNS_MAX || self.waiting.is_empty());
        assert!(self.catching_up + self.rejoining <= self.timers.len());
        assert!(self.timers.len() <= self.logs.len());
        assert!(self.queued == 0 || !self.logs.is_empty());
    }
}

/// The home replicas of a log, or `None` if this node does not make cuts for it.
fn replicas_of(kernel: &Kernel, comparisons: &Comparisons, log: LogId) -> Option<Replicas> {
    let homes =
        kernel.own_homes_of(log).filter(|_| !kernel.keyspaces.is_restoring(log.keyspace))?;
    let own = kernel.node();
    let is_there = |node: &NodeId| *node != own && kernel.membership.is_reachable(*node);
    let turn = proposers_before(kernel, &homes);
    let others = homes.iter().filter(is_there).collect();
    let quorum = Quorum::majority(homes).or_only(Mutation::CutOldSide, Mutation::CutNewSide);
    // Comparing with a majority is enough: each cut was accepted by at least one of its members.
    let is_compared = comparisons.meets(kernel, &quorum);
    let is_ordered_only = kernel.keyspaces.get_id(log.keyspace)?.is_ordered_only();
    Some(Replicas {
        quorum,
        others,
        turn,
        is_compared,
        is_ordered_only,
        least: least_ballot(kernel),
    })
}

/// How many available home replicas come before this node in the order of proposers.
fn proposers_before(kernel: &Kernel, homes: &Homes) -> u64 {
    let before = kernel.ranked(homes.iter()).into_iter().take_while(|&node| node != kernel.node());
    before.filter(|&node| kernel.is_available(node)).count() as u64
}

/// The lowest ballot of the current ring epoch. Each epoch has its own range of ballots, because a
/// replica that has dropped a log has forgotten which ballots it used. If it gets the log back, it
/// must not reuse one of them for a different cut.
fn least_ballot(kernel: &Kernel) -> Ballot {
    let epochs = if mutation::is(Mutation::BallotWithoutEpoch) {
        0
    } else {
        kernel.epoch().saturating_sub(1)
    };
    Ballot { round: epochs << u32::BITS, node: NodeId(0) }
}
