//! [`Spread`]: a read of all partitions of a keyspace, whose results are merged by key and stamp.
//! A topic may have a key in any partition, and a range of keys lies in all of them.
//!
//! Invariants:
//!
//! - Each partition is read at the level, as any other read does. If one fails, all does.
//! - Partitions with the same replicas are read together, with one request to a replica. Only reads
//!   of a key's past take them one by one: each has its own horizon.
//! - At most [`READ_PARTITIONS_MAX`] such parts are read at a time, and their results are merged at
//!   once, so memory is bounded.
//! - Records without keys take a round for each partition, so their page ends after [`PAGE_MS`].

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use starling_clock::Stamp;
use starling_storage::batch::{KEYLESS_MARKER, RecordKeys};
use starling_storage::{Event, LogId, Partitioning};
use starling_wire::PAGE_BYTES_MAX;

use super::answer::{ReadFailure, ReadValue};
use super::key::{KeyQuery, Payloads};
use super::range::Source;
use super::reader::Reader;
use super::route::ReadParams;
use super::rows::{Rows, Wanted};
use crate::base::limits::{PAGE_MS, QUERY_PARTITIONS_MAX, READ_PARTITIONS_MAX};
use crate::base::pending::RequestNumber;
use crate::base::quorum::Homes;
use crate::base::whole;
use crate::clock::instant::Instant;
use crate::keyspaces::Keyspace;
use crate::peer::KeyRange;
use crate::runtime::context::OperationContext;
use crate::runtime::kernel::Kernel;

/// The low bits of a request's number are those of its reader, and the others name the reader.
const NUMBER_BITS: u32 = 16;
/// A part is asked for at least this many rows, if the page has as many.
const ROWS_MIN: u32 = 64;

/// A read of many partitions, and its merged result so far.
#[derive(Debug)]
pub(crate) struct Spread {
    params: ReadParams,
    partitioning: Partitioning,
    is_topic: bool,
    payloads: Payloads,
    began: Instant,
    /// The records without keys of at least one partition were asked for.
    has_read_keyless: bool,
    /// The parts to read: ring partitions in ascending order.
    waiting: VecDeque<Vec<u32>>,
    /// The ring partitions whose records without keys are read after those, in the order of their keys.
    keyless: VecDeque<u32>,
    /// With their numbers and their ring partitions.
    readers: Vec<(u16, Vec<u32>, Reader)>,
    next: u16,
    merged: Merged,
    /// The ring partitions in which the finished parts of a range have passed many deletes.
    pub(super) tombstone_heavy: BTreeSet<u32>,
}

#[derive(Debug)]
enum Merged {
    Key {
        key: Bytes,
        query: KeyQuery,
        versions: Versions,
    },
    /// `is_even`: the keys of a page are likely to be spread evenly, as those of one partition key are not.
    Range {
        wanted: Wanted,
        is_even: bool,
        rows: Rows,
    },
}

/// The events of a key, as far as all answers cover them.
#[derive(Debug, Default)]
struct Versions {
    /// In the order that was asked for.
    events: Vec<Event>,
    /// The last stamp that is covered; `None`: all.
    bound: Option<Stamp>,
    /// Set if a partition has dropped versions: the oldest one from which all can be read.
    oldest: Option<Stamp>,
}

impl From<Spread> for Reader {
    fn from(spread: Spread) -> Self {
        Self::Spread(Box::new(spread))
    }
}

impl Spread {
    /// Reads a key of a topic.
    pub(crate) fn of_key(
        kernel: &Kernel,
        keyspace: &Keyspace,
        params: ReadParams,
        key: &Bytes,
        query: KeyQuery,
    ) -> Self {
        let is_joint = query == KeyQuery::Newest { at: Stamp::MAX };
        let merged = Merged::Key { key: key.clone(), query, versions: Versions::default() };
        let mut spread = Self::new(kernel, keyspace, params, merged);
        let partitions = ring_partitions(spread.partitioning);
        if RecordKeys::is_of_keyspace(key, keyspace.id) {
            let keys = |partition| RecordKeys::of_log(LogId { keyspace: keyspace.id, partition });
            spread
                .keyless
                .extend(partitions.iter().filter(|it| key.starts_with(keys(**it).prefix())));
        } else if *key != KEYLESS_MARKER {
            spread.waiting = parts(kernel, keyspace, &partitions, is_joint);
        }
        spread
    }

