//! Runs a read-only transaction whose keys are in several logs (one log for each
//! partition).
//!
//! It reads all keys in one round, and then reads them again. If no key was locked and none has
//! changed, all keys had these versions at one moment between the two rounds. Otherwise it locks
//! the keys to read them. It stores no commit decision, because its locks have nothing to write.

use starling_clock::HybridTime;
use starling_mutation::{self as mutation, Mutation};
use starling_wire::{Response, StepOutcome};

use super::attempt::Attempt;
use super::calls::{Answer, Context, undecided};
use super::locker::{self, Locked};
use super::single_round::{Applied, apply};
use crate::base::error::Refusal;
use crate::requests::writes::ordered::LOST;

/// The time allowed for the first round of reads: this many milliseconds plus `ROUND_TRIPS` round
/// trips.
///
/// A slower round was held up in some log, for example by a fault. What it has read in the other
/// logs is then stale, so the keys are locked without trying a second round.
const ROUND_MS: u64 = 250;
const ROUND_TRIPS: u64 = 10;

pub(super) async fn read(cx: &mut Context, attempt: &Attempt) -> Answer {
    let due = cx
        .kernel(|kernel| kernel.now.mono.plus_ms(ROUND_MS + ROUND_TRIPS * kernel.round_trip.ms()));
    // Wait for locked keys only in the older data format 5. There the fallback locks one log after the
    // other, which takes longer than waiting here.
    let waits = !attempt.plan.is_format_6;
    let mut first: Option<Vec<StepOutcome>> = None;
    loop {
        let read = match apply(cx, attempt, waits).await {
            Ok(Applied::All(read)) => read,
            Ok(Applied::Refused(step)) => return Ok(step.into()),
            Err(Refusal::KeyLocked) => break,
            Err(refusal) => return Err(refusal),
        };
        if first.as_ref().is_some_and(|first| is_unchanged(first, &read))
            || mutation::is(Mutation::ReadOnce)
        {
            return Ok(Response::Transacted { steps: read.into() });
        }
        if first.replace(read).is_some() || due < cx.kernel(|kernel| kernel.now.mono) {
            break;
        }
    }
    read_under_locks(cx, attempt).await
}

async fn read_under_locks(cx: &mut Context, attempt: &Attempt) -> Answer {
    loop {
        let read = match locker::lock_all(cx, attempt, HybridTime::ZERO).await {
            Locked::All(read) => read,
            Locked::Refused(step) => return Ok(step.into()),
            Locked::Failed(refusal) | Locked::Reused(refusal) => return Err(refusal),
            Locked::Found(_) => return Err(undecided(LOST)),
        };
        // If another node has released a lock as abandoned, the keys may never have been locked all at
        // once, and the results are no snapshot.
        if locker::release_and_wait(cx, attempt).await {
            return Ok(Response::Transacted { steps: read.into() });
        }
    }
}

fn is_unchanged(before: &[StepOutcome], after: &[StepOutcome]) -> bool {
    before.iter().map(StepOutcome::stamp).eq(after.iter().map(StepOutcome::stamp))
}
