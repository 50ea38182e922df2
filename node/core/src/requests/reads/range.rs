//! One page of a range of keys, forwards or backwards, in partitions that have the same replicas.
//! [`Gather`] asks those.
//!
//! Invariants:
//!
//! - As for a page of a scan (`scan.rs`).
//! - A row of an append with several keys is returned only if a replica has answered that had the
//!   append in its log. That one has all of it, so the page has its other keys too, or newer events.

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{Event, KeyspaceId, Partitioning};

use super::answer::{ReadValue, Trouble};
use super::gather::{Gather, Plan};
use super::rows::{Rows, Wanted};
use crate::base::quorum::Quorum;
use crate::base::whole;
use crate::local::replica::ReplicaAnswer;
use crate::peer::{RangeAcross, RangeQuery, ReadQuery};

/// What a page is read from. Partitions are those of the ring.
#[derive(Clone, Debug)]
pub(super) enum Source {
    /// The keys of one partition.
    Keys(u32),
    /// See [`RangeQuery::is_keyless`].
    Keyless(u32),
    /// See [`RangeAcross`].
    Across { partitions: Vec<u32>, bytes: u32 },
}

impl Source {
    pub(super) fn partitions(&self) -> &[u32] {
        match self {
            Self::Keys(partition) | Self::Keyless(partition) => std::slice::from_ref(partition),
            Self::Across { partitions, .. } => partitions,
        }
    }
}

/// The parameters of a page.
#[derive(Clone, Debug)]
pub(crate) struct RangePlan {
    pub(super) keyspace: KeyspaceId,
    pub(super) source: Source,
    pub(super) wanted: Wanted,
    /// The page has all deletes, even if they are no rows: in a topic they hide what other partitions have.
    pub(super) keeps_deletes: bool,
    pub(super) quorum: Quorum,
    pub(super) partitioning: Partitioning,
}

/// One page of a range.
pub(crate) type Range = Gather<RangePlan>;

/// What is known about one replica: see [`ReplicaAnswer::Ranged`].
#[derive(Debug, Default)]
pub(crate) struct Found {
    events: Vec<Event>,
    covered: Option<Bytes>,
    logged: Vec<Stamp>,
    descending: bool,
}

impl Found {
    /// The index of the event's key, or where it belongs.
    fn find(&self, event: &Event) -> Result<usize, usize> {
        self.events.binary_search_by(|it| {
            if self.descending { event.key.cmp(&it.key) } else { it.key.cmp(&event.key) }
        })
    }
}

impl RangePlan {
    /// The index of an event's partition among those that are read.
    fn place_of(&self, event: &Event) -> Option<usize> {
        let place = self.source.partitions().binary_search(&event.partition).ok();
        place.filter(|_| event.keyspace == self.keyspace)
    }

    fn is_keyless(&self) -> bool {
        matches!(self.source, Source::Keyless(_))
    }
}

impl Plan for RangePlan {
    type Found = Found;

    fn quorums(&self) -> &[Quorum] {
        std::slice::from_ref(&self.quorum)
    }

    fn first_request(range: &Range) -> (Found, ReadQuery) {
        let plan = range.plan();
        let (keyspace, keys, rows) = (plan.keyspace.0, plan.wanted.keys.clone(), plan.wanted.limit);
        let (all_deletes, is_keyless) =
            (plan.wanted.deletes || plan.keeps_deletes, plan.is_keyless());
        let query = match plan.source {
            Source::Keys(partition) | Source::Keyless(partition) => {
                let query = RangeQuery { keyspace, partition, keys, rows, all_deletes, is_keyless };
                ReadQuery::Range(Box::new(query))
            }
            Source::Across { ref partitions, bytes } => {
                let partitions = partitions.clone().into();
                let query = RangeAcross { keyspace, partitions, keys, rows, bytes, all_deletes };
                ReadQuery::RangeAcross(Box::new(query))
            }
        };
        (Found::default(), query)
    }

    fn accept(&self, _: NodeId, found: &mut Found, answer: ReplicaAnswer) -> Result<(), Trouble> {
        let ReplicaAnswer::Ranged { events, covered, logged } = answer else {
            return Err(Trouble::Malformed);
        };
        let keys = &self.wanted.keys;
        let is_sound = logged.len() == self.source.partitions().len()
            && events.iter().all(|event| self.place_of(event).is_some() && keys.has(&event.key))
            && events.is_sorted_by(|one, next| keys.precedes(&one.key, &next.key))
            && covered.as_ref().is_none_or(|covered| {
                keys.has(covered)
                    && events.last().is_none_or(|last| !keys.precedes(covered, &last.key))
            });
        *found = Found { events, covered, logged, descending: keys.descending };
        if is_sound { Ok(()) } else { Err(Trouble::Malformed) }
    }

    fn note_sent(found: &mut Found, events: &[Event]) {
        for event in events {
            match found.find(event) {
                Ok(at) => found.events[at] = event.clone(),
                Err(at) => found.events.insert(at, event.clone()),
            }
        }
    }

    fn evaluate(range: &mut Range) {
        let (plan, mut rows) = (range.plan(), Rows::default());
        for found in range.counting() {
            rows.add(&plan.wanted, &found.events, found.covered.as_ref());
        }
        rows.end_between(&plan.wanted.keys, plan.partitioning);
        let is_logged = |event: &Event| {
            let place = plan.place_of(event).expect("answers are checked");
            range.counting().any(|found| event.stamp <= found.logged[place])
        };
        let missing = |event: &Event| {
            let may_be_part = whole::has_other_keys(event)
                && !is_logged(event)
                && !mutation::is(Mutation::ScanOfPart);
            whole::missing_after(event, Stamp::MAX).or(may_be_part.then_some(event.stamp))
        };
        if let Some(missing) = rows.events.iter().find_map(missing) {
            return range.wait_for(missing);
        }
        range.repair(|plan, _, found| {
            let lacks = |event: &&Event| {
                !found.find(event).is_ok_and(|at| event.stamp <= found.events[at].stamp)
            };
            // A replica gets those with its log.
            rows.events.iter().filter(|_| !plan.is_keyless()).filter(lacks).cloned().collect()
        });
        if range.is_repaired() {
            rows.events
                .retain(|event| range.plan().keeps_deletes || range.plan().wanted.shows(event));
            range.answer(Ok(ReadValue::Page {
                rows: rows.events,
                cursor: rows.bound.map(|key| (0, Some(key))),
            }));
        }
    }
}

impl Range {
    /// The ring partitions of the tombstones that this read filters out, from each replica whose
    /// answer has at least `many` of them. A partition may repeat.
    pub(super) fn tombstone_heavy(&self, many: usize) -> impl Iterator<Item = u32> {
        let is_hidden = |event: &&Event| !self.plan().wanted.shows(event);
        let hidden = self.counting().map(move |found| found.events.iter().filter(is_hidden));
        hidden.filter(move |it| many <= it.clone().count()).flatten().map(|event| event.partition)
    }
}
