//! [`RingStatus`]: the members of the ring, and the progress of its change.

use std::fmt;
use std::time::Duration;

use starling_clock::NodeId;
use starling_wire::Liveness;

use super::ReplicationChange;

/// The ring, and the progress of its change.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RingStatus {
    /// The number of the epoch. It rises with every step of a change.
    pub epoch: u64,
    /// The phase.
    pub phase: RingPhase,
    /// Nothing is left to do: the phase is stable, no node is about to leave, and every member
    /// that answers has dropped what moved away.
    pub is_settled: bool,
    /// Sorted by id.
    pub members: Vec<RingMember>,
    /// The keyspaces whose number of replicas changes.
    pub replication: Vec<ReplicationChange>,
    /// About how many bytes the change copies in all.
    pub bytes: u64,
    /// About how many of them are left.
    pub bytes_left: u64,
    /// How fast all nodes together are copying.
    pub bytes_per_second: u64,
    /// The limit for each node, in bytes per second.
    pub throttle: Option<u64>,
    /// The members that the change waits for, and why, for people.
    pub waits_for: Vec<(NodeId, String)>,
    /// The epoch that the last recovery began, if there was one.
    pub recovered: Option<u64>,
}

impl RingStatus {
    /// The member with this id.
    pub fn member(&self, node: NodeId) -> Option<&RingMember> {
        self.members.iter().find(|member| member.node == node)
    }

    /// How long copying goes on at the present rate; `None` while nothing is being copied.
    pub fn time_left(&self) -> Option<Duration> {
        let is_copying = self.phase == RingPhase::Copying && 0 < self.bytes_per_second;
        is_copying.then(|| Duration::from_secs(self.bytes_left.div_ceil(self.bytes_per_second)))
    }
}

/// How far a change of the ring is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RingPhase {
    /// Nothing moves.
    Stable,
    /// The new replicas copy their partitions. Only the old ones serve.
    Copying,
    /// Requests need both the old and the new replicas. This takes seconds.
    Joint,
}

/// A member's part in the ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RingRole {
    /// It stores data, and stays.
    Storing,
    /// It stores nothing.
    Spare,
    /// It is in the target only.
    Joining,
    /// It exits once it has handed over its data and its hints.
    Leaving,
    /// It was declared dead, and its partitions have not moved yet.
    Dead,
}

/// A member in [`RingStatus`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RingMember {
    /// Its id.
    pub node: NodeId,
    /// The id by which its partitions are placed now: that of the node that it has replaced, or its own.
    pub seat: NodeId,
    /// Its address, as `host:port`.
    pub address: String,
    /// Its zone in the target; may be empty.
    pub zone: String,
    /// Its weight in the target.
    pub weight: u32,
    /// Its part.
    pub role: RingRole,
    /// Its state, in the view of the node that answers.
    pub liveness: Liveness,
    /// The partitions of all keyspaces that it is a replica of now.
    pub partitions: u64,
    /// The same in the target.
    pub target_partitions: u64,
    /// About how many bytes it holds of partitions; 0 if it has not answered.
    pub bytes: u64,
    /// About how many bytes it still has to copy.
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
