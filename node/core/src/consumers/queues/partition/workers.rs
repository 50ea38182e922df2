//! The leases of a [`Partition`], and the verdicts of its workers.
//!
//! A *lease* reserves a job for one worker, for one *attempt* at the job. A *verdict* is the
//! worker's report on that attempt. A *step* is a change to the partition's stored state. A job
//! that has failed permanently is *dying* until its record, the *dead letter*, is written.
//!
//! A new lease exists only in memory, which saves a write for jobs that finish quickly. It is
//! stored once it is extended or a second old, or earlier if another node may soon take over the
//! partition. A stored lease takes precedence over one in memory.

use std::collections::BTreeSet;

use starling_mutation::{self as mutation, Mutation};
use starling_wire::codec::Text;
use starling_wire::{LogEvent, QueueSettings, Verdict};

use super::state::AfterFailure;
use super::window::Stage;
use super::{Attempt, Layout, LeaseId, Partition, Step};
use crate::clock::instant::{Instant, earlier};

/// A worker may extend a lease before this node has read the job from the log. At most this many
/// such leases are remembered.
const EARLY_LEASES_MAX: usize = 10_000;
/// The longest time for which a lease, or the passing over of an event, exists only in memory, in
/// milliseconds.
const UNSTORED_MS: u64 = 1000;

