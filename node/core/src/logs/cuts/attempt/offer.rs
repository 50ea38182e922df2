//! An *offer* is an attempt without the first phase of Paxos: this node drafts a cut from its own
//! events, and asks the other replicas to accept it.
//!
//! Skipping the first phase is safe because the majority that accepted the previous cut thereby
//! promised the ballot for this one, and had accepted nothing for this one. Instead of sending a
//! report, each replica checks before it accepts that it has nothing to add to the cut.
//!
//! The replicas of a log that takes only ordered writes never have anything to add. In such a log this
//! node *votes first*, so that the vote of any other replica decides the cut.
//!
//! Invariants:
//!
//! - This node and any one other replica form a majority. So a cut that any replica has accepted is
//!   complete, and the next proposer can adopt it like any other cut.
//! - If the log takes plain writes, this node accepts the cut only after another replica has.
//! - The caller makes no other cut with this number in this ballot: see `leads.rs`.

use std::collections::VecDeque;

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{Cut, Draft, LogAnswer, LogId, LogPosition, LogRequest, StampedWrite};

use super::{Attempt, CutInputs, End, Phase, Progress};
use crate::base::quorum::Quorum;
use crate::clock::instant::Instant;

/// The parameters of an offer. Most are those of an [`AttemptPlan`](super::AttemptPlan).
#[derive(Clone, Debug)]
pub struct OfferPlan {
    /// This node.
    pub own: NodeId,
    /// The log.
    pub log: LogId,
    /// The end of the log. Its last cut is one that this node proposed and saw decided.
    pub position: LogPosition,
    /// A majority of the home replicas.
    pub quorum: Quorum,
    /// The reachable home replicas, not including this node.
    pub others: Vec<NodeId>,
    /// When the offer gives up.
    pub deadline: Instant,
    /// Ordered writes to be evaluated, in stamp order.
    pub writes: Vec<StampedWrite>,
    /// The latest stamp at which the cut may end.
    pub up_to_max: Stamp,
    /// This node has compared its data with a majority since it last found a gap in a log.
    pub is_compared: bool,
    /// Every event of the log has come through a cut.
    pub is_ordered_only: bool,
    /// See [`AttemptPlan::has_deciding_votes`](super::AttemptPlan::has_deciding_votes).
    pub has_deciding_votes: bool,
}

/// The state that an offer needs beyond that of an ordinary attempt.
#[derive(Debug, Default)]
pub(super) struct Offer {
    /// Where the log ends before the cut.
    after: LogPosition,
    /// See [`Draft::newest`].
    pub(super) newest: Vec<(Bytes, Option<Stamp>)>,
    /// This node's storage was asked to accept the cut.
    is_joined: bool,
}

impl OfferPlan {
    /// Whether `own` may offer cuts to these replicas: it must form a majority with each one of
    /// them.
    pub fn suits(own: NodeId, quorum: &Quorum) -> bool {
        let mut others = quorum.homes().iter().filter(|&node| node != own);
        others.all(|other| quorum.is_met(|node| node == own || node == other))
    }

    /// Whether this node accepts the cut before any other replica has checked it. It must then have
    /// every event that the writes depend on, which is not certain after a gap in a log.
    fn votes_first(&self) -> bool {
        (self.is_ordered_only || mutation::is(Mutation::VoteFirstAnywhere))
            && self.is_compared
            && self.has_deciding_votes
            && !self.writes.is_empty()
    }
}

impl Attempt {
    /// Starts an offer.
    ///
    /// # Panics
    /// If [`OfferPlan::suits`] does not hold for the plan.
    pub fn offer(plan: OfferPlan) -> Self {
        let votes_first = plan.votes_first();
        let OfferPlan { own, log, position, quorum, others, deadline, .. } = plan;
        let OfferPlan { writes, up_to_max, is_compared: compared, .. } = plan;
        assert!(OfferPlan::suits(own, &quorum));
        let progress = |node| {
            let is_asked = others.contains(&node);
            (
                node,
                Progress { is_asked, has_failed: !is_asked && node != own, ..Progress::default() },
            )
        };
        let ballot = position.ballot;
        let number = position.cuts + 1;
        let mut attempt = Self {
            own,
            log,
            replicas: quorum.homes().iter().map(progress).collect(),
            quorum,
            ballot,
            number,
            next: position.next,
            inputs: CutInputs { writes: writes.clone(), ..CutInputs::default() },
            cut: Cut::default(),
            outcomes: Vec::new(),
            offer: Some(Offer { after: position, is_joined: votes_first, ..Offer::default() }),
            has_deciding_votes: plan.has_deciding_votes,
            has_majority: false,
            is_undeliverable: false,
            repeated: Vec::new(),
            logged: None,
            grace: deadline,
            deadline,
            phase: Phase::Drafting,
            outputs: VecDeque::new(),
        };
        let request = if votes_first {
            LogRequest::DraftAndAccept { log, ballot, number, up_to_max, writes }
        } else {
            LogRequest::Draft { log, ballot, number, up_to_max, writes, compared }
        };
        attempt.ask(own, request);
        attempt
    }

    /// Whether the attempt began with [`Self::offer`].
    pub fn is_offer(&self) -> bool {
        self.offer.is_some()
    }

    pub(super) fn handle_draft(&mut self, answer: Option<LogAnswer>) {
        let Draft { cut, outcomes, newest } = match answer {
            Some(LogAnswer::Drafted(Some(draft))) => *draft,
            Some(LogAnswer::Drafted(None)) => {
                self.logged = self.offer.as_ref().map(|offer| offer.after);
                return self.finish(End::Idle);
            }
            _ => return self.finish(End::Failed),
        };
        let stamps = self.inputs.writes.iter().map(|it| it.write.first());
        self.outcomes = stamps.zip(outcomes).collect();
        self.cut = cut;
        self.phase = Phase::Voting;
        self.offer = self.offer.take().map(|offer| Offer { newest, ..offer });
        self.progress(self.own).has_accepted = self.offer.as_ref().is_some_and(|it| it.is_joined);
        for to in self.nodes(|it| it.is_asked) {
            self.send_cut(to, Vec::new());
        }
        if self.quorum.is_met(|node| node == self.own) {
            self.join_offer();
            self.count();
        }
    }

    /// Accepts the offered cut on this node too, now that the cut is known to be complete.
    pub(super) fn join_offer(&mut self) {
        let Some(offer) = self.offer.as_mut().filter(|offer| !offer.is_joined) else { return };
        offer.is_joined = true;
        self.send_cut(self.own, Vec::new());
    }

    /// Whether a replica has declined the offer, and none has accepted it.
    pub(super) fn is_declined(&self) -> bool {
        let others = || self.replicas.values().filter(|it| it.is_asked);
        self.is_offer() && others().any(|it| it.has_failed) && !others().any(|it| it.has_accepted)
    }
}
