//! `Cuts`: gets the events of this node's partitions into their logs, together with the other home
//! replicas.
//!
//! Writes have no leader: they are acknowledged first. Every few milliseconds one of the home
//! replicas of a partition proposes the next piece of its log, a *cut*, to the others. `attempt`
//! has the protocol, storage the state of each replica.
//!
//! Invariants:
//!
//! - This node makes at most one attempt at a time for a log.
//! - Requests that leave at the same time travel in one message for each node, however many logs
//!   they are about. A partition without news costs nothing.
//! - Any home replica may propose. The first reachable one does; the others step in when events
//!   wait for too long.

pub mod admission;
pub mod attempt;
pub mod catch_up;
pub mod floor;
mod floors;
mod idle;
mod lag;
mod queue;
mod rejoin;
mod serve;
pub mod watermark;

use std::collections::{BTreeMap, BTreeSet};

use starling_clock::mutation::{self, Mutation};
use starling_clock::{HybridTime, NodeId, Stamp};
use starling_storage::{
    Ballot, ConditionalWrite, Event, FloorRequest, LogAnswer, LogId, LogPosition, LogReport,
    LogRequest, Outcome,
};

use crate::disks::Stage;
use crate::flights::Purpose;
use crate::instant::Instant;
use crate::kernel::{Asker, Kernel, Phase};
use crate::limits::{
    FOLLOWED_LOGS_MAX, LOG_MESSAGE_BYTES_MAX, LOG_REQUESTS_MAX, Limits, PEER_EVENTS_MAX,
};
use crate::peer::PeerMessage;
use crate::peer::encode_events;
use crate::peer::logs::{LogQuery, LogReply};
use crate::quorum::{Homes, Quorum};
use crate::stamps::Stamps;
use crate::work::{AskedLogs, Work};
use admission::{Admission, Next};
use attempt::{Ask, Attempt, AttemptPlan, End};
use catch_up::CatchUp;
use floors::Floors;
pub(super) use lag::Lag;
pub(super) use serve::Sender;
use watermark::Watermark;

/// How long an attempt waits for more reports than it needs, in milliseconds.
const PATIENCE_MS: u64 = 20;
/// An attempt, or a step of catching up, fails after this long, in milliseconds.
const TIMEOUT_MS: u64 = 2_000;
/// Failed attempts double the time for the next one up to this many times: on slow machines a short
/// one would fail for ever.
const TIMEOUT_DOUBLINGS_MAX: u32 = 3;
/// A home replica waits this long for each one before it to propose a cut, in milliseconds.
const TAKEOVER_MS: u64 = 200;
/// Failed attempts double the wait for the next one up to this many times.
const DOUBLINGS_MAX: u32 = 5;
/// Conditional writes are given up after this many failed attempts in a row.
const TRIES_MAX: u32 = 3;
/// How long cuts stay frequent after somebody waited for them, in milliseconds.
const AWAITED_MS: u64 = 10_000;
/// The time between awaited cuts grows this many times as fast as the [`Lag`].
const LAG_TIMES: u64 = 4;
/// It is at most a millisecond for this many writes per second.
const RATE_PER_MS: u64 = 200;

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Cuts {
    attempts: BTreeMap<LogId, Attempt>,
    follows: BTreeMap<LogId, CatchUp>,
    admissions: BTreeMap<LogId, Admission>,
    /// Logs with events that this node has not got into a cut.
    waiting: BTreeMap<LogId, Waiting>,
    /// Logs without news whose watermarks somebody waits for.
    watermarks: BTreeMap<LogId, Watermark>,
    /// The greatest stamp that this node has reported as closed.
    reported: Stamp,
    /// Conditional writes that wait for a cut, by log, in stamp order, with their flights.
    conditional: BTreeMap<LogId, Vec<(u64, ConditionalWrite)>>,
    /// Logs on which this disk, which replaces a lost one, may vote.
    voting: BTreeSet<LogId>,
    /// It could vote on all of them once.
    has_votes: bool,
    rejoin_at: Instant,
    /// No earlier disk of this node was used after this.
    disk_since: HybridTime,
    /// Logs that get cuts up to this number, even of no events: a replica or a watermark waits.
    wanted: BTreeMap<LogId, u64>,
    /// What to ask which node.
    outbox: BTreeMap<NodeId, Vec<Ask>>,
    /// Events of conditional writes that replicas did not get.
    missed: Vec<(NodeId, Event)>,
    /// Logs that grew here.
    grown: Vec<(LogId, LogPosition)>,
    /// There may be events that are in no cut.
    has_news: bool,
    is_surveying: bool,
    /// The next survey begins no sooner.
    survey_at: Instant,
    /// Until then somebody waits for changes here, and at another node. Peers are only told of the
    /// former, or they would keep each other's cuts frequent for ever.
    awaited_until: Instant,
    awaited_elsewhere_until: Instant,
    floors: Floors,
}

