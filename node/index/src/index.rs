//! [`Index`]: an index with its two keyspaces, as indexers and requests use it.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use starling_clock::HybridTime;
use starling_core::Keyspace;
use starling_core::keyspaces::IndexSpec;
use starling_storage::json::IndexedFields;
use starling_wire::{LogRange, RangeCount};

use crate::degraded;
use crate::error::Error;
use crate::host::{ClockReading, Host, Start, Subscription};
use crate::layout::{self, Progress};
use crate::store::Store;

/// How far the cluster time that the host reads may be from the core's own, in milliseconds.
const TIME_ERROR_MS: u64 = 2;
/// The rows in each page when the progress of all partitions is read.
const PROGRESS_ROWS: u32 = 1000;

/// See the module documentation.
pub(crate) struct Index {
    pub(crate) host: Rc<dyn Host>,
    pub(crate) fields: IndexedFields,
    /// The core's description of the source keyspace.
    pub(crate) source_info: Arc<Keyspace>,
    /// The keyspace that is indexed.
    pub(crate) source: Store,
    /// The keyspace that stores the index.
    pub(crate) entries: Store,
}

impl Index {
    pub(crate) fn open(
        host: &Rc<dyn Host>,
        source: &Arc<Keyspace>,
        spec: &IndexSpec,
    ) -> Result<Self, Error> {
        Ok(Self {
            host: Rc::clone(host),
            fields: spec.check()?,
            source_info: Arc::clone(source),
            source: Store::new(host, &source.settings.name),
            entries: Store::new(host, &spec.keyspace()),
        })
    }

    /// A subscription that reads the visible events of some of the source's logs, up to their ends.
    pub(crate) fn subscription(&self, partitions: Vec<u32>, start: Start) -> Subscription {
        Subscription {
            source: Arc::clone(&self.source_info),
            partitions,
            start,
            with_hidden: false,
            with_watermarks: false,
            only_puts: false,
            follows: false,
        }
    }

    /// Reads some of the source's logs from `start` to their ends, and returns the end offset of each.
    pub(crate) async fn ends(
        &self,
        start: Start,
        partitions: Vec<u32>,
    ) -> Result<BTreeMap<u32, u64>, Error> {
        if partitions.is_empty() {
            return Ok(BTreeMap::new());
        }
        let subscription = self.subscription(partitions, start);
        let read_to_ends = || async {
            let mut changes = self.host.subscribe(subscription.clone()).await?;
            while changes.next().await?.is_some() {}
            Ok(changes.offsets())
        };
        degraded::restart_if_member_degrades(&*self.host, read_to_ends).await
    }

    /// Counts the events that each partition of the index has yet to process, from its `progress` to
    /// its offset in `ends`. A partition whose indexing has not begun has `None`.
    pub(crate) async fn count_unindexed(
        &self,
        progress: &[Option<Progress>],
        ends: &[u64],
    ) -> Vec<Option<(LogRange, RangeCount)>> {
        let range = |(progress, &to): (&Option<Progress>, &u64)| {
            progress.map(|progress| LogRange {
                partition: progress.partition,
                from: progress.next,
                to,
            })
        };
        let ranges: Vec<_> = progress.iter().zip(ends).map(range).collect();
        let begun: Vec<LogRange> = ranges.iter().flatten().copied().collect();
        let mut counts = self.host.count_events(&self.source_info, &begun).await.into_iter();
        ranges.into_iter().map(|range| Some((range?, counts.next()?))).collect()
    }

    /// Bounds on the time that the core would use as "now" for a subscription that reads to the end.
    pub(crate) async fn now_bounds(&self) -> std::ops::Range<HybridTime> {
        let ClockReading { last, time_ms } = self.host.read_clock().await;
        let at = |ms: u64| last.max(HybridTime::new(ms.min(HybridTime::PHYSICAL_MS_MAX), 0));
        at(time_ms.saturating_sub(TIME_ERROR_MS))..at(time_ms + TIME_ERROR_MS)
    }

    /// The published progress of each partition; `None` where indexing has not begun.
    pub(crate) async fn progress(&self) -> Result<Vec<Option<Progress>>, Error> {
        let mut all = vec![None; self.source_info.partitions() as usize];
        let mut cursor = None;
        loop {
            let page = self.entries.scan(layout::PROGRESS, cursor, PROGRESS_ROWS).await?;
            for row in page.rows {
                let progress: Progress = layout::decode(&row.version.payload)?;
                if let Some(slot) = all.get_mut(progress.partition as usize) {
                    *slot = Some(progress);
                }
            }
            cursor = page.cursor;
            if cursor.is_none() {
                return Ok(all);
            }
        }
    }
}
