//! Applies a transaction's steps in one round, without locks. That is all there is to a transaction
//! within one partition's *log*. Across logs, it serves only to read.

use starling_storage::Phase;
use starling_wire::StepOutcome;

use super::attempt::Attempt;
use super::calls::{Answer, Context, undecided};
use super::plan::{RefusedStep, response_of};
use crate::base::error::Refusal;
use crate::peer::TransactionAnswer;
use crate::requests::writes::ordered::LOST;

/// What the logs have answered.
#[derive(Debug)]
pub(super) enum Applied {
    /// The outcomes of the steps, in the order of the client's request.
    All(Vec<StepOutcome>),
    Refused(RefusedStep),
}

/// Runs a transaction whose keys are all in one log.
pub(super) async fn run_in_one_log(cx: &mut Context, attempt: &Attempt) -> Answer {
    Ok(match apply(cx, attempt, true).await? {
        Applied::All(steps) => response_of(steps),
        Applied::Refused(step) => step.into(),
    })
}

/// Sends each log its steps. `waits` says whether a log waits for a locked key, or fails at once.
pub(super) async fn apply(
    cx: &mut Context,
    attempt: &Attempt,
    waits: bool,
) -> Result<Applied, Refusal> {
    let plan = &attempt.plan;
    let bounds = cx.kernel(|kernel| attempt.bounds(kernel));
    let parts = plan.parts.iter();
    let calls = parts
        .map(|part| attempt.call(part, Phase::Apply(part.steps.clone()), waits, bounds))
        .collect();
    let replies = cx.call_all(calls).await;

    let failed = |refusal| if plan.only_reads { undecided(refusal) } else { refusal };
    let mut by_part = Vec::with_capacity(replies.len());
    for (part, reply) in plan.parts.iter().zip(replies) {
        match reply.into_answer().map_err(failed)? {
            TransactionAnswer::Done { steps, .. } => by_part.push(steps.0),
            TransactionAnswer::Refused { place, reason } => {
                return Ok(Applied::Refused(part.refused_step(place, reason, None)));
            }
            TransactionAnswer::RefusedFor { place, reason, found } => {
                return Ok(Applied::Refused(part.refused_step(place, reason, Some(found))));
            }
            TransactionAnswer::Released { .. } | TransactionAnswer::Found { .. } => {
                return Err(failed(LOST));
            }
        }
    }
    // Skip the size check for a single log. That log has checked the size itself, and may then have
    // written events, so the transaction must not be refused now.
    if let [_] = by_part[..] {
        return Ok(Applied::All(by_part.remove(0)));
    }
    Ok(plan.in_order(by_part).map_or_else(Applied::Refused, Applied::All))
}