/// Why a log with pending events has no attempt.
#[derive(Clone, Copy, Debug, Default)]
struct Waiting {
    /// Its oldest pending event, or the end of the log if only its watermark is awaited.
    oldest: Stamp,
    has_events: bool,
    /// The number of cuts when `oldest` last changed.
    cuts: Option<u64>,
    /// When the wait for the next attempt began; `None` if there is no need to wait.
    since: Option<Instant>,
    /// Failed attempts in a row, less one for each time that another replica made progress.
    failures: u32,
    /// The highest ballot that another replica has told.
    refused: Ballot,
    /// The end of the log here when another replica last turned out to have more.
    behind_at: Option<u64>,
}

impl Waiting {
    /// Begins to wait anew if a cut has taken what was oldest. Without a cut nobody has made
    /// progress: a conditional write has only arrived, or run out of time.
    fn note_oldest(&mut self, now: Instant, oldest: Stamp, cuts: u64) {
        let is_new = std::mem::replace(&mut self.oldest, oldest) != oldest || self.cuts.is_none();
        if is_new && self.cuts.replace(cuts) != Some(cuts) {
            self.since = Some(now);
            self.failures = self.failures.min(DOUBLINGS_MAX).saturating_sub(1);
        }
    }
}

impl Cuts {
    /// An earlier run may have left events that are in no cut. No earlier disk of this node was
    /// used after `disk_since`.
    pub(super) fn new(limits: &Limits, disk_since: HybridTime) -> Self {
        let floors = Floors::new(limits.floor_interval_ms);
        Self { has_news: true, disk_since, floors, ..Self::default() }
    }

    /// This node has a new disk.
    pub(super) fn note_new_disk(&mut self, since: HybridTime) {
        self.disk_since = since;
        self.voting.clear();
        self.has_votes = false;
    }

    /// This node's storage answered writes.
    pub(super) fn note_outcomes(&mut self, kernel: &mut Kernel, outcomes: &[Outcome]) {
        let count = |is: fn(&Outcome) -> bool| outcomes.iter().filter(|it| is(it)).count() as u64;
        let applied = count(|it| matches!(it, Outcome::Applied { .. } | Outcome::Replaced));
        let late = count(|it| matches!(it, Outcome::Late | Outcome::Closed { .. }));
        kernel.lag.note(kernel.now.mono, applied, late);
        if 0 < applied + late {
            self.note_news(kernel);
        }
    }

    /// There is something to cut, once its time is closed.
    fn note_news(&mut self, kernel: &Kernel) {
        if !std::mem::replace(&mut self.has_news, true) {
            let closed_at = kernel.now.mono.plus_ms(kernel.lag.ms());
            self.survey_at = self.survey_at.max(closed_at);
        }
    }

    /// Somebody waits for changes.
    pub(super) fn note_awaited(&mut self, now: Instant) {
        self.awaited_until = now.plus_ms(AWAITED_MS);
    }

    /// A peer says whether somebody waits for changes there.
    pub(super) fn note_peer(&mut self, now: Instant, is_awaited: bool) {
        if is_awaited {
            self.awaited_elsewhere_until = now.plus_ms(AWAITED_MS);
        }
    }

    /// A log that grew here, and its new end.
    pub(super) fn poll_grown(&mut self) -> Option<(LogId, LogPosition)> {
        self.grown.pop()
    }

    /// An event to be kept for a replica, as a hint.
    pub(super) fn poll_missed(&mut self) -> Option<(NodeId, Event)> {
        self.missed.pop()
    }

