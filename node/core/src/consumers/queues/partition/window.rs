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

use super::lease::{Attempt, LeaseId, StoredLease};
use super::ranges::Ranges;
use super::state::State;
use crate::clock::instant::{Instant, Times};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// It can be handed out, once it is its key's turn.
    Waiting,
    /// It has failed, and waits until then.
    Pausing(Instant),
    /// A worker has it under this lease, until then.
    Leased(LeaseId, Instant),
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
    /// Its stored lease, as of the last state that was followed.
    stored_lease: Option<StoredLease>,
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
        matches!(self, Self::Leased(..) | Self::Settling)
    }

    fn timer(self) -> Option<Instant> {
        if let Self::Pausing(at) | Self::Leased(_, at) = self { Some(at) } else { None }
    }

    /// The stage of a job by the stored state alone.
    fn stored(state: &State, offset: u64, now: Times) -> Self {
        if let Some(lease) = state.leased.get(&offset) {
            return Self::Leased(lease.id, lease.end(now));
        }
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

    /// The attempts that workers have, each with the end of its lease.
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
        self.jobs.insert(offset, Job { key, attempt, stage: Stage::Dying, stored_lease });
        if let Some(key) = key {
            // A retried dead letter comes before the later events of its key.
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

    /// Follows a state that is stored, and returns the offsets of the jobs that have left. The jobs
    /// in `settling` have steps that are not stored yet.
    pub(crate) fn follow(&mut self, state: &State, settling: &Ranges, now: Times) -> Vec<u64> {
        let mut finished = Vec::new();
        let mut changed = Vec::new();
        for (&offset, job) in &mut self.jobs {
            if state.finished.contains(offset) {
                finished.push(offset);
                continue;
            }
            let attempt = state.attempt(offset).unwrap_or(0);
            let lease = state.leased.get(&offset).copied();
            let is_same_attempt = std::mem::replace(&mut job.attempt, attempt) == attempt;
            let lease_before = std::mem::replace(&mut job.stored_lease, lease);
            let is_outdated = match job.stage {
                _ if !is_same_attempt => true,
                Stage::Settling => !settling.contains(offset),
                Stage::Dying => !state.dying.contains_key(&offset),
                // No lease is stored. The one in memory ends only if it is the one that was stored.
                Stage::Leased(id, _) if lease.is_none() => {
                    lease_before.is_some_and(|before| before.id == id)
                }
                Stage::Leased(..) | Stage::Waiting | Stage::Pausing(_) => lease != lease_before,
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

    /// Ends the pauses and leases that are over. Returns the attempts whose leases have run out.
    /// Their jobs are waiting again.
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
