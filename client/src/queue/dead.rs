//! [`DeadLetter`]: a job that has failed for good, and the requests about such jobs.
//!
//! Nodes store only which event a letter is about, so that erasures need not find a copy. Its value
//! is read here: from the log, or else from the history of its key.

use std::collections::BTreeSet;
use std::time::SystemTime;

use bytes::Bytes;
use starling_clock::Stamp;
use starling_wire::{DeadJob, QUEUE_BATCH_MAX, QueueRequest, QueueResponse};

use super::Queue;
use super::events::Events;
use crate::client::Client;
use crate::due::time_of;
use crate::error::ClientError;
use crate::event::Version;
use crate::keyspace::Keyspace;

/// A page ends with the letter that brings its keys and values to this many bytes.
const PAGE_BYTES_MAX: usize = 4 << 20;

/// The first data format in which a job's event can come from the history of its key.
const REVIVAL_FORMAT: u32 = 6;

/// A page of dead letters.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeadLetters {
    /// The letters, by partition and offset. A page may be short or empty although more follow.
    pub letters: Vec<DeadLetter>,
    /// The `after` of the next page; `None` after the last page.
    pub next: Option<(u32, u64)>,
}

/// A job that has used up its attempts, or that a worker has given up.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeadLetter {
    /// The partition of its event.
    pub partition: u32,
    /// The offset of its event.
    pub offset: u64,
    /// The key of its event.
    pub key: Bytes,
    /// The stamp of its event.
    pub stamp: Stamp,
    /// How many attempts were made.
    pub attempts: u32,
    /// Why the last attempt has failed. Empty if the event is erased, because it may quote the value.
    pub error: String,
    /// When the last attempt has failed.
    pub died: SystemTime,
    /// The event; `None` if neither the log nor the key's history has it any more.
    pub version: Option<Version>,
    /// Whether the log still has the event. Otherwise it was read from the key's history.
    pub is_in_log: bool,
}

impl Queue {
    /// Returns up to `limit` dead letters, 1 to 1,000, with their events. `after` is the partition
    /// and the offset of the last letter of the previous page. A page ends early at about 4 MiB.
    ///
    /// # Errors
    /// A [`ClientError`] if a request is refused or times out.
    pub async fn dead_letters(
        &self,
        after: Option<(u32, u64)>,
        limit: u32,
    ) -> Result<DeadLetters, ClientError> {
        let response = self.ask(QueueRequest::DeadLetters { after, limit }).await?;
        let QueueResponse::DeadLetters { letters: jobs, mut next } = response else {
            return Err(ClientError::unexpected());
        };
        let mut letters: Vec<DeadLetter> = Vec::new();
        if jobs.is_empty() {
            return Ok(DeadLetters { letters, next });
        }
        let mut events = Box::pin(Events::open(&self.shared)).await?;
        let mut bytes = 0;
        for job in jobs.0 {
            if PAGE_BYTES_MAX <= bytes {
                next = letters.last().map(|last| (last.partition, last.offset));
                break;
            }
            let letter = Box::pin(letter_of(&mut events, job)).await?;
            bytes += letter.key.len() + letter.version.as_ref().map_or(0, size_of_version);
            letters.push(letter);
        }
        Ok(DeadLetters { letters, next })
    }

