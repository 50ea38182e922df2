//! The state of the cluster for programs.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};
use starling_client::{HybridTime, NodeHealth, NodeId, NodeStatus, Release, Topology, UsersStatus};
use starling_clock::DiskId;
use starling_wire::{DamageStatus, DamagedPlace, DiskStage, DiskStatus, FoundBy, MemberInfo};

use super::{Finding, Seen};
use crate::io::time::utc;
use crate::json::ring::{self, liveness as liveness_name};

/// `now_s` is in seconds since the Unix epoch.
pub fn render(seen: &Seen, now_s: u64) -> Value {
    let Seen { topology, statuses, releases, users, ring, .. } = seen;
    let finding = |Finding { node, is_serious, problem, advice }| json!({ "node": node.0, "serious": is_serious, "problem": problem, "advice": advice });
    let node = |status: &NodeStatus| {
        let mut json = status_json(status, &releases[&status.node.0]);
        json["users"] = users.get(&status.node.0).map(users_json).into();
        json["health"] = seen.health.get(&status.node.0).map(health_json).into();
        let (bytes, bytes_max) = seen.memory(status.node.0).unzip();
        (json["memory_bytes"], json["memory_bytes_max"]) = (bytes.into(), bytes_max.into());
        json["disk"]["backfilling"] = seen.is_backfilling(status).into();
        json
    };
    json!({
        "topology": topology_json(topology),
        "nodes": statuses.iter().map(node).collect::<Value>(),
        "ring": ring.as_ref().map(ring::status),
        "attention": seen.findings(now_s).into_iter().map(finding).collect::<Value>(),
    })
}

fn health_json(health: &NodeHealth) -> Value {
    let ids = |nodes: &BTreeSet<NodeId>| nodes.iter().map(|node| node.0).collect::<Vec<_>>();
    let until = |until_s: &u64| utc(until_s.saturating_mul(1000));
    let certificates =
        health.certificates.iter().map(|(kind, end)| (kind.clone(), until(end).into()));
    json!({
        "requires_logins": health.requires_logins,
        "refusal": health.refusal,
        "stalled": ids(&health.stalled),
        "lacks_files": health.lacks_files,
        "status_overdue_ms": health.status_overdue_ms,
        "sync_pending_ms": health.sync_pending_ms,
        "sync_mean_us": health.sync_mean_us,
        "cut_links": ids(&health.cut_links),
        "standstill": health.standstill,
        "certificates": certificates.collect::<Map<String, Value>>(),
        "certificates_until": health.certificates.values().min().map(until),
        "settings": health.settings,
        "transactions": {
            "running": health.transactions.running,
            "waiting": health.transactions.waiting,
            "longest_wait_ms": health.transactions.longest_wait_ms,
            "committed": health.transactions.committed,
            "refused": health.transactions.refused,
            "resolved": health.transactions.resolved,
        },
    })
}

fn users_json(users: &UsersStatus) -> Value {
    json!({
        "partitions": users.partitions,
        "unread": users.unread,
        "stale": users.stale,
        "age_ms": u64::try_from(users.age.as_millis()).unwrap_or(u64::MAX),
    })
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
        "release": release_json(release),
    })
}

fn release_json(release: &Release) -> Value {
    json!({
        "version": release.version,
        "commit": release.commit,
        "protocol": release.protocol,
        "format": release.format,
        "directory_format": release.directory_format,
        "format_max": release.format_max,
        "format_newest": release.format_newest,
        "waits_for": release.waits_for.iter().map(|node| node.0).collect::<Vec<_>>(),
    })
}
