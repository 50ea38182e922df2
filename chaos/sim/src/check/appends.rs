//! G19: an append is in its log whole, at consecutive offsets and once, or not at all. Its answer
//! says where, its revisions count the events of its key, and no read shows a part of it.
//!
//! To the other checkers each event of an append is a write, and its first one a conditional write.
//! `transfers.rs` judges appends of several keys.
//!
//! Not judged:
//!
//! - Logs of dropped keyspaces (G10), logs that may have been lost (G7), and offsets that no replica
//!   serves any more (G8).
//! - Whether an append is there once if a change log no longer has its beginning (G11).
//! - The first events of an append in a history, if retention may have dropped them.

use std::collections::BTreeMap;

use starling_clock::Stamp;
use starling_event::LogId;
use starling_storage::{Action, Annotation, Logged, Marks, RequestId, sibling};
use starling_wire::Expectation;

use super::local_log::RECOGNIZED_MS;
use super::logs::{Log, served};
use super::{Excuse, Facts, Guarantee, Violation, transfers};
use crate::history::{Command, Operation, Reply, Seen};

/// The place of an event in its append.
#[derive(Clone, Copy, Debug)]
struct Part {
    /// The first attempt of the append.
    operation: usize,
    /// The request ids of the events before and after it.
    previous: Option<RequestId>,
    next: Option<RequestId>,
}

/// By the request id of the event.
type Parts = BTreeMap<RequestId, Part>;

pub(super) fn check(facts: &Facts<'_>) -> Vec<Violation> {
    let (parts, logs) = (parts(facts), served(facts));
    let mut violations = Vec::new();
    for (&id, log) in &logs {
        if facts.judges("logs", excuse(facts, id)) {
            violations.extend(torn(facts, &parts, id, log));
            violations.extend(twice(facts, &parts, id, log));
            violations.extend(miscounted(facts, id, log));
        }
    }
    violations.extend(transfers::check(facts, &logs));
    let operations = || facts.history.operations.iter().enumerate();
    violations.extend(operations().find_map(|(index, it)| misplaced(facts, &logs, index, it)));
    violations.extend(operations().find_map(|(index, it)| partial(facts, &parts, index, it)));
    violations
}

fn parts(facts: &Facts<'_>) -> Parts {
    let mut parts = Parts::new();
    for (operation, asked) in facts.history.operations.iter().enumerate() {
        if !matches!(asked.command, Command::Append { .. }) {
            continue;
        }
        let ids: Vec<RequestId> = asked.events().into_iter().map(|(id, ..)| id).collect();
        for (at, id) in ids.iter().enumerate() {
            let (previous, next) = (at.checked_sub(1).map(|at| ids[at]), ids.get(at + 1).copied());
            parts.entry(*id).or_insert(Part { operation, previous, next });
        }
    }
    parts
}

/// Why nothing is promised of a log.
fn excuse(facts: &Facts<'_>, id: LogId) -> Option<Excuse> {
    let stages = facts.placement.stages(facts.name(id.keyspace), id.partition);
    let is_lost = !facts.losses.of_stages(stages).is_empty();
    Excuse::Dropped.when(facts.is_dropped(id.keyspace)).or(Excuse::LogLost.when(is_lost))
}

fn violation(facts: &Facts<'_>, what: String, operations: &[usize]) -> Violation {
    let last = operations.last().and_then(|last| facts.history.operations[*last].to_us);
    let evidence = operations.iter().map(|index| facts.line(*index)).collect();
    let at_us = last.unwrap_or(facts.history.ended_us);
    Violation { guarantee: Guarantee::Append, at_us, what, evidence }
}

/// An event of an append that is marked, or has no neighbour where it must have one.
fn torn(facts: &Facts<'_>, parts: &Parts, id: LogId, log: &Log<'_>) -> Option<Violation> {
    log.iter().find_map(|Logged { offset, marks, change }| {
        let (stamp, part) = (change.event.stamp, parts.get(&change.event.request)?);
        facts.count("events in logs", None, 1);
        let lacks = |wanted: Option<RequestId>, ticks: i64| {
            let Some(wanted) = wanted else { return false };
            let at = offset.checked_add_signed(ticks).filter(|at| *at < log.next);
            let Some(at) = at else { return true };
            let found = log.events.get(&at).map(|(_, it)| &it.change.event);
            found.is_some_and(|it| (it.request, it.stamp) != (wanted, sibling(stamp, ticks)))
        };
        let name = facts.log_name(id);
        let what = if *marks != Marks::NONE {
            format!("{stamp} of an append is marked {marks:?} in {name}")
        } else if lacks(part.previous, -1) || lacks(part.next, 1) {
            format!(
                "{name} has {stamp} at offset {offset}, but not the rest of its append around it"
            )
        } else {
            return None;
        };
        Some(violation(facts, what, &[part.operation]))
    })
}

