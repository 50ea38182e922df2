//! [`Worker`]: runs a handler for each job of a queue, and takes care of leases and verdicts.
//!
//! Invariants:
//!
//! - A job is leased only if its handler can begin at once, so no job waits here while other
//!   workers are idle. The exception is a job that has to run alone.
//! - A handler has ended or was dropped before the worker gives its verdict.
//! - Extensions never wait behind other verdicts.

use std::any::Any;
use std::fmt::Display;
use std::future::pending;
use std::ops::ControlFlow;
use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join3};
use starling_wire::{ErrorCode, ErrorKind, QUEUE_BATCH_MAX, Text, Verdict};
use tokio::sync::{RwLock, mpsc, oneshot};
use tokio::task::{JoinError, JoinSet};
use tokio::time::sleep;

use super::receive::{FAILURE_PAUSE, POLL_MAX};
use super::verdicts::{self, Unsent};
use super::{BATCH_MAX, Job, Queue, milliseconds};
use crate::error::ClientError;
use crate::requests::refuse;

const JOB_TIMEOUT_DEFAULT: Duration = Duration::from_mins(10);
/// How long a worker that ends with the backlog waits for jobs, before it looks at the backlog.
const EMPTY_WAIT: Duration = Duration::from_millis(250);
/// A lease is extended this many times within its length, so that one extension may be late.
const EXTENSIONS_PER_LEASE: u32 = 3;

/// A builder for a worker of a [`Queue`]. [`Worker::run`] starts it.
#[derive(Clone, Debug)]
#[must_use = "no job is leased until it runs"]
pub struct Worker {
    queue: Queue,
    concurrency: u32,
    job_timeout: Duration,
    limit: u64,
    ends_when_empty: bool,
}

/// What a [`Worker`] has done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Worked {
    /// The number of handlers that returned `Ok`.
    pub succeeded: u64,
    /// The number of handlers that returned `Err`, panicked or were cancelled.
    pub failed: u64,
    /// The number of verdicts that no node has confirmed. Their jobs may come again.
    pub unconfirmed: u64,
}

impl Worker {
    pub(super) fn new(queue: Queue) -> Self {
        Self {
            queue,
            concurrency: 1,
            job_timeout: JOB_TIMEOUT_DEFAULT,
            limit: u64::MAX,
            ends_when_empty: false,
        }
    }

    /// Sets how many jobs run at the same time. Default: 1.
    pub fn concurrency(mut self, jobs: u32) -> Self {
        self.concurrency = jobs;
        self
    }

    /// Sets how long a job may take. After that, its handler is cancelled and the attempt fails.
    /// Default: 10 minutes.
    pub fn job_timeout(mut self, timeout: Duration) -> Self {
        self.job_timeout = timeout;
        self
    }

    /// Ends the worker after this many attempts at jobs.
    pub fn limit(mut self, attempts: u64) -> Self {
        self.limit = attempts;
        self
    }

    /// Ends the worker once all jobs of the queue are done or dead. That includes the jobs that wait
    /// for a retry, and those of other workers.
    pub fn until_empty(mut self) -> Self {
        self.ends_when_empty = true;
        self
    }

    /// Runs `handler` for each job, in a task of its own. Creates the queue if this is its first
    /// use.
    ///
    /// - `Ok` acknowledges the job. `Err` or a panic fails the attempt. If the handler has given a
    ///   verdict itself, such as [`Job::give_up`], the worker adds none.
    /// - The lease is extended while the handler runs, so the handler must not block its thread. The
    ///   handler is cancelled after the [time limit](Self::job_timeout), or if the lease is lost.
    /// - A job whose last lease has run out runs [alone](Job::runs_alone).
    /// - The worker goes on at another node if its node fails, and waits if no node answers.
    ///
    /// Dropping the future cancels all handlers. [`Self::run_until`] lets them end.
    ///
    /// # Errors
    /// A [`ClientError`] that would happen again: the keyspace or the queue was dropped, the user
    /// lacks the right, or the client was closed. The running jobs end first.
    pub async fn run<H, F, E>(self, handler: H) -> Result<Worked, ClientError>
    where
        H: Fn(Job) -> F + Send + Sync + 'static,
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Display + 'static,
    {
        self.run_until(pending(), handler).await
    }

