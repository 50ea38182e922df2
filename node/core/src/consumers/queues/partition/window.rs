//! [`Window`]: the unfinished jobs of a partition that this node has read from the log, with their
//! leases. It is only in memory.
//!
//! Invariants:
//!
//! - Jobs are added in the order of the log, and leave only once they are finished in the stored
//!   state. So the next event of a key is not ready before the end of the previous one is stored.
//! - A job is ready only if it is the first of its key, and no other job of the key is out.

use std::collections::{BTreeMap, BTreeSet};

use starling_mutation::{self as mutation, Mutation};

use super::state::State;
use crate::clock::instant::{Instant, Times};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// It can be handed out, once it is its key's turn.
    Waiting,
    /// It has failed, and waits until then.
    Pausing(Instant),
    /// A worker has it until then.
    Leased(Instant),
    /// A step that ends its attempt is being stored.
    Settling,
    /// Its dead letter is being written.
    Dying,
}

#[derive(Clone, Copy, Debug)]
struct Job {
    /// The hash of its key; `None` in an unordered queue.
    key: Option<u64>,
    attempt: u32,
    stage: Stage,
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(crate) struct Window {
    jobs: BTreeMap<u64, Job>,
    /// The offsets of the jobs of each key.
    by_key: BTreeSet<(u64, u64)>,
    /// How many jobs of each key are leased or settling. Only a retried dead letter makes it more
    /// than one.
    out: BTreeMap<u64, usize>,
    ready: BTreeSet<u64>,
    /// When pauses and leases end.
    timers: BTreeSet<(Instant, u64)>,
}

impl Stage {
    fn is_out(self) -> bool {
        matches!(self, Self::Leased(_) | Self::Settling)
    }

    fn timer(self) -> Option<Instant> {
        if let Self::Pausing(at) | Self::Leased(at) = self { Some(at) } else { None }
    }

    /// The stage of a job that no worker has, by the stored state.
    fn at_rest(state: &State, offset: u64, now: Times) -> Self {
        match state.failed.get(&offset) {
            _ if state.dying.contains_key(&offset) => Self::Dying,
            Some(failed) if 0 < now.cluster_ms && now.cluster_ms < failed.due_ms => {
                Self::Pausing(now.mono.plus_ms(failed.delay_ms.min(failed.due_ms - now.cluster_ms)))
            }
            _ => Self::Waiting,
        }
    }
}

impl Window {
    pub(crate) fn len(&self) -> usize {
        self.jobs.len()
    }

    pub(crate) fn contains(&self, offset: u64) -> bool {
        self.jobs.contains_key(&offset)
    }

    /// The offset after the last job.
    pub(crate) fn end(&self) -> u64 {
        self.jobs.last_key_value().map_or(0, |(offset, _)| offset + 1)
    }

    /// The attempt and the stage of a job.
    pub(crate) fn get(&self, offset: u64) -> Option<(u32, Stage)> {
        self.jobs.get(&offset).map(|job| (job.attempt, job.stage))
    }

    /// The offsets of the jobs that can be handed out, in order.
    pub(crate) fn ready(&self) -> &BTreeSet<u64> {
        &self.ready
    }

    /// The offsets and stages of the jobs from an offset on.
    pub(crate) fn stages(&self, from: u64) -> impl Iterator<Item = (u64, Stage)> {
        self.jobs.range(from..).map(|(offset, job)| (*offset, job.stage))
    }

    /// Adds a job that is unfinished in `state`.
    pub(crate) fn add(&mut self, offset: u64, key: Option<u64>, state: &State, now: Times) {
        let attempt = state.attempt(offset).unwrap_or(0);
        self.jobs.insert(offset, Job { key, attempt, stage: Stage::Dying });
        if let Some(key) = key {
            // A retried dead letter comes before the later events of its key.
            if let Some((_, next)) = self.by_key.range((key, offset)..=(key, u64::MAX)).next() {
                self.ready.remove(next);
            }
            self.by_key.insert((key, offset));
        }
        self.set(offset, Stage::at_rest(state, offset, now));
    }

    /// Moves a job to another stage.
    pub(crate) fn set(&mut self, offset: u64, stage: Stage) {
        let Some(job) = self.jobs.get_mut(&offset) else { return };
        let before = std::mem::replace(&mut job.stage, stage);
        let key = job.key;
        if let Some(at) = before.timer() {
            self.timers.remove(&(at, offset));
        }
        self.timers.extend(stage.timer().map(|at| (at, offset)));
        self.ready.remove(&offset);
        let Some(key) = key.filter(|_| !mutation::is(Mutation::KeyOvertaken)) else {
            self.ready.extend((stage == Stage::Waiting).then_some(offset));
            return;
        };
        let out = self.out.remove(&key).unwrap_or(0) + usize::from(stage.is_out());
        let out = out - usize::from(before.is_out());
        self.out.extend((0 < out).then_some((key, out)));
        self.review(key);
    }

    /// Makes the first job of a key ready if it is its turn.
    fn review(&mut self, key: u64) {
        let Some(&(_, first)) = self.by_key.range((key, 0)..=(key, u64::MAX)).next() else {
            return;
        };
        if self.jobs[&first].stage == Stage::Waiting && !self.out.contains_key(&key) {
            self.ready.insert(first);
        } else {
            self.ready.remove(&first);
        }
    }

    fn remove(&mut self, offset: u64) {
        self.set(offset, Stage::Dying);
        if let Some(Job { key: Some(key), .. }) = self.jobs.remove(&offset) {
            self.by_key.remove(&(key, offset));
            self.review(key);
        }
    }

    /// Follows a state that is stored, and returns the offsets of the jobs that have left. Unless
    /// `has_steps`, no step is waiting to be stored.
    pub(crate) fn follow(&mut self, state: &State, has_steps: bool, now: Times) -> Vec<u64> {
        let is_outdated = |(offset, job): (&u64, &Job)| {
            let is_stuck = job.stage == Stage::Settling && !has_steps;
            let has_changed = state.attempt(*offset).unwrap_or(0) != job.attempt;
            let has_left = job.stage == Stage::Dying && !state.dying.contains_key(offset);
            (is_stuck || has_changed || has_left).then_some(*offset)
        };
        let mut outdated: Vec<u64> = self.jobs.iter().filter_map(is_outdated).collect();
        outdated.retain(|&offset| {
            let is_finished = state.finished.contains(offset);
            if is_finished {
                self.remove(offset);
            } else if let Some(job) = self.jobs.get_mut(&offset) {
                job.attempt = state.attempt(offset).unwrap_or(0);
                self.set(offset, Stage::at_rest(state, offset, now));
            }
            is_finished
        });
        outdated
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Ends the pauses and leases that are over. Returns the offset and the attempt of each job whose
    /// lease has run out. Those jobs are waiting again.
    pub(crate) fn handle_timeout(&mut self, now: Instant) -> Vec<(u64, u32)> {
        let mut expired = Vec::new();
        while let Some(&(_, offset)) = self.timers.first().filter(|(at, _)| *at <= now) {
            let Job { attempt, stage, .. } = self.jobs[&offset];
            expired.extend(stage.is_out().then_some((offset, attempt)));
            self.set(offset, Stage::Waiting);
        }
        expired
    }
}
