//! [`TreeJob`]: a flush, a merge, a survey, the removal of files or the writing of the notes, which
//! any thread can run.
//!
//! Invariants:
//!
//! - A job has its own inputs and files: it needs nothing of its tree, and changes nothing there.
//!   Until `Tree::finish_job` accepts them, the files it writes are orphans.
//! - One [`TreeJob::step`] is bounded by `work_bytes`.
//! - Jobs in progress at the same time are disjoint: at most one flush, and merges of different
//!   runs.

use std::collections::VecDeque;
use std::sync::Arc;

use super::flush::Flush;
use super::merge::Merge;
use super::notes;
use super::run_writer::{TableSpace, Written};
use super::survey::Survey;
use crate::Work;
use crate::error::Error;
use crate::types::Progress;

/// Background work of the tree; see [`crate::Job`].
#[must_use = "what it works on is blocked until it is handed back"]
pub(crate) struct TreeJob {
    space: Arc<TableSpace>,
    task: Task,
    /// Number of drops before it began.
    pub(super) drops: u64,
    outcome: Option<Result<Written, Error>>,
}

/// The work of a job.
pub(super) enum Task {
    Flush(Box<Flush>),
    Merge(Box<Merge>),
    Survey(Box<Survey>),
    /// Files that are in no version any more.
    Remove(VecDeque<String>),
    /// The contents of the notes.
    Notes(Vec<u8>),
}

impl Task {
    /// Whether it may read every table that existed when it began. The space of such a table is not
    /// free until the job ends, even if a merge has removed the table meanwhile.
    pub(super) fn keeps_all_tables_open(&self) -> bool {
        match self {
            Self::Survey(_) => true,
            Self::Merge(merge) => merge.searches_other_tables(),
            Self::Flush(_) | Self::Remove(_) | Self::Notes(_) => false,
        }
    }
}

impl std::fmt::Debug for TreeJob {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let task = match self.task {
            Task::Flush(_) => "flush",
            Task::Merge(_) => "merge",
            Task::Survey(_) => "survey",
            Task::Remove(_) => "remove",
            Task::Notes(_) => "notes",
        };
        f.debug_struct("TreeJob").field("task", &task).finish_non_exhaustive()
    }
}

impl TreeJob {
    pub(super) fn new(space: Arc<TableSpace>, task: Task, drops: u64) -> Self {
        Self { space, task, drops, outcome: None }
    }

    /// Whether it writes a memtable to tables, which writers wait for soonest.
    pub(crate) fn is_flush(&self) -> bool {
        matches!(self.task, Task::Flush(_))
    }

    pub(crate) fn is_merge(&self) -> bool {
        matches!(self.task, Task::Merge(_))
    }

    /// Does a bounded part of the work. [`Progress::Idle`]: the job has ended;
    /// [`crate::Storage::finish_job`] returns its error, if it failed.
    pub(crate) fn step(&mut self) -> Progress {
        if self.outcome.is_some() {
            return Progress::Idle;
        }
        let config = &self.space.config;
        let work = if self.is_flush() { Work::Flush } else { Work::Merge };
        let result = work.run(|| match &mut self.task {
            Task::Flush(flush) => flush.step(config.work_bytes),
            Task::Merge(merge) => merge.step(config),
            Task::Survey(survey) => Ok(survey.step(config).then(Written::default)),
            Task::Remove(paths) => remove(&self.space, paths),
            Task::Notes(contents) => {
                notes::write(&self.space, contents);
                Ok(Some(Written::default()))
            }
        });
        self.outcome = result.transpose();
        if self.outcome.is_some() { Progress::Idle } else { Progress::Did }
    }

    /// The work and its result; `None` if it did not run to its end.
    pub(super) fn end(self) -> (Task, Option<Result<Written, Error>>) {
        (self.task, self.outcome)
    }
}

/// Removes one file.
fn remove(space: &TableSpace, paths: &mut VecDeque<String>) -> Result<Option<Written>, Error> {
    if let Some(path) = paths.pop_front() {
        space.disk.remove(&path).map_err(Error::io("remove", &path))?;
    }
    Ok(paths.is_empty().then(Written::default))
}
