//! The second phase of an attempt: a majority accepts the cut, and then all add it to their logs.
//!
//! A vote that completes the majority is a *deciding vote*. The replica that casts it knows that the
//! cut is decided, so it stores the vote and the cut's events with one sync. Peers are asked for such
//! votes only on cuts with ordered writes. Every other replica is told of the decision afterwards.

use starling_clock::{NodeId, Stamp};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{Cut, Event, LogAnswer, LogPosition, LogRequest};

use super::{Attempt, End, Phase, Progress};
use crate::base::limits::LOG_BYTES_MAX;
use crate::logs::log_link::ReplicaRequest;

impl Attempt {
    /// The cut is accepted here: asks those that have reported to accept it too.
    pub(super) fn propose(&mut self, cut: Cut) {
        self.phase = Phase::Voting;
        self.cut = cut;
        self.progress(self.own).has_accepted = true;
        for progress in self.replicas.values_mut() {
            progress.has_accepted |= progress.copied_to.is_some();
        }
        for to in self.nodes(|it| it.report.is_some() && !it.has_accepted) {
            self.send_cut(to, Vec::new());
        }
        self.count();
    }

    pub(super) fn send_cut(&mut self, to: NodeId, copies: Vec<Event>) {
        let (log, ballot, number, cut) = (self.log, self.ballot, self.number, self.cut.clone());
        // The receiver sets this field: only it knows whether its disk replaces a lost one.
        let has_predecessor = false;
        let request = if self.should_decide_with_vote(to) {
            self.progress(to).is_deciding = true;
            LogRequest::AcceptAndDecide { log, ballot, number, cut, has_predecessor }
        } else if let Some(offer) = &self.offer {
            let newest = offer.newest.clone();
            LogRequest::Offer { log, ballot, number, cut, newest, has_predecessor }
        } else {
            LogRequest::Accept { log, ballot, number, cut }
        };
        self.outputs.push_back(ReplicaRequest::with(to, copies, request));
    }

    /// Whether a replica is asked to add the cut to its log together with its vote.
    fn should_decide_with_vote(&self, voter: NodeId) -> bool {
        let completes_majority =
            self.quorum.is_met(|node| node == voter || self.is(node, |it| it.has_accepted));
        if voter == self.own {
            return completes_majority;
        }
        // Until this node has voted, the other replicas must be able to decline an offer.
        let is_decisive = completes_majority && self.is(self.own, |it| it.has_accepted);
        // A deciding vote holds up the replica's writer until it is synced. That is worthwhile only
        // if clients wait for the cut.
        let has_ordered_writes = !self.outcomes.is_empty() || !self.cut.conditional.is_empty();
        (is_decisive || mutation::is(Mutation::DecideAlone))
            && has_ordered_writes
            && self.has_deciding_votes
    }

    /// A replica has answered the request for its vote.
    pub(super) fn handle_vote(&mut self, from: NodeId, answer: Option<LogAnswer>) {
        let was_deciding = std::mem::take(&mut self.progress(from).is_deciding);
        match (&self.phase, answer) {
            (Phase::Voting, Some(LogAnswer::Decided(position))) => {
                self.note_logged(from, position);
                self.progress(from).has_accepted = true;
                self.count();
            }
            (Phase::Voting, answer) => self.handle_ordinary_vote(from, answer),
            (Phase::Deciding, Some(LogAnswer::Decided(position))) => {
                self.note_logged(from, position);
                self.end_if_logged();
            }
            // The others have decided the cut without this vote.
            (Phase::Deciding, _) if was_deciding => self.send_decision(from),
            _ => {}
        }
    }

    fn handle_ordinary_vote(&mut self, from: NodeId, answer: Option<LogAnswer>) {
        let is_being_sent = self.progress(from).lacking.is_some();
        match answer {
            Some(LogAnswer::Accepted) => {
                self.progress(from).has_accepted = true;
                self.join_offer();
                self.count();
            }
            _ if from == self.own => self.finish(End::Failed),
            Some(LogAnswer::Lacks(stamps)) if !is_being_sent && self.is_progress(from, &stamps) => {
                let (log, bytes_max) = (self.log, LOG_BYTES_MAX);
                self.progress(from).lacking = Some(stamps.clone());
                self.ask(self.own, LogRequest::Events { log, stamps, bytes_max });
            }
            Some(LogAnswer::Logged(stamps)) => {
                (self.is_undeliverable, self.repeated) = (true, stamps);
                self.note_lost(from);
            }
            Some(LogAnswer::At(position)) if self.number <= position.cuts => {
                self.finish(End::Behind(from));
            }
            // It is behind, or cannot apply what it lacks.
            Some(LogAnswer::At(_) | LogAnswer::Lacks(_)) if !is_being_sent => self.note_lost(from),
            None => self.note_lost(from),
            Some(_) => {}
        }
    }

