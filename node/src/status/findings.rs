//! [`Finding`]: what needs attention in a cluster, and what to do about it.

use starling_client::{KeyspaceUsage, Liveness, NodeId, NodeStatus};
use starling_wire::{DiskStage, DiskStatus, Text};

use super::{Remark, Seen};

/// Events may take this long to get into the change stream without a remark, in milliseconds.
pub const DELAY_MS_MAX: u64 = 5_000;
/// A log stands still if an event has waited for longer than this, in milliseconds.
const STANDSTILL_MS: u64 = 60_000;
/// A certificate that expires within this many seconds gets a remark.
pub const CERTIFICATE_SOON_S: u64 = 30 * 24 * 60 * 60;
/// A node's clock may be off by less than this without a remark, in milliseconds.
pub const CLOCK_OFF_MS_MAX: u64 = 500;
/// Most keyspaces that a finding names.
const NAMED_MAX: usize = 8;

const RENEW: &str = "Create a new one with `starling cert node`, and copy it over the old one.";

/// A problem of one node, with advice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The node that it is about, or that has answered if it is about the whole cluster.
    pub node: NodeId,
    /// Whether it makes `starling status` fail.
    pub is_serious: bool,
    /// What is wrong, as a clause.
    pub problem: String,
    /// What to do, in sentences. Commands are in backticks.
    pub advice: String,
}

