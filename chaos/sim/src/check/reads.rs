//! G3: where R+W>N, a read returns a version at least as new as every write that was acked, and
//! everything that a quorum read returned, before the read began. Before and after are by true
//! time: the stamps are under test. R, W and N are those of the epoch of each answer, and after a
//! switch every read shows what was acked before the joint epoch (`placement.rs`).
//!
//! Not judged, because the contract does not promise it:
//!
//! - Writes at ANY count for no replica, so no read's quorum has to include them (G3: "no ANY
//!   writes").
//! - A write of which a home replica may have lost its copy to damage, or to a power loss with
//!   `interval` (`losses.rs`): fewer than W replicas have it from then on, and G1 promises only
//!   that it survives, not that R replicas still include one that has it. A replaced disk, empty or
//!   an older copy, is no excuse, unless as many disks were replaced as had the write.
//! - What a winning delete hides: `resurrection.rs` checks G10. A scan leaves out a deleted key. A
//!   get shows the delete itself, or nothing if a proof may have let it go
//!   ([`Facts::may_be_hidden`]).
//! - Reads as of a time between the stamps of one write: it counts from the last one on (G11).
//!
//! A read as of a stamp shows nothing newer. If retention has dropped the version, the read says so
//! instead of showing an older one or nothing. Only keyspaces with a history retention say so.

use std::collections::BTreeMap;

use starling_clock::Stamp;
use starling_storage::{Action, RequestId};

use super::facts::{Acked, KeyOf, OfKey, ReadOf, Told};
use super::losses::Loss;
use super::placement::Quorum;
use super::{Excuse, Facts, Guarantee, REPORTED_MAX, Violation};
use crate::history::{KeyspaceFacts, Reply};

/// A version that later reads must not fall behind.
#[derive(Clone, Copy, Debug)]
pub(super) struct Established {
    /// The write or earlier read that proves it.
    pub(super) index: usize,
    /// When that operation was answered.
    pub(super) to_us: u64,
    /// Home replicas that have the version.
    pub(super) quorum: Quorum,
    pub(super) stamp: Stamp,
    pub(super) action: Action,
    loss: Loss,
}

/// A read that shows something older than an established version.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stale {
    pub(super) read: ReadOf,
    pub(super) before: Established,
}

pub(super) fn check(facts: &Facts<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    violations.extend(needless(facts));
    for (key, of_key) in &facts.keys {
        violations.extend(of_key.reads.iter().find_map(|read| too_new(facts, *key, read)));
        for stale in stale_reads(facts, *key, of_key) {
            if stale.before.action == Action::Delete {
                continue;
            }
            violations.push(violation(facts, Guarantee::Read, *key, &stale));
        }
        if REPORTED_MAX <= violations.len() {
            break;
        }
    }
    violations
}

pub(super) fn violation(
    facts: &Facts<'_>,
    guarantee: Guarantee,
    (_, key): KeyOf<'_>,
    stale: &Stale,
) -> Violation {
    let Stale { read, before } = stale;
    let told = match read.told {
        Told::Newest(stamp, _) => stamp.to_string(),
        Told::Nothing => "nothing".to_owned(),
        Told::NotLive => "no row".to_owned(),
    };
    let what = format!(
        "a read of {} shows {told}, though {} was known to {} home replicas before it began",
        key.escape_ascii(),
        before.stamp,
        before.quorum.required(),
    );
    let evidence = vec![facts.line(before.index), facts.line(read.index)];
    Violation { guarantee, at_us: read.to_us, what, evidence }
}

/// Finds a read that was refused for retention in a keyspace that keeps everything.
fn needless(facts: &Facts<'_>) -> Option<Violation> {
    let mut operations = facts.history.operations.iter().enumerate();
    let (index, operation) = operations.find(|(_, operation)| {
        let keyspace = facts.history.keyspaces.get(&operation.keyspace);
        operation.reply == Reply::NotKept && keyspace.is_some_and(KeyspaceFacts::keeps_all)
    })?;
    Some(Violation {
        guarantee: Guarantee::Read,
        at_us: operation.to_us.unwrap_or(operation.from_us),
        what: format!("a read of {} says that it is no longer kept", operation.keyspace),
        evidence: vec![facts.line(index)],
    })
}

