//! G7: each partition has one log, the same on every home replica, with every event once and in
//! order.
//!
//! Not judged:
//!
//! - Whether acked events are in the log if replicas may have lost them within the contract, as in
//!   `durability.rs`, or if the answer said that they were late or superseded.
//! - Whether everything got into the log if a home replica has a new disk, or healing failed.
//! - Requests and last values in logs of which some events were lost with disks, and requests in
//!   those whose change logs no longer have their beginning: it has the ids of requests.
//! - Dropped keyspaces (G10).

use std::collections::{BTreeMap, BTreeSet};

use starling_clock::{NodeId, Stamp};
use starling_event::LogId;
use starling_storage::{Logged, Marks};
use starling_wire::RequestId;

use super::facts::Acked;
use super::local_log::RECOGNIZED_MS;
use super::{Facts, Guarantee, Violation};
use crate::history::{IncidentKind, Reply};

/// What all replicas together serve of a log, by offset.
pub(super) type Log<'a> = BTreeMap<u64, (NodeId, &'a Logged)>;

/// What the replicas together serve of each log.
pub(super) fn served_logs<'a>(facts: &Facts<'a>) -> BTreeMap<LogId, Log<'a>> {
    let mut logs: BTreeMap<LogId, Log<'a>> = BTreeMap::new();
    for (&node, replica) in &facts.history.replicas {
        for (&id, slice) in &replica.logs {
            let events = slice.events.iter().map(|logged| (logged.offset, (node, logged)));
            logs.entry(id).or_default().extend(events);
        }
    }
    logs
}

/// The logs that the replicas together serve from their beginning to their end.
pub(super) fn complete_logs<'a>(facts: &Facts<'a>) -> BTreeMap<LogId, Log<'a>> {
    let mut logs = served_logs(facts);
    logs.retain(|id, log| {
        !facts.is_dropped(id.keyspace) && is_whole(facts, *id, log) && has_beginning(facts, *id)
    });
    logs
}

pub(super) fn check(facts: &Facts<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut logs: BTreeMap<LogId, Log<'_>> = BTreeMap::new();
    for (&node, replica) in &facts.history.replicas {
        for (&id, slice) in &replica.logs {
            let log = logs.entry(id).or_default();
            for logged in &slice.events {
                let (other, known) = *log.entry(logged.offset).or_insert((node, logged));
                let told = |it: &Logged| (it.change.event.stamp, it.marks);
                if told(known) != told(logged) {
                    let what = format!(
                        "{} has {:?} at offset {} on node {other}, and {:?} on node {node}",
                        log_name(facts, id),
                        told(known),
                        logged.offset,
                        told(logged)
                    );
                    violations.push(violation(facts, what, Vec::new()));
                }
            }
        }
    }
    for (id, log) in &logs {
        if !facts.is_dropped(id.keyspace) {
            violations.extend(repeated(facts, *id, log));
            if is_whole(facts, *id, log) {
                let withheld = || withheld(facts, *id, log).filter(|_| !has_lost_disk(facts, *id));
                violations.extend(folded(facts, *id, log).or_else(withheld));
                if has_beginning(facts, *id) {
                    violations.extend(counted(facts, *id, log));
                    violations.extend(told_again(facts, *id, log));
                }
            } else if !has_lost_disk(facts, *id) && has_beginning(facts, *id) {
                let what = format!("no home replica has all events of {}", log_name(facts, *id));
                violations.push(violation(facts, what, Vec::new()));
            }
        }
    }
    violations.extend(acked(facts, &logs));
    violations.extend(missing(facts, &logs));
    violations
}

/// The log, for people.
pub(super) fn log_name(facts: &Facts<'_>, id: LogId) -> String {
    format!("the log of partition {} of {}", id.partition, facts.name(id.keyspace))
}

fn violation(facts: &Facts<'_>, what: String, evidence: Vec<String>) -> Violation {
    let (guarantee, at_us) = (Guarantee::OneLog, facts.history.ended_us);
    Violation { guarantee, at_us, what, evidence }
}

/// Whether the replicas together serve every offset.
fn is_whole(facts: &Facts<'_>, id: LogId, log: &Log<'_>) -> bool {
    let ends = facts.history.replicas.values().filter_map(|it| it.logs.get(&id));
    let end = ends.map(|slice| slice.end.next).max().unwrap_or(0);
    log.len() as u64 == end
}

