//! [`Lane`]: the pages on their way to one partition of a restored keyspace.
//!
//! Invariants:
//!
//! - Every event is sent with the offset that it has in the backup. Offsets in between become holes.
//! - One page is on its way at a time. A lane resumes at the offset up to which every replica has the log.

use bytes::Bytes;
use starling_client::backup::Restore;
use starling_clock::Stamp;
use starling_event::cut::CUT_EVENTS_MAX;
use starling_event::{Action, Annotation, Marks, RequestId, Role, SPAN_MAX};
use starling_node::when::When;
use starling_storage::batch::KEY;
use starling_wire::{BackupRequest, BackupResponse, Row, Version, WireAttributes};

use super::batches;
use super::progress::Progress;
use crate::Failure;

/// See the module documentation.
pub(super) struct Lane<'a> {
    restore: &'a Restore,
    partition: u32,
    /// The bytes at which a page is full.
    page_bytes_max: usize,
    progress: &'a Progress,
    /// Where the log ended when the lane was opened.
    pub(super) reached: u64,
    /// The offset after the last event that the log has, or that is in the page.
    pub(super) next: u64,
    page: Page,
}

/// The events that are sent next.
#[derive(Default)]
struct Page {
    events: Vec<(Row, Marks)>,
    bytes: usize,
    /// The offset of the first one; `None` if they are from before the log.
    first: Option<u64>,
    /// How many of them are not holes.
    shown: u64,
}

impl<'a> Lane<'a> {
    /// Asks the replicas where the log of a partition ends. A new log begins at `first`.
    pub(super) async fn open(
        restore: &'a Restore,
        partition: u32,
        first: u64,
        page_bytes_max: usize,
        progress: &'a Progress,
    ) -> Result<Self, Failure> {
        let nothing =
            BackupRequest::Log { partition, first: 0, events: Vec::new().into(), end: None };
        let reached = match restore.write(nothing).await? {
            BackupResponse::Logged { next, .. } => next,
            _ => 0,
        };
        let (next, page) = (first.max(reached), Page::default());
        Ok(Self { restore, partition, page_bytes_max, progress, reached, next, page })
    }

    /// Adds a version from before the log, unless the log was begun earlier.
    pub(super) async fn add_older(&mut self, row: Row) -> Result<(), Failure> {
        if self.reached > 0 { Ok(()) } else { self.add(None, row, Marks::NONE).await }
    }

    /// Adds an event of the log, unless the log has it.
    pub(super) async fn add_logged(
        &mut self,
        offset: u64,
        row: Row,
        marks: Marks,
    ) -> Result<(), Failure> {
        if offset < self.next {
            return Ok(());
        }
        self.skip_to(offset).await?;
        self.add(Some(offset), row, marks).await
    }

    /// Fills the log with holes up to this offset.
    pub(super) async fn skip_to(&mut self, offset: u64) -> Result<(), Failure> {
        while self.next < offset {
            let span = u32::try_from(offset - self.next).unwrap_or(u32::MAX).min(SPAN_MAX);
            self.add(Some(self.next), hole(span), Marks::LATE.with(Marks::HIDDEN)).await?;
        }
        Ok(())
    }

    /// Sends the events that wait.
    pub(super) async fn flush(&mut self) -> Result<(), Failure> {
        if self.page.events.is_empty() { Ok(()) } else { self.send(None).await }
    }

    /// Sends the last page, with which the log has all events up to this time.
    pub(super) async fn end(&mut self, at_ms: u64) -> Result<(), Failure> {
        if self.page.first.is_none() {
            self.flush().await?;
        }
        self.page.first.get_or_insert(self.next);
        self.send(Some(at_ms)).await
    }

    /// Adds an event to the page, after sending that if it has no room.
    async fn add(&mut self, offset: Option<u64>, row: Row, marks: Marks) -> Result<(), Failure> {
        let page = &self.page;
        if self.page_bytes_max < page.bytes + row.size()
            || page.events.len() == CUT_EVENTS_MAX
            || page.first.is_some() != offset.is_some()
        {
            self.flush().await?;
        }
        if let Some(offset) = offset {
            self.next = offset + batches::span(&row.version);
        }
        let page = &mut self.page;
        (page.first, page.bytes) = (page.first.or(offset), page.bytes + row.size() + 1);
        page.shown += u64::from(!batches::is_hole(&row.version));
        page.events.push((row, marks));
        Ok(())
    }

    async fn send(&mut self, end_ms: Option<u64>) -> Result<(), Failure> {
        let Page { events, bytes, first, shown } = std::mem::take(&mut self.page);
        let (partition, events) = (self.partition, events.into_iter());
        let request = match first {
            None => BackupRequest::Load { partition, rows: events.map(|(row, _)| row).collect() },
            Some(first) => BackupRequest::Log {
                partition,
                first,
                events: events.map(|(row, marks)| (row, marks.into())).collect(),
                end: end_ms.map(|ms| When::Time(ms).last().into()),
            },
        };
        self.restore.write(request).await?;
        self.progress.add(shown, bytes as u64);
        Ok(())
    }
}

/// An event that only takes up this many offsets.
fn hole(span: u32) -> Row {
    let version = Version {
        stamp: Stamp::ZERO.into(),
        request: RequestId::default(),
        action: Action::Put,
        attributes: WireAttributes(Annotation::only(Role::Batch { span, is_indexed: false })),
        payload: Bytes::new().into(),
    };
    Row { key: Bytes::from_static(KEY).into(), version }
}
