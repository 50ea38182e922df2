//! [`Coordinator`]: commits a transaction that writes, and has keys in several logs.
//!
//! It locks all keys, stores the decision in the transaction's status, and finishes the logs.
//!
//! Invariants:
//!
//! - A decision is stamped after its locks, and soon after: long before a floor in the status expires.
//! - A refusal is stored before the client is told, because another attempt may have committed or
//!   may be about to.
//! - Locks are released only while no decision can name them. If the outcome of the decision's write
//!   is unknown, they are left to become overdue.
//! - The client is told of success only after all logs are finished.

use starling_clock::{HybridTime, Stamp};
use starling_mutation::{self as mutation, Mutation};
use starling_wire::{Response, StepOutcome, TRANSACTION_ID_REUSED};

use super::Attempt;
use super::finisher::Finisher;
use super::locker::{Locked, Locker};
use super::plan::Blame;
use super::status::{Commit, Status, StatusKey};
use super::turn::{Put, Reply, Stored, Turn};
use crate::base::error::Refusal;

/// A decision is stamped at most this long after the first of its locks, in milliseconds.
const DECISION_MS_MAX: u64 = 60_000;

/// What the coordinator waits for.
#[derive(Debug, Default)]
enum Stage {
    #[default]
    New,
    /// The keyspace of the statuses.
    Creating,
    /// The status.
    Asking,
    Locking,
    /// The write of its proposal.
    Deciding,
    Finishing(Finisher),
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Coordinator {
    stage: Stage,
    locker: Locker,
    /// The decision that this attempt wants to store.
    proposal: Option<Status>,
    /// The outcomes that the locks of the proposal have given, in the order of the client's request.
    outcomes: Option<Vec<StepOutcome>>,
    /// The stamp of the status that was read last. That status had no decision.
    open: Option<Stamp>,
}

fn key_of(attempt: &Attempt) -> StatusKey {
    StatusKey { transaction: attempt.plan.id, restored: None }
}

impl Coordinator {
    pub(super) fn advance(&mut self, attempt: &Attempt, replies: Vec<Reply>, turn: &mut Turn<'_>) {
        match std::mem::take(&mut self.stage) {
            Stage::New if turn.create_table() => self.stage = Stage::Creating,
            Stage::New if !attempt.is_repetition => self.follow_status(None, attempt, turn),
            // If the keyspace could not be created, the read says so before any key is locked.
            Stage::New | Stage::Creating => self.ask_status(attempt, turn),
            Stage::Asking => match Reply::only(replies).into_status() {
                Ok(stored) => self.follow_status(stored, attempt, turn),
                Err(why) => self.give_up(Refusal::Undecided(why), attempt, turn),
            },
            Stage::Locking => match self.locker.handle(replies, attempt, turn) {
                None => self.stage = Stage::Locking,
                Some(locked) => self.propose(locked, attempt, turn),
            },
            Stage::Deciding => match Reply::only(replies).into_put() {
                Put::Written(stamp) => {
                    let status = self.proposal.clone().expect("it was written");
                    self.follow_status(Some(Stored { status, stamp }), attempt, turn);
                }
                Put::Outdated => self.ask_status(attempt, turn),
                Put::Failed(why) => self.give_up(Refusal::Undecided(why), attempt, turn),
                Put::Unknown(why) => turn.answer = Some(Err(Refusal::Unconfirmed(why))),
            },
            Stage::Finishing(finisher) => self.answer(&finisher, replies, attempt, turn),
        }
    }

    fn ask_status(&mut self, attempt: &Attempt, turn: &mut Turn<'_>) {
        turn.get_status(key_of(attempt));
        self.stage = Stage::Asking;
    }

    /// Ends an attempt that has stored no decision, and cannot any more.
    fn give_up(&mut self, refusal: Refusal, attempt: &Attempt, turn: &mut Turn<'_>) {
        turn.detached.extend(self.locker.release(attempt));
        turn.answer = Some(Err(refusal));
    }

    fn propose(&mut self, locked: Locked, attempt: &Attempt, turn: &mut Turn<'_>) {
        let digest = attempt.plan.digest;
        self.proposal = Some(match locked {
            Locked::Failed(refusal) => return self.give_up(refusal, attempt, turn),
            Locked::Refused(blame) if mutation::is(Mutation::RefusalUnrecorded) => {
                turn.answer = Some(Ok(blame.into()));
                return;
            }
            Locked::Refused(Blame { step, reason }) => {
                let blamed = attempt.plan.steps().find(|(.., place)| *place == step);
                let (log, step, _) = blamed.expect("a step of the plan is blamed");
                Status::Refused { digest, step: (log.keyspace.0, step.key.clone().into()), reason }
            }
            Locked::All(outcomes) => {
                self.outcomes = Some(outcomes);
                let locks = self.locker.names(attempt).into();
                Status::Committed(Commit { digest, locks, is_finished: false })
            }
        });
        self.decide(attempt, turn);
    }