/// Whether retention has dropped nothing from the change logs of the home replicas.
pub(super) fn has_beginning(facts: &Facts<'_>, id: LogId) -> bool {
    let homes = facts.history.homes(facts.name(id.keyspace), id.partition);
    let mut replicas = homes.iter().filter_map(|home| facts.history.replicas.get(home));
    replicas.all(|replica| replica.change_range.0 <= 1 && replica.unreadable.is_none())
}

/// Whether retention may have dropped any event of the log: a node may have applied it before
/// events that precede it in the log, and dropped it first.
fn has_gaps(facts: &Facts<'_>, id: LogId, logs: &BTreeMap<LogId, Log<'_>>) -> bool {
    let is_whole = |log: &Log<'_>| is_whole(facts, id, log);
    !has_beginning(facts, id) && !logs.get(&id).is_some_and(is_whole)
}

/// Whether a home replica of the partition has lost its disk, or some of its data.
fn has_lost_disk(facts: &Facts<'_>, id: LogId) -> bool {
    0 < lost_disks(facts, facts.history.homes(facts.name(id.keyspace), id.partition))
}

/// How many of these nodes have lost their disks, or some of their data.
pub(super) fn lost_disks(facts: &Facts<'_>, nodes: &[NodeId]) -> usize {
    let losses = facts.history.incidents.iter().filter(|it| {
        let is_loss = matches!(it.what, IncidentKind::Wiped | IncidentKind::Damaged { .. });
        is_loss && nodes.contains(&it.node)
    });
    losses.map(|incident| incident.node).collect::<BTreeSet<_>>().len()
}

/// An event that is in the log twice.
fn repeated(facts: &Facts<'_>, id: LogId, log: &Log<'_>) -> Option<Violation> {
    let mut seen = BTreeMap::new();
    log.iter().find_map(|(offset, (_, logged))| {
        let stamp = logged.change.event.stamp;
        let before = seen.insert(stamp, *offset)?;
        let log = log_name(facts, id);
        let what = format!("{stamp} is in {log} at the offsets {before} and {offset}");
        Some(violation(facts, what, Vec::new()))
    })
}

/// Keeping the last value of each key, hidden events left out, does not end at the newest. One
/// write may have several events.
fn folded(facts: &Facts<'_>, id: LogId, log: &Log<'_>) -> Option<Violation> {
    let mut last = BTreeMap::new();
    let mut newest: BTreeMap<_, (Stamp, RequestId)> = BTreeMap::new();
    for (_, logged) in log.values() {
        let event = &logged.change.event;
        let newest = newest.entry(&event.key).or_default();
        *newest = (event.stamp, event.request).max(*newest);
        if !logged.marks.has(Marks::HIDDEN) {
            last.insert(&event.key, (event.stamp, event.request));
        }
    }
    newest.into_iter().find_map(|(key, (newest, request))| {
        let last = last.get(key).copied();
        let is_same = |(stamp, by): (Stamp, RequestId)| {
            stamp == newest || (by == request && request.is_named())
        };
        let last_stamp = last.map(|(stamp, _)| stamp);
        (!last.is_some_and(is_same)).then(|| {
            let (key, log) = (key.escape_ascii(), log_name(facts, id));
            let what =
                format!("{log} ends at {last_stamp:?} for {key}, whose newest event is {newest}");
            violation(facts, what, Vec::new())
        })
    })
}

/// An event that consumers miss, though it is newer than all before it of its key, and no
/// repetition.
fn withheld(facts: &Facts<'_>, id: LogId, log: &Log<'_>) -> Option<Violation> {
    let mut newest = BTreeMap::new();
    log.values().find_map(|(_, Logged { marks, change, .. })| {
        let (key, stamp) = (&change.event.key, change.event.stamp);
        let newest = newest.entry(key).or_insert(stamp);
        *newest = stamp.max(*newest);
        (*newest == stamp && marks.has(Marks::HIDDEN) && !marks.has(Marks::AGAIN)).then(|| {
            let what = format!("{} hides {stamp} for no reason", log_name(facts, id));
            violation(facts, what, events_of(key, log))
        })
    })
}

