//! [`Indexer`]: keeps the index entries of one partition in step with that partition's log.
//!
//! An *entry* maps a field value to a key, and a *reverse entry* lists the entries of a key.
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

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use starling_clock::{Backoff, NodeId};
use starling_core::Keyspace;
use starling_core::keyspaces::IndexSpec;
use starling_mutation::{self as mutation, Mutation};
use starling_wire::{Cursor, ErrorCode};

use crate::degraded;
use crate::erased::ErasedEntries;
use crate::error::Error;
use crate::host::{ChangeStream, Host, Item, Start, Subscription, Work, after, before};
use crate::index::Index;
use crate::layout::{self, Stage};
use crate::writer::{Batch, KEYS_MAX, Writer};

/// The least interval between partial batches, in milliseconds. Each batch costs a round of
/// agreement among the replicas.
const INTERVAL_MS: u64 = 20;
/// The least time to collect changes, so that a batch gets those that have queued up at their node
/// meanwhile, in milliseconds.
const LINGER_MS_MIN: u64 = 2;
/// The pauses before an indexer that has failed begins again.
const RETRY: Backoff = Backoff::new(20, 300);
/// An indexer that has run for this long before an error takes the shortest pause, in milliseconds.
const STEADY_MS: u64 = 2000;
/// How often an idle indexer checks whether a stalled indexer has overwritten the published
/// progress. That happens mostly when a member recovers, so the interval is short at first, and doubles.
const IDLE_MS_FIRST: u64 = 200;
const IDLE_MS_MAX: u64 = 3000;
/// How many values are read concurrently. They may be large.
const LARGE_READS: usize = 2;

struct Indexer {
    index: Index,
    writer: Writer,
    changes: Box<dyn ChangeStream>,
    /// The members that were degraded when `changes` began.
    degraded: Vec<NodeId>,
    /// How long to wait for an event before the published progress is checked.
    idle_ms: u64,
    erased: ErasedEntries,
}

/// Indexes one partition forever, and resumes from the stored state after each error.
pub(crate) async fn run(
    host: Rc<dyn Host>,
    source: Arc<Keyspace>,
    spec: IndexSpec,
    partition: u32,
) {
    let mut pauses = RETRY.pauses();
    loop {
        let began = host.now();
        let indexing = async {
            let index = Index::open(&host, &source, &spec)?;
            Indexer::resume(index, partition).await?.run().await
        };
        if let Err(error) = Box::pin(indexing).await
            && error != Error::Conflict
        {
            host.report_failure(&source, &spec, partition, &error);
        }
        if STEADY_MS <= host.now().since_ms(began) {
            pauses = RETRY.pauses();
        }
        host.sleep_until(after(&*host, pauses.next_pause())).await;
    }
}

/// Follows the log of one partition. Hidden events are included, so that the progress advances past them.
async fn follow(
    index: &Index,
    partition: u32,
    start: Start,
) -> Result<Box<dyn ChangeStream>, Error> {
    let subscription = index.subscription(vec![partition], start);
    index.host.subscribe(Subscription { with_hidden: true, follows: true, ..subscription }).await
}

impl Indexer {
    async fn resume(index: Index, partition: u32) -> Result<Self, Error> {
        let mut writer = Writer::open(index.entries.clone(), partition).await?;
        let degraded = degraded::members(&index.host.snapshot());
        let start = if writer.version.is_some() && !mutation::is(Mutation::IndexerResumesAtEnd) {
            Start::Checkpoint(writer.state.checkpoint.clone())
        } else {
            Start::Latest
        };
        let changes = follow(&index, partition, start).await?;
        let erased = ErasedEntries::new(&index, &mut writer)?;
        Ok(Self { index, writer, changes, degraded, idle_ms: IDLE_MS_FIRST, erased })
    }

    fn partition(&self) -> u32 {
        self.writer.keys.0
    }

    fn is_ready(&self) -> bool {
        self.writer.state.progress.stage == Stage::Ready
    }

    /// Follows the log and builds the index. Returns only with an error.
    async fn run(mut self) -> Result<(), Error> {
        let host = Rc::clone(&self.index.host);
        let mut due = host.now();
        self.commit(Batch::default()).await?;
        loop {
            let mut batch = Batch::default();
            if self.is_ready() {
                let item = self.next_item().await?;
                self.take(item, &mut batch)?;
            }
            let was_ready = self.is_ready();
            let soonest = host.now().plus_ms(LINGER_MS_MIN);
            let deadline = if was_ready { due.max(soonest) } else { soonest };
            before(&*host, deadline, self.collect_changes(&mut batch)).await.transpose()?;
            let _permit = host.admit(Work::Batch).await;
            let began = host.now();
            // Changes and the build each get a batch, so that neither starves the other.
            if was_ready || !batch.keys.is_empty() {
                self.commit(batch).await?;
            }
            if !self.is_ready() {
                let page = self.build().await?;
                self.commit(page).await?;
            }
            due = began.plus_ms(INTERVAL_MS);
        }
    }

