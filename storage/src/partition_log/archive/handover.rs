//! [`Handover`] copies *recent* events, which are only in the change log, to the archives of their
//! logs.
//!
//! Invariants:
//!
//! - An event stops being recent only once its copy is synced, or it has proved unreadable.
//! - Busy logs are read together, so that each frame of the change log is read about once instead
//!   of once per log.
//! - A quiet log's later events are copied early. The log then costs one sync each time the whole
//!   change log is replaced, instead of one per segment.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use starling_event::LogId;

use super::holding::{Chunk, Holding};
use super::sample::offset_bytes;
use crate::partition_log::index::{Place, offsets};
use crate::partition_log::reader::{LogsReader, place_all};
use crate::partition_log::types::Logged;
use crate::{Error, FoundBy};

/// One step reads at most a change log segment's size divided by this.
const STEP_PART: u64 = 4;
/// The later events that one log copies early take at most a step's budget divided by this.
const AHEAD_PART: u64 = 16;
/// Maximum number of chunks that one step reads.
const STEP_CHUNKS_MAX: usize = 256;

/// A chunk to copy, at least up to its last event with a sequence number below `before`.
#[derive(Debug)]
struct Wanted {
    log: LogId,
    offsets: Range<u64>,
    before: u64,
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Handover {
    /// The chunks to copy, oldest changes first. The chunks of one log are in offset order.
    wanted: VecDeque<Wanted>,
    /// For each log, the events that are read but not yet archived, and the uncopied rest of their
    /// chunks.
    read: BTreeMap<LogId, (Vec<Logged>, Vec<Chunk>)>,
    /// The logs with events that could not be read.
    pub(super) damaged: Vec<LogId>,
}

impl Handover {
    /// Plans to copy each log's events with sequence numbers below `before(log)`; `None` if there
    /// are none.
    pub(super) fn plan(
        holdings: &mut BTreeMap<LogId, Holding>,
        before: impl Fn(LogId) -> u64,
    ) -> Option<Self> {
        let mut all = Vec::new();
        for (&log, holding) in holdings {
            let mut before = before(log);
            let mut least = u64::MAX;
            for chunk in holding.chunks.iter_mut().rev() {
                if chunk.least < before {
                    least = least.min(chunk.least);
                    chunk.room = 0;
                    all.push((least, Wanted { log, offsets: chunk.offsets.clone(), before }));
                    // Copy all earlier chunks of the log completely, because an archive without
                    // holes needs fewer files.
                    before = u64::MAX;
                }
            }
        }
        all.sort_unstable_by_key(|(least, it)| (*least, it.log, it.offsets.start));
        let wanted: VecDeque<Wanted> = all.into_iter().map(|(_, wanted)| wanted).collect();
        (!wanted.is_empty()).then(|| Self { wanted, ..Self::default() })
    }

    /// Does one step of the handover; returns whether there is more to do.
    pub(super) fn step(&mut self, reader: &LogsReader) -> Result<bool, Error> {
        let store = &reader.archive;
        match self.read.pop_first() {
            None => self.read_some(reader)?,
            Some((log, (events, rests))) => {
                if let Some(mut files) = store.files_for_job(log) {
                    files.add(log, &events)?;
                    store.change(log, |holding| {
                        for rest in rests {
                            holding.shorten(rest);
                        }
                    });
                }
            }
        }
        Ok(!self.read.is_empty() || !self.wanted.is_empty())
    }

    fn read_some(&mut self, reader: &LogsReader) -> Result<(), Error> {
        let config = &reader.archive.config;
        let budget =
            (config.change_segment_bytes_max / STEP_PART).max(config.tree.work_bytes as u64);
        let mut chosen = Vec::new();
        let mut sequences = Vec::new();
        let mut bytes = 0;
        while bytes < budget
            && chosen.len() < STEP_CHUNKS_MAX
            && let Some(mut wanted) = self.wanted.pop_front()
        {
            let places = self.locate(reader, &mut wanted)?;
            let last = places.iter().rposition(|place| place.sequence() < wanted.before);
            let size = offset_bytes(reader, wanted.log);
            let ahead = bytes + budget / AHEAD_PART;
            let mut count = 0;
            while let Some((place, last)) = places.get(count).zip(last)
                && bytes < if count <= last { budget } else { ahead }
            {
                sequences.push(place.sequence());
                bytes += size * u64::from(place.span());
                count += 1;
            }
            chosen.push((wanted, places, count));
        }
        let bytes_max = usize::try_from(2 * budget).unwrap_or(usize::MAX);
        let mut changes = pick_past_damage(reader, &sequences, bytes_max)?.into_iter();
        let mut unfinished = Vec::new();
        for (mut wanted, places, count) in chosen {
            let (done, rest) = places.split_at(count.min(changes.len()));
            let (events, rests) = self.read.entry(wanted.log).or_default();
            for (place, change) in done.chunks(1).zip(&mut changes) {
                self.damaged.extend(change.is_none().then_some(wanted.log));
                events.extend(place_all(wanted.log, wanted.offsets.start, change, place));
                wanted.offsets.start += offsets(place);
            }
            let least = rest.iter().map(|place| place.sequence()).min().unwrap_or(u64::MAX);
            rests.push(Chunk { offsets: wanted.offsets.clone(), least, room: 0 });
            unfinished.extend((least < wanted.before).then_some(wanted));
        }
        unfinished.into_iter().rev().for_each(|wanted| self.wanted.push_front(wanted));
        Ok(())
    }

    /// Looks up where a chunk's events are in the change log. Moves the start of the chunk past any
    /// removed offsets, so that those are not copied.
    fn locate(
        &mut self,
        reader: &LogsReader,
        Wanted { log, offsets, .. }: &mut Wanted,
    ) -> Result<Vec<Place>, Error> {
        let from = offsets.start.max(reader.archive.start(*log));
        let places = match reader.all_places(*log, from..offsets.end) {
            Err(error @ Error::Corrupt { .. }) => {
                reader.archive.damage.note_error(FoundBy::Work, &error);
                self.damaged.push(*log);
                Vec::new()
            }
            places => places?,
        };
        offsets.start = offsets.end - self::offsets(&places);
        Ok(places)
    }
}

/// Reads changes from the front of `sequences`, up to about `bytes_max` bytes but at least one
/// change. A change that cannot be read is `None`.
fn pick_past_damage(
    reader: &LogsReader,
    sequences: &[u64],
    mut bytes_max: usize,
) -> Result<Vec<Option<crate::Change>>, Error> {
    let pick = |sequences: &[u64], bytes_max| match reader.changes.pick(sequences, bytes_max) {
        Err(error @ (Error::Corrupt { .. } | Error::Gap { .. })) => {
            reader.archive.damage.note_error(FoundBy::Work, &error);
            Ok(Vec::new())
        }
        changes => changes,
    };
    let mut changes: Vec<_> = pick(sequences, bytes_max)?.into_iter().map(Some).collect();
    if changes.is_empty() {
        for sequence in sequences.chunks(1) {
            let change = pick(sequence, 0)?.pop();
            let size = change.as_ref().map_or(0, |change| change.event.data_size());
            changes.push(change);
            let Some(left) = bytes_max.checked_sub(size) else { break };
            bytes_max = left;
        }
    }
    Ok(changes)
}
