//! [`Watermark`]: up to when the log of a partition is complete while nothing is written to it.
//!
//! A replica reports the stamp that it has closed, and which events at or below it are in no cut.
//! If that of every home replica is above some stamp, and none has more cuts than this node, then
//! all events on time up to that stamp are in the log here. That stays true, so reports of
//! different times count together. Nothing is written, and no cut is made.
//!
//! A majority would do for plain writes, but an ordered write waits at one replica alone. While
//! a replica does not report, empty cuts move the watermark: an ordered write that they pass
//! gets a new stamp. Asking for a cut also finishes one that its proposer has abandoned.
//!
//! A replica that was away has missed those empty cuts. It learns of them from the reports, and
//! catches up.

use std::collections::BTreeMap;

use starling_clock::{NodeId, Stamp};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{Ballot, LogPosition, LogReport};

use crate::base::quorum::Quorum;
use crate::local::replica::predecessor;

/// How far the watermark may be behind that of a majority before a cut is made, in milliseconds.
const BEHIND_MS_MAX: u64 = 200;

/// What a replica has reported.
#[derive(Clone, Copy, Debug, Default)]
struct Reported {
    cuts: u64,
    closed: Stamp,
    /// Up to when all its events are in those cuts.
    complete_to: Stamp,
}

/// The replicas' reports about an idle log, from which its watermark follows.
#[derive(Debug)]
pub struct Watermark {
    quorum: Quorum,
    /// Joining the ballot that a replica takes part in already asks for its report, and no more.
    ballot: Ballot,
    reports: BTreeMap<NodeId, Reported>,
    /// How far this node has followed the log, if it has reported that.
    here: Option<LogPosition>,
    /// The cuts here, if another replica had more in the last round.
    behind_at: Option<u64>,
}

impl Watermark {
    /// For a log with these home replicas.
    pub fn new(quorum: Quorum) -> Self {
        Self {
            quorum,
            ballot: Ballot::default(),
            reports: BTreeMap::new(),
            here: None,
            behind_at: None,
        }
    }

    /// The ballot to join.
    pub fn ballot(&self) -> Ballot {
        self.ballot
    }

    /// The home replicas.
    pub fn homes(&self) -> impl Iterator<Item = NodeId> {
        self.quorum.homes().iter()
    }

    /// A replica takes part in another ballot.
    pub fn handle_newer(&mut self, ballot: Ballot) {
        self.ballot = self.ballot.max(ballot);
    }

    /// A replica reported; `is_own`: this node.
    pub fn handle_report(&mut self, from: NodeId, is_own: bool, report: &LogReport) {
        if is_own {
            self.here = Some(report.position);
        }
        let conditional = report.accepted.iter().flat_map(|(_, cut)| &cut.conditional);
        let open = conditional.map(|event| event.stamp).chain(report.pending.first().copied());
        let up_to = open.map(predecessor).fold(report.up_to, Stamp::min);
        let known = self.reports.entry(from).or_default();
        let (cuts, closed) = (report.position.cuts, report.up_to.max(known.closed));
        *known = Reported { cuts, closed, complete_to: up_to.max(known.complete_to) };
    }

    /// The end of the log here, if it is known to be complete up to later than its last cut.
    pub fn position(&self) -> Option<LogPosition> {
        let position = self.here?;
        let up_to = self.homes().map(|node| self.reported(node).complete_to).min()?;
        (position.up_to < up_to).then_some(LogPosition { up_to, ..position })
    }

    /// The end of the log here, if the watermark is far behind what a majority has closed, so that
    /// it takes a cut.
    pub fn held_back(&self) -> Option<LogPosition> {
        let position = self.position().or(self.here)?;
        let due = position.up_to.time.plus_ms(BEHIND_MS_MAX);
        self.quorum.is_met(|node| due < self.reported(node).closed.time).then_some(position)
    }

