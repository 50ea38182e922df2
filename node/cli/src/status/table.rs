//! The state of the cluster for people: a row for each member, and remarks below the table.
//!
//! Invariant: it has every warning of the lines in `text.rs`, in the same words.

use std::time::Duration;

use starling_client::{NodeId, NodeStatus};
use starling_node::status::Seen;
use starling_node::units::duration_text;
use starling_wire::{DiskStage, MemberInfo};

use super::text;
use crate::columns::{self, Kind, wrap};
use crate::output::printable;
use crate::release;

const COLUMNS: [(&str, Kind); 9] = [
    ("node", Kind::Pinned),
    ("address", Kind::Text),
    ("zone", Kind::Text),
    ("state", Kind::Pinned),
    ("up", Kind::Number),
    ("sees", Kind::Number),
    ("changes", Kind::Number),
    ("on disk", Kind::Number),
    ("memory", Kind::Number),
];

pub(super) fn render(seen: &Seen) -> String {
    let mut rows = Vec::new();
    // Nodes share the line of a remark that they have in common, so that differences stand out.
    let mut notes: Vec<(String, Vec<NodeId>)> = Vec::new();
    let mut note = |node: NodeId, remarks: Vec<String>| {
        for remark in remarks.into_iter().chain(text::health_remarks(seen, node)) {
            match notes.iter_mut().find(|(known, _)| *known == remark) {
                Some((_, nodes)) => nodes.push(node),
                None => notes.push((remark, vec![node])),
            }
        }
    };
    for member in &seen.members {
        let status = seen.statuses.iter().find(|status| status.node == member.node);
        rows.push(row(seen, member, status));
        let own = status.map_or_else(|| vec![text::silence(member)], |it| remarks(seen, it));
        note(member.node.0, own);
    }
    for spare in seen.spares() {
        note(spare, Vec::new());
    }
    let mut out = format!("{}\n{}\n", wrap(&text::heading(seen)), columns::table(&COLUMNS, &rows));
    for (remark, nodes) in notes {
        out += &wrap(&format!("{}: {remark}", release::nodes(&nodes)));
    }
    let ring = seen.ring.as_ref().map_or_default(crate::ring::summary);
    out.extend(ring.lines().map(|line| wrap(line.trim_start())));
    out.extend(text::imbalances(seen).map(|line| wrap(&line)));
    out
}

fn row(seen: &Seen, member: &MemberInfo, status: Option<&NodeStatus>) -> Vec<String> {
    let mut cells = vec![
        member.node.0.to_string(),
        printable(member.address.as_bytes()),
        printable(member.zone.as_bytes()),
        status.map_or("NO ANSWER", |status| state(seen, status)).to_owned(),
    ];
    if let Some(status) = status {
        let uptime = duration_text(Duration::from_secs(status.uptime_ms / 1000));
        let text::Figures { alive, changes, disk, memory, .. } = text::Figures::of(status);
        let memory = text::process_memory(seen, status).unwrap_or(memory);
        let uptime = uptime.split(' ').take(2).collect::<Vec<_>>().join(" ");
        cells.extend([uptime, format!("{alive} alive"), changes.to_string(), disk, memory]);
    }
    cells.resize(COLUMNS.len(), String::new());
    cells
}

/// The worst that is true of a node and its disk. The remarks have the details.
fn state(seen: &Seen, status: &NodeStatus) -> &'static str {
    let health = seen.health.get(&status.node.0);
    match status.disk.stage {
        _ if status.storage.poisoned => "SYNC FAILED",
        _ if seen.lacks_files(status.node.0) => "NO FILES",
        _ if seen.is_stalled(status.node.0) => "STALLED",
        _ if health.is_some_and(|health| health.refusal.is_some()) => "NO LOGINS",
        _ if status.storage.full => "DISK FULL",
        _ if status.damage.places > 0 => "DAMAGED",
        _ if !status.disk.lost.is_empty() => "LOST DATA",
        DiskStage::Asking => "starting",
        DiskStage::New => "new",
        DiskStage::CatchingUp => "catching up",
        DiskStage::Complete | DiskStage::WithoutVotes => "complete",
    }
}

fn remarks(seen: &Seen, status: &NodeStatus) -> Vec<String> {
    let mut remarks = Vec::from_iter(seen.releases.get(&status.node.0).map(release::text));
    if status.disk.stage != DiskStage::Complete || !status.disk.lost.is_empty() {
        remarks.push(printable(seen.disk_text(status).as_bytes()));
    }
    remarks.extend(text::remarks(status));
    remarks.extend(seen.users_trouble(status));
    remarks.extend(text::retention_remarks(seen, status.node.0));
    remarks
}

#[cfg(test)]
mod tests;
