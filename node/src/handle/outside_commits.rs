//! [`OutsideCommits`]: keeps the routine commits of Kafka's consumers out of the audit trail.
//!
//! A consumer that assigns its own partitions commits from outside its group every few seconds, with the
//! same request as a tool that resets the group. So a commit is audited only if the connection's previous
//! successful commit was to another group.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use starling_wire::{GroupRequest, GroupResponse, Request, Response};
use xxhash_rust::xxh3::xxh3_64;

use super::Submission;

/// The hash of the group in which a connection has last committed from outside.
#[derive(Default)]
pub(super) struct OutsideCommits(Arc<AtomicU64>);

impl OutsideCommits {
    /// Whether the submission is a further such commit. A first one is noted when it succeeds.
    pub(super) fn is_routine(&self, submission: &mut Submission) -> bool {
        let Request::Group { group, request: GroupRequest::Commit { member: None, .. } } =
            &submission.request
        else {
            return false;
        };
        let group = xxh3_64(group.as_bytes());
        if self.0.load(Ordering::Relaxed) == group {
            return true;
        }
        let last = Arc::clone(&self.0);
        let reply = std::mem::replace(&mut submission.reply, Box::new(drop));
        submission.reply = Box::new(move |response| {
            if matches!(&response, Response::Group(answer) if !matches!(answer, GroupResponse::Refused(_)))
            {
                last.store(group, Ordering::Relaxed);
            }
            reply(response);
        });
        false
    }
}

#[cfg(test)]
mod tests {
    use starling_wire::{ErrorCode, List, WireError};

    use super::*;
    use crate::handle::header;

    #[test]
    fn a_commit_is_routine_once_one_in_the_same_group_has_succeeded() {
        let commits = OutsideCommits::default();
        let is_routine = |group: &str, response: Response| {
            let request = GroupRequest::Commit { member: None, offsets: List::default() };
            let request = Request::Group { group: group.into(), request };
            let (mut submission, _answer) = Submission::awaited(header(0), request);
            let is_routine = commits.is_routine(&mut submission);
            (submission.reply)(response);
            is_routine
        };
        let done = || Response::Group(GroupResponse::Done);
        assert!(!is_routine("a", Response::Error(WireError::new(ErrorCode::Forbidden, "no"))));
        assert!(!is_routine("a", done()));
        assert!(is_routine("a", done()));
        assert!(!is_routine("b", done()));
    }
}
