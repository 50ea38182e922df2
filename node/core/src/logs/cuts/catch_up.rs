//! [`CatchUp`]: continues a log on this node with what another replica has of it.
//!
//! Invariants:
//!
//! - One page at a time: memory is bounded by [`LOG_BYTES_MAX`].
//! - The events of a page are on this node's disk before its log refers to them.
//! - The log must go on, so it passes over what its source lacks. The backfill fetches that later.
//!
//! No IO, no clock.

use starling_clock::NodeId;
use starling_storage::{LogAnswer, LogId};

use crate::base::limits::LOG_BYTES_MAX;
use crate::clock::instant::Instant;
use crate::logs::follower::Follower;
use crate::logs::log_link::Ask;

/// The copying of one log's missing end from another replica.
#[derive(Debug)]
pub struct CatchUp {
    own: NodeId,
    from: NodeId,
    follower: Follower,
    /// The page that is being stored reaches the end.
    is_last: bool,
    /// A replica that has told of a cut meanwhile, and the number of that cut.
    ahead: Option<(NodeId, u64)>,
    /// Each answer postpones it.
    deadline: Instant,
}

impl CatchUp {
    /// Reads `log` from the replica `from`, starting at offset `next`. Returns the first question.
    pub fn new(own: NodeId, log: LogId, from: NodeId, next: u64, deadline: Instant) -> (Self, Ask) {
        let mut follow = Self {
            own,
            from,
            follower: Follower::new(log, next),
            is_last: false,
            ahead: None,
            deadline,
        };
        let first = follow.read(next);
        (follow, first)
    }

    /// When to give up.
    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    /// The replica that it reads from.
    pub fn source(&self) -> NodeId {
        self.from
    }

    /// A replica has `cuts` cuts. The page under way may be older, and an idle log gets no other news.
    pub fn note_ahead(&mut self, replica: NodeId, cuts: u64) {
        if self.ahead.is_none_or(|(_, known)| known <= cuts) {
            self.ahead = Some((replica, cuts));
        }
    }

    /// Returns the next question; `None`: it has ended.
    pub fn handle_answer(
        &mut self,
        from: NodeId,
        answer: Option<LogAnswer>,
        deadline: Instant,
    ) -> Option<Ask> {
        self.deadline = deadline;
        match answer {
            Some(LogAnswer::Page(page)) if from == self.from => {
                self.is_last = page.end.is_some();
                Some(self.follower.append(self.own, page, 0))
            }
            // Storage takes no page whose events could not be applied.
            Some(LogAnswer::At(position))
                if from == self.own && !self.is_last && self.follower.next() < position.next =>
            {
                Some(self.read(position.next))
            }
            Some(LogAnswer::At(position)) if from == self.own => {
                let (replica, _) = self.ahead.take().filter(|(_, cuts)| position.cuts < *cuts)?;
                self.from = replica;
                Some(self.read(position.next))
            }
            _ => None,
        }
    }

    fn read(&mut self, from: u64) -> Ask {
        self.follower.go_on_at(from);
        self.follower.read(&[self.from], LOG_BYTES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use starling_storage::{LogEnd, LogPage, LogPosition, LogRequest};

    use super::*;

    #[test]
    fn it_reads_on_if_a_cut_was_decided_after_its_last_page_was_read() {
        let ([own, source, proposer], log, never) =
            ([1, 2, 3].map(NodeId), LogId::default(), Instant::default());
        let (mut catch_up, _) = CatchUp::new(own, log, source, 7, never);
        catch_up.note_ahead(proposer, 4);
        let position = LogPosition { cuts: 3, next: 7, ..LogPosition::default() };
        let mut follow = |from| {
            let end = Some(LogEnd { position, pending: Vec::new() });
            let page = LogAnswer::Page(LogPage { first: 7, end, ..LogPage::default() });
            assert_eq!(catch_up.handle_answer(from, Some(page), never).unwrap().to, own);
            catch_up.handle_answer(own, Some(LogAnswer::At(position)), never)
        };
        let read = LogRequest::Read { log, from: 7, bytes_max: LOG_BYTES_MAX };
        assert_eq!(follow(source), Some(Ask::new(proposer, read)));
        assert_eq!(follow(proposer), None, "it asks once");
    }
}
