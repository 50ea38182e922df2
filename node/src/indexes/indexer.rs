//! [`Indexer`]: keeps the index entries of one partition in step with that partition's log.
//!
//! An *entry* maps a field value to a key, and a *reverse entry* maps the key to its indexed value.
//! A build has two stages: *sweeping* rechecks the keys that the index has, and *filling* scans the
//! source keyspace.
//!
//! Invariants:
//!
//! - Until an append is acknowledged, reads may see some of its keys and not others. So an indexer
//!   starts with an append of its own, and publishes its progress to queries only after each
//!   append.
//! - A new index, or one whose log has had a gap, is built in place from the current values. The
//!   indexer follows the log meanwhile, so a build may take longer than the log's retention.
//! - The entries of an erased key are erased too, whatever becomes of the client that erased the key.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use starling_client::{
    Action, ChangeStream, Changes, ChangesEvent, ClientError, Cursor, ErrorCode, Level, NodeId,
    Version,
};
use starling_clock::Backoff;
use starling_core::Keyspace;
use starling_core::keyspaces::IndexSpec;

use tokio::time::{sleep, timeout};

use super::erased::ErasedEntries;
use super::layout::{self, Keys, Stage};
use super::writer::{Batch, KEYS_MAX, Writer};
use super::{Index, Service, ailing, refused};
use crate::io::repeats::Repeats;

/// The least interval between partial batches, in milliseconds. Each batch costs a cut.
const INTERVAL_MS: u64 = 20;
/// The least time to collect changes, so that a batch gets those that have queued up at their node
/// meanwhile.
const LINGER_MIN: Duration = Duration::from_millis(2);
/// The pauses before an indexer that has failed begins again.
const RETRY: Backoff = Backoff::new(20, 300);
/// An indexer that has run for this long before an error takes the shortest pause, in milliseconds.
const STEADY_MS: u64 = 2000;
/// How often an idle indexer checks whether a stalled indexer has overwritten the published
/// progress. That happens mostly when a member recovers, so the interval is short at first, and doubles.
const IDLE_FIRST: Duration = Duration::from_millis(200);
const IDLE_MAX: Duration = Duration::from_secs(3);
/// How many values are read concurrently. They may be large.
const LARGE_READS: usize = 2;

static FAILED: Repeats = Repeats::new();

struct Indexer<'a> {
    service: &'a Service,
    index: Index,
    writer: Writer,
    changes: ChangeStream,
    /// The members that were ailing when `changes` began.
    ailing: Vec<NodeId>,
    /// How long to wait for an event before the published progress is checked.
    idle: Duration,
    erased: ErasedEntries,
}

/// Indexes one partition forever, and resumes from the stored state after each error.
pub(super) async fn run(
    service: Rc<Service>,
    source: Arc<Keyspace>,
    spec: IndexSpec,
    partition: u32,
) {
    let handle = &service.context.handle;
    let mut pauses = RETRY.pauses();
    loop {
        let began = handle.mono();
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
            let keyspace = source.settings.name.as_str();
            let index = &spec.name;
            tracing::warn!(keyspace, index, partition, %error, times, "an index cannot follow its keyspace: it is tried again");
        }
        if STEADY_MS <= handle.mono().since_ms(began) {
            pauses = RETRY.pauses();
        }
        sleep(pauses.next_pause()).await;
    }
}

/// The changes of one partition. Hidden events are included, so that the progress advances past them.
fn changes_of(index: &Index, partition: u32) -> Changes {
    index.source.changes().partitions([partition]).with_hidden()
}

impl<'a> Indexer<'a> {
    async fn resume(
        service: &'a Service,
        index: Index,
        partition: u32,
    ) -> Result<Self, ClientError> {
        let mut writer = Writer::open(index.entries.clone(), partition).await?;
        let ailing = ailing::members(&index.handle.snapshot());
        let mut changes = changes_of(&index, partition);
        if writer.version.is_some() {
            changes =
                changes.resume(writer.state.checkpoint.parse().map_err(|_| layout::foreign())?);
        }
        let changes = index.subscribe(changes).await?;
        let erased = ErasedEntries::new(&index, &mut writer)?;
        Ok(Self { service, index, writer, changes, ailing, idle: IDLE_FIRST, erased })
    }

    /// Follows the log and builds the index. Returns only with an error.
    async fn run(mut self) -> Result<(), ClientError> {
        let handle = &self.service.context.handle;
        let mut due = handle.mono();
        self.commit(Batch::default()).await?;
        loop {
            let mut batch = Batch::default();
            if self.writer.state.progress.stage == Stage::Ready {
                let event = self.next_event().await?;
                self.take(event, &mut batch)?;
            }
            let is_ready = self.writer.state.progress.stage == Stage::Ready;
            let linger = if is_ready { handle.time_until(due) } else { Duration::ZERO };
            timeout(linger.max(LINGER_MIN), self.fill(&mut batch)).await.unwrap_or(Ok(()))?;
            let _turn = self.service.batches.acquire().await;
            let began = handle.mono();
            // Changes and the build each get a batch, so that neither starves the other.
            if is_ready || !batch.keys.is_empty() {
                self.commit(batch).await?;
            }
            if self.writer.state.progress.stage != Stage::Ready {
                let page = self.build().await?;
                self.commit(page).await?;
            }
            due = began.plus_ms(INTERVAL_MS);
        }
    }

