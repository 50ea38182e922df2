//! The messages of work queues, which hand out the events of a keyspace's log to any number of
//! workers.
//!
//! A worker receives each event as a *job*, with a *lease* that reserves the job for a limited
//! time. It reports the result in a *verdict*. A job that fails permanently is recorded as a *dead
//! letter*. Every node accepts every request.

mod filter;
mod listing;
mod receipt;
mod settings;

use bincode::{BorrowDecode, Encode};

use crate::LogEvent;
use crate::codec::{Blob, List, Text, WireStamp};
pub use filter::{EventKind, JobFilter};
pub use listing::{DueValue, JobStage, ListedJob, SchedulePlace};
pub use receipt::{JobReceipt, ParseReceiptError};
pub use settings::{QueueSetting, QueueSettings};

/// Longest name of a queue, in bytes. The same characters are allowed as in a keyspace's name.
pub const QUEUE_NAME_SIZE_MAX: usize = crate::KEYSPACE_NAME_SIZE_MAX;
/// The maximum number of jobs, verdicts or dead letters in one request or answer.
pub const QUEUE_BATCH_MAX: u32 = 1000;
/// Longest time for which one request waits for jobs, in milliseconds.
pub const QUEUE_WAIT_MS_MAX: u32 = 20_000;
/// Longest lease, and longest delay of a retry, in milliseconds: a week.
pub const QUEUE_DELAY_MS_MAX: u64 = 7 * 24 * 60 * 60 * 1000;
/// Shortest lease, in milliseconds.
pub const QUEUE_LEASE_MS_MIN: u64 = 100;
/// A dead letter keeps at most this many bytes of the job's last error message.
pub const JOB_ERROR_SIZE_MAX: usize = 1024;

/// A request about a queue.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum QueueRequest {
    /// Create the queue. Also succeeds if the queue already exists with the given settings. Answer:
    /// `Settings`.
    Create(List<QueueSetting>),
    /// Change these settings. Answer: `Settings`.
    Alter(List<QueueSetting>),
    /// Get the queue's settings and its progress in each partition. Answer: `Described`.
    Describe,
    /// Delete the queue and its dead letters. Answer: `Changed`.
    Drop,
    /// List the queues of the keyspace, or of all keyspaces if the keyspace's name is empty. The
    /// name of the queue is ignored. Answer: `Queues`.
    List,
    /// Lease jobs. Answer: `Jobs`, as soon as at least one job is ready or the wait is over.
    Receive {
        /// The maximum number of jobs: 1 to [`QUEUE_BATCH_MAX`].
        max: u32,
        /// How long to wait if no job is ready: at most [`QUEUE_WAIT_MS_MAX`]. The node shortens
        /// the wait if necessary, to answer before the request times out.
        wait_ms: u32,
    },
    /// Report verdicts on jobs. Answer: `Settled`, once they are stored. This request is safe to
    /// retry.
    Settle(List<(JobReceipt, Verdict)>),
    /// List dead letters, ordered by partition and offset. Answer: `DeadLetters`.
    DeadLetters {
        /// The partition and the offset of the last letter of the previous page.
        after: Option<(u32, u64)>,
        /// The maximum number of letters: 1 to [`QUEUE_BATCH_MAX`].
        limit: u32,
    },
    /// Turn the dead letters at these partitions and offsets into jobs again, with a fresh count of
    /// attempts. Answer: `Changed`.
    RetryDead(List<(u32, u64)>),
    /// Delete the dead letters at these partitions and offsets. Answer: `Changed`.
    DropDead(List<(u32, u64)>),
    /// Like `RetryDead`, for letters whose events are no longer in the log. The events are read
    /// from the histories of their keys instead.
    ReviveDead(List<(u32, u64)>),
    /// Turn all events from a given time on into jobs again, and drop their dead letters. The queue
    /// must be paused. Answer: `Changed`, once no job is leased.
    Rewind {
        /// The time, in milliseconds since the Unix epoch.
        to_ms: u64,
    },
    /// Count the queues of the keyspace, including those that the user may not see. The name of the
    /// queue is ignored. Answer: `Changed`, with their number.
    Count,
    /// Like `Create`, for a queue with this filter. A queue that exists must have the same one.
    CreateFiltered(List<QueueSetting>, Box<JobFilter>),
    /// List the jobs in a stage, ordered by partition and offset. Answer: `ListedJobs`.
    ListJobs {
        /// The stage.
        stage: JobStage,
        /// The partition and the offset of the last job of the previous page.
        after: Option<(u32, u64)>,
        /// The maximum number of jobs: 1 to [`QUEUE_BATCH_MAX`].
        limit: u32,
    },
    /// List the values that will be jobs when they fall due, the earliest first. Answer: `DueValues`.
    ListDue {
        /// The `next` of the previous page.
        after: Option<SchedulePlace>,
        /// The maximum number of values: 1 to [`QUEUE_BATCH_MAX`].
        limit: u32,
    },
    /// End the waits of the jobs at these partitions and offsets. Answer: `Changed`.
    RunNow(List<(u32, u64)>),
    /// Make dead letters of the running or waiting jobs at these partitions and offsets. Answer:
    /// `Changed`.
    GiveUp(List<(u32, u64)>),
}

