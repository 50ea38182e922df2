//! [`Sweep`]: looks at a set of logs again and again, until each has reached a goal on this node.
//!
//! Invariants:
//!
//! - Only answers to its own requests count: an earlier one may tell a position from before a
//!   drain.
//! - A log that has reached the goal stays there.

use std::collections::{BTreeMap, BTreeSet};

use starling_clock::{HybridTime, NodeId, Stamp};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{LogAnswer, LogId, LogReport, LogRequest};

use crate::clock::instant::Instant;
use crate::logs::cuts::Cuts;
use crate::logs::log_link::{Answered, LogLink, ReplicaRequest, Requester};
use crate::runtime::kernel::Kernel;

/// Requests without an answer are sent again after this many milliseconds.
const ANSWER_TIMEOUT_MS: u64 = 1000;

/// What each log is to reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Goal {
    /// As many cuts as any home replica had when the sweep began.
    Follow,
    /// A cut that ends at or after this fence, and nothing pending up to it.
    Drain(Stamp),
    /// As `Follow`, once all are drained up to this fence.
    CatchUp(Stamp),
}

/// A log that has not reached the goal.
#[derive(Debug, Default)]
struct Open {
    /// The other home replicas that have not said how far they are.
    unheard: BTreeSet<NodeId>,
    /// The most cuts that one has, and which one.
    mark: Option<(u64, NodeId)>,
    /// How many requests are open, and until when they are waited for.
    asked: usize,
    until: Instant,
    /// This replica's last report said that the log lacks records.
    is_lacking: bool,
}

/// A set of logs that are polled until each has reached a goal.
#[derive(Debug)]
pub(crate) struct Sweep {
    /// Tells its answers from those to other sweeps.
    pub(crate) requester: Requester,
    pub(crate) goal: Goal,
    pub(crate) began: Instant,
    open: BTreeMap<LogId, Open>,
}

impl Sweep {
    pub(crate) fn new(
        kernel: &Kernel,
        requester: Requester,
        goal: Goal,
        logs: BTreeSet<LogId>,
    ) -> Self {
        let open = |log| {
            let homes = kernel
                .homes_of(log)
                .filter(|_| !matches!(goal, Goal::Drain(_)))
                .unwrap_or_default();
            let unheard = homes.iter().filter(|&node| node != kernel.node()).collect();
            (log, Open { unheard, ..Open::default() })
        };
        Self { requester, goal, began: kernel.now.mono, open: logs.into_iter().map(open).collect() }
    }

    /// How many logs have not reached the goal.
    pub(crate) fn left(&self) -> usize {
        self.open.len()
    }

    pub(crate) fn is_open(&self, log: LogId) -> bool {
        self.open.contains_key(&log)
    }

    /// The logs that have not reached the goal, each with the reason as a clause.
    pub(crate) fn reasons(&self) -> impl Iterator<Item = (LogId, String)> {
        let reason = |open: &Open| match (open.unheard.first(), self.goal, open.mark) {
            (Some(node), ..) => format!("node {node} does not say where its log ends"),
            _ if open.is_lacking => "the log lacks records that no replica has sent yet".to_owned(),
            (_, Goal::Drain(_), _) | (.., None) => {
                "the replicas do not agree on the log's last events".to_owned()
            }
            (.., Some((_, source))) => format!("the log does not catch up with node {source}"),
        };
        self.open.iter().map(move |(log, open)| (*log, reason(open)))
    }

    /// Asks about each log that is left.
    pub(crate) fn ask(&mut self, kernel: &Kernel, link: &mut LogLink) {
        let (now, requester) = (kernel.now.mono, self.requester);
        for (&log, open) in &mut self.open {
            if (open.asked > 0 && now < open.until) || kernel.transition.learning().contains(&log) {
                continue;
            }
            (open.asked, open.until) = (1, now.plus_ms(ANSWER_TIMEOUT_MS));
            link.ask(requester, ReplicaRequest::new(kernel.node(), LogRequest::Report { log }));
            for &to in open.unheard.iter().filter(|node| kernel.membership.is_reachable(**node)) {
                open.asked += 1;
                // Every log has that many cuts, so this only asks where it ends.
                link.ask(
                    requester,
                    ReplicaRequest::new(to, LogRequest::Advance { log, number: 0 }),
                );
            }
        }
    }

    pub(crate) fn handle_answer(&mut self, kernel: &Kernel, cuts: &mut Cuts, answered: Answered) {
        let Answered { from, request, answer, .. } = answered;
        let Some((log, open)) = request.log().and_then(|log| Some((log, self.open.get_mut(&log)?)))
        else {
            return;
        };
        open.asked = open.asked.saturating_sub(1);
        let report = match answer {
            Some(LogAnswer::At(position)) if open.unheard.remove(&from) => {
                open.mark = open.mark.max(Some((position.cuts, from)));
                return;
            }
            Some(LogAnswer::Report(report)) => report,
            _ => return,
        };
        let position = report.position;
        open.is_lacking = report.is_lacking;
        match (self.goal, open.mark) {
            (Goal::Drain(fence), _) if !is_drained(&report, fence) => {
                cuts.advance(kernel, log, &position, position.cuts + 1);
            }
            (_, Some((mark, source))) if position.cuts < mark => {
                cuts.catch_up(kernel, log, source, position.next);
            }
            // A replica that leaves may have the only copy.
            _ if report.is_lacking && kernel.own_homes_of(log).is_some() => {}
            _ if open.unheard.is_empty() => _ = self.open.remove(&log),
            _ => {}
        }
    }
}

/// A stamp above all that this node has given, taken or closed.
pub(crate) fn fence(kernel: &Kernel) -> Stamp {
    let now = HybridTime::new(kernel.time.known_ms(kernel.now).min(HybridTime::PHYSICAL_MS_MAX), 0);
    let time = if mutation::is(Mutation::FenceBelowClosed) {
        HybridTime::ZERO
    } else {
        kernel.time.clock.last().max(now)
    };
    Stamp::new(time, NodeId(u64::MAX))
}

/// Passing the fence takes a cut, which settles any that the old side alone has accepted, and covers
/// every watermark that it has given.
fn is_drained(report: &LogReport, fence: Stamp) -> bool {
    let has_cut = fence <= report.position.up_to || mutation::is(Mutation::NoCutAfterFence);
    has_cut && fence <= report.up_to && report.pending.iter().all(|stamp| fence < *stamp)
}
