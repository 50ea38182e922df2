//! [`Facts`]: an indexed history, and the exemptions that checkers share.
//!
//! Invariants:
//!
//! - All attempts of one request are one write, which begins with the first attempt.
//! - Each event of an append is a write, under its own request id.
//! - Every missing event is excused by a named exemption: a [`Loss`] within the contract, the
//!   retention of its keyspace ([`Facts::may_be_dropped`]), or a delete below a proven floor
//!   ([`Facts::may_be_hidden`]).
//! - Losses before a moment at which all home replicas were equal
//!   ([`Equal`](crate::history::Equal)) do not add to later ones.
//!
//! It judges nothing.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_storage::{Action, Event, KeyspaceId, RequestId};
use starling_wire::Durability;

use super::losses::{Loss, Losses};
use super::placement::{Homes, Placement, Quorum};
use super::tally::{Counts, Excuse};
use crate::history::{Command, History, IncidentKind, KeyspaceFacts, Operation, Reply, Seen};

/// How far the clocks that measure ages may differ from the true time, in milliseconds: the skew
/// bound and rounding.
pub(super) const AGE_MARGIN_MS: u64 = 1_000;
/// How much too early an event may be stamped if nobody saw its stamp, in milliseconds: a node that
/// started alone continues from the time that it stored.
const UNSEEN_MARGIN_MS: u64 = 20_000;

/// Keyspace name and key.
pub(crate) type KeyOf<'a> = (&'a str, &'a Bytes);

/// The nodes that hold each event of a key, by stamp.
pub(crate) type Holders<'a> = BTreeMap<Stamp, Vec<(NodeId, &'a Event)>>;

/// All attempts of one request.
#[derive(Debug)]
pub(crate) struct Request<'a> {
    /// Indexes of the operations, in order.
    pub(crate) attempts: Vec<usize>,
    /// When the first attempt began.
    pub(crate) from_us: u64,
    /// Name of the keyspace.
    pub(crate) keyspace: &'a str,
    pub(crate) key: &'a Bytes,
    pub(crate) action: Action,
    pub(crate) payload: &'a Bytes,
}

/// An acknowledged write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Acked<'a> {
    /// Index of the operation.
    pub(crate) index: usize,
    /// When the request's first attempt began.
    pub(crate) begin_us: u64,
    /// When this attempt was answered.
    pub(crate) to_us: u64,
    pub(crate) stamp: Stamp,
    /// A newer event was known.
    pub(crate) superseded: bool,
    /// The home replicas that must have it, by its level and the epoch of its answer.
    pub(crate) quorum: Quorum,
    /// Home replicas that have it, according to the answer.
    pub(crate) acks: u8,
    pub(crate) action: Action,
    /// Its durability was `interval`.
    pub(crate) interval: bool,
    pub(crate) partition: u32,
    /// Coordinator of the attempt that was answered.
    pub(crate) coordinator: NodeId,
    pub(crate) keyspace: &'a KeyspaceFacts,
    pub(crate) request: RequestId,
}

impl Acked<'_> {
    /// Describes how home replicas may have lost the event by `until_us`.
    pub(crate) fn loss(&self, until_us: u64) -> Loss {
        Loss {
            stamp: self.stamp,
            from_us: self.begin_us,
            acked_us: self.to_us,
            until_us,
            required: self.quorum.required(),
            interval: self.interval,
        }
    }
}

/// What a read says about one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Told {
    /// The newest event.
    Newest(Stamp, Action),
    /// The key has no event.
    Nothing,
    /// A scan did not show the key: its newest event is a delete, or it has none.
    NotLive,
}

/// A read of one key, or what a scan says about one key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadOf {
    /// Index of the operation.
    pub(crate) index: usize,
    pub(crate) from_us: u64,
    pub(crate) to_us: u64,
    /// The replicas that had to answer.
    pub(crate) quorum: Quorum,
    /// The read was as of this stamp.
    pub(crate) at: Option<Stamp>,
    pub(crate) told: Told,
}

/// All operations on one key.
#[derive(Debug, Default)]
pub(crate) struct OfKey<'a> {
    /// Acknowledged writes, in the order of their answers.
    pub(crate) acked: Vec<Acked<'a>>,
    /// Answered reads, in the order in which they began.
    pub(crate) reads: Vec<ReadOf>,
    /// All attempts of deletes: the index of the operation, and the request id of the event.
    pub(crate) deletes: Vec<(usize, RequestId)>,
    /// All writes, in the order in which they began.
    pub(crate) writes: Vec<RequestId>,
    /// At least one write asked for durability `interval`.
    pub(crate) interval: bool,
    /// Partition of the key; computed when the first scan is indexed.
    partition: Option<u32>,
}

