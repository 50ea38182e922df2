//! [`Coordinator`]: runs the two-phase commit of a transaction that writes, and has keys in several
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
use super::finisher::Finisher;
use super::locker::{Locked, Locker};
use super::plan::{Blame, Part, response_of};
use super::status::{Commit, Status, StatusKey};
use super::turn::{Call, Put, Reply, Stored, Turn};
use crate::base::error::Refusal;
use crate::peer::TransactionAnswer;

/// A decision is stamped at most this long after the first of its locks, in milliseconds.
const DECISION_MS_MAX: u64 = 60_000;

/// What the coordinator is waiting for.
#[derive(Debug, Default)]
enum Stage {
    #[default]
    New,
    /// Waiting for the keyspace that stores the statuses to be created.
    Creating,
    /// Waiting for the status to be read.
    Asking,
    Locking,
    /// Waiting for this status to be written.
    Deciding(Status),
    Finishing(Finisher),
    /// An earlier attempt has committed. Waiting for its status, to compare its steps with this
    /// attempt's. Holds the stamp of the decision, if the events that were found have it.
    Comparing(Option<Stamp>),
    /// Waiting for the status under the key that data format 5 used, in case the earlier attempt
    /// committed in that format.
    AskingFormat5,
    /// Waiting for the logs to report the results of steps that have already committed.
    Recalling,
}

/// How the attempt intends to end, unless the status turns out to hold a decision already.
#[derive(Debug)]
enum Intent {
    Commit(Commit),
    RefuseStep(Blame),
    ReportReusedId(Refusal),
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Coordinator {
    stage: Stage,
    pub(super) locker: Locker,
    /// Set once the lock phase has ended.
    intent: Option<Intent>,
    /// The outcomes of the steps as far as they are known, in the order of the client's request.
    outcomes: Option<Vec<StepOutcome>>,
    /// The most recently read status, if it exists and holds no decision.
    undecided: Option<Stored>,
    /// For each call that recalls results, the indices of its steps in the client's request.
    recalled: Vec<Vec<usize>>,
}

fn key_of(attempt: &Attempt) -> StatusKey {
    StatusKey { transaction: attempt.plan.status, restored: None }
}

impl Coordinator {
    pub(super) fn advance(&mut self, attempt: &Attempt, replies: Vec<Reply>, turn: &mut Turn<'_>) {
        match std::mem::take(&mut self.stage) {
            Stage::New if turn.create_table() => self.stage = Stage::Creating,
            // A retry in data format 5 must read the status first, because only the status can
            // recognize it. All other attempts start locking at once.
            Stage::New if attempt.plan.is_format_6 || !attempt.is_repetition => {
                self.follow_status(None, attempt, turn);
            }
            // If creating the keyspace has failed, this read fails too, before any key is locked.
            Stage::New | Stage::Creating => self.ask_status(attempt, turn),
            Stage::Asking => match Reply::only(replies).into_status() {
                Ok(stored) => self.follow_status(stored, attempt, turn),
                Err(why) => self.give_up(Refusal::Undecided(why), attempt, turn),
            },
            Stage::Locking => match self.locker.handle(replies, attempt, turn) {
                None => self.stage = Stage::Locking,
                Some(locked) => self.propose(locked, attempt, turn),
            },
            Stage::Deciding(status) => match Reply::only(replies).into_put() {
                Put::Written(stamp) => {
                    self.follow_status(Some(Stored { status, stamp }), attempt, turn);
                }
                Put::Outdated => self.ask_status(attempt, turn),
                Put::Failed(why) => self.give_up(Refusal::Undecided(why), attempt, turn),
                Put::Unknown(why) => turn.answer = Some(Err(Refusal::Unconfirmed(why))),
            },
            Stage::Finishing(finisher) => self.end_finish(&finisher, replies, attempt, turn),
            Stage::Comparing(decision) => {
                self.compare(Reply::only(replies).into_status(), decision, attempt, turn);
            }
            Stage::AskingFormat5 => match Reply::only(replies).into_status() {
                Ok(stored) => {
                    let locked = stored.and_then(|it| last_lock_of(&it.status, attempt));
                    self.recall(locked, attempt, turn);
                }
                Err(_) => turn.answer = Some(Err(unanswered())),
            },
            Stage::Recalling => self.end_recall(replies, attempt, turn),
        }
    }

    fn ask_status(&mut self, attempt: &Attempt, turn: &mut Turn<'_>) {
        turn.get_status(key_of(attempt));
        self.stage = Stage::Asking;
    }

