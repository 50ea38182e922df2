//! The first phase of an attempt: collects reports, and has this node's storage make a cut of them.

use std::collections::BTreeSet;

use starling_clock::{NodeId, Stamp};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{
    Ballot, ConditionOutcome, Cut, Event, LogAnswer, LogPosition, LogReport, LogRequest,
};

use super::{Attempt, End, Phase, Progress};
use crate::base::limits::LOG_BYTES_MAX;
use crate::clock::instant::Instant;
use crate::local::replica::predecessor;
use crate::logs::log_link::ReplicaRequest;

impl Attempt {
    pub(super) fn handle_report(&mut self, now: Instant, from: NodeId, report: LogReport) {
        if report.promised != self.ballot {
            return;
        }
        let cuts = report.position.cuts;
        if from == self.own {
            if cuts + 1 == self.number {
                self.prepare_others(report);
            } else {
                self.finish(End::Failed);
            }
            return;
        }
        self.progress(from).is_awaited = false;
        if self.number <= cuts {
            return self.finish(End::Behind(from));
        }
        if self.phase == Phase::Preparing && self.next < report.position.next {
            self.progress(from).copied_to = Some(report.position.next);
        }
        if cuts + 1 < self.number {
            self.note_lagging(now, from);
            return self.handle_witness(now, from, report.pending);
        }
        self.progress(from).report = Some(report);
        if self.phase == Phase::Voting {
            self.send_cut(from, Vec::new());
        }
        self.look(now);
    }

    /// A replica that is behind or has no vote names its pending events. It may be the last holder of
    /// an acknowledged one, if the power of another replica failed before that was synced.
    pub(super) fn handle_witness(&mut self, now: Instant, from: NodeId, mut pending: Vec<Stamp>) {
        if self.phase == Phase::Preparing {
            // Earlier ones may be in cuts that it lacks.
            let before = self.before();
            pending.retain(|stamp| before < *stamp);
            self.progress(from).witnessed = pending;
        }
        self.handle_silence(now, from);
    }

    pub(super) fn handle_silence(&mut self, now: Instant, node: NodeId) {
        if node == self.own {
            return self.finish(End::Failed);
        }
        self.progress(node).is_awaited = false;
        self.look(now);
    }

    /// This node takes part in the ballot: asks the others.
    pub(super) fn prepare_others(&mut self, report: LogReport) {
        self.progress(self.own).report = Some(report);
        self.phase = Phase::Preparing;
        for to in self.nodes(|it| it.is_asked) {
            self.ask_report(to);
        }
        if self.have_all_answered() {
            self.choose();
        }
    }

    /// Asks another replica to join the ballot. The request tells it where this node's log ends.
    pub(super) fn ask_report(&mut self, to: NodeId) {
        let LogPosition { cuts, ballot: decided_in, .. } = self.position();
        let (log, ballot) = (self.log, self.ballot);
        self.ask(to, LogRequest::Prepare { log, ballot, decided: (cuts, decided_in) });
    }

    pub(super) fn has_quorum_of_reports(&self) -> bool {
        self.quorum.is_met(|node| self.is(node, |it| it.report.is_some() || it.copied_to.is_some()))
            || mutation::is(Mutation::CutOfOneReport)
    }

    fn have_all_answered(&self) -> bool {
        !self.replicas.values().any(|it| it.is_awaited)
    }

    /// Makes the cut as soon as all have answered, or enough have and the rest takes long.
    fn look(&mut self, now: Instant) {
        if self.phase == Phase::Preparing && (self.have_all_answered() || self.grace <= now) {
            self.choose();
        }
    }

