//! G7, as consumers of a keyspace see it: all receive the same events in the same order, each once,
//! and keeping the last value of each key ends at the database's.
//!
//! Not judged:
//!
//! - Whether acked events arrive if replicas may have lost them within the contract, or if the
//!   answer said that they were late or superseded ([`may_be_late`]).
//! - The end of the logs if the cluster did not heal.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use starling_clock::Stamp;
use starling_event::Marks;
use starling_storage::Action;

use super::one_log::may_be_late;
use super::{Facts, Guarantee, Violation};
use crate::history::{Command, Consumed, Consumer, Reply, Seen};

pub(super) fn check(facts: &Facts<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut keyspaces: BTreeMap<&str, &Consumer> = BTreeMap::new();
    for consumer in &facts.history.consumers {
        facts.count("received events", None, consumer.logs.values().map(Vec::len).sum());
        violations.extend(skipped(facts, consumer));
        let first = keyspaces.entry(&consumer.keyspace).or_insert(consumer);
        violations.extend(different(facts, first, consumer));
        if facts.history.healed_at_us.is_some() {
            violations.extend(unfinished(facts, consumer));
        }
    }
    // The others have received the same.
    for consumer in keyspaces.into_values() {
        violations.extend(repeated(facts, consumer));
        if facts.history.healed_at_us.is_some() {
            violations.extend(missing(facts, consumer));
            violations.extend(folded(facts, consumer));
        }
    }
    violations
}

fn violation(facts: &Facts<'_>, consumer: &Consumer, what: &str) -> Violation {
    Violation {
        guarantee: Guarantee::OneLog,
        at_us: facts.history.ended_us,
        what: format!("{} of {} {what}", consumer.name, consumer.keyspace),
        evidence: Vec::new(),
    }
}

fn told(event: Option<&Consumed>) -> String {
    event.map_or_else(
        || "nothing".to_owned(),
        |Consumed { key, seen, marks, .. }| {
            format!("{} of {} with {marks:?}", seen.stamp, key.escape_ascii())
        },
    )
}

/// An offset that does not follow the one before.
fn skipped(facts: &Facts<'_>, consumer: &Consumer) -> Option<Violation> {
    consumer.logs.iter().find_map(|(partition, log)| {
        let (next, event) = (0..).zip(log).find(|(next, event)| event.offset != *next)?;
        let what = format!("received offset {} of partition {partition}, not {next}", event.offset);
        Some(violation(facts, consumer, &what))
    })
}

/// A place at which two consumers have received different events. One may be further than the other
/// only if the cluster has not healed.
fn different(facts: &Facts<'_>, one: &Consumer, other: &Consumer) -> Option<Violation> {
    let partitions: BTreeSet<&u32> = one.logs.keys().chain(other.logs.keys()).collect();
    partitions.into_iter().find_map(|partition| {
        let log = |of: &'_ Consumer| of.logs.get(partition).cloned().unwrap_or_default();
        let (one_log, other_log) = (log(one), log(other));
        let (shorter, longer) =
            (one_log.len().min(other_log.len()), one_log.len().max(other_log.len()));
        let end = if facts.history.healed_at_us.is_some() { longer } else { shorter };
        let event = |it: &Consumed| (it.key.clone(), it.seen.clone(), it.marks);
        let place = (0..end)
            .find(|&place| one_log.get(place).map(event) != other_log.get(place).map(event))?;
        let what = format!(
            "received {} at offset {place} of partition {partition}, and {} {}",
            told(other_log.get(place)),
            one.name,
            told(one_log.get(place)),
        );
        Some(violation(facts, other, &what))
    })
}

/// A consumer that has not received everything in time.
fn unfinished(facts: &Facts<'_>, consumer: &Consumer) -> Option<Violation> {
    let keys = facts.keys.iter().filter(|((name, _), _)| *name == consumer.keyspace);
    let last = keys.flat_map(|(_, of_key)| &of_key.acked).map(|acked| acked.stamp).max()?;
    let watermark = consumer.watermark;
    (watermark < last).then(|| {
        let what = format!("has everything up to {watermark} only, and {last} was acked");
        violation(facts, consumer, &what)
    })
}

