//! [`Reminders`]: repeats the decision on a cut with ordered writes until every replica has the cut.
//!
//! The events of ordered writes reach a replica only with their cut. Without reminders, a replica that has
//! missed the last cut of an idle log would learn of it only from the next round of floors.

use std::collections::BTreeMap;

use starling_clock::NodeId;
use starling_storage::{Ballot, LogId, LogRequest};

use crate::clock::instant::Instant;
use crate::logs::log_link::ReplicaRequest;
use crate::runtime::kernel::Kernel;

/// The time between two reminders, in milliseconds.
const INTERVAL_MS: u64 = 1_000;

/// The decided cuts that replicas have yet to confirm.
#[derive(Debug, Default)]
pub(super) struct Reminders {
    /// The number and the ballot of the last such cut that a replica has not confirmed.
    owed: BTreeMap<(NodeId, LogId), (u64, Ballot)>,
    next_at: Option<Instant>,
}

impl Reminders {
    /// `node` may not have this decided cut.
    pub(super) fn note_owed(&mut self, now: Instant, node: NodeId, log: LogId, cut: (u64, Ballot)) {
        self.owed.insert((node, log), cut);
        self.next_at.get_or_insert(now.plus_ms(INTERVAL_MS));
    }

    /// `node` has this many cuts of a log.
    pub(super) fn note_reached(&mut self, node: NodeId, log: LogId, cuts: u64) {
        if self.owed.get(&(node, log)).is_some_and(|(number, _)| *number <= cuts) {
            self.owed.remove(&(node, log));
            self.next_at.take_if(|_| self.owed.is_empty());
        }
    }

    /// The reminder for `node` about a log, if it is owed one.
    pub(super) fn reminder(&self, node: NodeId, log: LogId) -> Option<ReplicaRequest> {
        let &(number, ballot) = self.owed.get(&(node, log))?;
        Some(ReplicaRequest::new(node, LogRequest::Decide { log, number, ballot }))
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.next_at
    }

    /// The reminders that are due.
    pub(super) fn handle_timeout(&mut self, kernel: &Kernel) -> Vec<ReplicaRequest> {
        let now = kernel.now.mono;
        if self.next_at.is_none_or(|at| now < at) {
            return Vec::new();
        }
        self.owed
            .retain(|&(node, log), _| kernel.own_homes_of(log).is_some_and(|it| it.contains(node)));
        self.next_at = (!self.owed.is_empty()).then(|| now.plus_ms(INTERVAL_MS));
        let there = self.owed.keys().filter(|(node, _)| kernel.membership.is_reachable(*node));
        there.filter_map(|&(node, log)| self.reminder(node, log)).collect()
    }
}