    /// Reads a page of a range.
    pub(super) fn of_range(
        kernel: &Kernel,
        keyspace: &Keyspace,
        params: ReadParams,
        wanted: Wanted,
    ) -> Self {
        let (descending, is_even) =
            (wanted.keys.descending, keyspace.settings.kind.separator().is_none());
        let merged = Merged::Range { wanted, is_even, rows: Rows::default() };
        let mut spread = Self::new(kernel, keyspace, params, merged);
        let mut partitions = ring_partitions(spread.partitioning);
        spread.waiting = parts(kernel, keyspace, &partitions, true);
        if spread.is_topic {
            if descending {
                partitions.reverse();
            }
            spread.keyless = partitions.into();
        }
        spread
    }

    fn new(kernel: &Kernel, keyspace: &Keyspace, params: ReadParams, merged: Merged) -> Self {
        let (partitioning, is_topic) = (kernel.cluster.partitioning(keyspace), keyspace.is_topic());
        let (waiting, keyless, readers) = (VecDeque::new(), VecDeque::new(), Vec::with_capacity(1));
        Self {
            params,
            partitioning,
            is_topic,
            payloads: Payloads::All,
            began: kernel.now.mono,
            has_read_keyless: false,
            waiting,
            keyless,
            readers,
            next: 0,
            merged,
            tombstone_heavy: BTreeSet::new(),
        }
    }

    /// Leaves out these ring partitions.
    pub(crate) fn without(mut self, partitions: &[u32]) -> Self {
        for part in &mut self.waiting {
            part.retain(|partition| !partitions.contains(partition));
        }
        self.waiting.retain(|part| !part.is_empty());
        self
    }

    pub(super) fn of_payloads(self, payloads: Payloads) -> Self {
        Self { payloads, ..self }
    }

    /// The reader that sent a request, and the number that the reader gave the request.
    pub(super) fn reader_of(
        &mut self,
        number: RequestNumber,
    ) -> Option<(&mut Reader, RequestNumber)> {
        let (.., reader) =
            self.readers.iter_mut().find(|it| u32::from(it.0) == number.0 >> NUMBER_BITS)?;
        Some((reader, RequestNumber(number.0 % (1 << NUMBER_BITS))))
    }

    pub(super) fn readers(&mut self) -> impl Iterator<Item = &mut Reader> {
        self.readers.iter_mut().map(|(.., reader)| reader)
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.readers.iter().filter_map(|(.., reader)| reader.poll_timeout()).min()
    }

    /// As [`Reader::drive`].
    pub(super) fn drive(
        &mut self,
        context: &mut OperationContext<'_>,
    ) -> Option<Result<ReadValue, ReadFailure>> {
        loop {
            self.begin(context.kernel);
            if self.readers.is_empty() {
                return Some(Ok(self.finish()));
            }
            let mut results = Vec::new();
            self.readers.retain_mut(|(number, partitions, reader)| {
                let result =
                    reader.drive_part(context, u32::from(*number) << NUMBER_BITS, partitions);
                let goes_on = result.is_none();
                if let (false, Reader::Range(range)) = (goes_on, reader) {
                    let many = context.kernel.limits.scan_deletes_many;
                    self.tombstone_heavy.extend(range.tombstone_heavy(many));
                }
                results.extend(result);
                goes_on
            });
            if results.is_empty() {
                return None;
            }
            for result in results {
                match result {
                    Ok(value) => self.merge(value),
                    Err(failure) => return Some(Err(failure)),
                }
            }
        }
    }

