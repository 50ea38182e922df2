//! The read of one key: the requests to its replicas, and the comparison of their answers.
//! [`Gather`] asks them.
//!
//! Invariants:
//!
//! - A value is returned only when a quorum of the home replicas has it, or something newer:
//!   differences are written back first (G3), so that a later quorum read does not return an
//!   older value. Versions that a replica has dropped by retention are not written back: they would
//!   be dropped again.
//! - A read as of a time for which a replica that counts has dropped the versions is answered with
//!   [`ReadValue::NotKept`], unless another replica still has that very version.
//! - No answer has a part of an append (`base/whole.rs`), and no page ends within one.
//! - One replica sends the payload; the others send only the stamp of a long one.
//! - Within the range that all answers cover, a history is their union. Events of one request are
//!   one write: a replica shows the latest that it has. If it has a later one than another replica
//!   shows, it says so when it gets the earlier one as a repair, and is asked again.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{Event, Horizon, KeyspaceId, RequestId};
use starling_wire::codec::{Blob, WireStamp};

use crate::base::limits::SHORT_PAYLOAD_SIZE_MAX;
use crate::base::quorum::Quorum;
use crate::base::small_map::SmallMap;
use crate::base::whole;
use crate::local::replica::{ReplicaAnswer, predecessor, successor};
use crate::peer::{ReadQuery, WriteOutcome};
use crate::requests::reads::answer::{ReadFailure, ReadValue, Trouble};
use crate::requests::reads::gather::{Gather, Plan};

/// Longest payload that replicas other than the first return, in bytes: fetching a longer one when
/// it is needed costs less than sending it R times.
pub const DIGEST_PAYLOAD_SIZE_MAX: u32 = 512;

/// A query about a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyQuery {
    /// The greatest event at or before `at`.
    Newest {
        /// [`Stamp::MAX`]: now.
        at: Stamp,
    },
    /// Events in stamp order.
    Versions {
        /// First stamp. [`Stamp::ZERO`]: the oldest that is kept.
        from: Stamp,
        /// Last stamp.
        to: Stamp,
        /// Newest first.
        descending: bool,
        /// Most events: at least 1.
        limit: u32,
    },
    /// The event that a request made, after newer ones of the key, which come without their
    /// payloads: [`ReadValue::Versions`]. If retention has left only the stamp of that event,
    /// [`ReadValue::NotKept`] has that stamp.
    Attempt {
        /// The request.
        request: RequestId,
    },
}

impl KeyQuery {
    /// Whether an event with this stamp may be in the answer.
    pub(super) fn covers(&self, stamp: Stamp) -> bool {
        match *self {
            Self::Newest { at } => stamp <= at,
            Self::Versions { from, to, .. } => (from..=to).contains(&stamp),
            Self::Attempt { .. } => true,
        }
    }
}

/// The payloads that a read of the newest version returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Payloads {
    All,
    /// No replica sends more than [`SHORT_PAYLOAD_SIZE_MAX`] bytes. If the newest payload was left
    /// out, the read fails with [`ReadFailure::NotShort`].
    Short,
}

impl Payloads {
    fn size_max(self) -> u32 {
        match self {
            Self::All => u32::MAX,
            Self::Short => SHORT_PAYLOAD_SIZE_MAX,
        }
    }
}

/// The parameters of the read of a key.
#[derive(Clone, Debug)]
pub struct ReadPlan {
    keyspace: KeyspaceId,
    key: Bytes,
    query: KeyQuery,
    quorum: Quorum,
    payloads: Payloads,
    /// The ring partition to read, if it is not the key's own.
    pub(super) partition: Option<u32>,
    /// Events that do not count: some replica has a later one of their request.
    replaced: BTreeSet<Stamp>,
}

/// The read of one key.
pub type Read = Gather<ReadPlan>;

/// What is known about one replica.
#[derive(Debug, Default)]
pub struct Found {
    /// Whether it was asked for the payload, however long.
    whole: bool,
    /// What it has within the query's range.
    events: SmallMap<Stamp, Event>,
    /// Those of `events` that came without their payload.
    cut: BTreeSet<Stamp>,
    /// The last stamp that the answer covers, in the query's direction; `None`: the whole range.
    covered: Option<Stamp>,
    /// What retention has dropped there.
    horizon: Option<Horizon>,
    /// The stamp of the event that the wanted request made there, if retention has dropped it.
    dropped_attempt: Option<Stamp>,
    /// The stamps of the events that were last sent to it.
    sent: Vec<Stamp>,
    /// It has a later event of the request of one of those.
    has_later: bool,
}