    /// Releases the locks and refuses the request. Only for an attempt that has stored no decision,
    /// and has no write of one in flight.
    fn give_up(&mut self, refusal: Refusal, attempt: &Attempt, turn: &mut Turn<'_>) {
        turn.detached.extend(self.locker.release(attempt));
        turn.answer = Some(Err(refusal));
    }

    fn propose(&mut self, locked: Locked, attempt: &Attempt, turn: &mut Turn<'_>) {
        self.intent = Some(match locked {
            Locked::Failed(refusal) => return self.give_up(refusal, attempt, turn),
            Locked::Found(decision) => {
                turn.get_status(key_of(attempt));
                self.stage = Stage::Comparing(decision);
                return;
            }
            Locked::Refused(blame) if mutation::is(Mutation::RefusalUnrecorded) => {
                turn.answer = Some(Ok(blame.into()));
                return;
            }
            // The request id seems to be reused, but another attempt may just have committed
            // between the responses of two logs. The status tells which it is.
            Locked::Reused(refusal) => {
                self.intent = Some(Intent::ReportReusedId(refusal));
                return self.ask_status(attempt, turn);
            }
            Locked::Refused(blame) => Intent::RefuseStep(blame),
            Locked::All(outcomes) => {
                self.outcomes = Some(outcomes);
                let locks = self.locker.names(attempt).into();
                Intent::Commit(Commit { digest: attempt.plan.digest, locks, is_finished: false })
            }
        });
        self.follow_status(self.undecided.clone(), attempt, turn);
    }

    /// Continues after the logs have found the events of an earlier attempt: checks that it had the
    /// same steps, and recalls their results.
    ///
    /// The status is consulted because it covers all steps and tells when they committed, even if
    /// the keys have dropped the events since.
    fn compare(
        &mut self,
        stored: Result<Option<Stored>, String>,
        decision: Option<Stamp>,
        attempt: &Attempt,
        turn: &mut Turn<'_>,
    ) {
        let status = stored.ok().flatten().map(|it| it.status);
        if matches!(&status, Some(Status::Committed(it)) if it.digest != attempt.plan.digest) {
            turn.answer = Some(Err(Refusal::Malformed(TRANSACTION_ID_REUSED)));
        } else if let Some(at) = decision.or_else(|| last_lock_of(status.as_ref()?, attempt)) {
            self.recall(Some(at), attempt, turn);
        } else {
            turn.get_status(StatusKey { transaction: attempt.plan.label, restored: None });
            self.stage = Stage::AskingFormat5;
        }
    }

    /// Acts on the status: finishes a committed transaction, reports a stored refusal, or else
    /// continues with this attempt's intent.
    fn follow_status(&mut self, stored: Option<Stored>, attempt: &Attempt, turn: &mut Turn<'_>) {
        match stored {
            Some(Stored { status: Status::Committed(commit), stamp }) => {
                self.finish(commit, stamp, attempt, turn);
            }
            Some(Stored {
                status: Status::Refused { digest, step: (keyspace, key), reason },
                ..
            }) => {
                turn.detached.extend(self.locker.release(attempt));
                let step = attempt.plan.place_of(keyspace, &key);
                let step = step.filter(|_| digest == attempt.plan.digest);
                let refused = step.map(|step| Blame { step, reason }.into());
                turn.answer = Some(refused.ok_or(Refusal::Malformed(TRANSACTION_ID_REUSED)));
            }
            undecided => {
                self.undecided = undecided;
                self.pursue_intent(attempt, turn);
            }
        }
    }

