//! One page of a scan: which nodes are asked for which partitions, and how their answers are
//! merged. [`Gather`] asks them.
//!
//! Invariants:
//!
//! - A page is returned only when a quorum of homes has answered for every partition in its range,
//!   and each of them has, for every key of the page, the newest event that any of them had.
//! - A page ends where the shortest answer ends: nothing is assumed about keys that a replica has
//!   not scanned.
//! - No row is from the middle of an append (`base/whole.rs`).
//! - A node's answer counts only for partitions that it is a home of.
//! - Deletes are merged and repaired like puts, and returned only on request. They do not shorten
//!   pages: a page is limited by its bytes and by the work of the replicas. Unless they are
//!   requested, replicas omit those below the tombstone floor, which all of them have had.
//!
//! A page covers as many partitions from the cursor on as [`SCAN_NODES_MAX`] nodes are home of: all
//! partitions of a small cluster may fit, and in a large one few nodes are asked. A page may be
//! empty and still have a cursor.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_event::Partitioning;
use starling_storage::{Action, Event, KeyspaceId};
use starling_wire::PAGE_BYTES_MAX;
use starling_wire::codec::Blob;

use crate::base::limits::PEER_READ_EVENTS_MAX;
use crate::base::quorum::{Homes, Quorum};
use crate::base::whole;
use crate::local::replica::ReplicaAnswer;
use crate::peer::ReadQuery;
use crate::requests::reads::answer::{ReadValue, Trouble};
use crate::requests::reads::gather::{Gather, Plan};

/// Most home nodes in the range of one page, unless a single partition has more.
pub const SCAN_NODES_MAX: usize = 8;

/// The parameters of a page.
#[derive(Clone, Debug)]
pub struct ScanPlan {
    /// Keyspace.
    pub keyspace: KeyspaceId,
    /// Only keys with this prefix.
    pub prefix: Bytes,
    /// First partition of the keyspace.
    pub first: u32,
    /// In the first partition, only keys after this one.
    pub after: Option<Bytes>,
    /// Most rows: at least 1.
    pub limit: u32,
    /// Whether deleted keys are rows too.
    pub deletes: bool,
    /// The quorum of each partition in the page, starting with `first`; see [`range_homes`].
    pub quorums: Vec<Quorum>,
    /// Maps the keyspace's partitions to the ring.
    pub partitioning: Partitioning,
}

/// The home nodes of each partition that one page covers: `first` and the following ones, as long
/// as few nodes are home of them. `homes` gives those of a ring partition.
pub fn range_homes(
    first: u32,
    partitioning: Partitioning,
    mut homes: impl FnMut(u32) -> Homes,
) -> Vec<Homes> {
    assert!(first < partitioning.count());
    let mut nodes = BTreeSet::new();
    let mut range = Vec::new();
    for partition in first..partitioning.count() {
        let homes = homes(partitioning.ring_partition(partition));
        nodes.extend(homes.iter());
        if nodes.len() > SCAN_NODES_MAX && !range.is_empty() {
            break;
        }
        range.push(homes);
    }
    range
}

/// One page of a scan.
pub type Scan = Gather<ScanPlan>;

/// What is known about one node.
#[derive(Debug)]
pub struct Found {
    /// The newest event of each key, ordered by (partition, key); only in partitions that it is a
    /// home of.
    events: Vec<Event>,
    /// The last place that it scanned; `None`: the whole range.
    covered: Option<(u32, Bytes)>,
}

/// The position of an event in the order of a scan.
fn place(event: &Event) -> (u32, &Bytes) {
    (event.partition, &event.key)
}

/// The union of all answers, up to the end of the page.
struct Merged {
    /// The newest event of each key, including deletes, in order.
    newest: Vec<Event>,
    /// The last place of the page; `None`: the whole range.
    bound: Option<(u32, Bytes)>,
}

impl ScanPlan {
    fn shows(&self, event: &Event) -> bool {
        self.deletes || event.action == Action::Put
    }

    /// The last partition of the page, numbered within the keyspace.
    fn last(&self) -> u32 {
        let length = u32::try_from(self.quorums.len()).expect("bounded by the partitions");
        self.first + (length - 1)
    }

    /// Whether the node is a home of a ring partition that the page covers.
    fn is_home(&self, node: NodeId, ring_partition: u32) -> bool {
        let partition = self.partitioning.partition_at(ring_partition);
        let index = partition.and_then(|partition| partition.checked_sub(self.first));
        let quorum = index.and_then(|index| self.quorums.get(index as usize));
        quorum.is_some_and(|quorum| quorum.homes().contains(node))
    }

    /// The range of ring partitions that the page covers.
    fn ring_range(&self) -> RangeInclusive<u32> {
        let place = |partition| self.partitioning.ring_partition(partition);
        place(self.first)..=place(self.last())
    }
}

impl Plan for ScanPlan {
    type Found = Found;

    fn quorums(&self) -> &[Quorum] {
        &self.quorums
    }

