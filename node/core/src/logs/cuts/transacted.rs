//! Translates storage's outcome of a transaction's phase into the answer that its coordinator gets.

use starling_clock::Stamp;
use starling_storage::{StepFailure, StepResult, Transacted};
use starling_wire::codec::{Blob, WireStamp};
use starling_wire::{StepOutcome, StepRefusal};

use crate::peer::TransactionAnswer;
use crate::requests::reads::answer::version_of;

/// The answer for the try whose first stamp is `first`.
pub(super) fn answer(first: Stamp, outcome: Transacted) -> TransactionAnswer {
    match outcome {
        Transacted::Done(results) => TransactionAnswer::Done {
            first: first.into(),
            steps: results.into_iter().map(step_outcome).collect(),
        },
        Transacted::Refused(place, failure, found) => {
            let place = u8::try_from(place).expect("a transaction has at most 100 steps");
            let reason = match failure {
                StepFailure::Conflict(newest) => {
                    StepRefusal::Conflict { newest: newest.map(WireStamp) }
                }
                StepFailure::Rejected(rejected) => StepRefusal::Rejected(rejected),
                StepFailure::Unfit(violation) => StepRefusal::Unfit(violation),
            };
            match found {
                Some(found) => TransactionAnswer::RefusedFor {
                    place,
                    reason,
                    found: Box::new(version_of(&found)),
                },
                None => TransactionAnswer::Refused { place, reason },
            }
        }
        Transacted::Released(were_held) => TransactionAnswer::Released { were_held },
        Transacted::Found(decision) => {
            TransactionAnswer::Found { decision: decision.map(WireStamp) }
        }
    }
}

fn step_outcome(result: StepResult) -> StepOutcome {
    match result {
        StepResult::Checked(newest) => StepOutcome::Checked { newest: newest.map(WireStamp) },
        StepResult::Read(event) => StepOutcome::Read(event.as_ref().map(version_of)),
        StepResult::Written { stamp, revision, value } => {
            StepOutcome::Written { stamp: stamp.into(), revision, value: value.map(Blob) }
        }
        StepResult::NotKept => StepOutcome::NotKept,
    }
}
