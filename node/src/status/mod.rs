//! [`Seen`]: the state of the cluster as its nodes report it. The same for `starling status` and
//! over HTTP.

mod balance;
mod findings;
pub mod json;
mod remarks;
pub(crate) mod settings;

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use starling_client::{
    Client, NodeHealth, NodeId, NodeStatus, NodeUsage, Release, RingStatus, Topology, UsersStatus,
};
use starling_core::ring::FOUNDING_EPOCH;
use starling_wire::{Liveness, MemberInfo, NodeProcess};
use tokio::time::timeout;

use crate::access::users_trouble;
use crate::usage;
pub use balance::Imbalance;
pub use findings::{CERTIFICATE_SOON_S, CLOCK_OFF_MS_MAX, DELAY_MS_MAX, Finding, disk_text};
pub use remarks::Remark;

/// Timeout for the status of one node.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// The same for that of the ring, for which a node waits up to 2 s for the others.
const RING_TIMEOUT: Duration = Duration::from_secs(3);
/// A node may take this long to read the users without a remark, in milliseconds.
const USERS_MS_MAX: u64 = 10_000;

/// The cluster, and the reports of its nodes.
#[derive(Debug)]
pub struct Seen {
    /// All members that store data.
    pub topology: Topology,
    /// The members that were asked.
    pub members: Vec<MemberInfo>,
    /// The status of each member that answers.
    pub statuses: Vec<NodeStatus>,
    /// The releases of those.
    pub releases: BTreeMap<NodeId, Release>,
    /// How well those know the users, if their release tells.
    pub users: BTreeMap<NodeId, UsersStatus>,
    /// What those keep of each keyspace.
    pub usage: BTreeMap<NodeId, NodeUsage>,
    /// The health of those, if their release tells. If all members were asked, also of the members
    /// that store no data yet.
    pub health: BTreeMap<NodeId, NodeHealth>,
    /// The memory of those that answer, if their release tells.
    pub processes: BTreeMap<NodeId, NodeProcess>,
    /// `None` if it has never changed, or nobody answers.
    pub ring: Option<RingStatus>,
    /// What keeps keyspaces from being spread evenly.
    pub imbalances: Vec<Imbalance>,
}

impl Seen {
    /// Asks these members for their status, release and health.
    pub async fn ask(client: &Client, topology: Topology, members: Vec<MemberInfo>) -> Self {
        let ask = async |node| {
            let both = async { tokio::try_join!(client.status(node), client.release(node)) };
            let (status, release) = timeout(NODE_TIMEOUT, both).await.ok()?.ok()?;
            Some((status, (node, release)))
        };
        let ask_process = async |node| {
            Some((node, timeout(NODE_TIMEOUT, client.process(node)).await.ok()?.ok()??))
        };
        let nodes = || members.iter().map(|member| member.node.0);
        let (answers, processes) =
            tokio::join!(join_all(nodes().map(ask)), join_all(nodes().map(ask_process)));
        let (statuses, releases) = answers.into_iter().flatten().unzip();
        let (users, usage) = (BTreeMap::new(), BTreeMap::new());
        let health = BTreeMap::new();
        let mut seen = Self {
            topology,
            members,
            statuses,
            releases,
            users,
            usage,
            health,
            processes: processes.into_iter().flatten().collect(),
            ring: None,
            imbalances: Vec::new(),
        };
        // After the status, because it tells whether that was current.
        seen.health = gather_health(client, seen.answering()).await;
        seen
    }

    /// The memory that a node takes and its bound, in bytes, if it tells both.
    pub fn memory(&self, node: NodeId) -> Option<(u64, u64)> {
        let process = self.processes.get(&node)?;
        process.memory_bytes.zip(process.memory_bytes_max)
    }

    /// The members that have answered, with their addresses.
    fn answering(&self) -> Vec<(NodeId, String)> {
        let answering = self.members.iter().filter(|it| self.releases.contains_key(&it.node.0));
        answering.map(|it| (it.node.0, it.address.0.clone())).collect()
    }

