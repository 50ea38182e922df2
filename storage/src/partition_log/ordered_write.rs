//! [`OrderedWrite`]: the kinds of writes that a cut decides, and their outcomes. `cut_rules`
//! evaluates them.

use std::slice;

use bytes::Bytes;
use starling_clock::Stamp;
use starling_event::{Event, Lock, LogId, Rejected, RequestId, Violation, lock_key};
use starling_schema::Schema;

use super::{Transacted, TransactionWrite};

/// Events that are stored only if a cut takes them: at least one, of one log, in stamp order. A
/// list of [`Expected`] has an entry for each event. A transaction has steps instead, from which the
/// cut makes the events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OrderedWrite {
    /// A put or a delete with a condition. With [`Expected::Never`], it may also be a topic's batch.
    Conditional(Event, Expected),
    /// The events of one request, with [annotations](crate::Annotation) that give their places. If
    /// any was made before, all were. Only the first event of each key expects something. The
    /// last list has its *aliases*: other ids that it may have been sent under, with its keys in
    /// another order.
    Append(Vec<Event>, Vec<Expected>, Vec<Check>, Vec<RequestId>),
    /// A put whose payload is a [patch](crate::json::Patch). The cut gets the value that results.
    Update(Event, Expected),
    /// A producer's records, or one put or delete without a condition. Each has its own request, and
    /// the cut leaves out those that the log has.
    Records(Vec<Event>, Vec<Expected>),
    /// A producer's batches for a topic. If it numbers them, each must follow the one before.
    Batches {
        /// One for each batch.
        events: Vec<Event>,
        /// If no recent batch of the producer is known, the first may have any number, not just 0.
        may_begin: bool,
    },
    /// [Expiries](crate::Role::Expiry), with the versions that they end. The cut may take only some.
    Expiries(Vec<Event>, Vec<Expected>),
    /// Puts that only name keys, with the versions that have fallen due. The cut fills in the values,
    /// and may take only some.
    DueValues(Vec<Event>, Vec<Expected>),
    /// The deletes of an erasure, each with its own request. The cut leaves out those that the log has.
    Erasures(Vec<Event>, Vec<Expected>),
    /// One phase of a transaction.
    Transaction(Box<TransactionWrite>),
}

/// A condition on a key that an append does not write.
pub type Check = (Bytes, Expected);

impl OrderedWrite {
    /// Its events, and what they expect of their keys. Batches expect nothing of keys, and a
    /// transaction has no events before a cut has evaluated it.
    pub fn parts(&self) -> (&[Event], &[Expected]) {
        match self {
            Self::Conditional(event, expected) | Self::Update(event, expected) => {
                (slice::from_ref(event), slice::from_ref(expected))
            }
            Self::Append(events, expected, ..)
            | Self::Records(events, expected)
            | Self::Erasures(events, expected)
            | Self::DueValues(events, expected)
            | Self::Expiries(events, expected) => (events, expected),
            Self::Batches { events, .. } => (events, &[]),
            Self::Transaction(_) => (&[], &[]),
        }
    }

    /// See [`Self::parts`].
    pub fn parts_mut(&mut self) -> (&mut [Event], &mut [Expected]) {
        match self {
            Self::Conditional(event, expected) | Self::Update(event, expected) => {
                (slice::from_mut(event), slice::from_mut(expected))
            }
            Self::Append(events, expected, ..)
            | Self::Records(events, expected)
            | Self::Erasures(events, expected)
            | Self::DueValues(events, expected)
            | Self::Expiries(events, expected) => (events, expected),
            Self::Batches { events, .. } => (events, &mut []),
            Self::Transaction(_) => (&mut [], &mut []),
        }
    }

    /// Its events.
    pub fn events(&self) -> &[Event] {
        self.parts().0
    }

    /// Its conditions on other keys.
    pub fn checks(&self) -> &[Check] {
        if let Self::Append(_, _, checks, _) = self { checks } else { &[] }
    }

    /// The other ids that it may have been sent under.
    pub fn aliases(&self) -> &[RequestId] {
        if let Self::Append(.., aliases) = self { aliases } else { &[] }
    }

