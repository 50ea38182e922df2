//! [`Snapshot`]: runs a read-only transaction whose keys are in several logs (one log for each
//! partition).
//!
//! It reads all keys in one round, and then reads them again. If no key was locked and none has
//! changed, all keys had these versions at one moment between the two rounds. Otherwise it locks
//! the keys to read them. It stores no commit decision, because its locks have nothing to write.

use starling_clock::HybridTime;
use starling_mutation::{self as mutation, Mutation};
use starling_storage::Phase;
use starling_wire::{Response, StepOutcome};

use super::attempt::Attempt;
use super::locker::{Locked, Locker};
use super::turn::{Reply, Turn, undecided};
use crate::base::error::Refusal;
use crate::base::types::Instant;
use crate::peer::TransactionAnswer;
use crate::requests::writes::ordered::LOST;

/// The time allowed for the first round of reads: this many milliseconds plus `ROUND_TRIPS` round
/// trips.
///
/// A slower round was held up in some log, for example by a fault. What it has read in the other
/// logs is then stale, so the keys are locked without trying a second round.
const ROUND_MS: u64 = 250;
const ROUND_TRIPS: u64 = 10;

/// What the snapshot is waiting for.
#[derive(Debug, Default)]
enum Stage {
    #[default]
    New,
    /// Waiting for a round of reads. In the second round, this holds the results of the first.
    Reading(Option<Vec<StepOutcome>>),
    Locking,
    /// Waiting for the locks to be released. Holds the results that were read under those locks.
    Releasing(Vec<StepOutcome>),
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Snapshot {
    stage: Stage,
    /// If the first round of reads ends after this time, the second round is skipped and the keys
    /// are locked instead.
    first_round_due: Instant,
    pub(super) locker: Locker,
}

impl Snapshot {
    pub(super) fn advance(&mut self, attempt: &Attempt, replies: Vec<Reply>, turn: &mut Turn<'_>) {
        let done = |steps: Vec<StepOutcome>| Some(Ok(Response::Transacted { steps: steps.into() }));
        match std::mem::take(&mut self.stage) {
            Stage::New => {
                let round_ms = ROUND_MS + ROUND_TRIPS * turn.kernel.round_trip.ms();
                self.first_round_due = turn.kernel.now.mono.plus_ms(round_ms);
                self.read(None, attempt, turn);
            }
            Stage::Reading(before) => match outcomes_of(replies, attempt) {
                Err(answer) if !matches!(*answer, Err(Refusal::KeyLocked)) => {
                    turn.answer = Some(*answer);
                }
                Ok(read) if is_unchanged(before.as_deref(), &read) => turn.answer = done(read),
                Ok(read) if before.is_none() && turn.kernel.now.mono <= self.first_round_due => {
                    self.read(Some(read), attempt, turn);
                }
                Ok(_) | Err(_) => {
                    self.locker.begin(attempt, HybridTime::ZERO, turn);
                    self.stage = Stage::Locking;
                }
            },
            Stage::Locking => match self.locker.handle(replies, attempt, turn) {
                None => self.stage = Stage::Locking,
                Some(Locked::Refused(blame)) => turn.answer = Some(Ok(blame.into())),
                Some(Locked::Failed(refusal) | Locked::Reused(refusal)) => {
                    turn.answer = Some(Err(refusal));
                }
                Some(Locked::Found(_)) => turn.answer = Some(Err(undecided(LOST))),
                Some(Locked::All(read)) => {
                    turn.awaited.extend(self.locker.release(attempt));
                    self.stage = Stage::Releasing(read);
                }
            },
            Stage::Releasing(read) => {
                // The results are a snapshot only if all locks were still held. If another node
                // released one as abandoned, the keys may never have been locked all at once.
                let was_held = |reply: Reply| {
                    reply.into_answer() == Ok(TransactionAnswer::Released { were_held: true })
                };
                if replies.into_iter().all(was_held) {
                    turn.answer = done(read);
                } else {
                    self.locker.restart(attempt, HybridTime::ZERO, turn);
                    self.stage = Stage::Locking;
                }
            }
        }
    }

    fn read(&mut self, before: Option<Vec<StepOutcome>>, attempt: &Attempt, turn: &mut Turn<'_>) {
        let bounds = attempt.bounds(turn.kernel);
        // Wait for locked keys only in the older data format 5. There the fallback locks one log
        // after the other, which takes longer than waiting here.
        let waits = !attempt.plan.is_format_6;
        for part in &attempt.plan.parts {
            let phase = Phase::Apply(part.steps.clone());
            turn.awaited.push(attempt.call(part, phase, waits, bounds));
        }
        self.stage = Stage::Reading(before);
    }
}

fn is_unchanged(before: Option<&[StepOutcome]>, read: &[StepOutcome]) -> bool {
    let is_same = |before: &[StepOutcome]| {
        before.iter().map(StepOutcome::stamp).eq(read.iter().map(StepOutcome::stamp))
    };
    before.is_some_and(is_same) || mutation::is(Mutation::ReadOnce)
}

/// Collects the outcomes of a round in which each log has applied its steps, in the order of the
/// client's request. `Err` holds the response for the client if a step was refused or a log failed.
pub(super) fn outcomes_of(
    replies: Vec<Reply>,
    attempt: &Attempt,
) -> Result<Vec<StepOutcome>, Box<Result<Response, Refusal>>> {
    let plan = &attempt.plan;
    let failed =
        |refusal| Box::new(Err(if plan.only_reads { undecided(refusal) } else { refusal }));
    let mut by_part = Vec::with_capacity(replies.len());
    for (part, reply) in plan.parts.iter().zip(replies) {
        match reply.into_answer().map_err(failed)? {
            TransactionAnswer::Done { steps, .. } => by_part.push(steps.0),
            TransactionAnswer::Refused { place, reason } => {
                return Err(Box::new(Ok(part.blame(place, reason).into())));
            }
            TransactionAnswer::Released { .. } | TransactionAnswer::Found { .. } => {
                return Err(failed(LOST));
            }
        }
    }
    // Skip the size check for a single log. That log has checked the size itself, and may then have
    // written events, so the transaction must not be refused now.
    if let [_] = by_part[..] {
        return Ok(by_part.remove(0));
    }
    plan.in_order(by_part).map_err(|blame| Box::new(Ok(blame.into())))
}