/// An indexed history.
#[derive(Debug)]
pub struct Facts<'a> {
    pub(crate) history: &'a History,
    pub(crate) requests: BTreeMap<RequestId, Request<'a>>,
    pub(crate) keys: BTreeMap<KeyOf<'a>, OfKey<'a>>,
    /// Which nodes hold which event at the end: by keyspace and key, then by stamp.
    pub(crate) held: BTreeMap<(KeyspaceId, &'a Bytes), Holders<'a>>,
    names: BTreeMap<KeyspaceId, &'a str>,
    /// Every stamp under which a request's event was seen in answers, tables or change logs.
    sightings: BTreeMap<RequestId, BTreeSet<Stamp>>,
    pub(super) losses: Losses,
    pub(super) placement: Placement<'a>,
    /// What the current checker has judged and excused.
    pub(super) counts: RefCell<Counts>,
}

impl<'a> Facts<'a> {
    /// Indexes a history.
    pub fn new(history: &'a History) -> Self {
        let mut facts = Self {
            history,
            requests: BTreeMap::new(),
            keys: BTreeMap::new(),
            held: BTreeMap::new(),
            names: BTreeMap::new(),
            sightings: BTreeMap::new(),
            losses: Losses::new(history),
            placement: Placement::new(history),
            counts: RefCell::default(),
        };
        for (name, keyspace) in &history.keyspaces {
            facts.names.insert(keyspace.id, name);
        }
        facts.names.extend(history.dropped.iter().map(|(&id, name)| (id, name.as_str())));
        for (index, operation) in history.operations.iter().enumerate() {
            facts.take_request(index, operation);
        }
        for (index, operation) in history.operations.iter().enumerate() {
            facts.take_operation(index, operation);
        }
        facts.take_scans();
        for of_key in facts.keys.values_mut() {
            of_key.acked.sort_by_key(|acked| acked.to_us);
            of_key.reads.sort_by_key(|read| read.from_us);
        }
        for (&node, replica) in &history.replicas {
            for event in &replica.events {
                let of_key = facts.held.entry((event.keyspace, &event.key)).or_default();
                of_key.entry(event.stamp).or_default().push((node, event));
            }
        }
        facts.take_sightings();
        facts
    }

    fn take_sightings(&mut self) {
        let mut sight = |request, stamp| {
            self.sightings.entry(request).or_default().insert(stamp);
        };
        for operation in &self.history.operations {
            match &operation.reply {
                Reply::Written { stamp, .. } => sight(operation.request, *stamp),
                Reply::Appended { .. } => {
                    for (request, _, stamp) in operation.written() {
                        sight(request, stamp);
                    }
                }
                Reply::Value(Some(seen)) => sight(seen.request, seen.stamp),
                Reply::Versions { versions, .. } => {
                    for seen in versions {
                        sight(seen.request, seen.stamp);
                    }
                }
                Reply::Rows { rows, .. } => {
                    for (_, seen) in rows {
                        sight(seen.request, seen.stamp);
                    }
                }
                Reply::None
                | Reply::Conflict(_)
                | Reply::Value(None)
                | Reply::NotKept
                | Reply::Created { .. }
                | Reply::Dropped { .. }
                | Reply::Committed
                | Reply::Offset(_)
                | Reply::Error { .. } => {}
            }
        }
        for replica in self.history.replicas.values() {
            let logged = replica.changes.iter().map(|change| &change.event);
            for event in replica.events.iter().chain(logged) {
                sight(event.request, event.stamp);
            }
        }
    }

    fn take_request(&mut self, index: usize, operation: &'a Operation) {
        let Some(key) = operation.key() else { return };
        let (keyspace, from_us) = (operation.keyspace.as_str(), operation.from_us);
        for (id, action, payload) in operation.events() {
            let new = Request { attempts: Vec::new(), from_us, keyspace, key, action, payload };
            let request = self.requests.entry(id).or_insert(new);
            request.attempts.push(index);
            request.from_us = request.from_us.min(from_us);
        }
    }

