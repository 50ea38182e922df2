//! `starling status`: asks the nodes for their state, waits for a condition, and judges their health.

mod json;
mod text;

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use starling_client::{
    Client, ClientError, ErrorKind, Liveness, NodeId, NodeStatus, Release, RingStatus, Topology,
    UsersStatus,
};
use starling_core::ring::FOUNDING_EPOCH;
use starling_node::access::users_trouble;
use starling_node::io::time::{Clock, wall_s};
use starling_node::json::ring::liveness as liveness_name;
use starling_node::units::duration_text;
use starling_wire::{DiskStage, MemberInfo};

use super::client::ConnectArgs;
use super::output::Out;
use super::{Failure, exit, release};
use text::disk_text;

/// Interval between checks of an awaited condition.
const POLL: Duration = Duration::from_millis(100);
/// Timeout for the status of one node.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// The same for that of the ring, for which a node waits up to 2 s for the others.
const RING_TIMEOUT: Duration = Duration::from_secs(3);
/// Events may take this long to get into the change stream without a remark, in milliseconds.
const DELAY_MS_MAX: u64 = 5_000;
/// A node may take this long to read the users without a remark, in milliseconds.
const USERS_MS_MAX: u64 = 10_000;

/// `starling status`.
#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Show only this node.
    #[arg(long, value_name = "ID")]
    node: Option<u64>,
    /// Wait until this many nodes answer and see each other alive.
    #[arg(long, value_name = "NODES")]
    wait_alive: Option<usize>,
    /// Wait until every reachable node sees this many others dead.
    #[arg(long, value_name = "NODES")]
    wait_dead: Option<usize>,
    /// Wait until no reachable node holds hints for another.
    #[arg(long)]
    wait_hints: bool,
    /// Wait until the disk of every reachable node is complete, so that it counts in reads.
    #[arg(long)]
    wait_complete: bool,
    /// Wait until the change stream of no reachable node is behind.
    #[arg(long)]
    wait_changes: bool,
    /// Wait until all members use this data format, or a later one.
    #[arg(long, value_name = "FORMAT")]
    wait_format: Option<u32>,
}

impl StatusArgs {
    /// Whether it waits for something, including the first node that answers.
    pub fn waits(&self) -> bool {
        self.wait_alive.is_some()
            || self.wait_dead.is_some()
            || self.wait_hints
            || self.wait_complete
            || self.wait_changes
            || self.wait_format.is_some()
    }

    fn is_met(&self, Seen { members, statuses, releases, .. }: &Seen) -> Result<(), String> {
        if let Some(format) = self.wait_format {
            if let Some(silent) = members.iter().find(|it| !releases.contains_key(&it.node.0)) {
                return Err(format!("node {} does not answer", silent.node.0));
            }
            if let Some(reasons) = release::held_back(releases, format) {
                return Err(format!("data format {format} is not in use: {reasons}"));
            }
        }
        if self.waits() && statuses.is_empty() {
            return Err("no node answers".to_owned());
        }
        let members = |status: &NodeStatus, wanted: Liveness| {
            status.members.iter().filter(|member| member.liveness == wanted).count()
        };
        if let Some(wanted) = self.wait_alive {
            let ready =
                statuses.iter().filter(|status| members(status, Liveness::Alive) >= wanted).count();
            if ready < wanted {
                return Err(format!("{ready} nodes see {wanted} alive"));
            }
        }
        if let Some(wanted) = self.wait_dead
            && let Some(status) =
                statuses.iter().find(|status| members(status, Liveness::Dead) < wanted)
        {
            return Err(format!("node {} does not see {wanted} dead yet", status.node.0));
        }
        let is_behind = |status: &&NodeStatus| status.disk.stage != DiskStage::Complete;
        if let Some(status) = statuses.iter().find(is_behind).filter(|_| self.wait_complete) {
            return Err(format!("node {} is {}", status.node.0, disk_text(&status.disk)));
        }
        let is_delayed = |status: &&NodeStatus| DELAY_MS_MAX < status.log_delay_ms;
        if let Some(status) = statuses.iter().find(is_delayed).filter(|_| self.wait_changes) {
            return Err(format!("the change stream of node {} is behind", status.node.0));
        }
        match statuses.iter().map(pending_hints).fold(0, u64::saturating_add) {
            pending @ 1.. if self.wait_hints => {
                Err(format!("{pending} hints are still undelivered"))
            }
            _ => Ok(()),
        }
    }
}

