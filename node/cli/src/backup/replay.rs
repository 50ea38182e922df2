//! Restores one partition: the versions from before its log, then the log up to a time.
//!
//! Invariants:
//!
//! - The log ends before its first event that is stamped after the time. Events on time are in stamp
//!   order, so it has all of those that are not, and whole appends only.
//! - One page is on its way at a time. A partition that an earlier run has begun goes on where all
//!   replicas have it.

use futures_util::{StreamExt, TryStreamExt, stream};
use starling_client::backup::Restore;
use starling_event::Marks;
use starling_event::cut::CUT_EVENTS_MAX;
use starling_node::when::When;
use starling_wire::{BackupRequest, BackupResponse, Row};

use super::batches;
use super::manifest::Block;
use super::partition::is_stale_put;
use super::point::{Contents, Point};
use super::progress::Progress;
use crate::Failure;
use starling_storage::Annotation;

/// Blocks that are read ahead.
const READS: usize = 4;

/// The restore of a partition.
pub(super) struct Replay<'a> {
    pub(super) restore: &'a Restore,
    pub(super) point: &'a Point<'a>,
    pub(super) partition: u32,
    /// The bytes that nodes take in a request of several events.
    pub(super) page_bytes_max: usize,
    pub(super) progress: &'a Progress,
}

/// The events that are sent next.
#[derive(Default)]
struct Page {
    events: Vec<(Row, Marks)>,
    bytes: usize,
    /// The offset of the first one; `None` if they are from before the log.
    first: Option<u64>,
}

impl Replay<'_> {
    /// Returns the offset at which the restored log ends.
    pub(super) async fn run(self) -> Result<u64, Failure> {
        let (point, empty) = (self.point, Contents::default());
        let contents = point.partitions.get(&self.partition).unwrap_or(&empty);
        let asked = self.send(Page { first: Some(0), ..Page::default() }, None).await?;
        let reached = match asked {
            BackupResponse::Logged { next, has_ended: true } => return Ok(next),
            BackupResponse::Logged { next, .. } => next,
            BackupResponse::Versions { .. }
            | BackupResponse::Loaded
            | BackupResponse::Described { .. } => 0,
        };
        let is_new = |block: &&Block| reached == 0 || Some(reached) < block.end();
        let blocks = contents.older.iter().chain(&contents.log).filter(is_new);
        let read = async |block: &Block| {
            Ok::<_, Failure>((block.first, point.series.events(block).await?))
        };
        let mut blocks = stream::iter(blocks).map(read).buffered(READS);
        let (mut page, mut next) = (Page::default(), contents.first.max(reached));
        'blocks: while let Some((mut at, events)) = blocks.try_next().await? {
            for (row, marks) in events {
                let (offset, span) =
                    (at.filter(|it| contents.first <= *it), batches::span(&row.version));
                at = at.map(|at| at + span);
                match offset {
                    Some(offset) if offset < next => continue,
                    Some(_) if point.at_ms < row.version.stamp.0.time.physical_ms() => {
                        break 'blocks;
                    }
                    Some(offset) => next = offset + span,
                    None if reached > 0 || is_stale_put(row.version.action, marks) => continue,
                    None if Annotation::of(&row.version.attributes).role.is_log_only() => {
                        for row in batches::versions(point.keyspace.id.0, row) {
                            self.add(&mut page, None, (row, marks)).await?;
                        }
                        continue;
                    }
                    None => {}
                }
                self.add(&mut page, offset, (row, marks)).await?;
            }
        }
        if page.first.is_none() && !page.events.is_empty() {
            self.send(std::mem::take(&mut page), None).await?;
        }
        page.first.get_or_insert(next);
        self.send(page, Some(point.at_ms)).await?;
        Ok(next)
    }

    /// Adds an event to the page, after sending that if it has no room.
    async fn add(
        &self,
        page: &mut Page,
        offset: Option<u64>,
        (row, marks): (Row, Marks),
    ) -> Result<(), Failure> {
        let is_full =
            self.page_bytes_max < page.bytes + row.size() || page.events.len() == CUT_EVENTS_MAX;
        if !page.events.is_empty() && (is_full || page.first.is_some() != offset.is_some()) {
            self.send(std::mem::take(page), None).await?;
        }
        (page.first, page.bytes) = (page.first.or(offset), page.bytes + row.size() + 1);
        page.events.push((row, marks));
        Ok(())
    }

    /// Sends a page, with which the log ends if there is an `end_ms`.
    async fn send(&self, page: Page, end_ms: Option<u64>) -> Result<BackupResponse, Failure> {
        let (partition, count, events) =
            (self.partition, page.events.len(), page.events.into_iter());
        let request = match page.first {
            None => BackupRequest::Load { partition, rows: events.map(|(row, _)| row).collect() },
            Some(first) => BackupRequest::Log {
                partition,
                first,
                events: events.map(|(row, marks)| (row, marks.into())).collect(),
                end: end_ms.map(|ms| When::Time(ms).last().into()),
            },
        };
        let response = self.restore.write(request).await?;
        self.progress.add(count as u64, page.bytes as u64);
        Ok(response)
    }
}
