//! [`Leads`]: the ballots that this run of the node may go on using.
//!
//! An offer may be on the disks of other replicas before it is on this node's. So storage cannot tell
//! whether a ballot has named a cut already, and a ballot is used only while it is known here not to have.
//!
//! Invariants:
//!
//! - No ballot in here has been used for an offer of a cut that is not decided.
//! - Forgetting one is safe: it costs a new ballot.

use std::collections::BTreeMap;

use starling_clock::NodeId;
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{Ballot, LogId, LogPosition};

/// Most logs that are remembered. Those of dropped keyspaces count until then.
const LOGS_MAX: usize = 1 << 16;

#[derive(Clone, Copy, Debug)]
enum Lead {
    /// This node has begun the ballot.
    Begun(Ballot),
    /// The ballot has decided the last cut of the log, which ends here.
    Decided(LogPosition),
}

impl Lead {
    fn ballot(&self) -> Ballot {
        match self {
            Self::Begun(ballot) | Self::Decided(LogPosition { ballot, .. }) => *ballot,
        }
    }
}

/// By log, the ballot that this node may use again.
#[derive(Debug, Default)]
pub(super) struct Leads(BTreeMap<LogId, Lead>);

impl Leads {
    /// An attempt with reports has begun in this ballot.
    pub(super) fn note_begun(&mut self, log: LogId, ballot: Ballot) {
        self.insert(log, Lead::Begun(ballot));
    }

    /// This node has got the last cut of the log decided, in the ballot of `position`.
    pub(super) fn note_decided(&mut self, log: LogId, position: LogPosition) {
        self.insert(log, Lead::Decided(position));
    }

    /// Whether the next cut may be offered.
    pub(super) fn may_offer(&self, log: LogId) -> bool {
        matches!(self.0.get(&log), Some(Lead::Decided(_)))
    }

    /// Gives up the ballot for an offer of the cut after the returned position.
    pub(super) fn take(&mut self, log: LogId) -> Option<LogPosition> {
        let Some(&Lead::Decided(position)) = self.0.get(&log) else { return None };
        self.0.remove(&log);
        Some(position)
    }

    /// The least ballot for an attempt with reports, if this replica has `promised` one.
    pub(super) fn least(&self, log: LogId, promised: Ballot) -> Ballot {
        let is_unused = self.0.get(&log).is_some_and(|lead| lead.ballot() == promised)
            || mutation::is(Mutation::OfferedBallotAgain);
        if is_unused { promised } else { Ballot { node: NodeId(u64::MAX), ..promised } }
    }

    /// The next cut of each log is made from reports, in the same ballot.
    pub(super) fn require_reports(&mut self) {
        if !mutation::is(Mutation::OfferAfterRestart) {
            for lead in self.0.values_mut() {
                *lead = Lead::Begun(lead.ballot());
            }
        }
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    fn insert(&mut self, log: LogId, lead: Lead) {
        if LOGS_MAX <= self.0.len() && !self.0.contains_key(&log) {
            self.clear();
        }
        self.0.insert(log, lead);
    }
}