/// The number of hints that a node holds for others.
fn pending_hints(status: &NodeStatus) -> u64 {
    status.hints.iter().map(|hints| hints.pending).fold(0, u64::saturating_add)
}

/// Connects; while no node answers, retries until the timeout.
///
/// # Errors
/// The error of the last attempt.
pub(super) async fn connect_with_retries(connect: &ConnectArgs) -> Result<Client, Failure> {
    let clock = Clock::start();
    loop {
        match connect.connect().await {
            Ok(client) => return Ok(client),
            Err(error) if matches!(error.exit_code(), exit::TLS | exit::CHANGE_REQUEST) => {
                return Err(error);
            }
            Err(error) if Duration::from_micros(clock.mono().0) >= connect.timeout => {
                return Err(error);
            }
            Err(_) => tokio::time::sleep(POLL).await,
        }
    }
}

/// Runs `status`.
pub(super) async fn status(
    client: &Client,
    out: Out,
    args: StatusArgs,
    timeout: Duration,
) -> Result<(), Failure> {
    let clock = Clock::start();
    loop {
        let looked = look(client, &args).await;
        let met = match &looked {
            Err(Failure::Client(error))
                if args.waits() && error.kind() != ErrorKind::ChangeRequest =>
            {
                Err(error.to_string())
            }
            Err(_) => Ok(()),
            Ok(seen) => args.is_met(seen),
        };
        match met {
            Ok(()) => {
                let seen = looked?.complete(client).await;
                print(out, &seen)?;
                return match trouble(&seen, wall_s()) {
                    Some(trouble) if !args.waits() => Err(Failure::Unhealthy(trouble)),
                    _ => Ok(()),
                };
            }
            Err(missing) if Duration::from_micros(clock.mono().0) >= timeout => {
                let timeout = duration_text(timeout);
                return Err(Failure::Waited(format!("waited {timeout}, and {missing}")));
            }
            Err(_) => tokio::time::sleep(POLL).await,
        }
    }
}

/// The cluster, and the reports of its nodes.
struct Seen {
    topology: Topology,
    /// The requested members.
    members: Vec<MemberInfo>,
    /// The status of each member that answers.
    statuses: Vec<NodeStatus>,
    /// The releases of those.
    releases: BTreeMap<NodeId, Release>,
    /// How well those know the users, if their release tells.
    users: BTreeMap<NodeId, UsersStatus>,
    /// `None` if it has never changed, or nobody answers.
    ring: Option<RingStatus>,
}

impl Seen {
    /// Adds what no condition waits for.
    async fn complete(mut self, client: &Client) -> Self {
        let users = self.statuses.iter().map(|status| async move {
            let asked = tokio::time::timeout(NODE_TIMEOUT, client.users_status(status.node.0));
            Some((status.node.0, asked.await.ok()?.ok()?))
        });
        self.users = futures_util::future::join_all(users).await.into_iter().flatten().collect();
        self.ring = ring_status(client, &self.topology).await;
        self
    }

    /// What is wrong with a node's knowledge of the users, as the words after its name.
    fn users_trouble(&self, status: &NodeStatus) -> Option<String> {
        let users = self.users.get(&status.node.0).filter(|_| USERS_MS_MAX < status.uptime_ms)?;
        let age_ms = u64::try_from(users.age.as_millis()).unwrap_or(u64::MAX);
        users_trouble(users.partitions, users.unread, users.stale, age_ms)
    }
}

