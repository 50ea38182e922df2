//! The loads of work queues: workers that take a backlog in batches, and one that follows the puts.

use std::cell::Cell;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use futures_util::future::{try_join, try_join_all};
use starling_client::{ClientError, Job, Queue, QueueSetting};

use super::{Load, now};

/// How long a worker waits for jobs before it looks whether its pass is over.
const WAIT: Duration = Duration::from_millis(20);
/// The jobs that the following worker runs at a time.
const CONCURRENCY: u32 = 100;

impl Load {
    /// Creates a queue that no earlier load has used.
    pub(super) async fn new_queue(&self, settings: &[QueueSetting]) -> Result<Queue, ClientError> {
        let name = format!("bench-{}", UNIX_EPOCH.elapsed().unwrap_or_default().as_micros());
        let queue = self.keyspace(0).queue(name);
        queue.create(settings).await?;
        Ok(queue)
    }

    /// Works through the log, over and over, each time with a new queue.
    pub(super) async fn drain_queues(&self, time: Duration) {
        let end = now() + time;
        while now() < end {
            if let Err(error) = self.drain_queue(end).await {
                self.results().gets.record_error(error.to_string());
            }
        }
    }

    /// Works until each key's job has had its first attempt, or until `end`.
    async fn drain_queue(&self, end: Instant) -> Result<(), ClientError> {
        let name = self.new_queue(&[]).await?.name().to_owned();
        let attempted = Cell::new(0_u64);
        try_join_all((0..u64::from(self.args.clients)).map(async |worker| {
            let queue = self.keyspace(worker).queue(name.as_str());
            while attempted.get() < self.args.key_count && now() < end {
                let began = now();
                let jobs = queue.receive().max(self.args.batch).wait(WAIT).await?;
                attempted
                    .update(|sum| sum + jobs.iter().filter(|it| it.attempt() == 1).count() as u64);
                self.finish(&queue, jobs, began).await?;
            }
            Ok::<(), ClientError>(())
        }))
        .await?;
        self.keyspace(0).queue(name).remove().await.map(drop)
    }

    /// Gives the verdicts on a batch, and records the jobs whose acknowledgement is confirmed.
    async fn finish(
        &self,
        queue: &Queue,
        jobs: Vec<Job>,
        began: Instant,
    ) -> Result<(), ClientError> {
        let fails = |job: &Job| {
            self.args.failing.is_some_and(|period| job.change().offset.is_multiple_of(period))
        };
        let (failed, done): (Vec<Job>, Vec<Job>) = jobs.into_iter().partition(fails);
        let retries = try_join_all(failed.iter().map(|job| job.retry("it always fails", None)));
        try_join(queue.acknowledge(&done), retries).await?;
        let at = now();
        let mut results = self.results();
        for _ in &done {
            results.gets.record(at - began);
        }
        if !done.is_empty() {
            results.record_success(at);
        }
        Ok(())
    }
}

/// Runs a worker that records when each put arrives.
pub(super) async fn follow(load: Arc<Load>, queue: Queue) -> Result<(), ClientError> {
    let handler = move |job: Job| {
        load.record_arrival(&job.change().version.payload);
        std::future::ready(Ok::<(), Infallible>(()))
    };
    queue.worker().concurrency(CONCURRENCY).run(handler).await.map(drop)
}
