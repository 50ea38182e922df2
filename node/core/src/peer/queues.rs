//! What the node that has taken a client's request about a queue asks of the nodes that serve the
//! queue's partitions. From data format 5 on.

use starling_wire::codec::bincode::{BorrowDecode, Encode};
use starling_wire::codec::{Blob, List, Text, WireStamp};
use starling_wire::{
    DueValue, JobReceipt, JobStage, LeasedJob, ListedJob, QueueGaps, QueueProgress, SchedulePlace,
    Verdict, WireError,
};

/// Names a queue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub struct QueueName {
    /// The id of its keyspace.
    pub keyspace: u64,
    /// Its name.
    pub name: Text,
}

/// A request to a node that serves partitions of a queue.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub enum ServerRequest {
    /// Lease the jobs that are ready. Answer: `Jobs`.
    Take {
        /// From these partitions.
        partitions: List<u32>,
        /// Most jobs.
        max: u32,
    },
    /// Say when jobs are ready. Answer: `Ready`, or `Idle` after the wait.
    Watch {
        /// In these partitions.
        partitions: List<u32>,
        /// How many the requester would take.
        max: u32,
        /// How long to wait.
        wait_ms: u32,
    },
    /// The `Watch` with the same `op` is no longer needed. No answer.
    Cancel,
    /// Verdicts on jobs of one partition. Answer: `Settled`.
    Settle(List<(JobReceipt, Verdict)>),
    /// Take dead letters of one partition off the list. Answer: `Settled`.
    Remove {
        /// The partition.
        partition: u32,
        /// The offset of each letter, and the stamp of its stored record.
        letters: List<(u64, WireStamp)>,
        /// Whether they become jobs again.
        retry: bool,
    },
    /// Say how far a partition is. Its state is stored first, if it has none. Answer: `Progress`.
    Describe(u32),
    /// The queue's settings have changed, or it was dropped. No answer.
    Reload,
    /// From data format 6 on: make jobs of dead letters whose events the log no longer has. Answer:
    /// `Settled`.
    Revive {
        /// The partition.
        partition: u32,
        /// The offset of each letter, the stamp of its stored record, and its event.
        letters: List<(u64, WireStamp, EventName)>,
    },
    /// From data format 6 on: make jobs of the events from a time on again. Answer: `Settled`.
    Rewind {
        /// The partition.
        partition: u32,
        /// The time, in milliseconds since the Unix epoch.
        to_ms: u64,
        /// Tells a retry from another rewind.
        id: u64,
    },
    /// From data format 6 on: list the jobs in a stage. Answer: `Listed`.
    List {
        /// The partition.
        partition: u32,
        /// The stage.
        stage: JobStage,
        /// The first offset.
        from: u64,
        /// Most jobs.
        limit: u32,
    },
    /// From data format 6 on: list the values that are due later. Answer: `Due`.
    ListDue {
        /// The partition.
        partition: u32,
        /// Only those after this place.
        after: SchedulePlace,
        /// Most values.
        limit: u32,
    },
    /// From data format 6 on: end the waits of the jobs at these offsets of a partition. Answer: `Settled`.
    RunNow(u32, List<u64>),
    /// From data format 6 on: make dead letters of the jobs at these offsets of a partition. Answer:
    /// `Settled`.
    GiveUp(u32, List<u64>),
}

/// Names an event in the history of its key.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub struct EventName {
    /// Its key.
    pub key: Blob,
    /// Its stamp.
    pub stamp: WireStamp,
}

/// The answer to a [`ServerRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[bincode(crate = "starling_wire::codec::bincode")]
pub enum QueueAnswer {
    /// There is no such queue.
    Missing,
    /// The node cannot do it.
    Refused(WireError),
    /// The leased jobs; perhaps none.
    Jobs {
        /// The queue, so that the requester can release jobs that it no longer needs.
        queue: QueueName,
        /// The jobs.
        jobs: List<LeasedJob>,
        /// How long their leases last.
        lease_ms: u64,
    },
    /// Jobs are ready.
    Ready,
    /// No job was ready.
    Idle,
    /// Whether each verdict or removal has counted.
    Settled(List<bool>),
    /// How far the partition is.
    Progress(QueueProgress),
    /// From data format 6 on, in place of `Jobs`: a job that should run alone.
    LoneJob {
        /// The queue, as in `Jobs`.
        queue: QueueName,
        /// The job.
        job: Box<LeasedJob>,
        /// How long its lease lasts.
        lease_ms: u64,
    },
    /// From data format 6 on, in place of `Progress`, if the partition has gaps.
    ProgressWithGaps(QueueProgress, QueueGaps),
    /// The jobs, by offset.
    Listed(List<ListedJob>),
    /// Values that are due later.
    Due {
        /// The values, the earliest first.
        values: List<DueValue>,
        /// The place up to which the list is complete; `None` if it has all values.
        reached: Option<SchedulePlace>,
    },
}

impl ServerRequest {
    /// Whether it gets an answer.
    pub(crate) fn expects_answer(&self) -> bool {
        !matches!(self, Self::Cancel | Self::Reload)
    }

    /// Its approximate size, in bytes.
    pub(super) fn size(&self) -> usize {
        let size = |(_, verdict): &(JobReceipt, Verdict)| match verdict {
            Verdict::Retry { error, .. } | Verdict::GiveUp { error } => ITEM_SIZE + error.len(),
            Verdict::Done
            | Verdict::Extend { .. }
            | Verdict::Release
            | Verdict::Postpone { .. } => ITEM_SIZE,
        };
        match self {
            Self::Settle(verdicts) => verdicts.iter().map(size).sum(),
            Self::Remove { letters, .. } => letters.len() * ITEM_SIZE,
            Self::Take { partitions, .. } | Self::Watch { partitions, .. } => 3 * partitions.len(),
            Self::Revive { letters, .. } => {
                letters.iter().map(|(.., event)| ITEM_SIZE + event.key.len()).sum()
            }
            Self::RunNow(_, offsets) | Self::GiveUp(_, offsets) => 8 * offsets.len(),
            Self::Cancel
            | Self::Describe(_)
            | Self::Reload
            | Self::Rewind { .. }
            | Self::List { .. }
            | Self::ListDue { .. } => 0,
        }
    }
}

impl QueueAnswer {
    /// The jobs that it has leased, with their queue.
    pub(crate) fn jobs(&self) -> Option<(&QueueName, &[LeasedJob])> {
        match self {
            Self::Jobs { queue, jobs, .. } => Some((queue, jobs)),
            Self::LoneJob { queue, job, .. } => Some((queue, std::slice::from_ref(job))),
            _ => None,
        }
    }

    /// Its approximate size, in bytes.
    pub(super) fn size(&self) -> usize {
        match self {
            Self::Listed(jobs) => jobs.iter().map(|job| ITEM_SIZE + job.error.len()).sum(),
            Self::Due { values, .. } => {
                values.iter().map(|value| ITEM_SIZE + value.key.len()).sum()
            }
            _ => self
                .jobs()
                .map_or(0, |(_, jobs)| jobs.iter().map(|job| 2 * ITEM_SIZE + job.size()).sum()),
        }
    }
}

/// About what a receipt with its verdict takes, in bytes.
const ITEM_SIZE: usize = 40;
