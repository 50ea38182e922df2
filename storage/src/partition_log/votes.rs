//! [`Votes`]: what this replica has promised and accepted for the next cut of a log. This is the
//! acceptor of Paxos (Lamport, 1998), one instance a cut.
//!
//! Invariants:
//!
//! - A replica that takes part in a ballot takes part in no lower one.
//! - It votes only on the cut that follows those in its log.
//! - One ballot names one cut.
//!
//! This file decides; the caller records the decision before it answers.

use starling_event::{Ballot, Cut};
use starling_mutation::{self as mutation, Mutation};

use crate::erasures::Erasures;

/// See the module documentation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Votes {
    /// The first cut that this disk may vote on; 0 if nobody has said.
    pub(crate) from: u64,
    /// The highest ballot that it takes part in.
    pub(crate) promised: Ballot,
    /// The cut that it accepted, and in which ballot.
    pub(crate) accepted: Option<(Ballot, Cut)>,
}

/// The answer to a vote on a cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// It may be accepted.
    Open,
    /// This replica has accepted a cut in this very ballot.
    Voted,
    /// It takes part in this higher ballot.
    Newer(Ballot),
    /// This disk does not vote on this cut.
    Barred,
}

impl Votes {
    /// Whether this replica may accept cut `number` in `ballot`; `next` is the one after its log.
    pub(crate) fn evaluate(&self, ballot: Ballot, number: u64, next: u64) -> Verdict {
        if ballot < self.promised && !mutation::is(Mutation::AnyPromise) {
            Verdict::Newer(self.promised)
        } else if number != next || number < self.from {
            Verdict::Barred
        } else if self.accepted.as_ref().is_some_and(|(accepted, _)| *accepted == ballot) {
            Verdict::Voted
        } else {
            Verdict::Open
        }
    }

    /// The cut that this replica accepted in `ballot`.
    pub(crate) fn cut_of(&self, ballot: Ballot) -> Option<&Cut> {
        self.accepted.as_ref().filter(|(accepted, _)| *accepted == ballot).map(|(_, cut)| cut)
    }

    /// Takes erased values out of the accepted cut. It still names the same events.
    pub(crate) fn redact(&mut self, erasures: &Erasures) {
        erasures.redact_all(self.accepted.iter_mut().flat_map(|(_, cut)| &mut cut.conditional));
    }

    /// Accepts a cut.
    pub(crate) fn accept(&mut self, ballot: Ballot, cut: Cut) {
        self.promised = ballot.max(self.promised);
        self.accepted = Some((ballot, cut));
    }
}
