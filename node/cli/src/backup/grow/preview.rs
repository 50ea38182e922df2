//! [`Preview`]: what a growth needs, and what stands in its way.

use std::fmt::Write;

use serde_json::json;
use starling_client::{Client, GroupInfo, NodeId};
use starling_core::keyspaces::{IndexSpec, KeyspaceSpec, is_internal};
use starling_node::check_indexed_partitions;
use starling_node::usage::{Kept, log_bytes};
use starling_wire::{KeyspaceStage, KeyspaceState, StandbyPhase};

use crate::Failure;
use crate::backup::shape::check_growth;
use crate::output::{Out, count, printable, size};

/// See the module documentation.
pub(super) struct Preview<'a> {
    keyspace: &'a KeyspaceState,
    partitions: u32,
    replication: u8,
    nodes: Vec<Room>,
    /// Whether an earlier attempt has already taken some of the space.
    has_begun: bool,
    /// The groups that read the keyspace, each with its number of members.
    groups: Vec<(String, u64)>,
    /// The keyspace's queues, each with its number of running jobs.
    queues: Vec<(String, u64)>,
    indexes: Vec<String>,
}

/// The space at one node, in bytes.
struct Room {
    node: NodeId,
    /// What the node keeps of the keyspace. The copy takes about as much.
    needed: u64,
    free: u64,
}

impl<'a> Preview<'a> {
    /// Refuses a growth that is impossible, and asks the cluster about the rest.
    pub(super) async fn gather(
        client: &Client,
        keyspace: &'a KeyspaceState,
        partitions: u32,
    ) -> Result<Self, Failure> {
        let name = keyspace.name.as_str();
        let successor =
            client.standbys().await?.into_iter().find(|it| it.keyspace.name.as_str() == name);
        let is_stopped = successor.as_ref().is_some_and(|it| it.phase != StandbyPhase::Following);
        let spec = check_possible(client, keyspace, partitions, is_stopped)?;
        let kept = Kept::ask(client, name).await;
        if let Some(node) = kept.unreported.first() {
            return Err(Failure::Unhealthy(format!(
                "a growth needs all nodes, but node {node} does not answer"
            )));
        }
        let mut nodes = Vec::new();
        for (&node, usage) in &kept.nodes {
            let needed = usage.table_bytes.saturating_add(log_bytes(usage));
            nodes.push(Room { node, needed, free: client.status(node).await?.storage.free_bytes });
        }
        let (states, _) = client.keyspace_states().await?;
        // Writers wait for a growth that is in its last step, so an index must not hold that up.
        if !is_stopped {
            check_indexes(&states, keyspace, partitions, client.last_topology().members.len())?;
        }
        let indexes = states.iter().filter_map(|it| IndexSpec::of(&it.name));
        Ok(Self {
            keyspace,
            partitions,
            replication: spec.replication,
            nodes,
            has_begun: successor.is_some(),
            groups: groups_of(client, keyspace).await?,
            queues: queues_of(client, name).await?,
            indexes: indexes.filter(|it| it.source.0 == keyspace.id).map(|it| it.name).collect(),
        })
    }

    /// Checks that every node has room for the copy.
    pub(super) fn check_room(&self) -> Result<(), Failure> {
        match self.nodes.iter().find(|room| room.free < room.needed && !self.has_begun) {
            Some(Room { node, needed, free }) => Err(Failure::Usage(format!(
                "node {node} needs about {} for the copy, but has only {} free: nothing was changed",
                size(*needed),
                size(*free)
            ))),
            None => Ok(()),
        }
    }

    /// Checks that no consumer can move on while its position is copied.
    pub(super) fn check_consumers(&self) -> Result<(), Failure> {
        let running = self.running_consumers();
        if running.is_empty() {
            return Ok(());
        }
        Err(Failure::Waited(format!(
            "the copy is ready, and the keyspace is unchanged. For the last step, stop {}, and run the command again",
            running.join(", ")
        )))
    }

    fn running_consumers(&self) -> Vec<String> {
        let named = |kind: &str, all: &[(String, u64)]| {
            let running = all.iter().filter(|(_, number)| *number > 0);
            running
                .map(|(name, _)| format!("{kind} {}", printable(name.as_bytes())))
                .collect::<Vec<_>>()
        };
        [named("group", &self.groups), named("the workers of queue", &self.queues)].concat()
    }

    pub(super) fn show(&self, out: Out, via: &str) -> Result<(), Failure> {
        let scratch =
            self.nodes.iter().map(|room| room.needed).sum::<u64>() / u64::from(self.replication);
        let node = |it: &Room| json!({ "node": it.node.0, "needs_bytes": it.needed, "free_bytes": it.free });
        let json = json!({
            "keyspace": self.keyspace.name.as_str(),
            "partitions": self.partitions,
            "nodes": self.nodes.iter().map(node).collect::<Vec<_>>(),
            "scratch_bytes": scratch,
            "groups": self.groups.iter().map(|(name, members)| json!({ "name": name, "members": members })).collect::<Vec<_>>(),
            "queues": self.queues.iter().map(|(name, jobs)| json!({ "name": name, "running": jobs })).collect::<Vec<_>>(),
            "indexes": self.indexes,
        });
        out.value(&json, || self.text(via, scratch))?;
        self.check_room()
    }

