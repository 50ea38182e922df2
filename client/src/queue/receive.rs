//! [`Receive`]: a request for jobs, which may wait until there are some.
//!
//! The wait consists of *polls*. A poll goes to one node, and is never hedged or repeated. Its node
//! is silent while there are no jobs, so it is probed with other requests meanwhile.
//!
//! Invariant: each poll runs to its end in a task of its own, and releases the jobs that its caller
//! does not claim. So leaving a node or dropping the future costs no job an attempt.

use std::future::{IntoFuture, pending};
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use starling_client_core::Health;
use starling_client_core::retry::timeout_ms;
use starling_clock::NodeId;
use starling_wire::{
    ErrorCode, ErrorKind, JobReceipt, QUEUE_BATCH_MAX, QueueRequest, QueueResponse, Request,
    Verdict,
};
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::{Job, Queue, response_to};
use crate::call::Target;
use crate::error::ClientError;
use crate::requests::refuse;
use crate::time::Deadline;

/// The longest wait of one poll. It is short, because a poll cannot be taken back: if its process
/// ends meanwhile, the jobs that it gets come again only after their lease.
pub(super) const POLL_MAX: Duration = Duration::from_secs(1);
/// The pause after a poll has failed.
pub(super) const FAILURE_PAUSE: Duration = Duration::from_millis(50);

/// The outcome of a poll, and the sender with which its caller claims the jobs.
type Delivery = (Result<QueueResponse, ClientError>, oneshot::Sender<()>);

/// A builder that leases jobs of a [`Queue`]. Await it to get them. If that future is dropped, jobs
/// that still arrive are released.
#[derive(Clone, Debug)]
#[must_use = "no job is leased until it is awaited"]
pub struct Receive {
    queue: Queue,
    max: u32,
    wait: Duration,
    create: Option<bool>,
}

impl Receive {
    pub(super) fn new(queue: Queue) -> Self {
        Self { queue, max: 1, wait: Duration::ZERO, create: None }
    }

    /// Sets the most jobs to lease, 1 to 1,000. Default: 1. The answer may have fewer, although more
    /// are ready.
    pub fn max(mut self, jobs: u32) -> Self {
        self.max = jobs;
        self
    }

    /// Sets how long to wait if no job is ready. Default: not at all.
    pub fn wait(mut self, wait: Duration) -> Self {
        self.wait = wait;
        self
    }

    /// Sets whether to create the queue with the default settings if it is missing. By default a
    /// handle does that only until it has first seen the queue, so that a dropped queue stays
    /// dropped.
    pub fn create(mut self, create: bool) -> Self {
        self.create = Some(create);
        self
    }

    /// Returns jobs as soon as there is one, or none once the wait is over.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if the keyspace or the queue does not exist; another
    /// [`ClientError`] if no node has served the queue for the client's `request_timeout`.
    pub async fn send(self) -> Result<Vec<Job>, ClientError> {
        if !(1..=QUEUE_BATCH_MAX).contains(&self.max) {
            return refuse(ErrorCode::OutOfBounds, "a request gets 1 to 1,000 jobs");
        }
        let queue = &self.queue;
        if !queue.shared.is_filter_checked.load(Ordering::Relaxed) {
            // Only a request to create the queue compares the filters.
            self.find_queue().await?;
            queue.create(&[]).await?;
        }
        let timeout = queue.shared.client.config.request_timeout;
        let end = Deadline::after(self.wait);
        let mut give_up_at = Deadline::after(timeout);
        loop {
            let wait_ms = timeout_ms(end.remaining().min(POLL_MAX));
            let polled = queue.poll(QueueRequest::Receive { max: self.max, wait_ms }).await;
            let runs_alone = matches!(polled, Ok(QueueResponse::LoneJob { .. }));
            let failure = match polled.map(QueueResponse::for_protocol_4) {
                Ok(QueueResponse::Jobs { jobs, lease_ms }) => {
                    queue.shared.is_seen.store(true, Ordering::Relaxed);
                    if jobs.is_empty() && !end.remaining().is_zero() {
                        give_up_at = Deadline::after(timeout);
                        continue;
                    }
                    let lease = Duration::from_millis(lease_ms);
                    let job = |leased| Job::new(queue.clone(), leased, lease, runs_alone);
                    return Ok(jobs.0.into_iter().map(job).collect());
                }
                Ok(QueueResponse::Missing) => {
                    self.find_queue().await?;
                    let problem = "the node has not learned of the queue yet".to_owned();
                    ClientError::NothingHappened { timeout, problem, last: None }
                }
                Ok(_) => return Err(ClientError::unexpected()),
                // The node has just left the cluster.
                Err(error @ ClientError::UnknownNode(_)) => error,
                Err(error) if error.kind() == ErrorKind::ChangeRequest => return Err(error),
                Err(error) => error,
            };
            if give_up_at.remaining().is_zero() {
                return Err(failure);
            }
            sleep(FAILURE_PAUSE).await;
        }
    }

