//! G4: all replicas pick the greatest stamp, and with W>N/2 no write loses silently to one that was
//! acked before it began. G2: neither does it later, because an attempt of that one was held up.
//!
//! Not judged: writes that a home replica may have lost within the contract before the later one
//! was answered (`losses.rs`), since the later write's quorum need not include a replica that has
//! them. Nor writes that were repeated without a limit for the stamps of their earlier attempts.

use std::collections::{BTreeMap, BTreeSet};

use starling_storage::RequestId;

use super::facts::{Acked, KeyOf, OfKey};
use super::{Excuse, Facts, Guarantee, REPORTED_MAX, Violation};
use crate::history::{Command, Reply};

pub(super) fn check(facts: &Facts<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    let unlimited = unlimited(facts);
    for (key, of_key) in &facts.keys {
        silent_losses(facts, *key, of_key, &mut violations);
        violations.extend(undone(facts, *key, of_key, &unlimited));
        if REPORTED_MAX <= violations.len() {
            break;
        }
    }
    violations
}

/// Requests of which an attempt may get any stamp after another one was acked.
fn unlimited(facts: &Facts<'_>) -> BTreeSet<RequestId> {
    let operations = facts.history.operations.iter();
    let unlimited = operations.filter(|operation| {
        matches!(operation.command, Command::Write { .. })
            && operation.until == 0
            && !matches!(operation.reply, Reply::Written { .. })
    });
    unlimited.map(|operation| operation.request).collect()
}

/// Finds a read that shows a write again after a later one was acked.
fn undone(
    facts: &Facts<'_>,
    (name, key): KeyOf<'_>,
    of_key: &OfKey<'_>,
    unlimited: &BTreeSet<RequestId>,
) -> Option<Violation> {
    let acked: BTreeMap<RequestId, &Acked<'_>> =
        of_key.acked.iter().map(|acked| (acked.request, acked)).collect();
    of_key.reads.iter().find_map(|read| {
        let Reply::Value(Some(shown)) = &facts.history.operations[read.index].reply else {
            return None;
        };
        let earlier = acked.get(&shown.request).filter(|it| !unlimited.contains(&it.request))?;
        let mut before = of_key.acked.iter().take_while(|later| later.to_us <= read.from_us);
        let later = before.find(|later| {
            earlier.to_us <= later.begin_us
                && !later.superseded
                && later.quorum.is_majority()
                && earlier.quorum.is_majority()
                && earlier.quorum.meets(later.quorum)
                && later.quorum.meets(read.quorum)
                && read.at.is_none()
                && facts.losses.none(facts.homes_of(name, later), &later.loss(read.to_us))
        })?;
        Some(Violation {
            guarantee: Guarantee::Error,
            at_us: read.to_us,
            what: format!("a write of {} came back after a later one", key.escape_ascii()),
            evidence: vec![
                facts.line(earlier.index),
                facts.line(later.index),
                facts.line(read.index),
            ],
        })
    })
}

fn silent_losses(
    facts: &Facts<'_>,
    (name, key): KeyOf<'_>,
    of_key: &OfKey<'_>,
    violations: &mut Vec<Violation>,
) {
    let majority = |acked: &&Acked<'_>| acked.quorum.is_majority();
    let by_end: Vec<&Acked<'_>> = of_key.acked.iter().filter(majority).collect();
    let mut by_begin = by_end.clone();
    by_begin.sort_by_key(|acked| acked.begin_us);
    let mut next = 0;
    let mut greatest = None;
    for later in by_begin {
        while let Some(earlier) = by_end.get(next).filter(|it| it.to_us <= later.begin_us) {
            greatest = greatest.max(Some(earlier.stamp));
            next += 1;
        }
        if later.superseded || greatest.is_none_or(|greatest| greatest <= later.stamp) {
            facts.count("writes at a majority", None, 1);
            continue;
        }
        let winner = by_end[..next].iter().rev().find(|earlier| {
            earlier.stamp > later.stamp
                && earlier.request != later.request
                && earlier.quorum.meets(later.quorum)
                && facts.losses.none(facts.homes_of(name, earlier), &earlier.loss(later.to_us))
        });
        facts.count("writes at a majority", Excuse::Lost.when(winner.is_none()), 1);
        let Some(winner) = winner else { continue };
        violations.push(Violation {
            guarantee: Guarantee::Conflict,
            at_us: later.to_us,
            what: format!(
                "a write of {} lost to one that was acked before it began, and the client was not told",
                key.escape_ascii()
            ),
            evidence: vec![facts.line(winner.index), facts.line(later.index)],
        });
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Builder, stamp};
    use super::*;
    use crate::history::{IncidentKind, Reply, Seen};

    fn loses() -> Builder {
        let mut builder = Builder::new();
        builder.put("k", 1, 0..10, 200);
        builder.put("k", 2, 20..30, 100);
        builder
    }

    #[test]
    fn a_later_write_wins() {
        let mut builder = Builder::new();
        builder.put("k", 1, 0..10, 100);
        builder.put("k", 2, 20..30, 200);
        // Concurrent writes may end either way.
        builder.put("k", 3, 25..50, 150);
        builder.passes(check);
    }

    #[test]
    fn or_is_told_that_it_lost() {
        loses().fails(check, Guarantee::Conflict, "lost to one that was acked before");
        let mut told = loses();
        let reply = &mut told.history.operations[1].reply;
        *reply = Reply::Written { stamp: stamp(100, 2), superseded: true, acks: 2, late: false };
        told.passes(check);
    }

    #[test]
    fn a_retry_begins_with_its_first_attempt() {
        let mut builder = Builder::new();
        let lost = builder.lost_put("k", 2, 0..10);
        builder.put("k", 1, 20..30, 200);
        builder.put("k", 2, 40..50, 100);
        builder.fails(check, Guarantee::Conflict, "lost");
        let request = builder.history.operations[lost].request;
        let repeated = builder.history.operations.last_mut().unwrap();
        repeated.request = request;
        repeated.attempt = 1;
        builder.passes(check);
    }

    #[test]
    fn a_held_up_attempt_undoes_nothing() {
        let mut builder = Builder::new();
        let held_up = builder.lost_put("k", 1, 0..10);
        let acked = builder.put("k", 1, 20..30, 100);
        let request = builder.history.operations[held_up].request;
        let repeated = builder.history.operations.last_mut().unwrap();
        (repeated.request, repeated.attempt) = (request, 1);
        builder.put("k", 1, 40..50, 200);
        let again = Seen { stamp: stamp(300, 1), request, ..acked };
        builder.get("k", 1, 60..70, Some(again));
        builder.passes(check);
        builder.history.operations[held_up].until = 1;
        builder.fails(check, Guarantee::Error, "came back after a later one");
    }

    #[test]
    fn a_lost_disk_excuses() {
        let mut builder = loses();
        builder.incident(15, 3, IncidentKind::Wiped);
        builder.passes(check);
    }
}
