//! G3 and G15 for a topic: a read at QUORUM shows a record at least as new as every acknowledged one
//! of its key, in whichever partition that is. A conditional write counts as a read of the version
//! that it expects, and a conflict as one of the version that it names.
//!
//! A native write goes to a partition that has its key, or to the key's own if there is none.
//!
//! Not judged: records that replicas may have lost (G1), and those without a key once they may have
//! left the log.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeBounds};

use bytes::Bytes;
use starling_clock::Stamp;
use starling_storage::RequestId;
use starling_wire::Condition;

use super::{Log, Topic, is_forgotten};
use crate::check::evidence::seconds;
use crate::check::{Excuse, Guarantee, Violation};
use crate::history::{Attempt, KeyRead, Outcome, Seen, TopicWrite, WriteKind};

/// An acknowledged record.
struct Acked<'a> {
    write: &'a TopicWrite,
    stamp: Stamp,
    at_us: u64,
    has_key: bool,
}

/// The records of a topic, by key.
struct Keys<'a> {
    topic: &'a Topic<'a>,
    logs: &'a [Log],
    acked: BTreeMap<Bytes, Vec<Acked<'a>>>,
    /// Deletes that may have happened: when they began, and their greatest possible stamps.
    deletes: BTreeMap<Bytes, Vec<(u64, Stamp)>>,
    /// The greatest stamp of each record in the logs.
    logged: BTreeMap<RequestId, Stamp>,
    /// The partition whose log has each native write.
    placed: BTreeMap<RequestId, u32>,
    /// For each key, the partitions to which producers have sent it.
    produced: BTreeMap<Bytes, BTreeSet<u32>>,
}

pub(super) fn check(topic: &Topic<'_>, logs: &[Log]) -> Vec<Violation> {
    let keys = Keys::new(topic, logs);
    let reads = topic.history.reads.iter().find_map(|read| keys.judge_read(read));
    let conditions = topic.history.writes.iter().find_map(|write| keys.judge_condition(write));
    let places = topic.history.writes.iter().find_map(|write| keys.judge_place(write));
    reads.into_iter().chain(conditions).chain(places).collect()
}

impl<'a> Keys<'a> {
    fn new(topic: &'a Topic<'a>, logs: &'a [Log]) -> Self {
        let mut keys = Self {
            topic,
            logs,
            acked: BTreeMap::new(),
            deletes: BTreeMap::new(),
            logged: BTreeMap::new(),
            placed: BTreeMap::new(),
            produced: BTreeMap::new(),
        };
        for log in logs {
            let requests = log.entries.values().map(|it| it.seen.request);
            let is_native = |it: &_| topic.sent.get(it).is_some_and(|(write, _)| !write.is_batch());
            keys.placed.extend(requests.filter(is_native).map(|it| (it, log.partition)));
        }
        for Seen { request, stamp, .. } in
            logs.iter().flat_map(|log| log.entries.values()).map(|it| &it.seen)
        {
            let known = keys.logged.entry(*request).or_default();
            *known = (*stamp).max(*known);
        }
        for write in &topic.history.writes {
            let ack = write.ack();
            for (place, record) in (0..).zip(&write.records) {
                let (key, seen) = topic.record(write, place, ack.map_or(Stamp::ZERO, |(_, it)| it));
                if write.is_batch() {
                    keys.produced.entry(key.clone()).or_default().insert(write.partition);
                }
                if record.value.is_none() && write.attempts.iter().any(Attempt::may_have_happened) {
                    let known =
                        keys.logged.get(&seen.request).copied().max(ack.map(|_| seen.stamp));
                    keys.deletes
                        .entry(key.clone())
                        .or_default()
                        .push((write.from_us(), known.unwrap_or(Stamp::MAX)));
                }
                if let Some((at_us, _)) = ack {
                    let acked =
                        Acked { write, stamp: seen.stamp, at_us, has_key: record.key.is_some() };
                    keys.acked.entry(key).or_default().push(acked);
                }
            }
        }
        keys
    }

    fn judge_read(&self, read: &KeyRead) -> Option<Violation> {
        let rows: BTreeMap<&Bytes, &Seen> = read
            .rows
            .iter()
            .filter(|(_, seen)| !is_forgotten(seen))
            .map(|(key, seen)| (key, seen))
            .collect();
        let violation = |key: &Bytes, why: String, records: &[RequestId]| {
            let (shown, from) = (rows.get(key), seconds(read.during_us.start));
            let what = format!(
                "node {} is asked at {from}, and shows {shown:?} for {}: {why}",
                read.node,
                key.escape_ascii()
            );
            let write = records.first().and_then(|it| self.topic.sent.get(it));
            let place = (write.map_or(0, |(it, _)| it.partition), read.during_us.end);
            self.topic.violation(Guarantee::Read, place, &what, records)
        };
        for (key, seen) in &rows {
            let is_covered = read.keys.contains(*key);
            if let Some(why) =
                self.unreal(key, seen).or((!is_covered).then_some("nobody asked for it"))
            {
                return Some(violation(key, why.to_owned(), &[seen.request]));
            }
        }
        self.acked.range(read.keys.clone()).find_map(|(key, _)| {
            let shown = rows.get(key).map(|seen| seen.stamp);
            let missed = self.missed("keys read", key, shown, &read.during_us)?;
            let why = format!("{} was acknowledged before", missed.stamp);
            Some(violation(key, why, &[missed.write.request]))
        })
    }

