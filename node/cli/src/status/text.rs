//! The state of the cluster for people: a line for each member.

use std::time::Duration;

use starling_client::{Liveness, NodeStatus, Release};
use starling_node::io::time::utc;
use starling_node::json::ring::liveness as liveness_name;
use starling_node::status::{
    CERTIFICATE_SOON_S, CLOCK_OFF_MS_MAX, DELAY_MS_MAX, Seen, disk_text, pending_hints,
};
use starling_node::units::duration_text;
use starling_wire::{DAMAGED_PLACES_MAX, DamageStatus, MemberInfo};

use crate::output::{count, printable, size};
use crate::release;

pub(super) fn render(seen: &Seen) -> String {
    let Seen { topology, members, statuses, releases, ring, .. } = seen;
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
        if let Some(trouble) = status.and_then(|status| seen.users_trouble(status)) {
            text += &format!("    it {trouble}\n");
        }
    }
    text + &ring.as_ref().map(crate::ring::summary).unwrap_or_default()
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
