//! G10: a deleted key never comes back, neither in reads nor in what replicas hold at the end. A
//! tombstone stays until a proof lets it go. Nothing of a dropped keyspace comes back when its name
//! is used again.
//!
//! For reads, a delete at level ANY counts for no replica; at the end it counts like any other. The
//! exemptions are those of `reads.rs` and `durability.rs`.

use starling_storage::Action;

use super::durability::{is_missing, is_owed};
use super::reads::{stale_reads, violation};
use super::{Facts, Guarantee, REPORTED_MAX, Violation};
use crate::history::{IncidentKind, Operation, Reply, Seen};

pub(super) fn check(facts: &Facts<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (key, of_key) in &facts.keys {
        if of_key.deletes.is_empty() {
            continue;
        }
        for stale in stale_reads(facts, *key, of_key) {
            if stale.before.action == Action::Delete {
                violations.push(violation(facts, Guarantee::Delete, *key, &stale));
            }
        }
        at_the_end(facts, *key, &mut violations);
        without_proof(facts, *key, &mut violations);
        if REPORTED_MAX <= violations.len() {
            break;
        }
    }
    violations.extend(of_dropped_keyspaces(facts));
    violations.extend(without_agreement(facts));
    violations
}

/// Finds a floor below which the home replicas differed when the first one began to act on it.
fn without_agreement(facts: &Facts<'_>) -> Option<Violation> {
    facts.count("floors", None, facts.history.floors.len());
    let floor = facts.history.floors.iter().find(|floor| !floor.lacking.is_empty())?;
    let what = format!(
        "tombstones of partition {} below {} may go, though nodes {:?} differ from others",
        floor.partition, floor.below, floor.lacking
    );
    let evidence = facts.incidents(&floor.lacking, floor.at_us);
    Some(Violation { guarantee: Guarantee::Delete, at_us: floor.at_us, what, evidence })
}

/// Finds a read that shows a write from before its keyspace was dropped. A node that knows of the
/// drop never shows it again, unless its disk is lost; once everything has healed, no node does.
fn of_dropped_keyspaces(facts: &Facts<'_>) -> Option<Violation> {
    let operations = &facts.history.operations;
    let healed_at_us = facts.history.healed_at_us.unwrap_or(u64::MAX);
    // A drop happens once, at any of its attempts. A retry leaves a keyspace alone that is new by then.
    let began_us = |drop: &Operation| {
        let attempts = operations.iter().filter(|it| it.request == drop.request);
        attempts.map(|it| it.from_us).fold(drop.from_us, u64::min)
    };
    let drops: Vec<(usize, u64, u64)> = (operations.iter().enumerate())
        .filter(|(_, operation)| matches!(operation.reply, Reply::Dropped { .. }))
        .filter_map(|(index, operation)| Some((index, began_us(operation), operation.to_us?)))
        .collect();
    if drops.is_empty() {
        return None;
    }
    for (index, read) in operations.iter().enumerate() {
        let Some(to_us) = read.to_us else { continue };
        for seen in versions_of(&read.reply) {
            let Some(write) = facts.requests.get(&seen.request) else { continue };
            let ends = write.attempts.iter().map(|&attempt| operations[attempt].to_us);
            let Some(over_us) =
                ends.collect::<Option<Vec<u64>>>().and_then(|it| it.into_iter().max())
            else {
                continue;
            };
            let forbids = |&&(drop, began_us, dropped_us): &&(usize, u64, u64)| {
                let drop = &operations[drop];
                let is_wiped = || {
                    facts.history.incidents_of(read.coordinator).any(|incident| {
                        incident.what == IncidentKind::Wiped
                            && (dropped_us..to_us).contains(&incident.at_us)
                    })
                };
                drop.keyspace == read.keyspace
                    && over_us < began_us
                    && dropped_us <= read.from_us
                    && (healed_at_us <= read.from_us
                        || (drop.coordinator == read.coordinator && !is_wiped()))
            };
            if let Some((drop, ..)) = drops.iter().find(forbids) {
                let mut evidence: Vec<String> =
                    write.attempts.iter().map(|&attempt| facts.line(attempt)).collect();
                evidence.extend([facts.line(*drop), facts.line(index)]);
                return Some(Violation {
                    guarantee: Guarantee::Delete,
                    at_us: to_us,
                    what: format!("{} came back in a dropped keyspace", seen.stamp),
                    evidence,
                });
            }
        }
    }
    None
}

/// All versions in a reply.
fn versions_of(reply: &Reply) -> Vec<&Seen> {
    match reply {
        Reply::Value(Some(seen)) => vec![seen],
        Reply::Versions { versions, .. } => versions.iter().collect(),
        Reply::Rows { rows, .. } => rows.iter().map(|(_, seen)| seen).collect(),
        _ => Vec::new(),
    }
}

/// Finds home replicas whose newest event is a put older than an acked delete.
fn at_the_end(facts: &Facts<'_>, key: (&str, &bytes::Bytes), violations: &mut Vec<Violation>) {
    let Some(of_key) = facts.keys.get(&key) else { return };
    let deletes = of_key.acked.iter().filter(|acked| acked.action == Action::Delete);
    let Some(delete) = deletes.max_by_key(|acked| acked.stamp) else { return };
    let homes = facts.history.homes(key.0, delete.partition);
    if !is_owed(facts, key.0, delete) {
        return;
    }
    let Some(held) = facts.held.get(&(delete.keyspace.id, key.1)) else { return };
    for &home in homes {
        let newest = held.values().rev().flatten().find(|(node, _)| *node == home);
        let Some((_, newest)) = newest else { continue };
        if newest.action == Action::Put && newest.stamp < delete.stamp {
            let key = key.1;
            let what = format!(
                "{} was deleted as {}, and node {home} holds the older {} as its newest event at the end",
                key.escape_ascii(),
                delete.stamp,
                newest.stamp,
            );
            let evidence = vec![
                facts.line(delete.index),
                facts.holders(delete.keyspace.id, key, delete.stamp),
                facts.holders(delete.keyspace.id, key, newest.stamp),
            ];
            let at_us = facts.history.ended_us;
            violations.push(Violation { guarantee: Guarantee::Delete, at_us, what, evidence });
        }
    }
}

