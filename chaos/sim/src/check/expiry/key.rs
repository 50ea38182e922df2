//! [`Key`]: all that is known of one key: its writes, the stamps under which they were seen, and its
//! events in the log.
//!
//! It judges nothing.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_clock::Stamp;
use starling_storage::{Action, LogId, tombstone_stamp};

use super::log::Log;
use super::times::Times;
use crate::check::evidence::{attempts, seconds};
use crate::check::{Facts, Guarantee, Violation};
use crate::history::{Attempt, Expiring, IncidentKind, Received, Seen, TimedRead, TimedWrite};

/// Most writes and events of a key that are shown as evidence.
const EVIDENCE_MAX: usize = 6;

/// A write under one of its stamps.
#[derive(Clone, Copy, Debug)]
pub(super) struct Version<'a> {
    pub(super) write: &'a TimedWrite,
    pub(super) stamp: Stamp,
    /// When anybody first saw it. It had its deadline by then.
    pub(super) seen_us: u64,
}

/// See the module documentation.
pub(super) struct Key<'a> {
    pub(super) facts: &'a Facts<'a>,
    pub(super) times: &'a Times,
    pub(super) keyspace: &'a str,
    pub(super) expiring: &'a Expiring,
    pub(super) name: &'a Bytes,
    pub(super) id: LogId,
    pub(super) log: &'a Log,
    /// Its events there, in order.
    pub(super) logged: Vec<&'a Received>,
    pub(super) writes: Vec<&'a TimedWrite>,
    /// The reads that tell of it, and what they show.
    pub(super) reads: Vec<(&'a TimedRead, Option<&'a Seen>)>,
    pub(super) versions: BTreeMap<Stamp, Version<'a>>,
    /// Whether a disk of its replicas was lost or damaged.
    pub(super) has_lost_disk: bool,
}

impl<'a> Key<'a> {
    /// The keys that were written.
    pub(super) fn all(
        (facts, times): (&'a Facts<'a>, &'a Times),
        keyspace: &'a str,
        expiring: &'a Expiring,
        logs: &'a BTreeMap<LogId, Log>,
    ) -> Vec<Self> {
        let key = |name: &'a Bytes| {
            let id = log_of(facts, keyspace, name);
            let reads = expiring.reads.iter().filter_map(|read| {
                read.keys.iter().find(|(key, _)| key == name).map(|(_, seen)| (read, seen.as_ref()))
            });
            let homes = facts.all_homes(id);
            let mut incidents =
                facts.history.incidents.iter().filter(|it| homes.contains(&it.node));
            let mut key = Self {
                facts,
                times,
                keyspace,
                expiring,
                name,
                id,
                log: &logs[&id],
                logged: logs[&id].events.values().filter(|it| it.key == name).collect(),
                writes: expiring.writes.iter().filter(|it| it.key == name).collect(),
                reads: reads.collect(),
                versions: BTreeMap::new(),
                has_lost_disk: incidents.any(|it| {
                    matches!(
                        it.what,
                        IncidentKind::Wiped
                            | IncidentKind::Damaged { .. }
                            | IncidentKind::GivenUp { .. }
                    )
                }),
            };
            key.find_versions();
            key
        };
        let names: BTreeSet<&Bytes> = expiring.writes.iter().map(|write| &write.key).collect();
        names.into_iter().map(key).collect()
    }

    fn find_versions(&mut self) {
        let acked = self.writes.iter().flat_map(|&write| {
            let acks = write.attempts.iter().filter_map(Attempt::ack);
            acks.map(move |(seen_us, stamp)| Version { write, stamp, seen_us })
        });
        let read =
            self.reads.iter().filter_map(|(read, seen)| Some(((*seen)?, read.during_us.end)));
        let received = self.expiring.received.iter().filter(|it| it.key == self.name);
        let logged = received.chain(self.logged.iter().copied()).map(|it| (&it.seen, it.at_us));
        let shown = read.chain(logged).filter_map(|(seen, seen_us)| {
            Some(Version { write: self.write_of(seen)?, stamp: seen.stamp, seen_us })
        });
        for version in acked.chain(shown).collect::<Vec<_>>() {
            let known = self.versions.entry(version.stamp).or_insert(version);
            known.seen_us = known.seen_us.min(version.seen_us);
        }
    }

    /// The write that an event is of; `None` for what nodes write themselves.
    pub(super) fn write_of(&self, seen: &Seen) -> Option<&'a TimedWrite> {
        self.writes.iter().copied().find(|write| match &write.value {
            Some(value) => *value == seen.payload,
            None => seen.action == Action::Delete && write.request == seen.request,
        })
    }

    /// The value whose tombstone has this stamp.
    pub(super) fn ended_by(&self, tombstone: Stamp) -> Option<Version<'a>> {
        let before = self.versions.range(..tombstone).rev().map(|(_, version)| *version);
        before
            .take_while(|it| it.stamp.time == tombstone.time)
            .find(|it| tombstone_stamp(it.stamp) == tombstone)
    }

    /// From when a version must count as expired, if ever.
    pub(super) fn latest_us(&self, version: Version<'_>) -> Option<u64> {
        self.times.latest_us(version.write, version.seen_us)
    }

    /// A violation that shows at `at_us`, about the version with this stamp.
    pub(super) fn violation(&self, at_us: u64, stamp: Stamp, what: &str) -> Violation {
        let version = |Version { write, stamp, seen_us }: &Version<'_>| {
            let TimedWrite { value, ttl_ms, level, condition, .. } = write;
            format!(
                "{stamp}, seen at {}: {value:?} for {ttl_ms:?} ms at {level:?} if {condition:?}: {}",
                seconds(*seen_us),
                attempts(&write.attempts)
            )
        };
        let logged = |Received { node, at_us, offset, marks, seen, role, .. }: &Received| {
            format!(
                "offset {offset}: {} {role:?} {marks:?}, from node {node} at {}",
                seen.stamp,
                seconds(*at_us)
            )
        };
        let versions = self.versions.range(stamp..).take(EVIDENCE_MAX).map(|(_, it)| version(it));
        let events = self.logged.iter().skip_while(|it| it.seen.stamp < stamp).take(EVIDENCE_MAX);
        let mut evidence: Vec<String> = versions.chain(events.map(|it| logged(it))).collect();
        evidence.extend(self.facts.incidents(&self.facts.history.nodes, at_us));
        let what = format!(
            "{} of {}, at {}: {what}",
            self.name.escape_ascii(),
            self.keyspace,
            seconds(at_us)
        );
        Violation { guarantee: Guarantee::Expiry, at_us, what, evidence }
    }

    /// A version that counts as expired at `at_us`, if that is early.
    pub(super) fn early(
        &self,
        subject: &'static str,
        version: Version<'_>,
        at_us: u64,
    ) -> Option<Violation> {
        let is_early = at_us < self.times.earliest_us(version.write);
        let excuse = self.times.excuse(version.write, at_us).filter(|_| is_early);
        (self.facts.judges(subject, excuse) && is_early).then(|| {
            self.violation(at_us, version.stamp, &format!("{} has expired early", version.stamp))
        })
    }
}

/// The log of a key.
pub(super) fn log_of(facts: &Facts<'_>, keyspace: &str, key: &[u8]) -> LogId {
    let keyspace = &facts.history.keyspaces[keyspace];
    LogId { keyspace: keyspace.id, partition: keyspace.partitioning.ring_partition_of(key) }
}