/// An event that arrived twice, or a request that counts twice.
fn repeated(facts: &Facts<'_>, consumer: &Consumer) -> Option<Violation> {
    let (mut stamps, mut requests) = (BTreeSet::new(), BTreeSet::new());
    consumer.logs.values().flatten().find_map(|event| {
        let (stamp, request) = (event.seen.stamp, event.seen.request);
        let what = if !stamps.insert(stamp) {
            format!("received {stamp} twice")
        } else if !event.marks.has(Marks::AGAIN) && !requests.insert(request) {
            format!("counts {request:?} twice, the second time as {stamp}")
        } else {
            return None;
        };
        Some(violation(facts, consumer, &what))
    })
}

/// An acked event that never arrived, or out of order.
fn missing(facts: &Facts<'_>, consumer: &Consumer) -> Option<Violation> {
    let events = consumer.logs.values().flatten();
    let events: BTreeMap<Stamp, &Consumed> = events.map(|it| (it.seen.stamp, it)).collect();
    let keys = facts.keys.iter().filter(|((name, _), _)| *name == consumer.keyspace);
    keys.flat_map(|((name, _), of_key)| of_key.acked.iter().map(|acked| (*name, acked)))
        .filter(|(name, acked)| facts.judges("acked events", may_be_late(facts, name, acked)))
        .find_map(|(name, acked)| {
            let stamp = acked.stamp;
            let what = match events.get(&stamp) {
                None => format!("never received {stamp}, which was acked"),
                Some(event) if event.marks.has(Marks::LATE) => {
                    format!("received {stamp} late, which was acked on time")
                }
                Some(event) if stamp <= event.watermark => {
                    format!("received {stamp} after the watermark {}", event.watermark)
                }
                Some(_) => return None,
            };
            let homes = facts.history.homes(name, acked.partition);
            let evidence =
                [vec![facts.line(acked.index)], facts.incidents(homes, u64::MAX)].concat();
            Some(Violation { evidence, ..violation(facts, consumer, &what) })
        })
}

/// A key whose last value, hidden events left out, is not what a scan shows.
fn folded(facts: &Facts<'_>, consumer: &Consumer) -> Option<Violation> {
    let mut last: BTreeMap<&Bytes, &Seen> = BTreeMap::new();
    for event in consumer.logs.values().flatten().filter(|it| !it.marks.has(Marks::HIDDEN)) {
        match event.seen.action {
            Action::Put => last.insert(&event.key, &event.seen),
            Action::Delete => last.remove(&event.key),
        };
    }
    let Some(scanned) = scanned(facts, &consumer.keyspace) else {
        return Some(violation(facts, consumer, "cannot be compared, because no scan succeeded"));
    };
    let keys: BTreeSet<&Bytes> = last.keys().chain(scanned.keys()).copied().collect();
    keys.into_iter().find_map(|key| {
        let (last, scanned) = (last.get(key), scanned.get(key));
        let is_same = match (last, scanned) {
            // One write may have several events.
            (Some(last), Some(scanned)) => {
                last.stamp == scanned.stamp
                    || (last.request == scanned.request && last.request.is_named())
            }
            (last, scanned) => last.is_none() && scanned.is_none(),
        };
        (!is_same).then(|| {
            let (last, scanned) = (last.map(|it| it.stamp), scanned.map(|it| it.stamp));
            let key = key.escape_ascii();
            let what = format!("ends at {last:?} for {key}, and a scan shows {scanned:?}");
            violation(facts, consumer, &what)
        })
    })
}

