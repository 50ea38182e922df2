//! What reads and conditions find: a value until its time is over, and never after. At QUORUM they find
//! nothing older than an acknowledged write, and no value only if a delete or an expiry explains that.
//! The final reads are also bound by writes at ONE, and by all that is in the log.
//!
//! A conditional write counts as a read of what it expects, and a conflict as one of the version that it
//! names. Not judged:
//!
//! - An expired value from a node that has not learned the time since its start (G21).
//! - Writes that replicas may have lost (G1).

use std::ops::Range;

use starling_clock::Stamp;
use starling_storage::Action;
use starling_wire::{Condition, Level};

use super::key::{Key, Version};
use crate::check::{Excuse, Violation};
use crate::history::{Attempt, Outcome, TimedWrite};

/// What a read or a condition has found.
struct Finding {
    /// The read or the condition, for people.
    by: String,
    during_us: Range<u64>,
    is_quorum: bool,
    knows_time: bool,
    /// The newest version or its tombstone; `None` if it has found no value.
    stamp: Option<Stamp>,
}

pub(super) fn check(key: &Key<'_>) -> Option<Violation> {
    let reads = key.reads.iter().find_map(|&(read, seen)| {
        let is_known = |stamp| key.versions.contains_key(stamp) || key.ended_by(*stamp).is_some();
        if let Some(seen) = seen.filter(|it| it.action == Action::Put && !is_known(&it.stamp)) {
            return Some(key.violation(
                read.during_us.end,
                seen.stamp,
                "nobody wrote what a read shows",
            ));
        }
        let finding = Finding {
            by: format!("a read of node {}", read.node),
            during_us: read.during_us.clone(),
            is_quorum: read.is_quorum,
            knows_time: read.knows_time,
            stamp: seen.map(|it| &it.stamp).filter(|it| is_known(it)).copied(),
        };
        judge(key, &finding)
    });
    reads.or_else(|| key.writes.iter().find_map(|write| judge_condition(key, write)))
}

fn judge_condition(key: &Key<'_>, write: &TimedWrite) -> Option<Violation> {
    let expected = match write.condition? {
        Condition::Absent => None,
        Condition::Version(stamp) => Some(stamp.0),
    };
    write.attempts.iter().find_map(|&Attempt { from_us, to_us, outcome, .. }| {
        let (stamp, from_us) = match outcome {
            // Any earlier attempt may be the one that happened.
            Outcome::Placed { .. } => (expected, write.from_us()),
            Outcome::Conflict(newest) => (newest, from_us),
            _ => return None,
        };
        let by = format!("a write if {:?} that is told {outcome:?}", write.condition?);
        key.facts.count("conditions", None, 1);
        // The value may have expired while the write was under way.
        let has_lived = |value| Some(from_us) < key.latest_us(value);
        let is_gone = || stamp.and_then(|it| key.ended_by(it)).is_some_and(|it| !has_lived(it));
        if matches!(outcome, Outcome::Conflict(_))
            && (stamp == expected || expected.is_none() && is_gone())
        {
            let what = format!("{by} conflicts with what it expects");
            return Some(key.violation(to_us?, stamp.unwrap_or_default(), &what));
        }
        judge(
            key,
            &Finding { by, during_us: from_us..to_us?, is_quorum: true, knows_time: true, stamp },
        )
    })
}

fn judge(key: &Key<'_>, finding: &Finding) -> Option<Violation> {
    let early =
        || key.early("tombstones found", key.ended_by(finding.stamp?)?, finding.during_us.end);
    late(key, finding).or_else(early).or_else(|| missed(key, finding))
}

/// A value that is found after its time.
fn late(key: &Key<'_>, finding: &Finding) -> Option<Violation> {
    let (version, at_us) = (*key.versions.get(&finding.stamp?)?, finding.during_us.start);
    let late_us = at_us.checked_sub(key.latest_us(version)?);
    let is_excused = late_us.is_some_and(|late_us| {
        !finding.knows_time || late_us < key.times.unmeasured_us(version.write, at_us)
    });
    (key.facts.judges("values found", Excuse::Clocks.when(is_excused)) && late_us.is_some()).then(
        || {
            let what = format!("{} finds {} after its time", finding.by, version.stamp);
            key.violation(at_us, version.stamp, &what)
        },
    )
}

