//! [`Queuing`]: the writes that work queues hand out, and what workers and operators did with each job.

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_clock::NodeId;
use starling_wire::{LogEvent, QueueProgress, QueueSettings, Verdict};

use super::TimedWrite;

/// The partition and the offset of a job.
pub type JobPlace = (u32, u64);

/// See the module documentation.
#[derive(Clone, Debug, Default)]
pub struct Queuing {
    /// The queues.
    pub queues: Vec<QueueHistory>,
    /// The keyspace of `writes`. Other keyspaces with queues have writers of their own.
    pub written: &'static str,
    /// Puts and appends, in the order in which they began.
    pub writes: Vec<QueuedWrite>,
    /// The keyspace of `reminders`.
    pub reminded: &'static str,
    /// Puts and deletes, in the order in which they began. The `ttl_ms` of a put is its delay, if it is
    /// due later.
    pub reminders: Vec<TimedWrite>,
    /// There was no fault before this time.
    pub calm_until_us: u64,
}

/// A put or an append, with all its attempts.
#[derive(Clone, Debug)]
pub struct QueuedWrite {
    /// The value of each event. No other event has it.
    pub values: Vec<Bytes>,
    /// When it was first sent.
    pub from_us: u64,
    /// Whether an attempt was acknowledged as the newest write of its key.
    pub is_acked: bool,
}

/// One queue, which starts at the oldest event.
#[derive(Clone, Debug, Default)]
pub struct QueueHistory {
    /// Its keyspace.
    pub keyspace: &'static str,
    /// Its name.
    pub name: &'static str,
    /// Its settings. Only whether it is paused changes.
    pub settings: QueueSettings,
    /// If it has a filter: the state that a key must get for an event to be a job.
    pub became: Option<&'static str>,
    /// The jobs that a worker or an operator has seen.
    pub jobs: BTreeMap<JobPlace, JobHistory>,
    /// How far it was when it was last described.
    pub progress: Vec<QueueProgress>,
    /// How it has ended.
    pub ending: QueueEnding,
}

/// What came of the attempt to empty a queue at the end of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum QueueEnding {
    /// The queue was never created, or the cluster did not heal.
    #[default]
    Untried,
    /// Its backlog was 0, and all its dead letters were listed afterwards.
    Drained,
    /// It made no progress. This is its last answer.
    Stuck(String),
}

/// One job.
#[derive(Clone, Debug, Default)]
pub struct JobHistory {
    /// The answers that had it, in order of time.
    pub handouts: Vec<Handout>,
    /// The verdicts on it, in the order in which they were sent.
    pub verdicts: Vec<SentVerdict>,
    /// When a list of dead letters first had it.
    pub listed_us: Option<u64>,
    /// When an operator first asked to retry its dead letter.
    pub retried_us: Option<u64>,
    /// When an operator first asked to end its wait.
    pub hurried_us: Option<u64>,
}

/// A job in the answer to a request.
#[derive(Clone, Debug)]
pub struct Handout {
    /// The node that was asked.
    pub node: NodeId,
    /// When the request was sent.
    pub from_us: u64,
    /// When the node answered.
    pub to_us: u64,
    /// The attempt in its receipt.
    pub attempt: u32,
    /// Its event.
    pub event: LogEvent,
}

/// A verdict in a request.
#[derive(Clone, Debug)]
pub struct SentVerdict {
    /// The node that was asked.
    pub node: NodeId,
    /// When the request was sent.
    pub from_us: u64,
    /// The attempt in its receipt.
    pub attempt: u32,
    /// The verdict.
    pub verdict: Verdict,
    /// When the node answered that it has counted, if ever.
    pub counted_us: Option<u64>,
}

impl JobHistory {
    /// The verdicts that say that it is done. Each may have been stored, even without an answer.
    pub fn acknowledgements(&self) -> impl Iterator<Item = &SentVerdict> {
        self.verdicts.iter().filter(|it| it.verdict == Verdict::Done)
    }

    /// Whether an operator had asked to retry its dead letter by then.
    pub fn is_retried(&self, until_us: u64) -> bool {
        self.retried_us.is_some_and(|at_us| at_us <= until_us)
    }
}