    /// How long the oldest event that is in no log yet has waited for that, in milliseconds.
    pub(super) fn delay_ms(&self, kernel: &Kernel) -> u64 {
        // The stamps of an import do not say when its events came.
        let is_import =
            |log: &LogId| kernel.keyspaces.get_id(log.keyspace).is_some_and(|it| it.is_importing());
        let waiting = self.waiting.iter().filter(|(log, it)| it.has_events && !is_import(log));
        let waiting = waiting.map(|(_, waiting)| waiting);
        let oldest = waiting.map(|waiting| waiting.oldest.time.physical_ms()).min();
        let now_ms = kernel.time.cluster.now_ms(kernel.now.mono.0);
        let delay = oldest.zip(now_ms).map(|(oldest_ms, now_ms)| now_ms.saturating_sub(oldest_ms));
        delay.unwrap_or_default()
    }

    /// When to call [`Self::handle_timeout`] next.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        let survey = (self.has_news && !self.is_surveying).then_some(self.survey_at);
        let attempts = self.attempts.values().map(Attempt::poll_timeout);
        let follows = self.follows.values().map(CatchUp::deadline);
        let follows = follows.chain(self.admissions.values().map(Admission::deadline));
        let floors = self.floors.poll_timeout();
        attempts.chain(follows).chain(survey).chain(floors).chain([self.rejoin_at]).min()
    }

    /// Time has passed. Early calls change nothing.
    pub(super) fn handle_timeout(&mut self, kernel: &mut Kernel, stamps: &mut Stamps) {
        let now = kernel.now.mono;
        if self.has_news && !self.is_surveying && self.survey_at <= now {
            self.survey(kernel, stamps);
        }
        if self.rejoin_at <= now {
            self.rejoin(kernel);
        }
        let due = |attempt: &&mut Attempt| attempt.poll_timeout() <= now;
        self.attempts.values_mut().filter(due).for_each(|attempt| attempt.handle_timeout(now));
        self.follows.retain(|_, follow| now < follow.deadline());
        self.admissions.retain(|_, admission| now < admission.deadline());
        self.advance_floors(kernel, stamps);
        self.drain_attempts(kernel);
    }

    /// Asks storage which logs have events that are in no cut.
    fn survey(&mut self, kernel: &mut Kernel, stamps: &mut Stamps) {
        let now = kernel.now.mono;
        self.survey_at = now.plus_ms(self.interval_ms(kernel));
        if kernel.phase != Phase::Serving || !kernel.disks.is_complete() || kernel.poisoned {
            return;
        }
        renew_bound(kernel, stamps);
        self.has_news = false;
        self.is_surveying = true;
        let own = kernel.node();
        self.ask(Ask { to: own, copies: Vec::new(), request: LogRequest::Survey });
        let awaited = self.conditional.keys().chain(self.wanted.keys());
        for log in awaited.copied().collect::<BTreeSet<_>>() {
            self.ask(Ask { to: own, copies: Vec::new(), request: LogRequest::Report { log } });
        }
    }

    /// The time between two cuts of a log, in milliseconds.
    fn interval_ms(&self, kernel: &Kernel) -> u64 {
        let Limits { cut_awaited_ms, cut_interval_ms, .. } = kernel.limits;
        if self.awaited_until.max(self.awaited_elsewhere_until) <= kernel.now.mono {
            return cut_interval_ms;
        }
        if !self.conditional.is_empty() {
            return cut_awaited_ms;
        }
        // Many writes and a long lag mean busy nodes. Frequent cuts would slow them down further,
        // and save consumers little, as those wait for the lag anyway.
        let by_lag_ms = kernel.lag.ms().saturating_sub(cut_awaited_ms) * LAG_TIMES;
        let busy_ms = by_lag_ms.min(kernel.lag.writes_per_second() / RATE_PER_MS);
        busy_ms.min(cut_interval_ms).max(cut_awaited_ms)
    }

    fn ask(&mut self, ask: Ask) {
        self.outbox.entry(ask.to).or_default().push(ask);
    }

    /// Sends what is to be asked. Returns whether there was anything.
    pub(super) fn flush(&mut self, kernel: &mut Kernel) -> bool {
        let outbox = std::mem::take(&mut self.outbox);
        let is_empty = outbox.is_empty();
        let deadline = kernel.now.mono.plus_ms(TIMEOUT_MS << TIMEOUT_DOUBLINGS_MAX);
        for (to, asks) in outbox {
            for (copies, requests) in messages(asks) {
                kernel.launch(Work::AskedLogs(AskedLogs::new(to, copies, requests, deadline)));
            }
        }
        !is_empty
    }

    /// Asks a replica, then hands out its answers.
    pub(super) fn drive(
        &mut self,
        asker: &mut Asker<'_>,
        work: &mut AskedLogs,
    ) -> (bool, Option<Instant>) {
        if let Some(answers) = work.answers.take() {
            let requests = std::mem::take(&mut work.requests);
            if answers.contains(&None) {
                let to = work.to;
                self.missed.extend(work.decided.drain(..).map(|event| (to, event)));
            }
            for (request, answer) in requests.iter().zip(answers) {
                self.handle_answer(asker.kernel, work.to, request, answer);
            }
            self.drain_attempts(asker.kernel);
            return (true, None);
        }
        if !std::mem::replace(&mut work.is_sent, true) {
            let copies = std::mem::take(&mut work.copies);
            let is_decided = |it: &LogRequest| matches!(it, LogRequest::Decide { .. });
            if work.to == asker.kernel.node() {
                serve::ask_storage(asker, copies, work.requests.clone());
            } else {
                if work.requests.iter().any(is_decided) {
                    work.decided.clone_from(&copies);
                    work.hint_at = asker.kernel.now.mono.plus_ms(TIMEOUT_MS);
                }
                let epoch = asker.kernel.cluster.epoch().number();
                let disks = asker.kernel.named_disks();
                let awaited = asker.kernel.now.mono < self.awaited_until;
                let copies = encode_events(&copies);
                let requests = work.requests.iter().map(LogQuery::new).collect();
                asker.ask_peer(work.to, Purpose::Logs, |op| PeerMessage::Logs {
                    op,
                    epoch,
                    disks,
                    awaited,
                    copies,
                    requests,
                });
            }
        }
        if work.hint_at <= asker.kernel.now.mono {
            self.missed.extend(work.decided.drain(..).map(|event| (work.to, event)));
            work.hint_at = work.deadline;
        }
        (false, Some(work.hint_at.min(work.deadline)))
    }

    fn handle_answer(
        &mut self,
        kernel: &mut Kernel,
        from: NodeId,
        request: &LogRequest,
        answer: Option<LogAnswer>,
    ) {
        let now = kernel.now.mono;
        if let LogRequest::Prepare { log, ballot, .. } = request {
            self.note_report(kernel.node(), from, (*log, *ballot), answer.as_ref());
        }
        let log = match (request, answer.as_ref()) {
            (LogRequest::Survey, Some(LogAnswer::Open { .. })) => {
                let Some(LogAnswer::Open { reports, skipped, more }) = answer else { return };
                self.handle_survey(kernel, reports, &skipped, more);
                return;
            }
            (LogRequest::Report { .. }, _) => {
                if let Some(LogAnswer::Report(report)) = answer {
                    self.consider(kernel, *report);
                    self.drain_attempts(kernel);
                }
                return;
            }
            (LogRequest::Survey, _) => {
                (self.is_surveying, self.has_news) = (false, true);
                return;
            }
            (LogRequest::Prepare { log, .. }, Some(LogAnswer::Report(report))) => {
                if from == kernel.node() {
                    self.grown.push((*log, report.position));
                }
                *log
            }
            (LogRequest::Decide { log, .. } | LogRequest::CatchUp { log, .. }, position) => {
                if let (true, Some(LogAnswer::At(position))) = (from == kernel.node(), position) {
                    self.grown.push((*log, *position));
                }
                *log
            }
            (
                LogRequest::Prepare { log, .. }
                | LogRequest::Propose { log, .. }
                | LogRequest::Accept { log, .. }
                | LogRequest::Events { log, .. }
                | LogRequest::Newest { log, .. }
                | LogRequest::Advance { log, .. }
                | LogRequest::Read { log, .. },
                _,
            ) => *log,
            (
                LogRequest::Floor(FloorRequest::Hinted { .. })
                | LogRequest::Floor(FloorRequest::Settle { .. })
                | LogRequest::Floor(FloorRequest::List)
                | LogRequest::Floor(FloorRequest::Raise { .. }),
                _,
            ) => return self.handle_floors(kernel, from, request, answer),
        };
        if let (LogRequest::Read { from, .. }, Some(LogAnswer::Page(page))) = (request, &answer)
            && *from < page.first
        {
            // Events that are no longer in the log there may be missing here.
            kernel.gap_at = now;
            kernel.compared.clear();
            self.floors.note_gap();
        }
        let is_read = matches!(request, LogRequest::Read { .. } | LogRequest::CatchUp { .. });
        if let Some(admission) = self.admissions.get_mut(&log)
            && is_read
        {
            match admission.handle_answer(from, answer) {
                Next::Wait => {}
                Next::Ask(ask) => self.ask(ask),
                Next::End => _ = self.admissions.remove(&log),
                Next::Behind(other) => {
                    let next = admission.position().next;
                    self.admissions.remove(&log);
                    self.follow(kernel, log, other, next);
                }
            }
        } else if is_read {
            // Others may still answer an admission that ended when this node turned out to be
            // behind.
            let is_asked = |follow: &&mut CatchUp| from == kernel.node() || from == follow.source();
            let Some(follow) = self.follows.get_mut(&log).filter(is_asked) else { return };
            if let Some(ask) = follow.handle_answer(from, answer, now.plus_ms(TIMEOUT_MS)) {
                self.ask(ask);
            } else {
                self.follows.remove(&log);
                self.has_news = true;
            }
        } else if let Some(attempt) = self.attempts.get_mut(&log) {
            attempt.handle_answer(now, from, request, answer);
        }
    }

    fn handle_survey(
        &mut self,
        kernel: &mut Kernel,
        reports: Vec<LogReport>,
        skipped: &BTreeSet<LogId>,
        more: bool,
    ) {
        self.is_surveying = false;
        // Those that wait for another replica are looked at again.
        let has_awaited = !self.conditional.is_empty() || !self.wanted.is_empty();
        self.has_news |= more || !reports.is_empty() || has_awaited;
        let is_open = |log: &LogId| {
            reports.binary_search_by_key(log, |report| report.log).is_ok()
                || skipped.contains(log)
                || self.conditional.contains_key(log)
                || self.wanted.contains_key(log)
        };
        self.waiting.retain(|log, _| is_open(log));
        for report in reports {
            self.consider(kernel, report);
        }
        self.drain_attempts(kernel);
    }

    /// Begins an attempt for a log, if it is time.
    fn consider(&mut self, kernel: &mut Kernel, report: LogReport) {
        let log = report.log;
        let is_busy = self.attempts.contains_key(&log)
            || self.follows.contains_key(&log)
            || self.admissions.contains_key(&log);
        let Some(homes) = homes(kernel, log).filter(|_| !is_busy) else { return };
        if !serve::may_vote(kernel, &report) {
            self.regain_vote(kernel, &homes, &report);
            return;
        }
        if kernel.disks.has_predecessor() {
            self.voting.insert(log);
        }
        if let Some(plan) = self.plan(kernel, homes, report) {
            self.attempts.insert(log, Attempt::new(plan));
        }
    }

    /// The attempt to make now; `None` if it is the turn of another replica, or no majority can be
    /// reached.
    fn plan(
        &mut self,
        kernel: &mut Kernel,
        homes: Homes,
        report: LogReport,
    ) -> Option<AttemptPlan> {
        let (own, now) = (kernel.node(), kernel.now.mono);
        let (writes, up_to_max) = self.closed_writes(kernel, report.log, report.position.up_to);
        let first = writes.first().map(ConditionalWrite::first);
        let is_awaited = self.is_cut_awaited(&report);
        let pending = report.pending.first().copied().or(first);
        let oldest = pending.or(is_awaited.then_some(report.position.up_to))?;
        let waiting = self.waiting.entry(report.log).or_default();
        waiting.has_events = pending.is_some();
        waiting.note_oldest(now, oldest, report.position.cuts);
        let is_there = |node: NodeId| node == own || kernel.membership.is_reachable(node);
        let is_complete = |node| kernel.disks.table().stage(node) == Some(Stage::Complete);
        let before = homes.iter().take_while(|&node| node != own);
        let turn = before.filter(|&node| is_there(node) && is_complete(node)).count() as u64;
        let failures = waiting.failures.min(DOUBLINGS_MAX);
        // The first retry of the first replica is at once: it was outvoted, or lost a message.
        let wait_ms = if turn == 0 && failures < 2 {
            0
        } else {
            (TAKEOVER_MS * turn).max(PATIENCE_MS) << failures
        };
        let quorum = Quorum::majority(homes);
        let is_early = waiting.since.is_some_and(|since| now < since.plus_ms(wait_ms));
        if is_early || !quorum.can_be_met(|node| !is_there(node)) {
            return None;
        }
        let others = quorum.homes().iter().filter(|&node| node != own && is_there(node));
        Some(AttemptPlan {
            own,
            others: others.collect(),
            quorum,
            report,
            refused: waiting.refused,
            patience: now.plus_ms(PATIENCE_MS),
            deadline: now.plus_ms(TIMEOUT_MS << failures.min(TIMEOUT_DOUBLINGS_MAX)),
            writes,
            up_to_max,
            is_awaited,
        })
    }

    /// Takes up what attempts ask for, and ends those that are over.
    fn drain_attempts(&mut self, kernel: &mut Kernel) {
        let mut ended = Vec::new();
        let outbox = &mut self.outbox;
        for (log, attempt) in &mut self.attempts {
            while let Some(ask) = attempt.poll_output() {
                outbox.entry(ask.to).or_default().push(ask);
            }
            if (attempt.end() == Some(End::Decided) || mutation::is(Mutation::AnswerUndecided))
                && let Some(queue) = self.conditional.get_mut(log)
            {
                queue::settle(kernel, queue, attempt);
            }
            if let Some(end) = attempt.end() {
                if end == End::Decided {
                    self.missed.extend(attempt.missed().map(|(to, event)| (to, event.clone())));
                }
                ended.push((*log, end, attempt.next_offset()));
            }
        }
        for (log, end, next) in ended {
            self.attempts.remove(&log);
            self.has_news = true;
            let waiting = self.waiting.entry(log).or_default();
            match end {
                End::Decided | End::Idle => {
                    self.waiting.remove(&log);
                }
                End::Refused(ballot) => {
                    waiting.refused = waiting.refused.max(ballot);
                    waiting.failures += 1;
                    waiting.since = Some(kernel.now.mono);
                }
                End::Failed => {
                    waiting.failures += 1;
                    waiting.since = Some(kernel.now.mono);
                    if TRIES_MAX <= waiting.failures {
                        self.give_up(kernel, log);
                    }
                }
                End::Behind(other) => {
                    // A replica that cannot catch up, as on a full disk, must not keep outbidding
                    // those that can make cuts.
                    if waiting.behind_at.replace(next) == Some(next) {
                        waiting.failures += 1;
                        waiting.since = Some(kernel.now.mono);
                    }
                    self.follow(kernel, log, other, next);
                }
            }
        }
    }

    /// Continues a log here with what `other` has from offset `next` on.
    fn follow(&mut self, kernel: &Kernel, log: LogId, other: NodeId, next: u64) {
        if self.follows.len() < FOLLOWED_LOGS_MAX && !self.follows.contains_key(&log) {
            let deadline = kernel.now.mono.plus_ms(TIMEOUT_MS);
            let (follow, first) = CatchUp::new(kernel.node(), log, other, next, deadline);
            self.follows.insert(log, follow);
            self.ask(first);
        }
    }

    /// A node is back. Attempts may have failed for lack of it, so the next ones need not wait. Nor
    /// do those failures count any more: the node may take a moment before it votes.
    pub(super) fn handle_reachable(&mut self) {
        for waiting in self.waiting.values_mut().filter(|waiting| 0 < waiting.failures) {
            (waiting.since, waiting.failures) = (None, 0);
        }
    }

    /// `node` cannot be reached any more.
    pub(super) fn handle_unreachable(&mut self, kernel: &mut Kernel, node: NodeId) {
        let now = kernel.now.mono;
        self.attempts.values_mut().for_each(|attempt| attempt.handle_unreachable(now, node));
        self.follows.retain(|_, follow| follow.source() != node);
        self.drain_attempts(kernel);
    }
}

