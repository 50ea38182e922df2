//! [`Rejoin`]: regains the vote on a log for a disk that replaces a lost one.
//!
//! The lost disk may have voted on cuts that the new one knows nothing of. So this one votes only
//! on cuts that it cannot have voted on: it asks enough other home replicas how far the log goes.
//! Of those that accepted the last cut in the lost disk's log, one is among them.
//!
//! If too many disks were replaced at once, or all of them, as when a cluster moves to other
//! machines, nobody remembers the lost votes. Then the log goes on from the replica that has most
//! of it, once all of them have said so.
//!
//! Invariants:
//!
//! - Until it may vote, the others decide alone, unless they are too few for ever.
//! - Replicas that lack the vote themselves do not count.
//!
//! No IO, no clock.

use std::collections::BTreeMap;

use starling_clock::NodeId;
use starling_storage::{LogAnswer, LogEnd, LogId, LogPage, LogPosition, LogReport, LogRequest};

use crate::base::quorum::Quorum;
use crate::clock::instant::Instant;
use crate::logs::log_link::ReplicaRequest;

/// The lost disk had no more cuts in its log than one after the last that any of the asked replicas
/// has, and may have voted on the next one.
pub(super) const CUTS_UNKNOWN: u64 = 2;

/// The search for the first cut of a log on which this disk may vote.
#[derive(Debug)]
pub struct Rejoin {
    own: NodeId,
    log: LogId,
    /// How far this node has the log, and what is in no cut: according to another replica that has
    /// as much, if there is one.
    end: LogEnd,
    /// It may vote on later cuts already.
    is_admitted: bool,
    /// A majority of the home replicas.
    quorum: Quorum,
    told: BTreeMap<NodeId, Told>,
    deadline: Instant,
}

/// What another replica has said.
#[derive(Clone, Copy, Debug)]
struct Told {
    /// How many cuts it has.
    cuts: u64,
    may_vote: bool,
}

/// What follows from an answer.
#[derive(Debug)]
pub enum Next {
    /// More answers are needed.
    Wait,
    /// This node has to catch up with another first.
    Behind(NodeId),
    /// Ask this node's storage: then it is over.
    Ask(ReplicaRequest),
    /// It is over.
    End,
}

impl Rejoin {
    /// Asks the other home replicas of a log. `report` is what this node has of the log.
    pub fn new(own: NodeId, report: &LogReport, quorum: Quorum, deadline: Instant) -> Self {
        let end = LogEnd { position: report.position, pending: report.pending.clone() };
        let (log, is_admitted) = (report.log, report.votes_from > 0);
        Self { own, log, end, is_admitted, quorum, told: BTreeMap::new(), deadline }
    }

    /// How far this node has the log.
    pub fn position(&self) -> LogPosition {
        self.end.position
    }

    /// When to give up.
    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    /// What to ask another home replica.
    pub fn request(&self, to: NodeId) -> ReplicaRequest {
        let from = self.end.position.next;
        ReplicaRequest::new(to, LogRequest::Read { log: self.log, from, bytes_max: 1 })
    }

    /// A replica answered.
    pub fn handle_answer(&mut self, from: NodeId, answer: Option<LogAnswer>) -> Next {
        let Some(LogAnswer::Page(page)) = answer else {
            return if from == self.own { Next::End } else { Next::Wait };
        };
        let may_vote = page.votes_from > 0;
        let own = self.end.position;
        let cuts = match &page.end {
            Some(end) if page.events.is_empty() => end.position.cuts,
            // It has more, and tells only later how much.
            _ => own.cuts + 1,
        };
        if own.cuts < cuts {
            return Next::Behind(from);
        }
        self.told.insert(from, Told { cuts, may_vote });
        // Replicas may have decided the same cut in different ballots.
        let equal =
            page.end.filter(|end| LogPosition { ballot: own.ballot, ..end.position } == own);
        let is_equal = equal.is_some();
        if let Some(equal) = equal {
            self.end.pending = equal.pending;
        }
        let has_told = |node| node == self.own || self.told.contains_key(&node);
        let has_all = self.quorum.homes().iter().all(has_told);
        let is_voter = |node| self.told.get(&node).is_some_and(|told| told.may_vote);
        if has_all && !self.quorum.is_met(is_voter) {
            // No other cut can ever be decided, and nobody has more of the log.
            return self.vote_from(1);
        }
        let has_witness = self.quorum.crossing(|_| true).is_met(is_voter);
        if !may_vote || self.is_admitted || !is_equal || !has_witness {
            return if has_all { Next::End } else { Next::Wait };
        }
        let voters = self.told.values().filter(|told| told.may_vote);
        let last = voters.map(|told| told.cuts).max().unwrap_or(0).max(own.cuts);
        self.vote_from(last + CUTS_UNKNOWN + 1)
    }

