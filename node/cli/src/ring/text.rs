//! The ring, its changes and their progress, for people.

use starling_client::{
    Liveness, ReplicationChange, RingMember, RingPhase, RingPlan, RingRole, RingStatus,
};
use starling_node::json::ring::liveness;
use starling_node::units::duration_text;

use crate::output::{count, printable, size};

/// Most partitions of a keyspace that are listed by number.
const PARTITIONS_NAMED_MAX: usize = 32;

/// Texts from the cluster, safe on a terminal.
fn safe(text: &str) -> String {
    printable(text.as_bytes())
}

/// What a change moves, a line for each node and keyspace.
pub(super) fn plan(plan: &RingPlan) -> String {
    let mut text = String::new();
    for node in &plan.nodes {
        let part = |verb: &str, partitions: u64, bytes: u64| {
            (partitions > 0)
                .then(|| format!("{verb} {} ({})", count(partitions, "partition"), size(bytes)))
        };
        let gains = part("gains", node.gains, node.gains_bytes);
        let parts = gains.into_iter().chain(part("loses", node.loses, node.loses_bytes));
        text += &format!("node {} {}\n", node.node, parts.collect::<Vec<_>>().join(" and "));
    }
    if plan.nodes.is_empty() {
        text += "no data moves\n";
    }
    text.extend(plan.replication.iter().map(|change| replication(change) + "\n"));
    for (keyspace, replicas) in &plan.few_replicas {
        let (name, replicas) = (safe(keyspace), count((*replicas).into(), "replica"));
        text += &format!(
            "keyspace {name} keeps {replicas}: raise that with `starling keyspace alter {name} --replication 3`\n"
        );
    }
    text += &at_risk(plan);
    text.extend(plan.notes.iter().map(|note| safe(note) + "\n"));
    text
}

/// The partitions that may lose acknowledged writes, a line for each keyspace.
pub(super) fn at_risk(plan: &RingPlan) -> String {
    let line = |(keyspace, partitions): &(String, Vec<u32>)| {
        let named = partitions.iter().take(PARTITIONS_NAMED_MAX).map(u32::to_string);
        let more = if PARTITIONS_NAMED_MAX < partitions.len() { ", .." } else { "" };
        format!(
            "keyspace {} MAY LOSE WRITES in {}: {}{more}\n",
            safe(keyspace),
            count(partitions.len() as u64, "partition"),
            named.collect::<Vec<_>>().join(", "),
        )
    };
    plan.at_risk.iter().map(line).collect()
}

fn replication(ReplicationChange { keyspace, from, to, .. }: &ReplicationChange) -> String {
    format!("keyspace {} goes from {from} to {}", safe(keyspace), count((*to).into(), "replica"))
}

pub(super) fn throttle(rate: Option<u64>) -> String {
    match rate {
        None => "nodes copy as fast as they can".to_owned(),
        Some(0) => "copying is paused (`starling ring throttle`)".to_owned(),
        Some(rate) => format!("each node copies at most {}/s", size(rate)),
    }
}

/// The phase and how far it is, in a few words.
fn phase(status: &RingStatus) -> String {
    match status.phase {
        RingPhase::Stable if status.is_settled => "stable".to_owned(),
        RingPhase::Stable => "stable, but not settled".to_owned(),
        RingPhase::Copying => {
            let left =
                format!("copying, {} of {} left", size(status.bytes_left), size(status.bytes));
            match status.time_left() {
                _ if status.throttle == Some(0) => format!("{left}, paused"),
                Some(time) => {
                    let (time, rate) = (duration_text(time), size(status.bytes_per_second));
                    format!("{left}, about {time} at {rate}/s")
                }
                None => left,
            }
        }
        _ => "handing over".to_owned(),
    }
}

/// The same with the first reason for waiting, in one line.
pub(super) fn progress(status: &RingStatus) -> String {
    let waits = status.waits_for.first();
    let waits = waits.map(|(node, why)| format!("; waits for node {node}: {}", safe(why)));
    phase(status) + &waits.unwrap_or_default()
}

/// `starling ring status`.
pub(super) fn status(status: &RingStatus) -> String {
    let mut text = format!("epoch {}: {}\n", status.epoch, phase(status));
    text.extend(status.members.iter().map(member));
    text.extend(status.replication.iter().map(|change| replication(change) + "\n"));
    for (node, why) in &status.waits_for {
        text += &format!("waits for node {node}: {}\n", safe(why));
    }
    if status.phase == RingPhase::Copying || status.throttle == Some(0) {
        text += &(throttle(status.throttle) + "\n");
    }
    text + &recovered(status)
}

fn member(member: &RingMember) -> String {
    let mut text = format!("{}, weight {}: {}", head(member), member.weight, member.role);
    if member.liveness != Liveness::Alive && member.role != RingRole::Dead {
        text += &format!(", does not answer ({})", liveness(member.liveness));
    }
    if member.partitions > 0 {
        text += &format!(", {} ({})", count(member.partitions, "partition"), size(member.bytes));
    }
    if member.target_partitions != member.partitions {
        text += &format!(", will have {}", count(member.target_partitions, "partition"));
    }
    if member.bytes_left > 0 {
        text += &format!(", {} to copy", size(member.bytes_left));
    }
    text + "\n"
}

fn head(member: &RingMember) -> String {
    let zone = if member.zone.is_empty() { "" } else { ", zone " };
    format!("  node {} at {}{zone}{}", member.node, safe(&member.address), safe(&member.zone))
}

fn recovered(status: &RingStatus) -> String {
    let line = |epoch| {
        format!("the cluster was recovered in epoch {epoch}: writes before it may be lost\n")
    };
    status.recovered.map_or_default(line)
}

/// What `starling status` adds to its lines of the nodes that store data.
pub(crate) fn summary(status: &RingStatus) -> String {
    let mut text = String::new();
    for member in status.members.iter().filter(|member| member.partitions == 0) {
        if member.role != RingRole::Storing {
            text += &format!("{}: {}, {}\n", head(member), member.role, liveness(member.liveness));
        }
    }
    if status.phase != RingPhase::Stable {
        text += &format!("the ring is changing (`starling ring status`): {}\n", progress(status));
    }
    text + &recovered(status)
}