    /// Begins as many reads as there is room for. A log is searched only once it is known that the
    /// page reaches its records.
    fn begin(&mut self, kernel: &Kernel) {
        while self.readers.len() < READ_PARTITIONS_MAX
            && let Some(partitions) = self.waiting.pop_front()
        {
            let reader = self.read_keys(kernel, &partitions);
            self.add(partitions, reader);
        }
        while self.readers.is_empty()
            && let Some(partition) = self.keyless.pop_front()
        {
            let Some(wanted) = self.keyless_of(partition) else { continue };
            if self.has_read_keyless && PAGE_MS <= kernel.now.mono.since_ms(self.began) {
                self.end_before(partition);
                break;
            }
            self.has_read_keyless = true;
            let source = Source::Keyless(partition);
            self.add(
                Vec::new(),
                self.params.range(kernel, source, self.partitioning, wanted, false),
            );
        }
    }

    /// Ends the page right before the records without keys of a partition.
    fn end_before(&mut self, partition: u32) {
        let Merged::Range { wanted, rows, .. } = &mut self.merged else {
            unreachable!("a key is among the records of only one partition")
        };
        let keys = RecordKeys::of_log(LogId { keyspace: self.params.keyspace, partition });
        let mut covered = keys.prefix().to_vec();
        covered.extend(wanted.keys.descending.then_some(u8::MAX));
        rows.add(wanted, &[], Some(&Bytes::from(covered)));
        self.keyless.clear();
    }

    fn add(&mut self, partitions: Vec<u32>, reader: Reader) {
        self.readers.push((self.next, partitions, reader));
        self.next = self.next.wrapping_add(1);
    }

    fn read_keys(&self, kernel: &Kernel, partitions: &[u32]) -> Reader {
        let (wanted, is_even) = match &self.merged {
            Merged::Key { key, query, .. } => {
                let log = LogId { keyspace: self.params.keyspace, partition: partitions[0] };
                return self.params.key(kernel, log, key.clone(), query.clone(), self.payloads);
            }
            Merged::Range { wanted, is_even, .. } => (wanted, *is_even),
        };
        // With twice its fair share, a part rarely ends the page early.
        let share = |all: usize| {
            let twice = 2 * all * partitions.len() / self.partitioning.count() as usize;
            u32::try_from(if is_even { twice.min(all) } else { all })
                .expect("a page is not that large")
        };
        let limit = share(wanted.limit as usize).max(ROWS_MIN).min(wanted.limit);
        let source = if kernel.features().has_reads_across_partitions() {
            Source::Across { partitions: partitions.to_vec(), bytes: share(PAGE_BYTES_MAX) }
        } else {
            Source::Keys(partitions[0])
        };
        let wanted = Wanted { limit, ..wanted.clone() };
        self.params.range(kernel, source, self.partitioning, wanted, self.is_topic)
    }

    /// What is wanted of a partition's records without keys, if the read reaches them.
    fn keyless_of(&self, partition: u32) -> Option<Wanted> {
        match &self.merged {
            Merged::Key { key, .. } => {
                Some(Wanted { keys: KeyRange::after(key.clone(), None), limit: 1, deletes: true })
            }
            Merged::Range { wanted, rows, .. } => {
                let keys = RecordKeys::of_log(LogId { keyspace: self.params.keyspace, partition });
                let is_reached = |bound: &Bytes| {
                    bound.starts_with(keys.prefix()) || wanted.keys.precedes(keys.prefix(), bound)
                };
                (rows.bound.as_ref().is_none_or(is_reached) && wanted.keys.meets(keys.prefix()))
                    .then(|| wanted.clone())
            }
        }
    }