/// Finds an acked delete that no home replica has, although no proof lets it go.
fn without_proof(facts: &Facts<'_>, key: (&str, &bytes::Bytes), violations: &mut Vec<Violation>) {
    let Some(of_key) = facts.keys.get(&key) else { return };
    let gone = of_key
        .acked
        .iter()
        .find(|acked| acked.action == Action::Delete && is_missing(facts, key, acked));
    let Some(gone) = gone else { return };
    let homes = facts.history.homes(key.0, gone.partition);
    let what = format!(
        "{} was deleted as {}, and the tombstone is gone without proof that every replica had it",
        key.1.escape_ascii(),
        gone.stamp
    );
    let mut evidence = vec![facts.line(gone.index), format!("home replicas are nodes {homes:?}")];
    evidence.extend(facts.incidents(homes, u64::MAX));
    violations.push(Violation { guarantee: Guarantee::Delete, at_us: gone.to_us, what, evidence });
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use starling_storage::RequestId;

    use super::super::testing::{Builder, stamp};
    use super::*;
    use crate::history::{Command, Floor};

    #[test]
    fn nothing_of_a_dropped_keyspace_comes_back() {
        let mut builder = Builder::new();
        let old = builder.put("k", 1, 0..10, 100);
        builder.operation(1, 20..30, Command::Drop, Reply::Dropped { nodes: 3 });
        builder.history.keyspaces.clear();
        builder.get("k", 1, 40..50, None);
        // A replica that was down may not know of it.
        builder.get("k", 2, 40..50, Some(old.clone()));
        builder.passes(check);
        let mut same = builder.clone();
        same.get("k", 1, 60..70, Some(old.clone()));
        same.fails(check, Guarantee::Delete, "came back in a dropped keyspace");
        same.incident(55, 1, IncidentKind::Wiped);
        same.passes(check);
        let healed_us = builder.history.healed_at_us.unwrap();
        builder.get("k", 2, healed_us..healed_us + 1, Some(old));
        builder.fails(check, Guarantee::Delete, "came back in a dropped keyspace");
    }

    #[test]
    fn the_retry_of_a_drop_removes_only_what_came_before_its_first_attempt() {
        let mut builder = Builder::new();
        let old = builder.put("old", 1, 0..10, 100);
        let first = builder.operation(1, 20..30, Command::Drop, Reply::None);
        let new = builder.put("new", 1, 40..50, 200);
        let retry = builder.operation(1, 60..70, Command::Drop, Reply::Dropped { nodes: 3 });
        builder.history.operations[retry].request = builder.history.operations[first].request;
        builder.history.keyspaces.clear();
        builder.get("new", 1, 80..90, Some(new));
        builder.passes(check);
        builder.get("old", 1, 100..110, Some(old));
        builder.fails(check, Guarantee::Delete, "came back in a dropped keyspace");
    }

    /// Asserts that the checker finds this, among others.
    fn told(builder: &Builder, what: &str) {
        let found = builder.check(check);
        assert!(found.iter().any(|violation| violation.what.contains(what)), "{found:#?}");
    }

    #[test]
    fn a_deleted_key_stays_away() {
        let mut builder = Builder::new();
        builder.put("k", 1, 0..10, 100);
        let deleted = builder.delete("k", 1, 20..30, 200);
        builder.get("k", 2, 40..50, Some(deleted));
        // Dropped with proof, together with what it hides.
        for node in [1, 2, 3] {
            builder.lose(node, stamp(100, 1));
            builder.lose(node, stamp(200, 1));
        }
        told(&builder, "without proof");
        builder.get("k", 2, 60..70, None);
        let below = stamp(201, 0);
        builder.history.floors.push(Floor { at_us: 55, partition: 0, below, lacking: Vec::new() });
        builder.passes(check);
        builder.history.floors[0].below = stamp(200, 1);
        told(&builder, "shows nothing");
        told(&builder, "without proof");
        builder.history.floors[0].below = below;
        // What stands for the dropped delete on an older disk.
        let request = RequestId::default();
        let (stamp, action, payload) = (stamp(100, 2), Action::Delete, Bytes::new());
        let forgotten = Seen { stamp, request, action, payload };
        builder.get("k", 2, 70..75, Some(forgotten));
        builder.passes(check);
        let again = builder.put("k", 1, 80..90, 300);
        builder.get("k", 2, 100..110, Some(again));
        builder.passes(check);
    }

    #[test]
    fn it_must_not_be_read_again() {
        let mut builder = Builder::new();
        let old = builder.put("k", 1, 0..10, 100);
        builder.delete("k", 1, 20..30, 200);
        builder.get("k", 2, 40..50, Some(old));
        builder.fails(check, Guarantee::Delete, "shows 100.0@1");
    }

    #[test]
    fn it_must_not_be_held_again() {
        let mut builder = Builder::new();
        builder.put("k", 1, 0..10, 100);
        builder.delete("k", 1, 20..30, 200);
        builder.lose(3, stamp(200, 1));
        builder.fails(check, Guarantee::Delete, "node 3 holds the older 100.0@1");
        builder.incident(50, 3, IncidentKind::Wiped);
        builder.fails(check, Guarantee::Delete, "node 3 holds");
        builder.incident(60, 2, IncidentKind::Wiped);
        builder.passes(check);
    }
}
