//! [`Job`]: a piece of background work that any thread can run.
//!
//! Invariants:
//!
//! - A job has its own inputs and outputs: it needs nothing of its storage, and changes nothing
//!   there before [`crate::Storage::finish_job`]. Only archives have locks, and change with each step.
//! - Jobs in progress at the same time are disjoint: one sync, one write of the change log, one
//!   flush, merges of different runs, one job on archives, two on the traces of requests.

use super::retries::TraceJob;
use crate::log::LogWrite;
use crate::partition_log::ArchiveJob;
use crate::tree::TreeJob;
use crate::wal::WalSync;
use crate::{Progress, Work};

/// A piece of background work. Step it on any thread until it is [`Progress::Idle`], then return it
/// to [`crate::Storage::finish_job`]. A job returned earlier is abandoned: its output is removed,
/// and another job starts over. A job that is dropped instead blocks its inputs until storage is
/// reopened.
#[must_use = "what it works on is blocked until it is handed back"]
pub struct Job {
    pub(super) task: Task,
}

/// The work of a job.
pub(super) enum Task {
    /// Syncs the write-ahead log, for the votes, changes and hints that wait for it.
    Sync(WalSync),
    /// Compresses and writes changes, and occasionally syncs them.
    Changes(LogWrite),
    /// Flushes, merges, or removes tables.
    Tree(Box<TreeJob>),
    /// Copies events to archives, expires or compacts them.
    Archive(Box<ArchiveJob>),
    /// Saves, merges or removes the traces of requests.
    Traces(Box<TraceJob>),
}

impl std::fmt::Debug for Job {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let task: &dyn std::fmt::Debug = match &self.task {
            Task::Sync(_) => &"sync",
            Task::Changes(_) => &"changes",
            Task::Tree(job) => job,
            Task::Archive(_) => &"archive",
            Task::Traces(_) => &"traces",
        };
        f.debug_struct("Job").field("task", task).finish_non_exhaustive()
    }
}

impl Job {
    /// Whether it writes a memtable to tables.
    pub fn is_flush(&self) -> bool {
        matches!(&self.task, Task::Tree(job) if job.is_flush())
    }

    /// Whether it merges tables.
    pub fn is_merge(&self) -> bool {
        matches!(&self.task, Task::Tree(job) if job.is_merge())
    }

    /// Whether it syncs the write-ahead log.
    pub fn is_sync(&self) -> bool {
        matches!(self.task, Task::Sync(_))
    }

    /// Whether writers depend on it only in the long run, once [`crate::Storage::pressure`] rises.
    pub fn can_wait(&self) -> bool {
        !self.is_flush() && matches!(self.task, Task::Tree(_) | Task::Archive(_) | Task::Traces(_))
    }

    /// The priority of the job, lowest first: what writers will wait for soonest.
    pub fn rank(&self) -> u8 {
        match &self.task {
            Task::Sync(_) => 0,
            Task::Changes(_) => 1,
            Task::Tree(job) if job.is_flush() => 2,
            Task::Tree(_) | Task::Archive(_) | Task::Traces(_) => 3,
        }
    }

    /// Does a bounded part of the work. [`Progress::Idle`]: the job has ended;
    /// [`crate::Storage::finish_job`] returns its error, if it failed.
    pub fn step(&mut self) -> Progress {
        match &mut self.task {
            Task::Sync(sync) => sync.run(),
            Task::Changes(write) => Work::ChangeLog.run(|| write.run()),
            Task::Tree(job) => return job.step(),
            Task::Archive(job) => return Work::Archive.run(|| job.step()),
            Task::Traces(job) => return Work::RequestIds.run(|| job.step()),
        }
        Progress::Idle
    }
}
