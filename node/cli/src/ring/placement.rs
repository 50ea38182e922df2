//! `starling ring` without a command: which nodes hold which keys.

use std::collections::BTreeMap;

use clap::Args;
use serde_json::{Value, json};
use starling_client::{Client, Liveness, NodeId, Start, Topology, epoch_of, seated_epoch_of};
use starling_core::DEFAULT_KEYSPACE;
use starling_ring::{Partition, ReplicationFactor, RoutingTable};
use starling_wire::KEY_SIZE_MAX;

use crate::client::KeyspaceArg;
use crate::output::{Out, count, printable};
use crate::{Failure, keyspace, release};

#[derive(Debug, Args)]
pub(super) struct PlacementArgs {
    /// Show the nodes that hold this key, instead of every node's share of the partitions. Put `--`
    /// before a key that has the name of a subcommand.
    #[arg(allow_negative_numbers = true)]
    key: Option<String>,
    /// Show each partition: the nodes that hold it (the first live one appends to its log), and the
    /// offset at which its log ends.
    #[arg(long, conflicts_with = "key")]
    partitions: bool,
    /// Show the placement for this number of replicas. Without a key, show each node's share of the
    /// whole ring.
    #[arg(short, long, conflicts_with = "partitions", value_parser = clap::value_parser!(u8).range(1..=16))]
    replication: Option<u8>,
    #[command(flatten)]
    keyspace: KeyspaceArg,
}

impl PlacementArgs {
    /// Whether there is any.
    pub(super) fn is_given(&self) -> bool {
        let has_keyspace = self.keyspace.name() != DEFAULT_KEYSPACE;
        self.key.is_some() || self.partitions || self.replication.is_some() || has_keyspace
    }

    /// Refuses an invalid key.
    pub(super) fn check(&self) -> Result<(), Failure> {
        match self.key.as_ref().map(String::len) {
            None | Some(1..=KEY_SIZE_MAX) => Ok(()),
            Some(bytes) => Err(Failure::Usage(format!(
                "a key has 1 to {KEY_SIZE_MAX} bytes, this one has {bytes}"
            ))),
        }
    }
}

pub(super) async fn show(client: &Client, out: Out, args: PlacementArgs) -> Result<(), Failure> {
    let name = args.keyspace.name();
    let keyspace = keyspace::find(client, name).await?;
    let settings = keyspace.settings();
    let topology = client.topology().await?;
    let table = match args.replication {
        Some(replicas) => Some(routing_table(client, &topology, replicas).await?),
        None => None,
    };
    let homes = client.homes(name).await?;
    if let Some(key) = &args.key {
        let partition = keyspace.partition_of(key.as_bytes());
        let homes = match &table {
            Some(table) => {
                let partitioning = keyspace.layout().partitioning(settings, topology.partitions);
                table.preference_list(Partition(partitioning.ring_partition(partition)))
            }
            None => &homes[partition as usize],
        };
        return key_homes(out, key, partition, homes);
    }
    if let Some(table) = &table {
        return ring_shares(out, &topology, table);
    }
    if args.partitions {
        return partitions(client, out, name, &homes).await;
    }
    let mut loads: BTreeMap<NodeId, u64> =
        client.nodes().into_iter().map(|node| (node, 0)).collect();
    for &node in homes.iter().flatten() {
        *loads.entry(node).or_default() += 1;
    }
    let shares = loads.iter().map(|(node, load)| json!({ "node": node.0, "partitions": load }));
    let json = json!({
        "epoch": topology.epoch,
        "keyspace": name,
        "partitions": keyspace.partitions(),
        "replication": settings.replication,
        "shares": shares.collect::<Vec<Value>>(),
    });
    out.value(&json, || {
        let partitions = count(keyspace.partitions().into(), "partition");
        let replicas = count(settings.replication.into(), "replica");
        let mut text = format!("keyspace {name}: {partitions}, {replicas} each\n");
        for (node, load) in &loads {
            text += &format!("  node {node}: {}\n", count(*load, "partition"));
        }
        text
    })
}

fn key_homes(out: Out, key: &str, partition: u32, homes: &[NodeId]) -> Result<(), Failure> {
    let ids: Vec<u64> = homes.iter().map(|node| node.0).collect();
    let json = json!({ "key": key, "partition": partition, "home_replicas": ids });
    let key = printable(key.as_bytes());
    let homes = release::nodes(homes);
    out.value(&json, || format!("{key} is in partition {partition} on {homes}\n"))
}

/// Nodes send tables only for the numbers of replicas that keyspaces have, so it is computed here.
async fn routing_table(
    client: &Client,
    topology: &Topology,
    replicas: u8,
) -> Result<RoutingTable, Failure> {
    let factor =
        ReplicationFactor::new(replicas).map_err(|error| Failure::Usage(error.to_string()))?;
    let problem = "this program places keys differently from the nodes: use the nodes' own release";
    let epoch = match epoch_of(topology) {
        None if 1 < topology.epoch => seated_epoch_of(topology, &client.ring().status().await?),
        epoch => epoch,
    };
    let epoch = epoch.ok_or_else(|| Failure::Usage(problem.to_owned()))?;
    Ok(RoutingTable::new(&epoch, factor))
}

fn ring_shares(out: Out, topology: &Topology, table: &RoutingTable) -> Result<(), Failure> {
    let Topology { epoch, epoch_digest, partitions, .. } = topology;
    let replicas = topology.members.len().min(table.replication().get().into());
    let shares = table.loads().map(|(node, load)| json!({ "node": node.0, "partitions": load }));
    let shares: Vec<Value> = shares.collect();
    let json = json!({ "epoch": epoch, "partitions": partitions, "replication": replicas, "shares": shares });
    out.value(&json, || {
        let replicas = count(replicas as u64, "replica");
        let mut text = format!(
            "epoch {epoch} ({epoch_digest:016x}), {partitions} partitions, {replicas} each\n"
        );
        for (node, load) in table.loads() {
            text += &format!("  node {node}: {}\n", count(load as u64, "partition"));
        }
        text
    })
}

async fn partitions(
    client: &Client,
    out: Out,
    keyspace: &str,
    homes: &[Vec<NodeId>],
) -> Result<(), Failure> {
    let members = client.topology().await?.members;
    let is_alive = |node: &NodeId| {
        let found = members.iter().find(|member| member.node.0 == *node);
        found.is_some_and(|member| member.liveness == Liveness::Alive)
    };
    let ends = client.keyspace(keyspace).changes().from(Start::Latest).await?.cursor().offsets;
    for (partition, homes) in (0u32..).zip(homes) {
        let proposer = homes.iter().find(|node| is_alive(node)).map(|node| node.0);
        let end = ends.get(&partition);
        let homes: Vec<u64> = homes.iter().map(|node| node.0).collect();
        let value = json!({
            "partition": partition, "home_replicas": homes, "proposer": proposer, "end": end,
        });
        out.value(&value, || {
            let homes: Vec<String> = homes.iter().map(u64::to_string).collect();
            let proposer = proposer.map_or("none".to_owned(), |node| format!("node {node}"));
            let end = end.map_or("unknown".to_owned(), u64::to_string);
            format!("{partition}: nodes {}, log by {proposer}, ends at {end}\n", homes.join(", "))
        })?;
    }
    Ok(())
}
