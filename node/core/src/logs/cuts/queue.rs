//! [`Queue`]: the ordered writes that wait for a cut of one log at this node.
//!
//! Invariants:
//!
//! - The writes are in stamp order, and enter cuts in that order. A write that a cut postpones
//!   keeps its place, so later writes cannot starve it.
//! - No report of this node extends past a queued write, so no watermark does either.
//! - A write whose operation has ended stays queued until the next attempt is planned, because the
//!   current attempt may still put it into a cut.

use bytes::Bytes;
use starling_clock::Stamp;
use starling_event::cut::CUT_EVENTS_MAX;
use starling_event::{Rejected, Violation};
use starling_storage::{ConditionOutcome, Lock, LogReport, OrderedWrite, StampedWrite};
use starling_wire::Variation;

use super::attempt::Attempt;
use super::transacted;
use crate::base::limits::{APPEND_EVENTS_MAX, CONDITIONAL_BYTES_MAX};
use crate::local::replica::predecessor;
use crate::peer::TransactionAnswer;

/// The maximum number of events of ordered writes in one cut, and of their aliases.
const EVENTS_MAX: usize = 1536;

const _: () = assert!(APPEND_EVENTS_MAX <= EVENTS_MAX && 2 * EVENTS_MAX < CUT_EVENTS_MAX);

/// The outcome of an ordered write in a decided cut.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Settled {
    /// The write is in the log, from this try or an earlier one.
    Written {
        /// The stamp of the write's first event.
        stamp: Stamp,
        /// The offset of the first event, if the other events are known to follow it directly.
        offset: Option<u64>,
        /// The revision of the first event, if it has one.
        revision: Option<u64>,
        /// How the write varies from the one that an earlier request with its id has made.
        variation: Variation,
    },
    /// A key is not in the expected state. This is the stamp of the key's newest event.
    Conflict(Option<Stamp>),
    /// The write's request id was already used for a different append.
    Reused,
    /// The write is an update, and has produced this stamp and this value.
    Updated(Stamp, Bytes),
    Rejected(Rejected),
    /// The write is an update whose result does not fit the schema.
    Unfit(Box<Violation>),
    /// The write is a phase of a transaction.
    Transacted(TransactionAnswer),
}

/// Why a write has left the queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// A decided cut has evaluated the write.
    Settled(Settled),
    /// A decided cut has found this lock on one of the write's keys.
    Locked(Box<Lock>),
    /// A cut has passed the write's stamp, so the write needs a later one.
    Passed,
    /// A decided cut has another event between the write's stamps, so the write needs new ones.
    Interleaved,
    /// This node could not make a cut. Another node may still decide one that has the write.
    Failed,
}

impl Verdict {
    /// Translates the outcome of `write` in the cut of `attempt` into a verdict. There is none
    /// if the write has to wait for the next cut.
    fn of(outcome: &ConditionOutcome, write: &OrderedWrite, attempt: &Attempt) -> Option<Self> {
        let in_cut = |stamp| attempt.place_of(stamp, write.events().len());
        Some(Self::Settled(match outcome.clone() {
            ConditionOutcome::Taken if matches!(write, OrderedWrite::Update(..)) => {
                let made = attempt.made(write.first()).expect("the cut has what it has taken");
                Settled::Updated(made.stamp, made.payload.clone())
            }
            ConditionOutcome::Taken => {
                let stamp = write.first();
                let place = in_cut(write.first());
                let (offset, revision) = place.map_or((None, None), |(at, it)| (Some(at), it));
                Settled::Written { stamp, offset, revision, variation: Variation::default() }
            }
            // The earlier try may be in this very cut.
            ConditionOutcome::Repeated { stamp, offset, revision, variation } => {
                let place = in_cut(stamp).filter(|_| write.is_contiguous());
                let (offset, revision) =
                    place.map_or((offset, revision), |(at, it)| (Some(at), it));
                let variation =
                    Variation { differs: variation.differs, places: variation.places.into() };
                Settled::Written { stamp, offset, revision, variation }
            }
            ConditionOutcome::Conflict(newest) => Settled::Conflict(newest),
            ConditionOutcome::Reused => Settled::Reused,
            ConditionOutcome::Rejected(rejected) => Settled::Rejected(rejected),
            ConditionOutcome::Unfit(violation) => Settled::Unfit(violation),
            ConditionOutcome::Transacted(outcome) => {
                Settled::Transacted(transacted::answer(write.first(), outcome))
            }
            ConditionOutcome::Locked(lock) => return Some(Self::Locked(lock)),
            ConditionOutcome::Postponed => return None,
            ConditionOutcome::Interleaved => return Some(Self::Interleaved),
        }))
    }
}

