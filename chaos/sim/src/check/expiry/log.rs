//! The expiries in the log: each is there once and at the same offset everywhere, after its value and
//! before any newer write, and neither early nor missing. The log adds up to the final reads. At the end,
//! no replica has an expired value as the newest version. The tombstone stays until a floor has passed the
//! expiry, and then merges leave nothing.
//!
//! Not judged:
//!
//! - Logs that may have been lost (G7), and what may be at offsets that nobody has seen (G8).
//! - Whether merges drop the tombstones of a topic: it keeps all deletes.
//! - How soon an expiry is in the log if there are faults, or if a newer write begins before it is due.
//!   Nor just after a log has moved whose beginning is gone: a replica with a gap takes no expiries until it
//!   has compared its data.

use std::collections::{BTreeMap, BTreeSet};

use starling_clock::Stamp;
use starling_storage::batch::unpack;
use starling_storage::{Action, Event, LogId, Logged, Marks, Role, tombstone_stamp};

use super::key::{Key, Version, log_of};
use super::reads::binds;
use crate::check::{Excuse, Facts, Guarantee, Violation};
use crate::history::{Expiring, Received, Seen};

/// Without faults, an expiry is in the log this long after its deadline, in microseconds.
const LOGGED_US: u64 = 2_000_000;
/// A simulated replica has compared its data this long after a gap in its log, in microseconds.
const COMPARED_US: u64 = 10_000_000;

/// One log, from its consumers and from what the replicas serve at the end.
#[derive(Debug, Default)]
pub(super) struct Log {
    /// By offset, each as it was first seen.
    pub(super) events: BTreeMap<u64, Received>,
    /// The end of the longest copy.
    next: u64,
    lost_us: Option<u64>,
}

impl Log {
    /// Why nothing is promised of it.
    pub(super) fn excuse(&self) -> Option<Excuse> {
        Excuse::LogLost.when(self.lost_us.is_some())
    }

    /// Whether all events from an offset on are known.
    pub(super) fn is_whole_from(&self, offset: u64) -> bool {
        self.next <= offset + self.events.range(offset..).count() as u64
    }
}

/// The logs of a keyspace. Offsets at which two nodes differ are violations.
pub(super) fn merge(
    facts: &Facts<'_>,
    name: &str,
    expiring: &Expiring,
    violations: &mut Vec<Violation>,
) -> BTreeMap<LogId, Log> {
    let ids: BTreeSet<LogId> =
        expiring.writes.iter().map(|it| log_of(facts, name, &it.key)).collect();
    let mut merged = |id: LogId| {
        let mut log = Log { lost_us: facts.lost_us(id), ..Log::default() };
        let received = expiring.received.iter().filter(|it| log_of(facts, name, &it.key) == id);
        let mut all: Vec<Received> = received.cloned().collect();
        for &node in facts.homes(id) {
            let Some(slice) = facts.history.replicas.get(&node).and_then(|it| it.logs.get(&id))
            else {
                continue;
            };
            log.next = log.next.max(slice.end.next);
            for Logged { offset, marks, change } in &slice.events {
                let event = &change.event;
                let events =
                    if event.is_batch() { unpack(event) } else { vec![(0, event.clone())] };
                all.extend(events.into_iter().map(|(place, event)| {
                    let (at_us, offset, role) =
                        (facts.history.ended_us, offset + u64::from(place), event.role());
                    let Event { key, stamp, request, action, payload, .. } = event;
                    let seen = Seen { stamp, request, action, payload };
                    Received { node, at_us, offset, marks: *marks, key, seen, role }
                }));
            }
        }
        facts.count("offsets", log.excuse(), all.len());
        for event in all {
            let known = log.events.entry(event.offset).or_insert_with(|| event.clone());
            if log.lost_us.is_none()
                && (&known.seen, known.role, known.marks) != (&event.seen, event.role, event.marks)
            {
                violations.push(Violation {
                    guarantee: Guarantee::Expiry,
                    at_us: event.at_us,
                    what: format!(
                        "nodes differ at offset {} of {}",
                        event.offset,
                        facts.log_name(id)
                    ),
                    evidence: vec![format!("{known:?}"), format!("{event:?}")],
                });
            }
        }
        log
    };
    ids.into_iter().map(|id| (id, merged(id))).collect()
}