    fn text(&self, via: &str, scratch: u64) -> String {
        let (name, before) = (self.keyspace.name.as_str(), self.keyspace.partitions);
        let mut lines = Vec::new();
        for Room { node, needed, free } in &self.nodes {
            lines.push(format!(
                "node {node} needs about {} more, and has {} free",
                size(*needed),
                size(*free)
            ));
        }
        lines.push(format!("{via} needs at most about {}", size(scratch)));
        for (group, members) in &self.groups {
            let (group, members) = (printable(group.as_bytes()), count(*members, "member"));
            lines.push(format!("stop group {group} for the last step; it has {members} now"));
        }
        for (queue, jobs) in &self.queues {
            let jobs = count(*jobs, "job");
            lines.push(format!(
                "stop the workers of queue {queue} for the last step; they run {jobs} now"
            ));
        }
        for index in &self.indexes {
            lines.push(format!("index {index} is built again, and its queries wait for that"));
        }
        lines.push("restart the programs that name partitions or keep Kafka's offsets themselves; nodes cannot see those".to_owned());
        let mut text =
            format!("keyspace {name} would grow from {before} to {} partitions\n", self.partitions);
        for line in lines {
            writeln!(text, "  {line}").expect("a string takes everything");
        }
        text
    }
}

/// Refuses a keyspace that cannot grow to this many partitions. Returns its settings.
fn check_possible(
    client: &Client,
    keyspace: &KeyspaceState,
    partitions: u32,
    is_stopped: bool,
) -> Result<KeyspaceSpec, Failure> {
    let name = keyspace.name.as_str();
    let refuse = |why: &str| Err(Failure::Usage(format!("keyspace {name} cannot grow: {why}")));
    let Some((spec, _)) = KeyspaceSpec::decode(&keyspace.settings) else {
        return refuse("it has settings that this release does not know");
    };
    check_growth(name, spec.kind.is_topic(), keyspace.partitions, partitions)?;
    let ring = client.last_topology().partitions;
    if is_internal(name) {
        refuse("it is one of the cluster's own")
    } else if ring < partitions {
        refuse(&format!("the cluster's ring has only {ring} partitions"))
    } else if keyspace.stage == KeyspaceStage::Importing {
        refuse("an import that keeps stamps is filling it")
    } else if spec.is_read_only && !is_stopped {
        refuse("it is read-only, and would be writable afterwards. Make it writable first")
    } else {
        Ok(spec)
    }
}

/// Refuses a growth after which the keyspace's indexes could not be built again.
fn check_indexes(
    states: &[KeyspaceState],
    keyspace: &KeyspaceState,
    partitions: u32,
    nodes: usize,
) -> Result<(), Failure> {
    let sources = states.iter().filter_map(|it| IndexSpec::of(&it.name)).filter_map(|index| {
        states.iter().find(|source| source.id == index.source.0 && source.is_in_use())
    });
    let (own, others): (Vec<_>, Vec<_>) = sources.partition(|source| source.id == keyspace.id);
    if own.is_empty() {
        return Ok(());
    }
    let all = own.iter().map(|_| partitions).chain(others.iter().map(|it| it.partitions));
    check_indexed_partitions(all.sum(), nodes).map_err(|refusal| {
        Failure::Usage(format!("keyspace {} cannot grow: {refusal}", keyspace.name.as_str()))
    })
}

/// The groups that read a keyspace or have offsets in it, each with its number of members.
async fn groups_of(
    client: &Client,
    keyspace: &KeyspaceState,
) -> Result<Vec<(String, u64)>, Failure> {
    let mut groups = Vec::new();
    for name in client.groups().await? {
        let group = client.group(name.as_str());
        let members = group.describe().await?.members;
        // A member may not have committed yet. The topics of envelopes have a suffix.
        let mut assigned = members.iter().filter_map(GroupInfo::partitions).flatten();
        let is_read = |topic: &str| {
            let suffix = topic.strip_prefix(keyspace.name.as_str());
            matches!(suffix, Some("" | ".debezium" | ".typed"))
        };
        if assigned.any(|(topic, _)| is_read(&topic))
            || group.offsets().await?.iter().any(|offset| offset.id == keyspace.id)
        {
            groups.push((name, members.len() as u64));
        }
    }
    Ok(groups)
}

/// The queues of a keyspace, each with its number of running jobs.
async fn queues_of(client: &Client, keyspace: &str) -> Result<Vec<(String, u64)>, Failure> {
    let mut queues = Vec::new();
    for (_, name) in client.queues().await?.into_iter().filter(|(of, _)| of == keyspace) {
        let info = client.keyspace(keyspace).queue(name.as_str()).describe().await?;
        queues.push((name, info.partitions.iter().map(|partition| partition.leased).sum()));
    }
    Ok(queues)
}
