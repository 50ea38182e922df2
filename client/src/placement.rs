//! [`epoch_of`]: the ring of a cluster, for programs that compute placements themselves.

use starling_ring::{Epoch, Member, Partitions};
use starling_wire::Topology;

/// The ring of these members; `None` if this library would place keys differently from the nodes.
/// [`Client::homes`](crate::Client::homes) asks the nodes instead.
pub fn epoch_of(topology: &Topology) -> Option<Epoch> {
    let members = topology.members.iter().map(|member| Member {
        node: member.node.0,
        zone: member.zone.0.clone(),
        weight: member.weight,
    });
    let partitions = Partitions::new(topology.partitions).ok()?;
    let epoch = Epoch::new(topology.epoch, partitions, members.collect()).ok()?;
    (epoch.digest() == topology.epoch_digest).then_some(epoch)
}
