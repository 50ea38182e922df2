//! [`Job`]: an event that is leased to this process, and the verdicts on it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use starling_wire::{ErrorCode, JobReceipt, LeasedJob, Text, Verdict};

use super::{Queue, milliseconds};
use crate::changes::Change;
use crate::error::ClientError;
use crate::event::EventInfo;
use crate::previous::PreviousValue;

/// One attempt at an event of a [`Queue`]. Clones are cheap, and stand for the same attempt.
///
/// If the job gets no verdict before its lease runs out, the attempt counts as failed. A job can
/// run more than once, so use its [id](Self::id) to make its effects happen once.
#[derive(Clone, Debug)]
pub struct Job {
    leased: Arc<Leased>,
}

#[derive(Debug)]
struct Leased {
    queue: Queue,
    change: Change,
    info: EventInfo,
    receipt: JobReceipt,
    lease: Duration,
    runs_alone: bool,
    /// Whether a verdict that ends the attempt was sent. A worker then adds none of its own.
    is_concluded: AtomicBool,
}

impl Job {
    pub(super) fn new(queue: Queue, job: LeasedJob, lease: Duration, runs_alone: bool) -> Self {
        let LeasedJob { receipt, event } = job;
        let info = EventInfo::of(&event.version);
        let change = Change::new(receipt.partition, event);
        let is_concluded = AtomicBool::new(false);
        let leased = Leased { queue, change, info, receipt, lease, runs_alone, is_concluded };
        Self { leased: Arc::new(leased) }
    }

    /// The event, with its key and its value. Deletes are jobs too.
    pub fn change(&self) -> &Change {
        &self.leased.change
    }

    /// Details of the event: its revision, whether it is an expiry, and whether it ends its append.
    pub fn info(&self) -> EventInfo {
        self.leased.info
    }

    /// Reads what the job's key had before the job's event. A put that was due later does not count as
    /// a value here, because it was no job.
    ///
    /// # Errors
    /// A [`ClientError`] if the request is refused or times out.
    pub async fn previous_value(&self) -> Result<PreviousValue, ClientError> {
        Ok(self.leased.queue.previous_values(std::slice::from_ref(self)).await?.swap_remove(0))
    }

    /// Identifies the write, and is the same in every attempt: see [`Change::id`].
    pub fn id(&self) -> u128 {
        self.change().id()
    }

    /// Names this attempt for verdicts over HTTP and on the command line.
    pub fn receipt(&self) -> JobReceipt {
        self.leased.receipt
    }

    /// The number of this attempt, from 1.
    pub fn attempt(&self) -> u32 {
        self.leased.receipt.attempt
    }

    /// The length of the lease with which the job was handed out.
    pub fn lease(&self) -> Duration {
        self.leased.lease
    }

    /// Whether the job's last lease has run out. The job may have killed its process, so no other
    /// job should run beside it. A [worker](Queue::worker) sees to that.
    pub fn runs_alone(&self) -> bool {
        self.leased.runs_alone
    }

    /// Marks the job as done, even if its lease has run out. Once this has succeeded, the job never
    /// comes again.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if the queue was dropped; another [`ClientError`] if the request
    /// times out. It is safe to repeat any verdict.
    pub async fn acknowledge(&self) -> Result<(), ClientError> {
        self.leased.queue.acknowledge(std::slice::from_ref(self)).await
    }

    /// Fails this attempt. The job comes again after `delay`, or with `None` after the queue's
    /// backoff. After its last attempt it becomes a dead letter, which keeps 1,024 bytes of `error`.
    /// Nothing changes if the attempt is over already.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if the delay is over 7 days; otherwise as for [`Self::acknowledge`].
    pub async fn retry(
        &self,
        error: impl Into<String>,
        delay: Option<Duration>,
    ) -> Result<(), ClientError> {
        let delay_ms = delay.map(milliseconds);
        self.end(Verdict::Retry { delay_ms, error: Text(error.into()) }).await
    }

    /// Lets the job come again after `delay`, without using up an attempt. The later jobs of its key
    /// wait for it. Nothing changes if the attempt is over already. It needs data format 6.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if the delay is over 7 days, or longer than the log keeps events;
    /// otherwise as for [`Self::acknowledge`].
    pub async fn postpone(&self, delay: Duration) -> Result<(), ClientError> {
        self.end(Verdict::Postpone { delay_ms: milliseconds(delay) }).await
    }

    /// Makes the job a dead letter now. Nothing changes if this attempt is over already.
    ///
    /// # Errors
    /// The same as for [`Self::acknowledge`].
    pub async fn give_up(&self, error: impl Into<String>) -> Result<(), ClientError> {
        self.end(Verdict::GiveUp { error: Text(error.into()) }).await
    }

    /// Hands back a job that was not begun. The attempt does not count.
    ///
    /// # Errors
    /// The same as for [`Self::acknowledge`].
    pub async fn release(&self) -> Result<(), ClientError> {
        self.end(Verdict::Release).await
    }

    /// Renews the lease, so that it ends after `lease` from now, or with `None` after the queue's
    /// lease. Returns `false` if the lease is lost: stop then, because another worker may have the
    /// job, or the next job of its key.
    ///
    /// # Errors
    /// [`ClientError::Refused`] unless the lease is from 100 ms to 7 days; otherwise as for
    /// [`Self::acknowledge`].
    pub async fn extend(&self, lease: Option<Duration>) -> Result<bool, ClientError> {
        let verdict = Verdict::Extend { lease_ms: lease.map(milliseconds) };
        let outcomes = self.leased.queue.settle(vec![(self.receipt(), verdict)]).await?;
        Ok(outcomes.contains(&true))
    }

    async fn end(&self, verdict: Verdict) -> Result<(), ClientError> {
        // An invalid verdict ends nothing, so a worker must go on looking after the job.
        verdict.check().map_err(|rule| ClientError::refused(ErrorCode::OutOfBounds, rule))?;
        let outcome = self.leased.queue.settle(vec![self.conclude(verdict)]).await;
        if matches!(outcome, Err(ClientError::Refused(_))) {
            self.leased.is_concluded.store(false, Ordering::Relaxed);
        }
        outcome.map(drop)
    }

    /// Notes that `verdict` ends this attempt, and returns it as it is sent.
    pub(super) fn conclude(&self, verdict: Verdict) -> (JobReceipt, Verdict) {
        self.leased.is_concluded.store(true, Ordering::Relaxed);
        (self.receipt(), verdict)
    }

    pub(super) fn is_concluded(&self) -> bool {
        self.leased.is_concluded.load(Ordering::Relaxed)
    }
}
