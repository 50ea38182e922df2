//! The dead letters that an errand has read: a page that it lists, or those that it removes.

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_wire::codec::{Text, WireStamp};
use starling_wire::{Cursor, DeadJob, QueueRequest, QueueResponse, Request, Row, Version};

use super::records;
use crate::consumers::state_table;
use crate::peer::{EventName, QueueAsk};

/// A page of letters, whose errors are stored apart.
#[derive(Debug)]
pub(super) struct LetterPage {
    /// By the keys of their errors, which have the order of the letters.
    letters: BTreeMap<Bytes, DeadJob>,
    errors_prefix: String,
    next: Option<(u32, u64)>,
}

impl LetterPage {
    /// Takes the rows of the queue with this keyspace and id.
    pub(super) fn new((keyspace, id): (u64, u64), rows: &[Row], cursor: Option<Cursor>) -> Self {
        let letters = rows.iter().filter_map(|row| records::decode(&row.version.payload));
        Self {
            letters: letters.map(|job| (records::error_key(keyspace, id, &job), job)).collect(),
            errors_prefix: records::errors_prefix(keyspace, id),
            next: cursor.and_then(|cursor| records::dead_place(&cursor.after?)),
        }
    }

    /// The first request for the errors; `None` if the page is empty.
    pub(super) fn first_errors(&self) -> Option<Request> {
        let (first, _) = self.letters.first_key_value()?;
        self.errors_after(&first[..first.len() - 1])
    }

    /// Takes a page of errors, and returns the request for the next one if that is needed.
    pub(super) fn handle_errors(
        &mut self,
        rows: &[Row],
        cursor: Option<Cursor>,
    ) -> Option<Request> {
        for row in rows {
            if let Some(letter) = self.letters.get_mut(&row.key.0) {
                letter.error = Text(String::from_utf8_lossy(&row.version.payload).into_owned());
            }
        }
        self.errors_after(&cursor?.after?)
    }

    fn errors_after(&self, after: &[u8]) -> Option<Request> {
        let left = self.letters.keys().filter(|key| after < &key[..]).count();
        let limit = u32::try_from(left).unwrap_or(u32::MAX);
        (left > 0).then(|| state_table::range(&self.errors_prefix, Some(after), limit))
    }

    pub(super) fn take_response(&mut self) -> QueueResponse {
        let letters = std::mem::take(&mut self.letters).into_values().collect();
        QueueResponse::DeadLetters { letters, next: self.next }
    }
}

/// The letters that a request retries or drops, each with the stamp of its record.
#[derive(Debug, Default)]
pub(super) struct FoundLetters {
    by_partition: BTreeMap<u32, Vec<(DeadJob, WireStamp)>>,
}

impl FoundLetters {
    pub(super) fn add(&mut self, record: &Version) {
        if let Some(letter) = records::decode::<DeadJob>(&record.payload) {
            self.by_partition.entry(letter.partition).or_default().push((letter, record.stamp));
        }
    }

    /// The letters, in the order in which the servers answer for them.
    pub(super) fn letters(&self) -> impl Iterator<Item = &DeadJob> {
        self.by_partition.values().flatten().map(|(letter, _)| letter)
    }

    /// What the server of each partition is asked.
    pub(super) fn asks(&self, request: &QueueRequest) -> impl Iterator<Item = (u32, QueueAsk)> {
        self.by_partition.iter().map(move |(&partition, found)| {
            let ask = if matches!(request, QueueRequest::ReviveDead(_)) {
                let with_event = |(letter, stamp): &(DeadJob, WireStamp)| {
                    (
                        letter.offset,
                        *stamp,
                        EventName { key: letter.key.clone(), stamp: letter.stamp },
                    )
                };
                QueueAsk::Revive { partition, letters: found.iter().map(with_event).collect() }
            } else {
                let letters = found.iter().map(|(letter, stamp)| (letter.offset, *stamp)).collect();
                let retry = matches!(request, QueueRequest::RetryDead(_));
                QueueAsk::Remove { partition, letters, retry }
            };
            (partition, ask)
        })
    }
}