/// The verdict on one try of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Dequeued {
    pub(crate) operation: u64,
    /// The stamp of the try.
    pub(crate) stamp: Stamp,
    pub(crate) verdict: Verdict,
}

#[derive(Debug)]
struct Queued {
    /// `None` once the operation has ended.
    operation: Option<u64>,
    stamped: StampedWrite,
}

impl Queued {
    fn dequeued(&self, verdict: Verdict) -> Option<Dequeued> {
        Some(Dequeued { operation: self.operation?, stamp: self.stamped.write.first(), verdict })
    }
}

/// The ordered writes that wait for a cut of one log, in stamp order.
#[derive(Debug, Default)]
pub(super) struct Queue(Vec<Queued>);

impl Queue {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// The stamp of the first write.
    pub(super) fn oldest(&self) -> Option<Stamp> {
        self.0.first().map(|queued| queued.stamped.write.first())
    }

    pub(super) fn push(&mut self, operation: u64, stamped: StampedWrite) {
        assert!(self.0.last().is_none_or(|last| last.stamped.write.last() < stamped.write.first()));
        self.0.push(Queued { operation: Some(operation), stamped });
    }

    /// Notes that this operation no longer waits for its writes.
    pub(super) fn withdraw(&mut self, operation: u64) {
        for queued in &mut self.0 {
            queued.operation.take_if(|it| *it == operation);
        }
    }

    /// Truncates this node's report so that it ends before the first queued write.
    pub(super) fn limit(&self, report: &mut LogReport) {
        if let Some(oldest) = self.oldest() {
            report.up_to = report.up_to.min(predecessor(oldest));
            report.pending.retain(|stamp| *stamp <= report.up_to);
        }
    }

    /// Fails the writes that have been part of at least one unsuccessful attempt.
    pub(super) fn give_up(&mut self, dequeued: &mut impl Extend<Dequeued>) {
        let tried = self.0.extract_if(.., |queued| queued.stamped.write.is_repeated());
        dequeued.extend(tried.filter_map(|queued| queued.dequeued(Verdict::Failed)));
    }

    /// Removes withdrawn writes, and writes stamped at or before `up_to`, where the log already
    /// ends.
    pub(super) fn prune(&mut self, up_to: Stamp, dequeued: &mut impl Extend<Dequeued>) {
        let gone =
            self.0.extract_if(.., |it| it.operation.is_none() || it.stamped.write.first() <= up_to);
        dequeued.extend(gone.filter_map(|queued| queued.dequeued(Verdict::Passed)));
    }

    /// Selects the writes up to `closed` for the next cut. Also returns the latest stamp at which
    /// that cut may end without passing a write that was left out.
    ///
    /// The writes are evaluated as of `ttl_ms`, because values may have expired while they waited.
    pub(super) fn closed_writes(
        &mut self,
        closed: Stamp,
        ttl_ms: u64,
    ) -> (Vec<StampedWrite>, Stamp) {
        let mut writes = Vec::new();
        let mut events = 0;
        let mut aliases = 0;
        let mut bytes = 0;
        let queued = self.0.iter_mut().map(|queued| &mut queued.stamped);
        let is_batches = |it: &StampedWrite| matches!(it.write, OrderedWrite::Batches { .. });
        for stamped in queued.take_while(|stamped| stamped.write.last() <= closed) {
            stamped.now_ms = stamped.now_ms.max(ttl_ms);
            let write = &stamped.write;
            events += write.count();
            aliases += write.aliases().len();
            bytes += write.size();
            // Conditions are evaluated against the key index, which learns of a batch only once its
            // cut is decided. So any other write after a batch waits for the next cut.
            let follows_batch = !is_batches(stamped) && writes.last().is_some_and(is_batches);
            if !writes.is_empty()
                && (EVENTS_MAX < events.max(aliases)
                    || CONDITIONAL_BYTES_MAX < bytes
                    || follows_batch)
            {
                return (writes, predecessor(write.first()));
            }
            writes.push(stamped.clone());
            stamped.write.mark_repeated();
        }
        let left_out = self.0.get(writes.len()).map(|queued| queued.stamped.write.first());
        (writes, left_out.map_or(Stamp::MAX, predecessor))
    }

    /// Removes the writes that an attempt has evaluated.
    pub(super) fn settle(&mut self, attempt: &Attempt, dequeued: &mut impl Extend<Dequeued>) {
        for (stamp, outcome) in attempt.outcomes() {
            let Some(place) = self.0.iter().position(|it| it.stamped.write.first() == *stamp)
            else {
                continue;
            };
            // The writes after a postponed one are postponed too.
            let Some(verdict) = Verdict::of(outcome, &self.0[place].stamped.write, attempt) else {
                break;
            };
            dequeued.extend(self.0.remove(place).dequeued(verdict));
        }
    }
}
