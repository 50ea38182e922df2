//! Where the partitions of keyspaces are, and how large.

use std::collections::BTreeMap;

use axum::extract::State;
use axum::response::Response;
use serde_json::{Value, json};
use starling_wire::{List, PartitionPlacement, RingRequest, RingResponse, Text, WireNode};

use super::parameters::{Parameters, Target};
use super::problem::Problem;
use super::{Data, keyspaces, ring};

/// A partition of the ring, its replicas, and those after the change.
type Place = (u32, Vec<u64>, Vec<u64>);

/// All keyspaces that the client may read, summed up by name and by place.
pub(super) async fn of_ring(
    State(data): State<Data>,
    query: Parameters,
) -> Result<Response, Problem> {
    query.end()?;
    let keyspaces = ask(&data).await?;
    let mut places = BTreeMap::<Place, (u64, u64)>::new();
    for placed in keyspaces.iter().flat_map(|(_, partitions)| partitions.iter()) {
        let (count, bytes) = places.entry(place_of(placed)).or_default();
        (*count, *bytes) = (*count + 1, bytes.saturating_add(placed.bytes));
    }
    let places = places.iter().map(|(place, (count, bytes))| {
        let mut json = place_json(place, *bytes);
        json["partitions"] = (*count).into();
        json
    });
    let sizes = keyspaces.iter().map(|(name, partitions)| {
        let bytes = partitions.iter().map(|it| it.bytes).fold(0, u64::saturating_add);
        json!({ "keyspace": name.as_str(), "bytes": bytes })
    });
    data.json(json!({
        "ring_partitions": data.handle().snapshot().partitions,
        "places": places.collect::<Value>(),
        "keyspaces": sizes.collect::<Value>(),
    }))
}

/// Each partition of one keyspace.
pub(super) async fn of_keyspace(target: Target, query: Parameters) -> Result<Response, Problem> {
    query.end()?;
    let (name, all) = (target.keyspace.name(), ask(&target.data).await?);
    let found = all.iter().find(|(other, _)| other.as_str() == name);
    let (_, partitions) = found.ok_or_else(|| keyspaces::unknown(name))?;
    let partitions = partitions.iter().enumerate().map(|(number, placed)| {
        let mut json = place_json(&place_of(placed), placed.bytes);
        json["partition"] = number.into();
        json
    });
    target.data.json(json!({ "partitions": partitions.collect::<Value>() }))
}

async fn ask(data: &Data) -> Result<List<(Text, List<PartitionPlacement>)>, Problem> {
    match ring::request(data, RingRequest::Placement).await? {
        RingResponse::Placement(keyspaces) => Ok(keyspaces),
        _ => unreachable!("the core answers what it was asked"),
    }
}

fn place_of(placed: &PartitionPlacement) -> Place {
    let ids = |nodes: &[WireNode]| nodes.iter().map(|node| node.0.0).collect();
    (placed.ring_partition, ids(&placed.replicas), ids(&placed.target))
}

fn place_json((ring_partition, replicas, target): &Place, bytes: u64) -> Value {
    json!({ "ring_partition": ring_partition, "replicas": replicas, "target": target, "bytes": bytes })
}
