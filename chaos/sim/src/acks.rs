//! Records which home replicas lack a write when it is acked, after a disk was replaced or in
//! a joint epoch.
//!
//! A read seldom catches an ack that counts what a lost disk had, since repair brings the event
//! back within seconds. So the replicas are checked when the ack is sent.

use starling_clock::{NodeId, Stamp};
use starling_wire::RingPhase;

use super::world::World;
use crate::history::{Command, LackingAck, Sides};

impl World {
    /// Records the home replicas that lack the write that a node acks in an epoch.
    pub(super) fn note_ack(&mut self, operation: usize, stamp: Stamp, epoch: u64) {
        let Some(ring) = self.history.rings.get(&epoch) else { return };
        let is_joint = ring.phase == RingPhase::Joint;
        if !is_joint && !self.nodes.iter().any(|node| node.renewed) {
            return;
        }
        // A script's requests are not recorded.
        let Some(asked) = self.history.operations.get(operation) else { return };
        let Command::Write { key, condition, .. } = &asked.command else { return };
        // A cut of an earlier epoch may have decided it, or of one that this node has not heard of.
        let install = self.history.installs.iter().rfind(|it| it.node == asked.coordinator);
        let is_older = asked.attempt > 0 || install.is_some_and(|it| asked.from_us <= it.at_us);
        if condition.is_some() && (is_older || epoch < self.epoch()) && 1 < epoch {
            return;
        }
        let Some(facts) = self.history.keyspaces.get(&asked.keyspace) else { return };
        // The id of a keyspace is known once a node knows it.
        if self.unnoted.contains(&asked.keyspace) {
            return;
        }
        let partition = facts.partitioning.ring_partition_of(key);
        // A retry is acked with the stamp of its first attempt. Every replica has proved that
        // it had what is below the floor, and may have dropped it since.
        if stamp < self.floor_of(partition) {
            return;
        }
        let lacks = |home: &NodeId| {
            let node = &self.nodes[self.index_of(*home)];
            let running = node.running.as_ref().filter(|running| {
                // In a later epoch it may have dropped the partition.
                let is_behind = running.core.cluster().epoch().number() <= epoch;
                is_behind
                    && !node.damaged
                    && !running.poisoned
                    && running.core.disks().is_complete()
            });
            running.is_some_and(|running| {
                let view = running.writer.storage().view();
                let newest = view.newest_stamp(partition, facts.id, key);
                newest.is_ok_and(|newest| newest < Some(stamp))
            })
        };
        let Some(sides) = ring.sides.get(&asked.keyspace) else { return };
        let Sides { old, new } = &sides[usize::try_from(partition).expect("partitions are few")];
        let learners = new.iter().filter(|node| is_joint && !old.contains(node));
        let lacking: Vec<NodeId> = old.iter().chain(learners).copied().filter(lacks).collect();
        if !lacking.is_empty() {
            self.history.lacking_acks.push(LackingAck { operation, lacking });
        }
    }
}
