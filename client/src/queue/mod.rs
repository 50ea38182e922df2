//! [`Queue`]: a work queue, which hands out single events of a keyspace to any number of workers.
//!
//! This file manages a queue and sends verdicts. `receive.rs` leases jobs, `worker.rs` runs a handler
//! for each job, `open.rs` lists individual jobs, and `dead.rs` reads dead letters. The nodes keep all state,
//! so any of them takes any request.

mod dead;
mod events;
mod info;
mod job;
mod open;
mod receive;
mod verdicts;
mod worker;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use starling_wire::{
    ErrorCode, JOB_ERROR_SIZE_MAX, JobFilter, JobReceipt, List, QUEUE_BATCH_MAX, QueueRequest,
    QueueResponse, QueueSetting, QueueSettings, Request, Response, Text, Verdict,
};

use crate::call::{Call, Target};
use crate::error::ClientError;
use crate::inner::Inner;
use crate::keyspace::Keyspace;
use crate::previous::{self, PreviousValue, Reader};
use crate::requests::{Handle, refuse};
pub use dead::{DeadLetter, DeadLetters};
pub use info::{QueueInfo, QueuePartition};
pub use job::Job;
pub use open::{DueCursor, DueJob, DueJobs, OpenJob, OpenJobs};
pub use receive::Receive;
pub use worker::{Worked, Worker};

/// Most jobs, verdicts or dead letters in one request.
const BATCH_MAX: usize = QUEUE_BATCH_MAX as usize;

/// A handle to a work queue. Clones are cheap.
///
/// A queue hands out each write of its keyspace as a [`Job`], at least once. The jobs of one key come
/// one at a time, in the order of the log. Queues need data format 5.
///
/// If the queue does not exist, requests fail with [`ClientError::Refused`] and the code
/// `KeyspaceUnknown`.
#[derive(Clone, Debug)]
pub struct Queue {
    shared: Arc<Shared>,
}

/// What the clones of a handle share.
#[derive(Debug)]
struct Shared {
    client: Arc<Inner>,
    keyspace: Text,
    name: Text,
    /// The filter that the queue must have, if the program has named one.
    filter: Option<JobFilter>,
    /// Whether a node has shown that the queue exists. From then on it is not created by itself.
    is_seen: AtomicBool,
    /// Whether a node has shown that the queue has `filter`.
    is_filter_checked: AtomicBool,
    /// The index of the member that is asked first. It begins at random, which spreads workers over
    /// the nodes, and changes only if that member fails.
    turn: AtomicUsize,
}

impl Queue {
    pub(crate) fn new(client: Arc<Inner>, keyspace: Text, name: String) -> Self {
        Self::with_filter(client, keyspace, Text(name), None)
    }

    fn with_filter(
        client: Arc<Inner>,
        keyspace: Text,
        name: Text,
        filter: Option<JobFilter>,
    ) -> Self {
        let turn = AtomicUsize::new(client.next_turn());
        let is_seen = AtomicBool::new(false);
        let is_filter_checked = AtomicBool::new(filter.is_none());
        Self {
            shared: Arc::new(Shared {
                client,
                keyspace,
                name,
                filter,
                is_seen,
                is_filter_checked,
                turn,
            }),
        }
    }

    /// Returns a handle that creates the queue with this filter, so that only the events that meet it
    /// are jobs. A filter never changes: if the queue exists with another one, the handle's workers
    /// fail. Filters need data format 6.
    ///
    /// ```no_run
    /// # fn example(orders: starling_client::Keyspace) {
    /// let paid = starling_client::JobFilter::new().became("state", r#""paid""#);
    /// let receipts = orders.queue("receipts").filtered(paid);
    /// # }
    /// ```
    #[must_use]
    pub fn filtered(&self, filter: JobFilter) -> Self {
        let Shared { client, keyspace, name, .. } = &*self.shared;
        Self::with_filter(client.clone(), keyspace.clone(), name.clone(), Some(filter))
    }

    /// The name of the queue.
    pub fn name(&self) -> &str {
        &self.shared.name
    }

    /// Creates the queue, and returns all its settings. Also succeeds if the queue exists with the
    /// settings that are named.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with `KeyspaceExists` if the queue exists with other settings, or
    /// with `OutOfBounds` if it has another filter, or if its name, a setting or the filter is invalid.
    pub async fn create(&self, settings: &[QueueSetting]) -> Result<QueueSettings, ClientError> {
        let settings = settings.to_vec().into();
        let request = match &self.shared.filter {
            Some(filter) => QueueRequest::CreateFiltered(settings, Box::new(filter.clone())),
            None => QueueRequest::Create(settings),
        };
        let created = settings_of(self.ask(request).await?)?;
        self.shared.is_filter_checked.store(true, Ordering::Relaxed);
        Ok(created)
    }

    /// Changes settings of the queue, and returns all of them. [`QueueSetting::Paused`] pauses and
    /// resumes the queue.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with `OutOfBounds` if a setting is invalid or cannot change.
    pub async fn alter(&self, settings: &[QueueSetting]) -> Result<QueueSettings, ClientError> {
        settings_of(self.ask(QueueRequest::Alter(settings.to_vec().into())).await?)
    }