    /// Takes up the cut that was accepted last, or else makes a new one.
    pub(super) fn choose(&mut self) {
        if !self.has_quorum_of_reports() {
            if self.have_all_answered() {
                self.finish(End::Failed);
            }
            return;
        }
        if self.inputs.stands_back {
            self.stand_back();
        }
        let (log, ballot, number) = (self.log, self.ballot, self.number);
        let accepted = self.reports().filter_map(|(node, report)| {
            let (ballot, cut) = report.accepted.as_ref()?;
            Some((*ballot, node, cut))
        });
        let latest = accepted.max_by_key(|(ballot, ..)| *ballot);
        let latest = latest.filter(|_| !mutation::is(Mutation::IgnoreAccepted));
        let end = self.next + latest.map_or(0, |(.., cut)| offsets(cut));
        if let Some(&beyond) = self.nodes(|it| Some(end) < it.copied_to).first() {
            // What it has copied is no part of that cut.
            self.progress(beyond).copied_to = None;
            self.choose();
        } else if let Some((accepted_in, node, cut)) = latest {
            let request = LogRequest::Accept { log, ballot, number, cut: cut.clone() };
            self.make(request, Some((node, accepted_in)));
        } else {
            self.ask_newest();
        }
    }

    /// Leaves this node's events and its vote out of the cut, if the other reports are a majority. So a
    /// cut passes an event that nobody can deliver any more.
    fn stand_back(&mut self) {
        let (own, ballot) = (self.own, self.ballot);
        if self.quorum.is_met(|node| node != own && self.is(node, |it| it.report.is_some()))
            && let Some(report) = &mut self.progress(own).report
            && report.accepted.as_ref().is_none_or(|(accepted, _)| *accepted < ballot)
        {
            (report.accepted, report.pending) = (None, Vec::new());
            report.up_to = report.position.up_to;
            self.inputs.is_awaited = true;
        }
    }

    pub(super) fn make_new(&mut self) {
        let (log, ballot, number) = (self.log, self.ballot, self.number);
        let (up_to, events) = self.gather();
        // Reports that came meanwhile may have made the cut end earlier.
        self.inputs.writes.retain(|it| it.write.last() <= up_to);
        if events.is_empty() && self.inputs.writes.is_empty() && !self.inputs.is_awaited {
            return self.finish(End::Idle);
        }
        let (writes, compared) = (self.inputs.writes.clone(), self.inputs.is_compared);
        self.make(
            LogRequest::Propose { log, ballot, number, up_to, events, writes, compared },
            None,
        );
    }

    /// Has this node's storage make or accept the cut.
    fn make(&mut self, request: LogRequest, source: Option<(NodeId, Ballot)>) {
        self.phase = Phase::Making { request: Box::new(request.clone()), source };
        self.ask(self.own, request);
    }

    /// Where the last cut in this node's log ends.
    pub(super) fn before(&self) -> Stamp {
        self.position().up_to
    }

    /// The end of this node's log, as it has reported it.
    fn position(&self) -> LogPosition {
        self.replicas[&self.own].report.as_ref().expect("it reports first").position
    }

    /// The end and the events of the cut that the reports add up to.
    pub(super) fn gather(&self) -> (Stamp, Vec<Stamp>) {
        let before = self.before();
        let is_closed = |stamp: &Stamp| {
            let closed =
                |node| self.is(node, |it| it.report.as_ref().is_some_and(|it| *stamp <= it.up_to));
            self.quorum.is_met(closed) || mutation::is(Mutation::CutOfOneReport)
        };
        let closed = self.reports().map(|(_, report)| report.up_to).filter(is_closed).max();
        let mut up_to = closed.map_or(before, |it| it.min(self.inputs.up_to_max).max(before));
        let reported = self.replicas.values().flat_map(Progress::pending);
        let events: BTreeSet<Stamp> = reported.copied().filter(|stamp| *stamp <= up_to).collect();
        let mut events: Vec<Stamp> = events.into_iter().collect();
        if let Some(&left_out) = events.get(self.inputs.events_max) {
            up_to = predecessor(left_out).max(before);
            events.truncate(self.inputs.events_max);
        }
        (up_to, events)
    }