    /// This node's storage has read the events that a replica lacks: sends the cut again, with them.
    pub(super) fn forward(&mut self, stamps: &[Stamp], events: Vec<Event>) {
        let Some(&to) = self.nodes(|it| it.lacking.as_deref() == Some(stamps)).first() else {
            return;
        };
        self.progress(to).lacking = None;
        if self.phase != Phase::Voting {
            return;
        }
        if events.is_empty() {
            self.is_undeliverable = true;
            self.note_lost(to);
        } else {
            self.send_cut(to, events);
        }
    }

    /// Ends the vote once a majority has accepted the cut.
    pub(super) fn count(&mut self) {
        if !self.quorum.is_met(|node| self.is(node, |it| it.has_accepted)) {
            return;
        }
        self.phase = Phase::Deciding;
        self.has_majority = true;
        for progress in self.replicas.values_mut() {
            progress.has_failed = false;
        }
        for to in self.nodes(|it| !it.has_logged && !it.is_deciding) {
            if to == self.own || self.is(to, |it| it.is_asked) {
                self.send_decision(to);
            }
        }
        self.end_if_logged();
    }

    /// Tells a replica that the cut is decided. A replica that has not accepted the cut may lack
    /// earlier ones too, and gets them all by catching up.
    fn send_decision(&mut self, to: NodeId) {
        let (log, number, ballot) = (self.log, self.number, self.ballot);
        // This node applies the events with a separate write, so that it notices a full disk.
        let has_copies = to != self.own && (self.has_deciding_votes || !self.gets_hints());
        let copies = self.cut.conditional.clone();
        let body = LogRequest::Decide { log, number, ballot };
        self.outputs.push_back(ReplicaRequest { to, copies, has_copies, body });
    }

    /// Whether a replica that misses the cut gets its events as hints. Batches and expiries get none.
    fn gets_hints(&self) -> bool {
        self.cut.conditional.iter().all(|event| event.role().gets_hints())
    }

    /// A replica has answered [`LogRequest::Decide`].
    pub(super) fn handle_decision(&mut self, from: NodeId, answer: Option<&LogAnswer>) {
        match answer {
            Some(&LogAnswer::At(position)) if self.number <= position.cuts => {
                self.note_logged(from, position);
                self.end_if_logged();
            }
            _ if from == self.own => self.finish(End::Failed),
            _ => self.note_lost(from),
        }
    }

    /// A replica has the cut in its log, which ends at `position`.
    fn note_logged(&mut self, node: NodeId, position: LogPosition) {
        self.progress(node).has_logged = true;
        if node == self.own {
            self.logged = Some(position);
        }
    }

    /// Whether the clients of the cut's ordered writes may be answered. A majority must have their
    /// events first, so that every quorum read sees them. That majority need not include this node.
    pub fn may_answer(&self) -> bool {
        self.end() == Some(End::Decided) || self.is_logged_by_majority()
    }

    fn is_logged_by_majority(&self) -> bool {
        self.quorum.is_met(|node| self.is(node, |it| it.has_logged))
    }

    /// Ends the attempt once this node has the cut in its log, and a majority has the cut's events.
    fn end_if_logged(&mut self) {
        let has_enough_copies = self.cut.conditional.is_empty() || self.is_logged_by_majority();
        if has_enough_copies && self.is(self.own, |it| it.has_logged) {
            self.finish(End::Decided);
        }
    }

    /// A replica does not accept the cut, or does not add it to its log. Ends the attempt if the
    /// others are too few.
    pub(super) fn note_lost(&mut self, node: NodeId) {
        self.progress(node).has_failed = true;
        let is_voting = self.phase == Phase::Voting;
        let needs_quorum = is_voting || !self.cut.conditional.is_empty();
        let counts = |it: &Progress| if is_voting { it.has_accepted } else { it.has_logged };
        let is_lost = |node| self.is(node, |it| it.has_failed && !counts(it));
        if needs_quorum && !self.quorum.can_be_met(is_lost) {
            self.finish(End::Failed);
        }
    }
}
