//! [`Spread`]: a read of all partitions of a keyspace, whose results are merged by key and stamp.
//! A topic may have a key in any partition, and a range of keys lies in all of them.
//!
//! Invariants:
//!
//! - Each partition is read at the level, as any other read does. If one fails, all does.
//! - At most [`READ_PARTITIONS_MAX`] are read at a time, and their results are merged at once, so
//!   memory is bounded.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use starling_clock::Stamp;
use starling_storage::batch::{KEYLESS_MARKER, RecordKeys};
use starling_storage::{Event, LogId, Partitioning};
use starling_wire::PAGE_BYTES_MAX;

use super::answer::{ReadFailure, ReadValue};
use super::key::Question;
use super::reader::Reader;
use super::route::Terms;
use super::rows::{Rows, Wanted};
use crate::base::asks::AskId;
use crate::base::limits::READ_PARTITIONS_MAX;
use crate::base::whole;
use crate::clock::instant::Instant;
use crate::keyspaces::Keyspace;
use crate::peer::KeyRange;
use crate::runtime::asker::Asker;
use crate::runtime::kernel::Kernel;

/// The low bits of a question's number are those of its reader, and the others name the reader.
const ASK_BITS: u32 = 16;
/// A partition is asked for at least this many rows.
const ROWS_MIN: u32 = 64;

/// A read of many partitions, and its merged result so far.
#[derive(Debug)]
pub(crate) struct Spread {
    terms: Terms,
    partitioning: Partitioning,
    is_topic: bool,
    /// The ring partitions to read, and whether for their records without keys. Those come last, in
    /// the order of their keys.
    waiting: VecDeque<(u32, bool)>,
    /// By their numbers, with their ring partitions.
    readers: BTreeMap<u16, (u32, Reader)>,
    next: u16,
    merged: Merged,
}

