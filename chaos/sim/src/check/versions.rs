//! G11: the history of a key has all its events within retention, in stamp order.
//!
//! A history read at R+W>N has every write that was acked before it began, once over all its pages,
//! however often it was stamped. A page says nothing about what is beyond its end. Not judged:
//!
//! - What retention may have dropped ([`Facts::may_be_dropped`]).
//! - A write that appears twice because a change log had dropped one of its events.
//! - A write that moves to a later page because a node carries out an old attempt meanwhile, whose
//!   stamp the client has not limited (G2).
//! - What home replicas may have lost within the contract (`losses.rs`). A replaced disk is
//!   no excuse, as in `reads.rs`.
//! - Deletes below a proven floor, and what they hid ([`Facts::may_be_hidden`]).

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_clock::Stamp;
use starling_storage::RequestId;

use super::facts::Acked;
use super::placement::Quorum;
use super::{Excuse, Facts, Guarantee, REPORTED_MAX, Violation};
use crate::history::{Command, Operation, Reply, Seen};

pub(super) fn check(facts: &Facts<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    violations.extend(twice(facts));
    for (index, operation) in facts.history.operations.iter().enumerate() {
        let (Command::Versions { .. }, Reply::Versions { versions, more }) =
            (&operation.command, &operation.reply)
        else {
            continue;
        };
        violations.extend(order(facts, index, operation, versions));
        violations.extend(hole(facts, index, operation, versions, *more));
        if REPORTED_MAX <= violations.len() {
            break;
        }
    }
    violations
}

fn violation(operation: &Operation, what: String, evidence: Vec<String>) -> Violation {
    let at_us = operation.to_us.unwrap_or(operation.from_us);
    Violation { guarantee: Guarantee::History, at_us, what, evidence }
}

fn order(
    facts: &Facts<'_>,
    index: usize,
    operation: &Operation,
    versions: &[Seen],
) -> Option<Violation> {
    let pair = versions.windows(2).find(|pair| pair[1].stamp <= pair[0].stamp)?;
    let what = format!("a history shows {} before {}", pair[0].stamp, pair[1].stamp);
    Some(violation(operation, what, vec![facts.line(index)]))
}

/// The pages of one history so far.
struct Pages<'a> {
    /// When the first page was requested.
    from_us: u64,
    /// Client, keyspace and key.
    of: (u64, &'a str, &'a Bytes),
    /// The operation that showed each request.
    shown: BTreeMap<RequestId, usize>,
}

/// Finds a write that was acked before a history was requested and appears twice in it.
fn twice(facts: &Facts<'_>) -> Option<Violation> {
    let mut histories: BTreeMap<u64, Pages<'_>> = BTreeMap::new();
    for (index, operation) in facts.history.operations.iter().enumerate() {
        let (Command::Versions { key, from, .. }, Reply::Versions { versions, .. }) =
            (&operation.command, &operation.reply)
        else {
            continue;
        };
        if !quorum_of(facts, index).is_some_and(Quorum::is_majority) {
            // It begins another history, whose level may be a majority once the replication changes.
            if *from == Stamp::ZERO {
                histories.remove(&operation.client);
            }
            continue;
        }
        let of = (operation.client, operation.keyspace.as_str(), key);
        let first = Pages { from_us: operation.from_us, of, shown: BTreeMap::new() };
        let pages = match histories.remove(&operation.client) {
            Some(pages) if Stamp::ZERO < *from && pages.of == of => pages,
            _ => first,
        };
        let pages = histories.entry(operation.client).or_insert(pages);
        for seen in versions {
            let Some(before) = pages.shown.insert(seen.request, index) else { continue };
            let acked = facts.keys.get(&(of.1, of.2)).map_or(&[][..], |of_key| &of_key.acked);
            let is_settled = |acked: &Acked<'_>| {
                acked.request == seen.request
                    && acked.to_us <= pages.from_us
                    && acked.quorum.is_majority()
                    && !may_be_forgotten(facts, (of.1, acked.partition), seen.request)
            };
            let straggler_us = facts.history.stragglers.get(&seen.request);
            let has_moved = before != index && straggler_us.is_some_and(|us| pages.from_us < *us);
            if !has_moved && acked.iter().any(is_settled) {
                let key = key.escape_ascii();
                let what = format!("a history of {key} has the write of {} twice", seen.stamp);
                let evidence = vec![facts.line(before), facts.line(index)];
                return Some(violation(operation, what, evidence));
            }
        }
    }
    None
}

