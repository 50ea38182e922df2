//! G12: the ring changes while the cluster serves, and leaves nothing to do afterwards.
//!
//! - All nodes have the same ring for the same epoch, and only a node that is no member exits.
//! - Once the faults have stopped, every change ends, and every former member exits.
//! - No node keeps anything of a log that it is no replica of.
//! - A log that has moved ends at the same offset on all replicas. If it is kept for ever, the new
//!   ones have all of it. `one_log.rs` compares the events, and `convergence.rs` the trees.
//! - Without faults, no request at QUORUM fails.
//!
//! Not judged: whether a kept log is whole after a disk of one of its replicas was lost or damaged
//! (G8), and dropped keyspaces.

use std::collections::{BTreeMap, BTreeSet};

use starling_clock::NodeId;
use starling_storage::{Event, LogId, LogSlice, Logged};
use starling_wire::{ErrorKind, Level, RingPhase};

use super::evidence::seconds;
use super::{Excuse, Facts, Guarantee, Violation};
use crate::history::{IncidentKind, Install, Reply, RingFacts, Sides};

pub(super) fn check(facts: &Facts<'_>) -> Vec<Violation> {
    let history = facts.history;
    let Some((&epoch, last)) = history.rings.last_key_value() else { return Vec::new() };
    count(facts);
    let mut violations = Vec::from_iter(two_rings(facts));
    violations.extend(false_exit(facts, last));
    violations.extend(failed(facts));
    if let Some(what) = unfinished(facts, epoch, last) {
        violations.push(violation(history.ended_us, what));
        return violations;
    }
    violations.extend(leftover(facts));
    let logs: BTreeSet<LogId> =
        history.replicas.values().flat_map(|it| it.logs.keys()).copied().collect();
    violations.extend(logs.into_iter().find_map(|id| shorter(facts, id)));
    violations
}

fn violation(at_us: u64, what: String) -> Violation {
    Violation { guarantee: Guarantee::Membership, at_us, what, evidence: Vec::new() }
}

fn count(facts: &Facts<'_>) {
    let rings = facts.history.rings.values();
    facts.count("epochs", None, rings.len());
    for (before, ring) in rings.clone().zip(rings.skip(1)) {
        let has_moved = |(name, sides): (&String, _)| {
            let differs = |(one, other): (&Sides, &Sides)| one.old != other.old;
            ring.sides.get(name).is_some_and(|it| it.iter().zip(sides).any(differs))
        };
        let subject = match (before.phase, ring.phase) {
            (RingPhase::Stable, RingPhase::Copying) => "changes",
            (_, RingPhase::Joint) => "joint epochs",
            (RingPhase::Joint, _) if before.sides.iter().any(has_moved) => "switches",
            _ => continue,
        };
        facts.count(subject, None, 1);
    }
}

/// Finds two nodes that have installed different rings under one number.
fn two_rings(facts: &Facts<'_>) -> Option<Violation> {
    let mut first = BTreeMap::new();
    facts.history.installs.iter().find_map(|&Install { at_us, node, epoch, digest }| {
        let (other, known) = *first.entry(epoch).or_insert((node, digest));
        let what = || format!("node {node} has another ring for epoch {epoch} than node {other}");
        (known != digest).then(|| violation(at_us, what()))
    })
}

/// Finds a node that has exited although it is a member, or for the wrong reason.
fn false_exit(facts: &Facts<'_>, last: &RingFacts) -> Option<Violation> {
    facts.history.incidents.iter().find_map(|incident| {
        let (IncidentKind::Left { is_dead }, node) = (&incident.what, incident.node) else {
            return None;
        };
        facts.count("exits", None, 1);
        let what = if last.members.contains(&node) {
            format!("node {node} has exited, though it is a member")
        } else if *is_dead && !last.dead.contains(&node) {
            format!("node {node} has exited as dead, though it was removed")
        } else {
            return None;
        };
        Some(violation(incident.at_us, what))
    })
}