    /// This node's storage has made or accepted a cut, or lacks some of its events.
    pub(super) fn handle_made(&mut self, asked: &LogRequest, answer: Option<LogAnswer>) {
        let Phase::Making { request, source } = &self.phase else { return };
        if **request != *asked {
            return;
        }
        let (source, accepted_in) = source.unzip();
        match (asked, answer) {
            (_, Some(LogAnswer::Proposed { cut, outcomes })) => {
                let stamps = self.inputs.writes.iter().map(|it| it.write.first());
                self.outcomes = stamps.zip(outcomes).collect();
                for (stamp, outcome) in &mut self.outcomes {
                    if let ConditionOutcome::Conflict(newest) = outcome {
                        *newest = self.inputs.beaten.get(stamp).copied().max(*newest);
                    }
                }
                self.propose(cut);
            }
            (LogRequest::Accept { cut, .. }, Some(LogAnswer::Accepted)) => {
                let id = accepted_in.map(|ballot| (self.number, ballot));
                if let Some(own_cut) = self.inputs.undecided.take_if(|it| Some(it.id) == id) {
                    self.outcomes = own_cut.outcomes;
                }
                self.propose(cut.clone());
            }
            (_, Some(LogAnswer::Lacks(stamps))) => self.fetch(&stamps, source),
            (_, Some(LogAnswer::Logged(_))) => self.fetch(&[], source),
            _ => self.finish(End::Failed),
        }
    }

    /// Whether a replica lacks fewer events than before it was sent some.
    pub(super) fn is_progress(&mut self, node: NodeId, lacks: &[Stamp]) -> bool {
        let before = self.progress(node).lacked.replace(lacks.len());
        before.is_none_or(|before| lacks.len() < before)
    }

    /// Fetches events that this node lacks from a replica that has reported them, or from the
    /// `source` of the cut.
    fn fetch(&mut self, stamps: &[Stamp], source: Option<NodeId>) {
        if !self.is_progress(self.own, stamps) || stamps.is_empty() {
            // Nobody can accept a cut with an event that is in the log already. A majority of the others may
            // make another one.
            return match source.filter(|node| *node != self.own) {
                Some(source) => self.handle_fetched(source, Vec::new()),
                None => self.finish(End::Failed),
            };
        }
        let has = |node: NodeId, stamp: &Stamp| {
            self.is(node, |it| it.pending().binary_search(stamp).is_ok()) || source == Some(node)
        };
        let witnesses = self.nodes(|it| !it.witnessed.is_empty());
        let candidates = self.nodes(|it| it.report.is_some()).into_iter().chain(witnesses);
        let holder =
            candidates.filter(|&node| node != self.own).find(|&node| has(node, &stamps[0]));
        // Without one, the report that had it was dropped.
        let Some(holder) = holder else { return self.begin_again() };
        let stamps = stamps.iter().copied().filter(|stamp| has(holder, stamp)).collect();
        self.ask(holder, LogRequest::Events { log: self.log, stamps, bytes_max: LOG_BYTES_MAX });
    }

    /// Another replica has sent events that this node lacks.
    pub(super) fn handle_fetched(&mut self, from: NodeId, events: Vec<Event>) {
        let Phase::Making { request, .. } = &self.phase else { return };
        if events.is_empty() {
            // Without one of its events, nothing of the report counts.
            let progress = self.progress(from);
            (progress.report, progress.copied_to, progress.is_awaited) = (None, None, false);
            progress.witnessed.clear();
            return self.begin_again();
        }
        let request = LogRequest::clone(request);
        self.outputs.push_back(ReplicaRequest::with(self.own, events, request));
    }

    /// Makes another cut, of the reports that are left.
    fn begin_again(&mut self) {
        self.phase = Phase::Preparing;
        self.progress(self.own).lacked = None;
        self.choose();
    }
}

/// How many offsets a cut takes up in its log.
fn offsets(cut: &Cut) -> u64 {
    let further: u64 = cut.conditional.iter().map(|it| u64::from(it.span()) - 1).sum();
    cut.events.len() as u64 + further
}