    /// Why a version that was shown cannot exist.
    fn unreal(&self, key: &Bytes, seen: &Seen) -> Option<&'static str> {
        let write = match self.topic.origin(key, seen) {
            Ok((write, _)) => write,
            Err(why) => return Some(why),
        };
        let log = &self.logs[write.partition as usize];
        let is_unseen = !self.logged.contains_key(&seen.request);
        let excuse = log
            .lost(write.from_us())
            .or(Excuse::Expired.when(is_unseen && !log.knows(0..log.end())));
        let is_judged = write.is_batch() && self.topic.facts.judges("versions in the log", excuse);
        (is_judged && is_unseen).then_some("it is in no log")
    }

    fn judge_condition(&self, write: &TopicWrite) -> Option<Violation> {
        let WriteKind::Native(Some(condition)) = write.kind else { return None };
        let expected = match condition {
            Condition::Absent => None,
            Condition::Version(stamp) => Some(stamp.0),
        };
        let (Attempt { from_us, to_us, outcome, .. }, key) =
            (write.attempts[0], write.records[0].key.as_ref()?);
        let (subject, found) = match outcome {
            Outcome::Placed { .. } => ("conditions that held", expected),
            Outcome::Conflict(newest) => ("conflicts", newest),
            _ => return None,
        };
        let (place, key_name) = ((write.partition, to_us?), key.escape_ascii());
        if outcome == Outcome::Conflict(expected) {
            let what = format!("a write to {key_name} conflicts with what it expects");
            return Some(self.topic.violation(
                Guarantee::Conditional,
                place,
                &what,
                &[write.request],
            ));
        }
        let missed = self.missed(subject, key, found, &(from_us..to_us?))?;
        let what = format!(
            "a write to {key_name} finds {found:?}, though {} was acknowledged before",
            missed.stamp
        );
        Some(self.topic.violation(
            Guarantee::Conditional,
            place,
            &what,
            &[write.request, missed.write.request],
        ))
    }

    /// A native write that has parted a key from its records.
    fn judge_place(&self, write: &TopicWrite) -> Option<Violation> {
        let partition = *self.placed.get(&write.request)?;
        let key = write.records[0].key.as_ref()?;
        if self.produced.get(key).is_some_and(|it| it.contains(&partition)) {
            return None;
        }
        // Only a native write that found no record can have begun to use the key's own partition.
        let is_native_of_key =
            |it: &&TopicWrite| !it.is_batch() && it.records[0].key.as_ref() == Some(key);
        let first = self.topic.history.writes.iter().find(is_native_of_key)?;
        let until_us = write.attempts[0].to_us.unwrap_or(self.topic.facts.history.ended_us);
        let was_there =
            |it: &Acked<'_>| it.at_us <= first.from_us() && self.excuse(it, until_us).is_none();
        let is_wrong = partition != write.partition
            || self.acked.get(key).is_some_and(|acked| acked.iter().any(was_there));
        is_wrong.then(|| {
            let what =
                format!("it has a write of {}, but no producer's record", key.escape_ascii());
            self.topic.violation(Guarantee::OneLog, (partition, until_us), &what, &[write.request])
        })
    }

    /// A record that a read must not have missed, if it has found this version of a key, or no value.
    fn missed(
        &self,
        subject: &'static str,
        key: &Bytes,
        found: Option<Stamp>,
        during_us: &Range<u64>,
    ) -> Option<&Acked<'a>> {
        let deletes = self.deletes.get(key).into_iter().flatten();
        let deleted =
            || deletes.filter(|(from_us, _)| *from_us <= during_us.end).map(|it| it.1).max();
        let newest = found.or_else(deleted);
        let acked = self.acked.get(key).into_iter().flatten();
        let mut excuse = None;
        for acked in acked.filter(|it| it.at_us <= during_us.start && newest < Some(it.stamp)) {
            excuse = self.excuse(acked, during_us.end);
            if excuse.is_none() {
                return Some(acked);
            }
        }
        self.topic.facts.count(subject, excuse, 1);
        None
    }

    fn excuse(&self, acked: &Acked<'_>, until_us: u64) -> Option<Excuse> {
        let write = acked.write;
        if write.is_batch() {
            return self.excuse_in(write.partition, acked, until_us);
        }
        // If no log shows where a native write went, it may be in any partition of its key.
        let produced = write.records[0].key.as_ref().and_then(|key| self.produced.get(key));
        let mut possible = produced.into_iter().flatten().chain([&write.partition]);
        match self.placed.get(&write.request) {
            Some(partition) => self.excuse_in(*partition, acked, until_us),
            None => possible.find_map(|partition| self.excuse_in(*partition, acked, until_us)),
        }
    }

    fn excuse_in(&self, partition: u32, acked: &Acked<'_>, until_us: u64) -> Option<Excuse> {
        let Topic { facts, history, .. } = self.topic;
        let log = &self.logs[partition as usize];
        let offset =
            log.entries.values().find(|it| it.seen.stamp == acked.stamp).map_or(0, |it| it.offset);
        let has_left = offset < history.deleted(partition, until_us)
            || facts.may_expire(log.id, facts.history.wall_ms, until_us);
        let during_us = acked.write.from_us()..acked.at_us;
        Excuse::Expired.when(!acked.has_key && has_left).or_else(|| {
            Excuse::Lost.when(!facts.must_be_seen(log.id, acked.stamp, during_us, until_us))
        })
    }
}
