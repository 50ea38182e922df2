//! Passes the requests of clients to the audit trail, with the outcome that their answers tell.

use starling_core::producers::{Produced, Rejected};
use starling_wire::{ErrorKind, GroupResponse, Response};

use super::{Submission, metrics};
use crate::access::Principal;
use crate::audit::{Act, Origin, Outcome, Pending};

/// The same submission, which logs its acts when it is answered.
pub(super) fn submission(who: &Principal, origin: Origin, submission: Submission) -> Submission {
    let Some(pending) = Pending::new(who, origin, Act::all_of(&submission.request)) else {
        return submission;
    };
    let Submission { header, request, reply } = submission;
    let reply = Box::new(move |response: Response| {
        pending.end(outcome(&response));
        reply(response);
    });
    Submission { header, request, reply }
}

fn outcome(response: &Response) -> Outcome {
    match (response, metrics::outcome(response)) {
        (Response::Error(error), _) if error.kind() == ErrorKind::Unknown => Outcome::UNKNOWN,
        (Response::Group(GroupResponse::Refused(_)), _) => Outcome::Refused("refused"),
        (_, "ok") => Outcome::OK,
        (_, name) => Outcome::Refused(name),
    }
}

pub(super) fn outcome_of_batch(produced: &Produced) -> Outcome {
    match &produced.rejected {
        None => Outcome::OK,
        // The records of a batch may belong to several partitions, of which some have taken theirs.
        Some(Rejected::Refused(_)) => Outcome::UNKNOWN,
        Some(_) => Outcome::Refused("rejected"),
    }
}
