//! G6: a replica's change log has every event that it applies exactly once, at a fixed place, also
//! after a crash at any instant. Of several events of one write, all but the first are marked as
//! repeated (G11), so that consumers can count writes.
//!
//! Not judged:
//!
//! - Whether what a consumer saw of a lost disk is still there (the log starts again then), and
//!   logs that could not be read to their end.
//! - An event that returns to a node that has dropped it by both its retentions: no place of the
//!   log has it any more (G6: "in that node's change log exactly once"), and nothing is left to
//!   recognize it by (G11).
//! - An event of a partition that the node has dropped when the ring changed: its change stays, and
//!   there is another one if the partition comes back.
//! - The records of topics' batches: tables get them from the batch, and the change log only from a
//!   repair. Consumers of the change log get them under the place of their batch.
//! - Writes that a replica need not recognize (G11): one that was repeated more than an hour after
//!   its first event, by their stamps, and one whose first attempt came after the retry, if the
//!   replica restarted in between.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_storage::{Change, Event, KeyspaceId, Role};

use super::evidence::seconds;
use super::{Excuse, Facts, Guarantee, Violation};
use crate::history::{IncidentKind, Operation, Replica, Reply, TailItem, Tailed};

/// A write that is repeated within this time is recognized, in milliseconds.
pub(super) const RECOGNIZED_MS: u64 = 3_600_000;

/// Identifies an event.
type Id<'a> = (KeyspaceId, &'a Bytes, Stamp);

pub(super) fn check(facts: &Facts<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (&node, replica) in &facts.history.replicas {
        let unreadable = Excuse::DiskGone.when(replica.unreadable.is_some());
        facts.count("changes at the end", unreadable, replica.changes.len());
        if unreadable.is_none() {
            let found = numbering(facts, node, replica);
            let found = found.or_else(|| completeness(facts, node, replica));
            violations.extend(found.or_else(|| counting(facts, node, replica)));
        }
    }
    violations.extend(tails(facts));
    violations
}

fn id_of(change: &Change) -> Id<'_> {
    (change.event.keyspace, &change.event.key, change.event.stamp)
}

fn is_plain(event: &Event) -> bool {
    event.role() == Role::Plain
}

fn violation(at_us: u64, what: String, evidence: Vec<String>) -> Violation {
    Violation { guarantee: Guarantee::LocalChanges, at_us, what, evidence }
}

/// Sequence numbers have no gaps, and no event has two.
fn numbering(facts: &Facts<'_>, node: NodeId, replica: &Replica) -> Option<Violation> {
    let (first, end) = replica.change_range;
    let mut places: BTreeMap<Id<'_>, &Change> = BTreeMap::new();
    let mut expected = first;
    let at_us = facts.history.ended_us;
    for change in &replica.changes {
        if change.sequence != expected {
            let what = format!(
                "place {} of node {node}'s change log follows {}",
                change.sequence,
                expected - 1
            );
            return Some(violation(at_us, what, facts.incidents(&[node], u64::MAX)));
        }
        expected += 1;
        let before = places.insert(id_of(change), change);
        let event = &change.event;
        // Another node may not have known yet that it was dropped.
        if facts.history.dropped.contains_key(&event.keyspace) {
            continue;
        }
        let place = (facts.name(event.keyspace), &event.key);
        let may_repeat = || match event.role() {
            Role::Plain | Role::Expiry { .. } | Role::Lock => {
                comes_again(facts, node, place, event.partition, event.stamp)
            }
            Role::Batch { .. } => facts.placement.may_have_dropped(node, place.0, event.partition),
            Role::Record | Role::Expired { .. } => true,
        };
        if let Some(other) = before.filter(|_| !may_repeat()) {
            let what = format!(
                "{} of {} is twice in node {node}'s change log",
                change.event.stamp,
                change.event.key.escape_ascii()
            );
            let place = |it: &Change| format!("place {}, as {:?}", it.sequence, it.provenance);
            return Some(violation(at_us, what, vec![place(other), place(change)]));
        }
    }
    (!replica.changes.is_empty() && expected != end).then(|| {
        let what = format!("node {node}'s change log ends before {expected}, and says {end}");
        violation(at_us, what, facts.incidents(&[node], u64::MAX))
    })
}