/// What a scan of the whole keyspace has shown after healing, in as many pages as it took.
fn scanned<'a>(facts: &Facts<'a>, keyspace: &str) -> Option<BTreeMap<&'a Bytes, &'a Seen>> {
    let healed_us = facts.history.healed_at_us?;
    let mut shown = BTreeMap::new();
    for operation in &facts.history.operations {
        let Command::Scan { prefix, .. } = &operation.command else { continue };
        let Reply::Rows { rows, end } = &operation.reply else { continue };
        if operation.keyspace == keyspace && prefix.is_empty() && healed_us <= operation.from_us {
            shown.extend(rows.iter().map(|(key, seen)| (key, seen)));
            if end.is_none() {
                return Some(shown);
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Builder, KEYSPACE, stamp};
    use super::*;
    use crate::history::{IncidentKind, Seen};

    /// Puts, a delete and a scan, and two consumers that have followed.
    fn followed() -> Builder {
        let mut builder = Builder::new();
        let events = [
            ("a", builder.put("a", 1, 0..10, 100)),
            ("b", builder.put("b", 1, 20..30, 200)),
            ("a", builder.put("a", 1, 40..50, 300)),
            ("b", builder.delete("b", 1, 60..70, 400)),
        ];
        let last = events[2].1.clone();
        let consumed = (0..).zip(events).map(|(offset, (key, seen))| {
            let (key, marks) = (Bytes::from(key), Marks::NONE);
            Consumed { offset, key, seen, marks, watermark: Stamp::ZERO }
        });
        let logs = BTreeMap::from([(0, consumed.collect())]);
        let (keyspace, watermark) = (KEYSPACE.to_owned(), stamp(500, 1));
        let one = Consumer { name: "consumer 1".to_owned(), keyspace, logs, watermark };
        let other = Consumer { name: "consumer 2".to_owned(), ..one.clone() };
        builder.history.consumers = vec![one, other];
        let healed_us = builder.history.healed_at_us.unwrap();
        builder.scan(1, healed_us..healed_us + 1, vec![("a", last)]);
        builder
    }

    /// Changes what all consumers have received.
    fn fails(change: impl Fn(&mut Vec<Consumed>), what: &str) {
        let mut builder = followed();
        for consumer in &mut builder.history.consumers {
            change(consumer.logs.get_mut(&0).unwrap());
        }
        let found = builder.check(check);
        assert!(found.iter().any(|it| it.what.contains(what)), "{what}: {found:#?}");
    }

    fn number(log: &mut [Consumed]) {
        (0..).zip(log).for_each(|(offset, event)| event.offset = offset);
    }

    #[test]
    fn consumers_receive_one_log() {
        followed().passes(check);
        let mut other = followed();
        let log = other.history.consumers[1].logs.get_mut(&0).unwrap();
        log.swap(0, 1);
        number(log);
        other.fails(check, Guarantee::OneLog, "at offset 0 of partition 0, and consumer 1");
        let mut marked = followed();
        marked.history.consumers[1].logs.get_mut(&0).unwrap()[3].marks = Marks::AGAIN;
        marked.fails(check, Guarantee::OneLog, "at offset 3");
        let mut short = followed();
        short.history.consumers[1].logs.get_mut(&0).unwrap().pop();
        short.fails(check, Guarantee::OneLog, "received nothing at offset 3");
        short.history.healed_at_us = None;
        short.passes(check);
        let mut slow = followed();
        slow.history.consumers[1].watermark = stamp(399, 1);
        slow.fails(check, Guarantee::OneLog, "has everything up to 399.0@1 only");
    }

    #[test]
    fn every_event_arrives_once_and_in_order() {
        fails(|log| log[3].offset = 4, "received offset 4 of partition 0, not 3");
        fails(|log| log[3].watermark = stamp(400, 1), "after the watermark 400.0@1");
        fails(|log| log[3].marks = Marks::LATE, "late, which was acked on time");
        let lose = |log: &mut Vec<Consumed>| {
            log.remove(0);
            number(log);
        };
        fails(lose, "never received 100.0@1");
        let repeat = |log: &mut Vec<Consumed>| {
            log.push(log[3].clone());
            number(log);
        };
        fails(repeat, "received 400.0@1 twice");
        let count = |log: &mut Vec<Consumed>| {
            let again = Seen { stamp: stamp(450, 1), ..log[3].seen.clone() };
            log.push(Consumed { seen: again, ..log[3].clone() });
            number(log);
        };
        fails(count, "twice, the second time as 450.0@1");
    }

    #[test]
    fn the_last_values_are_those_of_the_database() {
        fails(|log| log[2].marks = Marks::HIDDEN, "for a, and a scan shows Some(");
        fails(|log| log[3].marks = Marks::HIDDEN, "for b, and a scan shows None");
        let mut unread = followed();
        unread.history.operations.pop();
        unread.fails(check, Guarantee::OneLog, "no scan succeeded");
    }

    #[test]
    fn an_event_that_was_lost_within_the_contract_need_not_arrive() {
        let mut builder = followed();
        for consumer in &mut builder.history.consumers {
            let log = consumer.logs.get_mut(&0).unwrap();
            log.remove(0);
            number(log);
        }
        builder.incident(15, 1, IncidentKind::Wiped);
        builder.incident(16, 2, IncidentKind::Wiped);
        builder.passes(check);
    }
}
