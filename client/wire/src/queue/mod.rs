//! Work queues: they hand out single events of a keyspace's log to any number of workers.
//!
//! A worker receives *jobs*, each with a lease, and gives a verdict on each. Any node takes any
//! request.

mod receipt;
mod settings;

use bincode::{BorrowDecode, Encode};

use crate::LogEvent;
use crate::codec::{Blob, List, Text, WireStamp};
pub use receipt::{JobReceipt, ParseReceiptError};
pub use settings::{QueueSetting, QueueSettings};

/// Longest name of a queue, in bytes. A name has the characters of a keyspace's name.
pub const QUEUE_NAME_SIZE_MAX: usize = crate::KEYSPACE_NAME_SIZE_MAX;
/// Most jobs, verdicts or dead letters in one request or answer.
pub const QUEUE_BATCH_MAX: u32 = 1000;
/// Longest time for which one request waits for jobs, in milliseconds.
pub const QUEUE_WAIT_MS_MAX: u32 = 20_000;
/// Longest lease, and longest delay of a retry, in milliseconds: a week.
pub const QUEUE_DELAY_MS_MAX: u64 = 7 * 24 * 60 * 60 * 1000;
/// Shortest lease, in milliseconds.
pub const QUEUE_LEASE_MS_MIN: u64 = 100;
/// A dead letter keeps this many bytes of its last error.
pub const JOB_ERROR_SIZE_MAX: usize = 1024;

/// A request about a queue.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum QueueRequest {
    /// Create the queue. Succeeds if it exists and has the settings that are named. Answer:
    /// `Settings`.
    Create(List<QueueSetting>),
    /// Change these settings. Answer: `Settings`.
    Alter(List<QueueSetting>),
    /// Show its settings, and how far it is. Answer: `Described`.
    Describe,
    /// Remove the queue with its dead letters. Answer: `Changed`.
    Drop,
    /// List the queues of the keyspace, or of all keyspaces if its name is empty. The name of the
    /// queue is ignored. Answer: `Queues`.
    List,
    /// Lease jobs. Answer: `Jobs`, as soon as there is one.
    Receive {
        /// Most jobs: 1 to [`QUEUE_BATCH_MAX`].
        max: u32,
        /// How long to wait if there are none: at most [`QUEUE_WAIT_MS_MAX`]. The wait ends in time
        /// for the request's timeout.
        wait_ms: u32,
    },
    /// Give verdicts on jobs. Answer: `Settled`, once they are stored. It can be repeated.
    Settle(List<(JobReceipt, Verdict)>),
    /// List dead letters, by partition and offset. Answer: `DeadLetters`.
    DeadLetters {
        /// The partition and the offset of the last letter of the previous page.
        after: Option<(u32, u64)>,
        /// Most letters: 1 to [`QUEUE_BATCH_MAX`].
        limit: u32,
    },
    /// Make jobs of the dead letters at these partitions and offsets again, with all their
    /// attempts. Answer: `Changed`.
    RetryDead(List<(u32, u64)>),
    /// Forget the dead letters at these partitions and offsets. Answer: `Changed`.
    DropDead(List<(u32, u64)>),
    /// As `RetryDead`, for letters whose events are no longer in the log. They are read from the
    /// histories of their keys.
    ReviveDead(List<(u32, u64)>),
    /// Make jobs of all events from a time on again, and drop their dead letters. The queue must be
    /// paused. Answer: `Changed`, once no job is leased.
    Rewind {
        /// The time, in milliseconds since the Unix epoch.
        to_ms: u64,
    },
    /// Count the queues of the keyspace, including those that the user may not see. The name of the
    /// queue is ignored. Answer: `Changed`, with their number.
    Count,
}

/// What a worker says about a job.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum Verdict {
    /// The job is done. That counts even if its lease has run out.
    Done,
    /// This attempt has failed. After the last attempt, the job becomes a dead letter.
    Retry {
        /// The time until the next attempt; `None`: by the queue's backoff.
        delay_ms: Option<u64>,
        /// Why it has failed.
        error: Text,
    },
    /// The job becomes a dead letter now.
    GiveUp {
        /// Why it has failed.
        error: Text,
    },
    /// The worker needs more time.
    Extend {
        /// The length of the new lease. `None` uses the queue's setting.
        lease_ms: Option<u64>,
    },
    /// The worker has not begun the job, so the attempt does not count.
    Release,
}

/// An event that is leased to a worker.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct LeasedJob {
    /// Names the job and its attempt in a verdict.
    pub receipt: JobReceipt,
    /// The event.
    pub event: LogEvent,
}

