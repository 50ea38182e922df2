//! The status of the ring: each member's report, and what they add up to.

use std::collections::{BTreeMap, BTreeSet};

use starling_clock::NodeId;
use starling_storage::{KeyspaceId, LogId};
use starling_wire::{
    List, PartitionPlacement, ReplicationChange, RingMember, RingPhase, RingResponse, RingRole,
    RingStatus, Text,
};

use super::Reports;
use crate::agreement::first_ring;
use crate::keyspaces::Keyspaces;
use crate::local::storage::StorageAnswer;
use crate::moves::{Moves, Others};
use crate::peer::MemberReport;
use crate::runtime::kernel::Kernel;
use crate::topology::ring::Ring;

/// What this node says about itself; `sizes` is storage's answer.
pub(super) fn report(
    kernel: &Kernel,
    moves: &Moves,
    others: Others<'_>,
    sizes: StorageAnswer,
) -> MemberReport {
    let (sizes, free_bytes) = match sizes {
        StorageAnswer::LogSizes { sizes, free_bytes } => (sizes, free_bytes),
        _ => (BTreeMap::new(), u64::MAX),
    };
    let standstill = moves.standstill(kernel).map(|it| it.to_string());
    let delay = standstill.or_else(|| moves.delay(kernel, others).map(str::to_owned));
    MemberReport {
        epoch: kernel.epoch(),
        reachable: kernel.reachable_members().map(Into::into).collect(),
        free_bytes,
        sizes: sizes.into_iter().map(|(log, size)| (log.keyspace.0, log.partition, size)).collect(),
        learning: moves.learner.left().map(|log| (log.keyspace.0, log.partition)).collect(),
        bytes_per_second: moves.learner.rate(),
        delay: delay.unwrap_or_default().into(),
    }
}

/// How much each member has of each log, in bytes.
pub(super) struct Sizes(BTreeMap<(LogId, NodeId), u64>);

impl Sizes {
    pub(super) fn new(reports: &Reports) -> Self {
        let mut sizes = BTreeMap::new();
        for (&node, report) in reports {
            for &(keyspace, partition, size) in report.sizes.iter() {
                sizes.insert((LogId { keyspace: KeyspaceId(keyspace), partition }, node), size);
            }
        }
        Self(sizes)
    }

    pub(super) fn at(&self, log: LogId, node: NodeId) -> u64 {
        self.0.get(&(log, node)).copied().unwrap_or_default()
    }

    /// The most that one of these replicas has.
    pub(super) fn of(&self, log: LogId, replicas: &[NodeId]) -> u64 {
        replicas.iter().map(|&node| self.at(log, node)).max().unwrap_or_default()
    }
}

pub(super) fn status(kernel: &Kernel, reports: &Reports) -> RingStatus {
    let ring = kernel
        .cluster
        .ring()
        .cloned()
        .unwrap_or_else(|| first_ring(kernel, kernel.keyspaces_stamp));
    let mut members = members(kernel, &ring, reports);
    let (sizes, mut bytes) = (Sizes::new(reports), 0_u64);
    let learning =
        reports.iter().flat_map(|(node, it)| it.learning.iter().map(move |log| (*node, *log)));
    let learning: BTreeSet<_> = learning.collect();
    for sides in kernel.cluster.placements(&kernel.keyspaces) {
        for node in sides.old {
            members.entry(*node).and_modify(|it| it.partitions += 1);
        }
        for &node in sides.new {
            let Some(member) = members.get_mut(&node) else { continue };
            member.target_partitions += 1;
            if sides.is_learner(node) {
                let size = sizes.of(sides.log, sides.old);
                let has_reported = reports.get(&node).is_some_and(|it| it.epoch == kernel.epoch());
                let is_done = has_reported
                    && !learning.contains(&(node, (sides.log.keyspace.0, sides.log.partition)));
                bytes = bytes.saturating_add(size);
                let left = if is_done { 0 } else { size.saturating_sub(sizes.at(sides.log, node)) };
                member.bytes_left = member.bytes_left.saturating_add(left);
            }
        }
    }
    let is_moving = ring.phase() != RingPhase::Stable
        || ring.leavers().next().is_some()
        || kernel.keyspaces.needs_adjusting(&ring);
    let waits_for = waits_for(kernel, &ring, reports, is_moving);
    RingStatus {
        epoch: kernel.epoch(),
        phase: ring.phase(),
        is_settled: !is_moving
            && reports.values().all(|it| it.epoch == kernel.epoch() && it.delay.is_empty()),
        replication: replication(&kernel.keyspaces),
        bytes,
        bytes_left: sum(members.values().map(|it| it.bytes_left)),
        members: members.into_values().collect(),
        bytes_per_second: sum(reports.values().map(|it| it.bytes_per_second)),
        throttle: ring.throttle.1,
        waits_for,
        recovered: ring.recovered,
    }
}

