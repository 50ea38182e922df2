//! `starling status`: the state of the cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};
use starling_client::{
    Client, ClientError, ErrorKind, HybridTime, Liveness, NodeId, NodeStatus, Release, Topology,
};
use starling_clock::DiskId;
use starling_wire::codec::Text;
use starling_wire::{
    DAMAGED_PLACES_MAX, DamageStatus, DamagedPlace, DiskStage, DiskStatus, FoundBy, MemberInfo,
};

use super::client::ConnectArgs;
use super::output::{Out, count, printable, size};
use super::{Failure, exit, release};
use starling_node::io::time::utc;
use starling_node::io::time::{Clock, wall_s};
use starling_node::units::duration_text;

/// Interval between checks of an awaited condition.
const POLL: Duration = Duration::from_millis(100);
/// Certificates that expire within 30 days are shown in capitals.
const CERTIFICATE_SOON_S: u64 = 30 * 24 * 60 * 60;
/// Timeout for the status of one node.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// A node's clock may be off by less than this without a remark, in milliseconds.
const CLOCK_OFF_MS_MAX: u64 = 500;
/// Events may take this long to get into the change stream without a remark, in milliseconds.
const DELAY_MS_MAX: u64 = 5_000;
/// Most keyspaces with lost data that are named.
const LOST_NAMED_MAX: usize = 8;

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
                let seen = looked?;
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
}

async fn look(client: &Client, args: &StatusArgs) -> Result<Seen, Failure> {
    let topology = client.topology().await?;
    let only = args.node.map(NodeId);
    let is_wanted = |member: &&MemberInfo| only.is_none_or(|only| member.node.0 == only);
    let members: Vec<MemberInfo> = topology.members.iter().filter(is_wanted).cloned().collect();
    if let Some(only) = only.filter(|_| members.is_empty()) {
        return Err(ClientError::UnknownNode(only).into());
    }
    let answers = ask_all(client, &members).await.into_iter();
    let (statuses, releases) = answers
        .map(|(status, release)| {
            let node = status.node.0;
            (status, (node, release))
        })
        .unzip();
    Ok(Seen { topology, members, statuses, releases })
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
fn trouble(Seen { members, statuses, .. }: &Seen, now_s: u64) -> Option<String> {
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
        if (1..now_s).contains(&status.certificate.until_s) {
            found.push(format!("the certificate of node {node} has expired"));
        }
    }
    (!found.is_empty()).then(|| found.join(", "))
}

fn print(out: Out, seen: &Seen) -> Result<(), Failure> {
    let Seen { topology, members, statuses, releases } = seen;
    if out.is_json() {
        let nodes: Vec<Value> =
            statuses.iter().map(|status| status_json(status, &releases[&status.node.0])).collect();
        let json = json!({ "topology": topology_json(topology), "nodes": nodes });
        return out.value(&json, String::new);
    }
    let mut text = format!(
        "cluster {}, epoch {}, {} ring partitions, {}{}\n",
        printable(topology.cluster.as_bytes()),
        topology.epoch,
        topology.partitions,
        count(topology.members.len() as u64, "member"),
        release::pending(releases),
    );
    for member in members {
        let status = statuses.iter().find(|status| status.node == member.node);
        text += &member_line(member, status.zip(releases.get(&member.node.0)));
    }
    out.raw(text.as_bytes())
}

fn member_line(member: &MemberInfo, answer: Option<(&NodeStatus, &Release)>) -> String {
    let address = printable(member.address.as_bytes());
    let zone = match member.zone.as_str() {
        "" => String::new(),
        zone => format!(", zone {}", printable(zone.as_bytes())),
    };
    let head = format!("  node {} at {address}{zone}: ", member.node.0);
    let Some((status, release)) = answer else {
        return format!("{head}does not answer ({})\n", liveness_name(member.liveness));
    };
    let alive = status.members.iter().filter(|member| member.liveness == Liveness::Alive).count();
    let storage = &status.storage;
    let bytes = storage.table_bytes.saturating_add(storage.wal_bytes);
    let mut text = format!(
        "{head}up {}, {}, sees {alive} alive, {}, {} on disk",
        duration_text(Duration::from_secs(status.uptime_ms / 1000)),
        disk_text(&status.disk),
        count(storage.changes_end.saturating_sub(storage.changes_first), "change"),
        size(bytes.saturating_add(storage.change_bytes)),
    );
    let sum = |sizes: [u64; 3]| size(sizes.into_iter().fold(0, u64::saturating_add));
    text += &format!(
        ", memtables and cache {} of {}",
        sum([storage.memtable_bytes, storage.cache_bytes, storage.index_bytes]),
        sum([storage.memtable_bytes_max, storage.cache_bytes_max, storage.index_bytes]),
    );
    text += &release::text(release);
    if 0 < storage.pressure {
        text += ", slows writes down until compaction has caught up";
    }
    let hints = pending_hints(status);
    if hints > 0 {
        text += &format!(", holds {}", count(hints, "hint"));
    }
    if 0 < status.hints_lost {
        text += &format!(", had no room for {}", count(status.hints_lost, "hint"));
    }
    text += &clock_text(status.wall_ahead_ms);
    if storage.poisoned {
        text += ", REFUSES WRITES after a failed sync: check its disk and restart it";
    }
    if storage.full {
        text += &format!(", DISK FULL, {} free: free some space", size(storage.free_bytes));
    }
    if DELAY_MS_MAX < status.log_delay_ms {
        let delay = duration_text(Duration::from_secs(status.log_delay_ms / 1000));
        text += &format!(", its change stream is {delay} behind");
    }
    text + &certificate_text(status) + &damage_text(&status.damage) + "\n"
}

