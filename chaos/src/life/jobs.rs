//! Works on the queue that each keyspace has. A few jobs fail once, are abandoned, or are given up.

use std::time::Duration;

use starling_client::{Job, Queue, QueueInfo, QueueSetting};
use starling_wire::Verdict;

use super::cluster::Access;
use super::failure::{Outcome, ensure};
use super::judge::{self, Fate, Logs};
use super::model::Space;
use super::read;
use super::wait::{POLL, insist};
use crate::processes::HARNESS_TIMEOUT;

const NAME: &str = "jobs";
/// The lease is short, because a check waits for abandoned jobs. No job uses up its attempts, so the
/// only dead letters are jobs that were given up.
const SETTINGS: [QueueSetting; 3] =
    [QueueSetting::LeaseMs(1_000), QueueSetting::Attempts(100), QueueSetting::BackoffMs(0)];
const BATCH: u32 = 500;
/// One write in this many is given up, fails its first attempt, or is abandoned during a step.
const GIVEN_UP_EVERY: usize = 97;
const FAILING_EVERY: usize = 29;
const ABANDONED_EVERY: usize = 53;
/// Dead letters are dropped once there are more than this many.
const LETTERS_MAX: usize = 4;

/// When jobs are taken.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Moment {
    Step,
    Check,
}

impl Space {
    pub(super) async fn create_queue(&self, access: &Access) -> Outcome {
        let queue = self.queue(access);
        insist("a new queue", async || Ok(queue.create(&SETTINGS).await?)).await.map(drop)
    }

    /// Takes one batch of jobs, so that the step meets a queue with leases, retries and a backlog.
    pub(super) async fn work(&mut self, access: &Access) -> Outcome {
        let taken = self.take_jobs(access, &self.queue(access), Moment::Step).await;
        taken.map(drop).map_err(|problem| problem.at(&self.title()))
    }

    /// Finishes the jobs of all events in `changes`, and judges how they have ended.
    pub(super) async fn check_queue(&mut self, access: &Access, changes: &Logs) -> Outcome {
        let queue = self.queue(access);
        let info = self.drain(access, &queue, changes).await?;
        let letters = insist("its dead letters", async || read::dead_letters(&queue).await).await?;
        self.apply_retention(access.clock.now_ms(), access.change_log_bytes);
        judge::dead_letters(self, &letters)?;
        for partition in &info.partitions {
            let entries = changes.get(&partition.partition).map_or(&[][..], Vec::as_slice);
            judge::finished(self, partition.partition, entries, partition.lost)?;
        }
        if LETTERS_MAX < letters.len() {
            let places: Vec<(u32, u64)> = letters.into_keys().collect();
            insist("letters to be dropped", async || Ok(queue.drop_dead(&places).await?)).await?;
            self.jobs.fates.extend(places.into_iter().map(|place| (place, Fate::Done)));
        }
        Ok(())
    }

    fn queue(&self, access: &Access) -> Queue {
        access.client.keyspace(self.name()).queue(NAME)
    }

    /// Takes jobs until the queue says that it has passed the end of `changes`.
    async fn drain(
        &mut self,
        access: &Access,
        queue: &Queue,
        changes: &Logs,
    ) -> Outcome<QueueInfo> {
        let end = |partition| changes.get(&partition)?.last().map(|last| last.offset + 1);
        let mut idle_since_ms = access.clock.now_ms();
        loop {
            if self.take_jobs(access, queue, Moment::Check).await? {
                idle_since_ms = access.clock.now_ms();
                continue;
            }
            let info = insist("its queue", async || Ok(queue.describe().await?)).await?;
            let is_behind = |it: &&starling_client::QueuePartition| {
                it.backlog > 0 || end(it.partition).is_some_and(|end| it.offset < end)
            };
            let Some(behind) = info.partitions.iter().find(is_behind) else { return Ok(info) };
            let idle = Duration::from_millis(access.clock.now_ms() - idle_since_ms);
            ensure(idle < HARNESS_TIMEOUT, || {
                format!("its queue has had no job for {idle:?}: {behind:?}")
            })?;
            tokio::time::sleep(POLL).await;
        }
    }

    /// Takes a batch of jobs, and gives verdicts on them. Returns whether there were any.
    async fn take_jobs(&mut self, access: &Access, queue: &Queue, moment: Moment) -> Outcome<bool> {
        let receive = queue.receive().max(BATCH).create(false);
        let jobs = insist("jobs", async || Ok(receive.clone().await?)).await?;
        if jobs.is_empty() {
            return Ok(false);
        }
        self.apply_retention(access.clock.now_ms(), access.change_log_bytes);
        let mut verdicts = Vec::new();
        for job in &jobs {
            let change = job.change();
            let entry = read::entry(change.clone());
            judge::hand_out(self, change.partition, &change.key, &entry)?;
            let verdict = verdict_on(job, entry.event.serial, moment);
            verdicts.extend(verdict.map(|verdict| (job.receipt(), verdict)));
        }
        let settle = async || Ok(queue.settle(verdicts.clone()).await?);
        let outcomes = insist("verdicts to be stored", settle).await?;
        for ((receipt, verdict), has_counted) in verdicts.iter().zip(outcomes) {
            let fate = match verdict {
                Verdict::Done if has_counted => Fate::Done,
                Verdict::GiveUp { .. } if has_counted => Fate::Dead,
                // An earlier attempt of the request may have counted.
                Verdict::GiveUp { .. } => Fate::PerhapsDead,
                _ => continue,
            };
            self.jobs.fates.insert((receipt.partition, receipt.offset), fate);
        }
        Ok(true)
    }
}

/// The verdict on a job whose event is of the write with this serial number; `None` to abandon it.
fn verdict_on(job: &Job, serial: Option<usize>, moment: Moment) -> Option<Verdict> {
    let is_every = |period: usize| serial.is_some_and(|serial| serial.is_multiple_of(period));
    let is_first = job.attempt() == 1;
    if is_every(GIVEN_UP_EVERY) {
        Some(Verdict::GiveUp { error: "given up".into() })
    } else if is_first && is_every(FAILING_EVERY) {
        Some(Verdict::Retry { delay_ms: None, error: "failed".into() })
    } else if is_first && is_every(ABANDONED_EVERY) && moment == Moment::Step {
        None
    } else {
        Some(Verdict::Done)
    }
}
