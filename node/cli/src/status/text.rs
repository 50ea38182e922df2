//! The state of the cluster as a line for each member. Scripts read these lines, so they stay as
//! they are.

use std::time::Duration;

use starling_client::{Liveness, NodeId, NodeStatus, Release};
use starling_node::io::time::{utc, wall_s};
use starling_node::json::ring::liveness as liveness_name;
use starling_node::status::{
    CERTIFICATE_SOON_S, CLOCK_OFF_MS_MAX, DELAY_MS_MAX, Seen, pending_hints,
};
use starling_node::units::duration_text;
use starling_wire::{DAMAGED_PLACES_MAX, DamageStatus, MemberInfo};

use crate::output::{count, printable, size};
use crate::release;

pub(super) fn render(seen: &Seen) -> String {
    let Seen { members, statuses, releases, ring, .. } = seen;
    let mut text = heading(seen) + "\n";
    for member in members {
        let status = statuses.iter().find(|status| status.node == member.node);
        text += &member_line(seen, member, status.zip(releases.get(&member.node.0)));
        if let Some(trouble) = status.and_then(|status| seen.users_trouble(status)) {
            text += &format!("    it {trouble}\n");
        }
        let node = member.node.0;
        for remark in retention_remarks(seen, node).into_iter().chain(health_remarks(seen, node)) {
            text += &format!("    it {remark}\n");
        }
    }
    text += &ring.as_ref().map_or_default(crate::ring::summary);
    for node in seen.spares() {
        for remark in health_remarks(seen, node) {
            text += &format!("node {node} {remark}\n");
        }
    }
    text.extend(imbalances(seen).map(|line| line + "\n"));
    text
}

/// A line for each reason why keyspaces are not spread evenly.
pub(super) fn imbalances(seen: &Seen) -> impl Iterator<Item = String> {
    seen.imbalances.iter().map(|it| format!("{}. {}", printable(it.problem.as_bytes()), it.advice))
}

/// What the nodes' health says about a node, as the words after its name.
pub(super) fn health_remarks(seen: &Seen, node: NodeId) -> Vec<String> {
    let remarks = seen.remarks(node, wall_s()).into_iter();
    remarks.map(|it| format!("{}. {}", printable(it.clause.as_bytes()), it.advice)).collect()
}

/// Where a node keeps more or less than the bounds say, as the words after its name.
pub(super) fn retention_remarks(seen: &Seen, node: NodeId) -> Vec<String> {
    let warnings = seen.retention_warnings(node).into_iter();
    warnings.map(|(clause, advice)| format!("{}. {advice}", printable(clause.as_bytes()))).collect()
}

fn member_line(
    seen: &Seen,
    member: &MemberInfo,
    answer: Option<(&NodeStatus, &Release)>,
) -> String {
    let address = printable(member.address.as_bytes());
    let zone = match member.zone.as_str() {
        "" => String::new(),
        zone => format!(", zone {}", printable(zone.as_bytes())),
    };
    let head = format!("  node {} at {address}{zone}: ", member.node.0);
    let Some((status, release)) = answer else {
        return format!("{head}{}\n", silence(member));
    };
    let Figures { alive, changes, disk, memory, memory_max } = Figures::of(status);
    let mut clauses = vec![
        format!("up {}", duration_text(Duration::from_secs(status.uptime_ms / 1000))),
        printable(seen.disk_text(status).as_bytes()),
        format!("sees {alive} alive"),
        count(changes, "change"),
        format!("{disk} on disk"),
        format!("memtables and cache {memory} of {memory_max}"),
    ];
    clauses.extend(process_memory(seen, status).map(|memory| format!("memory {memory}")));
    clauses.push(release::text(release));
    clauses.extend(remarks(status));
    format!("{head}{}\n", clauses.join(", "))
}

/// The memory of a node's process and its bound, if the node tells them.
pub(super) fn process_memory(seen: &Seen, status: &NodeStatus) -> Option<String> {
    let (bytes, bytes_max) = seen.memory(status.node.0)?;
    Some(format!("{} of {}", size(bytes), size(bytes_max)))
}

pub(super) fn heading(Seen { topology, releases, .. }: &Seen) -> String {
    format!(
        "cluster {}, epoch {}, {} ring partitions, {}{}",
        printable(topology.cluster.as_bytes()),
        topology.epoch,
        topology.partitions,
        count(topology.members.len() as u64, "member"),
        release::pending(releases),
    )
}

