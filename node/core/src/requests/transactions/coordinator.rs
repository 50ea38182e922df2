//! Runs the two-phase commit of a transaction that writes, and has keys in several
//! logs.
//!
//! It locks all keys, stores the decision in the transaction's status, and finishes the logs. If
//! the keys already have the request's events from an earlier attempt, it only *recalls* the
//! results: it asks the logs what each step returned.
//!
//! Terms:
//!
//! - A *log* orders the writes of one partition. A *step* is the transaction's operation on one
//!   key. A *stamp* is the timestamp of an event or a lock.
//! - An *attempt* is one try of the client's request. Retries have the same request id.
//! - The *status* is the transaction record. Its *floor* is a stamp: locks at or below the floor
//!   can no longer commit. A node raises the floor before it releases a lock that it considers
//!   abandoned.
//! - A refused attempt leaves a *bar* in the status: attempts that arrived earlier cannot commit.
//! - To *finish* a log is to write the events that its locks hold, and to release the locks.
//! - *Data format 5* is the older storage format, which has different rules for retries.
//!
//! Invariants:
//!
//! - A decision is stamped after its locks, but soon after them, so that a floor which forbids the
//!   decision cannot have expired yet.
//! - Before the client is told that a step was refused, the status is written to stop earlier
//!   attempts from committing. One of them may have committed already, or may be about to.
//! - Locks are released only if no decision can commit them. If the outcome of writing the decision
//!   is unknown, the locks stay until another node finds them overdue and resolves them.
//! - The client is told of success only after all logs are finished.

use starling_clock::{HybridTime, NodeId, Stamp};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{Phase, TransactionWrite};
use starling_wire::{Response, StepOutcome, TRANSACTION_ID_REUSED};

use super::attempt::Attempt;
use super::calls::{Answer, Context, Put, Stored, TransactionCall};
use super::finisher::{self, Unfinished};
use super::locker::{self, Locked};
use super::plan::{Part, RefusedStep, response_of};
use super::status::{Commit, Status, StatusKey};
use crate::base::error::Refusal;
use crate::peer::TransactionAnswer;

/// A decision is stamped at most this long after the first of its locks, in milliseconds.
const DECISION_MS_MAX: u64 = 60_000;

const ID_REUSED: Refusal = Refusal::Malformed(TRANSACTION_ID_REUSED);

/// How the attempt intends to end, unless the status turns out to hold a decision already.
#[derive(Debug)]
enum Intent {
    /// Holds the outcomes of the steps under their locks, in the order of the client's request.
    Commit(Commit, Vec<StepOutcome>),
    RefuseStep(RefusedStep),
    ReportReusedId(Refusal),
}

fn key_of(attempt: &Attempt) -> StatusKey {
    StatusKey { transaction: attempt.plan.status, restored: None }
}

/// Each turn of the loop looks at the latest known status. If that holds a decision, the attempt follows
/// it. Otherwise the attempt locks the keys, and in the next turn writes a decision of its own.
pub(super) async fn run(cx: &mut Context, attempt: &Attempt) -> Answer {
    // Most attempts lock without reading the status. A retry in data format 5 must read it, because only
    // the status recognizes that retry. After creating the table, the read shows whether that has worked.
    let reads_first = cx.create_table().await || (attempt.is_retry && !attempt.plan.is_format_6);
    let mut stored = if reads_first { read_status(cx, attempt).await? } else { None };
    let mut intent = None;
    loop {
        let (status, stamp) = match stored {
            Some(Stored { status: Status::Committed(commit), stamp }) => {
                return finish(cx, attempt, (&commit, stamp), intent).await;
            }
            Some(Stored { status: Status::Refused { digest, step, reason }, .. }) => {
                locker::release(cx, attempt);
                let step = attempt.plan.place_of(step.0, &step.1);
                let step = step.filter(|_| digest == attempt.plan.digest);
                return step.map(|step| RefusedStep::new(step, reason).into()).ok_or(ID_REUSED);
            }
            ref undecided => {
                undecided.as_ref().map(|stored| (&stored.status, stored.stamp)).unzip()
            }
        };
        let floor = status.and_then(Status::floor).unwrap_or_default();
        let bar = matches!(status, Some(Status::Barred { .. })).then_some(floor.time);

        let (decision, times) = match &intent {
            None => {
                intent = Some(match locker::lock_all(cx, attempt, floor.time).await {
                    Locked::All(outcomes) => Intent::Commit(commit_of(attempt), outcomes),
                    Locked::Refused(step) if mutation::is(Mutation::RefusalUnrecorded) => {
                        return Ok(step.into());
                    }
                    Locked::Refused(step) => Intent::RefuseStep(step),
                    Locked::Found(decision) => {
                        return answer_committed_retry(cx, attempt, decision).await;
                    }
                    Locked::Failed(refusal) => return Err(refusal),
                    // The request id seems to be reused, but another attempt may just have committed
                    // between the responses of two logs. The status tells which it is.
                    Locked::Reused(refusal) => {
                        stored = read_status(cx, attempt).await?;
                        Intent::ReportReusedId(refusal)
                    }
                });
                continue;
            }
            Some(Intent::ReportReusedId(refusal)) => return Err(refusal.clone()),
            Some(Intent::RefuseStep(step)) if bar.is_some_and(|bar| attempt.arrived <= bar) => {
                return Ok(step.clone().into());
            }
            Some(Intent::RefuseStep(step)) => {
                (status_of_refusal(step, floor, attempt), (attempt.seen, attempt.until))
            }
            Some(Intent::Commit(..)) if bar.is_some_and(|bar| attempt.arrived < bar) => {
                let why = "another attempt under its id has overtaken it".to_owned();
                return Err(give_up(cx, attempt, why));
            }
            // Another node has declared the locks abandoned and raised the floor, so lock again.
            Some(Intent::Commit(commit, _)) if lock_times(commit).0 <= floor.time => {
                locker::release_and_wait(cx, attempt).await;
                intent = None;
                continue;
            }
            Some(Intent::Commit(commit, _)) => {
                (Status::Committed(commit.clone()), decision_times(cx, attempt, commit))
            }
        };
        stored = match cx.write_status(key_of(attempt), stamp, decision, times).await {
            Put::Written(stored) => Some(stored),
            Put::Outdated => read_status(cx, attempt).await?,
            Put::Failed(why) => return Err(give_up(cx, attempt, why)),
            Put::Unknown(why) => return Err(Refusal::Unconfirmed(why)),
        };
    }
}

