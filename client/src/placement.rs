//! [`epoch_of`]: the ring of a cluster, for programs that compute placements themselves.

use starling_ring::{Epoch, Member, Partitions};
use starling_wire::Topology;

use crate::ring::RingStatus;

/// The ring of these members; `None` if this library would place keys differently from the nodes,
/// as it may after a change of the ring: see [`seated_epoch_of`].
/// [`Client::homes`](crate::Client::homes) asks the nodes instead.
pub fn epoch_of(topology: &Topology) -> Option<Epoch> {
    matching(topology, unseated(topology)?)
}

/// As [`epoch_of`], also after any change of the ring.
pub fn seated_epoch_of(topology: &Topology, ring: &RingStatus) -> Option<Epoch> {
    let epoch = unseated(topology)?.seated(|node| ring.member(node).map_or(node, |it| it.seat));
    matching(topology, epoch.ok()?.placed(ring.placement.clone())?)
}

/// `epoch`, or the same members placed evenly: whichever the nodes have.
fn matching(topology: &Topology, epoch: Epoch) -> Option<Epoch> {
    [epoch.clone().evenly(), epoch].into_iter().find(|it| it.digest() == topology.epoch_digest)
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