/// An event that consumers get though it only repeats the one before it of its key. Nobody can tell
/// once retention has dropped that one.
fn told_again(facts: &Facts<'_>, id: LogId, log: &Log<'_>) -> Option<Violation> {
    let mut last = BTreeMap::new();
    let visible = log.values().filter(|(_, logged)| !logged.marks.has(Marks::HIDDEN));
    visible.into_iter().find_map(|(_, logged)| {
        let event = &logged.change.event;
        let (before, request) = last.insert(&event.key, (event.stamp, event.request))?;
        let repeats = logged.marks.has(Marks::AGAIN) && request == event.request;
        let place = (facts.name(id.keyspace), &event.key);
        (repeats && !facts.may_be_dropped(place, before, u64::MAX)).then(|| {
            let what = format!(
                "{} only repeats {} at {}",
                log_name(facts, id),
                event.key.escape_ascii(),
                event.stamp
            );
            violation(facts, what, events_of(&event.key, log))
        })
    })
}

/// The events of a key, for people.
fn events_of(key: &[u8], log: &Log<'_>) -> Vec<String> {
    let of_key = log.iter().filter(|(_, (_, logged))| logged.change.event.key == key);
    let tell = |(offset, (_, logged)): (&u64, &(NodeId, &Logged))| {
        let event = &logged.change.event;
        format!("offset {offset}: {} of {:?}, {:?}", event.stamp, event.request, logged.marks)
    };
    of_key.map(tell).collect()
}

/// A request that counts twice.
fn counted(facts: &Facts<'_>, id: LogId, log: &Log<'_>) -> Option<Violation> {
    let mut seen = BTreeMap::new();
    log.values().find_map(|(_, logged)| {
        let event = &logged.change.event;
        if !event.request.is_named() || logged.marks.has(Marks::AGAIN) {
            return None;
        }
        let before = seen.insert((event.request, &event.key), event.stamp)?;
        // The clocks of all nodes may have jumped between them.
        let [one_ms, other_ms] = [before, event.stamp].map(|stamp| stamp.time.physical_ms());
        if RECOGNIZED_MS < one_ms.abs_diff(other_ms) {
            return None;
        }
        let log = log_name(facts, id);
        let what = format!("{log} counts a request twice, as {before} and {}", event.stamp);
        Some(violation(facts, what, Vec::new()))
    })
}

/// Whether the acked event must be in the log, in stamp order.
pub(super) fn is_in_order(facts: &Facts<'_>, name: &str, acked: &Acked<'_>) -> bool {
    let replicas = acked.keyspace.replication;
    let on_time = replicas + 1 - (replicas / 2 + 1);
    let is_late = match &facts.history.operations[acked.index].reply {
        Reply::Written { late, superseded, .. } => *late || *superseded,
        _ => true,
    };
    let homes = facts.history.homes(name, acked.partition);
    on_time <= acked.required
        && !is_late
        && facts.losses.none(homes, &acked.loss(u64::MAX))
        && !facts.is_dropped(acked.keyspace.id)
}

/// Acked events that are not in the log, or out of order.
fn acked(facts: &Facts<'_>, logs: &BTreeMap<LogId, Log<'_>>) -> Option<Violation> {
    for ((name, _), of_key) in &facts.keys {
        for acked in &of_key.acked {
            if !is_in_order(facts, name, acked) {
                continue;
            }
            let id = LogId { keyspace: acked.keyspace.id, partition: acked.partition };
            let homes = facts.history.homes(name, acked.partition);
            let served = homes.iter().filter_map(|home| {
                let slice = facts.history.replicas.get(home)?.logs.get(&id)?;
                Some((slice.first, slice.end.up_to))
            });
            let Some((first, up_to)) = served.max_by_key(|(_, up_to)| *up_to) else { continue };
            // Without its beginning, the log may have had the event.
            if 0 < first || up_to < acked.stamp {
                continue;
            }
            if has_gaps(facts, id, logs) {
                continue;
            }
            let events = logs.get(&id).into_iter().flat_map(|log| log.values());
            let mut events = events.map(|(_, logged)| logged);
            let place = events.find(|logged| logged.change.event.stamp == acked.stamp);
            let log = log_name(facts, id);
            let what = match place {
                Some(logged) if !logged.marks.has(Marks::LATE) => continue,
                Some(_) => format!("{} was acked on time, and is late in {log}", acked.stamp),
                None => format!("{} was acked, and is not in {log} up to {up_to}", acked.stamp),
            };
            let mut evidence = vec![facts.line(acked.index)];
            evidence.extend(facts.incidents(homes, u64::MAX));
            return Some(violation(facts, what, evidence));
        }
    }
    None
}

