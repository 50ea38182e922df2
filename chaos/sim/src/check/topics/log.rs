//! [`Log`]: what replicas hold of a partition at the end, what consumers have received of it, and
//! where answers have placed batches. They all have the same record at an offset (G7).

use std::collections::BTreeMap;
use std::ops::Range;

use starling_clock::NodeId;
use starling_storage::{LogId, LogSlice, Marks};

use super::Topic;
use crate::check::{Excuse, Guarantee, Violation};
use crate::history::{LogEntry, Outcome, Stretch};

/// One partition, from all who have seen it.
pub(super) struct Log {
    pub(super) partition: u32,
    pub(super) id: LogId,
    /// The last moment at which it may have been lost. What began before says nothing about it.
    lost_us: Option<u64>,
    /// What the replicas serve at the end.
    pub(super) held: Vec<Stretch>,
    /// Where it ends on each of them.
    pub(super) ends: Vec<(NodeId, u64)>,
    /// Every record that anybody has seen, by offset.
    pub(super) entries: BTreeMap<u64, LogEntry>,
}

impl Log {
    /// Also returns the first offset at which two differ.
    pub(super) fn merge(topic: &Topic<'_>, partition: u32) -> (Self, Option<Violation>) {
        let (facts, id) = (topic.facts, topic.log_id(partition));
        let (mut held, mut ends) = (Vec::new(), Vec::new());
        for &node in facts.homes(id) {
            let replica = facts.history.replicas.get(&node).filter(|it| it.unreadable.is_none());
            let Some(slice) = replica.and_then(|replica| replica.logs.get(&id)) else { continue };
            held.extend(stretches(slice, (node, partition), facts.history.ended_us));
            ends.push((node, slice.end.next));
        }
        let mut log = Self {
            partition,
            id,
            lost_us: facts.lost_us(id),
            held: Vec::new(),
            ends,
            entries: BTreeMap::new(),
        };
        let answers = answers(topic, partition);
        let received = topic.history.stretches.iter().filter(|it| it.partition == partition);
        let all = held.iter().map(|it| ("holds", it)).chain(received.map(|it| ("has sent", it)));
        let (mut first, mut disagreement) = (BTreeMap::new(), None);
        for (verb, stretch) in all.chain(answers.iter().map(|it| ("has acknowledged", it))) {
            let excuse = log.lost(stretch.during_us.start).filter(|_| verb != "holds");
            facts.count("offsets", excuse, stretch.entries.len());
            for entry in stretch.entries.iter().filter(|_| excuse.is_none()) {
                let known = log.entries.entry(entry.offset).or_insert_with(|| entry.clone());
                let (other, other_verb) =
                    *first.entry(entry.offset).or_insert((stretch.node, verb));
                if known != entry && disagreement.is_none() {
                    let what = format!(
                        "node {} {verb} {entry:?}, and node {other} {other_verb} {known:?}",
                        stretch.node
                    );
                    let (place, records) = (
                        (partition, stretch.during_us.end),
                        [entry.seen.request, known.seen.request],
                    );
                    disagreement = Some(topic.violation(Guarantee::OneLog, place, &what, &records));
                }
            }
        }
        (Self { held, ..log }, disagreement)
    }

    /// The excuse for what began at that time, if the log may have been lost since.
    pub(super) fn lost(&self, from_us: u64) -> Option<Excuse> {
        Excuse::LogLost.when(self.lost_us.is_some_and(|lost_us| from_us <= lost_us))
    }

    /// The end of the longest copy.
    pub(super) fn end(&self) -> u64 {
        self.ends.iter().map(|(_, end)| *end).max().unwrap_or(0)
    }

    /// Whether the records at all these offsets are known.
    pub(super) fn knows(&self, offsets: Range<u64>) -> bool {
        self.entries.range(offsets.clone()).count() as u64 == offsets.end - offsets.start
    }
}

/// The parts of a replica's log between which it lacks offsets.
fn stretches(slice: &LogSlice, (node, partition): (NodeId, u32), at_us: u64) -> Vec<Stretch> {
    let mut stretches: Vec<Stretch> = Vec::new();
    for logged in &slice.events {
        let (offset, event) = (logged.offset, &logged.change.event);
        let offsets = offset..offset + u64::from(event.span());
        let entries = LogEntry::of_stored(offset, logged.marks, event);
        match stretches.last_mut().filter(|last| last.offsets.end == offset) {
            Some(last) => {
                last.offsets.end = offsets.end;
                last.entries.extend(entries);
            }
            None => stretches.push(Stretch {
                node,
                during_us: at_us..at_us,
                partition,
                offsets,
                entries,
            }),
        }
    }
    stretches
}

/// What the answers to producers say of a partition.
fn answers(topic: &Topic<'_>, partition: u32) -> Vec<Stretch> {
    let mut stretches = Vec::new();
    for write in topic.history.writes.iter().filter(|it| it.partition == partition) {
        for attempt in &write.attempts {
            let Outcome::Placed { stamp, offset: Some(first) } = attempt.outcome else { continue };
            let offsets = first..first + write.records.len() as u64;
            let entry = |offset| {
                let (key, seen) = topic.record(write, offset - first, stamp);
                LogEntry { offset, marks: Marks::NONE, key, seen }
            };
            let (node, entries) = (attempt.node, offsets.clone().map(entry).collect());
            let during_us = write.from_us()..attempt.to_us.unwrap_or(u64::MAX);
            stretches.push(Stretch { node, during_us, partition, offsets, entries });
        }
    }
    stretches
}
