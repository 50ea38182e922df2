//! The ring as JSON, the same in the output of commands and over HTTP.

use serde_json::{Value, json};
use starling_client::{Liveness, NodePlan, ReplicationChange, RingMember, RingPlan, RingStatus};

/// The name of a member's state.
pub fn liveness(liveness: Liveness) -> &'static str {
    match liveness {
        Liveness::Alive => "alive",
        Liveness::Suspect => "suspect",
        Liveness::Dead => "dead",
        Liveness::Left => "left",
        Liveness::Unknown => "unknown",
    }
}

/// The members, and the progress of the change under way.
pub fn status(status: &RingStatus) -> Value {
    let waits = status.waits_for.iter().map(|(node, why)| json!({ "node": node.0, "reason": why }));
    json!({
        "epoch": status.epoch,
        "phase": status.phase.to_string(),
        "settled": status.is_settled,
        "members": status.members.iter().map(member).collect::<Value>(),
        "replication": status.replication.iter().map(replication).collect::<Value>(),
        "bytes": status.bytes,
        "bytes_left": status.bytes_left,
        "bytes_per_second": status.bytes_per_second,
        "seconds_left": status.time_left().map(|time| time.as_secs()),
        "throttle": status.throttle,
        "waits_for": waits.collect::<Value>(),
        "recovered": status.recovered,
    })
}

fn member(member: &RingMember) -> Value {
    json!({
        "node": member.node.0,
        "address": member.address,
        "zone": member.zone,
        "weight": member.weight,
        "role": member.role.to_string(),
        "liveness": liveness(member.liveness),
        "partitions": member.partitions,
        "target_partitions": member.target_partitions,
        "bytes": member.bytes,
        "bytes_left": member.bytes_left,
    })
}

fn replication(change: &ReplicationChange) -> Value {
    json!({ "keyspace": change.keyspace, "from": change.from, "to": change.to })
}

/// What a change moves.
pub fn plan(plan: &RingPlan, is_dry_run: bool) -> Value {
    let node = |it: &NodePlan| {
        json!({
            "node": it.node.0,
            "gains": it.gains,
            "gains_bytes": it.gains_bytes,
            "loses": it.loses,
            "loses_bytes": it.loses_bytes,
        })
    };
    let few =
        plan.few_replicas.iter().map(|(name, n)| json!({ "keyspace": name, "replication": n }));
    let at_risk =
        plan.at_risk.iter().map(|(name, it)| json!({ "keyspace": name, "partitions": it }));
    json!({
        "epoch": plan.epoch,
        "dry_run": is_dry_run,
        "nodes": plan.nodes.iter().map(node).collect::<Value>(),
        "replication": plan.replication.iter().map(replication).collect::<Value>(),
        "few_replicas": few.collect::<Value>(),
        "at_risk": at_risk.collect::<Value>(),
        "notes": plan.notes,
    })
}
