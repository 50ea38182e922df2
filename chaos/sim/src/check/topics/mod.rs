//! G18 for topics, and what G3, G7, G8 and G15 mean for them.
//!
//! ```text
//! log       all that replicas, consumers and answers show of a partition is one log
//! batches   that log has what was sent to it: whole, once and in order
//! readers   consumers and replicas leave nothing out
//! keys      reads and conditions see the newest record of all partitions
//! ```
//!
//! Each of these files says what it does not judge. None judges what began before a log may have
//! been lost (G7).

mod batches;
mod keys;
mod log;
mod readers;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_clock::Stamp;
use starling_storage::batch::RecordKeys;
use starling_storage::{Action, LogId, RequestId, sibling};
use xxhash_rust::xxh3::xxh3_128;

use super::evidence;
use super::{Facts, Guarantee, Violation};
use crate::history::{Attempt, KeyspaceFacts, Seen, TopicHistory, TopicWrite};
use log::Log;

/// The history of one topic, indexed.
struct Topic<'a> {
    facts: &'a Facts<'a>,
    name: &'a str,
    keyspace: &'a KeyspaceFacts,
    history: &'a TopicHistory,
    /// Each record that was sent: its write, and its place there.
    sent: BTreeMap<RequestId, (&'a TopicWrite, u64)>,
}

pub(super) fn check(facts: &Facts<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (name, history) in &facts.history.topics {
        // So that a run whose topics stay empty shows as one in which nothing was judged.
        facts.counts.borrow_mut().entry("offsets").or_default();
        let topic = Topic::new(facts, name, history);
        let mut logs = Vec::new();
        for partition in 0..topic.keyspace.partitioning.count() {
            let (log, disagreement) = Log::merge(&topic, partition);
            violations.extend(disagreement);
            violations.extend(readers::check(&topic, &log));
            if history.is_recorded {
                violations.extend(batches::check(&topic, &log));
            }
            logs.push(log);
        }
        violations.extend(keys::check(&topic, &logs));
    }
    violations
}

impl<'a> Topic<'a> {
    fn new(facts: &'a Facts<'a>, name: &'a str, history: &'a TopicHistory) -> Self {
        let mut sent = BTreeMap::new();
        for write in &history.writes {
            let places = 0..write.records.len() as u64;
            sent.extend(places.map(|place| (write.request_at(place), (write, place))));
        }
        Self { facts, name, keyspace: &facts.history.keyspaces[name], history, sent }
    }

    fn log_id(&self, partition: u32) -> LogId {
        let partition = self.keyspace.partitioning.ring_partition(partition);
        LogId { keyspace: self.keyspace.id, partition }
    }

    /// Key and version of the record at a place of a write, if its first one has this stamp.
    fn record(&self, write: &TopicWrite, place: u64, first: Stamp) -> (Bytes, Seen) {
        let record = &write.records[usize::try_from(place).expect("it is an index")];
        let stamp = sibling(first, place.cast_signed());
        let key = match &record.key {
            None => RecordKeys::of_log(self.log_id(write.partition)).key(stamp),
            Some(key) if key.is_empty() => format!("~starling.key/{:032x}", xxh3_128(key)).into(),
            Some(key) => key.clone(),
        };
        let action = if record.value.is_some() { Action::Put } else { Action::Delete };
        let payload = record.value.clone().unwrap_or_default();
        (key, Seen { stamp, request: write.request_at(place), action, payload })
    }

    /// The write that a version is of, or why it is of none that may have happened.
    fn origin(&self, key: &Bytes, seen: &Seen) -> Result<(&'a TopicWrite, u64), &'static str> {
        let &(write, place) = self.sent.get(&seen.request).ok_or("nobody sent it")?;
        let sent = self.record(write, place, sibling(seen.stamp, -place.cast_signed()));
        if (&sent.0, &sent.1) != (key, seen) {
            Err("something else was sent")
        } else if write.attempts.iter().any(Attempt::may_have_happened) {
            Ok((write, place))
        } else {
            Err("every attempt of it was refused")
        }
    }

    /// A violation in a partition, with the writes of these records as its evidence.
    fn violation(
        &self,
        guarantee: Guarantee,
        (partition, at_us): (u32, u64),
        what: &str,
        records: &[RequestId],
    ) -> Violation {
        let writes = records.iter().filter_map(|request| self.sent.get(request));
        let mut evidence: Vec<String> = writes.map(|(write, _)| describe(write)).collect();
        evidence.extend(self.facts.incidents(&self.facts.all_homes(self.log_id(partition)), at_us));
        let what = format!("partition {partition} of {}: {what}", self.name);
        Violation { guarantee, at_us, what, evidence }
    }
}

/// A write and its last attempts, in one line.
fn describe(write: &TopicWrite) -> String {
    let TopicWrite { partition, request, kind, records, attempts } = write;
    format!(
        "{kind:?} {request:?}, {} records to partition {partition}: {}",
        records.len(),
        evidence::attempts(attempts)
    )
}

/// Restored disks stand in for what was deleted without a trace (G10).
fn is_forgotten(seen: &Seen) -> bool {
    seen.action == Action::Delete && seen.request == RequestId::default()
}