    fn merge(&mut self, value: ReadValue) {
        match (&mut self.merged, value) {
            (Merged::Range { wanted, rows, .. }, ReadValue::Page { rows: mut events, cursor }) => {
                events.retain(|event| !self.is_topic || event.key != KEYLESS_MARKER);
                rows.add(wanted, &events, cursor.and_then(|(_, key)| key).as_ref());
            }
            (Merged::Range { .. }, _) => unreachable!("a range answers with a page"),
            (Merged::Key { key, query, versions }, value) => match value {
                ReadValue::Newest(event) => {
                    versions.add(query, event.into_iter().collect(), false);
                }
                ReadValue::Versions { events, more } => versions.add(query, events, more),
                ReadValue::NotKept { oldest } => {
                    versions.oldest = versions.oldest.max(Some(oldest));
                }
                ReadValue::Page { mut rows, .. } => {
                    rows.retain(|row| row.key == *key && query.covers(row.stamp));
                    versions.add(query, rows, false);
                }
            },
        }
    }

    fn finish(&mut self) -> ReadValue {
        match &mut self.merged {
            Merged::Range { wanted, rows, .. } => {
                rows.end_between(&wanted.keys, self.partitioning);
                let Rows { mut events, bound } = std::mem::take(rows);
                events.retain(|event| wanted.shows(event));
                ReadValue::Page { rows: events, cursor: bound.map(|key| (0, Some(key))) }
            }
            Merged::Key { query, versions, .. } => {
                let Versions { events, bound, oldest } = std::mem::take(versions);
                match (&*query, oldest) {
                    (&KeyQuery::Versions { from, .. }, _)
                        if oldest.is_none() || (from == Stamp::ZERO && !events.is_empty()) =>
                    {
                        ReadValue::Versions { events, more: bound.is_some() }
                    }
                    (_, Some(oldest)) => ReadValue::NotKept { oldest },
                    (_, None) => ReadValue::Newest(events.into_iter().next()),
                }
            }
        }
    }
}

/// The ring partitions of a keyspace, in ascending order.
fn ring_partitions(partitioning: Partitioning) -> Vec<u32> {
    let mut partitions: Vec<u32> =
        (0..partitioning.count()).map(|it| partitioning.ring_partition(it)).collect();
    partitions.sort_unstable();
    partitions
}

/// Divides partitions into the parts of a read: by their replicas if it `is_joint`, or else one by one.
fn parts(
    kernel: &Kernel,
    keyspace: &Keyspace,
    partitions: &[u32],
    is_joint: bool,
) -> VecDeque<Vec<u32>> {
    if !is_joint || !kernel.features().has_reads_across_partitions() {
        return partitions.iter().map(|partition| vec![*partition]).collect();
    }
    let mut parts: Vec<(Homes, Vec<u32>)> = Vec::new();
    for &partition in partitions {
        let homes = kernel.cluster.homes(keyspace, partition).sorted();
        match parts.iter_mut().rfind(|(of_part, _)| *of_part == homes) {
            Some((_, part)) if part.len() < QUERY_PARTITIONS_MAX => part.push(partition),
            _ => parts.push((homes, vec![partition])),
        }
    }
    parts.into_iter().map(|(_, part)| part).collect()
}

impl Versions {
    /// Adds the events of a partition, which has `more` beyond them.
    fn add(&mut self, query: &KeyQuery, events: Vec<Event>, more: bool) {
        let (descending, limit) = match *query {
            KeyQuery::Versions { descending, limit, .. } => (descending, limit as usize),
            KeyQuery::Newest { .. } | KeyQuery::Attempt { .. } => (true, 1),
        };
        let place = |stamp: Stamp| if descending { !stamp.to_bits() } else { stamp.to_bits() };
        let covered = events.last().filter(|_| more).map(|last| last.stamp);
        self.events.extend(events);
        self.events.sort_by_key(|event| place(event.stamp));
        let before = self
            .events
            .iter()
            .scan(0, |bytes, it| Some(std::mem::replace(bytes, *bytes + it.data_size())));
        let count = before.take(limit).take_while(|bytes| *bytes < PAGE_BYTES_MAX).count();
        let full = whole::page_end(&self.events[..count], descending)
            .filter(|_| count < self.events.len());
        self.bound =
            [self.bound, covered, full].into_iter().flatten().min_by_key(|stamp| place(*stamp));
        self.events
            .retain(|event| self.bound.is_none_or(|bound| place(event.stamp) <= place(bound)));
    }
}