/// Whether merges may have dropped an event whose change they left, and the node got it once more:
/// its tombstone floors do not count after its disk was repaired.
fn comes_again(
    facts: &Facts<'_>,
    node: NodeId,
    place: (&str, &Bytes),
    partition: u32,
    stamp: Stamp,
) -> bool {
    if has_moved(facts, node, place.0, partition) {
        return true;
    }
    let logs: BTreeSet<u64> =
        facts.history.tails.iter().filter(|it| it.node == node).map(|it| it.log).collect();
    1 < logs.len() && facts.may_be_hidden(place, partition, stamp, u64::MAX)
}

/// Whether the node may have dropped a ring partition; counts that as an excuse.
fn has_moved(facts: &Facts<'_>, node: NodeId, keyspace: &str, partition: u32) -> bool {
    let has_moved = facts.placement.may_have_dropped(node, keyspace, partition);
    facts.count("changes at the end", Some(Excuse::Moved), usize::from(has_moved));
    has_moved
}

/// Every event in the tables is in the log, if the log still has its beginning. Every event in the
/// log is in the tables, unless retention may have dropped it (G11) or a delete below a proven
/// floor hid it (G10).
fn completeness(facts: &Facts<'_>, node: NodeId, replica: &Replica) -> Option<Violation> {
    let trimmed = Excuse::Expired.when(1 < replica.change_range.0);
    facts.count("held events in the log", trimmed, replica.events.len());
    trimmed.is_none().then_some(())?;
    let at_us = facts.history.ended_us;
    let logged: BTreeSet<Id<'_>> = replica.changes.iter().map(id_of).collect();
    let missing = replica.events.iter().find(|event| {
        is_plain(event) && !logged.contains(&(event.keyspace, &event.key, event.stamp))
    });
    if let Some(event) = missing {
        let what = format!(
            "node {node} holds {} of {}, and its change log never had it",
            event.stamp,
            event.key.escape_ascii()
        );
        return Some(violation(at_us, what, facts.incidents(&[node], u64::MAX)));
    }
    let held: BTreeSet<Id<'_>> =
        replica.events.iter().map(|event| (event.keyspace, &event.key, event.stamp)).collect();
    let lost = replica.changes.iter().find(|change| {
        let event = &change.event;
        let (place, stamp) = ((facts.name(event.keyspace), &event.key), event.stamp);
        is_plain(event)
            && !held.contains(&id_of(change))
            && !facts.may_be_dropped(place, stamp, u64::MAX)
            && !facts.may_be_hidden(place, event.partition, stamp, u64::MAX)
            && !has_moved(facts, node, place.0, event.partition)
    })?;
    let what = format!(
        "node {node}'s change log has {} of {} at place {}, and its tables do not",
        lost.event.stamp,
        lost.event.key.escape_ascii(),
        lost.sequence
    );
    Some(violation(at_us, what, facts.incidents(&[node], u64::MAX)))
}

/// A consumer that skips repeated events counts each write once.
fn counting(facts: &Facts<'_>, node: NodeId, replica: &Replica) -> Option<Violation> {
    let mut counted = BTreeMap::new();
    // Dropping a keyspace also drops what its repeated writes are recognized by.
    let is_dropped = |change: &&Change| facts.history.dropped.contains_key(&change.event.keyspace);
    let first = replica.changes.iter().filter(|change| change.again.is_none());
    for change in first.filter(|change| !is_dropped(change) && is_plain(&change.event)) {
        let event = &change.event;
        let write = (event.request, event.keyspace, &event.key);
        let Some(before) = counted.insert(write, change) else { continue };
        let place = (facts.name(event.keyspace), &event.key);
        if before.event.stamp == event.stamp
            && comes_again(facts, node, place, event.partition, event.stamp)
        {
            continue;
        }
        if !is_recognized(facts, node, before, change)
            || has_moved(facts, node, place.0, event.partition)
        {
            continue;
        }
        let what = format!(
            "node {node}'s change log counts a write of {} twice",
            event.key.escape_ascii()
        );
        let place = |it: &Change| format!("place {}: {}", it.sequence, it.event.stamp);
        return Some(violation(facts.history.ended_us, what, vec![place(before), place(change)]));
    }
    None
}