/// A job that has failed for good. Its value stays in the log and in the key's history, where
/// erasures reach it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct DeadJob {
    /// The partition of its event.
    pub partition: u32,
    /// The offset of its event.
    pub offset: u64,
    /// The key of its event.
    pub key: Blob,
    /// The stamp of its event.
    pub stamp: WireStamp,
    /// How many attempts were made.
    pub attempts: u32,
    /// Why the last one has failed.
    pub error: Text,
    /// When that happened, in milliseconds since the Unix epoch.
    pub died_ms: u64,
}

/// How far a queue is in one partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
pub struct QueueProgress {
    /// The partition.
    pub partition: u32,
    /// The offset of the oldest unfinished job, or else `end`.
    pub offset: u64,
    /// The end of the log.
    pub end: u64,
    /// The number of jobs that are neither done nor dead.
    pub backlog: u64,
    /// How many of those are leased.
    pub leased: u64,
    /// How many of those have failed, and get another attempt.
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
}

/// The writes of a partition that a queue could not hand out in the ordinary way.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
pub struct QueueGaps {
    /// The number of offsets that retention had removed before the queue began with the oldest event.
    pub missed: u64,
    /// How often the end of the log was lost with its disks, and given to other events.
    pub log_losses: u64,
}

/// The answer to a [`QueueRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum QueueResponse {
    /// The keyspace has no such queue. Any request but `Create` and `List` may get this answer.
    Missing,
    /// All settings of the queue.
    Settings(List<QueueSetting>),
    /// The queue.
    Described {
        /// All its settings.
        settings: List<QueueSetting>,
        /// One for each partition, in order.
        partitions: List<QueueProgress>,
    },
    /// The keyspace and the name of each queue, in order.
    Queues(List<(Text, Text)>),
    /// Jobs, or none if the wait is over.
    Jobs {
        /// At most one for each key, unless the queue is unordered.
        jobs: List<LeasedJob>,
        /// How long their leases last, in milliseconds.
        lease_ms: u64,
    },
    /// For each verdict, whether it has counted. `Done` always does. The others do not if the job is
    /// finished, or its attempt is over.
    Settled(List<bool>),
    /// A page of dead letters.
    DeadLetters {
        /// The letters. A page may be short or empty although more follow.
        letters: List<DeadJob>,
        /// The `after` of the next page; `None` after the last page.
        next: Option<(u32, u64)>,
    },
    /// How many queues or dead letters were found and changed.
    Changed(u32),
    /// In place of `Jobs`: a job whose last lease has run out. It may have killed its worker, so no
    /// other job should run beside it.
    LoneJob {
        /// The job.
        job: LeasedJob,
        /// How long its lease lasts, in milliseconds.
        lease_ms: u64,
    },
    /// In place of `Described`, if a partition has gaps.
    DescribedWithGaps {
        /// All settings of the queue.
        settings: List<QueueSetting>,
        /// One for each partition, in order.
        partitions: List<QueueProgress>,
        /// Likewise.
        gaps: List<QueueGaps>,
    },
}

impl QueueRequest {
    /// Whether it is about all queues, and so names none.
    pub fn is_about_all(&self) -> bool {
        matches!(self, Self::List | Self::Count)
    }

    /// The first version of the protocol that has it.
    pub fn protocol(&self) -> u16 {
        match self {
            Self::Create(settings) | Self::Alter(settings) => {
                settings.iter().map(|setting| setting.protocol()).max().unwrap_or(4)
            }
            Self::ReviveDead(_) | Self::Rewind { .. } | Self::Count => 5,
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
    /// The answer without what version 5 of the protocol has added.
    #[must_use]
    pub fn for_protocol_4(self) -> Self {
        let known = |settings: List<QueueSetting>| {
            settings.0.into_iter().filter(|setting| setting.protocol() <= 4).collect()
        };
        match self {
            Self::Settings(settings) => Self::Settings(known(settings)),
            Self::Described { settings, partitions }
            | Self::DescribedWithGaps { settings, partitions, .. } => {
                Self::Described { settings: known(settings), partitions }
            }
            Self::LoneJob { job, lease_ms } => Self::Jobs { jobs: vec![job].into(), lease_ms },
            other => other,
        }
    }
}

impl Verdict {
    /// Checks its times.
    ///
    /// # Errors
    /// The rule that it breaks.
    pub fn check(&self) -> Result<(), &'static str> {
        match *self {
            Self::Retry { delay_ms: Some(ms), .. } if QUEUE_DELAY_MS_MAX < ms => {
                Err("the delay of a retry is at most 7 days")
            }
            Self::Extend { lease_ms: Some(ms) } => QueueSetting::LeaseMs(ms).check(),
            _ => Ok(()),
        }
    }
}

impl LeasedJob {
    /// The size of its key, attributes and payload, in bytes.
    pub fn size(&self) -> usize {
        let LogEvent { key, version, .. } = &self.event;
        key.len() + version.attributes.len() + version.payload.len()
    }
}