/// When a node's certificate expires, and whether an authority is being replaced.
fn certificate_text(status: &NodeStatus) -> String {
    let certificate = &status.certificate;
    if certificate.until_s == 0 {
        return String::new();
    }
    let until = utc(certificate.until_s.saturating_mul(1000));
    let day = until.split('T').next().unwrap_or_default();
    let left_s = certificate.until_s.saturating_sub(status.wall_ms / 1000);
    let mut text = if left_s < CERTIFICATE_SOON_S {
        format!(", CERTIFICATE EXPIRES on {day}: replace it (`starling cert node`)")
    } else {
        format!(", certificate until {day}")
    };
    if 1 < certificate.authorities {
        text += &format!(", trusts {} authorities", certificate.authorities);
    }
    text
}

/// The state of a node's disk, as the words after "is".
fn disk_text(disk: &DiskStatus) -> String {
    let nodes: Vec<String> = disk.waits_for.iter().map(|node| node.0.to_string()).collect();
    let waits = match nodes.len() {
        0 => String::new(),
        1 => format!(" (waits for node {})", nodes[0]),
        _ => format!(" (waits for nodes {})", nodes.join(", ")),
    };
    match disk.stage {
        DiskStage::Asking => format!("checking whether its disk was replaced{waits}"),
        DiskStage::New => {
            format!("new, and refuses writes until the other nodes know about it{waits}")
        }
        DiskStage::CatchingUp => format!("catching up, {} %{waits}", disk.percent),
        DiskStage::Complete if !disk.lost.is_empty() => format!(
            "complete, but HAS LOST DATA: its storage directory was replaced, and no other node has a copy of {}",
            lost_text(&disk.lost)
        ),
        DiskStage::WithoutVotes => "complete, and waits for its votes on the logs".to_owned(),
        DiskStage::Complete => "complete".to_owned(),
    }
}

/// Names the keyspaces, if there are not too many.
fn lost_text(lost: &[Text]) -> String {
    let named: Vec<&str> = lost.iter().take(LOST_NAMED_MAX).map(|name| &*name.0).collect();
    let others = lost.len() - named.len();
    let others = if 0 < others { format!(" and {others} more") } else { String::new() };
    format!("what it had of the keyspaces {}{others}", named.join(", "))
}

fn disk_json(disk: &DiskStatus) -> Value {
    json!({
        "id": DiskId(disk.id).to_string(),
        "stage": match disk.stage {
            DiskStage::Asking => "asking",
            DiskStage::New => "new",
            DiskStage::CatchingUp => "catching-up",
            DiskStage::Complete => "complete",
            DiskStage::WithoutVotes => "without-votes",
        },
        "percent": disk.percent,
        "waits_for": disk.waits_for.iter().map(|node| node.0.0).collect::<Vec<_>>(),
        "lost": disk.lost.iter().map(|name| &*name.0).collect::<Vec<_>>(),
    })
}

/// How far a node's clock is off; empty if that does not matter.
fn clock_text(ahead_ms: i64) -> String {
    let off_ms = ahead_ms.unsigned_abs();
    if off_ms < CLOCK_OFF_MS_MAX {
        return String::new();
    }
    let side = if 0 < ahead_ms { "ahead of" } else { "behind" };
    // Tenths matter only for a few seconds.
    let off = if off_ms < 10_000 {
        format!("{}.{}", off_ms / 1000, off_ms % 1000 / 100)
    } else {
        (off_ms / 1000).to_string()
    };
    format!(", clock {off} s {side} the cluster: correct it")
}