    /// Creates the queue if that is allowed, or else checks that it exists: a node may say that a
    /// queue is missing if the queue is very new.
    async fn find_queue(&self) -> Result<(), ClientError> {
        if self.create.unwrap_or(!self.queue.shared.is_seen.load(Ordering::Relaxed)) {
            self.queue.create(&[]).await.map(drop)
        } else {
            self.queue.progress().await.map(drop)
        }
    }
}

impl IntoFuture for Receive {
    type Output = Result<Vec<Job>, ClientError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}

impl Queue {
    /// Sends one poll to the node whose turn it is. If that node fails, the turn passes on.
    async fn poll(&self, request: QueueRequest) -> Result<QueueResponse, ClientError> {
        let client = &self.shared.client;
        let Some((node, _)) = self.pick(None) else {
            return Err(ClientError::NoNode("the cluster has no members".to_owned()));
        };
        let (sender, delivery) = oneshot::channel();
        client.spawn(self.clone().deliver(node, self.request(request), sender).boxed());
        let outcome = tokio::select! {
            biased;
            delivered = delivery => {
                // The task ends without an outcome only if the runtime does.
                let (outcome, claim) = delivered.map_err(|_| ClientError::Closed)?;
                // If the task has ended, it releases nothing either.
                let _ = claim.send(());
                outcome
            }
            error = Box::pin(self.silence_of(node)) => Err(error),
        };
        if outcome.as_ref().is_err_and(|error| error.kind() != ErrorKind::ChangeRequest) {
            let place = client.routing().topology().members.iter().position(|it| it.node.0 == node);
            self.shared.turn.store(place.map_or(0, |place| place + 1), Ordering::Relaxed);
            client.nodes.cool(node);
            client.request_refresh();
        }
        outcome
    }

    /// The best node for a poll. `failed` counts as the worst.
    fn pick(&self, failed: Option<NodeId>) -> Option<(NodeId, Health)> {
        let client = &self.shared.client;
        let turn = self.shared.turn.load(Ordering::Relaxed);
        let has_failed = |node| Some(node) == failed || client.nodes.is_cooling(node);
        client.routing().pick(None, false, turn, &[], has_failed)
    }

    /// Ends once `node` has not answered a probe, and another node is more likely to answer.
    async fn silence_of(&self, node: NodeId) -> ClientError {
        let client = &self.shared.client;
        if client.routing().local() == Some(node) {
            return pending().await;
        }
        let pause = client.config.silence_timeout / 2;
        let probe = Request::Topology { tables: false };
        let progress = || client.nodes.connected(node).map(|connection| connection.progress());
        loop {
            sleep(pause).await;
            if !matches!(self.pick(Some(node)), Some((_, Health::Good))) {
                continue;
            }
            let before = progress();
            let mut call = client.call(&probe, Target::Node(node)).timeout(Some(pause));
            // The probe may only be stuck behind a large answer.
            if call.run().await.is_err() && progress() == before {
                let problem = "it has stopped responding".to_owned();
                return ClientError::Unreachable { node, problem };
            }
        }
    }

    /// The task of one poll.
    async fn deliver(self, node: NodeId, request: Request, sender: oneshot::Sender<Delivery>) {
        let client = &self.shared.client;
        let timeout = client.config.request_timeout.saturating_add(POLL_MAX);
        let call = client.call(&request, Target::Node(node)).timeout(Some(timeout)).only_once();
        let outcome = response_to(call).await;
        let receipts = match &outcome {
            Ok(QueueResponse::Jobs { jobs, .. }) => jobs.iter().map(|job| job.receipt).collect(),
            Ok(QueueResponse::LoneJob { job, .. }) => vec![job.receipt],
            _ => Vec::new(),
        };
        let (claim, claimed) = oneshot::channel();
        // If the caller has gone, this drops `claim` too.
        drop(sender.send((outcome, claim)));
        if claimed.await.is_err() {
            self.release(receipts).await;
        }
    }

    /// Hands back jobs that were not begun. If that fails, they come again after their lease.
    pub(super) async fn release(&self, receipts: Vec<JobReceipt>) {
        if receipts.is_empty() {
            return;
        }
        let verdicts = receipts.into_iter().map(|receipt| (receipt, Verdict::Release)).collect();
        if let Err(error) = self.settle(verdicts).await {
            tracing::debug!(queue = self.name(), %error, "cannot release jobs");
        }
    }
}
