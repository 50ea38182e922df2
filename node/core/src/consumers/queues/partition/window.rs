//! [`Window`]: the unfinished jobs of a partition that this node has read from the log, with their
//! leases. It exists only in memory.
//!
//! A *lease* reserves a job for one worker. A *step* is a change to the partition's stored state. A
//! *dead letter* is the record of a job that has failed permanently, which an operator can retry.
//!
//! Invariants:
//!
//! - Jobs are added in log order, and are removed only once the stored state has them as finished.
//!   So the next event of a key is not ready until the end of the previous one is stored.
//! - A job is ready only if it is the first of its key, and no other job of the key is leased or
//!   settling.

use std::collections::{BTreeMap, BTreeSet};

use starling_mutation::{self as mutation, Mutation};

use super::lease::{Attempt, LeaseId, StoredLease};
use super::ranges::Ranges;
use super::state::State;
use crate::clock::instant::{Instant, Times};

/// A job whose pause is at least this long is [resting](Stage::Resting), in milliseconds.
const REST_MS_MIN: u64 = 60_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The job can be handed out once the earlier jobs of its key are finished.
    Waiting,
    /// The job has failed or was postponed, and is not handed out before this time.
    Pausing(Instant),
    /// The same for a long pause, during which the job takes no place among the unfinished ones.
    Resting(Instant),
    /// A worker holds the job under this lease, which expires at this time.
    Leased(LeaseId, Instant),
    /// A step that ends the job's attempt is being stored.
    Settling,
    /// The job's dead letter is being written.
    Dying,
}

#[derive(Clone, Copy, Debug)]
struct Job {
    /// The hash of the job's key. `None` in an unordered queue.
    key: Option<u64>,
    attempt: u32,
    stage: Stage,
    /// The job's lease in the last stored state that the window has seen.
    stored_lease: Option<StoredLease>,
    /// When the job's pause ends by that state, in cluster time.
    due_ms: Option<u64>,
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(crate) struct Window {
    jobs: BTreeMap<u64, Job>,
    /// The jobs as (key hash, offset), so that the first job of a key can be found.
    by_key: BTreeSet<(u64, u64)>,
    /// The number of leased or settling jobs for each key hash. It exceeds one only after a dead
    /// letter was retried.
    out: BTreeMap<u64, usize>,
    ready: BTreeSet<u64>,
    /// The number of jobs that are resting.
    resting: usize,
    /// The times at which retry delays and leases end, each with its job's offset.
    timers: BTreeSet<(Instant, u64)>,
    /// The jobs from this offset on still wait for their first attempt. [`Self::follow`] skips them:
    /// during a backlog they are most of the window.
    untouched_from: u64,
}

impl Stage {
    fn is_out(self) -> bool {
        matches!(self, Self::Leased(..) | Self::Settling)
    }

    fn timer(self) -> Option<Instant> {
        if let Self::Pausing(at) | Self::Resting(at) | Self::Leased(_, at) = self {
            Some(at)
        } else {
            None
        }
    }

    /// The stage that the stored state implies for a job, ignoring what is only in memory.
    fn stored(state: &State, offset: u64, now: Times) -> Self {
        if let Some(lease) = state.leased.get(&offset) {
            return Self::Leased(lease.id, lease.end(now));
        }
        match state.failed.get(&offset) {
            _ if state.dying.contains_key(&offset) => Self::Dying,
            Some(failed) if 0 < now.cluster_ms && now.cluster_ms < failed.due_ms => {
                let end = now.mono.plus_ms(failed.delay_ms.min(failed.due_ms - now.cluster_ms));
                if failed.delay_ms < REST_MS_MIN { Self::Pausing(end) } else { Self::Resting(end) }
            }
            _ => Self::Waiting,
        }
    }
}

impl Window {
    pub(crate) fn len(&self) -> usize {
        self.jobs.len()
    }

    /// The number of jobs that count towards the queue's limit on unfinished jobs.
    pub(crate) fn active(&self) -> usize {
        self.jobs.len() - self.resting
    }

    pub(crate) fn contains(&self, offset: u64) -> bool {
        self.jobs.contains_key(&offset)
    }

    /// The offset after the last job.
    pub(crate) fn end(&self) -> u64 {
        self.jobs.last_key_value().map_or(0, |(offset, _)| offset + 1)
    }

    /// The number of a job's current attempt, and the job's stage.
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

    /// The attempts that are leased to workers, each with the time at which its lease expires.
    pub(crate) fn leases(&self) -> impl Iterator<Item = (Attempt, Instant)> {
        self.timers.iter().filter_map(|&(_, offset)| {
            let Job { attempt: number, stage: Stage::Leased(lease, until), .. } =
                self.jobs[&offset]
            else {
                return None;
            };
            Some((Attempt { offset, number, lease }, until))
        })
    }

