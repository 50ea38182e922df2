//! How far a queue is in a [`Partition`]: its backlog and its oldest job.
//!
//! Storage counts the events that the partition has not read. Storage ignores due times and filters,
//! so its count may be too high, but is never too low.

use std::ops::Range;

use starling_storage::{EventCount, Logged};
use starling_wire::{QueueProgress, QueueSettings};

use super::{Page, Partition, State, audience};
use crate::clock::instant::Times;

/// What a page of the log has shown about the oldest job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OldestJob {
    /// When the oldest job was written, in milliseconds; `None` if there is no job.
    Found(Option<u64>),
    /// The page has no job. It ends before this offset, with an event of this time.
    NotBefore { offset: u64, written_ms: u64 },
}

impl Partition {
    /// The first unfinished offset: that of the oldest unfinished job, or else the one at which the
    /// next job may appear.
    pub(crate) fn oldest(&self) -> u64 {
        self.stored.finished.next_absent(0)
    }

    /// The offsets whose jobs storage has to count for [`Self::progress`]: the first run of
    /// unfinished offsets, and all offsets that may not have been read.
    pub(crate) fn ranges_to_count(&self) -> [Range<u64>; 2] {
        let finished = &self.stored.finished;
        let oldest = self.oldest();
        let unread = finished.end().max(self.window.end()).max(self.scanned);
        [oldest..finished.next_present(oldest).unwrap_or(u64::MAX), unread..u64::MAX]
    }

    /// Handles storage's count for the first run of unfinished offsets, which begins at `from`, and
    /// finishes the offsets before the first job.
    ///
    /// This lets a queue without workers advance past transaction locks at the end of its log.
    pub(crate) fn handle_oldest(&mut self, from: u64, count: EventCount) {
        self.handle_grew(Some(count.end));
        self.pass_without_jobs(from..count.next, from + count.lost);
    }

    /// Looks for the oldest job in a page of the log, and finishes the offsets before it. Subtracts the
    /// page's skipped events from `unread`, because storage has counted them as jobs.
    pub(crate) fn find_oldest_job(
        &mut self,
        page: &Page,
        settings: &QueueSettings,
        unread: &mut EventCount,
    ) -> OldestJob {
        self.pass_without_jobs(page.from..page.first, page.lost_before);
        let counted = || page.events.iter().filter(|logged| audience(settings).gets(logged));
        let is_passed = |logged: &&Logged| self.is_passed_over(logged.offset, &page.unselected);
        // The log may have grown since storage counted.
        let was_counted = |logged: &&Logged| (unread.first..unread.end).contains(&logged.offset);
        let passed = counted().filter(is_passed).filter(was_counted).count();
        unread.events = unread.events.saturating_sub(passed as u64);

        let job = counted().find(|it| !is_passed(it) && !self.stored.finished.contains(it.offset));
        let Some(last) = job.or(page.events.last()) else { return OldestJob::Found(None) };
        let written_ms = last.change.event.stamp.time.physical_ms();
        let until = if job.is_some() { last.offset } else { last.next() };
        self.pass_without_jobs(page.from.max(page.first)..until, 0);
        match job {
            Some(_) => OldestJob::Found(Some(written_ms)),
            None if page.end <= until => OldestJob::Found(None),
            None => OldestJob::NotBefore { offset: until, written_ms },
        }
    }

    /// The queue's progress in this partition. The caller fills in the partition's number and the
    /// time of the oldest job.
    ///
    /// `unread` is storage's count for the offsets that may not have been read yet. Each unfinished
    /// offset before those is a job.
    pub(crate) fn progress(
        &self,
        settings: &QueueSettings,
        unread: EventCount,
        now: Times,
    ) -> QueueProgress {
        let State { finished, failed, counts, .. } = &self.stored;
        let unfinished_before = |end| end - finished.count_before(end);
        let end = unread.end.max(self.oldest());
        let backlog = unfinished_before(unread.first.min(end)) + unread.events;
        QueueProgress {
            partition: 0,
            offset: self.oldest(),
            end,
            // Cap the backlog, because workers may have finished jobs since storage counted them.
            backlog: backlog.min(unfinished_before(end)),
            leased: self.leased(now.cluster_ms).len() as u64,
            retrying: failed.len() as u64,
            dead: counts.dead,
            failures: counts.failures,
            lost: counts.lost,
            oldest_ms: None,
            is_full: self.is_full(settings) && self.ready() == 0,
        }
    }
}