    /// Takes the next action while the status holds no decision: locks the keys, writes a decision,
    /// or responds to the client.
    fn pursue_intent(&mut self, attempt: &Attempt, turn: &mut Turn<'_>) {
        let status = self.undecided.as_ref().map(|it| &it.status);
        let floor = status.and_then(Status::floor).unwrap_or_default();
        let bar = matches!(status, Some(Status::Barred { .. })).then_some(floor.time);
        match &self.intent {
            None => {
                self.locker.begin(attempt, floor.time, turn);
                self.stage = Stage::Locking;
            }
            Some(Intent::ReportReusedId(refusal)) => turn.answer = Some(Err(refusal.clone())),
            Some(Intent::RefuseStep(blame)) if bar.is_some_and(|it| attempt.arrived <= it) => {
                turn.answer = Some(Ok((*blame).into()));
            }
            Some(Intent::RefuseStep(blame)) => {
                let status = status_of_refusal(*blame, floor, attempt);
                self.decide(status, (attempt.seen, attempt.until), attempt, turn);
            }
            Some(Intent::Commit(_)) if bar.is_some_and(|it| attempt.arrived < it) => {
                let why = "another attempt under its id has overtaken it".to_owned();
                self.give_up(Refusal::Undecided(why), attempt, turn);
            }
            Some(Intent::Commit(commit)) if lock_times(commit).0 <= floor.time => {
                self.intent = None;
                self.outcomes = None;
                self.locker.restart(attempt, floor.time, turn);
                self.stage = Stage::Locking;
            }
            Some(Intent::Commit(commit)) => {
                let (first, last) = lock_times(commit);
                let mut until = attempt.until;
                if !mutation::is(Mutation::DecideAfterLimit) {
                    let limit_ms = DECISION_MS_MAX.min(turn.kernel.limits.status_age_ms / 2);
                    until = until.min(first.plus_ms(limit_ms));
                }
                let status = Status::Committed(commit.clone());
                self.decide(status, (attempt.seen.max(last), until), attempt, turn);
            }
        }
    }

    /// Writes the status, on condition that it has not changed since it was read. The write's stamp
    /// must lie between the two `times`.
    fn decide(
        &mut self,
        status: Status,
        times: (HybridTime, HybridTime),
        attempt: &Attempt,
        turn: &mut Turn<'_>,
    ) {
        let old = self.undecided.as_ref().map(|it| it.stamp);
        let call = turn.put_status(key_of(attempt), old, &status, times);
        turn.awaited.push(call);
        self.stage = Stage::Deciding(status);
    }

    fn finish(&mut self, commit: Commit, stamp: Stamp, attempt: &Attempt, turn: &mut Turn<'_>) {
        if !matches!(&self.intent, Some(Intent::Commit(own)) if own.locks == commit.locks) {
            self.outcomes = None;
            turn.detached.extend(self.locker.release(attempt));
        }
        if commit.digest != attempt.plan.digest {
            turn.answer = Some(Err(Refusal::Malformed(TRANSACTION_ID_REUSED)));
            return;
        }
        if mutation::is(Mutation::AnswerBeforeFinish) {
            let steps = self.outcomes.clone();
            turn.answer = steps.map(|steps| Ok(Response::Transacted { steps: steps.into() }));
        }
        match Finisher::begin(key_of(attempt), (commit, stamp), self.outcomes.is_none(), turn) {
            Ok(finisher) if turn.awaited.is_empty() => {
                self.end_finish(&finisher, Vec::new(), attempt, turn);
            }
            Ok(finisher) => self.stage = Stage::Finishing(finisher),
            Err(refusal) => turn.answer = Some(Err(Refusal::Unconfirmed(refusal.to_string()))),
        }
    }

    fn end_finish(
        &mut self,
        finisher: &Finisher,
        replies: Vec<Reply>,
        attempt: &Attempt,
        turn: &mut Turn<'_>,
    ) {
        let Ok(finished) = finisher.end(replies, turn) else {
            turn.answer = Some(Err(unanswered()));
            return;
        };
        let places =
            finisher.commit.locks.iter().map(|it| attempt.plan.place_of(it.keyspace, &it.key));
        let by_place = places.zip(finished).filter_map(|(place, outcome)| Some((place?, outcome)));
        let outcomes = self.add_outcomes(by_place, attempt);
        // If another node finished a log first, this node's finish does not report the stamps of
        // the events. They must then be recalled.
        let lacks_stamps = attempt.plan.steps().any(|(_, step, place)| {
            !step.operation.events().is_empty() && outcomes[place] == StepOutcome::NotKept
        });
        if lacks_stamps && attempt.plan.is_format_6 {
            self.recall(None, attempt, turn);
        } else {
            self.answer(turn);
        }
    }

    /// Asks the logs for the results of steps that have already committed. Read steps that have no
    /// result yet return the values as of the stamp `decision`.
    fn recall(&mut self, decision: Option<Stamp>, attempt: &Attempt, turn: &mut Turn<'_>) {
        let mut bounds = attempt.bounds(turn.kernel);
        // A recall changes nothing, so the client's time limit for this attempt does not apply.
        bounds.until = HybridTime::MAX;
        for part in existing_parts(attempt, turn) {
            let phase = Phase::Recall(part.steps.clone(), decision);
            let mut write = TransactionWrite::new(part.log, attempt.plan.status, phase);
            write.repeated = true;
            turn.awaited.push(Call::Write(write, bounds));
            self.recalled.push(part.places.clone());
        }
        if turn.awaited.is_empty() {
            self.end_recall(Vec::new(), attempt, turn);
        } else {
            self.stage = Stage::Recalling;
        }
    }

