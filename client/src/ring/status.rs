//! [`RingStatus`]: the members of the ring, and the progress of its change.

use std::fmt;
use std::time::Duration;

use starling_clock::NodeId;
use starling_ring::Placement;
use starling_wire::Liveness;

use super::ReplicationChange;

/// The ring, and the progress of its change.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RingStatus {
    /// The number of the epoch. It rises with every step of a change.
    pub epoch: u64,
    /// The phase of the current change.
    pub phase: RingPhase,
    /// Nothing is left to do: the phase is stable, no node is about to leave, and every member
    /// that answers has dropped what moved away.
    pub is_settled: bool,
    /// The members, sorted by id.
    pub members: Vec<RingMember>,
    /// The keyspaces whose number of replicas changes.
    pub replication: Vec<ReplicationChange>,
    /// The approximate number of bytes that the change copies in total.
    pub bytes: u64,
    /// The approximate number of bytes that remain to be copied.
    pub bytes_left: u64,
    /// How fast all nodes together are copying.
    pub bytes_per_second: u64,
    /// The limit on each node's copy rate, in bytes per second.
    pub throttle: Option<u64>,
    /// The members that the change is waiting for, each with a human-readable reason.
    pub waits_for: Vec<(NodeId, String)>,
    /// The epoch that the last recovery began, if there was one.
    pub recovered: Option<u64>,
    /// For [`seated_epoch_of`](crate::seated_epoch_of), which checks it against a digest.
    pub(crate) placement: Placement,
}

impl RingStatus {
    /// The member with this id.
    pub fn member(&self, node: NodeId) -> Option<&RingMember> {
        self.members.iter().find(|member| member.node == node)
    }

    /// Estimates the remaining copy time at the current rate; `None` while nothing is being copied.
    pub fn time_left(&self) -> Option<Duration> {
        let is_copying = self.phase == RingPhase::Copying && self.bytes_per_second > 0;
        is_copying.then(|| Duration::from_secs(self.bytes_left.div_ceil(self.bytes_per_second)))
    }
}

/// The phase of a change of the ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RingPhase {
    /// No data is moving.
    Stable,
    /// The new replicas copy their partitions. Only the old replicas serve requests.
    Copying,
    /// Requests need both the old and the new replicas. This takes seconds.
    Joint,
}

/// A member's role in the ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RingRole {
    /// The node stores data, and stays in the ring.
    Storing,
    /// The node stores no data.
    Spare,
    /// The node stores data in the target layout, but not in the current one.
    Joining,
    /// The node exits once it has handed over its data and its hints.
    Leaving,
    /// The node was declared dead, and its partitions have not moved yet.
    Dead,
}

/// A member in [`RingStatus`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RingMember {
    /// The id of the node.
    pub node: NodeId,
    /// The id that currently determines which partitions the node stores: the id of the node that
    /// it replaced, or else its own.
    pub seat: NodeId,
    /// Its address, as `host:port`.
    pub address: String,
    /// Its zone in the target; may be empty.
    pub zone: String,
    /// Its weight in the target.
    pub weight: u32,
    /// The node's role in the ring.
    pub role: RingRole,
    /// Whether the node is alive, as seen by the node that answered.
    pub liveness: Liveness,
    /// The number of partitions, of all keyspaces, that the node currently stores.
    pub partitions: u64,
    /// The number of partitions that the node stores in the target layout.
    pub target_partitions: u64,
    /// The approximate size of the node's partitions; 0 if the node did not answer.
    pub bytes: u64,
    /// The approximate number of bytes that the node still has to copy.
    pub bytes_left: u64,
}

impl fmt::Display for RingPhase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Stable => "stable",
            Self::Copying => "copying",
            Self::Joint => "joint",
        })
    }
}

impl fmt::Display for RingRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Storing => "storing",
            Self::Spare => "spare",
            Self::Joining => "joining",
            Self::Leaving => "leaving",
            Self::Dead => "dead",
        })
    }
}

#[doc(hidden)] // for nodes
impl From<starling_wire::RingStatus> for RingStatus {
    fn from(status: starling_wire::RingStatus) -> Self {
        let waits_for = status.waits_for.0.into_iter();
        Self {
            epoch: status.epoch,
            phase: match status.phase {
                starling_wire::RingPhase::Stable => RingPhase::Stable,
                starling_wire::RingPhase::Copying => RingPhase::Copying,
                starling_wire::RingPhase::Joint => RingPhase::Joint,
            },
            is_settled: status.is_settled,
            members: status.members.0.into_iter().map(RingMember::of).collect(),
            replication: status.replication.0.into_iter().map(ReplicationChange::of).collect(),
            bytes: status.bytes,
            bytes_left: status.bytes_left,
            bytes_per_second: status.bytes_per_second,
            throttle: status.throttle,
            waits_for: waits_for.map(|(node, why)| (node.0, why.0)).collect(),
            recovered: status.recovered,
            placement: Placement::Hashed,
        }
    }
}

impl RingMember {
    fn of(member: starling_wire::RingMember) -> Self {
        Self {
            node: member.node.0,
            seat: member.seat.0,
            address: member.address.0,
            zone: member.zone.0,
            weight: member.weight,
            role: match member.role {
                starling_wire::RingRole::Storing => RingRole::Storing,
                starling_wire::RingRole::Spare => RingRole::Spare,
                starling_wire::RingRole::Joining => RingRole::Joining,
                starling_wire::RingRole::Leaving => RingRole::Leaving,
                starling_wire::RingRole::Dead => RingRole::Dead,
            },
            liveness: member.liveness,
            partitions: member.partitions,
            target_partitions: member.target_partitions,
            bytes: member.bytes,
            bytes_left: member.bytes_left,
        }
    }
}
