//! Evaluates the ordered writes of a cut, each by the rule of its kind.
//!
//! Invariants:
//!
//! - Each write sees the changes of the writes before it.
//! - The events of a contiguous write get consecutive offsets: no other event comes between them.
//! - The first write is always evaluated. Once the work for a cut is over its limits, a write and
//!   all writes after it are left without an outcome.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_clock::Stamp;
use starling_event::cut::CUT_EVENTS_MAX;
use starling_mutation::{self as mutation, Mutation};
use starling_schema::Schema;

use super::CutBuilder;
use crate::{
    Annotation, ConditionOutcome, Error, Event, OrderedWrite, RequestId, Role, StampedWrite,
    Variation,
};

/// A cut takes no further repeated write once it has read this many bytes of their first attempts.
/// A small request can repeat the id of a large one.
const REREAD_BYTES_MAX: usize = 4 << 20;

/// The result of evaluating the ordered writes of a cut.
#[derive(Debug, Default)]
pub(crate) struct Evaluated {
    /// The outcome of each write that fits into the cut, in order.
    pub(crate) outcomes: Vec<ConditionOutcome>,
    /// The events that enter the cut.
    pub(crate) taken: Vec<Event>,
    /// The stamps of the stored events that the `taken` events follow. These must enter the log
    /// first.
    pub(crate) followed: BTreeSet<Stamp>,
}

/// The events that the cut has accepted so far.
#[derive(Default)]
pub(super) struct Taken {
    /// The newest event of each key, and its revision.
    pub(super) newest: BTreeMap<Bytes, (Event, Option<u64>)>,
    pub(super) made: BTreeMap<(RequestId, Bytes), Stamp>,
    /// Total bytes of the values that updates have read.
    pub(super) updated_bytes: usize,
    /// Counts the bytes that updates have parsed.
    pub(super) parser: crate::json::Parser,
    /// The schema that the results of the current write's updates must fit.
    pub(super) schema: Option<Schema>,
    /// Total steps of checking those results: see [`starling_schema::WORK_MAX`].
    pub(super) schema_work: u64,
    /// Keys of the log may be locked, by this cut or an earlier one.
    pub(super) has_locks: bool,
}

/// The outcome of a write and the events that it creates, each with the stamp of the stored event
/// that it follows.
pub(super) type Evaluation = (ConditionOutcome, Vec<(Event, Option<Stamp>)>);

pub(super) fn retry_of(stamp: Stamp) -> Evaluation {
    let variation = Variation::default();
    (ConditionOutcome::Repeated { stamp, offset: None, revision: None, variation }, Vec::new())
}

pub(super) fn conflict(newest: Option<Stamp>) -> Evaluation {
    (ConditionOutcome::Conflict(newest), Vec::new())
}

/// The revision of the event that follows one with the revision `before`.
pub(super) fn revision_after(before: Option<u64>) -> u64 {
    before.map_or(0, |before| before.saturating_add(1))
}

/// Whether an event in `others` would get an offset between two events of a contiguous write.
fn is_interleaved(write: &OrderedWrite, others: &BTreeSet<Stamp>) -> bool {
    write.is_contiguous()
        && others.range(write.first()..).next().is_some_and(|other| *other < write.last())
        && !mutation::is(Mutation::AppendAroundOthers)
}

