//! The leases of a [`Partition`], and the verdicts of its workers.
//!
//! A new lease is only in memory, which spares quick jobs a write. It is stored once it is extended or
//! a second old, or earlier if the owner expects another node to take over. A stored lease overrules
//! one in memory.

use std::collections::BTreeSet;

use starling_mutation::{self as mutation, Mutation};
use starling_wire::codec::Text;
use starling_wire::{LogEvent, QueueSettings, Verdict};

use super::state::AfterFailure;
use super::window::Stage;
use super::{Attempt, Layout, LeaseId, Partition, Step};
use crate::clock::instant::{Instant, earlier};

/// Most leases that are extended before their jobs have been read.
const EARLY_LEASES_MAX: usize = 10_000;
/// The longest time for which a lease is only in memory, in milliseconds.
const UNSTORED_MS: u64 = 1000;

impl Partition {
    /// Whether the job that would be leased next has to run alone.
    pub(crate) fn is_next_lone(&self) -> bool {
        let next = self.window.ready().first().filter(|_| self.layout == Layout::Extended);
        next.is_some_and(|offset| self.stored.lone.contains(offset))
    }

    /// Leases the oldest job that is ready, if its event is in memory.
    pub(crate) fn lease(&mut self, now: Instant, length_ms: u64) -> Option<(Attempt, LogEvent)> {
        let offset = *self.window.ready().first()?;
        let event = self.events.get(&offset)?.clone();
        let (number, _) = self.window.get(offset)?;
        let mut lease = LeaseId::UNNAMED;
        if self.layout == Layout::Extended {
            self.last_lease = self.last_lease.next();
            self.unstored_since.get_or_insert(now);
            lease = self.last_lease;
        }
        self.window.set(offset, Stage::Leased(lease, now.plus_ms(length_ms)));
        Some((Attempt { offset, number, lease }, event))
    }

    /// Begins to store the leases that are only in memory.
    pub(crate) fn store_leases(&mut self, now: Instant) {
        if self.unstored_since.take().is_none() {
            return;
        }
        let unstored = self.window.leases().filter(|(attempt, _)| !self.is_stored(*attempt));
        let step = |(attempt, until): (_, Instant)| Step::Lease(attempt, until.since_ms(now));
        for step in unstored.map(step).collect::<Vec<_>>() {
            self.push(step);
        }
    }

    /// Whether the stored state has the lease of this attempt.
    pub(crate) fn is_stored(&self, attempt: Attempt) -> bool {
        self.stored.leased.get(&attempt.offset).is_some_and(|lease| lease.id == attempt.lease)
    }

    /// Whether a node that took over now would lack a lease, a release or the error of a dead letter.
    pub(crate) fn has_unstored_work(&self) -> bool {
        let is_unstored = |(attempt, _)| !self.is_stored(attempt);
        self.layout == Layout::Extended
            && (!self.errors.is_empty()
                || self.window.leases().any(is_unstored)
                || self.steps().any(|step| matches!(step, Step::Release(_))))
    }

    /// The lease under which a worker has the job's current attempt.
    fn holder(&self, offset: u64) -> Option<LeaseId> {
        match self.window.get(offset) {
            Some((_, Stage::Leased(lease, _))) => Some(lease),
            Some(_) => None,
            None => self.stored.leased.get(&offset).map(|lease| lease.id),
        }
    }

    /// Whether a worker has this attempt, under this lease.
    pub(crate) fn is_held(&self, attempt: Attempt) -> bool {
        self.may_hold(attempt) && self.holder(attempt.offset).is_some()
    }

    /// Whether the attempt is the current one, and no other lease has the job. Another node may have
    /// given the lease.
    pub(crate) fn may_hold(&self, attempt: Attempt) -> bool {
        self.stored.attempt(attempt.offset) == Some(attempt.number)
            && self.holder(attempt.offset).is_none_or(|lease| lease == attempt.lease)
    }

    /// Whether the job is finished, dying or settling, so that it may have a dead letter to remove.
    pub(crate) fn may_be_dead(&self, offset: u64) -> bool {
        self.stored.attempt(offset).is_none()
            || matches!(self.window.get(offset), Some((_, Stage::Settling)))
    }

    /// The offsets of the jobs that workers have.
    pub(crate) fn leased(&self, cluster_ms: u64) -> BTreeSet<u64> {
        let in_memory = self.window.leases().map(|(attempt, _)| attempt.offset);
        // A stored lease is ended only once its job is read, which a paused queue does not do.
        let stored = self.stored.leased.iter().filter(|(_, lease)| cluster_ms < lease.until_ms);
        in_memory.chain(stored.map(|(offset, _)| *offset)).collect()
    }