    /// Like [`Self::run`], but takes no more jobs once `stop` has completed. Returns when the
    /// running jobs have ended and their verdicts are stored.
    ///
    /// # Errors
    /// The same as for [`Self::run`].
    pub async fn run_until<H, F, E>(
        self,
        stop: impl Future<Output = ()>,
        handler: H,
    ) -> Result<Worked, ClientError>
    where
        H: Fn(Job) -> F + Send + Sync + 'static,
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Display + 'static,
    {
        if self.concurrency == 0 {
            return refuse(ErrorCode::OutOfBounds, "a worker runs at least one job at a time");
        }
        let handler = move |job: Job| -> Handling {
            let handling = handler(job);
            Box::pin(handling.map(|outcome| outcome.map_err(|error| format!("{error:#}"))))
        };
        let (verdicts, unsent_verdicts) = mpsc::channel(BATCH_MAX);
        let (extensions, unsent_extensions) = mpsc::channel(BATCH_MAX);
        let timeout = self.job_timeout;
        let runner = Runner {
            handler: Box::new(handler),
            timeout,
            verdicts,
            extensions,
            sending: Arc::default(),
        };
        let (worked, unconfirmed, _) = Box::pin(join3(
            self.work(stop, Arc::new(runner)),
            verdicts::send_all(&self.queue, unsent_verdicts),
            verdicts::send_all(&self.queue, unsent_extensions),
        ))
        .await;
        Ok(Worked { unconfirmed, ..worked? })
    }

    /// Starts jobs, and then waits for the last ones. Dropping `runner` closes its channels.
    async fn work(
        &self,
        stop: impl Future<Output = ()>,
        runner: Arc<Runner>,
    ) -> Result<Worked, ClientError> {
        let mut running = Running::default();
        let ended = self.start_jobs(stop, &runner, &mut running).await;
        while let Some(joined) = running.tasks.join_next().await {
            running.count(&joined);
        }
        ended.map(|()| running.worked)
    }

    async fn start_jobs(
        &self,
        stop: impl Future<Output = ()>,
        runner: &Arc<Runner>,
        running: &mut Running,
    ) -> Result<(), ClientError> {
        let mut stop = pin!(stop);
        let mut left = self.limit;
        while left > 0 {
            let room = tokio::select! {
                biased;
                () = &mut stop => break,
                room = running.room(self.concurrency) => room,
            };
            let max = room.min(QUEUE_BATCH_MAX).min(u32::try_from(left).unwrap_or(u32::MAX));
            let mut next = Box::pin(self.next_jobs(max));
            let received = tokio::select! {
                biased;
                () = &mut stop => None,
                received = &mut next => Some(received),
            };
            match received {
                None => {
                    // The process may end next, so this poll must not outlive the worker.
                    let jobs = next.await.ok().flatten().unwrap_or_default();
                    self.queue.release(jobs.iter().map(Job::receipt).collect()).await;
                    break;
                }
                Some(Ok(None)) => break,
                Some(Ok(Some(jobs))) => {
                    left = left.saturating_sub(jobs.len() as u64);
                    for job in jobs {
                        if !job.runs_alone() {
                            running.tasks.spawn(Arc::clone(runner).run(job));
                        } else if self
                            .run_alone(stop.as_mut(), runner, running, job)
                            .await
                            .is_break()
                        {
                            return Ok(());
                        }
                    }
                }
                Some(Err(error)) if error.kind() == ErrorKind::ChangeRequest => return Err(error),
                Some(Err(error)) => {
                    tracing::warn!(queue = self.queue.name(), %error, "cannot get jobs");
                    sleep(FAILURE_PAUSE).await;
                }
            }
        }
        Ok(())
    }

    /// Runs a job once all others have ended, and waits for it. Breaks if `stop` has completed.
    async fn run_alone(
        &self,
        stop: Pin<&mut impl Future<Output = ()>>,
        runner: &Arc<Runner>,
        running: &mut Running,
        job: Job,
    ) -> ControlFlow<()> {
        let others_end = async {
            running.room(1).await;
            // If this job kills the process, the verdicts on the others must not die with it.
            drop(runner.sending.write().await);
        };
        tokio::select! {
            biased;
            () = stop => {
                self.queue.release(vec![job.receipt()]).await;
                return ControlFlow::Break(());
            }
            () = runner.keep_lease(&job) => return ControlFlow::Continue(()),
            () = others_end => {}
        }
        running.tasks.spawn(Arc::clone(runner).run(job));
        running.room(1).await;
        ControlFlow::Continue(())
    }