/// Whether a replica has to recognize both changes as one write.
fn is_recognized(facts: &Facts<'_>, node: NodeId, before: &Change, change: &Change) -> bool {
    let [before_ms, stamp_ms] = [before, change].map(|it| it.event.stamp.time.physical_ms());
    if RECOGNIZED_MS < before_ms.abs_diff(stamp_ms) {
        return false;
    }
    let Some(request) = facts.requests.get(&change.event.request) else { return true };
    let operations = || request.attempts.iter().map(|&index| &facts.history.operations[index]);
    let is_of_first = |it: &Operation| match it.reply {
        Reply::Written { stamp, .. } => stamp == change.event.stamp,
        _ => it.may_have_happened(),
    };
    let first = operations().find(|it| it.attempt == 0 && is_of_first(it));
    let repeated = operations().find(|it| it.attempt > 0);
    let (Some(first), Some(repeated)) = (first, repeated) else { return true };
    let between = repeated.from_us..=first.to_us.unwrap_or(u64::MAX);
    let mut incidents = facts.history.incidents_of(node);
    !incidents.any(|it| it.what == IncidentKind::Started && between.contains(&it.at_us))
}

/// Tells the change logs of a node apart: a restored disk has the id of its original, and a damaged
/// one may lose its end at each start. `None` for the log that the node has at the end.
fn lost_log(facts: &Facts<'_>, item: &TailItem, last_log: u64) -> Option<(u64, usize)> {
    let (mut breaks, mut is_damaged, mut is_lost) = (0, false, item.log != last_log);
    for incident in facts.history.incidents_of(item.node) {
        match incident.what {
            IncidentKind::Wiped if item.at_us <= incident.at_us => is_lost = true,
            _ if item.at_us < incident.at_us => {}
            IncidentKind::Wiped => (breaks, is_damaged) = (breaks + 1, false),
            IncidentKind::Damaged { .. } => is_damaged = true,
            IncidentKind::Started => breaks += usize::from(is_damaged),
            _ => {}
        }
    }
    is_lost.then_some((item.log, breaks))
}

/// A consumer sees each event once, and always the same event at a place.
fn tails(facts: &Facts<'_>) -> Option<Violation> {
    let (mut seen, mut events) = (BTreeMap::new(), BTreeMap::new());
    let dropped: BTreeSet<&str> = facts.history.dropped.keys().map(|id| facts.name(*id)).collect();
    let items = &facts.history.tails;
    let last_logs: BTreeMap<NodeId, u64> = items.iter().map(|it| (it.node, it.log)).collect();
    for item in items {
        let Tailed::Change { sequence, keyspace, key, stamp, .. } = &item.what else { continue };
        if facts.history.is_topic(keyspace) {
            continue;
        }
        facts.count("sent changes", None, 1);
        let (lost, place) =
            (lost_log(facts, item, last_logs[&item.node]), (keyspace.as_str(), key));
        let known = events.insert((item.node, lost, item.subscription, place, *stamp), *sequence);
        let is_kept = |&before: &u64| {
            let replica = facts.history.replicas.get(&item.node);
            let is_in_log = match lost {
                None => replica.is_none_or(|replica| replica.change_range.0 <= before),
                Some(_) => !facts.is_trimmed(item.node, item.at_us),
            };
            is_in_log || !facts.may_be_dropped(place, *stamp, item.at_us)
        };
        // Another node may not have known yet that it was dropped.
        if let Some(before) = known.filter(is_kept)
            && !dropped.contains(keyspace.as_str())
            && !facts
                .history
                .ring_partition(place.0, place.1)
                .is_some_and(|partition| comes_again(facts, item.node, place, partition, *stamp))
        {
            let what = format!(
                "a consumer of node {} was sent {stamp} of {} twice",
                item.node,
                key.escape_ascii()
            );
            let line = format!("at {}: places {before} and {sequence}", seconds(item.at_us));
            return Some(violation(item.at_us, what, vec![line]));
        }
        let earlier: &TailItem = seen.entry((item.node, lost, *sequence)).or_insert(item);
        if !is_same(earlier, item) {
            let what = format!("place {sequence} of node {}'s change log has changed", item.node);
            let mut evidence = vec![line(earlier), line(item)];
            evidence.extend(facts.incidents(&[item.node], item.at_us));
            return Some(violation(item.at_us, what, evidence));
        }
    }
    seen.iter().find_map(|((_, lost, _), item)| {
        let is_judged =
            facts.judges("sent changes that stay", Excuse::DiskGone.when(lost.is_some()));
        is_judged.then(|| at_the_end(facts, item))?
    })
}

