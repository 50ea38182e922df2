//! Evaluates the steps of a transaction in one log, and either applies them or locks their keys.
//!
//! Invariants:
//!
//! - No step is evaluated before the keys were searched for an earlier attempt of the request.
//! - No step is evaluated while any key of the write is locked.
//! - Either all steps hold, or the write makes no event.
//! - The visible events of a write form one append.

use bytes::Bytes;
use starling_clock::Stamp;
use starling_event::{Lock, Part, RejectionReason};
use starling_mutation::{self as mutation, Mutation};

use super::conditions::Verdict;
use super::recall::Remembered;
use super::writes::{Evaluated, Evaluation, Taken, revision_after};
use super::{CutBuilder, updates};
use crate::{
    Action, Annotation, ConditionOutcome, Error, Event, LockTerms, Operation, Phase, RequestId,
    Step, StepFailure, StepResult, Transacted, TransactionWrite, sibling,
};

/// The most bytes of values that the reads and updates of one write return.
const RESULT_BYTES_MAX: usize = 1 << 20;
/// A write reads no further value once its cut has read this many bytes.
pub(super) const READ_BYTES_MAX: usize = 16 << 20;
/// The same for the bytes that its updates parse: about what the worst single update takes.
const PARSED_BYTES_MAX: usize = 80 << 20;
/// The same for the steps of checking values against their schema.
const SCHEMA_WORK_MAX: u64 = 2 * starling_schema::WORK_MAX;

/// A step that holds.
struct Accepted {
    /// What the step writes, without stamps.
    events: Vec<Event>,
    /// The stamp of the stored event that the step has seen.
    followed: Option<Stamp>,
    result: StepResult,
}

pub(super) fn transacted(outcome: Transacted, events: Vec<(Event, Option<Stamp>)>) -> Evaluation {
    (ConditionOutcome::Transacted(outcome), events)
}

fn too_large(place: usize) -> Evaluation {
    let failure = StepFailure::Rejected(RejectionReason::TooLarge.into());
    transacted(Transacted::Refused(place, failure, None), Vec::new())
}

/// An event of `key` that no request has made, to evaluate conditions with.
pub(super) fn probe(write: &TransactionWrite, key: &Bytes) -> Event {
    Event {
        partition: write.log.partition,
        keyspace: write.log.keyspace,
        key: key.clone(),
        stamp: write.first,
        request: RequestId::default(),
        repeated: false,
        action: Action::Put,
        attributes: Bytes::new(),
        payload: Bytes::new(),
    }
}

/// Gives the events of several keys consecutive stamps from `first` on, and their places in the
/// append that they form.
pub(super) fn form_append(first: Stamp, by_key: &mut [&mut Vec<Event>]) {
    let small = |number: usize| u16::try_from(number).expect("a transaction has few events");
    let count: usize = by_key.iter().map(|events| events.len()).sum();
    let mut before = 0;
    for events in by_key {
        let of_key = events.len();
        for (key_before, event) in events.iter_mut().enumerate() {
            let part = Part {
                before: small(before),
                after: small(count - before - 1),
                key_before: small(key_before),
                key_after: small(of_key - key_before - 1),
            };
            let annotation = Annotation { part, ..Annotation::of(&event.attributes) };
            event.attributes =
                annotation.attach(&event.attributes).expect("the coordinator has left room");
            event.stamp = sibling(first, part.before.into());
            before += 1;
        }
    }
}

