//! [`Inspections`]: the operators' requests about one partition that need reads of its log. They ask
//! for the partition's progress, or for its values that are due later.
//!
//! Invariant: a request takes a bounded number of reads, however many events are not jobs.

use std::collections::VecDeque;
use std::sync::Arc;

use starling_storage::{EventCount, LogId};
use starling_wire::{DueValue, QueueSettings, SchedulePlace};

use super::io::{Context, ReadKind, Waiter};
use crate::consumers::queues::partition::{OldestJob, Page, Partition, audience};
use crate::local::storage::StorageRequest;
use crate::peer::QueueAnswer;

/// The search for the oldest job ends after this many pages. The next search continues from there.
const SEARCH_PAGES_MAX: u32 = 8;

/// What the reads have found for progress requests.
#[derive(Clone, Copy, Debug)]
pub(super) struct Findings {
    /// The count of the jobs that the partition has not read.
    pub(super) unread: EventCount,
    /// When the oldest job was written, in milliseconds. If the search has reached its limit of pages,
    /// this is the time of the last event that it has examined.
    pub(super) oldest_ms: Option<u64>,
}

/// Progress requests that have their counts, and wait for the oldest job to be found.
#[derive(Debug)]
struct Search {
    waiters: Vec<Waiter>,
    /// The offset at which the search continues.
    from: u64,
    pages: u32,
    unread: EventCount,
}

#[derive(Debug)]
struct DueRequest {
    waiter: Waiter,
    after: SchedulePlace,
    limit: u32,
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Inspections {
    /// The progress requests that wait for storage to count the jobs.
    uncounted: Vec<Waiter>,
    search: Option<Search>,
    /// The progress requests whose reads have ended.
    finished: Vec<(Waiter, Findings)>,
    due: VecDeque<DueRequest>,
}

impl Inspections {
    pub(super) fn len(&self) -> usize {
        let searching = self.search.as_ref().map_or(0, |search| search.waiters.len());
        self.uncounted.len() + searching + self.finished.len() + self.due.len()
    }

    pub(super) fn into_waiters(self) -> impl Iterator<Item = Waiter> {
        (self.uncounted.into_iter())
            .chain(self.search.into_iter().flat_map(|search| search.waiters))
            .chain(self.finished.into_iter().map(|(waiter, _)| waiter))
            .chain(self.due.into_iter().map(|request| request.waiter))
    }

    pub(super) fn want_progress(&mut self, waiter: Waiter) {
        self.uncounted.push(waiter);
    }

    pub(super) fn want_due(&mut self, waiter: Waiter, after: SchedulePlace, limit: u32) {
        self.due.push_back(DueRequest { waiter, after, limit });
    }

    /// The next read, with its kind and its first offset.
    pub(super) fn wanted_read(
        &self,
        context: &Context<'_>,
        log: LogId,
        partition: &Partition,
    ) -> Option<(ReadKind, u64, StorageRequest)> {
        if let Some(Search { from, .. }) = self.search {
            return Some((ReadKind::OldestJob, from, context.page_request(log, from)));
        }
        if !self.uncounted.is_empty() {
            let ranges = partition.ranges_to_count().map(|offsets| (log, offsets)).to_vec();
            let audience = audience(&context.record.settings);
            let is_plain = context.keyspace.has_plain_logs();
            let request = StorageRequest::Count { ranges, audience, is_plain };
            return Some((ReadKind::Count, partition.oldest(), request));
        }
        let &DueRequest { after, limit, .. } = self.due.front()?;
        let selector = Arc::clone(context.selector);
        let request = StorageRequest::DueValues { log, after, limit: limit as usize, selector };
        Some((ReadKind::Due, 0, request))
    }

    /// Handles storage's counts for the two ranges of [`Partition::ranges_to_count`].
    pub(super) fn handle_counts(&mut self, oldest: EventCount, unread: EventCount) {
        let waiters = std::mem::take(&mut self.uncounted);
        self.search = Some(Search { waiters, from: oldest.next, pages: 0, unread });
        if oldest.end <= oldest.next {
            self.finish_search(None);
        }
    }

    /// Handles a page that was read in search of the oldest job.
    pub(super) fn handle_page(
        &mut self,
        partition: &mut Partition,
        page: &Page,
        settings: &QueueSettings,
    ) {
        let Some(search) = &mut self.search else { return };
        search.pages += 1;
        match partition.find_oldest_job(page, settings, &mut search.unread) {
            OldestJob::Found(written_ms) => self.finish_search(written_ms),
            OldestJob::NotBefore { offset, .. } if search.pages < SEARCH_PAGES_MAX => {
                search.from = offset;
            }
            OldestJob::NotBefore { written_ms, .. } => self.finish_search(Some(written_ms)),
        }
    }

    fn finish_search(&mut self, oldest_ms: Option<u64>) {
        let Some(Search { waiters, unread, .. }) = self.search.take() else { return };
        let findings = Findings { unread, oldest_ms };
        self.finished.extend(waiters.into_iter().map(|waiter| (waiter, findings)));
    }

    /// Takes the progress requests whose reads have ended.
    pub(super) fn take_finished(&mut self) -> Vec<(Waiter, Findings)> {
        std::mem::take(&mut self.finished)
    }

    /// Answers the first request for the values that are due later.
    pub(super) fn handle_due(
        &mut self,
        context: &mut Context<'_>,
        values: Vec<DueValue>,
        reached: Option<SchedulePlace>,
    ) {
        if let Some(DueRequest { waiter, .. }) = self.due.pop_front() {
            context.io.answer(waiter, QueueAnswer::Due { values: values.into(), reached });
        }
    }
}
