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
use starling_clock::Stamp;
use starling_wire::{APPEND_BYTES_MAX, APPEND_EVENTS_MAX};

use crate::error::Error;
use crate::events::Events;
use crate::layout::{self, Keys, Progress, Stage, State};
use crate::store::{KeyRange, Store};

/// The most keys in a batch. Outside arrays, each key takes up to three events of an append, and the
/// state takes one.
pub(crate) const KEYS_MAX: u32 = 340;
/// How many reverse entries are read concurrently.
const SMALL_READS: usize = 128;

const _: () = assert!(3 * (KEYS_MAX as usize) < APPEND_EVENTS_MAX);

/// The new values of the reverse entries of some keys; `None` for a key that has no value.
#[derive(Default)]
pub(crate) struct Batch {
    pub(crate) keys: BTreeMap<Bytes, Option<Bytes>>,
    /// The size of these keys and values, in bytes.
    bytes: usize,
}

impl Batch {
    pub(crate) fn add(&mut self, key: &[u8], value: Option<Bytes>) {
        self.bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
        // Copy the key: it shares its buffer with values, which would otherwise stay in memory.
        self.keys.insert(Bytes::copy_from_slice(key), value);
    }

    pub(crate) fn is_full(&self) -> bool {
        KEYS_MAX as usize <= self.keys.len() || APPEND_BYTES_MAX / 4 <= self.bytes
    }
}

pub(crate) struct Writer {
    entries: Store,
    pub(crate) keys: Keys,
    pub(crate) state: State,
    /// The state of the last append.
    stored: State,
    /// The stamp of the stored state.
    pub(crate) version: Option<Stamp>,
}

impl Writer {
    pub(crate) async fn open(entries: Store, partition: u32) -> Result<Self, Error> {
        let keys = Keys(partition);
        let stored = entries.get(keys.state()).await?;
        let state: State = match &stored {
            Some(stored) => layout::decode(&stored.payload)?,
            None => State {
                progress: Progress { partition, ..Progress::default() },
                ..State::default()
            },
        };
        let version = stored.map(|version| version.stamp.0);
        Ok(Self { entries, keys, stored: state.clone(), state, version })
    }

    /// Whether the partition has no entries.
    pub(crate) fn is_clear(&self) -> bool {
        self.state.progress.indexed == 0
    }

    /// Deletes a batch of entries, as a step of a sweep in which no key has a value. That makes it
    /// safe to stop after any step: an indexer then builds the entries again.
    pub(crate) async fn clear_some(&mut self) -> Result<(), Error> {
        if self.state.progress.stage != Stage::Sweeping {
            self.state.progress.stage = Stage::Sweeping;
            self.state.after = None;
        }
        let (batch, next) = self.read_known_keys().await?;
        self.state.after = next;
        self.commit(batch).await
    }

    /// Reads the next keys that have a reverse entry, as a batch in which none has a value. Also
    /// returns the new value of `state.after`, which is `None` after the last keys.
    pub(crate) async fn read_known_keys(&self) -> Result<(Batch, Option<Vec<u8>>), Error> {
        let all = KeyRange { prefix: self.keys.reverse(b""), ..KeyRange::default() };
        let page = self.entries.range(all.after(self.state.after.as_deref()), KEYS_MAX).await?;
        let mut batch = Batch::default();
        for row in page.rows {
            batch.add(&layout::key_of(self.keys, &row), None);
            if batch.is_full() {
                return Ok((batch, Some(row.key.to_vec())));
            }
        }
        Ok((batch, page.cursor.and_then(|cursor| cursor.after).map(|key| key.to_vec())))
    }

    /// Writes the entries that have changed for the keys of a batch, together with the state, and
    /// then publishes the progress.
    pub(crate) async fn commit(&mut self, batch: Batch) -> Result<(), Error> {
        let entries = self.entries.clone();
        let keys = self.keys;
        let read = |key: &Bytes| entries.get(keys.reverse(key));
        let stored: Vec<_> =
            stream::iter(batch.keys.keys()).map(read).buffered(SMALL_READS).try_collect().await?;
        let mut events = Events::default();
        for ((key, new), old) in batch.keys.into_iter().zip(stored) {
            let old = old.map(|version| version.payload.0);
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
        entries.put(keys.progress(), layout::encode(&self.state.progress)).await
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

    async fn append(&mut self, state: State, events: Events) -> Result<(), Error> {
        let append = events.into_append(self.keys, &state, self.version);
        self.version = Some(self.entries.append(append).await?);
        self.stored = state;
        Ok(())
    }
}
