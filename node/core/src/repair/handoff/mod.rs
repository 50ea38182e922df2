//! `Handoff`: hinted handoff. A *hint* is an event that this node keeps for a replica that missed
//! it. This file tracks which peers have hints due, and starts their delivery.
//!
//! Invariants:
//!
//! - While the node is serving, delivery starts at once for every reachable peer that has hints.
//! - A hint follows its partition, because it may be the only copy of a write at level ANY. If its
//!   target is no longer a replica of the partition, it becomes a hint for each current replica. If
//!   all of those are dead, it is parked until the ring switches to the new placement.

mod delivery;
pub mod replay;

use std::collections::BTreeMap;

use starling_clock::NodeId;
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{Event, HINTS_PARKED};

use crate::base::types::Output;
use crate::local::storage::StorageRequest;
use crate::repair::handoff::delivery::Delivery;
use crate::repair::handoff::replay::{Deliveries, Replay};
use crate::runtime::context::drive_ready;
use crate::runtime::kernel::{HINT, Kernel, Phase};
use crate::runtime::operations::{OperationIds, Operations};
use crate::topology::ring::Ring;

/// The subsystem for hints: it stores them, and delivers them when their targets are reachable
/// again.
#[derive(Debug)]
pub(crate) struct Handoff {
    pub(crate) operations: Operations<Delivery>,
    deliveries: Deliveries,
    /// The targets that may have hints from an earlier ring epoch. Each has the value of
    /// `last_owed` from when it last got such hints.
    owed: BTreeMap<NodeId, u64>,
    last_owed: u64,
}

impl Handoff {
    pub(crate) fn new(kernel: &Kernel, ids: &mut OperationIds) -> Self {
        let operations = Operations::new(ids);
        let mut handoff = Self {
            operations,
            deliveries: Deliveries::default(),
            owed: BTreeMap::new(),
            last_owed: 0,
        };
        handoff.handle_members(kernel);
        handoff
    }

    /// Marks all current and former members as due, because an earlier run or epoch may have left
    /// hints for any of them.
    pub(crate) fn handle_members(&mut self, kernel: &Kernel) {
        let gone = kernel.cluster.ring().into_iter().flat_map(Ring::gone);
        for node in kernel.cluster.members().chain(gone) {
            self.deliveries.note_hint(node);
            if kernel.cluster.ring().is_some() {
                self.owe(node);
            }
        }
        self.owed.remove(&HINTS_PARKED);
        if kernel.cluster.ring().is_some() && has_replicas_for_all(kernel) {
            self.deliveries.note_hint(HINTS_PARKED);
            self.owe(HINTS_PARKED);
        }
    }

    /// Starts to deliver the hints that storage holds now. [`Self::is_readdressing`] tells when they
    /// are gone.
    pub(crate) fn flush(&mut self, kernel: &Kernel) {
        for node in kernel.cluster.members() {
            self.deliveries.note_hint(node);
            self.owe(node);
        }
    }

    /// Whether hints from before the last flush are left, or hints from earlier epochs. Those may be
    /// addressed to nodes that are no longer replicas of their partitions.
    pub(crate) fn is_readdressing(&self) -> bool {
        !self.owed.is_empty()
    }

    fn owe(&mut self, target: NodeId) {
        self.last_owed += 1;
        self.owed.insert(target, self.last_owed);
    }

    /// Whether storage holds no hints.
    pub(crate) fn is_idle(&self) -> bool {
        self.operations.len() == 0 && !self.deliveries.has_due()
    }

    /// Builds the request that stores a hint for `target`. The caller must send it to storage at
    /// once.
    pub(crate) fn request(
        &mut self,
        kernel: &mut Kernel,
        target: NodeId,
        event: Event,
        sync: bool,
    ) -> StorageRequest {
        kernel.counters.hints += 1;
        self.deliveries.note_hint(target);
        StorageRequest::Hint { targets: vec![target], event, sync }
    }

    /// Stores a hint without waiting for the result.
    pub(crate) fn store(&mut self, kernel: &mut Kernel, target: NodeId, event: Event) {
        // Batches and expiries get no hints, because they must arrive in log order: a replica
        // treats the latest change from a producer as that producer's last batch.
        if !event.role().gets_hints() {
            return;
        }
        let request = self.request(kernel, target, event, false);
        kernel.outputs.push_back(Output::Storage { ticket: HINT, request });
    }

    /// Starts to deliver hints to all reachable peers that may have some.
    fn start(&mut self, kernel: &Kernel) {
        while let Some(target) = self.next(kernel) {
            self.deliveries.begin(target);
            let timeout_ms = kernel.limits.hint_batch_timeout_ms;
            let retry_ms = kernel.limits.retry_ms;
            self.operations.launch(Delivery::new(Replay::new(target, timeout_ms, retry_ms)));
        }
    }

    /// The next reachable peer or former member that may have hints and has no delivery in
    /// progress.
    pub(crate) fn next(&self, kernel: &Kernel) -> Option<NodeId> {
        // This runs after every input, and usually no hints are due, so return early.
        if !self.deliveries.has_due()
            || kernel.phase != Phase::Serving
            || mutation::is(Mutation::NoConvergence)
        {
            return None;
        }
        self.deliveries.due().find(|&target| match target {
            HINTS_PARKED => has_replicas_for_all(kernel),
            _ => kernel.membership.is_reachable(target) || !kernel.cluster.is_member(target),
        })
    }

    /// Drives the operations that are ready.
    pub(crate) fn drive(&mut self, kernel: &mut Kernel) {
        self.start(kernel);
        drive_ready!(self.operations, kernel, |context, work| self.drive_delivery(context, work));
    }
}

/// Whether every partition is sure to have a replica that has not been declared dead.
fn has_replicas_for_all(kernel: &Kernel) -> bool {
    let cluster = &kernel.cluster;
    cluster.epoch().members().iter().all(|member| cluster.is_member(member.node))
}