    fn take_operation(&mut self, index: usize, operation: &'a Operation) {
        let Some(keyspace) = self.history.keyspaces.get(&operation.keyspace) else { return };
        let Some(key) = operation.key() else { return };
        let of_key = self.keys.entry((operation.keyspace.as_str(), key)).or_default();
        let interval = matches!(operation.command, Command::Write { durability, .. }
            if durability.unwrap_or(keyspace.durability) == Durability::Interval);
        of_key.interval |= interval;
        for (request, action, _) in operation.events() {
            if action == Action::Delete {
                of_key.deletes.push((index, request));
            }
            // A write that was refused is sent as new again.
            if operation.attempt == 0 && self.requests[&request].attempts[0] == index {
                of_key.writes.push(request);
            }
        }
        let Some(to_us) = operation.to_us else { return };
        let partition = keyspace.partitioning.ring_partition_of(key);
        let Some(quorum) = self.placement.quorum(index, partition) else { return };
        let (superseded, acks) = match operation.reply {
            Reply::Written { superseded, acks, .. } => (superseded, acks),
            _ => (false, quorum.required()),
        };
        for (request, action, stamp) in operation.written() {
            of_key.acked.push(Acked {
                index,
                begin_us: self.requests.get(&request).map_or(0, |known| known.from_us),
                to_us,
                stamp,
                superseded,
                quorum,
                acks,
                action,
                interval,
                partition,
                coordinator: operation.coordinator,
                keyspace,
                request,
            });
        }
        match (&operation.command, &operation.reply) {
            (Command::Get { at, .. }, Reply::Value(value)) => {
                let (from_us, at) = (operation.from_us, *at);
                let told = value.as_ref().map_or(Told::Nothing, told);
                of_key.reads.push(ReadOf { index, from_us, to_us, quorum, at, told });
            }
            // An empty later page says nothing about the newest version.
            (Command::Versions { from, .. }, Reply::Versions { versions, more: false })
                if *from == Stamp::ZERO || !versions.is_empty() =>
            {
                let newest = versions.iter().max_by_key(|seen| seen.stamp);
                let (from_us, told) = (operation.from_us, newest.map_or(Told::Nothing, told));
                of_key.reads.push(ReadOf { index, from_us, to_us, quorum, at: None, told });
            }
            _ => {}
        }
    }

    /// A page of a scan covers every key with its prefix between the end of the previous page and
    /// its own end.
    fn take_scans(&mut self) {
        for (index, operation) in self.history.operations.iter().enumerate() {
            let Command::Scan { prefix, after, .. } = &operation.command else { continue };
            let (Reply::Rows { rows, end }, Some(to_us)) = (&operation.reply, operation.to_us)
            else {
                continue;
            };
            let Some(keyspace) = self.history.keyspaces.get(&operation.keyspace) else { continue };
            let shown: BTreeMap<&Bytes, &Seen> =
                rows.iter().map(|(key, seen)| (key, seen)).collect();
            let name = operation.keyspace.as_str();
            let with_prefix = self.keys.range_mut((name, prefix)..);
            for ((_, key), of_key) in
                with_prefix.take_while(|((of, key), _)| *of == name && key.starts_with(prefix))
            {
                let cut = keyspace.partitioning;
                let partition = *of_key.partition.get_or_insert_with(|| cut.partition_of(key));
                let place = (partition, Some(*key));
                let told = match shown.get(key) {
                    Some(seen) => told(seen),
                    // Outside of the page.
                    None if after.as_ref().is_some_and(|after| place <= after.as_tuple()) => {
                        continue;
                    }
                    None if end.as_ref().is_some_and(|end| end.as_tuple() < place) => continue,
                    None => Told::NotLive,
                };
                let quorum = self.placement.quorum(index, cut.ring_partition(partition));
                let (Some(quorum), from_us) = (quorum, operation.from_us) else { continue };
                of_key.reads.push(ReadOf { index, from_us, to_us, quorum, at: None, told });
            }
        }
    }

    /// The nodes that an acked write depends on from its epoch on.
    pub(crate) fn homes_of(&self, keyspace: &str, acked: &Acked<'_>) -> &Homes {
        &self.placement.stage(keyspace, acked.partition, acked.quorum.epoch).homes
    }

    /// Counts one subject as judged or excused; returns whether to judge it.
    pub(super) fn judges(&self, subject: &'static str, excuse: Option<Excuse>) -> bool {
        self.count(subject, excuse, 1);
        excuse.is_none()
    }

    /// Counts several subjects as judged or excused.
    pub(super) fn count(&self, subject: &'static str, excuse: Option<Excuse>, count: usize) {
        if count > 0 {
            self.counts.borrow_mut().entry(subject).or_default().add(excuse, count as u64);
        }
    }

    /// Every stamp under which an event of the request was seen.
    pub(crate) fn sightings(&self, request: RequestId) -> impl Iterator<Item = Stamp> {
        self.sightings.get(&request).into_iter().flatten().copied()
    }

    /// Whether the write that was seen with `stamp` was also seen with a stamp above `at`. Linear
    /// in all writes.
    pub(crate) fn is_later(&self, stamp: Stamp, at: Stamp) -> bool {
        let mut of_write = self.sightings.values().filter(|stamps| stamps.contains(&stamp));
        of_write.any(|stamps| stamps.last().is_some_and(|last| at < *last))
    }