/// A write that should have been found.
fn missed(key: &Key<'_>, finding: &Finding) -> Option<Violation> {
    let Range { start: from_us, end: to_us } = finding.during_us;
    finding.is_quorum.then_some(())?;
    let is_final = key.expiring.settled_us.is_some_and(|settled_us| settled_us <= from_us);
    let mut excuse = None;
    for &version in key.versions.values().rev().take_while(|it| finding.stamp < Some(it.stamp)) {
        let is_absent = finding.stamp.is_none_or(|it| is_left_over(key, it, version, to_us));
        if is_absent && may_have_ended(key, version.write, to_us) {
            break;
        }
        match binds(key, version, &finding.during_us, is_final) {
            None => {}
            Some(false) => excuse = Some(Excuse::Lost),
            Some(true) => {
                excuse = excuse_absence(key, version, to_us).filter(|_| is_absent);
                if excuse.is_some() {
                    break;
                }
                let what = format!(
                    "{} finds {:?}, and misses {}",
                    finding.by, finding.stamp, version.stamp
                );
                return Some(key.violation(to_us, finding.stamp.unwrap_or(version.stamp), &what));
            }
        }
    }
    key.facts.count("keys at QUORUM", excuse, 1);
    None
}

/// Whether `found` may be a tombstone that came back with an older copy of a disk, after the other replicas
/// had dropped the key and its `newer` version. It says no more than that the key has no value (G10).
fn is_left_over(key: &Key<'_>, found: Stamp, newer: Version<'_>, at_us: u64) -> bool {
    let is_delete = key.versions.get(&found).is_some_and(|it| it.write.value.is_none());
    key.has_lost_disk
        && (is_delete || key.ended_by(found).is_some())
        && key.facts.may_be_gone(key.id.partition, newer.stamp, at_us)
}

/// Whether a write may have left its key without a value by then.
fn may_have_ended(key: &Key<'_>, write: &TimedWrite, at_us: u64) -> bool {
    write.from_us() <= at_us && (write.value.is_none() || key.times.earliest_us(write) <= at_us)
}

/// Why a version that binds a read may be gone: a jump has ended it or a newer one, or a write did whose
/// stamp nobody knows.
fn excuse_absence(key: &Key<'_>, version: Version<'_>, at_us: u64) -> Option<Excuse> {
    let jumped =
        key.versions.range(version.stamp..).find_map(|(_, it)| key.times.excuse(it.write, at_us));
    let is_open = |write: &&TimedWrite| {
        write.attempts.iter().any(|it| it.outcome == Outcome::Unknown)
            && may_have_ended(key, write, at_us)
    };
    let hole = key.log.excuse().or(Excuse::Expired.when(!key.log.is_whole_from(0)));
    jumped.or(hole
        .or(Excuse::DiskGone.when(key.has_lost_disk))
        .filter(|_| key.writes.iter().any(is_open)))
}

/// `None` if nothing promises that a read at QUORUM finds the version; `false` if it may have been lost.
pub(super) fn binds(
    key: &Key<'_>,
    version: Version<'_>,
    during_us: &Range<u64>,
    is_final: bool,
) -> Option<bool> {
    let Version { write, stamp, .. } = version;
    if is_final && key.log.excuse().is_none() && key.logged.iter().any(|it| it.seen.stamp == stamp)
    {
        return Some(true);
    }
    let mut acks = write.attempts.iter().filter_map(Attempt::ack);
    let (acked_us, _) = acks.find(|&(at_us, it)| it == stamp && at_us <= during_us.start)?;
    match write.level {
        Level::Quorum | Level::All => {
            Some(key.facts.must_be_seen(key.id, stamp, write.from_us()..acked_us, during_us.end))
        }
        Level::One if is_final => Some(!key.has_lost_disk),
        _ => None,
    }
}