/// The known damage on a node's disk; empty if there is none.
fn damage_text(damage: &DamageStatus) -> String {
    let more = if damage.places < DAMAGED_PLACES_MAX { "" } else { " or more" };
    let mut text = match damage.places {
        0 => return String::new(),
        places => format!(", DAMAGED in {}{more}", count(places, "place")),
    };
    if let Some(place) = damage.latest.first() {
        let (file, what) = (printable(place.file.as_bytes()), printable(place.what.as_bytes()));
        text += &format!(", the latest {file} at {} ({what})", place.offset);
    }
    text + ": damaged data is not served; stop the node and run `starling storage verify`"
}

fn finder_name(found_by: FoundBy) -> &'static str {
    match found_by {
        FoundBy::Start => "start",
        FoundBy::Request => "request",
        FoundBy::Work => "work",
        FoundBy::Scrub => "scrub",
    }
}

fn damage_json(damage: &DamageStatus) -> Value {
    let place = |place: &DamagedPlace| {
        json!({
            "file": place.file.as_str(),
            "offset": place.offset,
            "what": place.what.as_str(),
            "found_by": finder_name(place.found_by),
        })
    };
    json!({
        "places": damage.places,
        "latest": damage.latest.iter().map(place).collect::<Vec<_>>(),
        "scrub_rounds": damage.scrub_rounds,
        "scrub_damaged": damage.scrub_damaged,
    })
}

fn liveness_name(liveness: Liveness) -> &'static str {
    match liveness {
        Liveness::Alive => "alive",
        Liveness::Suspect => "suspect",
        Liveness::Dead => "dead",
        Liveness::Left => "left",
        Liveness::Unknown => "unknown",
    }
}

fn member_json(member: &MemberInfo) -> Value {
    json!({
        "node": member.node.0.0,
        "address": member.address.as_str(),
        "zone": member.zone.as_str(),
        "weight": member.weight,
        "liveness": liveness_name(member.liveness),
    })
}

fn topology_json(topology: &Topology) -> Value {
    let members: Vec<Value> = topology.members.iter().map(member_json).collect();
    json!({
        "cluster": topology.cluster.as_str(),
        "epoch": topology.epoch,
        "epoch_digest": format!("{:016x}", topology.epoch_digest),
        "partitions": topology.partitions,
        "members": members,
    })
}

fn status_json(status: &NodeStatus, release: &Release) -> Value {
    let storage = &status.storage;
    let hint = |hints: &starling_wire::PeerHints| json!({ "target": hints.target.0.0, "pending": hints.pending, "bytes": hints.bytes });
    json!({
        "node": status.node.0.0,
        "version": status.version.as_str(),
        "uptime_ms": status.uptime_ms,
        "clock": HybridTime::from_packed(status.clock).map(|time| time.to_string()),
        "wall": utc(status.wall_ms),
        "wall_ahead_ms": status.wall_ahead_ms,
        "members": status.members.iter().map(member_json).collect::<Vec<_>>(),
        "storage": {
            "memtable_bytes": storage.memtable_bytes,
            "memtable_bytes_max": storage.memtable_bytes_max,
            "cache_bytes": storage.cache_bytes,
            "cache_bytes_max": storage.cache_bytes_max,
            "index_bytes": storage.index_bytes,
            "pressure": storage.pressure,
            "tables": storage.tables,
            "table_bytes": storage.table_bytes,
            "wal_bytes": storage.wal_bytes,
            "changes_first": storage.changes_first,
            "changes_end": storage.changes_end,
            "change_bytes": storage.change_bytes,
            "poisoned": storage.poisoned,
            "free_bytes": storage.free_bytes,
            "full": storage.full,
        },
        "hints": status.hints.iter().map(hint).collect::<Vec<_>>(),
        "writes": status.writes,
        "reads": status.reads,
        "read_repairs": status.read_repairs,
        "hints_delivered": status.hints_delivered,
        "hints_lost": status.hints_lost,
        "anti_entropy_events": status.anti_entropy_events,
        "overloaded": status.overloaded,
        "in_flight": status.in_flight,
        "subscriptions": status.subscriptions,
        "log_delay_ms": status.log_delay_ms,
        "certificate": {
            "until": utc(status.certificate.until_s.saturating_mul(1000)),
            "authorities": status.certificate.authorities,
        },
        "disk": disk_json(&status.disk),
        "damage": damage_json(&status.damage),
        "release": release::json(release),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_clock_is_told_with_its_side() {
        let cases = [
            (499, ""),
            (-499, ""),
            (-1_250, ", clock 1.2 s behind the cluster: correct it"),
            (3_600_000, ", clock 3600 s ahead of the cluster: correct it"),
            (i64::MIN, ", clock 9223372036854775 s behind the cluster: correct it"),
        ];
        for (ahead_ms, text) in cases {
            assert_eq!(clock_text(ahead_ms), text);
        }
    }
}