    /// Returns the settings of the queue, and how far it is in each partition. A backlog of 0 means
    /// that the queue has passed every write that was acknowledged before this call, except late ones.
    ///
    /// # Errors
    /// A [`ClientError`] if a request is refused or times out, or [`ClientError::PartitionsLost`] if no
    /// majority of a log's replicas can confirm a backlog of 0.
    pub async fn describe(&self) -> Result<QueueInfo, ClientError> {
        let info = self.progress().await?;
        if info.backlog() > 0 {
            return Ok(info);
        }
        // A put is acknowledged before it is in the log, and the node that serves a partition may be
        // behind the other replicas.
        let ends = Box::pin(self.keyspace().changes().confirmed_ends()).await?;
        if info.has_seen_up_to(&ends) {
            return Ok(info);
        }
        Ok(self.progress().await?.extended_to(&ends))
    }

    /// What the nodes that serve the queue know of it.
    async fn progress(&self) -> Result<QueueInfo, ClientError> {
        let (settings, partitions, gaps, filter) = match self.ask(QueueRequest::Describe).await? {
            QueueResponse::Described { settings, partitions } => {
                (settings, partitions, Vec::new(), JobFilter::new())
            }
            QueueResponse::DescribedInFull { settings, partitions, gaps, filter } => {
                (settings, partitions, gaps.0, *filter)
            }
            _ => return Err(ClientError::unexpected()),
        };
        let partition = |(index, progress)| {
            QueuePartition::of(progress, gaps.get(index).copied().unwrap_or_default())
        };
        Ok(QueueInfo {
            settings: QueueSettings::default().with(&settings),
            partitions: partitions.iter().enumerate().map(partition).collect(),
            filter,
        })
    }

