//! [`Hot`]: the busiest keys and partitions of the cluster, as the sum of what its nodes count. The
//! same for `starling hot` and over HTTP.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::{Value, json};
use starling_client::{Bytes, Client, ClientError, NodeId};
use starling_wire::{Demand, NodeLoad};

use crate::json;

/// How long a node may take to answer.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// What each member that stores data reports; `None` if it does not answer.
pub type Loads = BTreeMap<NodeId, Option<NodeLoad>>;

/// Asks all members that store data.
///
/// # Errors
/// No node says who they are.
pub async fn gather(client: &Client) -> Result<Loads, ClientError> {
    let ask = async |node| {
        let load = tokio::time::timeout(NODE_TIMEOUT, client.load(node)).await;
        (node, load.ok().and_then(Result::ok))
    };
    let members = client.topology().await?.members;
    Ok(join_all(members.iter().map(|member| ask(member.node.0))).await.into_iter().collect())
}

/// A count over some milliseconds as a rate, to one decimal place.
#[expect(clippy::cast_precision_loss, reason = "rates are estimates")]
pub fn per_second(count: u64, ms: u64) -> f64 {
    rounded(count as f64 * 1000.0 / ms.max(1) as f64)
}

fn rounded(rate: f64) -> f64 {
    (rate * 10.0).round() / 10.0
}

/// Requests per second.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Rates {
    /// See [`Demand::reads`].
    pub reads: f64,
    /// See [`Demand::writes`].
    pub writes: f64,
    /// See [`Demand::refused`].
    pub refused: f64,
    /// The nodes that coordinated them.
    pub nodes: Vec<NodeId>,
}

impl Rates {
    fn add(&mut self, node: NodeId, demand: Demand, window_ms: u64) {
        let add = |rate: &mut f64, count| *rate = rounded(*rate + per_second(count, window_ms));
        add(&mut self.reads, demand.reads);
        add(&mut self.writes, demand.writes);
        add(&mut self.refused, demand.refused);
        if self.nodes.last() != Some(&node) {
            self.nodes.push(node);
        }
    }

    /// Adds its fields to an object.
    fn json(&self, mut json: Value) -> Value {
        json["reads_per_second"] = self.reads.into();
        json["writes_per_second"] = self.writes.into();
        json["refused_per_second"] = self.refused.into();
        json["nodes"] = self.nodes.iter().map(|node| node.0).collect();
        json
    }
}

/// What makes a key or a partition hot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Order {
    /// Reads and writes.
    #[default]
    Requests,
    /// Reads alone.
    Reads,
    /// Writes alone.
    Writes,
}

impl std::str::FromStr for Order {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        match text.to_ascii_lowercase().as_str() {
            "requests" => Ok(Self::Requests),
            "reads" => Ok(Self::Reads),
            "writes" => Ok(Self::Writes),
            _ => Err("expected requests, reads or writes"),
        }
    }
}

impl Order {
    /// The first `limit` of those that have such requests.
    fn top<T>(self, all: BTreeMap<T, Rates>, limit: usize) -> Vec<(T, Rates)> {
        let rate = |rates: &Rates| match self {
            Self::Requests => rates.reads + rates.writes,
            Self::Reads => rates.reads,
            Self::Writes => rates.writes,
        };
        let mut top: Vec<_> = all.into_iter().filter(|(_, rates)| rate(rates) > 0.0).collect();
        top.sort_by(|(_, one), (_, other)| rate(other).total_cmp(&rate(one)));
        top.truncate(limit);
        top
    }
}

/// The busiest keys, partitions and keyspaces. Each list begins with the busiest.
#[derive(Clone, Debug, PartialEq)]
pub struct Hot {
    /// By keyspace, partition and key.
    pub keys: Vec<((String, u32, Bytes), Rates)>,
    /// By keyspace and partition.
    pub partitions: Vec<((String, u32), Rates)>,
    /// By name.
    pub keyspaces: Vec<(String, Rates)>,
    /// The nodes whose requests are missing, because they did not answer.
    pub silent: Vec<NodeId>,
}

impl Hot {
    /// Sums up the keyspaces that are wanted. Each list has at most `limit` entries.
    pub fn of(loads: &Loads, is_wanted: impl Fn(&str) -> bool, order: Order, limit: usize) -> Self {
        let mut keys = BTreeMap::<_, Rates>::new();
        let mut partitions = BTreeMap::<_, Rates>::new();
        let mut keyspaces = BTreeMap::<_, Rates>::new();
        for (&node, load) in loads {
            let Some(NodeLoad { window_ms, keyspaces: of_node, .. }) = load else { continue };
            for keyspace in of_node.iter().filter(|keyspace| is_wanted(&keyspace.name)) {
                let name = || keyspace.name.0.clone();
                for (partition, key, demand) in keyspace.keys.iter() {
                    let rates = keys.entry((name(), *partition, key.0.clone())).or_default();
                    rates.add(node, *demand, *window_ms);
                }
                for &(partition, demand) in keyspace.partitions.iter() {
                    partitions
                        .entry((name(), partition))
                        .or_default()
                        .add(node, demand, *window_ms);
                    keyspaces.entry(name()).or_default().add(node, demand, *window_ms);
                }
            }
        }
        Self {
            keys: order.top(keys, limit),
            partitions: order.top(partitions, limit),
            keyspaces: order.top(keyspaces, limit),
            silent: loads
                .iter()
                .filter(|(_, load)| load.is_none())
                .map(|(node, _)| *node)
                .collect(),
        }
    }

    /// As JSON.
    pub fn json(&self) -> Value {
        let keys = self.keys.iter().map(|((keyspace, partition, key), rates)| {
            rates.json(
                json!({ "keyspace": keyspace, "partition": partition, "key": json::bytes(key) }),
            )
        });
        let partitions = self.partitions.iter().map(|((keyspace, partition), rates)| {
            rates.json(json!({ "keyspace": keyspace, "partition": partition }))
        });
        let keyspaces =
            self.keyspaces.iter().map(|(name, rates)| rates.json(json!({ "keyspace": name })));
        json!({
            "keys": keys.collect::<Value>(),
            "partitions": partitions.collect::<Value>(),
            "keyspaces": keyspaces.collect::<Value>(),
            "silent": self.silent.iter().map(|node| node.0).collect::<Value>(),
        })
    }
}