pub(super) fn check(key: &Key<'_>) -> Option<Violation> {
    let expiries = key.logged.iter().enumerate().find_map(|(at, event)| {
        let Role::Expiry { of } = event.role else { return None };
        let early =
            key.versions.get(&of).and_then(|it| key.early("times of expiries", *it, event.at_us));
        early.or_else(|| misplaced(key, event, of, &key.logged[..at]))
    });
    expiries
        .or_else(|| key.versions.values().find_map(|version| slow(key, *version)))
        .or_else(|| unfinished(key))
        .or_else(|| held(key))
        .or_else(|| collected(key))
}

/// An expiry that does not belong after these events of its key.
fn misplaced(
    key: &Key<'_>,
    expiry: &Received,
    of: Stamp,
    before: &[&Received],
) -> Option<Violation> {
    key.facts.judges("places of expiries", key.log.excuse()).then_some(())?;
    let is_overwritten = |version: &Version<'_>| {
        let during_us = key.times.earliest_us(version.write)..expiry.at_us;
        let mut newer = key.versions.range(of..).skip(1).map(|(_, it)| *it);
        key.times.excuse(version.write, expiry.at_us).is_none()
            && newer.any(|it| binds(key, it, &during_us, false) == Some(true))
    };
    let why = if before.iter().any(|it| it.role == expiry.role) {
        "is in the log twice"
    } else if before.iter().any(|it| of < it.seen.stamp && !it.role.is_expiry()) {
        "follows a newer write"
    } else if key.versions.get(&of).is_some_and(is_overwritten) {
        "is of a value that was overwritten before its time"
    } else if key.log.is_whole_from(0) && !before.iter().any(|it| it.seen.stamp == of) {
        "does not follow its value"
    } else if expiry.marks != Marks::NONE || expiry.seen.action != Action::Delete {
        "is marked, or no delete"
    } else {
        return None;
    };
    Some(key.violation(expiry.at_us, of, &format!("the expiry of {of} {why}")))
}

/// A value whose expiry is not in the log in time, in a run without faults.
fn slow(key: &Key<'_>, version: Version<'_>) -> Option<Violation> {
    let due_us = key.latest_us(version)? + LOGGED_US;
    let mut newer = key.versions.range(version.stamp..).skip(1);
    if key.expiring.settled_us? < due_us || newer.any(|(_, it)| it.write.from_us() < due_us) {
        return None;
    }
    key.facts.history.is_harmless.then_some(())?;
    let expiry = key.logged.iter().find(|it| it.role == Role::Expiry { of: version.stamp });
    let is_slow = expiry.is_none_or(|it| due_us < it.at_us);
    let excuse = Excuse::Expired
        .when(expiry.is_none() && !key.log.is_whole_from(0))
        .or(Excuse::Moved.when(is_slow && may_have_gap(key, due_us)));
    (key.facts.judges("expiries within 2 s", excuse) && is_slow).then(|| {
        key.violation(due_us, version.stamp, &format!("{} has no expiry within 2 s", version.stamp))
    })
}

/// Whether the log has just moved to a replica that may have had a gap in it, and has yet to compare.
fn may_have_gap(key: &Key<'_>, at_us: u64) -> bool {
    let stages = key.facts.placement.stages(key.keyspace, key.id.partition);
    let mut switches = stages.iter().take(1).flat_map(|first| &first.homes.switches);
    switches.any(|&(from_us, _)| (from_us..from_us + COMPARED_US).contains(&at_us))
        && key.facts.may_expire(key.id, key.facts.history.wall_ms, at_us)
}

/// Whether a version's time was over, and its expiry due, when the final reads began.
fn is_over(key: &Key<'_>, stamp: Stamp) -> bool {
    let latest_us = key.versions.get(&stamp).and_then(|version| {
        Some(key.latest_us(*version)? + key.times.unmeasured_us(version.write, u64::MAX))
    });
    latest_us.is_some_and(|latest_us| Some(latest_us + LOGGED_US) <= key.expiring.settled_us)
}