    /// Whether retention may have dropped this version by `until_us` (G11: "within the keyspace's
    /// history retention"): there may be as many newer writes as it keeps, or a newer one that is
    /// old enough by true time (G5: wrong clocks "drop no data by age").
    pub(crate) fn may_be_dropped(&self, key: KeyOf<'_>, stamp: Stamp, until_us: u64) -> bool {
        let Some(keyspace) = self.history.keyspaces.get(key.0) else { return true };
        if keyspace.retention.of_key(key.1) == starling_storage::HistoryRetention::default() {
            return false;
        }
        // Its writes are not among the operations.
        let Some(of_key) = self.keys.get(&key) else { return keyspace.has_other_writers };
        let newer = of_key.writes.iter().filter_map(|id| self.requests.get(id).zip(Some(*id)));
        let newer = newer.filter(|(request, id)| {
            let mut sightings = self.sightings(*id).peekable();
            request.from_us <= until_us
                && (sightings.peek().is_none() || sightings.any(|sighting| stamp < sighting))
        });
        let now_ms = self.history.wall_ms.saturating_add(until_us / 1000);
        let (mut writes, mut is_old) = (0, false);
        for (request, id) in newer {
            writes += 1;
            let seen = self.sightings(id).find(|&sighting| stamp < sighting);
            let unseen_ms = self.history.wall_ms + request.from_us / 1000;
            let replaced_ms = seen
                .map_or(unseen_ms.saturating_sub(UNSEEN_MARGIN_MS), |seen| seen.time.physical_ms());
            let passed_ms = (now_ms + AGE_MARGIN_MS).saturating_sub(replaced_ms);
            is_old |= keyspace.retention.age_ms_max.is_some_and(|age_ms| age_ms < passed_ms);
        }
        let most =
            keyspace.retention.versions_max.map(|it| usize::try_from(it).unwrap_or(usize::MAX));
        is_old || most.is_some_and(|most| most <= writes)
    }

    /// Whether a proof may have let tombstones of the partition with this stamp go by `until_us`
    /// (G10).
    pub(crate) fn may_be_gone(&self, partition: u32, stamp: Stamp, until_us: u64) -> bool {
        self.history.floors.iter().any(|floor| {
            floor.partition == partition && floor.at_us <= until_us && stamp < floor.below
        })
    }

    /// Whether a delete at or above this stamp may be gone by then, with what it hides (G10): its
    /// stamp was seen below a floor, or nobody knows its stamp and the partition has a floor.
    pub(crate) fn may_be_hidden(
        &self,
        key: KeyOf<'_>,
        partition: u32,
        stamp: Stamp,
        until_us: u64,
    ) -> bool {
        let Some(of_key) = self.keys.get(&key) else {
            let has_other_writers =
                self.history.keyspaces.get(key.0).is_some_and(|it| it.has_other_writers);
            return has_other_writers && self.may_be_gone(partition, stamp, until_us);
        };
        of_key.deletes.iter().any(|&(index, request)| {
            let delete = &self.history.operations[index];
            let mut sightings = self.sightings(request).peekable();
            delete.from_us <= until_us
                && delete.may_have_happened()
                && match sightings.peek() {
                    None => self.may_be_gone(partition, stamp, until_us),
                    Some(_) => {
                        sightings.any(|it| stamp <= it && self.may_be_gone(partition, it, until_us))
                    }
                }
        })
    }

    /// The name of a keyspace.
    pub(crate) fn name(&self, keyspace: KeyspaceId) -> &'a str {
        self.names.get(&keyspace).copied().unwrap_or("?")
    }

    /// Whether the keyspace was dropped, or may have been: its contents disappear from one replica
    /// after the other (G10).
    pub(crate) fn is_dropped(&self, keyspace: KeyspaceId) -> bool {
        self.history.dropped.contains_key(&keyspace)
    }

    /// Whether the disk that a node has at that time was damaged. A new disk is no excuse.
    pub(crate) fn is_damaged(&self, node: NodeId, at_us: u64) -> bool {
        let incidents = self.history.incidents_of(node).filter(|it| it.at_us <= at_us);
        incidents.fold(false, |is_damaged, incident| match incident.what {
            IncidentKind::Damaged { .. } => true,
            IncidentKind::Wiped => false,
            _ => is_damaged,
        })
    }
}

/// A delete without a request stands for one that the other replicas have dropped, on a disk that
/// is older ([`Provenance::Forgotten`](starling_storage::Provenance::Forgotten)).
fn told(seen: &Seen) -> Told {
    if seen.action == Action::Delete && seen.request == RequestId::default() {
        return Told::Nothing;
    }
    Told::Newest(seen.stamp, seen.action)
}
