//! [`QueueInfo`]: the settings of a queue, and how far it is.

use starling_wire::{JobFilter, QueueGaps, QueueProgress, QueueSettings};

use crate::changes::LogCursor;

/// What [`Queue::describe`](super::Queue::describe) returns.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueInfo {
    /// The settings of the queue.
    pub settings: QueueSettings,
    /// One entry for each partition of the keyspace, in order.
    pub partitions: Vec<QueuePartition>,
    /// Which events are jobs.
    pub filter: JobFilter,
}

impl QueueInfo {
    /// The number of unfinished jobs in all partitions.
    pub fn backlog(&self) -> u64 {
        self.partitions.iter().map(|partition| partition.backlog).sum()
    }

    /// Whether the queue has seen each log up to its offset in `ends`.
    pub(super) fn has_seen_up_to(&self, ends: &LogCursor) -> bool {
        self.partitions.iter().all(|partition| partition.unknown_offsets(ends) == 0)
    }

    /// Counts the offsets between the queue's known ends and `ends` as backlog.
    pub(super) fn extended_to(mut self, ends: &LogCursor) -> Self {
        for partition in &mut self.partitions {
            let unknown = partition.unknown_offsets(ends);
            partition.end += unknown;
            partition.backlog += unknown;
        }
        self
    }
}

/// How far a queue is in one partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueuePartition {
    /// The partition.
    pub partition: u32,
    /// The offset of the oldest unfinished job, or else `end`.
    pub offset: u64,
    /// The end of the log.
    pub end: u64,
    /// The number of jobs that are neither done nor dead. Events that the queue has not read yet count
    /// as jobs, even if they are due later or its filter will not select them.
    pub backlog: u64,
    /// How many of those are leased.
    pub leased: u64,
    /// How many of those have failed or were postponed, and will be handed out again.
    pub retrying: u64,
    /// The number of dead letters.
    pub dead: u64,
    /// The number of failed attempts since the queue was created.
    pub failures: u64,
    /// The number of unfinished offsets that retention or compaction has removed since then.
    pub lost: u64,
    /// When the event of the oldest unfinished job was written, in milliseconds since the Unix epoch.
    pub oldest_ms: Option<u64>,
    /// The partition has as many unfinished jobs as the queue allows, so later events wait.
    pub is_full: bool,
    /// The number of offsets that retention had removed before the queue began with the oldest event.
    pub missed: u64,
    /// How often the end of the log was lost with its disks. The queue then went back to the first
    /// new event.
    pub log_losses: u64,
}

impl QueuePartition {
    fn unknown_offsets(&self, ends: &LogCursor) -> u64 {
        ends.offsets.get(&self.partition).map_or(0, |end| end.saturating_sub(self.end))
    }

    pub(super) fn of(progress: &QueueProgress, gaps: QueueGaps) -> Self {
        Self {
            partition: progress.partition,
            offset: progress.offset,
            end: progress.end,
            backlog: progress.backlog,
            leased: progress.leased,
            retrying: progress.retrying,
            dead: progress.dead,
            failures: progress.failures,
            lost: progress.lost,
            oldest_ms: progress.oldest_ms,
            is_full: progress.is_full,
            missed: gaps.missed,
            log_losses: gaps.log_losses,
        }
    }
}