impl ReadPlan {
    /// `quorum` of the key's homes must answer `query`.
    pub fn new(keyspace: KeyspaceId, key: Bytes, query: KeyQuery, quorum: Quorum) -> Self {
        let quorum = if mutation::is(Mutation::ReadBeforeQuorum) {
            Quorum::new(quorum.homes().clone(), 1)
        } else {
            quorum
        };
        Self {
            keyspace,
            key,
            query,
            quorum,
            payloads: Payloads::All,
            partition: None,
            replaced: BTreeSet::new(),
        }
    }

    pub(super) fn of_payloads(self, payloads: Payloads) -> Self {
        Self { payloads, ..self }
    }

    /// Reads the key in this ring partition of a topic, instead of its own.
    pub(crate) fn in_partition(self, partition: Option<u32>) -> Self {
        Self { partition, ..self }
    }

    fn is_of_key(&self, event: &Event) -> bool {
        event.keyspace == self.keyspace && event.key == self.key
    }
}

impl Plan for ReadPlan {
    type Found = Found;

    fn quorums(&self) -> &[Quorum] {
        std::slice::from_ref(&self.quorum)
    }

    /// Requests a long payload only if no other replica is expected to send it.
    fn first_request(read: &Read) -> (Found, ReadQuery) {
        let whole = !read.promising().any(|found| found.whole);
        let found = Found { whole, ..Found::default() };
        (found, read.query(if whole { u32::MAX } else { DIGEST_PAYLOAD_SIZE_MAX }))
    }

    fn accept(&self, _: NodeId, found: &mut Found, answer: ReplicaAnswer) -> Result<(), Trouble> {
        found.has_later = false;
        match (&self.query, answer) {
            (KeyQuery::Newest { at }, ReplicaAnswer::Event { event, cut, horizon }) => {
                if event.as_ref().is_some_and(|it| !self.is_of_key(it) || it.stamp > *at) {
                    return Err(Trouble::Malformed);
                }
                found.horizon = horizon;
                found.events.clear();
                found.cut.clear();
                if let Some(event) = event {
                    if cut {
                        found.cut.insert(event.stamp);
                    }
                    found.events.insert(event.stamp, event);
                }
            }
            (
                KeyQuery::Versions { from, to, descending, .. },
                ReplicaAnswer::Events { events, more, horizon },
            ) => {
                let is_asked = |it: &Event| self.is_of_key(it) && (*from..=*to).contains(&it.stamp);
                let ordered = events.windows(2).all(|pair| {
                    pair[0].stamp != pair[1].stamp && (pair[0].stamp > pair[1].stamp) == *descending
                });
                // It has looked for the rest of an append, whether it has it or not.
                let covered = whole::page_end(&events, *descending);
                if !events.iter().all(is_asked) || !ordered || (more && covered.is_none()) {
                    return Err(Trouble::Malformed);
                }
                found.horizon = horizon.or(found.horizon);
                found.covered = covered.filter(|_| more);
                found.events = events.into_iter().map(|event| (event.stamp, event)).collect();
            }
            (KeyQuery::Attempt { .. }, ReplicaAnswer::Events { events, horizon, .. })
                if events.iter().all(|event| self.is_of_key(event)) =>
            {
                found.dropped_attempt = horizon.map(|horizon| horizon.gone);
                found.events = events.into_iter().map(|event| (event.stamp, event)).collect();
            }
            _ => return Err(Trouble::Malformed),
        }
        Ok(())
    }

    fn note_sent(found: &mut Found, events: &[Event]) {
        found.sent = events.iter().map(|event| event.stamp).collect();
        found.events.extend(events.iter().map(|event| (event.stamp, event.clone())));
    }

    fn note_outcomes(&mut self, found: &mut Found, outcomes: &[WriteOutcome]) {
        let outcomes = found.sent.iter().zip(outcomes);
        let replaced = outcomes.filter(|(_, outcome)| **outcome == WriteOutcome::Replaced);
        let mut replaced = replaced.map(|(stamp, _)| *stamp).peekable();
        found.has_later = replaced.peek().is_some();
        self.replaced.extend(replaced);
    }

