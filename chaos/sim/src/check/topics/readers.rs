//! G7 and G8: consumers and replicas show every record of the offsets that they pass. Only compaction
//! takes records away, and never the last one of a key. In the end all replicas have the log to its
//! end, it begins where records were deleted, and it takes new batches.
//!
//! Not judged: offsets that retention may have dropped, or that were deleted. Nor are gaps at a node
//! whose disk was damaged, or replaced after a change log had lost its beginning (G8).

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_storage::Marks;

use super::{Log, Topic};
use crate::check::{Excuse, Guarantee, Violation};
use crate::history::{Ending, LogEntry, Outcome, Stretch};

pub(super) fn check(topic: &Topic<'_>, log: &Log) -> Vec<Violation> {
    let shown = log.entries.values().filter(|entry| !entry.marks.has(Marks::HIDDEN));
    let last: BTreeMap<&Bytes, u64> = shown.map(|entry| (&entry.key, entry.offset)).collect();
    let is_own = |stretch: &&Stretch| stretch.partition == log.partition;
    let received = topic.history.stretches.iter().filter(is_own);
    let received =
        received.filter(|it| topic.facts.judges("stretches sent", log.lost(it.during_us.start)));
    let mut endings = topic.history.endings.iter().filter(|it| it.partition == log.partition);
    let found = [
        log.held.iter().chain(received).find_map(|it| incomplete(topic, log, &last, it)),
        topic.history.gaps.iter().filter(is_own).find_map(|gap| false_gap(topic, log, gap)),
        endings.find_map(|ending| early_end(topic, log, ending)),
        behind(topic, log),
        missing(topic, log),
        stuck(topic, log),
        undeleted(topic, log),
    ];
    found.into_iter().flatten().collect()
}

/// A stretch without a record that it must have. `last` has the last offset of each key.
fn incomplete(
    topic: &Topic<'_>,
    log: &Log,
    last: &BTreeMap<&Bytes, u64>,
    stretch: &Stretch,
) -> Option<Violation> {
    let Stretch { node, offsets, entries, during_us, .. } = stretch;
    let violation = |what: String, records: &[_]| {
        topic.violation(Guarantee::Gap, (log.partition, during_us.end), &what, records)
    };
    let is_sound = entries.is_sorted_by(|one, next| one.offset < next.offset)
        && entries.iter().all(|entry| offsets.contains(&entry.offset))
        && (topic.history.is_compacted || entries.len() as u64 == offsets.end - offsets.start);
    if !is_sound {
        let shown: Vec<u64> = entries.iter().map(|entry| entry.offset).collect();
        return Some(violation(
            format!("node {node} shows {shown:?} for the offsets {offsets:?}"),
            &[],
        ));
    }
    let is_left_out =
        |entry: &&LogEntry| entries.binary_search_by_key(&entry.offset, |it| it.offset).is_err();
    log.entries.range(offsets.clone()).map(|(_, entry)| entry).filter(is_left_out).find_map(
        |entry| {
            let LogEntry { offset, key, seen, .. } = entry;
            let is_last = last.get(key) == Some(offset);
            // The record that replaces it may have been lost.
            let excuse = log.lost(0);
            (topic.facts.judges("records compacted away", excuse) && is_last).then(|| {
                let what = format!(
                    "node {node} leaves out offset {offset}, the last record of {}",
                    key.escape_ascii()
                );
                violation(what, &[seen.request])
            })
        },
    )
}

fn may_expire(topic: &Topic<'_>, log: &Log, until_us: u64) -> Option<Excuse> {
    Excuse::Expired.when(topic.facts.may_expire(log.id, topic.facts.history.wall_ms, until_us))
}

/// A gap where neither retention nor a deletion has taken anything.
fn false_gap(topic: &Topic<'_>, log: &Log, gap: &Stretch) -> Option<Violation> {
    let (facts, at_us) = (topic.facts, gap.during_us.end);
    let may_lack = facts.has_only_copy_damaged(log.id);
    let is_deleted = gap.offsets.end <= topic.history.deleted(log.partition, at_us);
    let excuse = log.lost(0).or(may_expire(topic, log, at_us)).or(Excuse::DiskGone.when(may_lack));
    (facts.judges("gaps", excuse) && (!is_deleted || gap.offsets.is_empty())).then(|| {
        let what = format!(
            "node {} reports a gap of the offsets {:?} for no reason",
            gap.node, gap.offsets
        );
        topic.violation(Guarantee::Gap, (log.partition, at_us), &what, &[])
    })
}

