//! Describes operations, events and incidents for people, as the evidence of a violation.

use std::fmt::Write as _;

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_storage::{Action, KeyspaceId};

use super::Facts;
use crate::history::{Attempt, Command, IncidentKind, Reply, Seen};

/// Stands for the key of an operation without one.
static NO_KEY: Bytes = Bytes::new();

impl Facts<'_> {
    /// Describes an operation in one line.
    pub fn line(&self, index: usize) -> String {
        let operation = &self.history.operations[index];
        let mut line = format!("op {index}: client {}", operation.client);
        let (verb, key) = match &operation.command {
            Command::Write { key, action: Action::Put, .. } => ("puts", key),
            Command::Write { key, action: Action::Delete, .. } => ("deletes", key),
            Command::Append { key, .. } => ("appends to", key),
            Command::Get { key, .. } => ("gets", key),
            Command::Versions { key, .. } => ("reads the versions of", key),
            Command::Scan { prefix, .. } => ("scans", prefix),
            Command::Create { .. } => ("makes", &NO_KEY),
            Command::Drop => ("drops", &NO_KEY),
            Command::Commit { .. } => ("commits an offset to", &NO_KEY),
            Command::Offset { .. } => ("reads the offset of", &NO_KEY),
        };
        let _ = write!(line, " {verb} {}/{}", operation.keyspace, key.escape_ascii());
        if let Command::Append { expected, events, .. } = &operation.command {
            let _ = write!(line, " ({} events, {expected:?})", events.len());
        }
        if operation.attempt > 0 {
            let _ = write!(line, " (attempt {})", operation.attempt);
        }
        let partition = self.history.ring_partition(&operation.keyspace, key);
        if let Some(quorum) = partition.and_then(|it| self.placement.quorum(index, it)) {
            let _ = write!(line, " at {} of {}", quorum.old.required, quorum.old.replicas);
            if let Some(new) = quorum.new {
                let _ = write!(line, " and {} of {}", new.required, new.replicas);
            }
            if 1 < self.history.rings.len() {
                let _ = write!(line, " in epoch {}", quorum.epoch);
            }
        }
        let _ = write!(line, " through node {}", operation.coordinator);
        let _ = write!(line, " from {}", seconds(operation.from_us));
        match operation.to_us {
            Some(to_us) => _ = write!(line, " to {}", seconds(to_us)),
            None => line.push_str(", no answer"),
        }
        describe(&operation.reply, &mut line);
        line
    }

    /// Describes in one line who holds an event at the end.
    pub(crate) fn holders(&self, keyspace: KeyspaceId, key: &Bytes, stamp: Stamp) -> String {
        let holders = self.held.get(&(keyspace, key)).and_then(|of_key| of_key.get(&stamp));
        let nodes: Vec<String> = holders
            .map_or_default(|holders| holders.iter().map(|(node, _)| node.to_string()).collect());
        format!(
            "{stamp} of {} is held at the end by nodes [{}]",
            key.escape_ascii(),
            nodes.join(", ")
        )
    }

    /// Lists the last epochs of the ring until then, one line each.
    pub(crate) fn epochs(&self, until_us: u64) -> Vec<String> {
        let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect::<Vec<_>>();
        let rings = self.history.rings.iter().filter(|(_, ring)| ring.from_us <= until_us);
        let lines = rings.map(|(epoch, ring)| {
            let [layout, target, members, dead] =
                [&ring.layout, &ring.target, &ring.members, &ring.dead].map(|nodes| ids(nodes));
            format!(
                "at {} epoch {epoch}, {:?}: nodes {layout:?}, target {target:?}, members {members:?}, dead {dead:?}",
                seconds(ring.from_us),
                ring.phase
            )
        });
        let lines: Vec<String> = lines.collect();
        lines[lines.len().saturating_sub(8)..].to_vec()
    }

    /// Lists what happened to these nodes, one line each, in order of time.
    pub(crate) fn incidents(&self, nodes: &[NodeId], until_us: u64) -> Vec<String> {
        let of_nodes = self.history.incidents.iter().filter(|incident| {
            nodes.contains(&incident.node)
                && incident.at_us <= until_us
                && !matches!(incident.what, IncidentKind::Clock { .. })
        });
        let lines: Vec<String> = of_nodes
            .map(|incident| {
                format!(
                    "at {} node {}: {:?}",
                    seconds(incident.at_us),
                    incident.node,
                    incident.what
                )
            })
            .collect();
        // The last ones matter most.
        lines[lines.len().saturating_sub(8)..].to_vec()
    }
}

/// Appends an answer in a few words.
fn describe(reply: &Reply, line: &mut String) {
    let _ = match reply {
        Reply::None => Ok(()),
        Reply::Written { stamp, superseded, acks, .. } => {
            let note = if *superseded { ", superseded" } else { "" };
            write!(line, ": written as {stamp} with {acks} acks{note}")
        }
        Reply::Appended { stamp, offset, revision } => {
            write!(line, ": appended as {stamp} at offset {offset:?}, revision {revision:?}")
        }
        Reply::Value(None) => write!(line, ": nothing"),
        Reply::Conflict(newest) => write!(line, ": in conflict with {newest:?}"),
        Reply::NotKept => write!(line, ": no longer kept"),
        Reply::Value(Some(seen)) => write!(line, ": {}", version(seen)),
        Reply::Versions { versions, more } => write!(line, ": {} versions", versions.len())
            .and_then(|()| if *more { write!(line, " and more") } else { Ok(()) }),
        Reply::Rows { rows, end } => {
            let note = if end.is_some() { " and more" } else { "" };
            write!(line, ": {} rows{note}", rows.len())
        }
        Reply::Created { nodes } => write!(line, ": created on {nodes} nodes"),
        Reply::Dropped { nodes } => write!(line, ": dropped on {nodes} nodes"),
        Reply::Committed => write!(line, ": committed"),
        Reply::Offset(offset) => write!(line, ": {offset:?}"),
        Reply::Error { code, .. } => write!(line, ": error {code:?}"),
    };
}

/// Describes a version in a few words.
pub(crate) fn version(seen: &Seen) -> String {
    match seen.action {
        Action::Put => format!("{} {:?}", seen.stamp, seen.payload),
        Action::Delete => format!("{} (deleted)", seen.stamp),
    }
}

/// Formats microseconds as seconds.
pub(crate) fn seconds(us: u64) -> String {
    format!("{}.{:06} s", us / 1_000_000, us % 1_000_000)
}

/// Describes the last attempts of a write.
pub(super) fn attempts(attempts: &[Attempt]) -> String {
    let one = |Attempt { node, from_us, to_us, outcome }: &Attempt| {
        let to = to_us.map_or_else(|| "no answer".to_owned(), seconds);
        format!("node {node} from {} to {to}, {outcome:?}", seconds(*from_us))
    };
    attempts[attempts.len().saturating_sub(6)..].iter().map(one).collect::<Vec<_>>().join("; ")
}
