//! Judges what the queue of a keyspace hands out, and how its jobs end (G28).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::super::failure::{Outcome, ensure};
use super::super::model::{Record, Space};
use super::super::retention::Retention;
use super::{Entry, Event, identify};

/// What has become of a job that was handed out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::life) enum Fate {
    /// It has to come again. Its event is of the write with this serial number.
    Unfinished(Option<usize>),
    /// It was given up, but the answer did not say that this has counted.
    PerhapsDead,
    Dead,
    /// It was acknowledged, or its dead letter was dropped.
    Done,
}

/// The model of a queue.
#[derive(Clone, Debug, Default)]
pub(in crate::life) struct Jobs {
    /// By partition and offset.
    pub(in crate::life) fates: BTreeMap<(u32, u64), Fate>,
    /// The key of each job in `fates`, which decides the job's partition after a growth.
    keys: BTreeMap<(u32, u64), Bytes>,
    /// The offset of the job of each write that was handed out, by the write's serial number. The log
    /// may drop that event before any other reader has seen it.
    of_writes: BTreeMap<usize, u64>,
    /// The jobs whose events repeat a write, by partition and offset. They do not stand in for the
    /// write's first job.
    repeats: BTreeSet<(u32, u64)>,
    /// The offset of the latest job, by partition and key.
    latest: BTreeMap<(u32, Bytes), u64>,
}

impl Jobs {
    /// Moves the jobs to the places that they have once their keyspace has grown.
    pub(in crate::life) fn split(&mut self, partition_of: impl Fn(&[u8]) -> u32) {
        let Self { fates, keys, repeats, latest, .. } = self;
        let before = std::mem::take(keys);
        let moved = |place: (u32, u64)| (partition_of(&before[&place]), place.1);
        *fates = fates.iter().map(|(place, fate)| (moved(*place), *fate)).collect();
        *keys = before.iter().map(|(place, key)| (moved(*place), key.clone())).collect();
        *repeats = repeats.iter().copied().map(moved).collect();
        let by_child =
            |((_, key), offset): ((u32, Bytes), u64)| ((partition_of(&key), key), offset);
        *latest = std::mem::take(latest).into_iter().map(by_child).collect();
    }
}

/// Dead letters by partition and offset, with their events if those are still kept.
pub(in crate::life) type Letters = BTreeMap<(u32, u64), Option<Event>>;

fn may_be_lost(record: &Record) -> bool {
    record.may_go || record.may_give_way
}

/// The queue is ordered, so a repeat of a write is a job if it gives its key the write's value again.
fn is_job(entry: &Entry) -> bool {
    !entry.is_again || !entry.is_hidden
}

/// Judges a job that was handed out, and enters it into the model.
pub(in crate::life) fn hand_out(
    space: &mut Space,
    partition: u32,
    key: &Bytes,
    job: &Entry,
) -> Outcome {
    let offset = job.offset;
    let place = format!("the job at offset {offset} of partition {partition}");
    identify(space, &job.event).map_err(|problem| problem.at(&place))?;
    ensure(is_job(job), || format!("{place} repeats a write, and is hidden"))?;
    space.jobs.keys.insert((partition, offset), key.clone());
    let fate = space.jobs.fates.insert((partition, offset), Fate::Unfinished(job.event.serial));
    ensure(!matches!(fate, Some(Fate::Done | Fate::Dead)), || {
        format!("{place} was finished, and comes again")
    })?;
    if job.is_again {
        space.jobs.repeats.insert((partition, offset));
    } else {
        space.jobs.of_writes.extend(job.event.serial.map(|serial| (serial, offset)));
    }
    let before = space.jobs.latest.insert((partition, key.clone()), offset);
    let Some(before) = before.filter(|before| *before != offset) else { return Ok(()) };
    ensure(before < offset, || format!("{place} comes after offset {before} of its key"))?;
    let Fate::Unfinished(serial) = space.jobs.fates[&(partition, before)] else { return Ok(()) };
    ensure(serial.is_some_and(|serial| may_be_lost(&space.records[serial])), || {
        format!("{place} overtakes the unfinished offset {before} of its key")
    })
}

/// The dead letters are the jobs that were given up.
pub(in crate::life) fn dead_letters(space: &mut Space, letters: &Letters) -> Outcome {
    for (place, event) in letters {
        let title = format!("the dead letter at {place:?}");
        if let Some(event) = event {
            identify(space, event).map_err(|problem| problem.at(&title))?;
        }
        let fate = space.jobs.fates.insert(*place, Fate::Dead);
        ensure(matches!(fate, Some(Fate::Dead | Fate::PerhapsDead)), || {
            format!("{title} is of a job that was not given up: {fate:?}")
        })?;
    }
    let mut dead = space.jobs.fates.iter().filter(|(_, fate)| **fate == Fate::Dead);
    let missing = dead.find(|(place, _)| !letters.contains_key(place));
    ensure(missing.is_none(), || format!("a dead letter is missing: {missing:?}"))
}

/// Judges a partition in which the queue has passed all `entries`, and counts `lost` jobs. Each write
/// is done or dead, unless retention could take it and the queue has counted that.
pub(in crate::life) fn finished(
    space: &Space,
    partition: u32,
    entries: &[Entry],
    lost: u64,
) -> Outcome {
    let is_finished = |offset: &u64| {
        matches!(space.jobs.fates.get(&(partition, *offset)), Some(Fate::Done | Fate::Dead))
    };
    // Expiries, the deletes of erasures and repeats are jobs too, but no writes of the model.
    let others =
        entries.iter().filter(|it| is_job(it) && (it.event.serial.is_none() || it.is_again));
    let mut skipped: BTreeSet<u64> =
        others.map(|it| it.offset).filter(|offset| !is_finished(offset)).collect();
    for record in space.log(partition) {
        let handed_out = space.jobs.of_writes.get(&record.serial);
        let offsets = record.events.iter().chain(&record.offset).chain(handed_out);
        let is_done = |it: &u64| is_finished(it) && !space.jobs.repeats.contains(&(partition, *it));
        if let Some(&first) = offsets.clone().min().filter(|_| !offsets.clone().any(is_done)) {
            ensure(may_be_lost(record), || {
                format!("the queue has skipped offset {first} of partition {partition}")
            })?;
            skipped.insert(first);
        }
    }
    ensure(lost == 0 || space.log(partition).any(may_be_lost), || {
        format!("the queue has lost {lost} jobs of partition {partition}, whose log keeps all")
    })?;
    // What compaction removes before the queue has read it is no job.
    ensure(skipped.len() as u64 <= lost || space.retention == Retention::Compacted, || {
        format!("the queue has skipped {skipped:?} in partition {partition}, and counts {lost}")
    })
}
