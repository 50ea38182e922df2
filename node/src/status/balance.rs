//! [`Imbalance`]: keyspaces whose load cannot be spread evenly over the nodes.

use std::collections::BTreeMap;

use starling_client::{Client, KeyspaceDefinition, NodeId, RingStatus, Topology};
use starling_core::keyspaces::is_internal;
use starling_ring::{Epoch, Partition, ReplicationFactor, RoutingTable, STRIPE};
use starling_wire::Text;

use super::findings::names_text;

/// A problem of the whole cluster, with advice. It is never serious.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Imbalance {
    /// What is wrong, as a clause.
    pub problem: String,
    /// What to do, in sentences. Commands are in backticks.
    pub advice: &'static str,
}

/// The imbalances of the keyspaces that the client may read. There are none while the ring changes.
pub(super) async fn ask(
    client: &Client,
    topology: &Topology,
    ring: Option<&RingStatus>,
) -> Option<Vec<Imbalance>> {
    let epoch = match ring {
        Some(ring) => {
            starling_client::seated_epoch_of(topology, ring).filter(|_| ring.is_settled)?
        }
        None => starling_client::epoch_of(topology)?,
    };
    let keyspaces = client.keyspace_definitions().await.ok()?.into_iter().map(|(_, it)| it);
    let keyspaces: Vec<_> = keyspaces.filter(|it| !is_internal(&it.settings().name)).collect();
    Some(uneven(&epoch, &keyspaces).into_iter().chain(narrow(&epoch, &keyspaces)).collect())
}

/// The node that is furthest above what an even placement would give it of a keyspace.
fn uneven(epoch: &Epoch, keyspaces: &[KeyspaceDefinition]) -> Option<Imbalance> {
    if epoch.placement().is_even() {
        return None;
    }
    let (mut tables, mut excesses) = (BTreeMap::new(), Vec::new());
    for keyspace in keyspaces {
        let settings = keyspace.settings();
        let factor = ReplicationFactor::new(settings.replication).ok()?;
        let table = tables.entry(factor).or_insert_with(|| RoutingTable::new(epoch, factor));
        let partitioning = keyspace.layout().partitioning(settings, epoch.partitions().count());
        let mut loads = BTreeMap::<NodeId, u32>::new();
        for number in 0..partitioning.count() {
            for &node in table.preference_list(Partition(partitioning.ring_partition(number))) {
                *loads.entry(node).or_default() += 1;
            }
        }
        let slack = u32::from(partitioning.count() != STRIPE);
        let shares = epoch.members().iter().zip(epoch.fair_shares(factor, partitioning.count()));
        excesses.extend(shares.filter_map(|(member, share)| {
            let load = *loads.get(&member.node).filter(|load| share + slack < **load)?;
            Some((100 * load / share, member.node, load, share, settings.name.as_str()))
        }));
    }
    let (_, node, load, share, name) = excesses.into_iter().max()?;
    Some(Imbalance {
        problem: format!(
            "node {node} holds {load} partitions of keyspace {name}, where {share} would be its share"
        ),
        advice: "Once all nodes are upgraded, `starling ring rebalance` spreads every keyspace evenly.",
    })
}

/// The keyspaces that have fewer replicas of partitions than the cluster has nodes.
fn narrow(epoch: &Epoch, keyspaces: &[KeyspaceDefinition]) -> Option<Imbalance> {
    let nodes = epoch.members().len();
    let is_narrow = |keyspace: &&KeyspaceDefinition| {
        keyspace.partitions() as usize * usize::from(keyspace.settings().replication) < nodes
    };
    let names: Vec<Text> =
        keyspaces.iter().filter(is_narrow).map(|it| it.settings().name.clone()).collect();
    (!names.is_empty()).then(|| Imbalance {
        problem: format!("some keyspaces have too few partitions to use all {nodes} nodes: {}", names_text(&names)),
        advice: "If one of them is busy, give it more: a topic gains partitions with Kafka's tools, and another keyspace with `starling keyspace grow`.",
    })
}
