//! [`Outage`]: when a node may stop on purpose, as it does to repair its storage.
//!
//! Invariant: nodes that have the same turn can all be down at once, and every log and the voters
//! keep a majority.

use std::collections::BTreeSet;

use starling_clock::NodeId;

use crate::keyspaces::Keyspaces;
use crate::topology::cluster::Cluster;

/// The conditions for a short outage of this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outage {
    /// The members that must be up.
    pub needs: Vec<NodeId>,
    /// How many turns the node waits before it stops.
    pub turn: usize,
}

impl Outage {
    /// If the cluster can do without any one zone, the nodes of a zone share a turn and do not wait
    /// for each other: they are often on one machine, and are damaged together. Otherwise each member
    /// has its own turn, and needs all others.
    pub fn of(cluster: &Cluster, keyspaces: &Keyspaces) -> Self {
        let zone_of = |node| cluster.epoch().member(node).map(|member| member.zone.as_str());
        let Some(own) =
            zone_of(cluster.own()).filter(|_| are_zones_dispensable(cluster, keyspaces))
        else {
            let turn = cluster.peers().filter(|peer| *peer < cluster.own()).count();
            return Self { needs: cluster.peers().collect(), turn };
        };
        let earlier: BTreeSet<&str> =
            cluster.peers().filter_map(zone_of).filter(|it| *it < own).collect();
        let needs = cluster.peers().filter(|&peer| zone_of(peer).is_some_and(|it| it != own));
        Self { needs: needs.collect(), turn: earlier.len() }
    }
}

/// Whether no zone has two replicas of a log, or half of the voters. A change of the ring needs every
/// member.
fn are_zones_dispensable(cluster: &Cluster, keyspaces: &Keyspaces) -> bool {
    let zone_of = |node| cluster.epoch().member(node).map(|member| member.zone.as_str());
    let zones: BTreeSet<_> = cluster.members().filter_map(zone_of).collect();
    let is_spread = |homes: &[NodeId]| {
        homes.iter().map(|&node| zone_of(node)).collect::<BTreeSet<_>>().len() == homes.len()
    };
    cluster.ring().is_none_or(|ring| ring.target().is_none())
        && zones.iter().all(|&zone| cluster.voters().is_met(|node| zone_of(node) != Some(zone)))
        && cluster.placements(keyspaces).all(|sides| is_spread(sides.old))
}
