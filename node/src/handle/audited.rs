//! Passes the requests of clients to the audit trail, with the outcome that their answers tell.

use starling_core::producers::{Produced, Rejected};
use starling_wire::{ErrorKind, GroupResponse, QueueRequest, QueueResponse, Request, Response};

use super::prior::Prior;
use super::{Handle, SHARED_CONNECTION, Submission, header, metrics};
use crate::access::Principal;
use crate::audit::{Act, Origin, Outcome, Pending};

/// How long the creation of a queue waits to learn whether the queue exists, in milliseconds.
const LOOK_TIMEOUT_MS: u32 = 1000;

/// The same submission, which logs its acts when it is answered. `None` if it is submitted later.
pub(super) fn submission(
    handle: &Handle,
    who: &Principal,
    origin: Origin,
    submission: Submission,
) -> Option<Submission> {
    let Some(pending) = Pending::new(who, origin, Act::all_of(&submission.request)) else {
        return Some(submission);
    };
    if let Request::Queue {
        keyspace,
        queue,
        request: QueueRequest::Create(_) | QueueRequest::CreateFiltered(..),
    } = &submission.request
        && handle.authorize(who, &submission.request).is_ok()
    {
        // Every worker asks for its queue, and gets the same answer as the one that has created it.
        let wanted = (keyspace.clone(), queue.clone());
        let list = Request::Queue {
            keyspace: keyspace.clone(),
            queue: queue.clone(),
            request: QueueRequest::List,
        };
        let later = handle.clone();
        let who = who.clone();
        let reply = Box::new(move |listed: Response| {
            let success = match listed {
                Response::Queue(QueueResponse::Queues(all)) if all.contains(&wanted) => {
                    Outcome::UNCHANGED
                }
                Response::Queue(QueueResponse::Queues(_)) => Outcome::OK,
                _ => Outcome::UNKNOWN,
            };
            let submission = logging(submission, pending, move || success);
            if let Some(command) = later.admit(&who, SHARED_CONNECTION, submission) {
                later.inbox().push([command]);
            }
        });
        let look = Submission { header: header(LOOK_TIMEOUT_MS), request: list, reply };
        handle.submit(&Principal::Node, look);
        return None;
    }
    let prior = Prior::of(handle, &submission.request);
    let success = move || {
        if prior.is_some_and(|prior| prior.is_unchanged()) {
            Outcome::UNCHANGED
        } else {
            Outcome::OK
        }
    };
    Some(logging(submission, pending, success))
}

/// `success` tells the outcome of a request that has succeeded.
fn logging(
    Submission { header, request, reply }: Submission,
    pending: Pending,
    success: impl FnOnce() -> Outcome + Send + 'static,
) -> Submission {
    let reply = Box::new(move |response: Response| {
        pending.end(match outcome(&response) {
            Outcome::OK => success(),
            other => other,
        });
        reply(response);
    });
    Submission { header, request, reply }
}

fn outcome(response: &Response) -> Outcome {
    match (response, metrics::outcome(response)) {
        (Response::Error(error), _) if error.kind() == ErrorKind::Unknown => Outcome::UNKNOWN,
        (Response::Group(GroupResponse::Refused(_)), _) => Outcome::Refused("refused"),
        (Response::Queue(QueueResponse::Changed(0)), _) => Outcome::UNCHANGED,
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
