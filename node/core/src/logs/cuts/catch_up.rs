//! [`CatchUp`]: continues a log on this node with what another replica has of it.
//!
//! Invariants:
//!
//! - One page at a time: memory is bounded by [`LOG_BYTES_MAX`].
//! - After each page but the last, it waits for its turn. A page of each log at once would keep the
//!   writer busy for so long that this node would count as stalled, and fall further behind.
//! - The events of a page are on this node's disk before its log refers to them.
//! - The log must go on, so it passes over what its source lacks. The backfill fetches that later.
//! - A replica whose vote has decided the last cut never stops within that cut. Between two pages it
//!   would neither vote nor serve pages, and if its source were lost then, no replica could go on.
//!
//! No IO, no clock.

use starling_clock::NodeId;
use starling_storage::{LogAnswer, LogId, LogPage, LogPosition, LogReport, LogRequest};

use crate::base::limits::{LOG_BYTES_MAX, LOG_STEP_TIMEOUT_MS};
use crate::clock::instant::Instant;
use crate::logs::follower::Follower;
use crate::logs::log_link::ReplicaRequest;

/// The longest wait of a log for its turn, in milliseconds. The logs ahead of it may all time out.
const TURN_WAIT_MS: u64 = 8 * LOG_STEP_TIMEOUT_MS;

/// The copying of one log's missing end from another replica.
#[derive(Debug)]
pub struct CatchUp {
    own: NodeId,
    from: NodeId,
    follower: Follower,
    step: Step,
    /// Where the log here ended when its accepted cut was checked. It accepts no other between pages.
    checked: Option<LogPosition>,
    /// A replica that has told of a cut meanwhile, and the number of that cut.
    ahead: Option<(NodeId, u64)>,
    /// It has needed more than one page.
    is_long: bool,
    /// Each answer postpones it.
    deadline: Instant,
}

/// Which answer is awaited. The steps between reading and storing check whether a page that is not the
/// last one lies in the cut that this node has accepted.
#[derive(Debug)]
enum Step {
    /// The source reads a page.
    Reading,
    /// This node's storage says what it has accepted.
    Reporting(LogPage),
    /// The source says which cut is its last one.
    Comparing(LogPage, Box<LogReport>),
    /// This node's storage adds the accepted cut to the log.
    Deciding(LogPage),
    /// It stores the page.
    Storing { is_last: bool },
    /// No answer is awaited: other logs have their turn. The next page begins at this offset.
    Waiting { next: u64 },
}