/// Finds a read as of a stamp that shows a later event.
fn too_new(facts: &Facts<'_>, (_, key): KeyOf<'_>, read: &ReadOf) -> Option<Violation> {
    let (Some(at), Told::Newest(told, _)) = (read.at, read.told) else { return None };
    let what = format!("a read of {} as of {at} shows {told}", key.escape_ascii());
    let evidence = vec![facts.line(read.index)];
    (at < told).then_some(Violation {
        guarantee: Guarantee::Read,
        at_us: read.to_us,
        what,
        evidence,
    })
}

/// All stale reads of a key, with one witness each.
pub(super) fn stale_reads(facts: &Facts<'_>, key: KeyOf<'_>, of_key: &OfKey<'_>) -> Vec<Stale> {
    let established = established(of_key);
    let mut stale = Vec::new();
    // The greatest stamp that each kind of quorum has when the current read begins.
    let mut floors: BTreeMap<Quorum, Stamp> = BTreeMap::new();
    let mut next = 0;
    for read in &of_key.reads {
        while let Some(known) = established.get(next).filter(|it| it.to_us <= read.from_us) {
            let floor = floors.entry(known.quorum).or_default();
            *floor = known.stamp.max(*floor);
            next += 1;
        }
        let binding = floors.iter().filter(|(quorum, _)| quorum.meets(read.quorum));
        let mut binding = binding.map(|(_, stamp)| *stamp);
        let behind = |stamp| is_behind(facts, key, of_key, read, stamp);
        // Reads as of a stamp need the exact events; they are few.
        let suspect = read.at.is_some() || binding.clone().any(behind);
        if !suspect {
            let is_free = binding.all(|stamp| stamp == Stamp::ZERO);
            facts.count("reads", Excuse::NotPromised.when(is_free), 1);
            continue;
        }
        let mut newer = established[..next]
            .iter()
            .rev()
            .filter(|known| {
                known.quorum.meets(read.quorum)
                    && read.at.is_none_or(|at| known.stamp <= at)
                    && behind(known.stamp)
                    && !read.at.is_some_and(|at| facts.is_later(known.stamp, at))
            })
            .peekable();
        let is_stale = newer.peek().is_some();
        let witness = newer.find(|known| is_kept(facts, key, known, read));
        facts.count("reads", Excuse::Lost.when(is_stale && witness.is_none()), 1);
        if let Some(&before) = witness {
            stale.push(Stale { read: *read, before });
            if REPORTED_MAX <= stale.len() {
                break;
            }
        }
    }
    stale
}

/// Whether no home replica that answers can have lost the version within the contract by the end of
/// the read.
fn is_kept(facts: &Facts<'_>, key: KeyOf<'_>, known: &Established, read: &ReadOf) -> bool {
    let Some(partition) = partition_of(facts, known.index) else { return false };
    let loss = Loss { until_us: read.to_us, ..known.loss };
    let homes = &facts.placement.stage(key.0, partition, known.quorum.epoch).homes;
    facts.losses.none_that_answers(homes, &loss)
}

fn partition_of(facts: &Facts<'_>, index: usize) -> Option<u32> {
    let operation = &facts.history.operations[index];
    facts.history.ring_partition(&operation.keyspace, operation.key()?)
}

/// Whether the read shows something older than this stamp.
fn is_behind(
    facts: &Facts<'_>,
    key: KeyOf<'_>,
    of_key: &OfKey<'_>,
    read: &ReadOf,
    stamp: Stamp,
) -> bool {
    let gone = |(index, _): &(usize, RequestId)| {
        let partition = partition_of(facts, *index);
        partition.is_some_and(|it| facts.may_be_hidden(key, it, stamp, read.to_us))
    };
    match read.told {
        Told::Newest(told, _) => told < stamp,
        Told::Nothing => Stamp::ZERO < stamp && !of_key.deletes.first().is_some_and(gone),
        Told::NotLive => {
            Stamp::ZERO < stamp && !of_key.deletes.iter().any(|it| hides(facts, *it, read, stamp))
        }
    }
}