/// A consumer that has ended before a batch which was acknowledged when it began.
fn early_end(topic: &Topic<'_>, log: &Log, ending: &Ending) -> Option<Violation> {
    let Ending { node, from_us, partition, next } = *ending;
    topic.facts.judges("consumers at the end", log.lost(from_us)).then_some(())?;
    let writes = topic.history.writes.iter().filter(|it| it.partition == partition);
    writes.filter(|write| log.lost(write.from_us()).is_none()).find_map(|write| {
        let is_missed = write.attempts.iter().any(|attempt| match attempt.outcome {
            Outcome::Placed { offset: Some(offset), .. } => {
                attempt.to_us <= Some(from_us) && next < offset + write.records.len() as u64
            }
            _ => false,
        });
        is_missed.then(|| {
            let what = format!(
                "a consumer of node {node} has ended at offset {next}, before an acknowledged batch"
            );
            topic.violation(Guarantee::OneLog, (partition, from_us), &what, &[write.request])
        })
    })
}

/// A replica whose log is shorter than another's in the end.
fn behind(topic: &Topic<'_>, log: &Log) -> Option<Violation> {
    let history = topic.facts.history;
    topic
        .facts
        .judges("ends of logs", Excuse::Unhealed.when(history.healed_at_us.is_none()))
        .then_some(())?;
    let (node, end) = log.ends.iter().find(|(_, end)| *end < log.end())?;
    let what = format!("it ends at offset {end} on node {node}, and at {} on another", log.end());
    Some(topic.violation(Guarantee::OneLog, (log.partition, history.ended_us), &what, &[]))
}

/// A log that takes no batch after everything has healed, or an event that still waits for it.
fn stuck(topic: &Topic<'_>, log: &Log) -> Option<Violation> {
    let history = topic.facts.history;
    let (healed_us, place) = (history.healed_at_us?, (log.partition, history.ended_us));
    let own = topic.history.writes.iter().filter(|it| it.partition == log.partition);
    // A producer that gives up leaves batches that it never sent.
    let mut late = own.filter(|it| !it.attempts.is_empty() && healed_us <= it.from_us());
    if let Some(write) =
        late.find(|it| topic.facts.judges("batches after healing", None) && it.ack().is_none())
    {
        let what = "it takes no batch after everything has healed";
        return Some(topic.violation(Guarantee::Producers, place, what, &[write.request]));
    }
    let (node, stamp) = history
        .replicas
        .iter()
        .find_map(|(node, it)| Some((node, it.waiting.get(&log.id)?.first()?)))?;
    let what = format!("node {node} still offers {stamp} for a cut in the end");
    Some(topic.violation(Guarantee::OneLog, place, &what, &[]))
}

/// An offset that no replica serves in the end.
fn missing(topic: &Topic<'_>, log: &Log) -> Option<Violation> {
    let (facts, at_us) = (topic.facts, topic.facts.history.ended_us);
    let end = log.entries.last_key_value().map_or(0, |(last, _)| last + 1).max(log.end());
    let is_held = |offset: &u64| log.held.iter().any(|it| it.offsets.contains(offset));
    let mut offsets = topic.history.deleted(log.partition, at_us)..end;
    offsets.find_map(|offset| {
        let may_be_gone = !is_held(&offset) && offset < log.end();
        let excuse = may_be_gone.then(|| {
            let is_damaged = facts.has_only_copy_damaged(log.id);
            may_expire(topic, log, at_us).or(log.lost(0)).or(Excuse::DiskGone.when(is_damaged))
        });
        (facts.judges("offsets that stay", excuse.flatten()) && !is_held(&offset)).then(|| {
            let records = Vec::from_iter(log.entries.get(&offset).map(|it| it.seen.request));
            let what = format!("no home replica has offset {offset}");
            topic.violation(Guarantee::Producers, (log.partition, at_us), &what, &records)
        })
    })
}

/// A record that is sent after everything has healed, although it was deleted before.
fn undeleted(topic: &Topic<'_>, log: &Log) -> Option<Violation> {
    let (facts, healed_us) = (topic.facts, topic.facts.history.healed_at_us?);
    let own = topic.history.deletions.iter().filter(|it| it.partition == log.partition);
    let acked = own.filter(|it| it.acked_us.is_some_and(|at_us| at_us < healed_us));
    let deletion = acked.max_by_key(|it| it.before)?;
    // Keyspaces are kept by a majority of all nodes.
    let layouts = facts.history.rings.values().map(|ring| &ring.layout);
    let is_lost =
        layouts.flat_map(|it| facts.losses.of_log(it)).any(|it| deletion.from_us <= *it.end());
    facts.judges("deletions", Excuse::Lost.when(is_lost).or(log.lost(0))).then_some(())?;
    let stretch = topic.history.stretches.iter().find(|it| {
        it.partition == log.partition
            && healed_us <= it.during_us.start
            && it.offsets.start < deletion.before
    })?;
    let what = format!(
        "node {} sends offset {}, though records before {} were deleted",
        stretch.node, stretch.offsets.start, deletion.before
    );
    Some(topic.violation(Guarantee::Delete, (log.partition, stretch.during_us.end), &what, &[]))
}
