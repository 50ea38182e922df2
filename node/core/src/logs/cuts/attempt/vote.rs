//! The second phase of an attempt: a majority accepts the cut, and then all add it to their logs.

use starling_clock::{NodeId, Stamp};
use starling_storage::{Cut, Event, LogAnswer, LogRequest};

use super::{Attempt, End, Phase};
use crate::base::limits::LOG_BYTES_MAX;
use crate::logs::log_link::{ReplicaRequest, is_kept_by_voters};

impl Attempt {
    /// The cut is accepted here: asks those that have reported to accept it too.
    pub(super) fn propose(&mut self, cut: Cut) {
        self.phase = Phase::Voting;
        self.cut = cut;
        self.progress(self.own).has_cut = true;
        for progress in self.replicas.values_mut() {
            progress.has_cut |= progress.copied_to.is_some();
        }
        for to in self.nodes(|it| it.report.is_some() && !it.has_cut) {
            self.send_cut(to, Vec::new());
        }
        self.count();
    }

    pub(super) fn send_cut(&mut self, to: NodeId, copies: Vec<Event>) {
        let (log, ballot, number, cut) = (self.log, self.ballot, self.number, self.cut.clone());
        let request = match &self.offer {
            Some(offer) if to != self.own => {
                let newest = offer.newest.clone();
                LogRequest::Offer { log, ballot, number, cut, newest, has_predecessor: false }
            }
            _ => LogRequest::Accept { log, ballot, number, cut },
        };
        self.outputs.push_back(ReplicaRequest::with(to, copies, request));
    }

    pub(super) fn handle_vote(&mut self, from: NodeId, answer: Option<LogAnswer>) {
        let is_being_sent = self.progress(from).lacking.is_some();
        match answer {
            Some(LogAnswer::Accepted) => {
                self.progress(from).has_cut = true;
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

    fn has_majority(&self) -> bool {
        self.quorum.is_met(|node| self.is(node, |it| it.has_cut))
    }

    /// Ends the vote once a majority has accepted the cut.
    fn count(&mut self) {
        if !self.has_majority() {
            return;
        }
        self.phase = Phase::Deciding;
        let (log, number, ballot) = (self.log, self.number, self.ballot);
        let is_told = self.decides_with_vote();
        for (&to, progress) in &mut self.replicas {
            // A replica that has not accepted the cut may lack earlier ones, and gets it by catching up.
            let has_copies = to != self.own && is_kept_by_voters(&self.cut);
            (progress.has_cut, progress.has_failed) = (false, false);
            if progress.is_asked || (to == self.own && !is_told) {
                let copies = self.cut.conditional.clone();
                let request = LogRequest::Decide { log, number, ballot };
                self.outputs.push_back(ReplicaRequest { to, copies, has_copies, body: request });
            }
        }
    }

    /// A replica has the decided cut in its log, or does not. The client of an ordered write is
    /// told once a majority has its event, so that everybody reads it.
    pub(super) fn handle_logged(&mut self, from: NodeId, is_there: bool) {
        if !is_there {
            return if from == self.own { self.finish(End::Failed) } else { self.note_lost(from) };
        }
        self.progress(from).has_cut = true;
        let is_here = self.is(self.own, |it| it.has_cut);
        if is_here && (self.cut.conditional.is_empty() || self.has_majority()) {
            self.finish(End::Decided);
        }
    }

    /// A replica does not accept the cut, or does not add it to its log. Ends the attempt if the
    /// others are too few.
    pub(super) fn note_lost(&mut self, node: NodeId) {
        self.progress(node).has_failed = true;
        let needs_quorum = self.phase == Phase::Voting || !self.cut.conditional.is_empty();
        let is_lost = |node| self.is(node, |it| it.has_failed && !it.has_cut);
        if needs_quorum && !self.quorum.can_be_met(is_lost) {
            self.finish(End::Failed);
        }
    }
}
