//! Where the nodes serve HTTP, so that a client finds all of them from one.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use futures_util::future::join_all;
use serde_json::{Value, json};
use starling_client::{Client, Liveness, NodeId, NodeProcess};
use starling_wire::MemberInfo;
use tokio::time::timeout;

use super::Data;
use super::parameters::Parameters;
use super::problem::Problem;
use crate::json::ring::liveness;

/// How long a node has for its first answer, and for later ones. A client's first request waits for this.
const FIRST_TIMEOUT: Duration = Duration::from_secs(1);
const LATER_TIMEOUT: Duration = Duration::from_millis(200);

/// The last answer of each member.
#[derive(Debug, Default)]
pub(super) struct Processes(Mutex<BTreeMap<NodeId, NodeProcess>>);

impl Processes {
    fn known(&self) -> MutexGuard<'_, BTreeMap<NodeId, NodeProcess>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn describe(&self, client: &Client, member: &MemberInfo) -> Value {
        let node = member.node.0;
        let time_limit =
            if self.known().contains_key(&node) { LATER_TIMEOUT } else { FIRST_TIMEOUT };
        if !matches!(member.liveness, Liveness::Dead | Liveness::Left)
            && let Ok(Ok(told)) = timeout(time_limit, client.process(node)).await
        {
            self.known().insert(node, told.unwrap_or_default());
        }
        let process = self.known().get(&node).cloned().unwrap_or_default();
        json!({
            "node": node.0,
            "url": process.http_url.map(|it| it.0),
            "zone": member.zone.as_str(),
            "liveness": liveness(member.liveness),
            "memory_bytes": process.memory_bytes,
            "memory_bytes_max": process.memory_bytes_max,
        })
    }
}

pub(super) async fn list(State(data): State<Data>, query: Parameters) -> Result<Response, Problem> {
    query.end()?;
    let (client, processes) = (data.client().await?, &data.0.processes);
    let members = client.topology().await?.members.0;
    processes.known().retain(|node, _| members.iter().any(|it| it.node.0 == *node));
    let asked: Vec<_> = members.iter().map(|it| processes.describe(&client, it)).collect();
    let nodes = join_all(asked).await;
    data.json(json!({ "url": data.handle().http_url(), "nodes": nodes }))
}