    /// Makes jobs of all events from a time on again, as far as the log has them, and drops their dead
    /// letters. Pause the queue first, and let the workers finish their jobs. It needs data format 6.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with `OutOfBounds` if the queue is not paused or has leased jobs; another
    /// [`ClientError`] if the request times out. Some partitions may be rewound then, so repeat it.
    pub async fn rewind(&self, to: SystemTime) -> Result<(), ClientError> {
        // The nodes would rewind the other partitions, and wait for this one until the request times out.
        let QueueInfo { settings, partitions, .. } = self.progress().await?;
        if settings.is_paused && partitions.iter().any(|partition| partition.leased > 0) {
            let problem = "workers still have jobs: rewind the queue once it shows none as leased";
            return refuse(ErrorCode::OutOfBounds, problem);
        }
        let since_epoch = to.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let to_ms = u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX);
        self.ask(QueueRequest::Rewind { to_ms }).await.map(drop)
    }

    /// Drops the queue with its dead letters. The events stay in the keyspace. Returns `false` if
    /// the queue did not exist.
    ///
    /// # Errors
    /// A [`ClientError`] if the request is refused or times out.
    pub async fn remove(&self) -> Result<bool, ClientError> {
        match self.exchange(QueueRequest::Drop).await? {
            QueueResponse::Changed(count) => Ok(count > 0),
            QueueResponse::Missing => Ok(false),
            _ => Err(ClientError::unexpected()),
        }
    }

    /// Prepares a worker, which runs a handler for each job and takes care of leases and verdicts.
    ///
    /// ```no_run
    /// # async fn ship(order: &[u8]) -> std::io::Result<()> { Ok(()) }
    /// # async fn example(orders: starling_client::Keyspace) -> Result<(), starling_client::ClientError> {
    /// let worker = orders.queue("shipping").worker().concurrency(8);
    /// worker.run(|job| async move { ship(&job.change().version.payload).await }).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn worker(&self) -> Worker {
        Worker::new(self.clone())
    }

    /// Leases jobs. The caller must give a verdict on each job, or extend its lease, before that
    /// lease runs out. A [worker](Self::worker) does both by itself.
    pub fn receive(&self) -> Receive {
        Receive::new(self.clone())
    }

    /// [Acknowledges](Job::acknowledge) jobs of this queue, up to 1,000 in each request.
    ///
    /// # Errors
    /// The same as for [`Job::acknowledge`]. Some of the jobs may be acknowledged then.
    pub async fn acknowledge(&self, jobs: &[Job]) -> Result<(), ClientError> {
        for batch in jobs.chunks(BATCH_MAX) {
            let verdicts = batch.iter().map(|job| job.conclude(Verdict::Done)).collect();
            if self.settle(verdicts).await?.contains(&false) {
                let problem = "the queue cannot store the acknowledgement: finish its older jobs";
                return refuse(ErrorCode::OutOfBounds, problem);
            }
        }
        Ok(())
    }

    /// Gives up to 1,000 verdicts, and returns whether each has counted.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if any verdict is invalid; another [`ClientError`] if the request
    /// times out.
    #[doc(hidden)] // for nodes and the command line
    pub async fn settle(
        &self,
        mut verdicts: Vec<(JobReceipt, Verdict)>,
    ) -> Result<Vec<bool>, ClientError> {
        for (_, verdict) in &mut verdicts {
            // Nodes keep no more than this, and long errors could make the request too large.
            if let Verdict::Retry { error, .. } | Verdict::GiveUp { error } = verdict {
                let size = error.0.floor_char_boundary(JOB_ERROR_SIZE_MAX);
                error.0.truncate(size);
            }
        }
        let count = verdicts.len();
        match self.ask(QueueRequest::Settle(verdicts.into())).await? {
            QueueResponse::Settled(outcomes) if outcomes.len() == count => Ok(outcomes.0),
            _ => Err(ClientError::unexpected()),
        }
    }

    /// The [previous values](Job::previous_value) of the first of these jobs: of at least one, and of as
    /// many as fit into a few MiB.
    ///
    /// # Errors
    /// A [`ClientError`] if the request is refused or times out.
    #[doc(hidden)] // for nodes
    pub async fn previous_values(&self, jobs: &[Job]) -> Result<Vec<PreviousValue>, ClientError> {
        let places: Vec<_> =
            jobs.iter().map(|job| (job.change().partition, job.change().offset)).collect();
        let keyspace = Handle::new(self.shared.client.clone(), self.shared.keyspace.0.clone());
        Box::pin(previous::find(&keyspace, &places, Reader::Worker)).await
    }

    fn keyspace(&self) -> Keyspace {
        Keyspace::new(self.shared.client.clone(), self.shared.keyspace.0.clone())
    }

    /// Sends `request` about the jobs at these partitions and offsets, and returns how many it has
    /// changed. Sends at least one request, so that a missing queue or right is always reported.
    async fn change_jobs(
        &self,
        mut places: &[(u32, u64)],
        request: fn(List<(u32, u64)>) -> QueueRequest,
    ) -> Result<u32, ClientError> {
        let mut found = 0_u32;
        loop {
            let (batch, rest) = places.split_at(places.len().min(BATCH_MAX));
            let QueueResponse::Changed(count) = self.ask(request(batch.to_vec().into())).await?
            else {
                return Err(ClientError::unexpected());
            };
            found = found.saturating_add(count);
            if rest.is_empty() {
                return Ok(found);
            }
            places = rest;
        }
    }

    /// The names of the keyspaces and their queues. An empty `keyspace` stands for all.
    pub(crate) async fn list(
        client: Arc<Inner>,
        keyspace: Text,
    ) -> Result<Vec<(String, String)>, ClientError> {
        let unnamed = Self::new(client, keyspace, String::new());
        match unnamed.exchange(QueueRequest::List).await? {
            QueueResponse::Queues(queues) => {
                Ok(queues.0.into_iter().map(|(keyspace, name)| (keyspace.0, name.0)).collect())
            }
            _ => Err(ClientError::unexpected()),
        }
    }

    /// The number of a keyspace's queues, including those that the user may not see.
    pub(crate) async fn count(client: Arc<Inner>, keyspace: Text) -> Result<usize, ClientError> {
        match Self::new(client, keyspace, String::new()).exchange(QueueRequest::Count).await? {
            QueueResponse::Changed(count) => Ok(count as usize),
            _ => Err(ClientError::unexpected()),
        }
    }

    /// Like [`Self::exchange`], but a missing queue is an error.
    async fn ask(&self, request: QueueRequest) -> Result<QueueResponse, ClientError> {
        let response = self.exchange(request).await?;
        if response == QueueResponse::Missing {
            let problem = format!(
                "no such queue: {:?} of keyspace {:?}; create it first (starling queue create)",
                self.name(),
                self.shared.keyspace.as_str()
            );
            return refuse(ErrorCode::KeyspaceUnknown, problem);
        }
        self.shared.is_seen.store(true, Ordering::Relaxed);
        Ok(response)
    }

    /// Sends a request that a node answers promptly, and that can be repeated at another node.
    async fn exchange(&self, request: QueueRequest) -> Result<QueueResponse, ClientError> {
        let is_read = request.is_read();
        let request = self.request(request);
        let turn = self.shared.turn.load(Ordering::Relaxed);
        let call = self.shared.client.call(&request, Target::Any).in_turn(turn);
        response_to(if is_read { call } else { call.changes_something() }).await
    }

    fn request(&self, request: QueueRequest) -> Request {
        let Shared { keyspace, name, .. } = &*self.shared;
        Request::Queue { keyspace: keyspace.clone(), queue: name.clone(), request }
    }
}

async fn response_to(mut call: Call<'_>) -> Result<QueueResponse, ClientError> {
    match call.run().await? {
        Response::Queue(response) => Ok(response),
        other => Err(call.unexpected_response(&other)),
    }
}

fn settings_of(response: QueueResponse) -> Result<QueueSettings, ClientError> {
    match response {
        QueueResponse::Settings(settings) => Ok(QueueSettings::default().with(&settings)),
        _ => Err(ClientError::unexpected()),
    }
}

/// A time in milliseconds, rounded up. Nodes refuse one that is too long.
fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_micros().div_ceil(1000)).unwrap_or(u64::MAX)
}