pub(super) fn silence(member: &MemberInfo) -> String {
    format!("does not answer ({})", liveness_name(member.liveness))
}

/// The counts and sizes that are shown for every node.
pub(super) struct Figures {
    pub(super) alive: usize,
    pub(super) changes: u64,
    pub(super) disk: String,
    pub(super) memory: String,
    memory_max: String,
}

impl Figures {
    pub(super) fn of(NodeStatus { members, storage, .. }: &NodeStatus) -> Self {
        let sum = |sizes: [u64; 3]| size(sizes.into_iter().fold(0, u64::saturating_add));
        Self {
            alive: members.iter().filter(|member| member.liveness == Liveness::Alive).count(),
            changes: storage.changes_end.saturating_sub(storage.changes_first),
            disk: sum([storage.table_bytes, storage.wal_bytes, storage.change_bytes]),
            memory: sum([storage.memtable_bytes, storage.cache_bytes, storage.index_bytes]),
            memory_max: sum([
                storage.memtable_bytes_max,
                storage.cache_bytes_max,
                storage.index_bytes,
            ]),
        }
    }
}

/// A node's warnings and the expiry of its certificate, a clause each.
pub(super) fn remarks(status: &NodeStatus) -> Vec<String> {
    let (storage, mut remarks) = (&status.storage, Vec::new());
    if storage.pressure > 0 {
        remarks.push("slows writes down until compaction has caught up".to_owned());
    }
    let hints = pending_hints(status);
    if hints > 0 {
        remarks.push(format!("holds {}", count(hints, "hint")));
    }
    if status.hints_lost > 0 {
        remarks.push(format!("had no room for {}", count(status.hints_lost, "hint")));
    }
    remarks.push(clock_text(status.wall_ahead_ms));
    if storage.poisoned {
        remarks
            .push("REFUSES WRITES after a failed sync: check its disk and restart it".to_owned());
    }
    if storage.full {
        remarks.push(format!("DISK FULL, {} free: free some space", size(storage.free_bytes)));
    }
    if DELAY_MS_MAX < status.log_delay_ms {
        let delay = duration_text(Duration::from_secs(status.log_delay_ms / 1000));
        remarks.push(format!("its change stream is {delay} behind"));
    }
    remarks.extend([certificate_text(status), damage_text(&status.damage)]);
    remarks.retain(|remark| !remark.is_empty());
    remarks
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
        format!("CERTIFICATE EXPIRES on {day}: replace it (`starling cert node`)")
    } else {
        format!("certificate until {day}")
    };
    if 1 < certificate.authorities {
        text += &format!(", trusts {} authorities", certificate.authorities);
    }
    text
}

/// How far a node's clock is off; empty if that does not matter.
fn clock_text(ahead_ms: i64) -> String {
    let off_ms = ahead_ms.unsigned_abs();
    if off_ms < CLOCK_OFF_MS_MAX {
        return String::new();
    }
    let side = if ahead_ms > 0 { "ahead of" } else { "behind" };
    // Tenths matter only for a few seconds.
    let off = if off_ms < 10_000 {
        format!("{}.{}", off_ms / 1000, off_ms % 1000 / 100)
    } else {
        (off_ms / 1000).to_string()
    };
    format!("clock {off} s {side} the cluster: correct it")
}

/// The known damage on a node's disk; empty if there is none.
fn damage_text(damage: &DamageStatus) -> String {
    let more = if damage.places < DAMAGED_PLACES_MAX { "" } else { " or more" };
    let mut text = match damage.places {
        0 => return String::new(),
        places => format!("DAMAGED in {}{more}", count(places, "place")),
    };
    if let Some(place) = damage.latest.first() {
        let (file, what) = (printable(place.file.as_bytes()), printable(place.what.as_bytes()));
        text += &format!(", the latest {file} at {} ({what})", place.offset);
    }
    text + ": damaged data is not served; stop the node and run `starling storage verify`"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_clock_is_told_with_its_side() {
        let cases = [
            (499, ""),
            (-499, ""),
            (-1_250, "clock 1.2 s behind the cluster: correct it"),
            (3_600_000, "clock 3600 s ahead of the cluster: correct it"),
            (i64::MIN, "clock 9223372036854775 s behind the cluster: correct it"),
        ];
        for (ahead_ms, text) in cases {
            assert_eq!(clock_text(ahead_ms), text);
        }
    }
}