/// A problem, and the advice for it.
type Found = Vec<(String, &'static str)>;

impl Seen {
    /// What needs attention, node by node. `now_s` is in seconds since the Unix epoch.
    pub fn findings(&self, now_s: u64) -> Vec<Finding> {
        let mut findings = Vec::new();
        let of_health = |node: NodeId| {
            self.remarks(node, now_s).into_iter().map(
                move |Remark { is_serious, clause, advice }| {
                    let problem = format!("node {node} {clause}");
                    Finding { node, is_serious, problem, advice: advice.to_owned() }
                },
            )
        };
        for node in self.members.iter().map(|member| member.node.0) {
            findings.extend(of_health(node));
            let Some(status) = self.statuses.iter().find(|status| status.node.0 == node) else {
                let problem = format!("node {node} does not answer");
                let advice = format!(
                    "Start it: the others keep what it misses. If it is gone for good, run `starling ring replace {node} NEW --dead`."
                );
                findings.push(Finding { node, is_serious: true, problem, advice });
                continue;
            };
            let mut lesser = warnings(status, now_s);
            for (clause, advice) in self.retention_warnings(node) {
                lesser.push((format!("node {node} {clause}"), advice));
            }
            if let Some(usage) = self.usage.get(&node).filter(|it| !it.missing_topics.is_empty()) {
                let names = names_text(&usage.missing_topics);
                lesser.push((
                    format!("clients of Kafka's protocol ask node {node} for missing topics: {names}"),
                    "Run `starling keyspace create NAME --topic`, or set `kafka.create_topics_on_use` and let the clients create topics.",
                ));
            }
            for (is_serious, found) in [(true, self.faults(status, now_s)), (false, lesser)] {
                findings.extend(found.into_iter().map(|(problem, advice)| Finding {
                    node,
                    is_serious,
                    problem,
                    advice: advice.to_owned(),
                }));
            }
        }
        findings.extend(self.spares().into_iter().flat_map(of_health));
        findings.extend(self.imbalances.iter().map(|imbalance| Finding {
            node: self.topology.node.0,
            is_serious: false,
            problem: imbalance.problem.clone(),
            advice: imbalance.advice.to_owned(),
        }));
        findings
    }

    /// The state of a node's disk, as the words after "is".
    pub fn disk_text(&self, status: &NodeStatus) -> String {
        match self.keyspaces_where(status.node.0, |it| it.lacking_logs > 0) {
            Some(names) if self.is_backfilling(status) => {
                format!("fetching records that the logs of {names} lack")
            }
            _ => disk_text(&status.disk),
        }
    }

    /// Where a node keeps more or less than the bounds say, as the words after its name, with advice.
    pub fn retention_warnings(&self, node: NodeId) -> Vec<(String, &'static str)> {
        let mut found = Found::new();
        if let Some(names) =
            self.keyspaces_where(node, |it| it.has_unenforced_bound && !it.is_hidden)
        {
            found.push((
                format!("does not enforce the retention of {names}, which was set before data format 4"),
                "To enforce it, set it again in that format: `starling keyspace alter` with --log-age or --log-size.",
            ));
        }
        if let Some(names) = self.keyspaces_where(node, |it| it.files_given_up > 0) {
            found.push((
                format!("has removed old records of {names} early, because its disk was full"),
                "Add disk space, or keep less.",
            ));
        }
        found
    }

    /// Names the keyspaces of which a node reports this; `None` if there are none.
    fn keyspaces_where(&self, node: NodeId, holds: fn(&KeyspaceUsage) -> bool) -> Option<String> {
        let all = self.usage.get(&node)?.keyspaces.iter();
        let names: Vec<Text> = all.filter(|it| holds(it)).map(|it| it.name.clone()).collect();
        (!names.is_empty()).then(|| names_text(&names))
    }

    fn faults(&self, status: &NodeStatus, now_s: u64) -> Found {
        let (node, mut found) = (status.node.0, Found::new());
        let sees_dead = |other: &&NodeStatus| {
            other.members.iter().any(|it| it.node == status.node && it.liveness == Liveness::Dead)
        };
        if let Some(other) = self.statuses.iter().find(sees_dead) {
            let advice = "If this lasts, check that UDP gets through between the two.";
            found.push((format!("node {} sees node {node} as dead", other.node.0), advice));
        }
        if status.storage.poisoned {
            let advice = "A sync has failed: check its disk, and restart it.";
            found.push((format!("node {node} refuses writes"), advice));
        }
        let is_whole = matches!(status.disk.stage, DiskStage::Complete | DiskStage::WithoutVotes);
        if !is_whole || !status.disk.lost.is_empty() {
            let advice = if is_whole {
                "Restore these keyspaces from a backup."
            } else if self.is_backfilling(status) {
                "This ends once all other replicas have answered: start those that are down."
            } else {
                "This ends by itself. Keep all other nodes running until then."
            };
            let subject = if self.is_backfilling(status) { "node" } else { "the disk of node" };
            found.push((format!("{subject} {node} is {}", self.disk_text(status)), advice));
        }
        if STANDSTILL_MS < status.log_delay_ms {
            let delay_s = status.log_delay_ms / 1000;
            let advice = "A log needs a majority of its replicas: start those that are down.";
            found.push((format!("a log of node {node} has stood still for {delay_s} s"), advice));
        }
        if status.storage.full {
            let advice = "Free some space: the node then takes writes again.";
            found.push((format!("the disk of node {node} is full"), advice));
        }
        if status.damage.places > 0 {
            let advice = "Stop the node, and run `starling storage verify`.";
            found.push((format!("the disk of node {node} is damaged"), advice));
        }
        if let Some(trouble) = self.users_trouble(status) {
            let advice = "Start the nodes that are down: too few replicas of the users are up.";
            found.push((format!("node {node} {trouble}"), advice));
        }
        if (1..now_s).contains(&status.certificate.until_s) {
            found.push((format!("the certificate of node {node} has expired"), RENEW));
        }
        found
    }
}

fn warnings(status: &NodeStatus, now_s: u64) -> Found {
    let (node, mut found) = (status.node.0, Found::new());
    if (now_s..now_s.saturating_add(CERTIFICATE_SOON_S)).contains(&status.certificate.until_s) {
        found.push((format!("the certificate of node {node} expires within 30 days"), RENEW));
    }
    let off_ms = status.wall_ahead_ms.unsigned_abs();
    if CLOCK_OFF_MS_MAX <= off_ms {
        let problem = format!("the clock of node {node} is off by {off_ms} ms");
        found.push((problem, "Synchronize it, for example by NTP."));
    }
    if (DELAY_MS_MAX + 1..=STANDSTILL_MS).contains(&status.log_delay_ms) {
        let delay_s = status.log_delay_ms / 1000;
        let problem = format!("the change stream of node {node} is {delay_s} s behind");
        found.push((problem, "Start the nodes that are down, or write less."));
    }
    if status.storage.pressure > 0 {
        let problem = format!("node {node} slows writes down until compaction has caught up");
        found.push((problem, "If this lasts, write less, or add nodes."));
    }
    found
}

/// The state of a disk as its stage alone tells it. [`Seen::disk_text`] knows more.
pub fn disk_text(disk: &DiskStatus) -> String {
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
            "complete, but HAS LOST DATA: its storage directory was replaced, and no other node has a copy of what it had of the keyspaces {}",
            names_text(&disk.lost)
        ),
        DiskStage::WithoutVotes => "complete, and waits for its votes on the logs".to_owned(),
        DiskStage::Complete => "complete".to_owned(),
    }
}

/// Names the keyspaces, if there are not too many.
pub(super) fn names_text(all: &[Text]) -> String {
    let named: Vec<&str> = all.iter().take(NAMED_MAX).map(|name| &*name.0).collect();
    let others = all.len() - named.len();
    let others = if others > 0 { format!(" and {others} more") } else { String::new() };
    format!("{}{others}", named.join(", "))
}