impl CutBuilder<'_> {
    pub(super) fn evaluate_transaction(
        &mut self,
        write: &TransactionWrite,
        now_ms: u64,
        taken: &mut Taken,
        evaluated: &mut Evaluated,
    ) -> Result<Evaluation, Error> {
        if taken.has_read_enough() {
            return Ok((ConditionOutcome::Postponed, Vec::new()));
        }
        if write.is_beaten {
            return Ok((ConditionOutcome::Interleaved, Vec::new()));
        }
        let made = &evaluated.taken;
        let terms = match &write.phase {
            Phase::Apply(_) => None,
            Phase::Lock(_, terms) => Some(*terms),
            Phase::Finish { locks, decision, wants_values } => {
                return self.finish_locks(write, locks, (*decision, *wants_values), taken, made);
            }
            Phase::Release(locks) => return self.release_locks(write, locks, taken),
            Phase::Recall(_, decision) => {
                let results = self.recall(write, *decision, taken, made)?;
                return Ok(transacted(Transacted::Done(results), Vec::new()));
            }
            Phase::Settle(key, at) => return self.settle(key.as_ref(), *at, now_ms, taken),
        };
        let Some(repeated) = self.answer_retry(write, terms, taken, made)? else {
            return self.evaluate_steps(write, terms, now_ms, taken, evaluated);
        };
        if terms.is_some() && mutation::is(Mutation::ConditionBeforeLookup) {
            let evaluation = self.evaluate_steps(write, terms, now_ms, taken, evaluated)?;
            if matches!(evaluation.0, ConditionOutcome::Transacted(Transacted::Refused(..))) {
                return Ok(evaluation);
            }
        }
        Ok((repeated, Vec::new()))
    }

    /// The outcome of the write, if its keys have an event of its request.
    fn answer_retry(
        &mut self,
        write: &TransactionWrite,
        terms: Option<LockTerms>,
        taken: &mut Taken,
        made: &[Event],
    ) -> Result<Option<ConditionOutcome>, Error> {
        // In data format 5, only its status recognizes a transaction that takes locks.
        if terms.is_some() && (write.holder.is_none() || mutation::is(Mutation::LockWithoutLookup))
        {
            return Ok(None);
        }
        let outcome = match self.remembered(write, taken, made)? {
            Remembered::Nothing => return Ok(None),
            Remembered::Reused => return Ok(Some(ConditionOutcome::Reused)),
            Remembered::Happened { decision, .. } if terms.is_some() => Transacted::Found(decision),
            Remembered::Happened { written, .. } => {
                Transacted::Done(self.recall(write, Some(written), taken, made)?)
            }
        };
        Ok(Some(ConditionOutcome::Transacted(outcome)))
    }

    /// Evaluates the steps. If all hold, takes their locks by these terms, or else applies them.
    fn evaluate_steps(
        &mut self,
        write: &TransactionWrite,
        terms: Option<LockTerms>,
        now_ms: u64,
        taken: &mut Taken,
        evaluated: &mut Evaluated,
    ) -> Result<Evaluation, Error> {
        let steps = write.steps();
        let only_reads = terms.is_none() && steps.iter().all(|it| it.operation.events().is_empty());
        if !(only_reads && mutation::is(Mutation::ReadIgnoresLocks))
            && let Some(lock) = self.first_lock(write.keys(), taken)?
        {
            return Ok((ConditionOutcome::Locked(Box::new(lock)), Vec::new()));
        }
        let mut accepted = Vec::with_capacity(steps.len());
        let mut result_bytes = 0;
        for (place, step) in steps.iter().enumerate() {
            match self.evaluate_step(write, step, now_ms, taken)? {
                // An import has brought an event that is newer than this try.
                Err(StepFailure::Conflict(newest)) if Some(write.first) <= newest => {
                    return Ok((ConditionOutcome::Interleaved, Vec::new()));
                }
                Err(failure) => {
                    let found = self.value_found(step, now_ms, taken)?.map(Box::new);
                    return Ok(transacted(Transacted::Refused(place, failure, found), Vec::new()));
                }
                Ok(step) => {
                    result_bytes += value_size(&step.result);
                    evaluated.followed.extend(step.followed);
                    accepted.push(step);
                }
            }
            if RESULT_BYTES_MAX < result_bytes
                || READ_BYTES_MAX < taken.updated_bytes
                || PARSED_BYTES_MAX < taken.parser.bytes()
                || SCHEMA_WORK_MAX < taken.schema_work
            {
                return Ok(too_large(place));
            }
        }
        match terms {
            Some(terms) => Ok(take_locks(write, accepted, terms, now_ms)),
            None => self.apply_steps(write, accepted, taken),
        }
    }

    fn evaluate_step(
        &self,
        write: &TransactionWrite,
        step: &Step,
        now_ms: u64,
        taken: &mut Taken,
    ) -> Result<Result<Accepted, StepFailure>, Error> {
        let probe = probe(write, &step.key);
        let followed = match self.evaluate_event(&probe, step.expected, now_ms, taken)? {
            Verdict::New(followed) => followed,
            Verdict::Conflict(newest) => return Ok(Err(StepFailure::Conflict(newest))),
            Verdict::Repeated(_) => unreachable!("a probe has no request id"),
        };
        let written = |value| StepResult::Written { stamp: Stamp::ZERO, revision: None, value };
        let (events, result) = match &step.operation {
            Operation::Write(events) => (events.clone(), written(None)),
            Operation::Check => {
                let newest = match followed {
                    Some(_) => self.replica.newest_head(self.log, &step.key)?,
                    None => in_cut(step, taken),
                };
                let shown = newest.map(|it| it.expired(now_ms).unwrap_or(it));
                (Vec::new(), StepResult::Checked(shown.map(|it| it.stamp)))
            }
            Operation::Read => {
                (Vec::new(), StepResult::Read(self.read(step, followed, now_ms, taken)?))
            }
            Operation::Update(patch) => {
                let old = self.read(step, followed, now_ms, taken)?;
                let old = old.filter(|it| it.action == Action::Put);
                match updates::apply(patch, old.as_ref(), now_ms, &mut taken.parser) {
                    Ok(new) => match taken.check_result(&new) {
                        Ok(()) => (vec![new.clone()], written(Some(new.payload))),
                        Err(violation) => return Ok(Err(StepFailure::Unfit(violation))),
                    },
                    Err(rejected) => return Ok(Err(StepFailure::Rejected(rejected))),
                }
            }
        };
        Ok(Ok(Accepted { events, followed, result }))
    }

    /// The value for which a step was refused, unless the key has none or it is too large to return.
    fn value_found(
        &self,
        step: &Step,
        now_ms: u64,
        taken: &mut Taken,
    ) -> Result<Option<Event>, Error> {
        let stored = self.replica.newest_stamp(self.log, &step.key)?;
        let stored = stored.filter(|_| !taken.newest.contains_key(&step.key));
        let newest = self.read(step, stored, now_ms, taken)?;
        Ok(newest.filter(|it| it.action == Action::Put && it.payload.len() <= RESULT_BYTES_MAX))
    }

    /// The newest event of a step's key as a read shows it. It is the stored event with the stamp
    /// `followed`, or else one of this cut.
    fn read(
        &self,
        step: &Step,
        followed: Option<Stamp>,
        now_ms: u64,
        taken: &mut Taken,
    ) -> Result<Option<Event>, Error> {
        let newest = match followed {
            Some(stamp) => self.replica.version_at(self.log, &step.key, stamp)?,
            None => in_cut(step, taken),
        };
        taken.updated_bytes += newest.as_ref().map_or(0, Event::data_size);
        Ok(newest.map(|it| it.expired(now_ms).unwrap_or(it)))
    }

    fn apply_steps(
        &self,
        write: &TransactionWrite,
        mut accepted: Vec<Accepted>,
        taken: &Taken,
    ) -> Result<Evaluation, Error> {
        form_append(
            write.first,
            &mut accepted.iter_mut().map(|it| &mut it.events).collect::<Vec<_>>(),
        );
        let mut new = Vec::new();
        let mut results = Vec::with_capacity(accepted.len());
        for Accepted { events, mut result, .. } in accepted {
            if let StepResult::Written { value, .. } = &mut result {
                result = self.result_of_writing(&events, value.take(), taken)?;
            }
            results.push(result);
            new.extend(
                events.into_iter().map(|event| (Event { repeated: write.repeated, ..event }, None)),
            );
        }
        Ok(transacted(Transacted::Done(results), new))
    }

    /// The result of a step whose stamped `events` are about to enter the cut.
    pub(super) fn result_of_writing(
        &self,
        events: &[Event],
        value: Option<Bytes>,
        taken: &Taken,
    ) -> Result<StepResult, Error> {
        let last = events.last().expect("the step writes");
        let first_revision = revision_after(self.revision(last, taken)?);
        let revision = first_revision.saturating_add(events.len() as u64 - 1);
        Ok(StepResult::Written { stamp: last.stamp, revision: Some(revision), value })
    }
}

