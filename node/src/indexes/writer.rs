//! [`Writer`]: updates the index entries of one partition. An *entry* maps a field value to a key.
//! A *reverse entry* maps the key to its indexed value, so that the old entry can be found and
//! deleted.
//!
//! Invariants:
//!
//! - Entries and state are one append, on condition that the state is unchanged. So a second
//!   writer, or a stalled one, does no harm.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use starling_client::{ClientError, Cursor, Keyspace, Level, Stamp};
use starling_wire::{APPEND_BYTES_MAX, APPEND_EVENTS_MAX, KEY_SIZE_MAX};

use super::layout::{self, Keys, Progress, Stage, State, VALUE_BYTES_MAX};

/// The most keys in a batch. Each key takes up to three events of the append, and the state takes
/// one.
pub(super) const KEYS_MAX: u32 = 340;
/// How many reverse entries are read concurrently.
const SMALL_READS: usize = 128;

const _: () = assert!(3 * (KEYS_MAX as usize) < APPEND_EVENTS_MAX);

/// The new values of the reverse entries of some keys; `None` for a key that has no value.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) keys: BTreeMap<Bytes, Option<Bytes>>,
    /// An upper bound on the size of the events for these keys, in bytes.
    bytes: usize,
}

impl Batch {
    pub(super) fn add(&mut self, key: &[u8], value: Option<Bytes>) {
        self.bytes += 5 * key.len() + 3 * (VALUE_BYTES_MAX + 64);
        // Copy the key: it shares its buffer with values, which would otherwise stay in memory.
        self.keys.insert(Bytes::copy_from_slice(key), value);
    }

    /// Whether the batch is full. The limit leaves room for one more key of the largest size, and
    /// for the state.
    pub(super) fn is_full(&self) -> bool {
        KEYS_MAX as usize <= self.keys.len() || APPEND_BYTES_MAX <= self.bytes + 16 * KEY_SIZE_MAX
    }
}

pub(super) struct Writer {
    entries: Keyspace,
    pub(super) keys: Keys,
    pub(super) state: State,
    /// The stamp of the stored state.
    pub(super) version: Option<Stamp>,
}

impl Writer {
    pub(super) async fn open(entries: Keyspace, partition: u32) -> Result<Self, ClientError> {
        let keys = Keys(partition);
        let stored = entries.get(keys.state()).level(Level::Quorum).await?;
        let state = match &stored {
            Some(stored) => layout::decode(&stored.payload)?,
            None => State {
                progress: Progress { partition, ..Progress::default() },
                ..State::default()
            },
        };
        Ok(Self { entries, keys, state, version: stored.map(|it| it.stamp) })
    }

    /// Whether the partition has no entries.
    pub(super) fn is_clear(&self) -> bool {
        self.state.progress.indexed == 0
    }

    /// Deletes a batch of entries, as a step of a sweep in which no key has a value. That makes it
    /// safe to stop after any step: an indexer then builds the entries again.
    pub(super) async fn clear_some(&mut self) -> Result<(), ClientError> {
        if self.state.progress.stage != Stage::Sweeping {
            self.state.progress.stage = Stage::Sweeping;
            self.state.after = None;
        }
        let cursor =
            Cursor { partition: self.keys.0, after: self.state.after.take().map(Into::into) };
        let scan = self.entries.scan(self.keys.reverse(b"")).from("").resume(cursor);
        let mut pages = scan.level(Level::Quorum).page_size(KEYS_MAX).pages();
        let mut batch = Batch::default();
        let rows = pages.next().await?.unwrap_or_default();
        self.state.after = pages.cursor().and_then(|it| it.after.as_ref()).map(|key| key.to_vec());
        for row in rows {
            batch.add(&layout::key_of(self.keys, &row), None);
            if batch.is_full() {
                self.state.after = Some(row.key.to_vec());
                break;
            }
        }
        self.commit(batch).await
    }

    /// Writes the entries that have changed for the keys of a batch, together with the state, and
    /// then publishes the progress.
    pub(super) async fn commit(&mut self, batch: Batch) -> Result<(), ClientError> {
        let entries = &self.entries;
        let keys = self.keys;
        let progress = &mut self.state.progress;
        let read = |key: &Bytes| entries.get(keys.reverse(key)).level(Level::Quorum).into_future();
        let stored: Vec<_> =
            stream::iter(batch.keys.keys()).map(read).buffered(SMALL_READS).try_collect().await?;
        let stored = stored.into_iter().map(|it| it.map(|version| version.payload));
        let changed: Vec<_> =
            batch.keys.into_iter().zip(stored).filter(|((_, new), old)| new != old).collect();
        for ((_, new), old) in &changed {
            for (value, step) in [(new, 1), (old, -1)] {
                let Some(value) = value else { continue };
                let count =
                    if value.is_empty() { &mut progress.skipped } else { &mut progress.indexed };
                *count = count.saturating_add_signed(step);
            }
        }

        let mut append =
            entries.append(keys.state()).expect(self.version).event(layout::encode(&self.state));
        for ((key, new), old) in changed {
            let entry = |value: &Option<Bytes>| {
                value
                    .as_ref()
                    .filter(|it| !it.is_empty())
                    .map(|it| keys.entry(&layout::position(it, &key)))
            };
            if let Some(entry) = entry(&old) {
                append = append.key(entry).delete();
            }
            if let Some(entry) = entry(&new) {
                append = append.key(entry).event(key.clone());
            }
            append = append.key(keys.reverse(&key));
            append = match new {
                Some(value) => append.event_with(value, layout::attributes(&key)),
                None => append.delete(),
            };
        }
        self.version = Some(append.await?.versions[0]);
        entries
            .put(keys.progress(), layout::encode(&self.state.progress))
            .level(Level::Quorum)
            .await
            .map(drop)
    }
}