    fn vote_from(&self, votes_from: u64) -> Next {
        Next::Ask(ReplicaRequest::new(self.own, grant_vote(self.log, self.end.clone(), votes_from)))
    }
}

/// The request that lets this disk vote from a cut on: an empty page at the end of its log.
pub(super) fn grant_vote(log: LogId, end: LogEnd, votes_from: u64) -> LogRequest {
    let page = LogPage { first: end.position.next, end: Some(end), ..LogPage::default() };
    LogRequest::CatchUp { log, page, votes_from }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::quorum::Homes;

    fn at(cuts: u64) -> LogPosition {
        LogPosition { cuts, next: 10 * cuts, ..LogPosition::default() }
    }

    fn end(cuts: u64, may_vote: bool) -> LogAnswer {
        let end = Some(LogEnd { position: at(cuts), ..LogEnd::default() });
        let votes_from = u64::from(may_vote);
        LogAnswer::Page(LogPage { first: 10 * cuts, end, votes_from, ..LogPage::default() })
    }

    /// What follows from these answers: how many cuts each other replica has, and whether it votes.
    fn next(homes: u64, answers: &[(u64, bool)]) -> Next {
        let report = LogReport { position: at(7), ..LogReport::default() };
        let quorum = Quorum::majority(Homes::new((1..homes).chain([9]).map(NodeId)));
        let mut rejoin = Rejoin::new(NodeId(9), &report, quorum, Instant(5));
        let mut next = Next::Wait;
        for (node, &(cuts, may_vote)) in (1..).zip(answers) {
            next = rejoin.handle_answer(NodeId(node), Some(end(cuts, may_vote)));
        }
        next
    }

    fn votes_from(homes: u64, answers: &[(u64, bool)]) -> Option<u64> {
        match next(homes, answers) {
            Next::Ask(ReplicaRequest { body: LogRequest::CatchUp { votes_from, .. }, .. }) => {
                Some(votes_from)
            }
            _ => None,
        }
    }

    #[test]
    fn enough_others_tell_where_the_lost_disk_may_have_voted() {
        assert_eq!(votes_from(2, &[(7, true)]), Some(1));
        assert_eq!(votes_from(3, &[(7, true)]), None);
        assert_eq!(votes_from(3, &[(6, true), (7, true)]), Some(10));
        assert_eq!(votes_from(5, &[(6, true), (7, true)]), None);
        assert_eq!(votes_from(5, &[(6, true), (6, true), (7, true)]), Some(10));
        assert!(matches!(next(3, &[(8, true)]), Next::Behind(NodeId(1))));
    }

    #[test]
    fn the_ballot_of_the_last_cut_makes_no_difference() {
        let mut position = at(7);
        position.ballot.round = 3;
        let report = LogReport { position, ..LogReport::default() };
        let quorum = Quorum::majority(Homes::new([1, 2, 9].map(NodeId)));
        let mut rejoin = Rejoin::new(NodeId(9), &report, quorum, Instant(5));
        let [_, next] = [1, 2].map(|node| rejoin.handle_answer(NodeId(node), Some(end(7, true))));
        assert!(
            matches!(
                next,
                Next::Ask(ReplicaRequest { body: LogRequest::CatchUp { votes_from: 10, .. }, .. })
            ),
            "{next:?}"
        );
    }

    #[test]
    fn if_too_few_may_vote_the_log_goes_on_from_its_longest_copy() {
        assert_eq!(votes_from(3, &[(7, false), (6, false)]), Some(1));
        assert_eq!(votes_from(3, &[(7, true), (7, false)]), Some(1));
        assert!(matches!(next(3, &[(8, false)]), Next::Behind(NodeId(1))));
        // One that is away may remember.
        assert_eq!(votes_from(3, &[(7, false)]), None);
        assert_eq!(votes_from(5, &[(7, false), (7, false), (7, true)]), None);
        // The others decide alone.
        assert_eq!(votes_from(5, &[(7, false), (7, true), (7, true), (7, true)]), Some(10));
    }
}