/// A log that ends at an expired value, or at another one than the final reads.
fn unfinished(key: &Key<'_>) -> Option<Violation> {
    let settled_us = key.expiring.settled_us?;
    let last = key.logged.iter().rfind(|it| !it.marks.has(Marks::HIDDEN));
    let is_known = key.log.is_whole_from(last.map_or(0, |it| it.offset));
    key.facts
        .judges("ends of logs", key.log.excuse().or(Excuse::Expired.when(!is_known)))
        .then_some(())?;
    let stamp = last.map_or(Stamp::ZERO, |it| it.seen.stamp);
    let value = last.map(|it| &it.seen).filter(|it| it.action == Action::Put);
    if value.is_some() && is_over(key, stamp) {
        return Some(key.violation(settled_us, stamp, &format!("{stamp} never gets an expiry")));
    }
    let mut reads = key.reads.iter().filter(|(read, _)| settled_us <= read.during_us.start);
    reads.find_map(|(read, seen)| {
        let shown = seen.filter(|it| it.action == Action::Put);
        (shown.map(|it| &it.payload) != value.map(|it| &it.payload)).then(|| {
            let what = format!("the log ends at {value:?}, and node {} shows {seen:?}", read.node);
            key.violation(read.during_us.end, stamp, &what)
        })
    })
}

/// A replica that has an expired value as the newest version at the end, or anything of it after a merge.
fn held(key: &Key<'_>) -> Option<Violation> {
    let (facts, stamps) = (key.facts, key.facts.held.get(&(key.id.keyspace, key.name)));
    let has_no_history = facts.history.keyspaces[key.keyspace].retention.versions_max == Some(1);
    key.expiring.settled_us?;
    facts.homes(key.id).iter().find_map(|home| {
        let is_readable = facts.history.replicas.get(home)?.unreadable.is_none();
        facts.judges("keys of replicas", Excuse::DiskGone.when(!is_readable)).then_some(())?;
        let is_merged = key.expiring.is_merged
            && has_no_history
            && facts.judges("keys after a merge", Excuse::NotPromised.when(key.expiring.is_topic));
        let mut all = stamps.into_iter().flat_map(BTreeMap::values).flatten();
        let (_, newest) = all.rfind(|(node, _)| node == home)?;
        let (stamp, why) = if is_over(key, newest.stamp) {
            (newest.stamp, "without a tombstone")
        } else if is_merged && newest.role().is_expiry() {
            (
                key.ended_by(newest.stamp).map_or(newest.stamp, |it| it.stamp),
                "as a tombstone after a merge",
            )
        } else {
            return None;
        };
        Some(key.violation(
            facts.history.ended_us,
            stamp,
            &format!("node {home} keeps {stamp} {why}"),
        ))
    })
}

/// A replica that lacks the tombstone of the last expiry, although no floor has let that go.
fn collected(key: &Key<'_>) -> Option<Violation> {
    let (facts, last) = (key.facts, key.logged.last()?);
    let (Role::Expiry { of }, Some(_)) = (last.role, key.expiring.settled_us) else { return None };
    let may_go =
        !key.expiring.is_topic && facts.may_be_gone(key.id.partition, last.seen.stamp, u64::MAX);
    let is_last = key.log.is_whole_from(last.offset);
    facts
        .judges(
            "tombstones that stay",
            key.log.excuse().or(Excuse::Expired.when(may_go || !is_last)),
        )
        .then_some(())?;
    let stamps = facts.held.get(&(key.id.keyspace, key.name));
    let since = stamps.into_iter().flat_map(|stamps| stamps.range(tombstone_stamp(of)..));
    let holders: BTreeSet<_> = since.flat_map(|(_, it)| it).map(|(node, _)| node).collect();
    let is_readable =
        |home| facts.history.replicas.get(home).is_some_and(|it| it.unreadable.is_none());
    let home =
        facts.homes(key.id).iter().find(|home| is_readable(*home) && !holders.contains(home))?;
    let what =
        format!("node {home} lacks the tombstone of {of}, and no floor has passed its expiry");
    Some(key.violation(facts.history.ended_us, of, &what))
}
