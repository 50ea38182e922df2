//! [`Deferred`]: the decisions on cuts that wait for the next message about logs to their replica.
//!
//! A replica serves reads of plain writes without knowing the decision on their cut. Only its consumers need
//! the decision. So unless the replica has reported a consumer, the decision gets no message of its own.
//!
//! This affects only speed: a replica that never learns of a decision gets it from the next cut or a takeover.

use std::collections::BTreeMap;

use starling_clock::NodeId;

use super::ReplicaRequest;
use crate::clock::instant::Instant;

/// The longest time for which a decision waits, in milliseconds.
const WAIT_MS_MAX: u64 = 10;
/// How long a replica's report of a consumer counts, in milliseconds. Each of its votes repeats the report.
const REPORT_VALID_MS: u64 = 1_000;

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Deferred {
    /// For each replica, when its decisions must leave, and those decisions in their order.
    waiting: BTreeMap<NodeId, (Instant, Vec<ReplicaRequest>)>,
    /// Until when each replica counts as having a consumer.
    has_consumer_until: BTreeMap<NodeId, Instant>,
}

impl Deferred {
    /// Notes that a consumer at `replica` waits for a log that this node has asked about.
    pub(super) fn note_consumer(&mut self, now: Instant, replica: NodeId) {
        self.has_consumer_until.retain(|_, until| now < *until);
        self.has_consumer_until.insert(replica, now.plus_ms(REPORT_VALID_MS));
    }

    pub(super) fn has_consumer(&self, now: Instant, replica: NodeId) -> bool {
        self.has_consumer_until.get(&replica).is_some_and(|until| now < *until)
    }

    pub(super) fn push(&mut self, now: Instant, decision: ReplicaRequest) {
        let new_entry = || (now.plus_ms(WAIT_MS_MAX), Vec::new());
        let (_, decisions) = self.waiting.entry(decision.to).or_insert_with(new_entry);
        decisions.push(decision);
    }

    /// Removes the decisions that wait for a message to `replica`.
    pub(super) fn take(&mut self, replica: NodeId) -> Vec<ReplicaRequest> {
        self.waiting.remove(&replica).map_or_default(|(_, decisions)| decisions)
    }

    /// The replica whose decisions must leave first, and when.
    pub(super) fn next_due(&self) -> Option<(Instant, NodeId)> {
        self.waiting.iter().map(|(replica, (at, _))| (*at, *replica)).min()
    }
}
