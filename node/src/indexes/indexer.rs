//! [`Indexer`]: keeps the entries of one partition in step with its log.
//!
//! Invariants:
//!
//! - Entries and state are one append, on condition that the state is unchanged. So a second indexer, or a stalled
//!   one, does no harm.
//! - Reads may see one key of an append before the others, until it is acknowledged. So an indexer begins with an
//!   append of its own, and tells queries its progress only after each.
//! - A new index, or one whose log has had a gap, is built in place from the values. It follows the log meanwhile, so
//!   a build may take longer than the log lasts.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use starling_client::{
    Action, ChangeStream, ChangesEvent, ClientError, Cursor, ErrorCode, Level, Stamp, Version,
};
use starling_core::Keyspace;
use starling_core::keyspaces::IndexSpec;
use starling_wire::{APPEND_BYTES_MAX, APPEND_EVENTS_MAX, KEY_SIZE_MAX};
use tokio::time::{sleep, timeout};

use super::layout::{self, Keys, Progress, Stage, State, VALUE_BYTES_MAX, Value};
use super::{Index, Service, refused};
use crate::io::repeats::Repeats;

/// Each batch costs a cut, so one that is not full begins this many times as long after the last one as that took, within
/// these milliseconds. Busy nodes then write fewer and larger ones.
const SPACING: u64 = 2;
const INTERVAL_MS: (u64, u64) = (20, 500);
/// For the changes that have waited at their node meanwhile.
const LINGER_MIN: Duration = Duration::from_millis(2);
const RETRY_PAUSE: Duration = Duration::from_millis(300);
/// How often an idle indexer looks whether a stalled one has replaced its progress.
const IDLE: Duration = Duration::from_secs(3);
/// Keys of a batch. Each takes up to three events, and the state one.
const KEYS_MAX: u32 = 340;
/// Reads at a time: of reverse entries, and of values, which may be large.
const SMALL_READS: usize = 64;
const LARGE_READS: usize = 2;

const _: () = assert!(3 * (KEYS_MAX as usize) < APPEND_EVENTS_MAX);

static FAILED: Repeats = Repeats::new();

/// What the reverse entries of some keys are to be; `None` for a key without a value.
#[derive(Default)]
struct Batch {
    keys: BTreeMap<Bytes, Option<Bytes>>,
    /// The most that their events can take.
    bytes: usize,
}

impl Batch {
    fn add(&mut self, key: &[u8], value: Option<Bytes>) {
        self.bytes += 5 * key.len() + 3 * (VALUE_BYTES_MAX + 64);
        // A copy, since it shares its buffer with values.
        self.keys.insert(Bytes::copy_from_slice(key), value);
    }

    /// It leaves room for the largest key, and for the state.
    fn is_full(&self) -> bool {
        KEYS_MAX as usize <= self.keys.len() || APPEND_BYTES_MAX <= self.bytes + 16 * KEY_SIZE_MAX
    }
}

struct Indexer<'a> {
    service: &'a Service,
    index: Index,
    keys: Keys,
    state: State,
    /// The stamp of the stored state.
    version: Option<Stamp>,
    changes: ChangeStream,
}

pub(super) async fn run(
    service: Rc<Service>,
    source: Arc<Keyspace>,
    spec: IndexSpec,
    partition: u32,
) {
    loop {
        let indexing = async {
            Indexer::resume(&service, service.open(&source, &spec).await?, partition)
                .await?
                .run()
                .await
        };
        if let Err(error) = Box::pin(indexing).await
            && !matches!(error, ClientError::Conflict { .. })
            && let Some(times) = FAILED.note(&())
        {
            let (keyspace, index) = (source.settings.name.as_str(), &spec.name);
            tracing::warn!(keyspace, index, partition, %error, times, "an index cannot follow its keyspace: it is tried again");
        }
        sleep(RETRY_PAUSE).await;
    }
}

impl<'a> Indexer<'a> {
    async fn resume(
        service: &'a Service,
        index: Index,
        partition: u32,
    ) -> Result<Self, ClientError> {
        let keys = Keys(partition);
        let stored = index.entries.get(keys.state()).level(Level::Quorum).await?;
        // Hidden events count as progress.
        let mut changes = index.source.changes().partitions([partition]).with_hidden();
        let mut state =
            State { progress: Progress { partition, ..Progress::default() }, ..State::default() };
        if let Some(stored) = &stored {
            state = layout::decode(&stored.payload)?;
            changes = changes.resume(state.checkpoint.parse().map_err(|_| layout::foreign())?);
        }
        let changes = index.subscribe(changes).await?;
        Ok(Self { service, index, keys, state, version: stored.map(|it| it.stamp), changes })
    }