#[derive(Debug)]
enum Merged {
    Key { key: Bytes, question: Question, versions: Versions },
    Range { wanted: Wanted, each: Wanted, rows: Rows },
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
        terms: Terms,
        key: &Bytes,
        question: Question,
    ) -> Self {
        let is_reserved = key.starts_with(RecordKeys::of_keyspace(keyspace.id).prefix());
        let is_marker = *key == KEYLESS_MARKER;
        let mut spread = Self::new(
            kernel,
            keyspace,
            terms,
            Merged::Key { key: key.clone(), question, versions: Versions::default() },
        );
        let is_in = |partition| {
            key.starts_with(RecordKeys::of_log(LogId { keyspace: keyspace.id, partition }).prefix())
        };
        spread.waiting.retain(|&(partition, is_keyless)| {
            !is_marker && is_keyless == is_reserved && (!is_keyless || is_in(partition))
        });
        spread
    }

    /// Reads a page of a range.
    pub(super) fn of_range(
        kernel: &Kernel,
        keyspace: &Keyspace,
        terms: Terms,
        wanted: Wanted,
    ) -> Self {
        // Keys are mostly spread evenly, but those of one partition key are not.
        let share = (2 * wanted.limit / keyspace.partitions()).max(ROWS_MIN).min(wanted.limit);
        let limit = if keyspace.settings.kind.separator().is_some() { wanted.limit } else { share };
        // A delete in one partition of a topic hides what the others have.
        let each = Wanted {
            keys: wanted.keys.clone(),
            limit,
            deletes: wanted.deletes || keyspace.is_topic(),
        };
        Self::new(kernel, keyspace, terms, Merged::Range { wanted, each, rows: Rows::default() })
    }

    fn new(kernel: &Kernel, keyspace: &Keyspace, terms: Terms, merged: Merged) -> Self {
        let (partitioning, is_topic) = (kernel.cluster.partitioning(keyspace), keyspace.is_topic());
        let mut partitions: Vec<u32> =
            (0..keyspace.partitions()).map(|it| partitioning.ring_partition(it)).collect();
        partitions.sort_unstable();
        if matches!(&merged, Merged::Range { wanted, .. } if wanted.keys.descending) {
            partitions.reverse();
        }
        let sources = [false, true].into_iter().filter(|is_keyless| is_topic || !is_keyless);
        let waiting = sources
            .flat_map(|is_keyless| partitions.iter().map(move |it| (*it, is_keyless)))
            .collect();
        Self { terms, partitioning, is_topic, waiting, readers: BTreeMap::new(), next: 0, merged }
    }

    /// The reader that asked a question, and its own number of that.
    pub(super) fn reader_of(&mut self, ask: AskId) -> Option<(&mut Reader, AskId)> {
        let (_, reader) = self.readers.get_mut(&u16::try_from(ask.0 >> ASK_BITS).ok()?)?;
        Some((reader, AskId(ask.0 % (1 << ASK_BITS))))
    }

    pub(super) fn readers(&mut self) -> impl Iterator<Item = &mut Reader> {
        self.readers.values_mut().map(|(_, reader)| reader)
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.readers.values().filter_map(|(_, reader)| reader.poll_timeout()).min()
    }

    /// As [`Reader::drive`].
    pub(super) fn drive(
        &mut self,
        asker: &mut Asker<'_>,
    ) -> Option<Result<ReadValue, ReadFailure>> {
        loop {
            self.begin(asker.kernel);
            if self.readers.is_empty() {
                return Some(Ok(self.finish()));
            }
            let mut results = Vec::new();
            self.readers.retain(|&number, (partition, reader)| {
                let result =
                    reader.drive_part(asker, u32::from(number) << ASK_BITS, Some(*partition));
                let goes_on = result.is_none();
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
        while let Some(&(partition, is_keyless)) = self.waiting.front()
            && self.readers.len() < if is_keyless { 1 } else { READ_PARTITIONS_MAX }
        {
            self.waiting.pop_front();
            let log = LogId { keyspace: self.terms.keyspace, partition };
            let range =
                |wanted| self.terms.range(kernel, log, self.partitioning, wanted, is_keyless);
            let reader = match &self.merged {
                Merged::Key { key, .. } if is_keyless => range(Wanted {
                    keys: KeyRange::after(key.clone(), None),
                    limit: 1,
                    deletes: true,
                }),
                Merged::Key { key, question, .. } => {
                    self.terms.key(kernel, log, key.clone(), question.clone())
                }
                Merged::Range { wanted, rows, .. } if is_keyless => {
                    let keys = RecordKeys::of_log(log);
                    let is_reached = |bound: &Bytes| {
                        bound.starts_with(keys.prefix())
                            || wanted.keys.precedes(keys.prefix(), bound)
                    };
                    if !wanted.keys.meets(keys.prefix())
                        || !rows.bound.as_ref().is_none_or(is_reached)
                    {
                        continue;
                    }
                    range(wanted.clone())
                }
                Merged::Range { each, .. } => range(each.clone()),
            };
            self.readers.insert(self.next, (partition, reader));
            self.next = self.next.wrapping_add(1);
        }
    }

    fn merge(&mut self, value: ReadValue) {
        match (&mut self.merged, value) {
            (Merged::Range { wanted, rows, .. }, ReadValue::Page { rows: mut events, cursor }) => {
                events.retain(|event| !self.is_topic || event.key != KEYLESS_MARKER);
                rows.add(wanted, &events, cursor.and_then(|(_, key)| key).as_ref());
            }
            (Merged::Range { .. }, _) => unreachable!("a range answers with a page"),
            (Merged::Key { key, question, versions }, value) => match value {
                ReadValue::Newest(event) => {
                    versions.add(question, event.into_iter().collect(), false);
                }
                ReadValue::Versions { events, more } => versions.add(question, events, more),
                ReadValue::NotKept { oldest } => {
                    versions.oldest = versions.oldest.max(Some(oldest));
                }
                ReadValue::Page { mut rows, .. } => {
                    rows.retain(|row| row.key == *key && question.covers(row.stamp));
                    versions.add(question, rows, false);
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
            Merged::Key { question, versions, .. } => {
                let Versions { events, bound, oldest } = std::mem::take(versions);
                match (&*question, oldest) {
                    (&Question::Versions { from, .. }, _)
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

impl Versions {
    /// Adds the events of a partition, which has `more` beyond them.
    fn add(&mut self, question: &Question, events: Vec<Event>, more: bool) {
        let (descending, limit) = match *question {
            Question::Versions { descending, limit, .. } => (descending, limit as usize),
            Question::Newest { .. } | Question::Attempt { .. } => (true, 1),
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
