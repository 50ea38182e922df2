//! [`Replica`]: the state of one log at this replica, except for the index of its events.
//!
//! Invariants:
//!
//! - It changes by the records of the write-ahead log alone, here and in a recovery by the same
//!   code.
//! - An event is pending from when it is applied here until a cut with it enters the log.
//! - While the log here ends within a cut of another replica, this one does not vote.

use starling_clock::{HybridTime, NodeId, Stamp};

use super::codec::Followed;
use super::index::Place;
use super::index::offsets;
use super::pending::{Load, Pending, Waiting};
use super::types::LogPosition;
use super::votes::Votes;
use crate::log::Kept;
use starling_event::Event;
use starling_mutation::{self as mutation, Mutation};

/// How the log here continues another replica's, whose end it has not reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Following {
    /// It has every event.
    Whole,
    /// The other replica no longer had some events.
    Gap,
}

/// See the module documentation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Replica {
    pub(crate) position: LogPosition,
    pub(crate) votes: Votes,
    pub(crate) pending: Pending,
    pub(crate) following: Option<Following>,
    /// The end of the last gap. Whatever is stamped at or below it and comes later is in the log
    /// already, or pending at the replica that it comes from.
    pub(crate) settled: Stamp,
}

/// Events that enter the log.
pub(super) struct Entered {
    /// The offset of the first one.
    pub(super) first: u64,
    pub(super) places: Vec<Place>,
}

impl Replica {
    /// Adds an event that was applied here.
    pub(crate) fn take(&mut self, event: Waiting) {
        if self.settled < event.stamp {
            self.pending.push(event);
        }
    }

    /// Gives up the late events whose changes are gone, and returns the last. Only a
    /// comparison of data can take them to the other replicas, so that counts as a gap before all events.
    pub(super) fn give_up(&mut self, kept: &Kept) -> Option<Stamp> {
        let last =
            self.pending.give_up(self.position.up_to, |event| kept.is_gone(event.sequence))?;
        self.settled = self.settled.max(Stamp::new(HybridTime::ZERO, NodeId(1)));
        Some(last)
    }

    /// Whether an event up to this stamp, as far as this replica knows, may still get into the log.
    pub(super) fn may_get(&mut self, up_to: Stamp) -> bool {
        self.pending.sort();
        let accepted = self.votes.accepted.as_ref().and_then(|(_, cut)| cut.events.first());
        let accepted = accepted.map(|(stamp, _)| *stamp);
        self.following.is_some()
            || self.pending.least().into_iter().chain(accepted).any(|stamp| stamp <= up_to)
    }

    /// The number of the next cut to vote on; `None` while it follows another replica.
    pub(super) fn next_cut(&self) -> Option<u64> {
        self.following.is_none().then_some(self.position.cuts + 1)
    }

    /// Whether the accepted cut is this one.
    pub(super) fn has_accepted(&self, number: u64) -> bool {
        self.next_cut() == Some(number) && self.votes.accepted.is_some()
    }

    /// The accepted cut, which is the next one, enters the log.
    pub(super) fn decide(&mut self, load: Load<'_>) -> Option<Entered> {
        let (ballot, cut) = self.votes.accepted.take()?;
        let stamps: Vec<Stamp> = cut.events.iter().map(|(stamp, _)| *stamp).collect();
        self.pending.fetch(&stamps, load);
        let mut conditional = cut.conditional.iter().peekable();
        let places = cut.events.iter().map(|(stamp, marks)| {
            let event = conditional.next_if(|event| event.stamp == *stamp);
            let span =
                event.filter(|_| !mutation::is(Mutation::BatchAsOneOffset)).map_or(1, Event::span);
            // Without its change the event is not served here.
            Place::new(self.pending.find(*stamp).unwrap_or(0), *marks).with_span(span)
        });
        let (first, places) = (self.position.next, places.collect::<Vec<_>>());
        self.pending.remove(&stamps);
        self.position = LogPosition {
            cuts: self.position.cuts + 1,
            ballot,
            next: first + offsets(&places),
            up_to: self.position.up_to.max(cut.up_to),
        };
        Some(Entered { first, places })
    }

    /// The log goes on as another replica's.
    pub(super) fn follow(&mut self, page: Followed, load: Load<'_>) -> Entered {
        let Followed { first, events, end, votes_from } = page;
        if votes_from > 0 {
            self.votes.from = votes_from;
        }
        let mut following = self.following.unwrap_or(Following::Whole);
        // What compaction has removed may still come as a copy, just as what retention has.
        let has_holes = events.iter().any(|(stamp, _)| *stamp == Stamp::ZERO);
        if self.position.next != first || has_holes {
            following = Following::Gap;
        }
        let stamps: Vec<Stamp> = events.iter().map(|(stamp, _)| *stamp).collect();
        self.pending.fetch(&stamps, load);
        self.pending.remove(&stamps);
        let places: Vec<Place> = events.into_iter().map(|(_, place)| place).collect();
        self.position.next = first + offsets(&places);
        self.following = Some(following);
        if let Some(end) = end {
            if self.position.cuts < end.position.cuts {
                self.votes.accepted = None;
            }
            self.position = end.position;
            self.following = None;
            if following == Following::Gap {
                let up_to = end.position.up_to;
                self.pending.settle(up_to, &end.pending, load);
                self.settled = up_to;
            }
        }
        Entered { first, places }
    }
}
