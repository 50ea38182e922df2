//! What a command would move, and whether that can work.

use std::collections::BTreeMap;

use starling_clock::NodeId;
use starling_ring::Epoch;
use starling_wire::{NodePlan, RingEdit, RingPlan, RingRequest, Text};

use super::Reports;
use super::status::{self, Sizes};
use crate::agreement::first_ring;
use crate::base::error::{Refusal, all_of};
use crate::keyspaces::{Change, Keyspaces, RingChange, default_replication};
use crate::runtime::kernel::Kernel;
use crate::topology::cluster::Cluster;
use crate::topology::ring::{Member, Ring};

/// Most partitions of a keyspace that a refusal names.
const NAMED_MAX: usize = 16;

/// The living members that a request declares dead.
pub(super) fn declared_dead(kernel: &Kernel, request: &RingRequest) -> Vec<NodeId> {
    let members = kernel.cluster.members();
    match request {
        RingRequest::Change { edit, .. } => {
            members.filter(|&node| is_declared_dead(edit, node)).collect()
        }
        RingRequest::Recover { keep, .. } => {
            members.filter(|&node| !keep.contains(&node.into())).collect()
        }
        _ => Vec::new(),
    }
}

fn is_declared_dead(edit: &RingEdit, node: NodeId) -> bool {
    match edit {
        RingEdit::Remove { nodes, dead } => *dead && nodes.contains(&node.into()),
        RingEdit::Replace { old, dead, .. } => *dead && old.0 == node,
        _ => false,
    }
}

/// The keyspaces as they are, with a ring.
pub(super) fn founded(kernel: &Kernel, mut keyspaces: Keyspaces) -> Keyspaces {
    if keyspaces.ring().is_none() {
        keyspaces.found(first_ring(kernel, kernel.keyspaces_stamp));
    }
    keyspaces
}

/// Checks that a node does not take the place of a member that runs.
pub(super) fn check_join(kernel: &Kernel, node: NodeId, member: &Member) -> Result<(), Refusal> {
    let address = kernel.membership.address(node).or(kernel.cluster.address(node));
    let is_running = kernel.cluster.is_member(node) && kernel.membership.is_reachable(node);
    match address.filter(|address| is_running && **address != member.address) {
        Some(address) => Err(Refusal::Ring(format!(
            "node {node} is running at {address}: stop it, or join under a new id"
        ))),
        None => Ok(()),
    }
}

/// The plan after an edit.
pub(super) fn of_edit(
    kernel: &Kernel,
    reports: &Reports,
    edit: &RingEdit,
    force: bool,
) -> Result<RingPlan, Refusal> {
    let dead: Vec<NodeId> =
        kernel.cluster.members().filter(|&node| is_declared_dead(edit, node)).collect();
    check_gone(kernel, reports, &dead, "remove it without --dead, or stop it first")?;
    let mut after = founded(kernel, kernel.keyspaces.clone());
    after.apply(
        &Change::Ring(RingChange::Edit { edit: edit.clone(), deaths: None }),
        kernel.keyspaces_stamp,
        0,
    )?;
    let cluster = kernel.cluster.with(&after);
    let mut plan = plan(&cluster, &after, reports);
    // Whatever makes up for a death is better than waiting.
    let objections = [crowded_zone(&cluster, &after), full_disk(&cluster, &after, reports)];
    for (why, advice) in objections.into_iter().flatten() {
        if !force && dead.is_empty() {
            return Err(Refusal::Ring(format!("{why}: {advice}, or use --force")));
        }
        plan.notes.0.push(why.into());
    }
    let away: Vec<NodeId> =
        cluster.members().filter(|&node| !kernel.membership.is_reachable(node)).collect();
    if !away.is_empty() && !plan.nodes.is_empty() {
        let note = format!(
            "the change waits for node {}: if it is down, start it, or remove it with --dead",
            all_of(&away)
        );
        plan.notes.0.push(note.into());
    }
    if *edit == RingEdit::Rebalance && kernel.cluster.epoch().placement().is_even() {
        plan.notes.0.push("the placement is even already".into());
    }
    let is_stuck =
        |ring: &Ring| ring.target().is_none() && ring.members().keys().any(|it| ring.is_dead(*it));
    if *edit != RingEdit::Cancel && after.ring().is_some_and(is_stuck) {
        plan.notes.0.push(
            "too few nodes are left to move the data: add nodes, or lower the replication of each keyspace".into(),
        );
    }
    Ok(plan)
}

/// The plan after a recovery with the nodes `keep`.
pub(super) fn of_recovery(
    kernel: &Kernel,
    reports: &Reports,
    keep: &[NodeId],
) -> Result<RingPlan, Refusal> {
    let mut after = founded(kernel, kernel.keyspaces.clone());
    after.recover(keep, kernel.keyspaces_stamp)?;
    let lost: Vec<NodeId> = kernel.cluster.members().filter(|node| !keep.contains(node)).collect();
    check_gone(kernel, reports, &lost, "keep it too, or stop it first")?;
    if let Some(node) = keep.iter().find(|node| !reports.contains_key(node)) {
        return Err(Refusal::Ring(format!(
            "node {node} does not answer, and every node that is kept must: start it"
        )));
    }
    if !lost.is_empty() && kernel.cluster.voters().is_met(|node| keep.contains(&node)) {
        let why = format!(
            "most nodes are alive, so nothing needs recovery: remove node {} with --dead",
            all_of(&lost)
        );
        return Err(Refusal::Ring(why));
    }
    Ok(plan(&kernel.cluster.with(&after), &after, reports))
}