/// Whether a scan may have seen this delete as the newest event: it was seen at or above the stamp,
/// or never, so that its stamp is unknown.
fn hides(
    facts: &Facts<'_>,
    (index, request): (usize, RequestId),
    read: &ReadOf,
    stamp: Stamp,
) -> bool {
    let delete = &facts.history.operations[index];
    let mut sightings = facts.sightings(request).peekable();
    delete.from_us <= read.to_us
        && delete.may_have_happened()
        && (sightings.peek().is_none() || sightings.any(|sighting| stamp <= sighting))
}

/// The versions that writes and reads of a key establish, in order of time.
fn established(of_key: &OfKey<'_>) -> Vec<Established> {
    let mut established: Vec<Established> = of_key.acked.iter().map(of_write).collect();
    for read in &of_key.reads {
        let Told::Newest(stamp, action) = read.told else { continue };
        let (index, to_us, quorum) = (read.index, read.to_us, read.quorum);
        let loss = Loss {
            stamp,
            from_us: read.from_us,
            acked_us: to_us,
            until_us: u64::MAX,
            required: quorum.required(),
            // The write behind the version may have had durability `interval`.
            interval: of_key.interval,
        };
        established.push(Established { index, to_us, quorum, stamp, action, loss });
    }
    established.sort_by_key(|known| known.to_us);
    established
}

fn of_write(acked: &Acked<'_>) -> Established {
    let Acked { index, to_us, quorum, stamp, action, .. } = *acked;
    let loss = acked.loss(u64::MAX);
    Established { index, to_us, quorum, stamp, action, loss }
}

#[cfg(test)]
mod tests {
    use starling_wire::{Durability, Level, RingPhase};

    use super::super::testing::{Builder, KEYSPACE, stamp};
    use super::*;
    use crate::history::{Command, IncidentKind, Reply};

    #[test]
    fn reads_that_overlap_writes_may_show_either() {
        let mut builder = Builder::new();
        let old = builder.put("k", 1, 0..10, 100);
        let new = builder.put("k", 1, 20..40, 200);
        builder.get("k", 2, 30..50, Some(old));
        builder.get("k", 2, 35..50, Some(new));
        builder.passes(check);
    }

    #[test]
    fn an_acked_write_is_read() {
        let mut builder = Builder::new();
        let old = builder.put("k", 1, 0..10, 100);
        builder.put("k", 1, 20..40, 200);
        builder.get("k", 2, 40..50, Some(old));
        builder.fails(check, Guarantee::Read, "k shows 100.0@1, though 200.0@1");
    }

    #[test]
    fn what_retention_let_go_is_not_shown_as_nothing() {
        let as_of = |reply| {
            let mut builder = Builder::new();
            builder.put("k", 1, 0..10, 100);
            builder.put("k", 1, 20..30, 200);
            let at = Some(stamp(150, 1));
            let command = Command::Get { key: "k".into(), at, level: None };
            builder.operation(2, 40..50, command, reply);
            builder
        };
        as_of(Reply::NotKept).fails(check, Guarantee::Read, "says that it is no longer kept");
        for reply in [Reply::NotKept, Reply::Value(None)] {
            let mut builder = as_of(reply.clone());
            let keyspace = builder.history.keyspaces.get_mut(KEYSPACE).unwrap();
            keyspace.retention.versions_max = Some(1);
            if reply == Reply::NotKept {
                builder.passes(check);
            } else {
                builder.fails(check, Guarantee::Read, "shows nothing, though 100.0@1");
            }
        }
    }

    #[test]
    fn true_time_judges_not_stamps() {
        let mut builder = Builder::new();
        builder.put("k", 1, 0..10, 100);
        // It came later but has a lower stamp: reading the first one is right.
        let first = builder.seen(0, stamp(100, 1));
        builder.put("k", 2, 20..30, 50);
        builder.get("k", 2, 40..50, Some(first));
        builder.passes(check);
    }

    #[test]
    fn what_was_read_stays_read() {
        let mut builder = Builder::new();
        let old = builder.put("k", 1, 0..10, 100);
        let lost = builder.lost_put("k", 1, 20..90);
        let new = builder.seen(lost, stamp(200, 1));
        builder.get("k", 2, 40..50, Some(new));
        builder.get("k", 3, 60..70, Some(old));
        builder.fails(check, Guarantee::Read, "shows 100.0@1");
    }

