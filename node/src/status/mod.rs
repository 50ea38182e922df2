//! [`Seen`]: the state of the cluster as its nodes report it. The same for `starling status` and
//! over HTTP.

mod findings;
pub mod json;

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use starling_client::{
    Client, NodeId, NodeStatus, NodeUsage, Release, RingStatus, Topology, UsersStatus,
};
use starling_core::ring::FOUNDING_EPOCH;
use starling_wire::MemberInfo;
use tokio::time::timeout;

use crate::access::users_trouble;
use crate::usage;
pub use findings::{CERTIFICATE_SOON_S, CLOCK_OFF_MS_MAX, DELAY_MS_MAX, Finding, disk_text};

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
    /// `None` if it has never changed, or nobody answers.
    pub ring: Option<RingStatus>,
}

impl Seen {
    /// Asks these members for their status and release.
    pub async fn ask(client: &Client, topology: Topology, members: Vec<MemberInfo>) -> Self {
        let ask = async |node| {
            let both = async { tokio::try_join!(client.status(node), client.release(node)) };
            let (status, release) = timeout(NODE_TIMEOUT, both).await.ok()?.ok()?;
            Some((status, (node, release)))
        };
        let answers = join_all(members.iter().map(|member| ask(member.node.0))).await;
        let (statuses, releases) = answers.into_iter().flatten().unzip();
        let (users, usage) = (BTreeMap::new(), BTreeMap::new());
        Self { topology, members, statuses, releases, users, usage, ring: None }
    }

    /// Adds the users, the ring and the usage.
    pub async fn complete(mut self, client: &Client) -> Self {
        let ask = async |node| {
            Some((node, timeout(NODE_TIMEOUT, client.users_status(node)).await.ok()?.ok()?))
        };
        let users = join_all(self.statuses.iter().map(|status| ask(status.node.0))).await;
        self.users = users.into_iter().flatten().collect();
        self.ring = ring_status(client, &self.topology).await;
        self.with_usage(client).await
    }

    /// Adds the usage.
    pub async fn with_usage(mut self, client: &Client) -> Self {
        let nodes: Vec<NodeId> = self.statuses.iter().map(|status| status.node.0).collect();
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