/// Divides what a node is asked into messages that are not too large, each with the events that its
/// requests need.
fn messages(asks: Vec<Ask>) -> Vec<(Vec<Event>, Vec<LogRequest>)> {
    let mut messages: Vec<(Vec<Event>, Vec<LogRequest>)> = Vec::new();
    let mut bytes = 0;
    for ask in asks {
        bytes += ask.size();
        let fits = |(copies, requests): &&mut (Vec<Event>, Vec<LogRequest>)| {
            bytes <= LOG_MESSAGE_BYTES_MAX
                && requests.len() < LOG_REQUESTS_MAX
                && copies.len() + ask.copies.len() <= PEER_EVENTS_MAX
        };
        if let Some((copies, requests)) = messages.last_mut().filter(fits) {
            copies.extend(ask.copies);
            requests.push(ask.request);
        } else {
            bytes = ask.size();
            messages.push((ask.copies, vec![ask.request]));
        }
    }
    messages
}

/// Renews the bound of the clock: nothing above the one on disk can be closed.
pub(super) fn renew_bound(kernel: &mut Kernel, stamps: &mut Stamps) {
    if let Some(now_ms) = kernel.time.cluster.now_ms(kernel.now.mono.0)
        && kernel.time.clock.poll_bound(now_ms).is_some()
    {
        stamps.renew_bound(kernel);
    }
}

