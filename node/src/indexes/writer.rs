//! [`Writer`]: updates the index entries of one partition. An *entry* maps a field value to a key.
//! A *reverse entry* maps the key to its indexed value, so that the old entry can be found and
//! deleted.
//!
//! Invariants:
//!
//! - Entries and state are one append, on condition that the state is unchanged. So a second
//!   writer, or a stalled one, does no harm.
//! - A batch may need several appends, but all entries of a key change in one of them.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use starling_client::{ClientError, Cursor, Keyspace, Level, Stamp};
use starling_wire::{APPEND_BYTES_MAX, APPEND_EVENTS_MAX};

use super::events::Events;
use super::layout::{self, Keys, Progress, Stage, State};

/// The most keys in a batch. Outside arrays, each key takes up to three events of an append, and the
/// state takes one.
pub(super) const KEYS_MAX: u32 = 340;
/// How many reverse entries are read concurrently.
const SMALL_READS: usize = 128;

const _: () = assert!(3 * (KEYS_MAX as usize) < APPEND_EVENTS_MAX);

/// The new values of the reverse entries of some keys; `None` for a key that has no value.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) keys: BTreeMap<Bytes, Option<Bytes>>,
    /// The size of these keys and values, in bytes.
    bytes: usize,
}

impl Batch {
    pub(super) fn add(&mut self, key: &[u8], value: Option<Bytes>) {
        self.bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
        // Copy the key: it shares its buffer with values, which would otherwise stay in memory.
        self.keys.insert(Bytes::copy_from_slice(key), value);
    }

    pub(super) fn is_full(&self) -> bool {
        KEYS_MAX as usize <= self.keys.len() || APPEND_BYTES_MAX / 4 <= self.bytes
    }
}

pub(super) struct Writer {
    entries: Keyspace,
    pub(super) keys: Keys,
    pub(super) state: State,
    /// The state of the last append.
    stored: State,
    /// The stamp of the stored state.
    pub(super) version: Option<Stamp>,
}

impl Writer {
    pub(super) async fn open(entries: Keyspace, partition: u32) -> Result<Self, ClientError> {
        let keys = Keys(partition);
        let stored = entries.get(keys.state()).level(Level::Quorum).await?;
        let state: State = match &stored {
            Some(stored) => layout::decode(&stored.payload)?,
            None => State {
                progress: Progress { partition, ..Progress::default() },
                ..State::default()
            },
        };
        let version = stored.map(|it| it.stamp);
        Ok(Self { entries, keys, stored: state.clone(), state, version })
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
        let entries = self.entries.clone();
        let keys = self.keys;
        let read = |key: &Bytes| entries.get(keys.reverse(key)).level(Level::Quorum).into_future();
        let stored: Vec<_> =
            stream::iter(batch.keys.keys()).map(read).buffered(SMALL_READS).try_collect().await?;
        let mut events = Events::default();
        for ((key, new), old) in batch.keys.into_iter().zip(stored) {
            let old = old.map(|version| version.payload);
            if new == old {
                continue;
            }
            let of_key = Events::of_change(keys, &key, old.as_ref(), new.as_ref())?;
            if !events.has_room_for(&of_key) {
                self.append(self.partial_state(), std::mem::take(&mut events)).await?;
            }
            events.extend(of_key);
            self.count(new.as_ref(), 1);
            self.count(old.as_ref(), -1);
        }
        self.append(self.state.clone(), events).await?;
        let progress = entries.put(keys.progress(), layout::encode(&self.state.progress));
        progress.level(Level::Quorum).await.map(drop)
    }

    fn count(&mut self, reverse: Option<&Bytes>, step: i64) {
        let Some(reverse) = reverse else { return };
        let Progress { indexed, skipped, partial, .. } = &mut self.state.progress;
        let count = if layout::has_entries(reverse) { indexed } else { skipped };
        *count = count.saturating_add_signed(step);
        if layout::is_partial(reverse) {
            *partial = partial.saturating_add_signed(step);
        }
    }

    /// The state after a part of a batch. An indexer that resumes from it does the whole batch again.
    fn partial_state(&self) -> State {
        let mut state = self.stored.clone();
        state.progress.indexed = self.state.progress.indexed;
        state.progress.skipped = self.state.progress.skipped;
        state.progress.partial = self.state.progress.partial;
        if self.state.progress.stage < state.progress.stage {
            state.progress.stage = self.state.progress.stage;
            state.after = None;
        }
        state
    }

    async fn append(&mut self, state: State, events: Events) -> Result<(), ClientError> {
        let append = self.entries.append(self.keys.state()).expect(self.version);
        let append = events.add_to(append.event(layout::encode(&state)));
        self.version = Some(append.await?.versions[0]);
        self.stored = state;
        Ok(())
    }
}
