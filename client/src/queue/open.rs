//! What an operator sees of the individual jobs that are running, waiting or due later, and does to them.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use starling_clock::Stamp;
use starling_wire::{
    ErrorCode, JobStage, Level, ListedJob, QueueRequest, QueueResponse, SchedulePlace,
    is_transaction_header,
};

use super::Queue;
use super::events::Events;
use crate::due::time_of;
use crate::error::ClientError;
use crate::event::{EventInfo, Version};

/// A page of the jobs in one [`JobStage`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct OpenJobs {
    /// The jobs, by partition and offset.
    pub jobs: Vec<OpenJob>,
    /// The `after` of the next page; `None` after the last page.
    pub next: Option<(u32, u64)>,
}

/// A job that a worker is running, or that waits to be handed out again.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct OpenJob {
    /// The partition of its event.
    pub partition: u32,
    /// The offset of its event.
    pub offset: u64,
    /// The key of its event; `None` if the log no longer has the event.
    pub key: Option<Bytes>,
    /// The number of the attempt that is running, or comes next.
    pub attempt: u32,
    /// When its lease or its wait ends.
    pub until: SystemTime,
    /// The first 256 bytes of the error of its last attempt. Only the node that has received the error
    /// knows it, and only in memory, so this may be empty although an attempt has failed.
    pub error: String,
}

/// A page of the values that will be jobs when they fall due.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DueJobs {
    /// The values, the earliest first. A page may be short or empty although more follow.
    pub jobs: Vec<DueJob>,
    /// The `after` of the next page; `None` after the last page.
    pub next: Option<DueCursor>,
}

/// A value that is due later.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DueJob {
    /// Its key.
    pub key: Bytes,
    /// The stamp of its put.
    pub stamp: Stamp,
    /// When it is due.
    pub due_at: SystemTime,
}

/// The position at which a list of [`DueJobs`] continues. It can be converted to a string and parsed back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DueCursor(SchedulePlace);

impl fmt::Display for DueCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (time_ms, stamp) = self.0;
        write!(f, "{time_ms}/{}", stamp.0)
    }
}

impl FromStr for DueCursor {
    type Err = ClientError;

    fn from_str(text: &str) -> Result<Self, ClientError> {
        let place = text.split_once('/').and_then(|(time_ms, stamp)| {
            Some((time_ms.parse().ok()?, stamp.parse::<Stamp>().ok()?.into()))
        });
        let problem = "expected the cursor of a list of due jobs";
        place.map(Self).ok_or_else(|| ClientError::refused(ErrorCode::Malformed, problem))
    }
}

impl Queue {
    /// Returns up to `limit` (1 to 1,000) jobs in `stage`. `after` is the `next` of the previous page.
    /// Like all methods for individual jobs, it needs data format 6.
    ///
    /// # Errors
    /// A [`ClientError`] if a request is refused or times out.
    pub async fn jobs(
        &self,
        stage: JobStage,
        after: Option<(u32, u64)>,
        limit: u32,
    ) -> Result<OpenJobs, ClientError> {
        let response = self.ask(QueueRequest::ListJobs { stage, after, limit }).await?;
        let QueueResponse::ListedJobs { jobs: listed, next } = response else {
            return Err(ClientError::unexpected());
        };
        let mut events = Box::pin(Events::open(&self.shared)).await?;
        let mut jobs = Vec::with_capacity(listed.len());
        for ListedJob { partition, offset, attempt, until_ms, error } in listed.0 {
            let change = Box::pin(events.in_log(partition, offset)).await?;
            // A worker that was running during an erasure may quote the value afterwards.
            let has_value = change.as_ref().is_some_and(|it| !it.version.attributes.is_erased());
            let error = if has_value { error.0 } else { String::new() };
            let (key, until) = (change.map(|change| change.key), time_of(until_ms));
            jobs.push(OpenJob { partition, offset, key, attempt, until, error });
        }
        Ok(OpenJobs { jobs, next })
    }

