//! [`Snapshot`]: a transaction that only reads and checks, and has keys in several logs.
//!
//! It reads all logs, and then reads them again. Each read waits for locks. If no key has changed,
//! all keys had these versions at one moment between the two rounds. If the keys keep changing, it
//! locks them instead. It needs no status, because its locks hold no events.

use starling_clock::HybridTime;
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{Phase, TransactionWrite};
use starling_wire::{Response, StepOutcome};

use super::Attempt;
use super::locker::{Locked, Locker};
use super::turn::{Call, Reply, Turn, undecided};
use crate::base::error::Refusal;
use crate::peer::TransactionAnswer;
use crate::requests::writes::ordered::LOST;

/// After this many rounds of reads, the keys are locked.
const ROUNDS_MAX: u32 = 3;

/// What the snapshot waits for.
#[derive(Debug, Default)]
enum Stage {
    #[default]
    New,
    /// A round of reads. Has the number of the round, and what the round before has read.
    Reading(u32, Option<Vec<StepOutcome>>),
    Locking,
    /// The release of the locks under which this was read.
    Releasing(Vec<StepOutcome>),
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Snapshot {
    stage: Stage,
    locker: Locker,
}

impl Snapshot {
    pub(super) fn advance(&mut self, attempt: &Attempt, replies: Vec<Reply>, turn: &mut Turn<'_>) {
        let done = |steps: Vec<StepOutcome>| Some(Ok(Response::Transacted { steps: steps.into() }));
        match std::mem::take(&mut self.stage) {
            Stage::New => self.read(1, None, attempt, turn),
            Stage::Reading(round, before) => match outcomes_of(replies, attempt) {
                Err(answer) => turn.answer = Some(*answer),
                Ok(read) if is_unchanged(before.as_deref(), &read) => turn.answer = done(read),
                Ok(read) if round < ROUNDS_MAX => self.read(round + 1, Some(read), attempt, turn),
                Ok(_) => {
                    self.locker.begin(attempt, HybridTime::ZERO, turn);
                    self.stage = Stage::Locking;
                }
            },
            Stage::Locking => match self.locker.handle(replies, attempt, turn) {
                None => self.stage = Stage::Locking,
                Some(Locked::Refused(blame)) => turn.answer = Some(Ok(blame.into())),
                Some(Locked::Failed(refusal)) => turn.answer = Some(Err(refusal)),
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

    fn read(
        &mut self,
        round: u32,
        before: Option<Vec<StepOutcome>>,
        attempt: &Attempt,
        turn: &mut Turn<'_>,
    ) {
        let bounds = attempt.bounds(turn.kernel);
        for part in &attempt.plan.parts {
            let phase = Phase::Apply(part.steps.clone());
            turn.awaited
                .push(Call::Write(TransactionWrite::new(part.log, attempt.plan.id, phase), bounds));
        }
        self.stage = Stage::Reading(round, before);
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
            TransactionAnswer::Released { .. } => return Err(failed(LOST)),
        }
    }
    // The cut has checked the size of a single log's values, and may have written events since.
    if let [_] = by_part[..] {
        return Ok(by_part.remove(0));
    }
    plan.in_order(by_part).map_err(|blame| Box::new(Ok(blame.into())))
}