/// A worker's report on a job.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum Verdict {
    /// The job is done. This is accepted even if the lease has expired.
    Done,
    /// This attempt has failed. After the last attempt, the job becomes a dead letter.
    Retry {
        /// The delay before the next attempt. `None` uses the queue's backoff.
        delay_ms: Option<u64>,
        /// Why the attempt failed.
        error: Text,
    },
    /// The job becomes a dead letter now.
    GiveUp {
        /// Why the job failed.
        error: Text,
    },
    /// The worker needs more time, and extends its lease.
    Extend {
        /// The length of the new lease. `None` uses the queue's setting.
        lease_ms: Option<u64>,
    },
    /// The worker gives the job back without having started it, so the attempt does not count.
    Release,
    /// The job comes again after a delay, and the attempt does not count.
    Postpone {
        /// The delay.
        delay_ms: u64,
    },
}

/// An event that is leased to a worker.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct LeasedJob {
    /// Identifies the job and this attempt. The worker sends it back with its verdict.
    pub receipt: JobReceipt,
    /// The event.
    pub event: LogEvent,
}

/// A dead letter: a job that has failed permanently. It has no copy of the event's value, so
/// erasing the value from the log and the key's history leaves nothing behind.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct DeadJob {
    /// The partition of its event.
    pub partition: u32,
    /// The offset of its event.
    pub offset: u64,
    /// The key of its event.
    pub key: Blob,
    /// The timestamp of its event.
    pub stamp: WireStamp,
    /// How many attempts were made.
    pub attempts: u32,
    /// Why the last attempt failed.
    pub error: Text,
    /// When the last attempt failed, in milliseconds since the Unix epoch.
    pub died_ms: u64,
}

/// A queue's progress in one partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
pub struct QueueProgress {
    /// The partition.
    pub partition: u32,
    /// The offset of the oldest unfinished job, or `end` if there is none.
    pub offset: u64,
    /// The end of the log.
    pub end: u64,
    /// The number of jobs that are neither done nor dead letters.
    pub backlog: u64,
    /// How many jobs of the backlog are leased.
    pub leased: u64,
    /// How many jobs of the backlog have failed or were postponed, and will be handed out again.
    pub retrying: u64,
    /// The number of dead letters.
    pub dead: u64,
    /// The number of failed attempts since the queue was created.
    pub failures: u64,
    /// The number of offsets that retention or compaction removed before their jobs were finished,
    /// since the queue was created.
    pub lost: u64,
    /// When the event of the oldest unfinished job was written, in milliseconds since the Unix epoch.
    pub oldest_ms: Option<u64>,
    /// Whether the partition has as many unfinished jobs as the queue allows, so that later events
    /// must wait.
    pub is_full: bool,
}

/// Counts the cases in which a partition's events were missing from the log, so that a queue could
/// not hand them out normally.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
pub struct QueueGaps {
    /// For a queue that started at the oldest event: the number of offsets that retention had
    /// already removed by then.
    pub missed: u64,
    /// How often disk failures destroyed the end of the log, so that its offsets were reused for
    /// other events.
    pub log_losses: u64,
}