    /// Ends the waits of the jobs at these partitions and offsets. Returns how many it has found.
    ///
    /// # Errors
    /// A [`ClientError`] if a request is refused or times out. Some jobs may already have changed.
    pub async fn run_now(&self, places: &[(u32, u64)]) -> Result<u32, ClientError> {
        self.change_jobs(places, QueueRequest::RunNow).await
    }

    /// Makes dead letters of the running or waiting jobs at these partitions and offsets. Returns how
    /// many it has found. The worker of such a job loses its lease.
    ///
    /// # Errors
    /// A [`ClientError`] if a request is refused or times out. Some jobs may already have changed.
    pub async fn give_up(&self, places: &[(u32, u64)]) -> Result<u32, ClientError> {
        self.change_jobs(places, QueueRequest::GiveUp).await
    }

    /// Returns up to `limit` values, 1 to 1,000, that are [due later](crate::Write::due_in) and that the
    /// queue's filter may select. `after` is the `next` of the previous page.
    ///
    /// # Errors
    /// A [`ClientError`] if the request is refused or times out.
    pub async fn due_jobs(
        &self,
        after: Option<DueCursor>,
        limit: u32,
    ) -> Result<DueJobs, ClientError> {
        let request = QueueRequest::ListDue { after: after.map(|cursor| cursor.0), limit };
        let QueueResponse::DueValues { values, next } = self.ask(request).await? else {
            return Err(ClientError::unexpected());
        };
        let jobs = values.0.into_iter().map(|value| DueJob {
            key: value.key.0,
            stamp: value.place.1.0,
            due_at: time_of(value.due_ms),
        });
        Ok(DueJobs { jobs: jobs.collect(), next: next.map(DueCursor) })
    }

    /// Makes the value of `key` due now, for all queues of the keyspace. Returns `false` if the value is
    /// not due later, or if the key was written meanwhile. With the `stamp` of a [`DueJob`], only that
    /// version is changed.
    ///
    /// # Errors
    /// A [`ClientError`] if a request is refused or times out.
    pub async fn run_due_now(
        &self,
        key: impl Into<Bytes>,
        stamp: Option<Stamp>,
    ) -> Result<bool, ClientError> {
        let key = key.into();
        let Some((version, info)) = self.due_value(&key, stamp).await? else { return Ok(false) };
        let ttl = info.ttl_of_copy(&version);
        let Version { stamp, mut attributes, payload, .. } = version;
        attributes.headers.retain(|(name, _)| !is_transaction_header(name));
        let put = self.keyspace().put(key, payload).attributes(attributes).due_in(Duration::ZERO);
        let put = if let Some(ttl) = ttl { put.ttl(ttl) } else { put };
        was_applied(put.if_version(stamp).await)
    }

    /// Deletes `key` if its value is due later, and returns whether the key was deleted. With the
    /// `stamp` of a [`DueJob`], only that version is deleted.
    ///
    /// # Errors
    /// A [`ClientError`] if a request is refused or times out.
    pub async fn cancel_due(
        &self,
        key: impl Into<Bytes>,
        stamp: Option<Stamp>,
    ) -> Result<bool, ClientError> {
        let key = key.into();
        let Some((version, _)) = self.due_value(&key, stamp).await? else { return Ok(false) };
        was_applied(self.keyspace().delete(key).if_version(version.stamp).await)
    }

    async fn due_value(
        &self,
        key: &Bytes,
        stamp: Option<Stamp>,
    ) -> Result<Option<(Version, EventInfo)>, ClientError> {
        let found = self.keyspace().get(key.clone()).level(Level::Quorum).send_with_info().await?;
        let is_meant = |version: &Version| stamp.is_none_or(|stamp| stamp == version.stamp);
        Ok(found.filter(|(version, _)| version.due_at().is_some() && is_meant(version)))
    }
}

/// Whether a conditional write has happened.
fn was_applied<T>(result: Result<T, ClientError>) -> Result<bool, ClientError> {
    match result {
        Ok(_) => Ok(true),
        Err(ClientError::Conflict { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}
