//! [`Snapshot`]: a transaction that only reads and checks, and has keys in several logs.
//!
//! It reads all logs, and then reads them again. If no key was locked and none has changed, all keys had
//! these versions at one moment between the two rounds. Otherwise it locks the keys. It needs no status,
//! because its locks hold no events.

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

/// A round of reads that takes longer than this many milliseconds and round trips was held up in some
/// log, as by a fault. What it has read in the others is then old, so the keys are locked at once.
const ROUND_MS: u64 = 250;
const ROUND_TRIPS: u64 = 10;

/// What the snapshot waits for.
#[derive(Debug, Default)]
enum Stage {
    #[default]
    New,
    /// A round of reads. Has what the round before has read.
    Reading(Option<Vec<StepOutcome>>),
    Locking,
    /// The release of the locks under which this was read.
    Releasing(Vec<StepOutcome>),
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Snapshot {
    stage: Stage,
    /// When the first round of reads has to end for a second one to be worth its time.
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
                // A lock that was resolved meanwhile may have ended before another one was taken.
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
        // In data format 5, locks are taken log after log, which takes longer than waiting here.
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

/// The outcomes of a round in which each log has applied its steps, in the order of the client's
/// request. The error is the answer for the client.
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
    // The cut has checked the size of a single log's values, and may have written events since.
    if let [_] = by_part[..] {
        return Ok(by_part.remove(0));
    }
    plan.in_order(by_part).map_err(|blame| Box::new(Ok(blame.into())))
}