/// The newest event of a step's key in this cut.
fn in_cut(step: &Step, taken: &Taken) -> Option<Event> {
    let (newest, _) = taken.newest.get(&step.key)?;
    Some(newest.tombstone().unwrap_or_else(|| newest.clone()))
}

fn value_size(result: &StepResult) -> usize {
    match result {
        StepResult::Read(event) => event.as_ref().map_or(0, |it| it.payload.len()),
        StepResult::Written { value, .. } => value.as_ref().map_or(0, Bytes::len),
        StepResult::Checked(_) | StepResult::NotKept => 0,
    }
}

fn take_locks(
    write: &TransactionWrite,
    accepted: Vec<Accepted>,
    terms: LockTerms,
    now_ms: u64,
) -> Evaluation {
    let mut locks = Vec::with_capacity(accepted.len());
    for (place, (step, accepted)) in write.steps().iter().zip(&accepted).enumerate() {
        let lock = Lock {
            log: write.log,
            key: step.key.clone(),
            stamp: write.stamp_at(place),
            transaction: write.transaction,
            deadline_ms: now_ms.saturating_add(terms.hold_ms.into()),
            holder: write.holder,
        };
        let event = lock.event(&accepted.events);
        if (terms.payload_size_max as usize) < event.payload.len() {
            return too_large(place);
        }
        locks.push((event, None));
    }
    transacted(Transacted::Done(accepted.into_iter().map(|it| it.result).collect()), locks)
}
