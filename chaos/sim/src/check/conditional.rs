//! G15: a conditional write happens only over the version that it expects. In the log of its
//! partition, that version is the newest one of the key before it, and no newer one was acked by a
//! majority before the write began.
//!
//! Not judged: a write whose predecessor retention may have dropped from the log, the place of a write
//! in a log that was lost afterwards (G7), versions that the home replicas may have lost (`losses.rs`),
//! and dropped keyspaces (G10).

use std::collections::BTreeMap;

use starling_clock::Stamp;
use starling_storage::{Action, LogId, Logged, Marks};
use starling_wire::Condition;

use super::facts::{KeyOf, OfKey};
use super::logs::{Log, served};
use super::{Excuse, Facts, Guarantee, Violation};
use crate::history::Operation;

pub(super) fn check(facts: &Facts<'_>) -> Vec<Violation> {
    let logs = served(facts);
    let mut logs = logs.iter().filter(|(id, _)| !facts.is_dropped(id.keyspace));
    let chained = logs.find_map(|(id, log)| chained(facts, *id, log));
    let outdated = facts.keys.iter().find_map(|(key, of_key)| outdated(facts, *key, of_key));
    chained.into_iter().chain(outdated).collect()
}

/// Finds a conditional write that succeeded over a version which had been replaced before it began.
fn outdated(facts: &Facts<'_>, (name, key): KeyOf<'_>, of_key: &OfKey<'_>) -> Option<Violation> {
    of_key.acked.iter().find_map(|write| {
        let operation = &facts.history.operations[write.index];
        // Of an append, the first event expects it.
        let condition = operation.condition().filter(|_| operation.request == write.request);
        let Some(Condition::Version(expected)) = condition else { return None };
        facts.count("acked writes", None, 1);
        let before = of_key.acked.iter().take_while(|newer| newer.to_us <= write.begin_us);
        let newer = before.filter(|newer| expected.0 < newer.stamp).find(|newer| {
            newer.request != write.request
                && newer.quorum.is_majority()
                && newer.quorum.meets(write.quorum)
                && !facts.sightings(newer.request).any(|stamp| stamp == expected.0)
                && facts
                    .losses
                    .none_that_answers(facts.homes_of(name, newer), &newer.loss(write.to_us))
        })?;
        let what = format!(
            "a write of {} happened over {}, though {} had replaced that before it began",
            key.escape_ascii(),
            expected.0,
            newer.stamp
        );
        let evidence = vec![facts.line(newer.index), facts.line(write.index)];
        let guarantee = Guarantee::Conditional;
        Some(Violation { guarantee, at_us: write.to_us, what, evidence })
    })
}

/// A conditional write that follows another version than the one it expects.
fn chained(facts: &Facts<'_>, id: LogId, log: &Log<'_>) -> Option<Violation> {
    let lost_us = facts.lost_us(id);
    let mut newest: BTreeMap<_, (Stamp, Action)> = BTreeMap::new();
    for Logged { change, marks, .. } in log.iter() {
        let event = &change.event;
        let before = newest.get(&event.key).copied();
        let is_unsure = before.map_or(Stamp::ZERO, |(stamp, _)| stamp) < log.whole_from;
        let request = facts.requests.get(&event.request);
        let attempts = request.iter().flat_map(|request| &request.attempts);
        let asked = attempts.map(|&attempt| &facts.history.operations[attempt]).next();
        // After the loss of most of its disks, a log is rebuilt from the versions that the replicas still
        // hold. The version that this write expected may no longer be among them.
        let is_rebuilt = asked.is_some_and(|it| Some(it.from_us) <= lost_us);
        let excuse = Excuse::Expired.when(is_unsure).or(Excuse::LogLost.when(is_rebuilt));
        if let Some(condition) =
            asked.filter(|it| it.request == event.request).and_then(Operation::condition)
            && !marks.has(Marks::AGAIN)
            && facts.judges("writes in the log", excuse)
        {
            let is_met = match condition {
                Condition::Absent => before.is_none_or(|(_, action)| action == Action::Delete),
                Condition::Version(stamp) => before.is_some_and(|(newest, _)| newest == stamp.0),
            };
            if !is_met {
                let what = format!(
                    "{} of {} was to happen only over {condition:?}, and follows {before:?}",
                    event.stamp,
                    event.key.escape_ascii()
                );
                let attempts = &facts.requests[&event.request].attempts;
                let evidence = attempts.iter().map(|&attempt| facts.line(attempt)).collect();
                let at_us = facts.history.ended_us;
                let guarantee = Guarantee::Conditional;
                return Some(Violation { guarantee, at_us, what, evidence });
            }
        }
        let newest = newest.entry(&event.key).or_insert((event.stamp, event.action));
        *newest = (*newest).max((event.stamp, event.action));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::super::testing::Builder;
    use super::*;
    use crate::history::{Command, IncidentKind};

    /// A put of a key, and a conditional one.
    fn two(condition: Condition) -> Builder {
        let mut builder = Builder::new();
        builder.put("k", 1, 0..10, 100);
        builder.put("k", 1, 20..30, 200);
        let Command::Write { condition: asked, .. } = &mut builder.history.operations[1].command
        else {
            unreachable!()
        };
        *asked = Some(condition);
        builder.cut();
        builder
    }

    #[test]
    fn conditional_writes_follow_what_they_expect() {
        let stamp = |ms| super::super::testing::stamp(ms, 1).into();
        two(Condition::Version(stamp(100))).passes(check);
        for other in [Condition::Version(stamp(150)), Condition::Absent] {
            two(other).fails(check, Guarantee::Conditional, "and follows");
        }
    }

    #[test]
    fn only_the_later_loss_of_the_log_excuses_a_missing_predecessor() {
        let wiped = |nodes: &[u64], at_us| {
            let mut builder = two(Condition::Version(super::super::testing::stamp(150, 1).into()));
            for node in nodes {
                builder.incident(at_us, *node, IncidentKind::Wiped);
            }
            builder
        };
        wiped(&[1, 2], 40).passes(check);
        wiped(&[1, 2], 15).fails(check, Guarantee::Conditional, "and follows");
        wiped(&[1], 40).fails(check, Guarantee::Conditional, "and follows");
    }

    /// Its stamp is older, so the log is in order.
    #[test]
    fn what_was_replaced_is_expected_in_vain() {
        let mut builder = Builder::new();
        builder.put("k", 1, 0..10, 100);
        builder.put("k", 1, 20..30, 300);
        builder.put("k", 2, 40..50, 200);
        builder.passes(check);
        let Command::Write { condition, .. } = &mut builder.history.operations[2].command else {
            unreachable!()
        };
        *condition = Some(Condition::Version(super::super::testing::stamp(100, 1).into()));
        builder.fails(check, Guarantee::Conditional, "had replaced that before it began");
    }
}