/// Finds a request at QUORUM that the client library gave up in a run without faults.
fn failed(facts: &Facts<'_>) -> Option<Violation> {
    let history = facts.history;
    if !history.is_harmless || history.rings.len() < 2 {
        return None;
    }
    let is_judged = |index: &usize| {
        let operation = &history.operations[*index];
        let keyspace = history.keyspaces.get(&operation.keyspace);
        keyspace.is_some_and(|keyspace| operation.level(keyspace) == Level::Quorum)
            && operation.key().is_some()
            // Its keyspace did not exist yet.
            && !matches!(operation.reply, Reply::Error { kind: ErrorKind::ChangeRequest, .. })
    };
    facts.count(
        "requests without faults",
        None,
        (0..history.operations.len()).filter(is_judged).count(),
    );
    let index = history.failed.iter().copied().find(is_judged)?;
    let operation = &history.operations[index];
    let attempts = (0..=index).filter(|it| history.operations[*it].request == operation.request);
    let what = "a request at QUORUM failed, though the ring changed without any fault".to_owned();
    let mut violation = violation(operation.from_us, what);
    violation.evidence.extend(attempts.map(|attempt| facts.line(attempt)));
    Some(violation)
}

/// Says what is left to do at the end.
fn unfinished(facts: &Facts<'_>, epoch: u64, last: &RingFacts) -> Option<String> {
    if !last.is_settled() {
        let since = seconds(last.from_us);
        return Some(format!(
            "the change does not end: the ring is in epoch {epoch} since {since}"
        ));
    }
    facts.history.replicas.iter().find_map(|(node, replica)| {
        if !last.members.contains(node) {
            return Some(format!("node {node} is no member, and still runs"));
        }
        let own = replica.epoch.filter(|own| *own != epoch)?;
        Some(format!("node {node} is in epoch {own} at the end, not in {epoch}"))
    })
}

/// Finds a node that has something of a log that it is no replica of.
fn leftover(facts: &Facts<'_>) -> Option<Violation> {
    facts.history.replicas.iter().find_map(|(node, replica)| {
        let logs = replica.events.iter().map(Event::log).chain(replica.held.iter().copied());
        let id = logs.collect::<BTreeSet<LogId>>().into_iter().find(|id| {
            let is_known = !facts.homes(*id).is_empty();
            facts.judges("logs of nodes", Excuse::Dropped.when(!is_known))
                && !facts.homes(*id).contains(node)
        })?;
        let what = format!("node {node} keeps {}, and is no replica of it", facts.log_name(id));
        Some(violation(facts.history.ended_us, what))
    })
}

/// How many offsets a replica serves from this one on.
fn offsets_from(slice: &LogSlice, first: u64) -> u64 {
    let offsets = |it: &Logged| {
        (it.offset + u64::from(it.change.event.span())).saturating_sub(it.offset.max(first))
    };
    slice.events.iter().map(offsets).sum()
}

/// Finds a replica that lacks some of a log that has moved.
fn shorter(facts: &Facts<'_>, id: LogId) -> Option<Violation> {
    let (history, name) = (facts.history, facts.name(id.keyspace));
    let first = facts.placement.stages(name, id.partition).first()?;
    if first.homes.switches.is_empty()
        || !facts.judges("logs that moved", Excuse::Unhealed.when(history.healed_at_us.is_none()))
    {
        return None;
    }
    let copy = |home: &NodeId| history.replicas.get(home)?.logs.get(&id);
    let end = facts.homes(id).iter().filter_map(copy).map(|slice| slice.end.next).max()?;
    let is_broken = |node: &NodeId| {
        let mut incidents = history.incidents_of(*node);
        incidents.any(|it| matches!(it.what, IncidentKind::Wiped | IncidentKind::Damaged { .. }))
    };
    let is_kept = !facts.may_expire(id, history.wall_ms, history.ended_us)
        && facts
            .judges("kept logs", Excuse::DiskGone.when(first.homes.tenures.keys().any(is_broken)));
    let partition = history.keyspaces[name].partitioning.partition_at(id.partition);
    let topic = history.topics.get(name).zip(partition);
    let deleted = topic.map_or(0, |(topic, partition)| topic.deleted(partition, u64::MAX));
    let what = facts.homes(id).iter().find_map(|home| {
        let (next, count) =
            copy(home).map_or((0, 0), |it| (it.end.next, deleted + offsets_from(it, deleted)));
        if is_kept && count < end {
            return Some(format!("node {home} has {count} of the {end} events"));
        }
        (copy(home).is_some() && next < end).then(|| format!("node {home} is at {next} of {end}"))
    })?;
    Some(violation(history.ended_us, format!("{what} in {}", facts.log_name(id))))
}

