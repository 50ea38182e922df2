//! G7: each partition has one log, the same on every home replica, with every event once and in
//! order.
//!
//! A replaced disk excuses nothing here. Not judged:
//!
//! - Whether an acked event is in the log if replicas may have lost it within the contract, as in
//!   `durability.rs`, or if the answer said that it was late or superseded.
//! - Events that may be at offsets which retention has dropped (G8), and whether a request counts
//!   once if a change log no longer has its beginning: it has the ids of requests (G11).
//! - The delete by which a restored replica stands in for one that is in the log (G10).
//! - Whether everything got into the log if healing failed.
//! - Dropped keyspaces (G10), and topics, which have a checker of their own.

use std::collections::{BTreeMap, BTreeSet};

use starling_clock::{NodeId, Stamp};
use starling_event::LogId;
use starling_storage::{Action, Event, Logged, Marks};
use starling_wire::RequestId;

use super::facts::Acked;
use super::local_log::RECOGNIZED_MS;
use super::logs::version_stamp;
use super::logs::{Log, served};
use super::placement::Count;
use super::{Excuse, Facts, Guarantee, Violation};
use crate::history::{IncidentKind, Reply};
use starling_storage::Role;

type Logs<'a> = BTreeMap<LogId, Log<'a>>;

pub(super) fn check(facts: &Facts<'_>) -> Vec<Violation> {
    let logs = served(facts);
    let mut violations = different(facts, &logs);
    for (&id, log) in logs.iter().filter(|(id, _)| !facts.is_dropped(id.keyspace)) {
        violations.extend(repeated(facts, id, log));
        violations.extend(hole(facts, id, log));
        violations.extend(folded(facts, id, log).or_else(|| withheld(facts, id, log)));
        let forgotten = Excuse::Expired.when(facts.has_trimmed_home(id, u64::MAX));
        facts.count("events that count once", forgotten, log.events.len());
        if forgotten.is_none() {
            violations.extend(counted(facts, id, log));
            violations.extend(told_again(facts, id, log));
        }
    }
    let mut marks = BTreeMap::new();
    for (&id, log) in &logs {
        marks.extend(log.iter().map(|it| ((id, it.change.event.stamp), it.marks)));
    }
    violations.extend(acked(facts, &logs, &marks));
    violations.extend(missing(facts, &logs, &marks));
    violations
}

fn violation(facts: &Facts<'_>, what: String, evidence: Vec<String>) -> Violation {
    let (guarantee, at_us) = (Guarantee::OneLog, facts.history.ended_us);
    Violation { guarantee, at_us, what, evidence }
}

/// Offsets at which two replicas serve different events.
fn different(facts: &Facts<'_>, logs: &Logs<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (&node, replica) in &facts.history.replicas {
        for (&id, slice) in replica.logs.iter().filter(|(id, _)| logs.contains_key(id)) {
            facts.count("offsets of replicas", None, slice.events.len());
            for logged in &slice.events {
                let (other, known) = logs[&id].events[&logged.offset];
                let told = |it: &Logged| (it.change.event.stamp, it.marks);
                if told(known) != told(logged) {
                    let what = format!(
                        "{} has {:?} at offset {} on node {other}, and {:?} on node {node}",
                        facts.log_name(id),
                        told(known),
                        logged.offset,
                        told(logged)
                    );
                    violations.push(violation(facts, what, Vec::new()));
                }
            }
        }
    }
    violations
}

/// An offset that no replica serves, though retention cannot have dropped it.
fn hole(facts: &Facts<'_>, id: LogId, log: &Log<'_>) -> Option<Violation> {
    let offset = (0..log.next).find(|offset| !log.events.contains_key(offset));
    let may_expire = || facts.may_expire(id, facts.history.wall_ms, facts.history.ended_us);
    let excuse = Excuse::Expired
        .when(offset.is_some() && may_expire())
        .or(Excuse::DiskGone.when(offset.is_some() && facts.has_only_copy_damaged(id)));
    facts.judges("logs without holes", excuse).then_some(())?;
    let what = format!("no home replica has offset {} of {}", offset?, facts.log_name(id));
    Some(violation(facts, what, facts.incidents(&facts.all_homes(id), u64::MAX)))
}