async fn ring_status(client: &Client, topology: &Topology) -> Option<RingStatus> {
    if topology.epoch < FOUNDING_EPOCH {
        return None;
    }
    tokio::time::timeout(RING_TIMEOUT, client.ring().status()).await.ok()?.ok()
}

async fn look(client: &Client, args: &StatusArgs) -> Result<Seen, Failure> {
    let topology = client.topology().await?;
    let only = args.node.map(NodeId);
    let is_wanted = |member: &&MemberInfo| only.is_none_or(|only| member.node.0 == only);
    let members: Vec<MemberInfo> = topology.members.iter().filter(is_wanted).cloned().collect();
    if let Some(only) = only.filter(|_| members.is_empty()) {
        if ring_status(client, &topology).await.is_some_and(|ring| ring.member(only).is_some()) {
            let what = format!("node {only} stores no data: see `starling ring status`");
            return Err(Failure::Incomplete(what));
        }
        return Err(ClientError::UnknownNode(only).into());
    }
    let answers = ask_all(client, &members).await.into_iter();
    let (statuses, releases) = answers
        .map(|(status, release)| {
            let node = status.node.0;
            (status, (node, release))
        })
        .unzip();
    Ok(Seen { topology, members, statuses, releases, users: BTreeMap::new(), ring: None })
}

/// The status and the release of each member that answers, by id.
async fn ask_all(client: &Client, members: &[MemberInfo]) -> Vec<(NodeStatus, Release)> {
    let mut asked = Vec::new();
    for member in members {
        let (client, node) = (client.clone(), member.node.0);
        asked.push(tokio::spawn(async move {
            let both = async { tokio::try_join!(client.status(node), client.release(node)) };
            tokio::time::timeout(NODE_TIMEOUT, both).await
        }));
    }
    let mut statuses = Vec::new();
    for answer in asked {
        if let Ok(Ok(Ok(status))) = answer.await {
            statuses.push(status);
        }
    }
    statuses
}

/// What is wrong with the members, if anything.
fn trouble(seen: &Seen, now_s: u64) -> Option<String> {
    let Seen { members, statuses, .. } = seen;
    let mut found = Vec::new();
    for member in members {
        let node = member.node.0;
        let Some(status) = statuses.iter().find(|status| status.node == member.node) else {
            found.push(format!("node {node} does not answer"));
            continue;
        };
        let sees_dead = |other: &&NodeStatus| {
            let members = other.members.iter();
            members.filter(|it| it.node == member.node).any(|it| it.liveness == Liveness::Dead)
        };
        if let Some(other) = statuses.iter().find(sees_dead) {
            found.push(format!("node {} sees node {node} as dead", other.node.0));
        }
        if status.storage.poisoned {
            found.push(format!("node {node} refuses writes"));
        }
        let is_whole = matches!(status.disk.stage, DiskStage::Complete | DiskStage::WithoutVotes);
        if !is_whole || !status.disk.lost.is_empty() {
            found.push(format!("the disk of node {node} is {}", disk_text(&status.disk)));
        }
        if status.storage.full {
            found.push(format!("the disk of node {node} is full"));
        }
        if 0 < status.damage.places {
            found.push(format!("the disk of node {node} is damaged"));
        }
        found.extend(seen.users_trouble(status).map(|trouble| format!("node {node} {trouble}")));
        if (1..now_s).contains(&status.certificate.until_s) {
            found.push(format!("the certificate of node {node} has expired"));
        }
    }
    (!found.is_empty()).then(|| found.join(", "))
}

fn print(out: Out, seen: &Seen) -> Result<(), Failure> {
    if out.is_json() {
        return out.value(&json::render(seen), String::new);
    }
    out.raw(text::render(seen).as_bytes())
}
