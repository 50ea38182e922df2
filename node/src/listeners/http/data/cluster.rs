//! The cluster as a whole: its status, its load, and its hot keys.
//!
//! Other nodes are asked with this node's certificate, and so tell everything. What the user may not
//! read is left out here.

use axum::extract::State;
use axum::response::Response;
use serde_json::{Value, json};
use starling_wire::{LoadSample, Served};

use super::Data;
use super::parameters::Parameters;
use super::problem::Problem;
use crate::access::Principal;
use crate::hot::{self, Hot, per_second};
use crate::io::time::wall_s;
use crate::listeners::local::principal;
use crate::status::{self, Seen};

/// Entries in each list of what is hot, unless the client chooses.
const HOT_DEFAULT: u16 = 10;

pub(super) async fn status(
    State(data): State<Data>,
    query: Parameters,
) -> Result<Response, Problem> {
    query.end()?;
    let client = data.client().await?;
    let topology = client.topology().await?;
    let members = topology.members.0.clone();
    let mut seen = Seen::ask(&client, topology, members).await.complete(&client).await;
    for usage in seen.usage.values_mut() {
        usage.keyspaces.0.retain(|it| data.may_read(&it.name));
    }
    let mut json = status::json::render(&seen, wall_s());
    json["node"] = data.handle().snapshot().node.0.into();
    json["user"] = if let Principal::Named(name) = principal() { name.into() } else { Value::Null };
    data.json(json)
}

pub(super) async fn load(State(data): State<Data>, query: Parameters) -> Result<Response, Problem> {
    query.end()?;
    let loads = hot::gather(&data.client().await?).await?;
    let nodes = loads.iter().filter_map(|(node, load)| {
        let load = load.as_ref()?;
        let series = |value: &dyn Fn(&LoadSample) -> Value| {
            load.samples.iter().map(value).collect::<Value>()
        };
        let served = |of: fn(&LoadSample) -> Served| {
            let latency = |served: Served, us: u64| (served.count > 0).then_some(us).into();
            json!({
                "per_second": series(&|it| per_second(of(it).count, load.interval_ms).into()),
                "p50_us": series(&|it| latency(of(it), of(it).p50_us)),
                "p99_us": series(&|it| latency(of(it), of(it).p99_us)),
            })
        };
        Some(json!({
            "node": node.0,
            "interval_ms": load.interval_ms,
            "reads": served(|sample| sample.reads),
            "writes": served(|sample| sample.writes),
            "errors_per_second": series(&|it| per_second(it.errors, load.interval_ms).into()),
        }))
    });
    data.json(json!({ "nodes": nodes.collect::<Value>() }))
}

pub(super) async fn hot(
    State(data): State<Data>,
    mut query: Parameters,
) -> Result<Response, Problem> {
    let keyspace: Option<String> = query.take("keyspace")?;
    let order = query.take("by")?.unwrap_or_default();
    let limit: u16 = query.take("limit")?.unwrap_or(HOT_DEFAULT);
    query.end()?;
    let loads = hot::gather(&data.client().await?).await?;
    let is_wanted =
        |name: &str| keyspace.as_ref().is_none_or(|it| it == name) && data.may_read(name);
    data.json(Hot::of(&loads, is_wanted, order, limit.into()).json())
}
