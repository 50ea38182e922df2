//! [`Follower`]: reads a log from other replicas, a page at a time. Catching up, a new disk, a move and a backfill
//! all copy a log with it.
//!
//! Invariants:
//!
//! - It keeps to a source for as long as that has the next offset.
//! - It passes over offsets only when no source has them, and over as few as possible.
//!
//! No IO, no clock.

use std::collections::BTreeMap;

use starling_clock::NodeId;
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{LogId, LogPage, LogRequest};

use crate::logs::log_link::ReplicaRequest;

/// What a page is good for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fit {
    /// It begins at the next offset.
    Next,
    /// It begins later, and no source has more.
    AfterGap,
    /// Another source may have more: read again.
    TryAnother,
}

/// A position in a log that is being copied. Its owner names the sources in each call, best
/// first, and at least one.
#[derive(Debug)]
pub(crate) struct Follower {
    pub(crate) log: LogId,
    next: u64,
    /// The sources that lack the next offset, and the first one that each has after it.
    skips: BTreeMap<NodeId, u64>,
    /// Counts the changes of the source.
    turn: usize,
}

impl Follower {
    pub(crate) fn new(log: LogId, next: u64) -> Self {
        Self { log, next, skips: BTreeMap::new(), turn: 0 }
    }

    /// The offset that it wants.
    pub(crate) fn next(&self) -> u64 {
        self.next
    }

    pub(crate) fn go_on_at(&mut self, next: u64) {
        self.next = next;
        self.skips.clear();
    }

    /// Each in turn that is not known to lack the next offset; then the one that lacks the least.
    pub(crate) fn source(&self, sources: &[NodeId]) -> NodeId {
        let in_turn = sources.iter().cycle().skip(self.turn % sources.len()).take(sources.len());
        *in_turn.min_by_key(|node| self.skips.get(node)).expect("there is one")
    }

    /// Asks for the next page.
    pub(crate) fn read(&self, sources: &[NodeId], bytes_max: usize) -> ReplicaRequest {
        let from = self.next.max(mutation::is(Mutation::SkipArchive).into());
        ReplicaRequest::new(
            self.source(sources),
            LogRequest::Read { log: self.log, from, bytes_max },
        )
    }

    /// The source has failed.
    pub(crate) fn change_source(&mut self) {
        self.turn += 1;
        self.skips.clear();
    }

    pub(crate) fn handle_page(&mut self, sources: &[NodeId], from: NodeId, page: &LogPage) -> Fit {
        let has_gap = self.next < page.first;
        if has_gap {
            // Retention may go on meanwhile, so the best one is asked only once more.
            let was_best = self.skips.insert(from, page.first).is_some();
            let may_have_more =
                |node| self.skips.get(node).is_none_or(|it| !was_best && *it < page.first);
            if sources.iter().any(may_have_more) {
                return Fit::TryAnother;
            }
        }
        self.turn = sources.iter().position(|node| *node == from).unwrap_or_default();
        self.skips.clear();
        if has_gap { Fit::AfterGap } else { Fit::Next }
    }

    /// Asks the node `own` to apply the events of a page, and to continue its log with them.
    pub(crate) fn append(&self, own: NodeId, page: LogPage, votes_from: u64) -> ReplicaRequest {
        let copies = page.events.iter().map(|(event, _)| event.clone()).collect();
        ReplicaRequest::with(own, copies, LogRequest::CatchUp { log: self.log, page, votes_from })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Who is asked for offset 5, and with what result, if the sources begin at these offsets.
    fn asked(firsts: [u64; 3]) -> (Vec<u64>, Fit) {
        let (mut follower, mut asked) = (Follower::new(LogId::default(), 5), Vec::new());
        let sources = [0, 1, 2].map(NodeId);
        loop {
            let from = follower.source(&sources);
            asked.push(from.0);
            let page =
                LogPage { first: firsts[usize::try_from(from.0).unwrap()], ..LogPage::default() };
            match follower.handle_page(&sources, from, &page) {
                Fit::TryAnother => {}
                fit => return (asked, fit),
            }
        }
    }

    #[test]
    fn it_passes_over_only_what_no_source_has() {
        assert_eq!(asked([5, 5, 5]), (vec![0], Fit::Next));
        assert_eq!(asked([9, 7, 5]), (vec![0, 1, 2], Fit::Next));
        assert_eq!(asked([9, 7, 8]), (vec![0, 1, 2, 1], Fit::AfterGap));
        assert_eq!(asked([9, 9, 9]), (vec![0, 1, 2], Fit::AfterGap));
    }
}