    /// Waits for the next item, and meanwhile looks after the subscription and the published progress.
    /// All events so far must be committed.
    async fn next_item(&mut self) -> Result<Option<Item>, Error> {
        loop {
            let host = &*self.index.host;
            let next = before(host, host.now().plus_ms(self.idle_ms), self.changes.next());
            match degraded::unless_changed(host, &self.degraded, next).await {
                Some(Some(item)) => return item,
                Some(None) => {
                    self.check_progress().await?;
                    self.idle_ms = (2 * self.idle_ms).min(IDLE_MS_MAX);
                }
                None => {
                    self.degraded = degraded::members(&host.snapshot());
                    self.idle_ms = IDLE_MS_FIRST;
                    let start = Start::Checkpoint(self.changes.checkpoint());
                    self.changes = follow(&self.index, self.partition(), start).await?;
                }
            }
        }
    }

    async fn collect_changes(&mut self, batch: &mut Batch) -> Result<(), Error> {
        while !batch.is_full() {
            let item = self.changes.next().await?;
            self.take(item, batch)?;
        }
        Ok(())
    }

    fn take(&mut self, item: Option<Item>, batch: &mut Batch) -> Result<(), Error> {
        match item
            .ok_or_else(|| Error::refused(ErrorCode::Unavailable, "the changes have ended"))?
        {
            Item::Change(change) if !change.is_hidden => {
                self.erased.note(&change, &mut self.writer);
                batch.add(&change.key, change.value.map(|value| self.reverse_of(&value)));
            }
            Item::Gap => {
                self.writer.state.progress.stage = Stage::Sweeping;
                self.writer.state.after = None;
            }
            Item::Change(_) | Item::Watermark(_) => {}
        }
        Ok(())
    }

    /// The payload of the reverse entry for a key with this value. It is empty if the field is missing
    /// or cannot be indexed.
    fn reverse_of(&self, value: &[u8]) -> Bytes {
        let may_mark_partial = self.index.host.snapshot().features().has_partial_key_counts();
        layout::reverse_of(&self.index.fields, value, may_mark_partial)
    }

    /// Reads the next page of the current build stage as a batch, and advances the state past that
    /// page.
    async fn build(&mut self) -> Result<Batch, Error> {
        let is_sweep = self.writer.state.progress.stage == Stage::Sweeping;
        let (batch, next) = if is_sweep { self.sweep().await? } else { self.scan_source().await? };
        // The reads above named the keyspace, so make sure that the name still means the same one.
        if self.index.host.snapshot().keyspaces.get_live(self.index.source_info.id).is_none() {
            return Err(Error::refused(ErrorCode::KeyspaceDropped, "the keyspace was dropped"));
        }
        if next.is_none() {
            let fills = is_sweep && !mutation::is(Mutation::IndexWithoutOldKeys);
            self.writer.state.progress.stage = if fills { Stage::Filling } else { Stage::Ready };
        }
        self.writer.state.after = next;
        Ok(batch)
    }

    /// Reads the current values of the next keys that the index has. Also returns the key after which
    /// the sweep continues, or `None` at its end.
    async fn sweep(&self) -> Result<(Batch, Option<Vec<u8>>), Error> {
        let (mut batch, next) = self.writer.read_known_keys().await?;
        let keys = stream::iter(&mut batch.keys).map(Ok::<_, Error>);
        keys.try_for_each_concurrent(LARGE_READS, |(key, reverse)| async move {
            let found = self.index.source.get(key.clone()).await?;
            *reverse = found.map(|version| self.reverse_of(&version.payload));
            Ok(())
        })
        .await?;
        Ok((batch, next))
    }

    /// Reads the next keys of this partition of the source. Also returns the key after which the scan
    /// continues, or `None` at the end of the partition.
    async fn scan_source(&self) -> Result<(Batch, Option<Vec<u8>>), Error> {
        let partition = self.partition();
        let cursor = Cursor { partition, after: self.writer.state.after.clone().map(Into::into) };
        let page = self.index.source.scan("", Some(cursor), KEYS_MAX).await?;
        let mut batch = Batch::default();
        // A page may continue into the next partitions.
        let settings = &self.index.source_info.settings;
        for row in page.rows.iter().filter(|row| settings.partition_of(&row.key) == partition) {
            batch.add(&row.key, Some(self.reverse_of(&row.version.payload)));
            if batch.is_full() {
                return Ok((batch, Some(row.key.to_vec())));
            }
        }
        let cursor = page.cursor.filter(|cursor| cursor.partition == partition);
        Ok((batch, cursor.and_then(|cursor| cursor.after).map(|key| key.to_vec())))
    }

    async fn commit(&mut self, batch: Batch) -> Result<(), Error> {
        self.writer.state.progress.next = self.next_offset();
        self.writer.state.checkpoint = self.changes.checkpoint();
        self.writer.commit(batch).await?;
        self.erased.note_stored(self.index.host.now(), &mut self.writer);
        self.erased.erase_if_due(&*self.index.host, &mut self.writer).await;
        Ok(())
    }

    /// Where the stream has got to in the log.
    fn next_offset(&self) -> u64 {
        self.changes.offsets().get(&self.partition()).copied().unwrap_or_default()
    }

    async fn check_progress(&mut self) -> Result<(), Error> {
        let published = self.index.entries.get(self.writer.keys.progress()).await?;
        let progress = layout::encode(&self.writer.state.progress);
        let is_published = published.is_some_and(|version| version.payload.0 == progress);
        let has_erased = self.erased.erase_if_due(&*self.index.host, &mut self.writer).await;
        // The log may end with the locks of a transaction, which the stream passes without an event.
        let has_moved = self.next_offset() != self.writer.state.progress.next;
        if is_published && !has_erased && !has_moved {
            return Ok(());
        }
        self.commit(Batch::default()).await
    }
}
