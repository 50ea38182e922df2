//! [`Attempt`]: one attempt of this node to get the next cut of a log agreed on.
//!
//! It asks the home replicas to join its ballot. Their reports say what they have for the cut, and
//! whether one was accepted before. From them it makes a cut, or takes up the accepted one, and
//! asks them to accept it: Paxos, with a first phase that costs no disk write while the ballot
//! stays.
//!
//! Invariants:
//!
//! - Only reports of replicas that have followed the log exactly as far as this node count. A
//!   replica that is ahead ends the attempt.
//! - A cut that any of the reports names as accepted is proposed again unchanged, the one of the
//!   highest ballot first.
//! - A new cut has every event that any report has up to the cut's end, and that end is closed at a
//!   majority. If a reported event cannot be fetched, the whole report is dropped.
//! - This node accepts a cut before the others see it, so one ballot never names two cuts.
//! - Conditional writes are judged by a node that has all earlier cuts and, asked after their time
//!   was closed, the newest events that a majority has of their keys. No client is answered before
//!   the cut is decided: until then another node may decide one with an earlier try of a write.
//! - It ends by itself: at the latest at its deadline.
//!
//! No IO, no clock. Call one `handle_*`, then drain `poll_output` until `None`, then look at
//! [`Attempt::end`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use starling_clock::mutation::{self, Mutation};
use starling_clock::{NodeId, Stamp};
use starling_event::cut::CUT_EVENTS_MAX;
use starling_storage::{
    Ballot, ConditionOutcome, ConditionalWrite, Cut, Event, Expected, LogAnswer, LogId, LogReport,
    LogRequest,
};

use crate::instant::Instant;
use crate::limits::LOG_BYTES_MAX;
use crate::quorum::Quorum;
use crate::replica::predecessor;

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
    pub patience: Instant,
    /// When it gives up.
    pub deadline: Instant,
    /// Conditional writes to be judged, in stamp order.
    pub writes: Vec<ConditionalWrite>,
    /// The cut ends here at the latest: later conditional writes wait for the next one.
    pub up_to_max: Stamp,
    /// Somebody waits for the cut, even if there are no events for it.
    pub is_awaited: bool,
}

/// Ask `to`, which may be this node, and pass its answer to [`Attempt::handle_answer`].
#[derive(Clone, Debug, PartialEq)]
pub struct Ask {
    /// The replica.
    pub to: NodeId,
    /// Events that it lacks: it applies these copies first.
    pub copies: Vec<Event>,
    /// The request.
    pub request: LogRequest,
}

impl Ask {
    /// Bytes of the events in it.
    pub fn size(&self) -> usize {
        let in_cut = match &self.request {
            LogRequest::Accept { cut, .. } => &cut.conditional[..],
            _ => &[],
        };
        self.copies.iter().chain(in_cut).map(Event::data_size).sum()
    }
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
    /// Too few replicas answered, or storage failed.
    Failed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// This node joins a new ballot.
    Beginning,
    /// The others are asked for reports.
    Joining,
    /// Those that have reported are asked for the newest events of some keys.
    Judging,
    /// This node's storage makes the cut, or accepts the one found.
    Making,
    /// The others are asked to accept it.
    Voting,
    /// This node's storage adds it to the log.
    Deciding,
    Ended(End),
}

/// See the module documentation.
#[derive(Debug)]
pub struct Attempt {
    own: NodeId,
    log: LogId,
    quorum: Quorum,
    others: Vec<NodeId>,
    ballot: Ballot,
    /// The number of the cut.
    number: u64,
    /// The next offset of this node's log.
    next: u64,
    /// By replica, those that count.
    reports: BTreeMap<NodeId, LogReport>,
    /// The replicas whose first answer is outstanding.
    open: BTreeSet<NodeId>,
    /// The request that this node's storage works on while the cut is made.
    making: Option<LogRequest>,
    /// Who had accepted the cut that is proposed again.
    source: Option<NodeId>,
    cut: Cut,
    accepted: BTreeSet<NodeId>,
    /// Who was asked in vain, in this phase.
    silent: BTreeSet<NodeId>,
    /// Who has the cut in its log.
    followed: BTreeSet<NodeId>,
    /// Conditional writes to be judged, in stamp order.
    writes: Vec<ConditionalWrite>,
    up_to_max: Stamp,
    /// Most events of plain writes in the cut.
    events_max: usize,
    is_awaited: bool,
    /// The newest events of their keys, by replica.
    newest: BTreeMap<NodeId, Vec<Option<Stamp>>>,
    /// Conditional writes that are older than an event of their key which this cut cannot have, and
    /// that event.
    beaten: BTreeMap<Stamp, Stamp>,
    outcomes: Vec<(Stamp, ConditionOutcome)>,
    /// What replicas lack of the cut, and are being sent.
    lacking: BTreeMap<NodeId, Vec<Stamp>>,
    /// How many events each replica lacked last: copies that it cannot apply are not sent again.
    lacked: BTreeMap<NodeId, usize>,
    patience: Instant,
    deadline: Instant,
    phase: Phase,
    outputs: VecDeque<Ask>,
}