/// A peer answered requests about logs.
pub(super) fn handle_replies(kernel: &Kernel, asked: &mut AskedLogs, replies: Vec<LogReply>) {
    let mut replies = replies.into_iter();
    let answers = asked.requests.iter().map(|request| {
        let log = request.log().unwrap_or_default();
        replies.next()?.decode(log, |id, key| kernel.place(id, key))
    });
    asked.answers = Some(answers.collect());
}

/// The home replicas of a partition; `None` if its keyspace is not known, or this node is not one
/// of them.
fn homes(kernel: &mut Kernel, log: LogId) -> Option<Homes> {
    let n = kernel.keyspaces.get_id(log.keyspace)?.settings.replication;
    let is_partition = log.partition < kernel.cluster.epoch().partitions().count();
    let homes = is_partition.then(|| kernel.cluster.homes(n, log.partition))?;
    homes.contains(kernel.node()).then_some(homes)
}

/// The stamp up to which this node closes now: some milliseconds ago, so that few writes are on
/// their way that were stamped before.
fn closing(kernel: &Kernel) -> Stamp {
    let Some(now_ms) = kernel.time.cluster.now_ms(kernel.now.mono.0) else { return Stamp::ZERO };
    let time = HybridTime::new(now_ms.saturating_sub(kernel.lag.ms()), 0);
    Stamp::new(time.min(kernel.time.clock.durable_bound()), NodeId(0))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use starling_storage::{Action, KeyspaceId, RequestId};

    use super::*;

    /// Found by the simulator: clients that kept trying put off the next attempt for ever.
    #[test]
    fn only_progress_puts_off_the_next_attempt() {
        let stamp = crate::replica::testing::stamp;
        let mut waiting = Waiting::default();
        waiting.note_oldest(Instant(1), stamp(10), 3);
        waiting.failures = DOUBLINGS_MAX;
        waiting.note_oldest(Instant(2), stamp(20), 3);
        assert_eq!((waiting.since, waiting.failures), (Some(Instant(1)), DOUBLINGS_MAX));
        waiting.note_oldest(Instant(3), stamp(20), 4);
        assert_eq!(waiting.since, Some(Instant(1)), "that cut has left it out");
        waiting.note_oldest(Instant(4), stamp(30), 5);
        assert_eq!((waiting.since, waiting.failures), (Some(Instant(4)), DOUBLINGS_MAX - 1));
    }

    #[test]
    fn a_message_has_the_events_of_its_requests_and_is_not_too_large() {
        let ask = |size: usize| Ask {
            to: NodeId(2),
            copies: vec![Event {
                partition: 0,
                keyspace: KeyspaceId(1),
                key: Bytes::from_static(b"key"),
                stamp: Stamp::ZERO,
                request: RequestId::default(),
                repeated: false,
                action: Action::Put,
                attributes: Bytes::new(),
                payload: vec![0; size].into(),
            }],
            request: LogRequest::Report { log: LogId::default() },
        };
        let sizes = [1 << 20, 2 << 20, 2 << 20, 16 << 20, 1];
        let messages = messages(sizes.into_iter().map(ask).collect());
        let counts: Vec<_> = messages.iter().map(|it| (it.0.len(), it.1.len())).collect();
        assert_eq!(counts, [(2, 2), (1, 1), (1, 1), (1, 1)]);
    }
}