fn quorum_of(facts: &Facts<'_>, index: usize) -> Option<Quorum> {
    let operation = &facts.history.operations[index];
    let partition = facts.history.ring_partition(&operation.keyspace, operation.key()?)?;
    facts.placement.quorum(index, partition)
}

/// Whether a home replica's change log may have dropped one event of the write before another one
/// came (G11).
fn may_be_forgotten(
    facts: &Facts<'_>,
    (keyspace, partition): (&str, u32),
    request: RequestId,
) -> bool {
    facts.placement.all_homes(keyspace, partition).into_iter().any(|home| {
        let Some(replica) = facts.history.replicas.get(&home) else {
            return facts.is_trimmed(home, u64::MAX);
        };
        let of_write = replica.changes.iter().filter(|change| change.event.request == request);
        1 < replica.change_range.0 && of_write.count() < 2
    })
}

fn hole(
    facts: &Facts<'_>,
    index: usize,
    operation: &Operation,
    versions: &[Seen],
    more: bool,
) -> Option<Violation> {
    let quorum = quorum_of(facts, index)?;
    let (key, to_us) = (operation.key()?, operation.to_us?);
    let place = (operation.keyspace.as_str(), key);
    let of_key = facts.keys.get(&place)?;
    let Command::Versions { from, .. } = operation.command else { return None };
    let end = if more { versions.last()?.stamp } else { Stamp::MAX };
    let mut shown: BTreeMap<RequestId, Stamp> = BTreeMap::new();
    for seen in versions {
        let greatest = shown.entry(seen.request).or_insert(seen.stamp);
        *greatest = seen.stamp.max(*greatest);
    }
    let is_missing = |acked: &&Acked<'_>| {
        if !acked.quorum.meets(quorum) || !(from..=end).contains(&acked.stamp) {
            return false;
        }
        let is_absent = shown.get(&acked.request).is_none_or(|&stamp| stamp < acked.stamp);
        let is_expired = || {
            facts.may_be_dropped(place, acked.stamp, to_us)
                || facts.may_be_hidden(place, acked.partition, acked.stamp, to_us)
        };
        let homes = facts.homes_of(place.0, acked);
        let is_kept = || facts.losses.none_that_answers(homes, &acked.loss(to_us));
        let excuse = Excuse::Expired
            .when(is_absent && is_expired())
            .or_else(|| Excuse::Lost.when(is_absent && !is_kept()));
        // A write with a later stamp too is on a later page.
        facts.judges("writes in histories", excuse)
            && is_absent
            && !facts.is_later(acked.stamp, end)
    };
    let missing = of_key.acked.iter().take_while(|it| it.to_us <= operation.from_us);
    let missing = missing.into_iter().find(is_missing)?;
    let what = format!(
        "a history of {} lacks {}, which was acked before it was asked for",
        key.escape_ascii(),
        missing.stamp
    );
    Some(violation(operation, what, vec![facts.line(missing.index), facts.line(index)]))
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Builder, KEYSPACE, stamp};
    use starling_wire::Level;

    use super::*;
    use crate::history::{Floor, IncidentKind};

    fn three() -> (Builder, Vec<Seen>) {
        let mut builder = Builder::new();
        let versions = (1..=3_u64)
            .map(|number| builder.put("k", 1, number * 100..number * 100 + 10, number * 100))
            .collect();
        (builder, versions)
    }

    #[test]
    fn all_events_in_order() {
        let (mut builder, versions) = three();
        builder.versions("k", 2, 500..510, versions.clone());
        builder.passes(check);
        let backwards = versions.into_iter().rev().collect();
        builder.versions("k", 2, 520..530, backwards);
        builder.fails(check, Guarantee::History, "shows 300.0@1 before 200.0@1");
    }

    #[test]
    fn none_is_missing() {
        let (mut builder, versions) = three();
        builder.versions("k", 2, 500..510, vec![versions[0].clone(), versions[2].clone()]);
        builder.fails(check, Guarantee::History, "lacks 200.0@1");
        let mut lossy = Builder::new();
        lossy.history = builder.finish();
        lossy.incident(400, 3, IncidentKind::Wiped);
        lossy.fails(check, Guarantee::History, "lacks 200.0@1");
        lossy.incident(410, 2, IncidentKind::Wiped);
        lossy.passes(check);
        let retention = &mut builder.history.keyspaces.get_mut(KEYSPACE).unwrap().retention;
        retention.versions_max = Some(3);
        builder.fails(check, Guarantee::History, "lacks 200.0@1");
        builder.history.keyspaces.get_mut(KEYSPACE).unwrap().retention.versions_max = Some(2);
        builder.fails(check, Guarantee::History, "lacks 200.0@1");
        builder.history.keyspaces.get_mut(KEYSPACE).unwrap().retention.versions_max = Some(1);
        builder.passes(check);
    }

    #[test]
    fn a_page_speaks_for_itself() {
        let (mut builder, versions) = three();
        builder.versions("k", 2, 500..510, versions[..2].to_vec());
        builder.fails(check, Guarantee::History, "lacks 300.0@1");
        if let Reply::Versions { more, .. } =
            &mut builder.history.operations.last_mut().unwrap().reply
        {
            *more = true;
        }
        builder.passes(check);
    }

    #[test]
    fn stamps_of_one_request_are_one_write() {
        let (mut builder, mut versions) = three();
        versions[1].stamp = stamp(250, 1);
        builder.versions("k", 2, 500..510, versions);
        builder.passes(check);
    }

    #[test]
    fn a_write_is_shown_once_over_all_pages() {
        let (mut builder, mut versions) = three();
        let again = Seen { stamp: stamp(350, 1), ..versions[0].clone() };
        builder.versions("k", 2, 500..510, versions.clone());
        builder.passes(check);
        versions.push(again.clone());
        builder.versions("k", 2, 520..530, versions.clone());
        builder.fails(check, Guarantee::History, "has the write of 350.0@1 twice");
        builder.replica(1).change_range.0 = 2;
        builder.passes(check);
        let (mut builder, versions) = three();
        builder.versions("k", 2, 500..510, versions);
        let request = again.request;
        builder.versions("k", 2, 520..530, vec![again]);
        if let Command::Versions { from, .. } =
            &mut builder.history.operations.last_mut().unwrap().command
        {
            *from = stamp(300, 2);
        }
        builder.history.stragglers.insert(request, 1);
        builder.fails(check, Guarantee::History, "has the write of 350.0@1 twice");
        builder.history.stragglers.insert(request, u64::MAX);
        builder.passes(check);
    }

    #[test]
    fn a_page_does_not_continue_the_history_before_its_own() {
        let (mut builder, versions) = three();
        builder.versions("k", 2, 500..510, versions.clone());
        for (at, first, asked) in [(520, 0, Some(Level::One)), (540, 2, None)] {
            builder.versions("k", 2, at..at + 10, versions[first..].to_vec());
            let operation = builder.history.operations.last_mut().unwrap();
            let Command::Versions { from, level, .. } = &mut operation.command else { panic!() };
            (*from, *level) = (if first == 0 { Stamp::ZERO } else { versions[first].stamp }, asked);
        }
        builder.passes(check);
    }

    #[test]
    fn a_delete_may_go_with_what_it_hid() {
        let (mut builder, _) = three();
        builder.delete("k", 1, 400..410, 400);
        builder.versions("k", 2, 500..510, Vec::new());
        builder.fails(check, Guarantee::History, "lacks 100.0@1");
        builder.history.floors.push(Floor {
            at_us: 450,
            partition: 0,
            below: stamp(400, 2),
            lacking: Vec::new(),
        });
        builder.passes(check);
    }
}