    /// The phase of a transaction, if it is one.
    pub fn transaction(&self) -> Option<&TransactionWrite> {
        if let Self::Transaction(write) = self { Some(write) } else { None }
    }

    /// The most events that it adds to a cut.
    pub fn events_max(&self) -> usize {
        self.transaction().map_or(self.events().len(), TransactionWrite::ticks)
    }

    /// The number of its events and checks. Each may bring another event into the cut.
    pub fn count(&self) -> usize {
        let checks = self.transaction().map_or(self.checks().len(), |it| it.steps().len());
        self.events_max() + checks
    }

    /// The keys that it writes or depends on. It has to wait while any of them is locked.
    pub fn keys(&self) -> Vec<&Bytes> {
        if let Some(write) = self.transaction() {
            return write.keys();
        }
        let checked = self.checks().iter().map(|(key, _)| key);
        let mut keys: Vec<_> = self.events().iter().map(|it| &it.key).chain(checked).collect();
        keys.dedup();
        keys
    }

    /// Whether its events need consecutive stamps, and get consecutive offsets.
    pub fn is_contiguous(&self) -> bool {
        match self {
            Self::Append(..) | Self::Batches { .. } | Self::Transaction(_) => true,
            Self::Conditional(event, _) => event.is_batch(),
            Self::Update(..)
            | Self::Records(..)
            | Self::Erasures(..)
            | Self::DueValues(..)
            | Self::Expiries(..) => false,
        }
    }

    /// Whether a conflict ends it. Otherwise it only needs later stamps.
    pub fn has_condition(&self) -> bool {
        match self {
            Self::Conditional(..)
            | Self::Batches { .. }
            | Self::Expiries(..)
            | Self::DueValues(..)
            | Self::Transaction(_) => true,
            Self::Append(_, expected, checks, _) => {
                !checks.is_empty() || expected.iter().any(|it| it.is_condition())
            }
            Self::Update(_, expected) => expected.is_condition(),
            Self::Records(..) | Self::Erasures(..) => false,
        }
    }

    /// The keys that must be compared with a majority, each with the place of an event that depends on it. Expiries need
    /// not be: they hide no write that the proposer does not know of.
    fn expecting(&self) -> impl Iterator<Item = (usize, &Bytes)> {
        let (events, expected) = self.parts();
        let compared = if matches!(self, Self::Expiries(..)) || events.iter().any(Event::is_batch) {
            0
        } else {
            expected.len()
        };
        events[..compared]
            .iter()
            .enumerate()
            .filter(move |(at, _)| expected[*at] != Expected::Anything)
            .map(|(at, event)| (at, &event.key))
            .chain(self.checks().iter().map(|(key, _)| (0, key)))
            .chain(self.transaction().into_iter().flat_map(|it| it.keys()).map(|key| (0, key)))
    }

    /// Notes that another replica has a newer event than this write, of the key of the event at
    /// `place`. Nothing can be expected that is newer than the write.
    pub fn mark_beaten(&mut self, place: usize) {
        match self {
            Self::Transaction(write) => write.is_beaten = true,
            _ => self.parts_mut().1[place] = Expected::Version(Stamp::MAX),
        }
    }

    /// The versions that it expects.
    pub fn versions(&self) -> impl Iterator<Item = Stamp> {
        let checked = self.checks().iter().map(|(_, expected)| expected);
        let steps = self.transaction().into_iter().flat_map(TransactionWrite::steps);
        let checked = checked.chain(steps.map(|step| &step.expected));
        self.parts().1.iter().chain(checked).filter_map(|expected| match expected {
            Expected::Version(stamp) => Some(*stamp),
            _ => None,
        })
    }

    /// Notes that this try may get into a cut, so the next evaluation has to look for it.
    pub fn mark_repeated(&mut self) {
        self.parts_mut().0.iter_mut().for_each(|event| event.repeated = true);
        if let Self::Transaction(write) = self {
            write.repeated = true;
        }
    }

    /// Whether an earlier try or attempt may have entered a cut.
    pub fn is_repeated(&self) -> bool {
        self.transaction().map_or_else(|| self.events()[0].repeated, |it| it.repeated)
    }