/// Refuses a plan that may lose acknowledged writes.
pub(super) fn check_risk(plan: &RingPlan) -> Result<(), Refusal> {
    let named = |(name, partitions): &(Text, starling_wire::List<u32>)| {
        let first: Vec<String> = partitions.iter().take(NAMED_MAX).map(u32::to_string).collect();
        format!(
            "{} ({}{})",
            name.0,
            first.join(", "),
            if NAMED_MAX < partitions.len() { ", .." } else { "" }
        )
    };
    if plan.at_risk.is_empty() {
        return Ok(());
    }
    let all: Vec<String> = plan.at_risk.iter().map(named).collect();
    Err(Refusal::Ring(format!(
        "acknowledged writes may be lost: bring a node back, or use --accept-loss. Most replicas of these partitions \
         would be dead: {}",
        all.join("; ")
    )))
}

/// Checks that nobody can reach these nodes.
fn check_gone(
    kernel: &Kernel,
    reports: &Reports,
    nodes: &[NodeId],
    advice: &str,
) -> Result<(), Refusal> {
    let is_there = |node: &&NodeId| {
        kernel.membership.is_reachable(**node)
            || reports.values().any(|it| it.reachable.contains(&(**node).into()))
    };
    match nodes.iter().find(is_there) {
        Some(node) => Err(Refusal::Ring(format!("node {node} is running: {advice}"))),
        None => Ok(()),
    }
}

fn plan(cluster: &Cluster, keyspaces: &Keyspaces, reports: &Reports) -> RingPlan {
    let sizes = Sizes::new(reports);
    let mut nodes: BTreeMap<NodeId, NodePlan> = BTreeMap::new();
    let mut at_risk: BTreeMap<Text, Vec<u32>> = BTreeMap::new();
    for sides in cluster.placements(keyspaces) {
        let size = sizes.of(sides.log, sides.old);
        for &node in sides.old.iter().chain(sides.new) {
            let empty =
                NodePlan { node: node.into(), gains: 0, gains_bytes: 0, loses: 0, loses_bytes: 0 };
            if sides.is_learner(node) {
                let plan = nodes.entry(node).or_insert(empty);
                (plan.gains, plan.gains_bytes) =
                    (plan.gains + 1, plan.gains_bytes.saturating_add(size));
            } else if !sides.new.contains(&node) {
                let plan = nodes.entry(node).or_insert(empty);
                (plan.loses, plan.loses_bytes) =
                    (plan.loses + 1, plan.loses_bytes.saturating_add(size));
            }
        }
        if cluster.homes(sides.keyspace, sides.log.partition).is_short() {
            at_risk.entry(sides.keyspace.settings.name.clone()).or_default().push(sides.number);
        }
    }
    let storing =
        keyspaces.ring().map_or(0, |it| it.target().unwrap_or(it.current()).members().len());
    let replicas =
        keyspaces.iter().map(|it| (it.settings.name.clone(), keyspaces.target_replication(it)));
    RingPlan {
        epoch: keyspaces.epoch(),
        nodes: nodes.into_values().collect(),
        replication: status::replication(keyspaces),
        few_replicas: replicas.filter(|(_, n)| *n < default_replication(storing)).collect(),
        at_risk: at_risk.into_iter().map(|(name, partitions)| (name, partitions.into())).collect(),
        notes: Vec::new().into(),
    }
}

/// What is wrong with a target, and what to do about it.
type Objection = Option<(String, &'static str)>;

/// A partition that gets most of its replicas in one zone, and did not have them there.
fn crowded_zone(cluster: &Cluster, keyspaces: &Keyspaces) -> Objection {
    fn crowded<'a>(layout: &'a Epoch, side: &[NodeId]) -> Option<&'a str> {
        let zones =
            || side.iter().filter_map(|&node| layout.member(node)).map(|it| it.zone.as_str());
        zones().find(|zone| side.len() < 2 * zones().filter(|other| other == zone).count())
    }
    let target = keyspaces.ring()?.target()?;
    cluster.placements(keyspaces).find_map(|sides| {
        let is_new = 1 < sides.new.len() && crowded(cluster.epoch(), sides.old).is_none();
        let zone = crowded(target, sides.new).filter(|_| is_new)?;
        let (number, name) = (sides.number, &sides.keyspace.settings.name.0);
        let why = format!("most replicas of partition {number} of keyspace {name:?} would be in zone {zone:?}, and fail with it");
        Some((why, "add a node in another zone"))
    })
}

/// A node that has no room for what it gains.
fn full_disk(cluster: &Cluster, keyspaces: &Keyspaces, reports: &Reports) -> Objection {
    let (sizes, mut needs) = (Sizes::new(reports), BTreeMap::<NodeId, u64>::new());
    for sides in cluster.placements(keyspaces) {
        for &node in sides.new.iter().filter(|node| sides.is_learner(**node)) {
            let missing = sizes.of(sides.log, sides.old).saturating_sub(sizes.at(sides.log, node));
            let need = needs.entry(node).or_default();
            *need = need.saturating_add(missing);
        }
    }
    needs.into_iter().find_map(|(node, need)| {
        let free = reports.get(&node).map(|it| it.free_bytes).filter(|free| *free < need)?;
        let why = format!(
            "node {node} would gain about {} MiB, and its disk has {} MiB free",
            need.div_ceil(1 << 20),
            free >> 20
        );
        Some((why, "give it more room or a lower weight"))
    })
}
