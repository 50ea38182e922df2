//! Lets operators list, run and give up individual jobs of a [`Partition`].
//!
//! A *lease* reserves a job for one worker. A *step* is a change to the partition's stored state.

use std::collections::BTreeMap;

use starling_wire::codec::Text;
use starling_wire::{JobStage, ListedJob};

use super::window::Stage;
use super::{Partition, State, Step, shortened};
use crate::clock::instant::Times;

/// Longer error messages are truncated.
const ERROR_SIZE_MAX: usize = 256;
/// The most error messages that a partition keeps.
const ERRORS_MAX: usize = 2000;

/// Why the last attempts at unfinished jobs have failed, by offset. These texts are never stored: they
/// may quote a value, and storing them would cost two more writes for each failure.
#[derive(Debug, Default)]
pub(super) struct LastErrors {
    texts: BTreeMap<u64, Text>,
}

impl LastErrors {
    pub(super) fn note(&mut self, offset: u64, error: &str) {
        if self.texts.len() < ERRORS_MAX || self.texts.contains_key(&offset) {
            self.texts.insert(offset, shortened(error, ERROR_SIZE_MAX));
        }
    }

    pub(super) fn forget_finished(&mut self, state: &State) {
        self.texts.retain(|offset, _| state.attempt(*offset).is_some());
    }

    pub(super) fn is_empty(&self) -> bool {
        self.texts.is_empty()
    }

    /// An upper bound on the size of the messages, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.texts.len() * ERROR_SIZE_MAX
    }
}

impl Partition {
    /// Up to `limit` jobs in a stage, from the offset `from` on. `partition` is this partition's number.
    pub(crate) fn list(
        &self,
        (partition, stage): (u32, JobStage),
        (from, limit): (u64, usize),
        now: Times,
    ) -> Vec<ListedJob> {
        let job = |offset: u64, until_ms| ListedJob {
            partition,
            offset,
            attempt: self.stored.attempt(offset).unwrap_or(0),
            until_ms,
            error: self.last_errors.texts.get(&offset).cloned().unwrap_or_default(),
        };
        let leased = self.leased(now.cluster_ms);
        if stage == JobStage::Running {
            let running = leased.range(from..).take(limit);
            return running.map(|&offset| job(offset, self.lease_end_ms(offset, now))).collect();
        }
        let waiting =
            self.stored.failed.range(from..).filter(|(offset, _)| !leased.contains(offset));
        waiting.take(limit).map(|(&offset, failed)| job(offset, failed.due_ms)).collect()
    }

    /// When the lease of a leased job ends, in cluster time.
    fn lease_end_ms(&self, offset: u64, now: Times) -> u64 {
        match self.window.get(offset) {
            Some((_, Stage::Leased(_, until))) => now.cluster_ms + until.since_ms(now.mono),
            _ => self.stored.leased.get(&offset).map_or(now.cluster_ms, |lease| lease.until_ms),
        }
    }

    /// The steps that end the waits of the jobs at these offsets.
    pub(crate) fn run_now(&self, offsets: &[u64], now: Times) -> Vec<Step> {
        let leased = self.leased(now.cluster_ms);
        let step = |offset: &u64| {
            if leased.contains(offset) { Step::Decided(false) } else { Step::RunNow(*offset) }
        };
        offsets.iter().map(step).collect()
    }

    /// The steps that make dead letters of those jobs at these offsets that are running or waiting.
    pub(crate) fn give_up(&mut self, offsets: &[u64], now: Times) -> Vec<Step> {
        let leased = self.leased(now.cluster_ms);
        let step = |&offset: &u64| {
            let failed = self.stored.failed.get(&offset).map(|failed| failed.attempts);
            let running = self.stored.attempt(offset).filter(|_| leased.contains(&offset));
            let Some(attempts) = running.or(failed) else { return Step::Decided(false) };
            self.window.set(offset, Stage::Settling);
            if let Some(error) = self.last_errors.texts.get(&offset) {
                self.errors.insert(offset, error.clone());
            }
            Step::Abandon { offset, attempts }
        };
        offsets.iter().map(step).collect()
    }

    /// Whether the partition knows why jobs have failed, and would forget that if it were dropped from
    /// memory.
    pub(crate) fn has_last_errors(&self) -> bool {
        !self.last_errors.is_empty()
    }
}