    fn end_recall(&mut self, replies: Vec<Reply>, attempt: &Attempt, turn: &mut Turn<'_>) {
        let mut by_place = Vec::with_capacity(attempt.plan.count);
        for (places, reply) in std::mem::take(&mut self.recalled).into_iter().zip(replies) {
            let Ok(TransactionAnswer::Done { steps, .. }) = reply.into_answer() else {
                turn.answer = Some(Err(unanswered()));
                return;
            };
            by_place.extend(places.into_iter().zip(steps.0));
        }
        self.add_outcomes(by_place.into_iter(), attempt);
        self.answer(turn);
    }

    /// Merges more outcomes into those already known, and returns all outcomes. Each new outcome
    /// comes with its step's index in the client's request.
    fn add_outcomes(
        &mut self,
        by_place: impl Iterator<Item = (usize, StepOutcome)>,
        attempt: &Attempt,
    ) -> &[StepOutcome] {
        let outcomes =
            self.outcomes.get_or_insert_with(|| vec![StepOutcome::NotKept; attempt.plan.count]);
        for (place, later) in by_place {
            let earlier = std::mem::replace(&mut outcomes[place], StepOutcome::NotKept);
            outcomes[place] = combine(earlier, later);
        }
        outcomes
    }

    fn answer(&mut self, turn: &mut Turn<'_>) {
        let steps = self.outcomes.take().expect("the logs have answered");
        turn.answer = Some(Ok(response_of(steps)));
    }
}

/// The attempt's steps grouped by log, without the logs whose keyspaces have been permanently
/// deleted since the attempt began.
fn existing_parts<'a>(attempt: &'a Attempt, turn: &Turn<'_>) -> Vec<&'a Part> {
    let parts = attempt.plan.parts.iter();
    parts.filter(|part| turn.kernel.keyspaces.get_id(part.log.keyspace).is_some()).collect()
}

fn unanswered() -> Refusal {
    let why = "it is decided, but the replicas of a key did not answer in time";
    Refusal::Unconfirmed(why.to_owned())
}

/// The times of the earliest and the latest lock that a decision commits.
fn lock_times(commit: &Commit) -> (HybridTime, HybridTime) {
    let times = commit.locks.iter().map(|it| it.stamp.0.time);
    times.clone().min().zip(times.max()).expect("a transaction has a step")
}

/// The stamp of the last lock, at which time all keys were locked. `None` unless the status has
/// committed a transaction whose keys all belong to this attempt.
fn last_lock_of(status: &Status, attempt: &Attempt) -> Option<Stamp> {
    let Status::Committed(commit) = status else { return None };
    let is_own =
        commit.locks.iter().all(|it| attempt.plan.place_of(it.keyspace, &it.key).is_some());
    commit.locks.iter().map(|it| it.stamp.0).max().filter(|_| is_own)
}

/// The status that must be stored before the client is told that a step was refused. `floor` is the
/// floor of the previous status.
fn status_of_refusal(blame: Blame, floor: Stamp, attempt: &Attempt) -> Status {
    if attempt.plan.is_format_6 && !mutation::is(Mutation::RefusalSticks) {
        return Status::Barred { floor: floor.max(Stamp::new(attempt.arrived, NodeId(0))).into() };
    }
    let blamed = attempt.plan.steps().find(|(.., place)| *place == blame.step);
    let (log, step, _) = blamed.expect("a step of the plan is blamed");
    let step = (log.keyspace.0, step.key.clone().into());
    Status::Refused { digest: attempt.plan.digest, step, reason: blame.reason }
}

/// Merges two outcomes of the same step. Takes the value from the lock phase, and the stamp from
/// the finish phase or the recall.
fn combine(earlier: StepOutcome, later: StepOutcome) -> StepOutcome {
    match (earlier, later) {
        (
            StepOutcome::Written { value, .. },
            StepOutcome::Written { stamp, revision, value: recalled },
        ) => StepOutcome::Written { stamp, revision, value: value.or(recalled) },
        // An outcome from the lock phase has a zero stamp, because its events were not written yet.
        (StepOutcome::Written { stamp, .. }, later) if stamp.0 == Stamp::ZERO => later,
        (StepOutcome::NotKept, later) => later,
        (earlier, _) => earlier,
    }
}
