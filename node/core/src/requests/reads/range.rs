//! One page of a range of keys in one partition, forwards or backwards. [`Gather`] asks the replicas.
//!
//! Invariants:
//!
//! - As for a page of a scan (`scan.rs`).
//! - A row of an append with several keys is returned only if a replica has answered that had the
//!   append in its log. That one has all of it, so the page has its other keys too, or newer events.

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{Event, LogId, Partitioning};

use super::answer::{ReadValue, Trouble};
use super::gather::{Gather, Plan};
use super::rows::{Rows, Wanted};
use crate::base::quorum::Quorum;
use crate::base::whole;
use crate::local::replica::ReplicaAnswer;
use crate::peer::{RangeQuery, ReadQuery};

/// The parameters of a page.
#[derive(Clone, Debug)]
pub(crate) struct RangePlan {
    pub(super) log: LogId,
    pub(super) wanted: Wanted,
    /// See [`RangeQuery::is_keyless`].
    pub(super) is_keyless: bool,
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
    logged: Stamp,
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

impl Plan for RangePlan {
    type Found = Found;

    fn quorums(&self) -> &[Quorum] {
        std::slice::from_ref(&self.quorum)
    }

    fn question(range: &Range) -> (Found, ReadQuery) {
        let Self { log, wanted, is_keyless, .. } = range.plan();
        let query = RangeQuery {
            keyspace: log.keyspace.0,
            partition: log.partition,
            keys: wanted.keys.clone(),
            rows: wanted.limit,
            all_deletes: wanted.deletes,
            is_keyless: *is_keyless,
        };
        (Found::default(), ReadQuery::Range(Box::new(query)))
    }

    fn accept(&self, _: NodeId, found: &mut Found, answer: ReplicaAnswer) -> Result<(), Trouble> {
        let ReplicaAnswer::Ranged { events, covered, logged } = answer else {
            return Err(Trouble::Malformed);
        };
        let keys = &self.wanted.keys;
        let is_sound = events.iter().all(|event| event.log() == self.log && keys.has(&event.key))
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
        let logged = range.counting().map(|found| found.logged).max().unwrap_or_default();
        let missing = |event: &Event| {
            let may_be_part = logged < event.stamp
                && whole::has_other_keys(event)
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
            rows.events.iter().filter(|_| !plan.is_keyless).filter(lacks).cloned().collect()
        });
        if range.is_repaired() {
            rows.events.retain(|event| range.plan().wanted.shows(event));
            range.answer(Ok(ReadValue::Page {
                rows: rows.events,
                cursor: rows.bound.map(|key| (0, Some(key))),
            }));
        }
    }
}

impl Range {
    /// Its ring partition, if a replica has sent `many` deletes that nobody asked for.
    pub(super) fn tombstone_heavy(&self, many: usize) -> Option<u32> {
        let plan = self.plan();
        let hidden =
            |found: &Found| found.events.iter().filter(|event| !plan.wanted.shows(event)).count();
        self.counting().any(|found| many <= hidden(found)).then_some(plan.log.partition)
    }
}