impl Partition {
    /// Whether the next job to be leased must be handed out alone, because its previous lease
    /// expired and it may have crashed its worker.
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
            if self.stored.postponed.get(&offset) == Some(&self.last_lease) {
                self.last_lease = self.last_lease.next();
            }
            self.unstored_since.get_or_insert(now);
            lease = self.last_lease;
        }
        self.window.set(offset, Stage::Leased(lease, now.plus_ms(length_ms)));
        Some((Attempt { offset, number, lease }, event))
    }

    /// Queues steps that store all leases which exist only in memory.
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

    /// Whether a lease, a release or the error message of a dead letter exists only in memory, and
    /// would be lost if another node took over now.
    pub(crate) fn has_unstored_work(&self) -> bool {
        let is_unstored = |(attempt, _)| !self.is_stored(attempt);
        self.layout == Layout::Extended
            && (!self.errors.is_empty()
                || self.window.leases().any(is_unstored)
                || self.steps().any(|step| matches!(step, Step::Release(_))))
    }

    /// The id of the job's current lease, if the job is leased.
    fn holder(&self, offset: u64) -> Option<LeaseId> {
        match self.window.get(offset) {
            Some((_, Stage::Leased(lease, _))) => Some(lease),
            Some(_) => None,
            None => self.stored.leased.get(&offset).map(|lease| lease.id),
        }
    }

    /// Whether this attempt is the job's current one, and the job is leased under the attempt's
    /// lease id.
    pub(crate) fn is_held(&self, attempt: Attempt) -> bool {
        self.may_hold(attempt) && self.holder(attempt.offset).is_some()
    }

    /// Whether this attempt is the job's current one, and the job has no lease with another id. The
    /// attempt's own lease may be unknown here, because another node may have granted it.
    pub(crate) fn may_hold(&self, attempt: Attempt) -> bool {
        // A postponed job keeps the number of its attempt, so it can have several earlier leases.
        let is_postponed = self.stored.postponed.contains_key(&attempt.offset)
            && matches!(
                self.window.get(attempt.offset),
                Some((_, Stage::Pausing(_) | Stage::Resting(_)))
            );
        self.stored.is_current(attempt)
            && !is_postponed
            && self.holder(attempt.offset).is_none_or(|lease| lease == attempt.lease)
    }

    /// Whether the job may have a dead letter: it is finished or dying, or the end of its attempt
    /// is being stored.
    pub(crate) fn may_be_dead(&self, offset: u64) -> bool {
        self.stored.attempt(offset).is_none()
            || matches!(self.window.get(offset), Some((_, Stage::Settling)))
    }

    /// The offsets of the jobs that are currently leased to workers.
    pub(crate) fn leased(&self, cluster_ms: u64) -> BTreeSet<u64> {
        let in_memory = self.window.leases().map(|(attempt, _)| attempt.offset);
        // An expired lease stays in the stored state until its job is read from the log, and a
        // paused queue does not read. So filter by the time of expiry.
        let stored = self.stored.leased.iter().filter(|(_, lease)| cluster_ms < lease.until_ms);
        in_memory.chain(stored.map(|(offset, _)| *offset)).collect()
    }

    /// Sets a new end for a lease, in memory only. Returns `false` if the attempt is no longer
    /// leased.
    pub(crate) fn renew(&mut self, attempt: Attempt, until: Instant) -> bool {
        let is_held = self.is_held(attempt);
        if is_held {
            self.window.set(attempt.offset, Stage::Leased(attempt.lease, until));
        }
        is_held
    }

    /// Ends the lease of a job that no worker has started, and returns the step for that. The step
    /// writes nothing if the lease was only in memory.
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

    /// Converts a worker's verdict on an attempt into a step. The lease in memory is updated
    /// immediately, before the step is stored.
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
            Verdict::Postpone { delay_ms } => return self.postpone(attempt, delay_ms),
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
        self.last_errors.note(offset, &error);
        if self.layout == Layout::Extended {
            self.errors.entry(offset).or_insert(std::mem::take(&mut error));
        }
        Step::Fail { attempt, then, error }
    }

    fn postpone(&mut self, attempt: Attempt, delay_ms: u64) -> Step {
        if self.layout == Layout::Basic || !self.may_hold(attempt) {
            return Step::Decided(false);
        }
        self.window.set(attempt.offset, Stage::Settling);
        Step::Postpone(attempt, delay_ms)
    }

    /// The worker's error message for the dead letter of a dying job. Only the node that received
    /// the verdict has it.
    pub(crate) fn error(&self, offset: u64) -> Option<&Text> {
        self.errors.get(&offset).filter(|error| !error.is_empty())
    }

    /// Drops a dying job's error message from memory, once the message is stored.
    pub(crate) fn forget_error(&mut self, offset: u64) {
        self.errors.remove(&offset);
    }

    /// Extends the lease of the current attempt, even if another node granted that lease.
    fn extend(&mut self, attempt: Attempt, now: Instant, length_ms: u64) -> Step {
        let until = now.plus_ms(length_ms);
        match self.window.get(attempt.offset) {
            _ if !self.may_hold(attempt) => return Step::Decided(false),
            // This node's process may have been suspended, and may consider the lease expired
            // although another node has stored an extension. Let the stored state decide.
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
        let passed_at = self.passed_since.map(|since| since.plus_ms(UNSTORED_MS));
        earlier(self.window.poll_timeout(), earlier(stored_at, passed_at))
    }

    /// Ends the retry delays and leases that are over, and stores what has been only in memory
    /// for too long.
    ///
    /// An expired lease counts as a failed attempt. The exception is a lease that was never stored,
    /// if another node has taken over the partition (`is_responsible` is false): the worker may be
    /// extending the lease there.
    pub(crate) fn handle_timeout(&mut self, now: Instant, is_responsible: bool) {
        for attempt in self.window.handle_timeout(now) {
            let stored = self.stored.leased.get(&attempt.offset).copied();
            if mutation::is(Mutation::ExpiryUncounted) {
                self.window.set(attempt.offset, Stage::Settling);
                self.push(Step::Release(attempt));
            } else if is_responsible || stored.is_some() {
                self.window.set(attempt.offset, Stage::Settling);
                self.last_errors.note(attempt.offset, "its lease ran out");
                self.push(Step::RunOut { attempt, stored });
            }
        }
        if self.unstored_since.is_some_and(|since| since.plus_ms(UNSTORED_MS) <= now) {
            self.store_leases(now);
        }
        if self.passed_since.is_some_and(|since| since.plus_ms(UNSTORED_MS) <= now) {
            self.store_passed();
        }
    }
}