fn is_same(one: &TailItem, other: &TailItem) -> bool {
    match (&one.what, &other.what) {
        (
            Tailed::Change { keyspace, key, stamp, .. },
            Tailed::Change { keyspace: other_keyspace, key: other_key, stamp: other_stamp, .. },
        ) => keyspace == other_keyspace && key == other_key && stamp == other_stamp,
        _ => false,
    }
}

fn line(item: &TailItem) -> String {
    match &item.what {
        Tailed::Change { sequence, key, stamp, .. } => format!(
            "at {} node {} sent {stamp} of {} as {sequence}",
            seconds(item.at_us),
            item.node,
            key.escape_ascii()
        ),
        other => format!("at {} node {} sent {other:?}", seconds(item.at_us), item.node),
    }
}

/// What a consumer received is at the same place at the end, unless retention dropped it.
fn at_the_end(facts: &Facts<'_>, item: &TailItem) -> Option<Violation> {
    let Tailed::Change { sequence, keyspace, key, stamp, .. } = &item.what else { return None };
    let replica = facts.history.replicas.get(&item.node)?;
    let (first, end) = replica.change_range;
    if replica.unreadable.is_some() || *sequence < first {
        return None;
    }
    let at = usize::try_from(sequence - first).ok()?;
    let what = match replica.changes.get(at) {
        Some(change)
            if facts.name(change.event.keyspace) == keyspace
                && change.event.key == *key
                && change.event.stamp == *stamp =>
        {
            return None;
        }
        Some(change) => format!(
            "place {sequence} of node {}'s change log is {} of {} at the end",
            item.node,
            change.event.stamp,
            change.event.key.escape_ascii()
        ),
        None => format!(
            "place {sequence} of node {}'s change log was sent, and the log ends before {end}",
            item.node
        ),
    };
    let mut evidence = vec![line(item)];
    evidence.extend(facts.incidents(&[item.node], u64::MAX));
    Some(violation(item.at_us, what, evidence))
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Builder, KEYSPACE, stamp};
    use super::*;

    fn three() -> Builder {
        let mut builder = Builder::new();
        for (number, key) in (1..).zip(["a", "b", "c"]) {
            builder.put(key, 1, number * 100..number * 100 + 10, 1000 + number);
        }
        for sequence in 1..=3 {
            builder.tail_change(500 + sequence, 2, 7, sequence);
        }
        builder
    }

    #[test]
    fn a_write_is_counted_once() {
        let mut builder = Builder::new();
        builder.put("k", 1, 0..10, 100);
        builder.passes(check);
        let mut again = builder.replica(1).changes[0].clone();
        again.sequence = 2;
        again.event.stamp = stamp(200, 1);
        for again_of in [Some(stamp(100, 1)), None] {
            let mut twice = Builder::new();
            twice.history = builder.history.clone();
            let replica = twice.replica(1);
            replica.events.push(again.event.clone());
            replica.changes.push(Change { again: again_of, ..again.clone() });
            replica.change_range = (1, 3);
            if again_of.is_some() {
                twice.passes(check);
            } else {
                twice.fails(check, Guarantee::LocalChanges, "counts a write of k twice");
            }
        }
    }

    /// A write whose retry was stamped at 100 ms, and its first attempt at `ms`.
    fn overtaken(ms: u64) -> Builder {
        let mut builder = Builder::new();
        let first = builder.lost_put("k", 1, 0..50);
        builder.put("k", 1, 20..30, 100);
        let operations = &mut builder.history.operations;
        (operations[1].request, operations[1].attempt) = (operations[first].request, 1);
        let request = operations[first].request;
        let replica = builder.replica(1);
        replica.changes[0].event.request = request;
        replica.events[0].request = request;
        let mut again = replica.changes[0].clone();
        (again.sequence, again.event.stamp) = (2, stamp(ms, 1));
        replica.events.push(again.event.clone());
        replica.changes.push(again);
        replica.change_range = (1, 3);
        builder
    }

    #[test]
    fn what_a_replica_need_not_recognize_is_counted_again() {
        let mut builder = overtaken(200);
        builder.fails(check, Guarantee::LocalChanges, "counts a write of k twice");
        builder.incident(10, 1, IncidentKind::Started);
        builder.fails(check, Guarantee::LocalChanges, "counts a write of k twice");
        builder.incident(40, 1, IncidentKind::Started);
        builder.passes(check);
        let mut dropped = overtaken(200);
        let keyspace = dropped.history.keyspaces[KEYSPACE].id;
        dropped.history.dropped.insert(keyspace, KEYSPACE.to_owned());
        dropped.passes(check);
        overtaken(100 + RECOGNIZED_MS).fails(check, Guarantee::LocalChanges, "twice");
        overtaken(101 + RECOGNIZED_MS).passes(check);
    }

    #[test]
    fn each_event_is_there_once() {
        three().passes(check);
        let mut twice = three();
        let change = twice.replica(1).changes[0].clone();
        twice.replica(1).changes.push(Change { sequence: 4, ..change });
        twice.replica(1).change_range = (1, 5);
        twice.fails(check, Guarantee::LocalChanges, "1001.0@1 of a is twice in node 1's");
    }

    #[test]
    fn none_is_missing_and_none_too_many() {
        let mut missing = three();
        missing.replica(1).changes.pop();
        missing.replica(1).change_range = (1, 3);
        missing.fails(check, Guarantee::LocalChanges, "never had it");
        let mut lost = three();
        lost.replica(1).events.pop();
        lost.fails(check, Guarantee::LocalChanges, "its tables do not");
        let mut holes = three();
        holes.replica(1).changes.remove(1);
        holes.fails(check, Guarantee::LocalChanges, "place 3 of node 1's change log follows 1");
    }

    #[test]
    fn places_never_change() {
        let mut moved = three();
        let changes = &mut moved.replica(2).changes;
        let (first, second) = (changes[0].event.clone(), changes[1].event.clone());
        (changes[0].event, changes[1].event) = (second, first);
        moved.fails(check, Guarantee::LocalChanges, "place 1 of node 2's change log is 1002.0@1");
        let mut again = moved.clone_tail(900, 2, 8, 1);
        again.replica(2).change_range = (1, 4);
        again.fails(check, Guarantee::LocalChanges, "place 1 of node 2's change log has changed");
    }

    #[test]
    fn what_was_sent_is_not_taken_back() {
        let mut lost = three();
        lost.lose(2, stamp(1003, 1));
        lost.fails(check, Guarantee::LocalChanges, "the log ends before 3");
        lost.incident(600, 2, IncidentKind::Wiped);
        lost.passes(check);
    }

    #[test]
    fn the_last_items_of_a_lost_disk_may_arrive_late() {
        let mut late = three().clone_tail(700, 2, 7, 3);
        late.incident(600, 2, IncidentKind::Wiped);
        let changes = &mut late.replica(2).changes;
        let (first, last) = (changes[0].event.clone(), changes[2].event.clone());
        (changes[0].event, changes[2].event) = (last, first);
        late.fails(check, Guarantee::LocalChanges, "place 3 of node 2's change log is 1001.0@1");
        late.history.tails.last_mut().unwrap().log += 1;
        late.tail_change(800, 2, 7, 3);
        late.passes(check);
    }

    #[test]
    fn a_consumer_gets_an_event_once() {
        let mut builder = three();
        builder.tail_change(900, 2, 7, 2);
        builder.fails(check, Guarantee::LocalChanges, "twice");
    }

    #[test]
    fn what_both_retentions_dropped_may_come_again() {
        let mut builder = Builder::new();
        builder.put("k", 1, 0..10, 1000);
        builder.put("k", 1, 20..30, 1001);
        let old = builder.replica(2).changes[0].clone();
        builder.replica(2).changes.push(Change { sequence: 3, ..old });
        builder.replica(2).change_range = (1, 4);
        builder.tail_change(40, 2, 7, 1);
        builder.tail_change(50, 2, 7, 3);
        let retention = |builder: &mut Builder, most| {
            let keyspace = builder.history.keyspaces.get_mut(KEYSPACE).unwrap();
            keyspace.retention.versions_max = most;
        };
        retention(&mut builder, Some(1));
        builder.fails(check, Guarantee::LocalChanges, "twice");
        builder.replica(2).changes.remove(0);
        builder.replica(2).change_range = (2, 4);
        builder.passes(check);
        retention(&mut builder, None);
        builder.fails(check, Guarantee::LocalChanges, "twice");
    }

    impl Builder {
        fn clone_tail(&self, at_us: u64, node: u64, subscription: u64, sequence: u64) -> Self {
            let mut builder = Self::new();
            builder.history = self.finish();
            builder.tail_change(at_us, node, subscription, sequence);
            builder
        }
    }
}