    /// A round of reports has ended. If the log here has been stuck behind a replica that
    /// `is_reachable` for two of them, returns that replica and the next offset here.
    pub fn end_round(&mut self, is_reachable: impl Fn(NodeId) -> bool) -> Option<(NodeId, u64)> {
        let here = self.here.filter(|_| !mutation::is(Mutation::MissEmptyCuts))?;
        let ahead = self.reports.iter().filter(|(_, report)| here.cuts < report.cuts);
        let ahead = ahead.map(|(node, _)| *node).find(|node| is_reachable(*node));
        let before = std::mem::replace(&mut self.behind_at, ahead.map(|_| here.cuts));
        ahead.filter(|_| before == Some(here.cuts)).map(|node| (node, here.next))
    }

    /// The report of a replica, unless the log here lacks some of its cuts.
    fn reported(&self, node: NodeId) -> Reported {
        let is_here = |cuts| self.here.is_some_and(|here| cuts <= here.cuts);
        self.reports.get(&node).copied().filter(|it| is_here(it.cuts)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use starling_storage::{Action, Cut};

    use super::*;
    use crate::base::quorum::Homes;
    use crate::local::replica::testing::{event, stamp};

    fn report(cuts: u64, up_to: u64, pending: &[u64]) -> LogReport {
        LogReport {
            position: LogPosition { cuts, ..LogPosition::default() },
            pending: pending.iter().map(|ms| stamp(*ms)).collect(),
            up_to: stamp(up_to),
            ..LogReport::default()
        }
    }

    #[test]
    fn it_is_what_all_have_closed_without_pending_events() {
        let homes = Homes::new([1, 2, 3].map(NodeId));
        let mut watermark = Watermark::new(Quorum::majority(homes));
        let mut told = |node, report| {
            watermark.handle_report(NodeId(node), node == 1, &report);
            watermark.position().map(|position| position.up_to)
        };
        assert_eq!(told(1, report(4, 30, &[])), None);
        assert_eq!(told(3, report(3, 40, &[20, 25])), None, "node 2 may have an ordered write");
        assert_eq!(told(2, report(5, 40, &[])), None, "there is a cut that this node lacks");
        assert_eq!(told(1, report(5, 50, &[])), Some(predecessor(stamp(20))));
        assert_eq!(told(3, report(4, 45, &[])), Some(stamp(40)));
    }

    #[test]
    fn a_silent_replica_calls_for_a_cut() {
        let mut watermark = Watermark::new(Quorum::majority(Homes::new([1, 2, 3].map(NodeId))));
        let held_back = [1, 2, 3].map(|node| {
            watermark.handle_report(NodeId(node), node == 1, &report(4, 1000, &[]));
            watermark.held_back().is_some()
        });
        assert_eq!(held_back, [false, true, false]);
    }

    #[test]
    fn an_abandoned_cut_calls_for_another_attempt() {
        let mut watermark = Watermark::new(Quorum::majority(Homes::new([1, 2, 3].map(NodeId))));
        let conditional = vec![event(b"k", 100, Action::Put, b"")];
        let accepted = Some((Ballot::default(), Cut { conditional, ..Cut::default() }));
        for node in [1, 2, 3] {
            let report = LogReport { accepted: accepted.clone(), ..report(4, 1000, &[]) };
            watermark.handle_report(NodeId(node), node == 1, &report);
        }
        assert_eq!(watermark.held_back().map(|it| it.up_to), Some(predecessor(stamp(100))));
    }

    #[test]
    fn the_ballot_is_the_one_that_replicas_take_part_in() {
        let mut watermark = Watermark::new(Quorum::majority(Homes::new([NodeId(1)])));
        let ballot = Ballot { round: 3, node: NodeId(2) };
        watermark.handle_newer(ballot);
        watermark.handle_newer(Ballot { round: 2, node: NodeId(3) });
        assert_eq!(watermark.ballot(), ballot);
    }
}