/// Where each partition is and will be, and its size.
pub(super) fn placement(kernel: &Kernel, reports: &Reports) -> RingResponse {
    let (sizes, mut keyspaces) = (Sizes::new(reports), BTreeMap::<&str, Vec<_>>::new());
    let nodes = |nodes: &[NodeId]| nodes.iter().map(|&node| node.into()).collect();
    for sides in kernel.cluster.placements(&kernel.keyspaces) {
        keyspaces.entry(&sides.keyspace.settings.name).or_default().push(PartitionPlacement {
            ring_partition: sides.log.partition,
            replicas: nodes(sides.old),
            target: nodes(sides.new),
            bytes: sizes.of(sides.log, sides.old),
        });
    }
    let keyspaces = keyspaces.into_iter().map(|(name, placed)| (name.into(), placed.into()));
    RingResponse::Placement(keyspaces.collect())
}

/// The keyspaces whose number of replicas is about to change.
pub(super) fn replication(keyspaces: &Keyspaces) -> List<ReplicationChange> {
    let changes = keyspaces.iter().map(|it| ReplicationChange {
        keyspace: it.settings.name.clone(),
        from: it.settings.replication,
        to: keyspaces.target_replication(it),
    });
    changes.filter(|change| change.from != change.to).collect()
}

fn members(kernel: &Kernel, ring: &Ring, reports: &Reports) -> BTreeMap<NodeId, RingMember> {
    let members = ring.members().iter().map(|(&node, member)| {
        let role = match ring.target().map(|target| target.member(node)) {
            _ if ring.is_dead(node) => RingRole::Dead,
            _ if member.is_leaving => RingRole::Leaving,
            _ if ring.current().member(node).is_some() => RingRole::Storing,
            Some(Some(_)) => RingRole::Joining,
            _ => RingRole::Spare,
        };
        let current = ring.current();
        let seat = current.members().binary_search_by_key(&node, |it| it.node).ok();
        let member = RingMember {
            node: node.into(),
            seat: seat.map_or(node, |at| current.seats()[at]).into(),
            address: kernel.membership.address(node).unwrap_or(&member.address).into(),
            zone: member.zone.as_str().into(),
            weight: member.weight,
            role,
            liveness: kernel.membership.liveness(node),
            partitions: 0,
            target_partitions: 0,
            bytes: reports.get(&node).map_or(0, |it| sum(it.sizes.iter().map(|(.., size)| *size))),
            bytes_left: 0,
        };
        (node, member)
    });
    members.collect()
}

fn waits_for(
    kernel: &Kernel,
    ring: &Ring,
    reports: &Reports,
    is_moving: bool,
) -> List<(starling_wire::WireNode, Text)> {
    let why = |&node: &NodeId| {
        let why = match reports.get(&node) {
            _ if ring.is_dead(node) && ring.phase() == RingPhase::Stable => {
                format!(
                    "it is dead, and its partitions have not moved: `starling ring replace {node} NEW --dead`, or `starling ring remove {node} --dead` once the other nodes suffice"
                )
            }
            None if is_moving && kernel.membership.is_stalled(node) => {
                format!(
                    "its disk is stalled: mend it, or stop the node and `starling ring remove {node} --dead`"
                )
            }
            None if is_moving && !ring.is_dead(node) => {
                format!("it does not answer: start it, or `starling ring remove {node} --dead`")
            }
            Some(report) if report.epoch < kernel.epoch() && report.delay.is_empty() => {
                "it is storing the new ring".to_owned()
            }
            report => report.map(|it| it.delay.0.clone()).filter(|delay| !delay.is_empty())?,
        };
        Some((node.into(), why.into()))
    };
    ring.members().keys().filter_map(why).collect()
}

/// Peers are not trusted to keep their numbers small.
fn sum(numbers: impl Iterator<Item = u64>) -> u64 {
    numbers.fold(0, u64::saturating_add)
}