/// An append that is in the log twice.
fn twice(facts: &Facts<'_>, parts: &Parts, id: LogId, log: &Log<'_>) -> Option<Violation> {
    let is_forgotten = facts.has_trimmed_home(id, u64::MAX);
    let mut seen = BTreeMap::new();
    log.iter().map(|logged| &logged.change.event).find_map(|event| {
        parts.get(&event.request).filter(|part| part.previous.is_none())?;
        facts.judges("appends that count once", Excuse::Expired.when(is_forgotten)).then_some(())?;
        let (before, stamp) = (seen.insert(event.request, event.stamp)?, event.stamp);
        // The clocks of all nodes may have jumped between them.
        let apart_ms = stamp.time.physical_ms().abs_diff(before.time.physical_ms());
        (apart_ms <= RECOGNIZED_MS).then(|| {
            let what = format!("{} has an append as {before} and as {stamp}", facts.log_name(id));
            violation(facts, what, &facts.requests[&event.request].attempts)
        })
    })
}

/// A revision that is not the next one of its key, or not the next after the expected one.
fn miscounted(facts: &Facts<'_>, id: LogId, log: &Log<'_>) -> Option<Violation> {
    let mut newest: BTreeMap<_, (u64, Action, Stamp)> = BTreeMap::new();
    log.iter().map(|logged| &logged.change.event).find_map(|event| {
        let revision = Annotation::of(&event.attributes).revision?;
        let before = newest.insert(&event.key, (revision, event.action, event.stamp));
        let is_unsure = before.map_or(Stamp::ZERO, |(.., stamp)| stamp) < log.whole_from;
        let is_next = !facts.judges("revisions", Excuse::Expired.when(is_unsure))
            || match before {
                // An expiry takes no number.
                _ if event.role().is_expiry() => before.is_some_and(|(it, ..)| it == revision),
                None => revision == 0,
                // A delete that was dropped leaves no trace of its key (G10).
                Some((before, action, stamp)) => {
                    let is_gone = action == Action::Delete
                        && facts.may_be_gone(id.partition, stamp, facts.history.ended_us);
                    revision == before + 1 || (revision == 0 && is_gone)
                }
            };
        let attempts = &facts.requests.get(&event.request)?.attempts;
        let asked = &facts.history.operations[attempts[0]];
        let is_expected = match asked.command {
            Command::Append { expected: Expectation::Revision(expected), .. } => {
                asked.request != event.request || revision == expected + 1
            }
            _ => true,
        };
        let (stamp, key) = (event.stamp, event.key.escape_ascii());
        let what = format!("{stamp} of {key} has revision {revision}, and follows {before:?}");
        (!is_next || !is_expected).then(|| violation(facts, what, attempts))
    })
}

/// An answer that names another place than the append has.
fn misplaced(
    facts: &Facts<'_>,
    logs: &BTreeMap<LogId, Log<'_>>,
    index: usize,
    operation: &Operation,
) -> Option<Violation> {
    let Reply::Appended { stamp, offset, revision } = operation.reply else { return None };
    let keyspace = facts.history.keyspaces.get(&operation.keyspace)?;
    let partition = keyspace.partitioning.ring_partition_of(operation.key()?);
    let id = LogId { keyspace: keyspace.id, partition };
    let logged = offset.and_then(|offset| logs.get(&id)?.events.get(&offset));
    let is_expired =
        logged.is_none() && facts.may_expire(id, facts.history.wall_ms, facts.history.ended_us);
    facts.judges("answers", excuse(facts, id).or(Excuse::Expired.when(is_expired))).then_some(())?;
    let found = logged.map(|(_, it)| &it.change.event);
    let found = found.map(|it| (it.request, it.stamp, Annotation::of(&it.attributes).revision));
    (found != Some((operation.request, stamp, revision))).then(|| {
        let what = format!("an append was told offset {offset:?}, which has {found:?}");
        violation(facts, what, &[index])
    })
}