    fn evaluate(read: &mut Read) {
        match read.plan().query {
            KeyQuery::Newest { at } => read.evaluate_newest(at),
            KeyQuery::Versions { from, to, descending, limit } => {
                read.evaluate_versions((from, to), descending, limit as usize);
            }
            KeyQuery::Attempt { request } => read.evaluate_attempt(request),
        }
    }
}

impl Read {
    /// The query, for a history adjusted to the answers so far.
    fn query(&self, payload_size_max: u32) -> ReadQuery {
        let plan = self.plan();
        let (keyspace, key) = (plan.keyspace.0, Blob(plan.key.clone()));
        match plan.query {
            KeyQuery::Newest { at } => {
                let payload_size_max = payload_size_max.min(plan.payloads.size_max());
                ReadQuery::Get { keyspace, key, at: WireStamp(at), payload_size_max }
            }
            KeyQuery::Attempt { request: RequestId { client, sequence } } => {
                ReadQuery::Attempt { keyspace, key, client, sequence }
            }
            KeyQuery::Versions { from, to, descending, limit } => ReadQuery::Versions {
                keyspace,
                key,
                from: WireStamp(self.gone().map_or(from, |it| successor(it.gone).max(from))),
                to: WireStamp(to),
                descending,
                limit,
            },
        }
    }

    fn evaluate_attempt(&mut self, request: RequestId) {
        let (events, more) = self.union(true, usize::MAX);
        let kept = events.iter().find(|event| event.request == request).map(|event| event.stamp);
        let dropped = self.counting().filter_map(|found| found.dropped_attempt).max();
        self.answer(Ok(match dropped {
            Some(oldest) if kept < dropped => ReadValue::NotKept { oldest },
            _ => ReadValue::Versions { events, more },
        }));
    }

    fn evaluate_newest(&mut self, at: Stamp) {
        if self.ask_those_with_later() {
            return;
        }
        let newest = self.counting().filter_map(|it| it.events.last().map(|(&stamp, _)| stamp));
        let newest = newest.reduce(|first, next| {
            let is_tie = mutation::is(Mutation::TiesByArrival)
                && first.time.physical_ms() == next.time.physical_ms();
            if is_tie { first } else { first.max(next) }
        });
        if newest.is_some_and(|newest| self.plan().replaced.contains(&newest)) {
            self.ask_before_replaced();
            return;
        }
        let gone = self.gone().filter(|it| newest.is_none_or(|newest| newest < it.gone));
        if let Some(Horizon { oldest, .. }) = gone {
            self.answer(Ok(ReadValue::NotKept { oldest }));
            return;
        }
        let Some(newest) = newest else {
            self.answer(Ok(ReadValue::Newest(None)));
            return;
        };
        let with_payload = |found: &Found| {
            found.events.get(&newest).filter(|_| !found.cut.contains(&newest)).cloned()
        };
        let Some(event) = self.counting().find_map(with_payload) else {
            // Only its stamp is known.
            match self.plan().payloads {
                Payloads::All => {
                    self.fetch(self.query(u32::MAX), |found| found.cut.contains(&newest));
                }
                Payloads::Short => self.answer(Err(ReadFailure::NotShort)),
            }
            return;
        };
        if let Some(missing) = whole::missing_after(&event, at) {
            return self.wait_for(missing);
        }
        self.repair(|_, _, found| match found.events.last() {
            Some((&stamp, _)) if stamp >= newest => Vec::new(),
            _ if found.horizon.is_some_and(|it| newest <= it.gone) => Vec::new(),
            _ => vec![event.clone()],
        });
        if self.is_repaired() {
            self.answer(Ok(ReadValue::Newest(Some(event))));
        }
    }

    /// Asks those whose newest version does not count for an earlier one.
    fn ask_before_replaced(&mut self) {
        let ReadPlan { keyspace, key, payloads, replaced, .. } = self.plan();
        let first = replaced.first().expect("there is one");
        let earlier = ReadQuery::Get {
            keyspace: keyspace.0,
            key: Blob(key.clone()),
            at: WireStamp(predecessor(*first)),
            payload_size_max: payloads.size_max(),
        };
        self.ask_again(&earlier, |plan, found| {
            found.events.last().is_some_and(|(stamp, _)| plan.replaced.contains(stamp))
        });
    }