    /// Ends only with an error.
    async fn run(mut self) -> Result<(), ClientError> {
        let handle = &self.service.context.handle;
        let mut due = handle.mono();
        self.commit(Batch::default()).await?;
        loop {
            let mut batch = Batch::default();
            if self.state.progress.stage == Stage::Ready {
                let Ok(event) = timeout(IDLE, self.changes.next()).await else {
                    self.check_progress().await?;
                    continue;
                };
                self.take(event?, &mut batch)?;
            }
            let is_ready = self.state.progress.stage == Stage::Ready;
            let linger = if is_ready { handle.time_until(due) } else { Duration::ZERO };
            timeout(linger.max(LINGER_MIN), self.fill(&mut batch)).await.unwrap_or(Ok(()))?;
            let _turn = self.service.batches.acquire().await;
            let began = handle.mono();
            // Changes and the build each get a batch, so that neither starves the other.
            if is_ready || !batch.keys.is_empty() {
                self.commit(batch).await?;
            }
            if self.state.progress.stage != Stage::Ready {
                let page = self.build().await?;
                self.commit(page).await?;
            }
            due = began.plus_ms(
                (SPACING * handle.mono().since_ms(began)).clamp(INTERVAL_MS.0, INTERVAL_MS.1),
            );
        }
    }

    async fn fill(&mut self, batch: &mut Batch) -> Result<(), ClientError> {
        while !batch.is_full() {
            let event = self.changes.next().await?;
            self.take(event, batch)?;
        }
        Ok(())
    }

    fn take(&mut self, event: Option<ChangesEvent>, batch: &mut Batch) -> Result<(), ClientError> {
        match event.ok_or_else(|| refused(ErrorCode::Unavailable, "the changes have ended"))? {
            ChangesEvent::Change(change) if !change.hidden => {
                batch.add(&change.key, self.value(&change.version));
            }
            ChangesEvent::Gap { .. } => {
                (self.state.progress.stage, self.state.after) = (Stage::Sweeping, None);
            }
            _ => {}
        }
        Ok(())
    }

    /// What the reverse entry of a key with this version holds.
    fn value(&self, version: &Version) -> Option<Bytes> {
        (version.action == Action::Put).then(|| {
            let value = Value::of_field(&self.index.field, &version.payload);
            value.map(|it| it.sort_key(VALUE_BYTES_MAX)).unwrap_or_default().into()
        })
    }

    /// Reads the next page of the stage, and passes it.
    async fn build(&mut self) -> Result<Batch, ClientError> {
        let (Index { source, entries, described, .. }, Keys(partition)) = (&self.index, self.keys);
        let is_sweep = self.state.progress.stage == Stage::Sweeping;
        let scan =
            if is_sweep { entries.scan(self.keys.reverse(b"")).from("") } else { source.scan("") };
        let cursor = Cursor { partition, after: self.state.after.clone().map(Into::into) };
        let mut pages = scan.resume(cursor).level(Level::Quorum).page_size(KEYS_MAX).pages();
        let (mut rows, mut batch) = (pages.next().await?.unwrap_or_default(), Batch::default());
        // A page of the source goes on into the next partitions.
        rows.retain(|row| is_sweep || described.settings.partition_of(&row.key) == partition);
        let mut next = pages
            .cursor()
            .filter(|it| is_sweep || it.partition == partition)
            .map(|it| it.after.as_ref().map(|key| key.to_vec()));
        for row in rows {
            if is_sweep {
                batch.add(&layout::key_of(self.keys, &row), None);
            } else {
                batch.add(&row.key, self.value(&row.version));
            }
            if batch.is_full() {
                next = Some(Some(row.key.to_vec()));
                break;
            }
        }
        if is_sweep {
            self.read_values(&mut batch).await?;
        }
        // The reads went by name.
        if self.service.context.handle.snapshot().keyspaces.get_live(described.id).is_none() {
            return Err(refused(ErrorCode::KeyspaceDropped, "the keyspace was dropped"));
        }
        if next.is_none() {
            self.state.progress.stage = if is_sweep { Stage::Filling } else { Stage::Ready };
        }
        self.state.after = next.flatten();
        Ok(batch)
    }

    async fn read_values(&self, batch: &mut Batch) -> Result<(), ClientError> {
        let keys = stream::iter(&mut batch.keys).map(Ok);
        keys.try_for_each_concurrent(LARGE_READS, |(key, value)| async move {
            let found = self.index.source.get(key.clone()).level(Level::Quorum).await?;
            *value = found.and_then(|version| self.value(&version));
            Ok(())
        })
        .await
    }

    /// Writes what has changed for the keys of a batch, and the state.
    async fn commit(&mut self, batch: Batch) -> Result<(), ClientError> {
        let (entries, keys, progress) = (&self.index.entries, self.keys, &mut self.state.progress);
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
        let checkpoint = self.changes.checkpoint();
        progress.next = checkpoint.cursor().offsets.get(&keys.0).copied().unwrap_or_default();
        self.state.checkpoint = checkpoint.to_string();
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

    async fn check_progress(&mut self) -> Result<(), ClientError> {
        let told = self.index.entries.get(self.keys.progress()).level(Level::Quorum).await?;
        if told.is_some_and(|it| it.payload == layout::encode(&self.state.progress)) {
            return Ok(());
        }
        self.commit(Batch::default()).await
    }
}