    /// Waits a short while for jobs. Returns `None` if the worker has to end because no job is left.
    async fn next_jobs(&self, max: u32) -> Result<Option<Vec<Job>>, ClientError> {
        let wait = if self.ends_when_empty { EMPTY_WAIT } else { POLL_MAX };
        let jobs = self.queue.receive().max(max).wait(wait).await?;
        let may_end = self.ends_when_empty && jobs.is_empty();
        if may_end && self.queue.describe().await?.backlog() == 0 {
            return Ok(None);
        }
        Ok(Some(jobs))
    }
}

/// The tasks of the running jobs, and the count of those that have ended.
#[derive(Default)]
struct Running {
    /// Each task returns whether its handler has succeeded.
    tasks: JoinSet<bool>,
    worked: Worked,
}

impl Running {
    /// Waits until fewer than `concurrency` jobs run, and returns how many more may. Cancel-safe.
    async fn room(&mut self, concurrency: u32) -> u32 {
        loop {
            while let Some(joined) = self.tasks.try_join_next() {
                self.count(&joined);
            }
            let count = u32::try_from(self.tasks.len()).unwrap_or(u32::MAX);
            if count < concurrency {
                return concurrency - count;
            }
            if let Some(joined) = self.tasks.join_next().await {
                self.count(&joined);
            }
        }
    }

    fn count(&mut self, joined: &Result<bool, JoinError>) {
        if matches!(joined, Ok(true)) {
            self.worked.succeeded += 1;
        } else {
            self.worked.failed += 1;
        }
    }
}

/// A running handler, whose error is text.
type Handling = BoxFuture<'static, Result<(), String>>;

/// What the task of a job needs.
struct Runner {
    handler: Box<dyn Fn(Job) -> Handling + Send + Sync>,
    timeout: Duration,
    verdicts: mpsc::Sender<Unsent>,
    extensions: mpsc::Sender<Unsent>,
    /// Each verdict holds a read lock until it has been sent.
    sending: Arc<RwLock<()>>,
}

impl Runner {
    /// Runs one job, and queues its verdict. Returns whether the handler has succeeded.
    async fn run(self: Arc<Self>, job: Job) -> bool {
        let handling = AssertUnwindSafe(async { (self.handler)(job.clone()).await });
        let outcome = tokio::select! {
            biased;
            ended = handling.catch_unwind() => ended.unwrap_or_else(|panic| Err(panic_text(&*panic))),
            () = sleep(self.timeout) => Err(format!("it took longer than {:?}", self.timeout)),
            () = self.keep_lease(&job) => {
                tracing::warn!(receipt = %job.receipt(), "a job has lost its lease, and is cancelled");
                return false;
            }
        };
        let has_succeeded = outcome.is_ok();
        if !job.is_concluded() {
            let verdict = job.conclude(match outcome {
                Ok(()) => Verdict::Done,
                Err(error) => Verdict::Retry { delay_ms: None, error: Text(error) },
            });
            let sending = Some(Arc::clone(&self.sending).read_owned().await);
            // This fails only if the worker was dropped.
            let _ = self.verdicts.send(Unsent { verdict, counted: None, _sending: sending }).await;
        }
        has_succeeded
    }

    /// Extends the lease of a job again and again. Ends only if the lease is lost.
    async fn keep_lease(&self, job: &Job) {
        loop {
            sleep(job.lease() / EXTENSIONS_PER_LEASE).await;
            if job.is_concluded() {
                return pending().await;
            }
            let lease_ms = Some(milliseconds(job.lease()));
            let verdict = (job.receipt(), Verdict::Extend { lease_ms });
            let (sender, counted) = oneshot::channel();
            // If this fails, `sender` is dropped.
            let _ = self
                .extensions
                .send(Unsent { verdict, counted: Some(sender), _sending: None })
                .await;
            // Without an answer the handler goes on, because its acknowledgement would still count.
            if counted.await == Ok(false) && !job.is_concluded() {
                return;
            }
        }
    }
}

fn panic_text(panic: &(dyn Any + Send)) -> String {
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    let message = formatted.or_else(|| panic.downcast_ref::<&str>().copied());
    format!("the handler panicked: {}", message.unwrap_or("it gave no message"))
}