#[cfg(test)]
mod tests {
    use starling_wire::ErrorCode;

    use super::super::testing::{Builder, KEYSPACE};
    use super::*;

    /// Two puts, after which the partition moves from node 3 to node 4.
    fn moved() -> Builder {
        let mut builder = Builder::new();
        builder.put("k", 1, 0..10, 100);
        builder.put("k", 1, 20..30, 200);
        builder.cut();
        let (old, new): (&[u64], &[u64]) = (&[1, 2, 3], &[1, 2, 4]);
        builder.epoch(1, 0, RingPhase::Stable, (old, old));
        builder.epoch(2, 100, RingPhase::Joint, (old, new));
        builder.epoch(3, 200, RingPhase::Stable, (new, new));
        let replica = builder.history.replicas.remove(&NodeId(3)).unwrap();
        builder.history.replicas.insert(NodeId(4), replica);
        builder
    }

    fn fails(change: impl FnOnce(&mut Builder), what: &str) {
        let mut builder = moved();
        change(&mut builder);
        builder.fails(check, Guarantee::Membership, what);
    }

    #[test]
    fn a_change_ends_in_one_ring() {
        moved().passes(check);
        let sides: (&[u64], &[u64]) = (&[1, 2, 4], &[1, 2, 3]);
        fails(|it| it.epoch(4, 300, RingPhase::Copying, sides), "the change does not end");
        fails(|it| it.replica(2).epoch = Some(2), "node 2 is in epoch 2 at the end");
        let install = |node, digest| Install { at_us: 200, node: NodeId(node), epoch: 3, digest };
        fails(|it| it.history.installs = vec![install(1, 7), install(2, 8)], "another ring");
    }

    #[test]
    fn former_members_exit_and_no_others() {
        let mut left = moved();
        left.incident(300, 3, IncidentKind::Left { is_dead: false });
        left.passes(check);
        fails(|it| it.incident(300, 2, IncidentKind::Left { is_dead: false }), "it is a member");
        fails(|it| it.incident(300, 3, IncidentKind::Left { is_dead: true }), "it was removed");
        fails(|it| _ = it.history.replicas.entry(NodeId(3)).or_default(), "still runs");
    }

    #[test]
    fn what_moved_away_is_dropped() {
        let keep = |builder: &mut Builder| {
            builder.history.rings.get_mut(&3).unwrap().members.push(NodeId(3));
            let replica = builder.replica(4).clone();
            builder.history.replicas.insert(NodeId(3), replica);
        };
        fails(keep, "node 3 keeps the log of partition 0");
    }

    #[test]
    fn a_new_replica_has_the_log() {
        fails(|it| it.replica(4).logs.values_mut().for_each(|it| it.end.next = 1), "at 1 of 2");
        let mut trimmed = moved();
        trimmed.replica(4).logs.values_mut().for_each(|slice| _ = slice.events.remove(0));
        trimmed.fails(check, Guarantee::Membership, "node 4 has 1 of the 2 events");
        trimmed.history.keyspaces.get_mut(KEYSPACE).unwrap().log.age_ms = 0;
        trimmed.passes(check);
    }

    #[test]
    fn only_faults_make_a_request_fail() {
        let mut builder = moved();
        let refused = builder.refused_put("k", 1, 150..160, ErrorCode::Unavailable);
        builder.history.failed.push(refused);
        builder.passes(check);
        builder.history.is_harmless = true;
        builder.fails(check, Guarantee::Membership, "a request at QUORUM failed");
    }
}
