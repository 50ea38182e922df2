//! Holds the dead letters that a client's request lists, retries or drops.
//!
//! A *dead letter* is the stored record of a job that has failed permanently. Its error message is
//! stored under a separate key, so that the message can be erased together with the job's event.

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_wire::codec::{Text, WireStamp};
use starling_wire::{Cursor, DeadJob, QueueRequest, QueueResponse, Request, Row, Version};

use super::records;
use crate::consumers::state_table;
use crate::peer::{EventName, QueueAsk};

/// A page of dead letters, whose error messages are filled in by further reads.
#[derive(Debug)]
pub(super) struct LetterPage {
    /// The letters, indexed by the keys of their error messages. Those keys sort in the same order
    /// as the letters.
    letters: BTreeMap<Bytes, DeadJob>,
    errors_prefix: String,
    next: Option<(u32, u64)>,
}

impl LetterPage {
    /// Decodes a page of a queue's stored dead letters. The ids of keyspace and queue identify the queue.
    pub(super) fn new((keyspace, id): (u64, u64), rows: &[Row], cursor: Option<Cursor>) -> Self {
        let letters = rows.iter().filter_map(|row| records::decode(&row.version.payload));
        Self {
            letters: letters.map(|job| (records::error_key(keyspace, id, &job), job)).collect(),
            errors_prefix: records::errors_prefix(keyspace, id),
            next: cursor.and_then(|cursor| records::dead_place(&cursor.after?)),
        }
    }

    /// The request that reads the first page of error messages. `None` if there are no letters.
    pub(super) fn first_errors(&self) -> Option<Request> {
        let (first, _) = self.letters.first_key_value()?;
        self.errors_after(&first[..first.len() - 1])
    }

    /// Copies a page of error messages into their letters. Returns the request for the next page if
    /// one is needed.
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

/// The dead letters that a request retries or drops, each with the version stamp of its stored
/// record.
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

    /// The letters, in the order in which the partitions' servers report their outcomes.
    pub(super) fn letters(&self) -> impl Iterator<Item = &DeadJob> {
        self.by_partition.values().flatten().map(|(letter, _)| letter)
    }

    /// Builds the request for each partition's server that retries or drops the letters of that
    /// partition.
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