impl CatchUp {
    /// Reads `log` from the replica `from`, starting at offset `next`. Returns the first read to send.
    pub fn new(
        own: NodeId,
        log: LogId,
        from: NodeId,
        next: u64,
        deadline: Instant,
    ) -> (Self, ReplicaRequest) {
        let mut follow = Self {
            own,
            from,
            follower: Follower::new(log, next),
            step: Step::Reading,
            checked: None,
            ahead: None,
            is_long: false,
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

    /// Whether it waits for [`Self::take_turn`].
    pub fn is_waiting(&self) -> bool {
        matches!(self.step, Step::Waiting { .. })
    }

    /// Whether it is copying a page for which it had to take a turn.
    pub fn has_turn(&self) -> bool {
        self.is_long && !self.is_waiting()
    }

    /// Returns the request for the next page, if it was waiting for its turn.
    pub fn take_turn(&mut self, deadline: Instant) -> Option<ReplicaRequest> {
        let Step::Waiting { next } = self.step else { return None };
        (self.step, self.deadline) = (Step::Reading, deadline);
        Some(self.read(next))
    }

    /// A replica has `cuts` cuts. The page under way may be older, and an idle log gets no other news.
    pub fn note_ahead(&mut self, replica: NodeId, cuts: u64) {
        if self.ahead.is_none_or(|(_, known)| known <= cuts) {
            self.ahead = Some((replica, cuts));
        }
    }

    /// Whether this is the request whose answer it waits for. Those of an earlier try may still be answered.
    pub fn awaits(&self, from: NodeId, request: &LogRequest) -> bool {
        match (&self.step, request) {
            (Step::Reading, LogRequest::Read { .. })
            | (Step::Comparing(..), LogRequest::Advance { .. }) => from == self.from,
            (Step::Reporting(_), LogRequest::Report { .. })
            | (Step::Deciding(_), LogRequest::Decide { .. })
            | (Step::Storing { .. }, LogRequest::CatchUp { .. }) => true,
            _ => false,
        }
    }

    /// Takes the answer that it [awaits](Self::awaits). Returns the next request. `None` means that
    /// it has ended, unless it [is waiting](Self::is_waiting).
    pub fn handle_answer(
        &mut self,
        answer: Option<LogAnswer>,
        deadline: Instant,
    ) -> Option<ReplicaRequest> {
        self.deadline = deadline;
        let log = self.follower.log;
        match (std::mem::replace(&mut self.step, Step::Reading), answer?) {
            (Step::Reading, LogAnswer::Page(page))
                if page.end.is_some() || self.checked.is_some() =>
            {
                Some(self.store(page))
            }
            (Step::Reading, LogAnswer::Page(page)) => {
                self.step = Step::Reporting(page);
                Some(ReplicaRequest::new(self.own, LogRequest::Report { log }))
            }
            (Step::Reporting(page), LogAnswer::Report(report)) => {
                self.checked = Some(report.position);
                if report.accepted.is_none() {
                    return Some(self.store(page));
                }
                self.step = Step::Comparing(page, report);
                Some(ReplicaRequest::new(self.from, LogRequest::Advance { log, number: 0 }))
            }
            (Step::Comparing(page, report), LogAnswer::At(source)) => {
                let Some(decide) = self.decision(*report, source) else {
                    return Some(self.store(page));
                };
                self.step = Step::Deciding(page);
                Some(decide)
            }
            (Step::Deciding(page), LogAnswer::At(_)) => Some(self.store(page)),
            (Step::Storing { is_last }, LogAnswer::At(position)) => {
                let is_between_pages =
                    |it: &LogPosition| it.cuts == position.cuts && it.next < position.next;
                self.checked = self.checked.filter(is_between_pages);
                // Storage takes no page whose events could not be applied.
                if !is_last && self.follower.next() < position.next {
                    (self.step, self.is_long) = (Step::Waiting { next: position.next }, true);
                    self.deadline = deadline.plus_ms(TURN_WAIT_MS);
                    return None;
                }
                let (replica, _) = self.ahead.take().filter(|(_, cuts)| position.cuts < *cuts)?;
                self.from = replica;
                Some(self.read(position.next))
            }
            _ => None,
        }
    }

    /// The request that adds the accepted cut to the log, if it is the source's last one. All ballots from
    /// the deciding one on name the same cut.
    fn decision(&self, report: LogReport, source: LogPosition) -> Option<ReplicaRequest> {
        let (ballot, cut) = report.accepted?;
        let (log, number) = (report.log, report.position.cuts + 1);
        (source.cuts == number && source.ballot <= ballot).then(|| {
            ReplicaRequest::with(
                self.own,
                cut.conditional,
                LogRequest::Decide { log, number, ballot },
            )
        })
    }

    fn store(&mut self, page: LogPage) -> ReplicaRequest {
        self.step = Step::Storing { is_last: page.end.is_some() };
        self.follower.append(self.own, page, 0)
    }

    fn read(&mut self, from: u64) -> ReplicaRequest {
        self.follower.go_on_at(from);
        self.follower.read(&[self.from], LOG_BYTES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use starling_storage::{Ballot, Cut, LogEnd};

    use super::*;

    #[test]
    fn it_takes_the_accepted_cut_only_if_that_is_the_one_that_its_source_has_decided() {
        let ([own, source], log, never) =
            ([1, 2].map(NodeId), LogId::default(), Instant::default());
        let ballot = |round| Ballot { round, node: source };
        for (cuts, round, decides) in [(1, 5, true), (1, 4, true), (1, 6, false), (2, 5, false)] {
            let (mut catch_up, _) = CatchUp::new(own, log, source, 0, never);
            let mut answer = |it| catch_up.handle_answer(Some(it), never).unwrap();
            answer(LogAnswer::Page(LogPage::default()));
            let accepted = Some((ballot(5), Cut::default()));
            answer(LogAnswer::Report(Box::new(LogReport { accepted, ..LogReport::default() })));
            let end = LogPosition { cuts, ballot: ballot(round), ..LogPosition::default() };
            let decide = LogRequest::Decide { log, number: 1, ballot: ballot(5) };
            assert_eq!(answer(LogAnswer::At(end)).body == decide, decides, "{end:?}");
        }
    }

    #[test]
    fn it_waits_for_its_turn_before_a_second_page() {
        let ([own, source], log, never) =
            ([1, 2].map(NodeId), LogId::default(), Instant::default());
        let (mut catch_up, first) = CatchUp::new(own, log, source, 0, never);
        assert_eq!(catch_up.take_turn(never), None);
        catch_up.handle_answer(Some(LogAnswer::Page(LogPage::default())), never).unwrap();
        catch_up.handle_answer(Some(LogAnswer::Report(Box::default())), never).unwrap();
        let position = LogPosition { next: 7, ..LogPosition::default() };
        assert_eq!(catch_up.handle_answer(Some(LogAnswer::At(position)), never), None);
        assert!(
            catch_up.is_waiting() && !catch_up.has_turn() && !catch_up.awaits(source, &first.body)
        );
        let read = LogRequest::Read { log, from: 7, bytes_max: LOG_BYTES_MAX };
        assert_eq!(catch_up.take_turn(never), Some(ReplicaRequest::new(source, read)));
        assert!(catch_up.has_turn());
    }

    #[test]
    fn it_reads_on_if_a_cut_was_decided_after_its_last_page_was_read() {
        let ([own, source, proposer], log, never) =
            ([1, 2, 3].map(NodeId), LogId::default(), Instant::default());
        let (mut catch_up, _) = CatchUp::new(own, log, source, 7, never);
        catch_up.note_ahead(proposer, 4);
        let position = LogPosition { cuts: 3, next: 7, ..LogPosition::default() };
        let mut follow = || {
            let end = Some(LogEnd { position, pending: Vec::new() });
            let page = LogAnswer::Page(LogPage { first: 7, end, ..LogPage::default() });
            assert_eq!(catch_up.handle_answer(Some(page), never).unwrap().to, own);
            catch_up.handle_answer(Some(LogAnswer::At(position)), never)
        };
        let read = LogRequest::Read { log, from: 7, bytes_max: LOG_BYTES_MAX };
        assert_eq!(follow(), Some(ReplicaRequest::new(proposer, read)));
        assert_eq!(follow(), None, "it asks once");
    }
}
