//! Releases and data formats, as `--version` and `status` show them.

use std::collections::BTreeMap;

use starling_client::{NodeId, Release};
use starling_node::data_dir::format::NEWEST;
use starling_wire::PROTOCOL_VERSION;

use super::output::printable;

/// The commit that this program was built from; empty if that is not known.
pub(super) const COMMIT: &str = env!("STARLING_COMMIT");

/// What `--version` prints after the program's name.
pub(super) fn version() -> String {
    describe(env!("CARGO_PKG_VERSION"), COMMIT, NEWEST, PROTOCOL_VERSION)
}

fn describe(version: &str, commit: &str, format: u32, protocol: u16) -> String {
    let commit = if commit.is_empty() { "unknown" } else { commit };
    let (version, commit) = (printable(version.as_bytes()), printable(commit.as_bytes()));
    format!("{version} (commit {commit}, data format {format}, protocol {protocol})")
}

/// The release of a node, as a clause.
pub(super) fn text(Release { version, commit, format, protocol, .. }: &Release) -> String {
    let commit = commit.as_deref().unwrap_or_default();
    format!("release {}", describe(version, commit, *format, *protocol))
}

/// Why the cluster does not use the newest format that a node knows; empty if it does.
pub(super) fn pending(releases: &BTreeMap<NodeId, Release>) -> String {
    let newest = releases.values().map(|release| release.format_newest).max().unwrap_or(0);
    let reasons = held_back(releases, newest);
    reasons
        .map_or_else(String::new, |why| format!("; data format {newest} is not in use yet: {why}"))
}

/// Why not all of these nodes use `format` or a later one; `None` if they do.
pub(super) fn held_back(releases: &BTreeMap<NodeId, Release>, format: u32) -> Option<String> {
    if releases.values().all(|release| format <= release.format) {
        return None;
    }
    let those = |is: &dyn Fn(&Release) -> bool| -> Vec<NodeId> {
        releases.iter().filter(|(_, release)| is(release)).map(|(node, _)| *node).collect()
    };
    let awaited = releases.values().flat_map(|release| &release.waits_for);
    let is_able = |node: &&NodeId| releases.get(node).is_none_or(|it| format <= it.format_max);
    let mut away: Vec<NodeId> = awaited.filter(is_able).copied().collect();
    away.sort_unstable();
    away.dedup();
    let reasons = [
        ("an older release runs on", those(&|it| it.format_newest < format)),
        (
            "cluster.format_max holds it back on",
            those(&|it| it.format_max < format && format <= it.format_newest),
        ),
        ("it waits for", away),
    ];
    let reasons = reasons.iter().filter(|(_, on)| !on.is_empty());
    let reasons: Vec<String> = reasons.map(|(why, on)| format!("{why} {}", nodes(on))).collect();
    Some(if reasons.is_empty() { "it is rising".to_owned() } else { reasons.join("; ") })
}

/// `node 1`, or `nodes 1, 2`.
pub(super) fn nodes(nodes: &[NodeId]) -> String {
    let ids: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
    format!("{} {}", if ids.len() == 1 { "node" } else { "nodes" }, ids.join(", "))
}
