//! [`epoch_of`]: the ring of a cluster, for programs that compute placements themselves.

use starling_ring::{Epoch, Member, Partitions};
use starling_wire::Topology;

use crate::ring::RingStatus;

/// The ring of these members; `None` if this library would place keys differently from the nodes,
/// as it would after a node was replaced. [`Client::homes`](crate::Client::homes) asks the nodes instead.
pub fn epoch_of(topology: &Topology) -> Option<Epoch> {
    unseated(topology).filter(|epoch| epoch.digest() == topology.epoch_digest)
}

/// As [`epoch_of`], also after nodes were replaced.
pub fn seated_epoch_of(topology: &Topology, ring: &RingStatus) -> Option<Epoch> {
    let epoch = unseated(topology)?.seated(|node| ring.member(node).map_or(node, |it| it.seat));
    epoch.ok().filter(|epoch| epoch.digest() == topology.epoch_digest)
}

fn unseated(topology: &Topology) -> Option<Epoch> {
    let members = topology.members.iter().map(|member| Member {
        node: member.node.0,
        zone: member.zone.0.clone(),
        weight: member.weight,
    });
    let partitions = Partitions::new(topology.partitions).ok()?;
    Epoch::new(topology.epoch, partitions, members.collect()).ok()
}
