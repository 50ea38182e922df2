//! G18: a partition has the records that were sent to it, and nothing that was refused. A batch is
//! whole and never late or hidden. It is there once, and a numbered one right after its producer's last one.
//!
//! Not judged: "once" and the order of a batch if a change log had lost its beginning before the
//! batch's last attempt ended, or if all clocks jumped past the time for which replicas remember
//! (G11, G18).

use std::collections::BTreeMap;

use starling_clock::NodeId;
use starling_storage::Marks;
use starling_storage::batch::SEQUENCES;

use super::{Log, Topic, is_forgotten};
use crate::check::local_log::RECOGNIZED_MS;
use crate::check::{Excuse, Guarantee, Violation};
use crate::history::{Attempt, IncidentKind, LogEntry, Outcome, RingFacts, TopicWrite, WriteKind};

/// A producer without a batch for this long may begin at any number, in milliseconds.
const RECENT_MS: u64 = 600_000;

/// A record of a batch in the log.
#[derive(Clone, Copy)]
struct Placed<'a> {
    entry: &'a LogEntry,
    write: &'a TopicWrite,
    place: u64,
}

pub(super) fn check(topic: &Topic<'_>, log: &Log) -> Vec<Violation> {
    let mut placed = Vec::new();
    for entry in log.entries.values().filter(|entry| !is_forgotten(&entry.seen)) {
        let why = match topic.origin(&entry.key, &entry.seen) {
            Ok((write, _)) if write.is_batch() && write.partition != log.partition => {
                "it was sent to another partition"
            }
            Ok((write, place)) => {
                let is_judged =
                    write.is_batch() && topic.facts.judges("records", log.lost(write.from_us()));
                placed.extend(is_judged.then_some(Placed { entry, write, place }));
                continue;
            }
            Err(why) => why,
        };
        return vec![violation(topic, log, &format!("it has {entry:?}, and {why}"), &[entry])];
    }
    let found = [
        placed.iter().find_map(|it| torn(topic, log, it)),
        twice(topic, log, &placed),
        disordered(topic, log, &placed),
        untrue_answer(topic, log),
    ];
    found.into_iter().flatten().collect()
}

fn violation(topic: &Topic<'_>, log: &Log, what: &str, entries: &[&LogEntry]) -> Violation {
    let records: Vec<_> = entries.iter().map(|entry| entry.seen.request).collect();
    topic.violation(
        Guarantee::Producers,
        (log.partition, topic.facts.history.ended_us),
        what,
        &records,
    )
}

/// A record that is marked, or lacks a neighbour of its batch.
fn torn(
    topic: &Topic<'_>,
    log: &Log,
    &Placed { entry, write, place }: &Placed<'_>,
) -> Option<Violation> {
    let LogEntry { offset, marks, .. } = *entry;
    let differs = |offset: u64, place| {
        log.entries.get(&offset).is_some_and(|it| it.seen.request != write.request_at(place))
    };
    let lacks_previous = place > 0 && (offset == 0 || differs(offset - 1, place - 1));
    let lacks_next = place + 1 < write.records.len() as u64 && differs(offset + 1, place + 1);
    let what = if marks != Marks::NONE {
        format!("the record at offset {offset} is marked {marks:?}")
    } else if lacks_previous || lacks_next {
        format!("the record at offset {offset} lacks the rest of its batch around it")
    } else {
        return None;
    };
    Some(violation(topic, log, &what, &[entry]))
}

/// Why replicas need not have remembered `before` when they took `later`.
fn forgotten(
    topic: &Topic<'_>,
    log: &Log,
    (before, later): (&LogEntry, &Placed<'_>),
    within_ms: u64,
) -> Option<Excuse> {
    let ends = later.write.attempts.iter().map(|attempt| attempt.to_us.unwrap_or(u64::MAX));
    let [before_ms, later_ms] = [before, later.entry].map(|it| it.seen.stamp.time.physical_ms());
    Excuse::Expired
        .when(topic.facts.has_trimmed_home(log.id, ends.max().unwrap_or(u64::MAX)))
        .or(Excuse::Clocks.when(within_ms < before_ms.abs_diff(later_ms)))
}

fn twice(topic: &Topic<'_>, log: &Log, placed: &[Placed<'_>]) -> Option<Violation> {
    let mut first = BTreeMap::new();
    placed.iter().find_map(|it| {
        let before = *first.entry(it.entry.seen.request).or_insert(it.entry);
        // Only another try can have written it again, and that has another stamp. A node tries again by itself
        // if a replica is slow to decide.
        let is_repeated = 1 < it.write.attempts.iter().filter(|it| it.may_have_happened()).count();
        let may_be_again =
            (is_repeated && before == it.entry) || before.seen.stamp != it.entry.seen.stamp;
        let excuse = forgotten(topic, log, (before, it), RECOGNIZED_MS).filter(|_| may_be_again);
        let subject = if is_repeated { "repeated records, once" } else { "other records, once" };
        (topic.facts.judges(subject, excuse) && before != it.entry).then(|| {
            let what =
                format!("a record is at the offsets {} and {}", before.offset, it.entry.offset);
            violation(topic, log, &what, &[before])
        })
    })
}