impl Attempt {
    /// Starts the attempt.
    pub fn new(plan: AttemptPlan) -> Self {
        let AttemptPlan { own, quorum, others, report, refused, .. } = plan;
        let AttemptPlan { patience, deadline, writes, up_to_max, is_awaited, .. } = plan;
        // Each may bring along the event that it follows.
        let room = writes.iter().map(|write| 2 * write.events.len()).sum::<usize>();
        let promised = report.promised;
        let owns = promised.node == own && refused <= promised;
        let ballot = if owns {
            promised
        } else {
            Ballot { round: promised.max(refused).round + 1, node: own }
        };
        let mut attempt = Self {
            own,
            log: report.log,
            quorum,
            open: others.iter().copied().collect(),
            others,
            ballot,
            number: report.position.cuts + 1,
            next: report.position.next,
            reports: BTreeMap::new(),
            making: None,
            source: None,
            cut: Cut::default(),
            accepted: BTreeSet::new(),
            silent: BTreeSet::new(),
            followed: BTreeSet::new(),
            writes,
            up_to_max,
            events_max: CUT_EVENTS_MAX - room,
            is_awaited,
            newest: BTreeMap::new(),
            beaten: BTreeMap::new(),
            outcomes: Vec::new(),
            lacking: BTreeMap::new(),
            lacked: BTreeMap::new(),
            patience,
            deadline,
            phase: Phase::Beginning,
            outputs: VecDeque::new(),
        };
        if owns {
            attempt.join_others(report);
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
        self.number <= cuts && self.phase != Phase::Deciding
    }

    /// The next offset of this node's log when it began.
    pub fn next_offset(&self) -> u64 {
        self.next
    }

    /// What became of conditional writes, by their stamps: counts once the attempt has ended as
    /// [`End::Decided`]. The others were not judged.
    pub fn outcomes(&self) -> &[(Stamp, ConditionOutcome)] {
        &self.outcomes
    }

    /// The offset of the first event of a write, if the cut has them all with no other between.
    pub fn offset_of(&self, write: &ConditionalWrite) -> Option<u64> {
        let first = self.cut.events.binary_search_by_key(&write.first(), |it| it.0).ok()?;
        let places = self.cut.events.get(first..first + write.events.len())?;
        let is_whole = places.iter().zip(&write.events).all(|(it, event)| it.0 == event.stamp);
        is_whole.then_some(self.next + first as u64)
    }

    /// The events of conditional writes in the cut, and the replicas that were not reachable: they
    /// get hints.
    pub fn missed(&self) -> impl Iterator<Item = (NodeId, &Event)> {
        let is_away = |node: &NodeId| *node != self.own && !self.others.contains(node);
        let away = self.quorum.homes().iter().filter(is_away);
        away.flat_map(|node| self.cut.conditional.iter().map(move |event| (node, event)))
    }

    /// The next output.
    pub fn poll_output(&mut self) -> Option<Ask> {
        self.outputs.pop_front()
    }

    /// When to call [`Self::handle_timeout`] next.
    pub fn poll_timeout(&self) -> Instant {
        let is_patient = self.phase == Phase::Joining && self.has_quorum_of_reports();
        if is_patient { self.patience.min(self.deadline) } else { self.deadline }
    }

    /// Time has passed. Early calls change nothing.
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.deadline <= now {
            self.finish(End::Failed);
        } else if self.phase == Phase::Joining && self.patience <= now {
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
        let is_own = from == self.own;
        match (request, answer) {
            _ if self.end().is_some() => {}
            (_, Some(LogAnswer::Newer(ballot))) if self.ballot < ballot => {
                self.finish(End::Refused(ballot));
            }
            // Reports are asked for watermarks too, in the same ballot.
            (LogRequest::Prepare { decided, .. }, _)
                if decided.0 + 1 != self.number || (is_own && self.phase != Phase::Beginning) => {}
            (LogRequest::Prepare { ballot, .. }, Some(LogAnswer::Report(report)))
                if *ballot == self.ballot =>
            {
                self.handle_report(now, from, *report);
            }
            (LogRequest::Prepare { ballot, .. }, _) if *ballot == self.ballot => {
                self.handle_silence(now, from);
            }
            (LogRequest::Propose { .. } | LogRequest::Accept { .. }, answer)
                if is_own
                    && self.phase == Phase::Making
                    && Some(request) == self.making.as_ref() =>
            {
                self.handle_made(request, answer);
            }
            (LogRequest::Accept { ballot, number, .. }, Some(answer))
                if !is_own && (*ballot, *number) == (self.ballot, self.number) =>
            {
                self.handle_vote(from, answer);
            }
            (LogRequest::Accept { ballot, number, .. }, None)
                if !is_own
                    && (*ballot, *number) == (self.ballot, self.number)
                    && self.phase == Phase::Voting =>
            {
                self.note_lost(from);
            }
            (LogRequest::Events { stamps, .. }, answer) => {
                let events = match answer {
                    Some(LogAnswer::Events(events)) => events,
                    _ => Vec::new(),
                };
                self.handle_events(from, stamps, events);
            }
            (LogRequest::Newest { keys, .. }, answer) if self.phase == Phase::Judging => {
                self.handle_newest(from, keys, answer);
            }
            (LogRequest::Decide { number, .. }, answer)
                if *number == self.number && self.phase == Phase::Deciding =>
            {
                let is_there = |answer| matches!(answer, LogAnswer::At(at) if *number <= at.cuts);
                self.handle_followed(from, answer.is_some_and(is_there));
            }
            _ => {}
        }
    }

    /// `node` cannot be reached any more.
    pub fn handle_unreachable(&mut self, now: Instant, node: NodeId) {
        if self.others.contains(&node) && self.end().is_none() {
            self.handle_silence(now, node);
        }
    }

    fn handle_report(&mut self, now: Instant, from: NodeId, report: LogReport) {
        if report.promised != self.ballot {
            return;
        }
        if from == self.own {
            if report.position.cuts + 1 == self.number {
                self.join_others(report);
            } else {
                self.finish(End::Failed);
            }
            return;
        }
        self.open.remove(&from);
        let cuts = report.position.cuts;
        if self.number <= cuts {
            self.finish(End::Behind(from));
        } else if cuts + 1 == self.number {
            self.reports.insert(from, report);
            match self.phase {
                Phase::Joining => self.look(now),
                Phase::Voting => self.ask_to_accept(from),
                _ => {}
            }
        } else {
            self.look(now);
        }
    }

    fn handle_silence(&mut self, now: Instant, node: NodeId) {
        if node == self.own {
            self.finish(End::Failed);
            return;
        }
        self.open.remove(&node);
        self.look(now);
    }

    /// This node takes part in the ballot: asks the others.
    fn join_others(&mut self, report: LogReport) {
        let decided = (report.position.cuts, report.position.ballot);
        self.reports.insert(self.own, report);
        self.phase = Phase::Joining;
        let (log, ballot) = (self.log, self.ballot);
        for to in self.others.clone() {
            self.ask(to, LogRequest::Prepare { log, ballot, decided });
        }
        if self.open.is_empty() {
            self.choose();
        }
    }

    fn has_quorum_of_reports(&self) -> bool {
        let enough = |quorum: &Quorum| quorum.is_met(|node| self.reports.contains_key(&node));
        enough(&self.quorum) || mutation::is(Mutation::CutOfOneReport)
    }

    /// Makes the cut as soon as all have answered, or enough have and the rest takes long.
    fn look(&mut self, now: Instant) {
        if self.phase == Phase::Joining && (self.open.is_empty() || self.patience <= now) {
            self.choose();
        }
    }

    fn choose(&mut self) {
        if !self.has_quorum_of_reports() {
            if self.open.is_empty() {
                self.finish(End::Failed);
            }
            return;
        }
        let (log, ballot, number) = (self.log, self.ballot, self.number);
        let accepted = self.reports.iter().filter_map(|(node, report)| {
            let (ballot, cut) = report.accepted.as_ref()?;
            Some((*ballot, *node, cut))
        });
        let latest = accepted.max_by_key(|(ballot, ..)| *ballot);
        let latest = latest.filter(|_| !mutation::is(Mutation::IgnoreAccepted));
        if let Some((_, node, cut)) = latest {
            let request = LogRequest::Accept { log, ballot, number, cut: cut.clone() };
            self.source = Some(node);
            self.make(request);
        } else {
            self.judge();
        }
    }

    /// Has this node's storage make or accept the cut.
    fn make(&mut self, request: LogRequest) {
        self.phase = Phase::Making;
        self.making = Some(request.clone());
        self.ask(self.own, request);
    }

    /// Asks for what conditional writes depend on, if there are any, and makes a new cut.
    fn judge(&mut self) {
        let (up_to, _) = self.gather();
        let before = self.reports[&self.own].position.up_to;
        self.writes.retain(|it| before < it.first() && it.last() <= up_to);
        let keys: Vec<_> = self.judged_keys().cloned().collect();
        if keys.is_empty() || mutation::is(Mutation::JudgeByOwn) {
            return self.make_new();
        }
        self.phase = Phase::Judging;
        self.newest.clear();
        self.beaten.clear();
        for to in self.reports.keys().copied().collect::<Vec<_>>() {
            self.ask(to, LogRequest::Newest { log: self.log, keys: keys.clone() });
        }
    }

    /// The keys that conditional writes depend on.
    fn judged_keys(&self) -> impl Iterator<Item = &Bytes> {
        let judged = self.writes.iter().filter(|write| write.expected != Expected::Anything);
        judged.flat_map(|write| &write.events).map(|event| &event.key)
    }

    /// A replica has told its newest events of the keys.
    fn handle_newest(&mut self, from: NodeId, keys: &[Bytes], answer: Option<LogAnswer>) {
        let Some(LogAnswer::Newest(newest)) = answer else {
            return self.finish(End::Failed);
        };
        let is_asked = keys.iter().eq(self.judged_keys());
        // Its report may have been dropped since it was asked.
        if !is_asked || newest.len() != keys.len() || !self.reports.contains_key(&from) {
            return;
        }
        self.newest.insert(from, newest);
        let has_told = |node| self.newest.contains_key(&node);
        if !has_told(self.own) || !self.quorum.is_met(has_told) {
            return;
        }
        let (up_to, _) = self.gather();
        let mut places = 0..;
        for write in self.writes.iter_mut().filter(|it| it.expected != Expected::Anything) {
            for at in places.by_ref().take(write.events.len()) {
                let newest = self.newest.iter().map(|(node, newest)| (newest[at], *node)).max();
                let Some((Some(newest), holder)) = newest else { continue };
                if Some(newest) <= self.newest[&self.own][at] {
                    continue;
                }
                if newest <= up_to {
                    // The cut gets it, so this node has it before it judges.
                    let report = self.reports.get_mut(&holder).expect("others do not count");
                    if let Err(place) = report.pending.binary_search(&newest) {
                        report.pending.insert(place, newest);
                    }
                } else {
                    // Nothing can be expected that is newer than the write.
                    write.expected = Expected::Version(Stamp::MAX);
                    let beaten = self.beaten.entry(write.first()).or_default();
                    *beaten = newest.max(*beaten);
                }
            }
        }
        self.make_new();
    }

    fn make_new(&mut self) {
        let (log, ballot, number) = (self.log, self.ballot, self.number);
        let (up_to, events) = self.gather();
        // Reports that came meanwhile may have made the cut end earlier.
        self.writes.retain(|write| write.last() <= up_to);
        if events.is_empty() && self.writes.is_empty() && !self.is_awaited {
            self.finish(End::Idle);
            return;
        }
        let writes = self.writes.clone();
        self.make(LogRequest::Propose {
            log,
            ballot,
            number,
            up_to,
            events,
            writes,
            // Set when the request goes to storage (`serve.rs`).
            compared: false,
        });
    }

    /// A replica does not accept the cut, or does not add it to its log. Ends the attempt if the
    /// others are too few.
    fn note_lost(&mut self, node: NodeId) {
        self.silent.insert(node);
        let needs_quorum = self.phase == Phase::Voting || !self.cut.conditional.is_empty();
        let have = if self.phase == Phase::Voting { &self.accepted } else { &self.followed };
        let is_lost = |node| self.silent.contains(&node) && !have.contains(&node);
        if needs_quorum && !self.quorum.can_be_met(is_lost) {
            self.finish(End::Failed);
        }
    }

    /// A replica has the decided cut in its log, or does not. The client of a conditional write is
    /// told once a majority has its event, so that everybody reads it.
    fn handle_followed(&mut self, from: NodeId, is_there: bool) {
        if !is_there {
            if from == self.own {
                self.finish(End::Failed);
            } else {
                self.note_lost(from);
            }
            return;
        }
        self.followed.insert(from);
        let has = |node| self.followed.contains(&node);
        if has(self.own) && (self.cut.conditional.is_empty() || self.quorum.is_met(has)) {
            self.finish(End::Decided);
        }
    }

    /// The end and the events of the cut that the reports add up to.
    fn gather(&self) -> (Stamp, Vec<Stamp>) {
        let before = self.reports[&self.own].position.up_to;
        let is_closed = |stamp: Stamp| {
            let closed = |node| self.reports.get(&node).is_some_and(|it| stamp <= it.up_to);
            self.quorum.is_met(closed) || mutation::is(Mutation::CutOfOneReport)
        };
        let closed = self.reports.values().map(|it| it.up_to).filter(|&stamp| is_closed(stamp));
        let mut up_to =
            closed.max().map_or(before, |closed| closed.min(self.up_to_max).max(before));
        let reported = self.reports.values().flat_map(|report| &report.pending);
        let events: BTreeSet<Stamp> = reported.copied().filter(|stamp| *stamp <= up_to).collect();
        let mut events: Vec<Stamp> = events.into_iter().collect();
        if let Some(&left_out) = events.get(self.events_max) {
            up_to = predecessor(left_out).max(before);
            events.truncate(self.events_max);
        }
        (up_to, events)
    }

    /// This node's storage has made or accepted the cut, or lacks some of its events.
    fn handle_made(&mut self, request: &LogRequest, answer: Option<LogAnswer>) {
        match (request, answer) {
            (_, Some(LogAnswer::Proposed { cut, outcomes })) => {
                let stamps = self.writes.iter().map(ConditionalWrite::first);
                self.outcomes = stamps.zip(outcomes).collect();
                for (stamp, outcome) in &mut self.outcomes {
                    if let ConditionOutcome::Conflict(newest) = outcome {
                        *newest = self.beaten.get(stamp).copied().max(*newest);
                    }
                }
                self.propose(cut);
            }
            (LogRequest::Accept { cut, .. }, Some(LogAnswer::Accepted)) => {
                self.propose(cut.clone());
            }
            (_, Some(LogAnswer::Lacks(stamps))) => self.fetch(&stamps),
            _ => self.finish(End::Failed),
        }
    }

    /// Whether a replica lacks fewer events than before it was sent some.
    fn is_progress(&mut self, node: NodeId, lacks: &[Stamp]) -> bool {
        let before = self.lacked.insert(node, lacks.len());
        before.is_none_or(|before| lacks.len() < before)
    }

    /// Fetches events that this node lacks from a replica that has reported them.
    fn fetch(&mut self, stamps: &[Stamp]) {
        if !self.is_progress(self.own, stamps) {
            self.finish(End::Failed);
            return;
        }
        let own = self.own;
        let has = |node: &NodeId, stamp: &Stamp| {
            let report = self.reports.get(node);
            report.is_some_and(|it| it.pending.binary_search(stamp).is_ok())
                || self.source == Some(*node)
        };
        let Some(first) = stamps.first() else {
            self.finish(End::Failed);
            return;
        };
        let holder = self.reports.keys().copied().find(|node| *node != own && has(node, first));
        match holder {
            Some(holder) => {
                let wanted = stamps.iter().copied().filter(|stamp| has(&holder, stamp));
                let stamps = wanted.collect();
                let (log, bytes_max) = (self.log, LOG_BYTES_MAX);
                self.ask(holder, LogRequest::Events { log, stamps, bytes_max });
            }
            // The one that had it was dropped.
            None => self.begin_again(),
        }
    }

    /// Events came: for this node, from another, or for another, from this one.
    fn handle_events(&mut self, from: NodeId, stamps: &[Stamp], events: Vec<Event>) {
        if from == self.own {
            let wanting = self.lacking.iter().find(|(_, lacks)| lacks[..] == *stamps);
            let Some((&to, _)) = wanting else { return };
            self.lacking.remove(&to);
            if !events.is_empty() && self.phase == Phase::Voting {
                self.send_cut(to, events);
            }
            return;
        }
        let (Phase::Making, Some(request)) = (self.phase, self.making.clone()) else { return };
        if events.is_empty() {
            // Without one of its events, nothing of the report counts.
            self.reports.remove(&from);
            self.open.remove(&from);
            self.begin_again();
            return;
        }
        self.outputs.push_back(Ask { to: self.own, copies: events, request });
    }

    /// Makes another cut, of the reports that are left.
    fn begin_again(&mut self) {
        (self.phase, self.making, self.source) = (Phase::Joining, None, None);
        self.lacked.remove(&self.own);
        self.choose();
    }

    /// The cut is accepted here: asks those that have reported to accept it too.
    fn propose(&mut self, cut: Cut) {
        self.phase = Phase::Voting;
        self.cut = cut;
        self.accepted.insert(self.own);
        for to in self.reports.keys().copied().filter(|&node| node != self.own).collect::<Vec<_>>()
        {
            self.ask_to_accept(to);
        }
        self.count();
    }

    fn ask_to_accept(&mut self, to: NodeId) {
        self.send_cut(to, Vec::new());
    }

    fn send_cut(&mut self, to: NodeId, copies: Vec<Event>) {
        let (log, ballot, number, cut) = (self.log, self.ballot, self.number, self.cut.clone());
        let request = LogRequest::Accept { log, ballot, number, cut };
        self.outputs.push_back(Ask { to, copies, request });
    }

    fn handle_vote(&mut self, from: NodeId, answer: LogAnswer) {
        if self.phase != Phase::Voting {
            return;
        }
        match answer {
            LogAnswer::Accepted => {
                self.accepted.insert(from);
                self.count();
            }
            LogAnswer::Lacks(stamps)
                if !self.lacking.contains_key(&from) && self.is_progress(from, &stamps) =>
            {
                let (log, bytes_max) = (self.log, LOG_BYTES_MAX);
                self.lacking.insert(from, stamps.clone());
                self.ask(self.own, LogRequest::Events { log, stamps, bytes_max });
            }
            LogAnswer::At(position) if self.number <= position.cuts => {
                self.finish(End::Behind(from));
            }
            // It is behind, or cannot apply what it lacks.
            LogAnswer::At(_) | LogAnswer::Lacks(_) if !self.lacking.contains_key(&from) => {
                self.note_lost(from);
            }
            _ => {}
        }
    }

    /// Ends the vote once a majority has accepted the cut.
    fn count(&mut self) {
        if !self.quorum.is_met(|node| self.accepted.contains(&node)) {
            return;
        }
        self.phase = Phase::Deciding;
        self.silent.clear();
        let (log, number, ballot) = (self.log, self.number, self.ballot);
        for to in std::iter::once(self.own).chain(self.others.clone()) {
            let copies = self.cut.conditional.clone();
            let request = LogRequest::Decide { log, number, ballot };
            self.outputs.push_back(Ask { to, copies, request });
        }
    }

    fn ask(&mut self, to: NodeId, request: LogRequest) {
        self.outputs.push_back(Ask { to, copies: Vec::new(), request });
    }

    fn finish(&mut self, end: End) {
        self.phase = Phase::Ended(end);
    }
}

#[cfg(test)]
mod tests;