/// Reads the status, and gives up if that fails.
async fn read_status(cx: &mut Context, attempt: &Attempt) -> Result<Option<Stored>, Refusal> {
    cx.read_status(key_of(attempt)).await.map_err(|why| give_up(cx, attempt, why))
}

/// Releases the locks, and returns the refusal for the client. Only for an attempt that has stored no
/// decision, and has no write of one in flight.
fn give_up(cx: &Context, attempt: &Attempt, why: String) -> Refusal {
    locker::release(cx, attempt);
    Refusal::Undecided(why)
}

/// The decision that commits the locks which the attempt holds.
fn commit_of(attempt: &Attempt) -> Commit {
    let locks = attempt.locker().names(attempt).into();
    Commit { digest: attempt.plan.digest, locks, is_finished: false }
}

/// The times between which a decision to commit must be stamped.
fn decision_times(cx: &Context, attempt: &Attempt, commit: &Commit) -> (HybridTime, HybridTime) {
    let (first, last) = lock_times(commit);
    let mut until = attempt.until;
    if !mutation::is(Mutation::DecideAfterLimit) {
        let limit_ms = DECISION_MS_MAX.min(cx.kernel(|kernel| kernel.limits.status_age_ms) / 2);
        until = until.min(first.plus_ms(limit_ms));
    }
    (attempt.seen.max(last), until)
}

/// Finishes a committed transaction. The decision may be this attempt's, or that of another one.
async fn finish(
    cx: &mut Context,
    attempt: &Attempt,
    (commit, decision): (&Commit, Stamp),
    intent: Option<Intent>,
) -> Answer {
    let own_outcomes = match intent {
        Some(Intent::Commit(own, outcomes)) if own.locks == commit.locks => Some(outcomes),
        _ => {
            locker::release(cx, attempt);
            None
        }
    };
    if commit.digest != attempt.plan.digest {
        return Err(ID_REUSED);
    }
    if let Some(steps) =
        own_outcomes.as_ref().filter(|_| mutation::is(Mutation::AnswerBeforeFinish))
    {
        cx.send(TransactionCall::Respond(Response::Transacted { steps: steps.clone().into() }));
    }
    let wants_values = own_outcomes.is_none();
    let finished =
        match finisher::finish(cx, key_of(attempt), (commit, decision), wants_values).await {
            Ok(finished) => finished,
            Err(Unfinished::NotAsked(refusal)) => {
                return Err(Refusal::Unconfirmed(refusal.to_string()));
            }
            Err(Unfinished::Unanswered) => return Err(unanswered()),
        };
    let mut outcomes = own_outcomes.unwrap_or_else(|| unknown_outcomes(attempt));
    for (lock, outcome) in commit.locks.iter().zip(finished) {
        if let Some(place) = attempt.plan.place_of(lock.keyspace, &lock.key) {
            merge(&mut outcomes[place], outcome);
        }
    }
    // If another node finished a log first, this node's finish does not report the stamps of the
    // events. They must then be recalled.
    let lacks_stamps = attempt.plan.steps().any(|(_, step, place)| {
        !step.operation.events().is_empty() && outcomes[place] == StepOutcome::NotKept
    });
    if lacks_stamps && attempt.plan.is_format_6 {
        return recall(cx, attempt, None, outcomes).await;
    }
    Ok(response_of(outcomes))
}