/// An event that is in the log twice.
fn repeated(facts: &Facts<'_>, id: LogId, log: &Log<'_>) -> Option<Violation> {
    let mut seen = BTreeMap::new();
    log.iter().find_map(|Logged { offset, change, .. }| {
        let stamp = change.event.stamp;
        let before = seen.insert(stamp, *offset)?;
        let log = facts.log_name(id);
        let what = format!("{stamp} is in {log} at the offsets {before} and {offset}");
        Some(violation(facts, what, facts.incidents(&facts.all_homes(id), u64::MAX)))
    })
}

/// Keeping the last value of each key, hidden events left out, does not end at the newest. One
/// write may have several events.
fn folded(facts: &Facts<'_>, id: LogId, log: &Log<'_>) -> Option<Violation> {
    let mut last = BTreeMap::new();
    let mut newest: BTreeMap<_, (Stamp, RequestId, bool)> = BTreeMap::new();
    for Logged { change, marks, .. } in log.iter() {
        let event = &change.event;
        let newest = newest.entry(&event.key).or_default();
        *newest = (version_stamp(event), event.request, marks.has(Marks::AGAIN)).max(*newest);
        if !marks.has(Marks::HIDDEN) {
            last.insert(&event.key, (version_stamp(event), event.request));
        }
    }
    newest.into_iter().find_map(|(key, (newest, request, is_again))| {
        // A hole may have had a newer event, or the one that this repeats.
        let is_unsure = newest < log.whole_from || (is_again && !log.is_whole());
        facts.judges("last values of keys", Excuse::Expired.when(is_unsure)).then_some(())?;
        let last = last.get(key).copied();
        let is_same = |(stamp, by): (Stamp, RequestId)| {
            stamp == newest || (by == request && request.is_named())
        };
        let last_stamp = last.map(|(stamp, _)| stamp);
        (!last.is_some_and(is_same)).then(|| {
            let (name, evidence) = (facts.log_name(id), events_of(key, log));
            let key = key.escape_ascii();
            let what =
                format!("{name} ends at {last_stamp:?} for {key}, whose newest event is {newest}");
            violation(facts, what, evidence)
        })
    })
}

/// An event that consumers miss, though it is newer than all before it of its key, and no
/// retry.
fn withheld(facts: &Facts<'_>, id: LogId, log: &Log<'_>) -> Option<Violation> {
    let mut newest = BTreeMap::new();
    log.iter().find_map(|Logged { marks, change, .. }| {
        let (key, stamp) = (&change.event.key, version_stamp(&change.event));
        let newest = newest.entry(key).or_insert(stamp);
        *newest = stamp.max(*newest);
        let is_judged = marks.has(Marks::HIDDEN)
            && facts.judges("hidden events", Excuse::Expired.when(*newest < log.whole_from));
        (is_judged && *newest == stamp && !marks.has(Marks::AGAIN)).then(|| {
            let what = format!("{} hides {stamp} for no reason", facts.log_name(id));
            let incidents = facts.incidents(&facts.all_homes(id), u64::MAX);
            violation(facts, what, [events_of(key, log), incidents].concat())
        })
    })
}

/// An event that consumers get though it only repeats the one before it of its key. Nobody can tell
/// once retention has dropped that one.
fn told_again(facts: &Facts<'_>, id: LogId, log: &Log<'_>) -> Option<Violation> {
    let mut last = BTreeMap::new();
    log.iter().filter(|logged| !logged.marks.has(Marks::HIDDEN)).find_map(|logged| {
        let event = &logged.change.event;
        let (before, request) = last.insert(&event.key, (event.stamp, event.request))?;
        let repeats = logged.marks.has(Marks::AGAIN) && request == event.request;
        let place = (facts.name(id.keyspace), &event.key);
        (repeats && !facts.may_be_dropped(place, before, u64::MAX)).then(|| {
            let (name, key) = (facts.log_name(id), event.key.escape_ascii());
            let what = format!("{name} only repeats {key} at {}", event.stamp);
            violation(facts, what, events_of(&event.key, log))
        })
    })
}

/// The events of a key, for people.
fn events_of(key: &[u8], log: &Log<'_>) -> Vec<String> {
    let tell = |Logged { offset, marks, change }: &Logged| {
        format!("offset {offset}: {} of {:?}, {marks:?}", change.event.stamp, change.event.request)
    };
    log.iter().filter(|logged| logged.change.event.key == key).map(tell).collect()
}