/// The answer to a [`QueueRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum QueueResponse {
    /// The keyspace has no such queue. Any request but `Create` and `List` may get this answer.
    Missing,
    /// All settings of the queue.
    Settings(List<QueueSetting>),
    /// The queue's settings and progress.
    Described {
        /// All settings of the queue.
        settings: List<QueueSetting>,
        /// The progress of each partition, in order.
        partitions: List<QueueProgress>,
    },
    /// The keyspace and the name of each queue, in order.
    Queues(List<(Text, Text)>),
    /// The leased jobs. The list is empty if no job became ready during the wait.
    Jobs {
        /// The jobs: at most one for each key, unless the queue is unordered.
        jobs: List<LeasedJob>,
        /// How long their leases last, in milliseconds.
        lease_ms: u64,
    },
    /// For each verdict, whether it was accepted. `Done` is accepted even if it comes late. Other
    /// verdicts are rejected if the job is finished, or if their attempt has ended.
    Settled(List<bool>),
    /// A page of dead letters.
    DeadLetters {
        /// The letters. A page may be short or empty although more follow.
        letters: List<DeadJob>,
        /// The `after` of the next page; `None` after the last page.
        next: Option<(u32, u64)>,
    },
    /// The number of queues or dead letters that were found and changed. For `Count`, the number of
    /// queues.
    Changed(u32),
    /// Sent instead of `Jobs` for a job whose previous lease has expired. The job may have crashed
    /// its worker, so no other job should run alongside it.
    LoneJob {
        /// The job.
        job: LeasedJob,
        /// How long its lease lasts, in milliseconds.
        lease_ms: u64,
    },
    /// Sent instead of `Described` if the queue has a filter, or a partition has a nonzero count in
    /// its `QueueGaps`.
    DescribedInFull {
        /// All settings of the queue.
        settings: List<QueueSetting>,
        /// The progress of each partition, in order.
        partitions: List<QueueProgress>,
        /// The gaps of each partition, in the same order.
        gaps: List<QueueGaps>,
        /// The filter of the queue.
        filter: Box<JobFilter>,
    },
    /// A page of jobs.
    ListedJobs {
        /// The jobs.
        jobs: List<ListedJob>,
        /// The `after` of the next page; `None` after the last page.
        next: Option<(u32, u64)>,
    },
    /// A page of values that are due later.
    DueValues {
        /// The values. A page may be short or empty although more follow.
        values: List<DueValue>,
        /// The `after` of the next page; `None` after the last page.
        next: Option<SchedulePlace>,
    },
}

impl QueueRequest {
    /// Whether the request covers all queues of a keyspace, and so names no queue.
    pub fn is_about_all(&self) -> bool {
        matches!(self, Self::List | Self::Count)
    }

    /// Whether the request only reads, so that a failure means that nothing has happened.
    pub fn is_read(&self) -> bool {
        self.is_about_all()
            || matches!(
                self,
                Self::Describe
                    | Self::DeadLetters { .. }
                    | Self::ListJobs { .. }
                    | Self::ListDue { .. }
            )
    }

    /// The oldest protocol version that supports this request.
    pub fn protocol(&self) -> u16 {
        match self {
            Self::Create(settings) | Self::Alter(settings) => {
                settings.iter().map(|setting| setting.protocol()).max().unwrap_or(4)
            }
            Self::Settle(verdicts)
                if verdicts
                    .iter()
                    .any(|(_, verdict)| matches!(verdict, Verdict::Postpone { .. })) =>
            {
                5
            }
            Self::ReviveDead(_)
            | Self::Rewind { .. }
            | Self::Count
            | Self::CreateFiltered(..)
            | Self::ListJobs { .. }
            | Self::ListDue { .. }
            | Self::RunNow(_)
            | Self::GiveUp(_) => 5,
            Self::Describe
            | Self::Drop
            | Self::List
            | Self::Receive { .. }
            | Self::Settle(_)
            | Self::DeadLetters { .. }
            | Self::RetryDead(_)
            | Self::DropDead(_) => 4,
        }
    }
}

impl QueueResponse {
    /// Converts the answer for a client of protocol version 4, by leaving out what version 5 added.
    #[must_use]
    pub fn for_protocol_4(self) -> Self {
        let known = |settings: List<QueueSetting>| {
            settings.0.into_iter().filter(|setting| setting.protocol() <= 4).collect()
        };
        match self {
            Self::Settings(settings) => Self::Settings(known(settings)),
            Self::Described { settings, partitions }
            | Self::DescribedInFull { settings, partitions, .. } => {
                Self::Described { settings: known(settings), partitions }
            }
            Self::LoneJob { job, lease_ms } => Self::Jobs { jobs: vec![job].into(), lease_ms },
            other => other,
        }
    }
}

impl Verdict {
    /// Checks that the verdict's delay or lease length is within the allowed range.
    ///
    /// # Errors
    /// A description of the rule that the verdict breaks.
    pub fn check(&self) -> Result<(), &'static str> {
        match *self {
            Self::Retry { delay_ms: Some(ms), .. } if QUEUE_DELAY_MS_MAX < ms => {
                Err("the delay of a retry is at most 7 days")
            }
            Self::Postpone { delay_ms } if QUEUE_DELAY_MS_MAX < delay_ms => {
                Err("a job is postponed by at most 7 days: write a value that is due later instead")
            }
            Self::Extend { lease_ms: Some(ms) } => QueueSetting::LeaseMs(ms).check(),
            _ => Ok(()),
        }
    }
}

impl LeasedJob {
    /// The size of the event's key, attributes and payload, in bytes.
    pub fn size(&self) -> usize {
        let LogEvent { key, version, .. } = &self.event;
        key.len() + version.attributes.len() + version.payload.len()
    }
}