    /// Asks those that have a later event of a request than was sent to them: it may be within the
    /// range.
    fn ask_those_with_later(&mut self) -> bool {
        self.ask_again(&self.query(u32::MAX), |_, found| found.has_later)
    }

    fn evaluate_versions(&mut self, (from, to): (Stamp, Stamp), descending: bool, limit: usize) {
        if self.ask_those_with_later() {
            return;
        }
        let gone = self.gone();
        if let Some(Horizon { oldest, .. }) = gone.filter(|_| Stamp::ZERO < from) {
            self.answer(Ok(ReadValue::NotKept { oldest }));
            return;
        }
        if let Some(Horizon { gone, .. }) = gone.filter(|_| !descending) {
            // Some answers end before what the others still have.
            let is_behind = |_: &_, found: &Found| found.covered.is_some_and(|it| it <= gone);
            if self.ask_again(&self.query(u32::MAX), is_behind) {
                return;
            }
        }
        let (events, more) = self.union(descending, limit);
        let kept = gone.map_or(from, |horizon| successor(horizon.gone).max(from))..=to;
        if let Some(missing) = whole::missing_in(&events, descending, &kept) {
            return self.wait_for(missing);
        }
        self.repair(|_, _, found| {
            let lacks = |event: &&Event| !found.events.contains_key(&event.stamp);
            events.iter().filter(lacks).cloned().collect()
        });
        if self.is_repaired() {
            let events = collapse(events);
            self.answer(Ok(match gone {
                // Only an erasure leaves a key without any version.
                Some(Horizon { oldest, .. }) if events.is_empty() && to < Stamp::MAX => {
                    ReadValue::NotKept { oldest }
                }
                _ => ReadValue::Versions { events, more },
            }));
        }
    }

    /// The latest version that retention has dropped at the replicas that count.
    fn gone(&self) -> Option<Horizon> {
        if mutation::is(Mutation::HideHorizon) {
            return None;
        }
        self.counting().filter_map(|found| found.horizon).max_by_key(|horizon| horizon.gone)
    }

    /// The union of the replicas' events in the requested order, as far as all answers cover it.
    fn union(&self, descending: bool, limit: usize) -> (Vec<Event>, bool) {
        let number = if mutation::is(Mutation::HistoryOfOne) { 1 } else { usize::MAX };
        let counting = || self.counting().take(number);
        let bounds = counting().filter_map(|found| found.covered);
        let bound = if descending { bounds.max() } else { bounds.min() };
        let gone = self.gone().map_or(Stamp::ZERO, |horizon| horizon.gone);
        let within = |stamp: Stamp| match bound {
            _ if stamp <= gone => false,
            Some(bound) if descending => stamp >= bound,
            Some(bound) => stamp <= bound,
            None => true,
        };
        let mut union = BTreeMap::new();
        for found in counting() {
            for (&stamp, event) in found.events.iter() {
                if within(stamp) && !self.plan().replaced.contains(&stamp) {
                    union.entry(stamp).or_insert_with(|| event.clone());
                }
            }
        }
        let mut events: Vec<Event> = if descending {
            union.into_values().rev().collect()
        } else {
            union.into_values().collect()
        };
        let end = whole::page_end(&events[..limit.min(events.len())], descending);
        let is_in =
            |it: &Event| if descending { end <= Some(it.stamp) } else { Some(it.stamp) <= end };
        let count = events.partition_point(is_in);
        let more = bound.is_some_and(|bound| gone < bound) || count < events.len();
        events.truncate(count);
        (events, more)
    }
}

/// A restamped write is one write: keeps only the greatest stamp of each request.
fn collapse(events: Vec<Event>) -> Vec<Event> {
    let mut greatest = BTreeMap::new();
    for event in &events {
        let stamp = greatest.entry(event.request).or_insert(event.stamp);
        *stamp = event.stamp.max(*stamp);
    }
    let counts = |it: &Event| greatest[&it.request] == it.stamp || it.is_write_of_its_own();
    events.into_iter().filter(counts).collect()
}

#[cfg(test)]
mod tests;
