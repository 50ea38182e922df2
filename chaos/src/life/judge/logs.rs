//! Judges the log of a partition.

use std::collections::{BTreeMap, BTreeSet};

use super::super::failure::{Outcome, ensure};
use super::super::model::{Record, Space};
use super::super::retention::Retention;
use super::{Entry, Event, identify};

/// As G33 says.
const SKIPPED_BY_FAILOVER: u64 = 1 << 24;

/// How a log was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::life) enum Reader {
    /// With hidden events.
    Library,
    /// Without them; a topic that only producers write has none.
    Kafka,
}

/// Takes from a log what the answer to a put does not tell: its offset, which must never change
/// from now on, and where it was repeated.
pub(in crate::life) fn learn(space: &mut Space, partition: u32, entries: &[Entry]) {
    let own: BTreeSet<u64> = space.log(partition).filter_map(|it| it.offset).collect();
    let further = entries.iter().filter(|it| it.event.is_erased && !own.contains(&it.offset));
    space.erased_offsets.extend(further.map(|it| (partition, it.offset)));
    for entry in entries {
        let Some(record) = entry.event.serial.and_then(|it| space.records.get_mut(it)) else {
            continue;
        };
        if record.events.is_empty() && entry.is_again && entry.is_hidden {
            record.offset_max = entries[0].offset.checked_sub(1);
        }
        record.events.insert(entry.offset);
        record.event_stamps.extend(entry.stamp.map(|stamp| (entry.offset, stamp)));
        if !entry.is_hidden {
            record.offset.get_or_insert(entry.offset);
        }
    }
}

/// How many puts have yet to appear in a log: they are acknowledged before they have an offset.
pub(in crate::life) fn awaited(space: &Space, partition: u32, entries: &[Entry]) -> usize {
    let is_there =
        |record: &Record| entries.iter().any(|it| it.event.serial == Some(record.serial));
    space
        .log(partition)
        .filter(|it| it.offset.is_none() && !it.is_erased && !it.may_go && !is_there(it))
        .count()
}

/// Judges a log whose reading began at `began_ms`. Retention must have been applied since it ended.
pub(in crate::life) fn log(
    space: &Space,
    partition: u32,
    reader: Reader,
    entries: &[Entry],
    began_ms: u64,
) -> Outcome {
    let may_hide = !space.definition.is_topic() || space.log(partition).any(|it| it.is_own_write);
    let may_skip = space.retention == Retention::Compacted || reader == Reader::Kafka && may_hide;
    let grown_at = space.grown_at.get(&partition).copied().unwrap_or(0);
    let is_hole = |from: u64, to: u64| {
        may_skip
            || to <= grown_at
            || (space.has_failed_over && to - from.max(grown_at) == SKIPPED_BY_FAILOVER)
    };
    whole(space, partition, entries)
        .and_then(|()| in_order(entries, is_hole))
        .and_then(|()| nothing_else(space, partition, entries, began_ms))
        .map_err(|problem| problem.at(&format!("partition {partition}, read by {reader:?}")))
}

/// Every record is at its offset, unless it may go and that offset is empty.
fn whole(space: &Space, partition: u32, entries: &[Entry]) -> Outcome {
    let found: BTreeMap<_, _> = entries.iter().map(|it| (it.offset, &it.event)).collect();
    let mut missing = Vec::new();
    for record in space.log(partition) {
        let Some(offset) = record.offset else { continue };
        match found.get(&offset) {
            Some(event) if record.is_erased && event.is_erased && event.key == record.key => {}
            Some(&&Event { serial, .. }) => ensure(serial == Some(record.serial), || {
                format!("offset {offset} had write {}, and now has {serial:?}", record.serial)
            })?,
            None if record.may_go || record.may_give_way => {}
            None => missing.push(offset),
        }
    }
    ensure(missing.is_empty(), || {
        let promised = space.log(partition).filter(|it| !it.may_go).count();
        let (count, served) = (missing.len(), ranges(found.into_keys().collect()));
        format!(
            "{count} of {promised} records are lost: offsets {}; it serves {served}",
            ranges(missing)
        )
    })
}

/// `is_hole` tells whether the offsets from its first argument up to its second may have no events.
fn in_order(entries: &[Entry], is_hole: impl Fn(u64, u64) -> bool) -> Outcome {
    entries.iter().zip(entries.iter().skip(1)).try_for_each(|(a, b)| {
        let (a, b) = (a.offset, b.offset);
        ensure(a + 1 == b || a < b && is_hole(a + 1, b), || {
            format!("offset {b} follows offset {a}")
        })
    })
}

/// No event is invented, misplaced, doubled without a mark, or served past its deadline.
fn nothing_else(space: &Space, partition: u32, entries: &[Entry], began_ms: u64) -> Outcome {
    let (mut seen, mut overdue) = (BTreeSet::new(), Vec::new());
    for Entry { offset, is_again, event, .. } in entries {
        let record = identify(space, event).map_err(|it| it.at(&format!("offset {offset}")))?;
        let Some(record) = record else { continue };
        ensure(record.partition == partition, || {
            format!("offset {offset} belongs to partition {}", record.partition)
        })?;
        // The producer does not number its batches, so a repeated one has no mark (G18).
        let is_once = seen.insert(record.serial) || *is_again || space.definition.is_topic();
        ensure(is_once, || format!("offset {offset} repeats a write without a mark"))?;
        if record.offset == Some(*offset) && record.due_ms.is_some_and(|due_ms| due_ms < began_ms) {
            overdue.push(*offset);
        }
    }
    ensure(overdue.is_empty(), || {
        format!("offsets {} should be gone, and are served", ranges(overdue))
    })
}

/// Offsets for people, such as `[0..=7, 9..=9]`.
fn ranges(mut offsets: Vec<u64>) -> String {
    offsets.sort_unstable();
    let runs = offsets.chunk_by(|a, b| a + 1 == *b).map(|run| run[0]..=run[run.len() - 1]);
    format!("{:?}", runs.collect::<Vec<_>>())
}