    #[test]
    fn a_read_of_nothing_and_a_scan_without_the_row_are_stale_too() {
        let mut builder = Builder::new();
        builder.put("k", 1, 0..10, 100);
        builder.get("k", 2, 40..50, None);
        builder.fails(check, Guarantee::Read, "shows nothing");
        let mut builder = Builder::new();
        let seen = builder.put("k", 1, 0..10, 100);
        builder.put("l", 1, 12..15, 110);
        builder.scan(2, 40..50, vec![("k", seen)]);
        builder.fails(check, Guarantee::Read, "l shows no row");
    }

    #[test]
    fn a_delete_explains_a_missing_row() {
        let mut builder = Builder::new();
        builder.put("k", 1, 0..10, 100);
        builder.delete("k", 1, 20..30, 200);
        builder.scan(2, 40..50, Vec::new());
        builder.passes(check);
        builder.put("k", 1, 60..70, 300);
        builder.scan(2, 80..90, Vec::new());
        builder.fails(check, Guarantee::Read, "k shows no row, though 300.0@1");
    }

    #[test]
    fn a_read_is_judged_by_the_replicas_of_its_epoch() {
        let read_in = |epoch| {
            let mut builder = Builder::new();
            let (old, new): (&[u64], &[u64]) = (&[1], &[1, 2, 3]);
            builder.epoch(1, 0, RingPhase::Stable, (old, old));
            builder.epoch(2, 5, RingPhase::Joint, (old, new));
            builder.epoch(3, 50, RingPhase::Stable, (new, new));
            builder.put("k", 1, 10..20, 100);
            let command = Command::Get { key: "k".into(), at: None, level: Some(Level::One) };
            let read = builder.operation(2, 40..60, command, Reply::Value(None));
            builder.history.answered_in.insert(read, epoch);
            builder
        };
        read_in(2).fails(check, Guarantee::Read, "shows nothing");
        read_in(3).passes(check);
    }

    #[test]
    fn low_levels_promise_nothing() {
        let mut builder = Builder::new();
        builder.put("k", 1, 0..10, 100);
        let command = Command::Get { key: "k".into(), at: None, level: Some(Level::One) };
        builder.operation(2, 20..30, command, Reply::Value(None));
        builder.passes(check);
    }

    #[test]
    fn a_lost_disk_excuses_and_a_crash_does_not() {
        let stale = || {
            let mut builder = Builder::new();
            builder.put("k", 1, 0..10, 100);
            builder.get("k", 2, 40..50, None);
            builder
        };
        let mut crashed = stale();
        crashed.incident(20, 1, IncidentKind::Crashed { power: true });
        crashed.fails(check, Guarantee::Read, "nothing");
        let mut wiped = stale();
        wiped.incident(20, 1, IncidentKind::Wiped);
        wiped.fails(check, Guarantee::Read, "nothing");
        wiped.incident(25, 2, IncidentKind::Wiped);
        wiped.passes(check);
        let mut wiped_later = stale();
        wiped_later.incident(60, 1, IncidentKind::Wiped);
        wiped_later.fails(check, Guarantee::Read, "nothing");
        let mut lazy = stale();
        lazy.incident(20, 1, IncidentKind::Crashed { power: true });
        lazy.history.keyspaces.get_mut(KEYSPACE).unwrap().durability = Durability::Interval;
        lazy.passes(check);
    }

    #[test]
    fn reads_as_of_a_stamp_are_held_to_what_lies_before_it() {
        let mut builder = Builder::new();
        let old = builder.put("k", 1, 0..10, 100);
        builder.put("k", 1, 20..30, 200);
        let get = |at| Command::Get { key: "k".into(), at: Some(at), level: None };
        builder.operation(2, 40..50, get(stamp(150, 9)), Reply::Value(Some(old.clone())));
        builder.passes(check);
        builder.operation(2, 60..70, get(stamp(250, 9)), Reply::Value(Some(old)));
        builder.fails(check, Guarantee::Read, "200.0@1");
    }
}