    /// Adds a job that is unfinished in `state`.
    pub(crate) fn add(&mut self, offset: u64, key: Option<u64>, state: &State, now: Times) {
        let attempt = state.attempt(offset).unwrap_or(0);
        let stored_lease = state.leased.get(&offset).copied();
        let due_ms = state.failed.get(&offset).map(|failed| failed.due_ms);
        self.jobs.insert(offset, Job { key, attempt, stage: Stage::Dying, stored_lease, due_ms });
        if let Some(key) = key {
            // A retried dead letter is inserted before the later jobs of its key, so the next of
            // those is no longer ready.
            if let Some((_, next)) = self.by_key.range((key, offset)..=(key, u64::MAX)).next() {
                self.ready.remove(next);
            }
            self.by_key.insert((key, offset));
        }
        self.set(offset, Stage::stored(state, offset, now));
    }

    /// Moves a job to another stage.
    pub(crate) fn set(&mut self, offset: u64, stage: Stage) {
        let Some(job) = self.jobs.get_mut(&offset) else { return };
        let before = std::mem::replace(&mut job.stage, stage);
        let key = job.key;
        self.resting += usize::from(matches!(stage, Stage::Resting(_)));
        self.resting -= usize::from(matches!(before, Stage::Resting(_)));
        if stage != Stage::Waiting {
            self.untouched_from = self.untouched_from.max(offset.saturating_add(1));
        }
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
        self.out.extend((out > 0).then_some((key, out)));
        self.review(key);
    }

    /// Updates whether the first job of a key is ready. It is ready if it is waiting, and no job of
    /// the key is leased or settling.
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

    /// Updates the window from a newly stored state. Removes the jobs that are now finished, and
    /// returns their offsets. `settling` has the jobs whose steps are not stored yet.
    pub(crate) fn follow(&mut self, state: &State, settling: &Ranges, now: Times) -> Vec<u64> {
        let mut finished = Vec::new();
        let mut changed = Vec::new();
        self.untouched_from = self.untouched_from.max(state.untouched_from());
        for (&offset, job) in self.jobs.range_mut(..self.untouched_from) {
            if state.finished.contains(offset) {
                finished.push(offset);
                continue;
            }
            let attempt = state.attempt(offset).unwrap_or(0);
            let lease = state.leased.get(&offset).copied();
            let is_same_attempt = std::mem::replace(&mut job.attempt, attempt) == attempt;
            let lease_before = std::mem::replace(&mut job.stored_lease, lease);
            let due_ms = state.failed.get(&offset).map(|failed| failed.due_ms);
            let due_before_ms = std::mem::replace(&mut job.due_ms, due_ms);
            let is_outdated = match job.stage {
                _ if !is_same_attempt => true,
                Stage::Settling => !settling.contains(offset),
                Stage::Dying => !state.dying.contains_key(&offset),
                // The new state has no lease for the job. If the previous state had this lease, the
                // lease has ended. Otherwise it has not been stored yet.
                Stage::Leased(id, _) if lease.is_none() => {
                    lease_before.is_some_and(|before| before.id == id)
                        || state.postponed.get(&offset) == Some(&id)
                }
                Stage::Leased(..) => lease != lease_before,
                Stage::Waiting | Stage::Pausing(_) | Stage::Resting(_) => {
                    lease != lease_before || due_ms != due_before_ms
                }
            };
            if is_outdated {
                let stage = match (job.stage, Stage::stored(state, offset, now)) {
                    (Stage::Leased(id, until), Stage::Leased(stored_id, end))
                        if id == stored_id =>
                    {
                        Stage::Leased(id, until.max(end))
                    }
                    (_, stored) => stored,
                };
                changed.push((offset, stage));
            }
        }
        for (offset, stage) in changed {
            self.set(offset, stage);
        }
        for &offset in &finished {
            self.remove(offset);
        }
        finished
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Ends the retry delays and leases that are over, and makes their jobs `Waiting` again.
    /// Returns the attempts whose leases have expired.
    pub(crate) fn handle_timeout(&mut self, now: Instant) -> Vec<Attempt> {
        let mut expired = Vec::new();
        while let Some(&(_, offset)) = self.timers.first().filter(|(at, _)| *at <= now) {
            if let Job { attempt: number, stage: Stage::Leased(lease, _), .. } = self.jobs[&offset]
            {
                expired.push(Attempt { offset, number, lease });
            }
            self.set(offset, Stage::Waiting);
        }
        expired
    }
}
