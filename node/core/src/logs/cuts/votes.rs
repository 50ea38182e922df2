//! Whether this disk may vote on a log, and how it gets that right back.
//!
//! A disk that replaces a lost one has forgotten how that one voted. It may vote again a few cuts
//! after the last one on which the lost disk can have voted (`rejoin.rs`). It asks the others to
//! make these cuts, of no events if there are none. Otherwise the replacement of a second disk,
//! however much later, could leave an idle log with too few votes for ever.

use starling_mutation::{self as mutation, Mutation};
use starling_storage::{LogAnswer, LogEnd, LogReport, LogRequest};

use super::Cuts;
use super::log::Replicas;
use super::rejoin::grant_vote;
use crate::base::limits::FOLLOWED_LOGS_MAX;
use crate::logs::log_link::{ReplicaRequest, Requester};
use crate::runtime::kernel::Kernel;

impl Cuts {
    /// Takes the next step towards a vote on an idle log.
    pub(super) fn regain_vote(&mut self, kernel: &Kernel, replicas: Replicas, report: &LogReport) {
        let LogReport { log, position, votes_from, .. } = *report;
        if votes_from > 0 {
            for &to in &replicas.others {
                let request = LogRequest::Advance { log, number: votes_from - 1 };
                self.ask(Requester::Nobody, ReplicaRequest::new(to, request));
            }
        }
        let keyspace = kernel.keyspaces.get_id(log.keyspace);
        let is_newer = keyspace.is_some_and(|it| kernel.disk_since < it.created.time);
        if votes_from == 0 && is_newer || replicas.quorum.homes().iter().count() == 1 {
            // The lost disk has not voted, or nobody else has.
            let end = LogEnd { position, pending: report.pending.clone() };
            self.ask(
                Requester::Rejoin,
                ReplicaRequest::new(kernel.node(), grant_vote(log, end, 1)),
            );
        } else if self.rejoining < FOLLOWED_LOGS_MAX {
            self.update(kernel, log, |state, cx| state.rejoin(cx, replicas, report));
        }
    }
}

/// Storage's answer as a peer gets it: a report counts as a vote, and a page says whether there
/// could be one. A disk without a vote only names the events that the next cut must not pass.
pub(super) fn as_voter(kernel: &Kernel, answer: LogAnswer) -> Option<LogAnswer> {
    match answer {
        LogAnswer::Report(report) if !may_vote(kernel, &report) => {
            let LogReport { mut pending, position, .. } = *report;
            pending.retain(|stamp| position.up_to < *stamp);
            (!pending.is_empty()).then_some(LogAnswer::Lacks(pending))
        }
        LogAnswer::Page(mut page) => {
            let is_voter = page
                .end
                .as_ref()
                .is_none_or(|end| may_vote_on(kernel, end.position.cuts + 1, page.votes_from));
            page.votes_from = u64::from(is_voter);
            if !kernel.features().has_removed_pages() {
                page.removed_before = 0;
            }
            Some(LogAnswer::Page(page))
        }
        answer => Some(answer),
    }
}

/// Whether this disk may vote on the next cut.
pub(super) fn may_vote(kernel: &Kernel, report: &LogReport) -> bool {
    may_vote_on(kernel, report.position.cuts + 1, report.votes_from)
}

fn may_vote_on(kernel: &Kernel, cut: u64, votes_from: u64) -> bool {
    !kernel.disks.has_predecessor()
        || mutation::is(Mutation::VoteAtOnce)
        || (0 < votes_from && votes_from <= cut)
}