    /// Waits for the next event, and meanwhile looks after the subscription and the published progress.
    /// All events so far must be committed.
    async fn next_event(&mut self) -> Result<Option<ChangesEvent>, ClientError> {
        loop {
            let waited = tokio::select! {
                biased;
                () = ailing::changed(&self.index.handle, &self.ailing) => None,
                waited = timeout(self.idle, self.changes.next()) => Some(waited),
            };
            match waited {
                Some(Ok(event)) => return event,
                Some(Err(_)) => {
                    self.check_progress().await?;
                    self.idle = (2 * self.idle).min(IDLE_MAX);
                }
                None => {
                    self.ailing = ailing::members(&self.index.handle.snapshot());
                    self.idle = IDLE_FIRST;
                    let changes = changes_of(&self.index, self.writer.keys.0);
                    let changes = changes.resume(self.changes.checkpoint());
                    self.changes = self.index.subscribe(changes).await?;
                }
            }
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
                self.erased.note(&change.version, &mut self.writer);
                batch.add(&change.key, self.value(&change.version));
            }
            ChangesEvent::Gap { .. } => {
                self.writer.state.progress.stage = Stage::Sweeping;
                self.writer.state.after = None;
            }
            _ => {}
        }
        Ok(())
    }

    /// The value of the reverse entry for a key with this version: `None` for a delete, and empty
    /// if the field is missing or cannot be indexed.
    fn value(&self, version: &Version) -> Option<Bytes> {
        let is_put = version.action == Action::Put;
        let may_mark = self.index.handle.snapshot().features().has_partial_key_counts();
        is_put.then(|| layout::reverse_of(&self.index.fields, &version.payload, may_mark))
    }

    /// Reads the next page of the current build stage as a batch, and advances the state past that
    /// page.
    async fn build(&mut self) -> Result<Batch, ClientError> {
        let Index { source, entries, described, .. } = &self.index;
        let Keys(partition) = self.writer.keys;
        let is_sweep = self.writer.state.progress.stage == Stage::Sweeping;
        let scan = if is_sweep {
            entries.scan(self.writer.keys.reverse(b"")).from("")
        } else {
            source.scan("")
        };
        let cursor = Cursor { partition, after: self.writer.state.after.clone().map(Into::into) };
        let mut pages = scan.resume(cursor).level(Level::Quorum).page_size(KEYS_MAX).pages();
        let mut rows = pages.next().await?.unwrap_or_default();
        let mut batch = Batch::default();
        // A page of the source may continue into the next partitions.
        rows.retain(|row| is_sweep || described.settings.partition_of(&row.key) == partition);
        let mut next = pages
            .cursor()
            .filter(|it| is_sweep || it.partition == partition)
            .map(|it| it.after.as_ref().map(|key| key.to_vec()));
        for row in rows {
            if is_sweep {
                batch.add(&layout::key_of(self.writer.keys, &row), None);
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
        // The reads above named the keyspace, so make sure that the name still means the same one.
        if self.service.context.handle.snapshot().keyspaces.get_live(described.id).is_none() {
            return Err(refused(ErrorCode::KeyspaceDropped, "the keyspace was dropped"));
        }
        if next.is_none() {
            self.writer.state.progress.stage = if is_sweep { Stage::Filling } else { Stage::Ready };
        }
        self.writer.state.after = next.flatten();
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

    async fn commit(&mut self, batch: Batch) -> Result<(), ClientError> {
        self.writer.state.progress.next = self.next_offset();
        self.writer.state.checkpoint = self.changes.checkpoint().to_string();
        self.writer.commit(batch).await?;
        self.erased.note_stored(self.index.handle.mono(), &mut self.writer);
        self.erased.erase_if_due(self.service, &mut self.writer).await;
        Ok(())
    }

    /// Where the stream has got to in the log.
    fn next_offset(&self) -> u64 {
        let partition = self.writer.state.progress.partition;
        self.changes.cursor().offsets.get(&partition).copied().unwrap_or_default()
    }

    async fn check_progress(&mut self) -> Result<(), ClientError> {
        let told = self.index.entries.get(self.writer.keys.progress()).level(Level::Quorum).await?;
        let is_told =
            told.is_some_and(|it| it.payload == layout::encode(&self.writer.state.progress));
        let has_erased = self.erased.erase_if_due(self.service, &mut self.writer).await;
        // The log may end with the locks of a transaction, which the stream passes without an event.
        let has_moved = self.next_offset() != self.writer.state.progress.next;
        if is_told && !has_erased && !has_moved {
            return Ok(());
        }
        self.commit(Batch::default()).await
    }
}