    /// Makes jobs of the dead letters at these partitions and offsets again, with all their
    /// attempts. Returns how many it has found. A letter stays if its
    /// [event](DeadLetter::version) is no longer kept. A partition takes a few thousand jobs at a time
    /// whose events only the histories of their keys have.
    ///
    /// # Errors
    /// A [`ClientError`] if a request is refused or times out. Some letters may be retried then.
    pub async fn retry_dead(&self, places: &[(u32, u64)]) -> Result<u32, ClientError> {
        let partitions = self.progress().await?.partitions;
        let mut events = Box::pin(Events::open(&self.shared)).await?;
        let in_order: BTreeSet<(u32, u64)> = places.iter().copied().collect();
        let mut in_log = Vec::new();
        let mut beyond_log = BTreeSet::new();
        for place @ (partition, offset) in in_order {
            if partitions.get(partition as usize).is_none_or(|known| known.end <= offset) {
                continue;
            }
            if Box::pin(events.in_log(partition, offset)).await?.is_some() {
                in_log.push(place);
            } else {
                beyond_log.insert(place);
            }
        }
        let retried = self.change_jobs(&in_log, QueueRequest::RetryDead).await?;
        let client = Client { inner: self.shared.client.clone() };
        if beyond_log.is_empty() || client.format().await? < REVIVAL_FORMAT {
            return Ok(retried);
        }
        let in_history = Box::pin(self.with_events(beyond_log)).await?;
        let revived = self.change_jobs(&in_history, QueueRequest::ReviveDead).await?;
        Ok(retried.saturating_add(revived))
    }

    /// Those of the places that have a letter whose event can be shown.
    async fn with_events(
        &self,
        mut places: BTreeSet<(u32, u64)>,
    ) -> Result<Vec<(u32, u64)>, ClientError> {
        let mut found = Vec::new();
        while let Some(&(partition, offset)) = places.first() {
            let after = match offset.checked_sub(1) {
                Some(before) => Some((partition, before)),
                None => partition.checked_sub(1).map(|before| (before, u64::MAX)),
            };
            let limit = u32::try_from(places.len()).unwrap_or(u32::MAX).min(QUEUE_BATCH_MAX);
            let page = self.dead_letters(after, limit).await?;
            let shown = page.letters.iter().filter(|letter| letter.version.is_some());
            let shown = shown.map(|letter| (letter.partition, letter.offset));
            found.extend(shown.filter(|place| places.contains(place)));
            places.retain(|place| page.next.is_some_and(|last| last < *place));
        }
        Ok(found)
    }

    /// Forgets the dead letters at these partitions and offsets. Returns how many it has found.
    ///
    /// # Errors
    /// A [`ClientError`] if a request is refused or times out. Some letters may be dropped then.
    pub async fn drop_dead(&self, places: &[(u32, u64)]) -> Result<u32, ClientError> {
        self.change_jobs(places, QueueRequest::DropDead).await
    }
}

fn size_of_version(version: &Version) -> usize {
    let headers = version.attributes.headers.iter();
    let headers = headers.map(|(name, value)| name.len() + value.as_ref().map_or(0, Bytes::len));
    version.payload.len() + headers.sum::<usize>()
}

/// Adds its event to a dead letter.
async fn letter_of(events: &mut Events, job: DeadJob) -> Result<DeadLetter, ClientError> {
    let DeadJob { partition, offset, key, stamp, attempts, error, died_ms } = job;
    let logged = events
        .in_log(partition, offset)
        .await?
        .map(|change| change.version)
        .filter(|it| it.stamp == stamp.0);
    let is_in_log = logged.is_some();
    let found =
        if is_in_log { logged } else { in_history(&events.keyspace, &key.0, stamp.0).await? };
    let is_erased = found.as_ref().is_some_and(Version::is_erased);
    Ok(DeadLetter {
        partition,
        offset,
        key: key.0,
        stamp: stamp.0,
        attempts,
        error: if is_erased { String::new() } else { error.0 },
        died: time_of(died_ms),
        version: found.filter(|it| it.stamp == stamp.0),
        is_in_log,
    })
}

/// The version of a key at `stamp`. If that is not kept, the oldest one that is, which shows whether
/// an erasure has removed it.
async fn in_history(
    keyspace: &Keyspace,
    key: &Bytes,
    stamp: Stamp,
) -> Result<Option<Version>, ClientError> {
    let read = |at: Stamp| keyspace.get(key.clone()).at(at).with_deletes();
    let mut found = read(stamp).await;
    if let Err(ClientError::NotKept { oldest }) = found {
        found = read(oldest).await;
    }
    match found {
        // Records without a key, and topics without a key index, have no history.
        Err(ClientError::NotKept { .. } | ClientError::Refused(_)) => Ok(None),
        other => other,
    }
}