    fn first_request(scan: &Scan) -> (Found, ReadQuery) {
        let plan = scan.plan();
        let (first, last) = plan.ring_range().into_inner();
        let query = ReadQuery::Scan {
            first,
            last,
            step: plan.partitioning.step(),
            keyspace: plan.keyspace.0,
            prefix: Blob(plan.prefix.clone()),
            after: plan.after.clone().map(Blob),
            rows: plan.limit,
            all_deletes: plan.deletes,
        };
        (Found { events: Vec::new(), covered: None }, query)
    }

    fn accept(
        &self,
        from: NodeId,
        found: &mut Found,
        answer: ReplicaAnswer,
    ) -> Result<(), Trouble> {
        let ReplicaAnswer::Scanned { mut events, covered } = answer else {
            return Err(Trouble::Malformed);
        };
        let after = self.after.clone().unwrap_or_default();
        let range = self.ring_range();
        let begins = |partition: u32, key: &Bytes| partition > *range.start() || *key > after;
        let strange = events.iter().any(|event| {
            event.keyspace != self.keyspace
                || !event.key.starts_with(&self.prefix)
                || !range.contains(&event.partition)
                || !begins(event.partition, &event.key)
        });
        let ordered = events.is_sorted_by(|one, next| place(one) < place(next));
        let covers = covered.as_ref().is_none_or(|covered| {
            range.contains(&covered.0)
                && begins(covered.0, &covered.1)
                && events.last().is_none_or(|event| place(event) <= (covered.0, &covered.1))
        });
        if strange || !ordered || !covers {
            return Err(Trouble::Malformed);
        }
        events.retain(|event| self.is_home(from, event.partition));
        *found = Found { events, covered };
        Ok(())
    }

    fn note_sent(found: &mut Found, events: &[Event]) {
        for event in events {
            match found.find(event) {
                Ok(at) => found.events[at] = event.clone(),
                Err(at) => found.events.insert(at, event.clone()),
            }
        }
    }

    /// Answers if enough replicas of every partition agree; otherwise sends them what they lack.
    fn evaluate(scan: &mut Scan) {
        let Merged { newest, bound } = scan.merge();
        if let Some(missing) = newest.iter().find_map(|it| whole::missing_after(it, Stamp::MAX)) {
            return scan.wait_for(missing);
        }
        scan.repair(|plan, node, found| {
            let lacks = |event: &&Event| {
                plan.is_home(node, event.partition)
                    && found.find(event).map_or(true, |at| found.events[at].stamp < event.stamp)
            };
            newest.iter().filter(lacks).cloned().collect()
        });
        if !scan.is_repaired() {
            return;
        }
        let plan = scan.plan();
        let next = plan.last() + 1;
        let cursor = match bound {
            Some((place, key)) => {
                let partition = plan.partitioning.partition_at(place).expect("homes alone tell");
                Some((partition, Some(key).filter(|key| !key.is_empty())))
            }
            None => (next < plan.partitioning.count()).then_some((next, None)),
        };
        let rows = newest.into_iter().filter(|event| plan.shows(event)).collect();
        scan.answer(Ok(ReadValue::Page { rows, cursor }));
    }
}

impl Found {
    /// The index of the event's key, or where it belongs.
    fn find(&self, event: &Event) -> Result<usize, usize> {
        self.events.binary_search_by(|it| place(it).cmp(&place(event)))
    }
}

impl Scan {
    /// The ring partitions of the deletes that nobody asked for, if a replica has sent `many`.
    pub(super) fn tombstone_heavy(&self, many: usize) -> impl Iterator<Item = u32> {
        let is_hidden = |event: &&Event| !self.plan().shows(event);
        let hidden = self.counting().map(move |found| found.events.iter().filter(is_hidden));
        hidden.filter(move |it| many <= it.clone().count()).flatten().map(|event| event.partition)
    }

    /// The newest event of each key, as far as all answers reach and a page goes.
    fn merge(&self) -> Merged {
        let mut bound = self.counting().filter_map(|found| found.covered.clone()).min();
        let mut rest: Vec<&[Event]> = self.counting().map(|found| &found.events[..]).collect();
        let mut newest: Vec<Event> = Vec::new();
        let (mut rows, mut bytes) = (0, 0);
        while let Some(next) = rest.iter().filter_map(|events| events.first()).map(place).min()
            && bound.as_ref().is_none_or(|bound| next <= (bound.0, &bound.1))
        {
            let mut found: Option<&Event> = None;
            for events in &mut rest {
                if let Some((event, behind)) = events.split_first()
                    && place(event) == next
                {
                    found = found.filter(|found| found.stamp >= event.stamp).or(Some(event));
                    *events = behind;
                }
            }
            let found = found.expect("one of them is there");
            rows += u32::from(self.plan().shows(found));
            bytes += found.data_size();
            newest.push(found.clone());
            let is_full = newest.len() >= PEER_READ_EVENTS_MAX as usize;
            if rows >= self.plan().limit || bytes >= PAGE_BYTES_MAX || is_full {
                bound = Some((found.partition, found.key.clone()));
                break;
            }
        }
        Merged { newest, bound }
    }
}

#[cfg(test)]
mod tests;