/// A read that shows a part of an append, although it asks for more of it.
fn partial(facts: &Facts<'_>, parts: &Parts, index: usize, read: &Operation) -> Option<Violation> {
    let goes_on = |seen: &&Seen, at: Stamp| {
        let part = parts.get(&seen.request);
        facts.count("events in reads", None, part.into_iter().count());
        part.is_some_and(|part| part.next.is_some()) && sibling(seen.stamp, 1) <= at
    };
    let seen = match (&read.command, &read.reply) {
        (Command::Get { at, .. }, Reply::Value(seen)) => {
            seen.iter().find(|seen| goes_on(seen, at.unwrap_or(Stamp::MAX)))
        }
        (_, Reply::Rows { rows, .. }) => {
            rows.iter().map(|(_, seen)| seen).find(|seen| goes_on(seen, Stamp::MAX))
        }
        (Command::Versions { key, from, .. }, Reply::Versions { versions, .. }) => {
            let lacks = |stamp| versions.binary_search_by_key(&stamp, |it| it.stamp).is_err();
            let lacks_previous = |seen: &Seen| {
                let (place, previous) = ((read.keyspace.as_str(), key), sibling(seen.stamp, -1));
                let is_dropped =
                    || seen == &versions[0] && facts.may_be_dropped(place, previous, u64::MAX);
                parts.get(&seen.request).is_some_and(|part| part.previous.is_some())
                    && (*from <= previous && lacks(previous) && !is_dropped())
            };
            let lacks_next = |seen| goes_on(&seen, Stamp::MAX) && lacks(sibling(seen.stamp, 1));
            versions.iter().find(|seen| lacks_next(seen) || lacks_previous(seen))
        }
        _ => None,
    }?;
    let what = format!("a read shows {}, but not the rest of its append", seen.stamp);
    Some(violation(facts, what, &[parts[&seen.request].operation, index]))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::super::testing::{Builder, stamp};
    use super::*;

    /// An append of three events that all replicas hold, and the versions that it has made.
    fn appended(expected: Expectation) -> (Builder, Vec<Seen>) {
        let mut builder = Builder::new();
        let events = ["a", "b", "c"].map(|it| (Action::Put, Bytes::from(it))).to_vec();
        let command = Command::Append { key: "k".into(), expected, events };
        let reply = Reply::Appended { stamp: stamp(100, 1), offset: Some(0), revision: Some(0) };
        let index = builder.operation(1, 0..10, command, reply);
        let seen = hold(&mut builder, index, 100, [0, 1, 2]);
        (builder, seen)
    }

    /// Gives all replicas the events of an append, stamped in this millisecond.
    fn hold(builder: &mut Builder, index: usize, ms: u64, revisions: [u64; 3]) -> Vec<Seen> {
        let operation = builder.history.operations[index].clone();
        let keyspace = builder.history.keyspaces[&operation.keyspace].id;
        let events = operation.events().into_iter().zip(revisions).zip(0..);
        let one = |(((request, action, payload), revision), at): (((_, _, &Bytes), _), _)| {
            let annotation = Annotation { revision: Some(revision), ..Annotation::default() };
            let event = starling_storage::Event {
                partition: 0,
                keyspace,
                key: "k".into(),
                stamp: sibling(stamp(ms, 1), at),
                request,
                repeated: false,
                action,
                attributes: annotation.attach(&Bytes::new()).unwrap(),
                payload: payload.clone(),
            };
            (1..=3).for_each(|node| builder.hold(node, &event));
            Seen { stamp: event.stamp, request, action, payload: event.payload }
        };
        events.map(one).collect()
    }

    fn fails(mut builder: Builder, what: &str) {
        builder.cut();
        builder.fails(check, Guarantee::Append, what);
    }

    #[test]
    fn an_append_is_in_its_log_whole_and_once() {
        let (builder, _) = appended(Expectation::Any);
        let mut whole = builder.clone();
        whole.cut();
        whole.passes(check);
        let mut split = builder.clone();
        split.put("other", 2, 0..10, 100);
        for node in 1..=3 {
            split.replica(node).changes.sort_by_key(|change| change.event.stamp);
        }
        fails(split, "not the rest of its append around it");
        let mut again = builder;
        hold(&mut again, 0, 200, [3, 4, 5]);
        fails(again, "has an append as");
    }

    #[test]
    fn answers_and_revisions_are_those_of_the_log() {
        fails(appended(Expectation::Revision(4)).0, "has revision 0");
        let (mut builder, _) = appended(Expectation::Any);
        let mut skipped = builder.clone();
        let index = skipped.operation(
            1,
            20..30,
            builder.history.operations[0].command.clone(),
            Reply::None,
        );
        hold(&mut skipped, index, 200, [4, 5, 6]);
        fails(skipped, "has revision 4");
        builder.history.operations[0].reply =
            Reply::Appended { stamp: stamp(100, 1), offset: Some(1), revision: Some(0) };
        fails(builder, "was told offset");
    }

    #[test]
    fn reads_show_all_of_an_append_that_they_ask_for() {
        let (mut builder, seen) = appended(Expectation::Any);
        let with_history = |from, shown: &[Seen]| {
            let (mut builder, versions) = (builder.clone(), shown.to_vec());
            let command = Command::Versions { key: "k".into(), from, limit: 1, level: None };
            builder.operation(2, 20..30, command, Reply::Versions { versions, more: false });
            builder
        };
        for mut whole in [with_history(Stamp::ZERO, &seen), with_history(seen[1].stamp, &seen[1..])]
        {
            whole.get("k", 2, 40..50, Some(seen[2].clone()));
            whole.cut();
            whole.passes(check);
        }
        for part in [&seen[..2], &seen[1..]] {
            fails(with_history(Stamp::ZERO, part), "a read shows");
        }
        builder.get("k", 2, 40..50, Some(seen[1].clone()));
        fails(builder, "a read shows");
    }
}