/// A batch that does not follow the last one of its producer.
fn disordered(topic: &Topic<'_>, log: &Log, placed: &[Placed<'_>]) -> Option<Violation> {
    let mut last = BTreeMap::new();
    placed.iter().filter(|it| it.write.kind == WriteKind::Numbered).find_map(|it| {
        let (entry, request) = (it.entry, it.entry.seen.request);
        let before = last.insert(request.client, entry).filter(|_| it.place == 0)?;
        let step = (request.sequence + SEQUENCES - before.seen.request.sequence) % SEQUENCES;
        // Retention or compaction may have taken records between them that nobody has seen.
        let is_in_order = step == 1
            || (1..=entry.offset - before.offset).contains(&step)
                && !log.knows(before.offset..entry.offset);
        let is_judged =
            topic.facts.judges("batches in order", forgotten(topic, log, (before, it), RECENT_MS));
        (is_judged && !is_in_order).then(|| {
            let (number, previous) = (request.sequence, before.seen.request.sequence);
            let what = format!(
                "a producer's record {number} at offset {} follows its {previous}",
                entry.offset
            );
            violation(topic, log, &what, &[before, entry])
        })
    })
}

/// An answer that names a gap where there is none, or has no offset although the log has the batch.
fn untrue_answer(topic: &Topic<'_>, log: &Log) -> Option<Violation> {
    let writes =
        topic.history.writes.iter().filter(|it| it.partition == log.partition && it.is_batch());
    let mut attempts = writes.flat_map(|write| write.attempts.iter().map(move |it| (write, it)));
    attempts.find_map(|(write, &Attempt { from_us, to_us, outcome, .. })| {
        let to_us = to_us?;
        let (since, subject, what) = match outcome {
            Outcome::Placed { offset: None, .. }
                if topic.history.deleted(log.partition, to_us) == 0 =>
            {
                (write, "answers without offsets", "a batch was acknowledged without its offset")
            }
            Outcome::OutOfOrder => {
                let previous = topic.sent.get(&write.request_at(SEQUENCES - 1)).map(|it| it.0);
                let is_acked =
                    |it: &&TopicWrite| it.ack().is_some_and(|(at_us, _)| at_us <= from_us);
                let before = [previous, Some(write)].into_iter().flatten().find(is_acked);
                topic.facts.count("gaps that were refused", None, usize::from(before.is_none()));
                (
                    before?,
                    "batches in their turn",
                    "a batch in its turn was refused as out of order",
                )
            }
            _ => return None,
        };
        let excuse = log
            .lost(since.from_us())
            .or(Excuse::Expired.when(topic.facts.has_trimmed_home(log.id, to_us)))
            .or(Excuse::Clocks.when(has_jumped(topic, to_us)));
        let (place, records) = ((log.partition, to_us), [since.request, write.request]);
        topic
            .facts
            .judges(subject, excuse)
            .then(|| topic.violation(Guarantee::Producers, place, what, &records))
    })
}

/// Whether most wall clocks have been so wrong by then that the cluster time may have jumped past
/// what replicas remember.
fn has_jumped(topic: &Topic<'_>, until_us: u64) -> bool {
    let history = topic.facts.history;
    let is_wrong = |node: &&NodeId| {
        history.incidents_of(**node).any(|it| {
            matches!(it.what, IncidentKind::Clock { skew_ms } if RECENT_MS < skew_ms.unsigned_abs())
                && it.at_us <= until_us
        })
    };
    let mut voters = history.rings.values().map(RingFacts::voters);
    voters.any(|voters| voters.len() <= 2 * voters.iter().filter(is_wrong).count())
}
