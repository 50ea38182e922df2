//! What the nodes keep of each keyspace. The same for `starling keyspace show` and over HTTP.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::{Value, json};
use starling_client::{Client, KeyspaceUsage, NodeId, NodeUsage};
use starling_wire::{DiskStage, DiskStatus};
use tokio::time::timeout;

use crate::io::time::utc;

/// Timeout for the answer of one node.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// Replaced versions get a remark only from this size on, at all nodes together.
const OLD_VERSION_BYTES_MIN: u64 = 1 << 20;

/// The members that store data, as the client last heard.
pub fn members(client: &Client) -> Vec<NodeId> {
    client.last_topology().members.iter().map(|member| member.node.0).collect()
}

/// The answers of those of these nodes that give one in time. That of a release before 0.4 is empty.
pub async fn gather(client: &Client, nodes: &[NodeId]) -> BTreeMap<NodeId, NodeUsage> {
    let asked: Vec<_> = nodes.iter().map(|node| ask(client, *node)).collect();
    join_all(asked).await.into_iter().flatten().collect()
}

async fn ask(client: &Client, node: NodeId) -> Option<(NodeId, NodeUsage)> {
    let usage = timeout(NODE_TIMEOUT, client.usage(node)).await.ok()?.ok()?;
    Some((node, usage.unwrap_or_default()))
}

async fn ask_old_versions(client: &Client, node: NodeId, keyspace: &str) -> Option<(NodeId, u64)> {
    let bytes = timeout(NODE_TIMEOUT, client.old_version_bytes(node, keyspace)).await;
    Some((node, bytes.ok()?.ok()??))
}

/// The keyspace that clients know by this name.
pub fn find<'a>(usage: &'a NodeUsage, name: &str) -> Option<&'a KeyspaceUsage> {
    usage.keyspaces.iter().find(|it| !it.is_hidden && it.name.as_str() == name)
}

/// The size of a keyspace's logs at one node.
pub fn log_bytes(usage: &KeyspaceUsage) -> u64 {
    usage.archive_bytes.saturating_add(usage.change_bytes)
}

/// Whether a node reports its disk as it does if only its logs lack records. Older clients know no
/// stage for that.
pub fn may_be_backfilling(disk: &DiskStatus) -> bool {
    disk.stage == DiskStage::CatchingUp && disk.percent == 99 && disk.waits_for.is_empty()
}

/// Whether a node has all its keys, and fetches records that its logs lack.
pub fn is_backfilling(disk: &DiskStatus, usage: Option<&NodeUsage>) -> bool {
    may_be_backfilling(disk)
        && usage.is_some_and(|usage| usage.keyspaces.iter().any(|it| it.lacking_logs > 0))
}

/// What the cluster keeps of one keyspace.
#[derive(Debug, Default)]
pub struct Kept {
    /// By node. Default bounds come from each node's settings, so they may differ.
    pub nodes: BTreeMap<NodeId, KeyspaceUsage>,
    /// The members that are down, run a release before 0.4, or do not tell this client.
    pub unreported: Vec<NodeId>,
    /// About how many bytes of its tables hold replaced versions, at the nodes whose release tells.
    pub old_version_bytes: BTreeMap<NodeId, u64>,
}

impl Kept {
    /// Asks all members.
    pub async fn ask(client: &Client, keyspace: &str) -> Self {
        let members = members(client);
        let answers = gather(client, &members).await;
        let mut kept = Self::default();
        for node in members {
            if let Some(usage) = answers.get(&node).and_then(|usage| find(usage, keyspace)) {
                kept.nodes.insert(node, usage.clone());
            } else {
                kept.unreported.push(node);
            }
        }
        let asked: Vec<_> =
            kept.nodes.keys().map(|node| ask_old_versions(client, *node, keyspace)).collect();
        kept.old_version_bytes = join_all(asked).await.into_iter().flatten().collect();
        kept
    }

    /// The share of the tables that replaced versions take, in percent, if that is most of them and
    /// worth a remark.
    pub fn excess_of_old_versions(&self) -> Option<u64> {
        let (mut old, mut all) = (0_u64, 0_u64);
        for (node, bytes) in &self.old_version_bytes {
            old = old.saturating_add(*bytes);
            all = all.saturating_add(self.nodes.get(node).map_or(0, |usage| usage.table_bytes));
        }
        let percent = old.saturating_mul(100).checked_div(all)?.min(99);
        (OLD_VERSION_BYTES_MIN <= old && 50 < percent).then_some(percent)
    }

    /// For programs.
    pub fn json(&self) -> Value {
        let sizes = self.nodes.values().flat_map(|it| [it.table_bytes, log_bytes(it)]);
        json!({
            "bytes": sizes.fold(0, u64::saturating_add),
            "oldest": self.nodes.values().filter_map(|it| it.oldest_ms).min().map(utc),
            "nodes": self.nodes.iter().map(|(node, it)| node_json(*node, it)).collect::<Value>(),
            "old_versions_percent": self.excess_of_old_versions(),
            "unreported": self.unreported.iter().map(|node| node.0).collect::<Value>(),
        })
    }
}

fn node_json(node: NodeId, usage: &KeyspaceUsage) -> Value {
    json!({
        "node": node.0,
        "table_bytes": usage.table_bytes,
        "change_bytes": usage.change_bytes,
        "archive_bytes": usage.archive_bytes,
        "oldest": usage.oldest_ms.map(utc),
        "age_ms_max": usage.age_ms_max,
        "partition_bytes_max": usage.partition_bytes_max,
        "node_bytes_max": usage.node_bytes_max,
        "unenforced_bound": usage.has_unenforced_bound,
        "lacking_logs": usage.lacking_logs,
        "files_given_up": usage.files_given_up,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_versions_get_a_remark_if_they_are_most_of_tables_of_some_size() {
        let excess = |old_bytes: u64, table_bytes: u64| {
            let mut usage = KeyspaceUsage::default();
            usage.table_bytes = table_bytes;
            // Node 2 runs a release that has no estimate.
            let nodes = [(NodeId(1), usage.clone()), (NodeId(2), usage)].into();
            let old_version_bytes = [(NodeId(1), old_bytes)].into();
            Kept { nodes, old_version_bytes, ..Kept::default() }.excess_of_old_versions()
        };
        assert_eq!(excess(9 << 20, 10 << 20), Some(90));
        assert_eq!([excess(5 << 20, 10 << 20), excess(900, 1000), excess(0, 0)], [None; 3]);
    }
}