    /// The log of its events.
    pub fn log(&self) -> LogId {
        self.transaction().map_or_else(|| self.events()[0].log(), |it| it.log)
    }

    /// The stamp of its first event, which names this try of it.
    pub fn first(&self) -> Stamp {
        self.transaction().map_or_else(|| self.events()[0].first_stamp(), |it| it.first)
    }

    /// The stamp of its last event.
    pub fn last(&self) -> Stamp {
        match self.transaction() {
            Some(write) => write.stamp_at(write.ticks() - 1),
            None => self.events().last().expect("a write has an event").stamp,
        }
    }

    /// Bytes of its keys, attributes and payloads.
    pub fn size(&self) -> usize {
        let checked = self.checks().iter().map(|(key, _)| key.len());
        let checked = checked.chain(self.transaction().map(TransactionWrite::size));
        self.events().iter().map(Event::data_size).chain(checked).sum()
    }
}

/// One try of a write, with what its proposer knows when it makes the cut.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StampedWrite {
    /// The write.
    pub write: OrderedWrite,
    /// Its events get revisions.
    pub has_revisions: bool,
    /// Values have expired if their deadlines are at or before this, in milliseconds.
    pub now_ms: u64,
    /// The schema that the results of its updates must fit.
    pub schema: Option<Schema>,
}

impl StampedWrite {
    /// The keys that must be compared with a majority, each with the place of an event that depends
    /// on it. Locks come only from cuts, so they need no comparison at a replica that has all events
    /// of the earlier cuts, as `has_all` says. Only keyspaces with revisions have locks.
    pub fn compared_keys(&self, has_all: bool) -> Vec<(usize, Bytes)> {
        let mut keys: Vec<_> = self.write.expecting().map(|(at, key)| (at, key.clone())).collect();
        if self.has_revisions && !has_all {
            let locks = self.write.expecting().filter_map(|(at, key)| Some((at, lock_key(key)?)));
            keys.extend(locks);
        }
        keys
    }
}

/// What an [`OrderedWrite`] expects of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    /// It has no value.
    Absent,
    /// Its newest event has this stamp.
    Version(Stamp),
    /// Its newest event has this revision.
    Revision(u64),
    /// It has no event that is newer than the write.
    Older,
    /// Nothing.
    Anything,
    /// It has no event with a greater stamp than this.
    NotAfter(Stamp),
    /// What never holds: only an earlier try of the write can have happened.
    Never,
    /// It has a value.
    Present,
}

impl Expected {
    /// Whether it asks for more than a stamp that is late enough.
    pub fn is_condition(self) -> bool {
        !matches!(self, Self::Older | Self::Anything)
    }
}

/// How a retry varies from the write that its request id has made before. By default it does
/// not, as far as is known.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Variation {
    /// It has another value, other attributes or another patch.
    pub differs: bool,
    /// For an append whose keys come in another order: for each key, how many events of the earlier
    /// append are before those of the key. Otherwise empty.
    pub places: Vec<u16>,
}

/// What becomes of an [`OrderedWrite`] if the cut is decided.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConditionOutcome {
    /// Its events are in the cut, except for those that their requests have made before.
    Taken,
    /// A key is not as expected. This is the stamp of its newest event, if it has one.
    Conflict(Option<Stamp>),
    /// The requests have made all events before.
    Repeated {
        /// That of the first one.
        stamp: Stamp,
        /// Its offset, for an append of an earlier cut that the log still has.
        offset: Option<u64>,
        /// Its revision, for an append of an earlier cut.
        revision: Option<u64>,
        /// How this write varies from the earlier one.
        variation: Variation,
    },
    /// It is an append, and the cut has another event between two of its stamps. It needs new ones.
    Interleaved,
    /// It is an append, and its request has made one with other keys or other numbers of events.
    Reused,
    /// It is an update that does not apply to the value.
    Rejected(Rejected),
    /// It is an update whose result does not fit the schema.
    Unfit(Box<Violation>),
    /// The cut has had enough to evaluate, and ends before it. It waits for the next cut.
    Postponed,
    /// A transaction holds this lock on one of its keys. It has to wait.
    Locked(Box<Lock>),
    /// It is a phase of a transaction, and was evaluated.
    Transacted(Transacted),
}