/// Events of home replicas that never got into the log.
fn missing(facts: &Facts<'_>, logs: &BTreeMap<LogId, Log<'_>>) -> Option<Violation> {
    facts.history.healed_at_us?;
    for (&node, replica) in &facts.history.replicas {
        for event in replica.events.iter().filter(|event| !facts.is_dropped(event.keyspace)) {
            let id = event.log();
            let homes = facts.history.homes(facts.name(event.keyspace), event.partition);
            if !homes.contains(&node) || has_lost_disk(facts, id) || has_gaps(facts, id, logs) {
                continue;
            }
            // Without its beginning, the log may have had the event.
            let slices = homes.iter().filter_map(|home| facts.history.replicas.get(home));
            let slices = slices.filter_map(|replica| replica.logs.get(&id));
            let is_here = slices.map(|slice| slice.first).min().is_some_and(|first| 0 < first)
                || logs.get(&id).is_some_and(|log| {
                    log.values().any(|(_, it)| it.change.event.stamp == event.stamp)
                });
            if !is_here {
                let log = log_name(facts, id);
                let what = format!("node {node} has {}, which never got into {log}", event.stamp);
                let ends: BTreeSet<String> = homes
                    .iter()
                    .filter_map(|home| {
                        Some((home, facts.history.replicas.get(home)?.logs.get(&id)?))
                    })
                    .map(|(home, slice)| format!("node {home} has it up to {:?}", slice.end))
                    .collect();
                let mut evidence: Vec<String> = ends.into_iter().collect();
                evidence.extend(facts.incidents(homes, u64::MAX));
                return Some(violation(facts, what, evidence));
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::super::testing::Builder;
    use super::*;

    /// Two puts of a key, and their log on all nodes.
    fn two() -> Builder {
        let mut builder = Builder::new();
        builder.put("k", 1, 0..10, 100);
        builder.put("k", 1, 20..30, 200);
        builder.cut();
        builder
    }

    fn log(builder: &mut Builder, node: u64) -> &mut Vec<Logged> {
        let logs = &mut builder.replica(node).logs;
        &mut logs.values_mut().next().unwrap().events
    }

    #[test]
    fn all_replicas_serve_one_log() {
        two().passes(check);
        let mut other = two();
        log(&mut other, 3).swap(0, 1);
        log(&mut other, 3).iter_mut().zip(0..).for_each(|(logged, at)| logged.offset = at);
        let found = other.check(check);
        assert!(found[0].what.contains("at offset 0 on node 1"), "{found:?}");
    }

    #[test]
    fn each_event_is_there_once_in_order() {
        let mut short = two();
        for node in 1..=3 {
            log(&mut short, node).pop();
            short.replica(node).logs.values_mut().for_each(|slice| slice.end.next = 1);
        }
        short.fails(check, Guarantee::OneLog, "200.0@1");
        let mut late = two();
        (1..=3).for_each(|node| log(&mut late, node)[1].marks = Marks::LATE);
        late.fails(check, Guarantee::OneLog, "acked on time, and is late");
        let mut hidden = two();
        (1..=3).for_each(|node| log(&mut hidden, node)[1].marks = Marks::HIDDEN);
        hidden.fails(check, Guarantee::OneLog, "whose newest event is 200.0@1");
        let mut withheld = two();
        (1..=3).for_each(|node| log(&mut withheld, node)[0].marks = Marks::HIDDEN);
        withheld.fails(check, Guarantee::OneLog, "hides 100.0@1");
        let mut twice = two();
        (1..=3).for_each(|node| {
            let again = Logged { offset: 2, ..log(&mut twice, node)[1].clone() };
            log(&mut twice, node).push(again);
        });
        let found = twice.check(check);
        assert!(found[0].what.contains("at the offsets 1 and 2"), "{found:?}");
    }
}