/// A request that counts twice.
fn counted(facts: &Facts<'_>, id: LogId, log: &Log<'_>) -> Option<Violation> {
    let mut seen = BTreeMap::new();
    log.iter().find_map(|logged| {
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
        let log = facts.log_name(id);
        let what = format!("{log} counts a request twice, as {before} and {}", event.stamp);
        Some(violation(facts, what, Vec::new()))
    })
}

/// Why the acked event need not be in the log in stamp order; `None` if it must.
pub(super) fn may_be_late(facts: &Facts<'_>, name: &str, acked: &Acked<'_>) -> Option<Excuse> {
    // Every majority includes one of them.
    let is_half = |count: Count| count.replicas <= 2 * count.required;
    let is_on_time = is_half(acked.quorum.old) && acked.quorum.new.is_none_or(is_half);
    let is_late = match &facts.history.operations[acked.index].reply {
        Reply::Written { late, superseded, .. } => *late || *superseded,
        Reply::Appended { .. } => false,
        _ => true,
    };
    let homes = facts.homes_of(name, acked);
    Excuse::Dropped
        .when(facts.is_dropped(acked.keyspace.id))
        .or(Excuse::NotPromised.when(is_late || !is_on_time))
        .or_else(|| Excuse::Lost.when(!facts.losses.none(homes, &acked.loss(u64::MAX))))
}

/// An acked event that is not in the log, or out of order.
fn acked(
    facts: &Facts<'_>,
    logs: &Logs<'_>,
    marks: &BTreeMap<(LogId, Stamp), Marks>,
) -> Option<Violation> {
    let keys = facts.keys.iter();
    let mut all = keys.flat_map(|((name, _), key)| key.acked.iter().map(|acked| (*name, acked)));
    all.find_map(|(name, acked)| {
        let id = LogId { keyspace: acked.keyspace.id, partition: acked.partition };
        // Whether a log grows to its end is judged by `missing`.
        let log = logs.get(&id).filter(|log| acked.stamp <= log.up_to)?;
        let (stamp, marks) = (acked.stamp, marks.get(&(id, acked.stamp)));
        // All clocks may have been ahead.
        let begin_ms = facts.history.wall_ms + acked.begin_us / 1000;
        let is_expired = marks.is_none()
            && stamp < log.whole_from
            && facts.may_expire(id, begin_ms.min(stamp.time.physical_ms()), facts.history.ended_us);
        let excuse = may_be_late(facts, name, acked).or(Excuse::Expired.when(is_expired));
        facts.judges("acked events in order", excuse).then_some(())?;
        let name = facts.log_name(id);
        let what = match marks {
            Some(marks) if !marks.has(Marks::LATE) => return None,
            Some(_) => format!("{stamp} was acked on time, and is late in {name}"),
            None => format!("{stamp} was acked, and is not in {name} up to {}", log.up_to),
        };
        let mut evidence = vec![facts.line(acked.index)];
        evidence.extend(facts.incidents(&facts.all_homes(id), u64::MAX));
        Some(violation(facts, what, evidence))
    })
}

/// An event of a home replica that never got into the log.
fn missing(
    facts: &Facts<'_>,
    logs: &Logs<'_>,
    marks: &BTreeMap<(LogId, Stamp), Marks>,
) -> Option<Violation> {
    let replicas = facts.history.replicas.iter();
    let mut held = replicas.flat_map(|(&node, it)| it.events.iter().map(move |it| (node, it)));
    held.find_map(|(node, event)| {
        // The log has the expiry in place of its tombstone.
        let stamp = if let Role::Expired { logged } = event.role() { logged } else { event.stamp };
        let id = event.log();
        (facts.homes(id).contains(&node) && !facts.is_topic(id.keyspace)).then_some(())?;
        let is_logged = marks.contains_key(&(id, stamp));
        // `hole` judges whether retention explains the offsets that nobody serves.
        let is_expired = || match logs.get(&id) {
            Some(log) => stamp < log.whole_from,
            None => facts.may_expire(id, facts.history.wall_ms, facts.history.ended_us),
        };
        let excuse = Excuse::Dropped
            .when(facts.is_dropped(event.keyspace))
            .or(Excuse::Unhealed.when(facts.history.healed_at_us.is_none()))
            .or(Excuse::Expired.when(!is_logged && is_expired()))
            .or(Excuse::DiskGone.when(!is_logged && is_stand_in(facts, logs, node, event)));
        (facts.judges("held events in the log", excuse) && !is_logged).then(|| {
            let what =
                format!("node {node} has {stamp}, which never got into {}", facts.log_name(id));
            let mut evidence = vec![format!("it is a {:?} of {:?}", event.action, event.request)];
            evidence.extend(ends(facts, id));
            evidence.extend(facts.incidents(&facts.all_homes(id), u64::MAX));
            violation(facts, what, evidence)
        })
    })
}