/// Answers a retry whose earlier attempt has already committed. Checks that both attempts have the same
/// steps, and asks the logs for the original results. `decision` is the stamp of the earlier commit, if
/// the stored events record it.
///
/// It also reads the status, which covers all steps and gives the time of the commit even if some of the
/// events have since been removed.
async fn answer_committed_retry(
    cx: &mut Context,
    attempt: &Attempt,
    decision: Option<Stamp>,
) -> Answer {
    let status = cx.read_status(key_of(attempt)).await.ok().flatten().map(|stored| stored.status);
    if matches!(&status, Some(Status::Committed(commit)) if commit.digest != attempt.plan.digest) {
        return Err(ID_REUSED);
    }
    let mut decision = decision.or_else(|| last_lock_of(status.as_ref()?, attempt));
    if decision.is_none() {
        // The earlier attempt may have committed in data format 5, which used another key.
        let key = StatusKey { transaction: attempt.plan.label, restored: None };
        let stored = cx.read_status(key).await.map_err(|_| unanswered())?;
        decision = stored.and_then(|stored| last_lock_of(&stored.status, attempt));
    }
    recall(cx, attempt, decision, unknown_outcomes(attempt)).await
}

/// Asks the logs for the results of steps that have already committed, and adds them to `outcomes`.
/// Read steps that have no result yet return the values as of the stamp `decision`.
async fn recall(
    cx: &mut Context,
    attempt: &Attempt,
    decision: Option<Stamp>,
    mut outcomes: Vec<StepOutcome>,
) -> Answer {
    let mut bounds = cx.kernel(|kernel| attempt.bounds(kernel));
    // A recall changes nothing, so the client's time limit for this attempt does not apply.
    bounds.until = HybridTime::MAX;
    // A keyspace may have been permanently deleted since the attempt began.
    let exists =
        |part: &&Part| cx.kernel(|kernel| kernel.keyspaces.get_id(part.log.keyspace).is_some());
    let parts: Vec<&Part> = attempt.plan.parts.iter().filter(exists).collect();
    let mut calls = Vec::with_capacity(parts.len());
    for part in &parts {
        let phase = Phase::Recall(part.steps.clone(), decision);
        let mut write = TransactionWrite::new(part.log, attempt.plan.status, phase);
        write.repeated = true;
        calls.push(TransactionCall::Write(write, bounds));
    }
    let replies = cx.call_all(calls).await;
    for (part, reply) in parts.into_iter().zip(replies) {
        let Ok(TransactionAnswer::Done { steps, .. }) = reply.into_answer() else {
            return Err(unanswered());
        };
        for (place, outcome) in part.places.iter().zip(steps.0) {
            merge(&mut outcomes[*place], outcome);
        }
    }
    Ok(response_of(outcomes))
}

fn unknown_outcomes(attempt: &Attempt) -> Vec<StepOutcome> {
    vec![StepOutcome::NotKept; attempt.plan.count]
}

fn unanswered() -> Refusal {
    let why = "it is decided, but the replicas of a key did not answer in time";
    Refusal::Unconfirmed(why.to_owned())
}

/// The times of the earliest and the latest lock that a decision commits.
fn lock_times(commit: &Commit) -> (HybridTime, HybridTime) {
    let times = commit.locks.iter().map(|lock| lock.stamp.0.time);
    times.clone().min().zip(times.max()).expect("a transaction has a step")
}

/// The stamp of the last lock, at which time all keys were locked. `None` unless the status has
/// committed a transaction whose keys all belong to this attempt.
fn last_lock_of(status: &Status, attempt: &Attempt) -> Option<Stamp> {
    let Status::Committed(commit) = status else { return None };
    let is_own =
        commit.locks.iter().all(|lock| attempt.plan.place_of(lock.keyspace, &lock.key).is_some());
    commit.locks.iter().map(|lock| lock.stamp.0).max().filter(|_| is_own)
}

/// The status that must be stored before the client is told that a step was refused. `floor` is the
/// floor of the previous status.
fn status_of_refusal(refused: &RefusedStep, floor: Stamp, attempt: &Attempt) -> Status {
    if attempt.plan.is_format_6 && !mutation::is(Mutation::RefusalSticks) {
        return Status::Barred { floor: floor.max(Stamp::new(attempt.arrived, NodeId(0))).into() };
    }
    let found = attempt.plan.steps().find(|(.., place)| *place == refused.step);
    let (log, step, _) = found.expect("it is a step of the plan");
    let step = (log.keyspace.0, step.key.clone().into());
    Status::Refused { digest: attempt.plan.digest, step, reason: refused.reason.clone() }
}

/// Merges a later outcome of a step into the known one. Takes the value from the lock phase, and
/// the stamp from the finish phase or the recall.
fn merge(known: &mut StepOutcome, later: StepOutcome) {
    *known = match (std::mem::replace(known, StepOutcome::NotKept), later) {
        (
            StepOutcome::Written { value, .. },
            StepOutcome::Written { stamp, revision, value: recalled },
        ) => StepOutcome::Written { stamp, revision, value: value.or(recalled) },
        // An outcome from the lock phase has a zero stamp, because its events were not written yet.
        (StepOutcome::Written { stamp, .. }, later) if stamp.0 == Stamp::ZERO => later,
        (StepOutcome::NotKept, later) => later,
        (earlier, _) => earlier,
    };
}
