//! Restores a replica's votes after its disk was replaced, even on idle logs.
//!
//! The disk may vote again a few cuts after the last one on which the lost disk can have voted
//! (`admission.rs`). It asks the others to make these cuts, of no events if there are none.
//! Otherwise the replacement of a second disk, however much later, could leave an idle log with too
//! few votes for ever.

use starling_clock::NodeId;
use starling_storage::{LogEnd, LogId, LogPage, LogPosition, LogReport, LogRequest};

use super::admission::{Admission, CUTS_UNKNOWN};
use super::attempt::Ask;
use super::{Cuts, TIMEOUT_MS, homes};
use crate::kernel::{Kernel, Phase};
use crate::limits::FOLLOWED_LOGS_MAX;
use crate::quorum::Homes;

/// How often the logs without a vote are looked at, in milliseconds.
const REJOIN_MS: u64 = 200;
/// How often to look whether there are any, in milliseconds.
const LOOK_MS: u64 = 1_000;

impl Cuts {
    /// Looks at the logs on which this disk may not vote yet.
    pub(super) fn rejoin(&mut self, kernel: &mut Kernel) {
        let now = kernel.now.mono;
        self.rejoin_at = now.plus_ms(LOOK_MS);
        let disks = &kernel.disks;
        if !disks.has_predecessor() || !disks.is_complete() || kernel.phase != Phase::Serving {
            return;
        }
        let mut logs = Vec::new();
        for keyspace in kernel.keyspaces.iter() {
            let partitioning = kernel.cluster.partitioning(keyspace);
            let partitions = (0..partitioning.count()).map(|it| partitioning.ring_partition(it));
            logs.extend(partitions.map(|partition| LogId { keyspace: keyspace.id, partition }));
        }
        logs.sort_unstable();
        self.voting.retain(|log| logs.binary_search(log).is_ok());
        logs.retain(|log| !self.voting.contains(log) && homes(kernel, *log).is_some());
        if logs.is_empty() {
            self.has_votes = true;
        } else {
            self.rejoin_at = now.plus_ms(REJOIN_MS);
        }
        for log in logs {
            let request = LogRequest::Report { log };
            self.ask(Ask { to: kernel.node(), copies: Vec::new(), request });
        }
    }

    /// Whether this disk could vote on all logs once: until then, the loss of another one may stop
    /// them.
    pub(crate) fn has_votes(&self, kernel: &Kernel) -> bool {
        self.has_votes || !kernel.disks.has_predecessor()
    }

    /// Takes the next step towards a vote on this log.
    pub(super) fn regain_vote(&mut self, kernel: &Kernel, homes: &Homes, report: &LogReport) {
        let (own, log, position) = (kernel.node(), report.log, report.position);
        let keyspace = kernel.keyspaces.get_id(log.keyspace);
        let is_newer = keyspace.is_some_and(|it| self.disk_since < it.created.time);
        let others = homes.iter().filter(|&node| node != own);
        let others = others.filter(|&node| kernel.membership.is_reachable(node));
        let others: Vec<NodeId> = others.collect();
        if 0 < report.votes_from {
            let number = report.votes_from - 1;
            for &to in &others {
                let request = LogRequest::Advance { log, number };
                self.ask(Ask { to, copies: Vec::new(), request });
            }
        }
        if report.votes_from == 0 && is_newer || homes.iter().count() == 1 {
            // The lost disk has not voted, or nobody else has.
            let end = Some(LogEnd { position, pending: report.pending.clone() });
            let page = LogPage { first: position.next, end, ..LogPage::default() };
            let request = LogRequest::CatchUp { log, page, votes_from: 1 };
            self.ask(Ask { to: own, copies: Vec::new(), request });
        } else if self.admissions.len() < FOLLOWED_LOGS_MAX {
            let deadline = kernel.now.mono.plus_ms(TIMEOUT_MS);
            let admission = Admission::new(own, report, homes.iter().count(), deadline);
            for other in others {
                self.ask(admission.question(other));
            }
            self.admissions.insert(log, admission);
        }
    }

    /// Somebody waits for the log, which ends at `position` here, to have `number` cuts.
    pub(super) fn advance(&mut self, log: LogId, position: &LogPosition, number: u64) {
        if position.cuts < number {
            self.wanted.insert(log, number.min(position.cuts + CUTS_UNKNOWN));
            self.has_news = true;
        }
    }

    /// Whether a replica waits for the next cut of the log, whatever is in it.
    pub(super) fn is_cut_awaited(&mut self, report: &LogReport) -> bool {
        let number = self.wanted.get(&report.log).copied().unwrap_or(0);
        let is_awaited = report.position.cuts < number;
        if !is_awaited {
            self.wanted.remove(&report.log);
        }
        is_awaited
    }
}