/// Whether a replica has made up this delete because its disk was restored from an older copy, and the
/// other replicas had already dropped the real tombstone. The log must have the real delete instead.
fn is_stand_in(facts: &Facts<'_>, logs: &Logs<'_>, node: NodeId, event: &Event) -> bool {
    let is_real_delete = |logged: &Logged| {
        let real = &logged.change.event;
        real.key == event.key && real.action == Action::Delete && event.stamp < version_stamp(real)
    };
    event.action == Action::Delete
        && event.request == RequestId::default()
        && event.role() == Role::Plain
        && facts.history.incidents_of(node).any(|it| it.what == IncidentKind::Wiped)
        && logs.get(&event.log()).is_some_and(|log| log.iter().any(is_real_delete))
}

/// Where the log ends on each home replica, for people.
fn ends(facts: &Facts<'_>, id: LogId) -> BTreeSet<String> {
    let end = |home: &NodeId| {
        let slice = facts.history.replicas.get(home)?.logs.get(&id)?;
        Some(format!("node {home} has it up to {:?}", slice.end))
    };
    facts.homes(id).iter().filter_map(end).collect()
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Builder, stamp};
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
    fn a_restored_replica_may_stand_in_for_a_delete_that_is_in_the_log() {
        let with_stand_in = |is_deleted: bool, restored_node| {
            let mut builder = two();
            if is_deleted {
                builder.delete("k", 1, 40..50, 300);
                builder.cut();
            }
            let put = builder.event(1, stamp(200, 2));
            builder
                .hold(1, &Event { action: Action::Delete, request: RequestId::default(), ..put });
            builder.incident(60, restored_node, IncidentKind::Wiped);
            builder
        };
        with_stand_in(true, 1).passes(check);
        with_stand_in(false, 1).fails(check, Guarantee::OneLog, "never got into");
        with_stand_in(true, 2).fails(check, Guarantee::OneLog, "never got into");
    }

    #[test]
    fn a_new_disk_excuses_no_event() {
        let mut unlogged = two();
        let unanswered = unlogged.lost_put("other", 1, 40..50);
        let event = unlogged.event(unanswered, stamp(300, 1));
        unlogged.hold(1, &event);
        unlogged.incident(35, 2, IncidentKind::Wiped);
        unlogged.fails(check, Guarantee::OneLog, "300.0@1, which never got into");
        let mut withheld = two();
        (1..=3).for_each(|node| log(&mut withheld, node)[0].marks = Marks::HIDDEN);
        withheld.incident(35, 2, IncidentKind::Wiped);
        withheld.fails(check, Guarantee::OneLog, "hides 100.0@1");
    }

    #[test]
    fn retention_excuses_only_what_it_may_have_dropped() {
        let mut trimmed = two();
        for node in 1..=3 {
            log(&mut trimmed, node).remove(0);
            trimmed.replica(node).change_range.0 = 2;
        }
        assert!(!trimmed.check(check).is_empty(), "a short change log is no excuse");
        trimmed.history.default_log_bytes = Some(100);
        trimmed.passes(check);
        let mut late = trimmed.clone();
        (1..=3).for_each(|node| log(&mut late, node)[0].marks = Marks::LATE);
        late.fails(check, Guarantee::OneLog, "acked on time, and is late");
        trimmed.history.keyspaces.values_mut().for_each(|it| it.log.is_default = false);
        // The others still have what one disk has damaged.
        trimmed.incident(35, 2, IncidentKind::Damaged { file: "changes/1".to_owned(), end: false });
        let found = trimmed.check(check);
        assert!(found[0].what.contains("no home replica has offset 0"), "{found:?}");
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