    /// Moves the end of a lease in memory. Returns `false` if the attempt is no longer leased.
    pub(crate) fn renew(&mut self, attempt: Attempt, until: Instant) -> bool {
        let is_held = self.is_held(attempt);
        if is_held {
            self.window.set(attempt.offset, Stage::Leased(attempt.lease, until));
        }
        is_held
    }

    /// The step that ends a lease whose job no worker has begun.
    pub(crate) fn release(&mut self, attempt: Attempt) -> Step {
        if !self.is_held(attempt) {
            return Step::Decided(false);
        }
        let is_being_stored =
            |step: &Step| matches!(step, Step::Lease(other, _) if *other == attempt);
        if self.is_stored(attempt) || self.steps().any(is_being_stored) {
            self.window.set(attempt.offset, Stage::Settling);
            Step::Release(attempt)
        } else {
            self.window.set(attempt.offset, Stage::Waiting);
            Step::Decided(true)
        }
    }

    /// The step for a worker's verdict on an attempt. Leases in memory change at once.
    pub(crate) fn judge(
        &mut self,
        attempt: Attempt,
        verdict: Verdict,
        settings: &QueueSettings,
        now: Instant,
    ) -> Step {
        let offset = attempt.offset;
        let (then, mut error) = match verdict {
            Verdict::Release => return self.release(attempt),
            Verdict::Extend { lease_ms } => {
                return self.extend(attempt, now, lease_ms.unwrap_or(settings.lease_ms));
            }
            Verdict::Done => {
                if self.stored.attempt(offset).is_some() {
                    self.window.set(offset, Stage::Settling);
                }
                return Step::Acknowledge(offset);
            }
            Verdict::Retry { delay_ms, error } => (AfterFailure::Retry(delay_ms), error),
            Verdict::GiveUp { error } => (AfterFailure::GiveUp, error),
        };
        if !self.may_hold(attempt) {
            return Step::Decided(false);
        }
        self.window.set(offset, Stage::Settling);
        if self.layout == Layout::Extended {
            self.errors.entry(offset).or_insert(std::mem::take(&mut error));
        }
        Step::Fail { attempt, then, error }
    }

    /// The worker's error for the letter of a dying job, if this node has taken the verdict.
    pub(crate) fn error(&self, offset: u64) -> Option<&Text> {
        self.errors.get(&offset).filter(|error| !error.is_empty())
    }

    /// The error of a dying job is stored.
    pub(crate) fn forget_error(&mut self, offset: u64) {
        self.errors.remove(&offset);
    }

    /// Extends the lease of the current attempt, which another node may have given.
    fn extend(&mut self, attempt: Attempt, now: Instant, length_ms: u64) -> Step {
        let until = now.plus_ms(length_ms);
        match self.window.get(attempt.offset) {
            _ if !self.may_hold(attempt) => return Step::Decided(false),
            // This node may have been paused, and take the lease for run out although another node has
            // stored an extension. The stored state decides.
            Some((_, Stage::Settling)) if self.layout == Layout::Extended => {}
            Some((_, Stage::Settling | Stage::Dying)) => return Step::Decided(false),
            Some(_) => self.window.set(attempt.offset, Stage::Leased(attempt.lease, until)),
            None => {
                if EARLY_LEASES_MAX <= self.early_leases.len() {
                    self.early_leases.pop_first();
                }
                self.early_leases.insert(attempt.offset, (attempt, until));
            }
        }
        match self.layout {
            Layout::Basic => Step::Decided(true),
            Layout::Extended => Step::Lease(attempt, length_ms),
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        let stored_at = self.unstored_since.map(|since| since.plus_ms(UNSTORED_MS));
        earlier(self.window.poll_timeout(), stored_at)
    }

    /// Ends pauses and leases. A lease that has run out counts as a failed attempt, unless it is only
    /// in memory and another node has taken over the partition: the worker may be extending it there.
    pub(crate) fn handle_timeout(&mut self, now: Instant, is_on_duty: bool) {
        for attempt in self.window.handle_timeout(now) {
            let stored = self.stored.leased.get(&attempt.offset).copied();
            if mutation::is(Mutation::ExpiryUncounted) {
                self.window.set(attempt.offset, Stage::Settling);
                self.push(Step::Release(attempt));
            } else if is_on_duty || stored.is_some() {
                self.window.set(attempt.offset, Stage::Settling);
                self.push(Step::RunOut { attempt, stored });
            }
        }
        if self.unstored_since.is_some_and(|since| since.plus_ms(UNSTORED_MS) <= now) {
            self.store_leases(now);
        }
    }
}