    /// The members that are alive and store no data yet, with their addresses.
    fn living_spares(&self) -> Vec<(NodeId, String)> {
        let members = self.ring.iter().flat_map(|ring| &ring.members);
        let spares =
            members.filter(|it| it.liveness == Liveness::Alive && !self.stores_data(it.node));
        spares.map(|it| (it.node, it.address.clone())).collect()
    }

    /// The members that have told their health, but store no data yet.
    pub fn spares(&self) -> Vec<NodeId> {
        self.health.keys().copied().filter(|node| !self.stores_data(*node)).collect()
    }

    fn stores_data(&self, node: NodeId) -> bool {
        self.topology.members.iter().any(|member| member.node.0 == node)
    }

    /// Whether a node's sizes and hints are not current, because its disk does not answer.
    pub fn is_overdue(&self, node: NodeId) -> bool {
        self.health.get(&node).is_some_and(|health| health.status_overdue_ms > 0)
    }

    /// Adds the users, the ring, its imbalances, the health of spares, and the usage.
    pub async fn complete(mut self, client: &Client) -> Self {
        let ask = async |node| {
            Some((node, timeout(NODE_TIMEOUT, client.users_status(node)).await.ok()?.ok()?))
        };
        let users = join_all(self.statuses.iter().map(|status| ask(status.node.0))).await;
        self.users = users.into_iter().flatten().collect();
        self.ring = ring_status(client, &self.topology).await;
        if self.members.len() == self.topology.members.len() {
            let imbalances = balance::ask(client, &self.topology, self.ring.as_ref());
            self.imbalances =
                timeout(NODE_TIMEOUT, imbalances).await.ok().flatten().unwrap_or_default();
            let health = gather_health(client, self.living_spares()).await;
            self.health.extend(health);
        }
        self.with_usage(client).await
    }

    /// Adds the usage.
    pub async fn with_usage(mut self, client: &Client) -> Self {
        let mut nodes: Vec<NodeId> = self.statuses.iter().map(|status| status.node.0).collect();
        nodes.retain(|node| !self.is_overdue(*node));
        self.usage = usage::gather(client, &nodes).await;
        self
    }

    /// Whether a node has all its keys, and fetches records that its logs lack.
    pub fn is_backfilling(&self, status: &NodeStatus) -> bool {
        usage::is_backfilling(&status.disk, self.usage.get(&status.node.0))
    }

    /// What is wrong with a node's knowledge of the users, as the words after its name.
    pub fn users_trouble(&self, status: &NodeStatus) -> Option<String> {
        let users = self.users.get(&status.node.0).filter(|_| USERS_MS_MAX < status.uptime_ms)?;
        let age_ms = u64::try_from(users.age.as_millis()).unwrap_or(u64::MAX);
        users_trouble(users.partitions, users.unread, users.stale, age_ms)
    }
}

/// The health of those of these nodes that tell it in time. Each comes with its address.
async fn gather_health(
    client: &Client,
    nodes: Vec<(NodeId, String)>,
) -> BTreeMap<NodeId, NodeHealth> {
    let mut asked = Vec::new();
    for (node, address) in nodes {
        asked.push(async move {
            let health = timeout(NODE_TIMEOUT, client.health_at(node, &address)).await;
            Some((node, health.ok()?.ok()??))
        });
    }
    join_all(asked).await.into_iter().flatten().collect()
}

/// The status of the ring; `None` if it has never changed, or nobody answers.
pub async fn ring_status(client: &Client, topology: &Topology) -> Option<RingStatus> {
    if topology.epoch < FOUNDING_EPOCH {
        return None;
    }
    timeout(RING_TIMEOUT, client.ring().status()).await.ok()?.ok()
}

/// The number of hints that a node holds for others.
pub fn pending_hints(status: &NodeStatus) -> u64 {
    status.hints.iter().map(|hints| hints.pending).fold(0, u64::saturating_add)
}