impl CutBuilder<'_> {
    /// Evaluates the writes of a cut that also contains `events`. If a write follows a pending
    /// event, adds that event to `events`: it may have arrived after this replica reported its
    /// pending events.
    pub(super) fn evaluate_among(
        &mut self,
        writes: &[StampedWrite],
        events: &mut BTreeSet<Stamp>,
        has_all: bool,
    ) -> Result<Evaluated, Error> {
        let Some(last) = writes.last() else { return Ok(Evaluated::default()) };
        let mut others = events.clone();
        let mut is_first_round = true;
        loop {
            let evaluated = self.evaluate_writes(writes, &others, has_all)?;
            let followed: Vec<Stamp> = evaluated.followed.iter().copied().collect();
            let pending = self.replica.are_pending(self.log, &followed).into_iter().zip(followed);
            let mut pending: BTreeSet<Stamp> =
                pending.filter_map(|(is_pending, stamp)| is_pending.then_some(stamp)).collect();
            let is_split =
                |write| is_interleaved(write, &pending) && !is_interleaved(write, &others);
            if !writes.iter().map(|it| &it.write).any(is_split) {
                events.append(&mut pending);
                return Ok(evaluated);
            }
            others.append(&mut pending);
            // Each round could split one more write. With all pending events, the next is the last.
            if !std::mem::take(&mut is_first_round) {
                let all = self.replica.pending_up_to(self.log, last.write.last(), CUT_EVENTS_MAX);
                others.extend(all.unwrap_or_default());
            }
        }
    }

    /// Decides, in order, which writes the cut accepts. `others` are the stamps of the cut's other
    /// events.
    ///
    /// This replica must have all earlier cuts, and every event of the written keys that a majority
    /// of the replicas has. `has_all` says whether it also has all events of the earlier cuts. If
    /// not, no value expires or falls due.
    pub(crate) fn evaluate_writes(
        &mut self,
        writes: &[StampedWrite],
        others: &BTreeSet<Stamp>,
        has_all: bool,
    ) -> Result<Evaluated, Error> {
        let mut evaluated = Evaluated::default();
        let has_locks =
            writes.iter().any(|it| it.has_revisions) && self.replica.may_have_locks(self.log)?;
        let mut taken = Taken { has_locks, ..Taken::default() };
        for stamped in writes {
            let write = &stamped.write;
            let (mut outcome, mut new) =
                self.evaluate_write(stamped, has_all, &mut taken, &mut evaluated)?;
            if outcome == ConditionOutcome::Postponed {
                break;
            }
            if let Some(lock) = self.lock_in_the_way(write, &outcome, &taken)? {
                outcome = ConditionOutcome::Locked(Box::new(lock));
                new.clear();
            }
            let is_written = outcome == ConditionOutcome::Taken
                || (write.transaction().is_some() && !new.is_empty());
            if is_written && is_interleaved(write, others) {
                evaluated.outcomes.push(ConditionOutcome::Interleaved);
                continue;
            }
            evaluated.outcomes.push(outcome);
            for (mut event, followed) in new {
                let is_lock = event.role() == Role::Lock;
                let mut revision = None;
                if stamped.has_revisions && !is_lock {
                    revision = self.add_revision(&mut event, &taken)?;
                }
                taken.has_locks |= is_lock;
                taken.made.insert((event.request, event.key.clone()), event.stamp);
                taken.newest.insert(event.key.clone(), (event.clone(), revision));
                evaluated.followed.extend(followed);
                evaluated.taken.push(event);
            }
        }
        Ok(evaluated)
    }

    /// Evaluates one write by the rule of its kind.
    fn evaluate_write(
        &mut self,
        stamped: &StampedWrite,
        has_all: bool,
        taken: &mut Taken,
        evaluated: &mut Evaluated,
    ) -> Result<Evaluation, Error> {
        let now_ms = stamped.now_ms;
        taken.schema.clone_from(&stamped.schema);
        match &stamped.write {
            OrderedWrite::Conditional(batch, _) if batch.is_batch() => {
                let found = self.earlier_attempt(batch, evaluated.taken.iter())?;
                Ok(found.unwrap_or_else(|| conflict(None)))
            }
            OrderedWrite::Conditional(event, expected) => {
                self.evaluate_conditional(event, *expected, now_ms, taken)
            }
            OrderedWrite::Append(events, expected, checks, aliases) => {
                let evaluation = self.evaluate_append(events, expected, aliases, now_ms, taken)?;
                Ok(match self.evaluate_checks(&events[0], checks, now_ms, taken)? {
                    Err(newest) if evaluation.0 == ConditionOutcome::Taken => conflict(newest),
                    seen => {
                        evaluated.followed.extend(seen.unwrap_or_default());
                        evaluation
                    }
                })
            }
            OrderedWrite::Update(event, expected) => {
                self.evaluate_update(event, *expected, now_ms, taken)
            }
            OrderedWrite::Records(events, expected) | OrderedWrite::Erasures(events, expected) => {
                self.evaluate_records(events, expected, now_ms, taken)
            }
            OrderedWrite::Batches { events, may_begin } => {
                self.evaluate_batches(events, *may_begin, &evaluated.taken)
            }
            OrderedWrite::Expiries(events, _) => {
                let is_held_back = |key: &[u8]| {
                    Ok(!has_all
                        || taken.newest.contains_key(key)
                        || self.lock_of(key, taken)?.is_some())
                };
                self.evaluate_expiries(events, now_ms, is_held_back)
            }
            OrderedWrite::DueValues(..) if !has_all => Ok(conflict(None)),
            OrderedWrite::DueValues(events, expected) => {
                self.evaluate_due_values((events, expected), now_ms, taken)
            }
            OrderedWrite::Transaction(write) => {
                self.evaluate_transaction(write, now_ms, taken, evaluated)
            }
        }
    }

    /// Annotates an event with its revision, and returns the revision. If the headers of a put leave
    /// no room for the annotation, the put gets no revision.
    fn add_revision(&self, event: &mut Event, taken: &Taken) -> Result<Option<u64>, Error> {
        let before = self.revision(event, taken)?;
        // An expiry does not increment the revision, because the next write may come before the
        // expiry is in the log.
        let revision = if event.role().is_expiry() { before } else { Some(revision_after(before)) };
        let annotation = Annotation { revision, ..Annotation::of(&event.attributes) };
        let Some(attributes) = annotation.attach(&event.attributes) else { return Ok(None) };
        event.attributes = attributes;
        Ok(revision)
    }

    /// Compares each repeated write with its first attempt, and looks up the offset and the revision
    /// of each repeated append, so that a retry gets the same answer as the first attempt.
    /// `taken` holds the events that this cut's writes create. Returns how many of the writes with
    /// an outcome fit into the cut.
    pub(super) fn locate_repeated(
        &mut self,
        writes: &[StampedWrite],
        taken: &[Event],
        outcomes: &mut [ConditionOutcome],
    ) -> Result<usize, Error> {
        let evaluated = outcomes.len();
        for (at, (write, outcome)) in writes.iter().map(|it| &it.write).zip(outcomes).enumerate() {
            let ConditionOutcome::Repeated { stamp, offset, revision, variation } = &mut *outcome
            else {
                continue;
            };
            if REREAD_BYTES_MAX <= self.reread_bytes {
                return Ok(at);
            }
            if let OrderedWrite::Append(events, ..) = write
                && self.has_other_keys(events, *stamp, &variation.places, taken)?
            {
                *outcome = ConditionOutcome::Reused;
                continue;
            }
            variation.differs = self.has_other_contents(write, *stamp, &variation.places, taken);
            if !write.is_contiguous() {
                continue;
            }
            let log = write.log();
            let key = &write.events()[0].key;
            let logged = self.replica.logged_from(log, *stamp)?;
            self.note_reread(logged.as_ref().map(|it| &it.change.event));
            let first =
                if let Some(logged) = logged.filter(|it| it.change.event.first_stamp() == *stamp) {
                    *offset = Some(logged.offset);
                    Some(logged.change.event)
                } else {
                    let stored = self.replica.version_at(log, key, *stamp)?;
                    self.note_reread(stored.as_ref());
                    stored
                };
            let first = first.filter(|first| first.stamp == *stamp);
            *revision = first.and_then(|first| Annotation::of(&first.attributes).revision);
        }
        Ok(evaluated)
    }

    /// Counts an event that was read for a repeated write.
    pub(super) fn note_reread(&mut self, event: Option<&Event>) {
        self.reread_bytes += event.map_or(0, Event::data_size);
    }
}