    /// The times of the first and the last lock that the proposal names.
    fn lock_times(&self) -> Option<(HybridTime, HybridTime)> {
        let times = self.proposal.as_ref()?.unfinished()?.locks.iter().map(|it| it.stamp.0.time);
        times.clone().min().zip(times.max())
    }

    fn decide(&mut self, attempt: &Attempt, turn: &mut Turn<'_>) {
        let mut seen = attempt.seen;
        let mut until = attempt.until;
        if let Some((first, last)) = self.lock_times() {
            seen = seen.max(last);
            if !mutation::is(Mutation::DecideAfterLimit) {
                let limit_ms = DECISION_MS_MAX.min(turn.kernel.limits.status_age_ms / 2);
                until = until.min(first.plus_ms(limit_ms));
            }
        }
        let proposal = self.proposal.as_ref().expect("the locker has ended");
        let call = turn.put_status(key_of(attempt), self.open, proposal, (seen, until));
        turn.awaited.push(call);
        self.stage = Stage::Deciding;
    }

    /// Does what the status calls for.
    fn follow_status(&mut self, stored: Option<Stored>, attempt: &Attempt, turn: &mut Turn<'_>) {
        let (status, stamp) = stored.map(|it| (it.status, it.stamp)).unzip();
        match status.zip(stamp) {
            Some((Status::Committed(commit), stamp)) => self.finish(commit, stamp, attempt, turn),
            Some((Status::Refused { digest, step: (keyspace, key), reason }, _)) => {
                turn.detached.extend(self.locker.release(attempt));
                let step = attempt.plan.place_of(keyspace, &key);
                let step = step.filter(|_| digest == attempt.plan.digest);
                let refused = step.map(|step| Blame { step, reason }.into());
                turn.answer = Some(refused.ok_or(Refusal::Malformed(TRANSACTION_ID_REUSED)));
            }
            open => {
                self.open = stamp;
                let floor = open.and_then(|(status, _)| status.floor()).unwrap_or_default().time;
                if self.proposal.is_none() {
                    self.locker.begin(attempt, floor, turn);
                    self.stage = Stage::Locking;
                } else if self.lock_times().is_some_and(|(first, _)| first <= floor) {
                    self.proposal = None;
                    self.outcomes = None;
                    self.locker.restart(attempt, floor, turn);
                    self.stage = Stage::Locking;
                } else {
                    self.decide(attempt, turn);
                }
            }
        }
    }

    fn finish(&mut self, commit: Commit, stamp: Stamp, attempt: &Attempt, turn: &mut Turn<'_>) {
        let own = self.proposal.as_ref().and_then(Status::unfinished);
        if own.is_none_or(|own| own.locks != commit.locks) {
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
                self.answer(&finisher, Vec::new(), attempt, turn);
            }
            Ok(finisher) => self.stage = Stage::Finishing(finisher),
            Err(refusal) => turn.answer = Some(Err(Refusal::Unconfirmed(refusal.to_string()))),
        }
    }

    fn answer(
        &mut self,
        finisher: &Finisher,
        replies: Vec<Reply>,
        attempt: &Attempt,
        turn: &mut Turn<'_>,
    ) {
        let Ok(finished) = finisher.end(replies, turn) else {
            let why = "it is decided, but the replicas of a key did not answer in time";
            turn.answer = Some(Err(Refusal::Unconfirmed(why.to_owned())));
            return;
        };
        let unknown = || vec![StepOutcome::NotKept; attempt.plan.count];
        let mut steps = self.outcomes.take().unwrap_or_else(unknown);
        for (lock, finished) in finisher.commit.locks.iter().zip(finished) {
            if let Some(place) = attempt.plan.place_of(lock.keyspace, &lock.key) {
                let locked = std::mem::replace(&mut steps[place], StepOutcome::NotKept);
                steps[place] = combine(locked, finished);
            }
        }
        turn.answer = Some(Ok(Response::Transacted { steps: steps.into() }));
    }
}

/// The outcome of a step. Its lock has told the values, and its finish the stamps.
fn combine(locked: StepOutcome, finished: StepOutcome) -> StepOutcome {
    match (locked, finished) {
        (StepOutcome::Written { value, .. }, StepOutcome::Written { stamp, revision, .. }) => {
            StepOutcome::Written { stamp, revision, value }
        }
        (locked @ (StepOutcome::Read(_) | StepOutcome::Checked { .. }), _) => locked,
        (StepOutcome::Written { .. } | StepOutcome::NotKept, finished) => finished,
    }
}
