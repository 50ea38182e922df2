//! [`LogsReader`]: reads the logs of partitions, from any thread.
//!
//! Invariants:
//!
//! - Events that are archived are read from the archive, all others from the change log.
//! - Readers see decided cuts only, in offset order, and never wait for a write or a sync.
//! - What retention has dropped is passed over: a page starts at the first offset that is served.
//! - An append whose end it has dropped is passed over too.
//! - A page reads each frame of the change log about once, and its memory is bounded by its limits.

use std::sync::Arc;

use starling_clock::Stamp;
use starling_event::{Annotation, LogId, Marks};

use super::archive::ArchiveReader;
use super::index::{Found, Place};
use super::index::{offsets, window};
use super::runs::{DIR, RunReader};
use super::types::{LogPosition, Logged};
use super::{Indexes, read};
use crate::changes::ChangeReader;
use crate::{Change, DiskFile, Error};
use std::ops::Range;

/// Places looked at in one step of a search.
const SEARCH_STEP: usize = 256;

/// Most events, and bytes of them, that are read without waiting.
const RECENT_EVENTS_MAX: usize = 32;
const RECENT_BYTES_MAX: usize = 64 << 10;

/// A part of a log, as [`crate::View::log`] returns it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogSlice {
    /// The first offset, from the requested one on, that this replica serves.
    pub first: u64,
    /// The events from there on, without a gap. A batch may begin before it.
    pub events: Vec<Logged>,
    /// Where the log ends here.
    pub end: LogPosition,
}

/// See the module documentation.
pub(crate) struct LogsReader<F> {
    indexes: Indexes,
    runs: RunReader<F>,
    archive: ArchiveReader<F>,
    changes: ChangeReader<F>,
}

impl<F> Clone for LogsReader<F> {
    fn clone(&self) -> Self {
        let (indexes, runs) = (Arc::clone(&self.indexes), self.runs.clone());
        Self { indexes, runs, archive: self.archive.clone(), changes: self.changes.clone() }
    }
}

/// The places of events.
struct Places {
    /// The first offset that was asked for and has a place, and where that place begins.
    first: u64,
    base: u64,
    events: Vec<Place>,
    /// Where the log ends here.
    end: LogPosition,
}

/// The changes of these places, as the events of a log from `offset` on.
fn place_all(log: LogId, mut offset: u64, changes: Vec<Change>, places: &[Place]) -> Vec<Logged> {
    let logged = changes.into_iter().zip(places).map(|(change, place)| {
        let at = offset;
        offset += u64::from(place.span());
        // A batch of a log that was lost gets into the new one with a single offset.
        if change.event.span() == place.span() {
            Logged { offset: at, marks: place.marks(), change }
        } else {
            Logged::hole(log, at, place.span())
        }
    });
    logged.collect()
}

impl<F: DiskFile> LogsReader<F> {
    pub(super) fn new(
        indexes: Indexes,
        runs: RunReader<F>,
        archive: ArchiveReader<F>,
        changes: ChangeReader<F>,
    ) -> Self {
        Self { indexes, runs, archive, changes }
    }

    /// Events of a log from offset `from` on: at most `limit`, and none after they hold `bytes_max`
    /// bytes.
    ///
    /// # Errors
    /// [`Error::Corrupt`] or a failed read.
    pub(crate) fn read(
        &self,
        log: LogId,
        mut from: u64,
        limit: usize,
        bytes_max: usize,
    ) -> Result<LogSlice, Error> {
        while let Some((first, end)) = self.archived(log, from) {
            // The archive may keep less than the change log does.
            if from < first && self.places(log, from, 0)?.first < first {
                let slice = self.read_changes(log, from, limit, bytes_max)?;
                if slice.first < first && !slice.events.is_empty() {
                    return Ok(slice);
                }
            }
            let left = usize::try_from(end.next - first).unwrap_or(usize::MAX);
            match self.archive.events(log, first, limit.min(left), bytes_max) {
                // It ends within a batch.
                Ok((same, events)) if events.is_empty() && same == first => break,
                Ok((first, events)) if events.is_empty() => from = first,
                Ok((first, mut events)) => {
                    events.retain(|logged| logged.offset < end.next);
                    return Ok(LogSlice { first, events, end });
                }
                // It has just been removed.
                Err(Error::Gap { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        self.read_changes(log, from, limit, bytes_max)
    }

    /// The rest of a log from offset `from` on, if that is short and in memory, and no lock is in the way.
    pub(crate) fn read_recent(
        &self,
        log: LogId,
        from: u64,
        limit: usize,
        bytes_max: usize,
    ) -> Option<LogSlice> {
        let indexes = self.indexes.try_read().ok()?;
        let index = indexes.get(&log).filter(|index| index.first() <= from)?;
        let Found::Places(first, places) = index.find(from, limit.min(RECENT_EVENTS_MAX)) else {
            return None;
        };
        let end = index.end;
        drop(indexes);
        let is_archived = self.archive.range(log).is_some_and(|(_, next)| from < next);
        if first != from || from + offsets(&places) != end.next || is_archived {
            return None;
        }
        let sequences: Vec<u64> = places.iter().map(|place| place.sequence()).collect();
        let changes = self.changes.pick_recent(&sequences, bytes_max.min(RECENT_BYTES_MAX))?;
        Some(LogSlice { first, events: place_all(log, first, changes, &places), end })
    }

    /// Where a log ends here.
    pub(crate) fn end(&self, log: LogId) -> LogPosition {
        read(&self.indexes).get(&log).map(|index| index.end).unwrap_or_default()
    }

    /// The offset before which consumers have deleted the records of a log.
    pub(crate) fn start(&self, log: LogId) -> u64 {
        self.archive.start(log)
    }

    /// The first offset from `from` on that is in the archive, and where the log ends here; `None`
    /// if the archive ends before `from`.
    fn archived(&self, log: LogId, from: u64) -> Option<(u64, LogPosition)> {
        let (first, next) = self.archive.range(log)?;
        // After a crash or a repair, the log here may end within its archive.
        let end = read(&self.indexes).get(&log)?.end;
        let first = from.max(first);
        (first < next.min(end.next)).then_some((first, end))
    }

    /// As [`Self::read`], from the change log alone.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub(super) fn read_changes(
        &self,
        log: LogId,
        mut from: u64,
        limit: usize,
        bytes_max: usize,
    ) -> Result<LogSlice, Error> {
        loop {
            let Places { first, base, events: places, end } = self.places(log, from, limit)?;
            let (first_change, end_change) = self.changes.range();
            let is_gone = |place: &&Place| place.sequence() < first_change;
            let gone = places.iter().take_while(is_gone).count();
            let offset = base + offsets(&places[..gone]);
            let first = first.max(offset);
            if 0 < gone && gone == places.len() {
                from = first;
                continue;
            }
            let changes = places[gone..].iter().map(|place| place.sequence());
            let is_there = |change: &u64| (first_change..end_change).contains(change);
            let changes: Vec<u64> = changes.take_while(is_there).collect();
            let changes = match self.changes.pick(&changes, bytes_max) {
                // Retention has just dropped some.
                Err(Error::Gap { .. }) => continue,
                result => result?,
            };
            let mut events = place_all(log, offset, changes, &places[gone..]);
            if let Some(left) = self.before_torn(log, &events, first_change)? {
                if left == 0 {
                    from = events.last().map_or(offset, Logged::next);
                    continue;
                }
                events.truncate(left);
            }
            return Ok(LogSlice { first, events, end });
        }
    }

    /// If retention has dropped a later part of the append in which a page ends: how many events come
    /// before that append. Changes go in the order in which they came, and copies come in any.
    fn before_torn(
        &self,
        log: LogId,
        events: &[Logged],
        first_change: u64,
    ) -> Result<Option<usize>, Error> {
        let Some(last) = events.last() else { return Ok(None) };
        let part = Annotation::of(&last.change.event.attributes).part;
        if part.after == 0 || last.marks.has(Marks::LATE) {
            return Ok(None);
        }
        let rest = self.places(log, last.next(), part.after.into())?.events;
        let is_torn = rest.iter().any(|place| place.sequence() < first_change);
        Ok(is_torn.then(|| events.len().saturating_sub(usize::from(part.before) + 1)))
    }

    /// The offset of the first event that is stamped `stamp` or later and not marked late; the end
    /// of the log if there is none.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub(crate) fn seek(&self, log: LogId, stamp: Stamp) -> Result<u64, Error> {
        let Places { first, end, .. } = self.places(log, 0, 0)?;
        let first = self.archived(log, 0).map_or(first, |(archived, _)| archived.min(first));
        // Events that are not late are in stamp order.
        let (mut low, mut high) = (first, end.next);
        while low < high {
            let middle = u64::midpoint(low, high);
            match self.next_on_time(log, middle, high)? {
                Some((offsets, found)) if found < stamp => low = offsets.end,
                _ => high = middle,
            }
        }
        let found = self.next_on_time(log, low, end.next)?;
        let Some((offsets, last)) = found else { return Ok(end.next) };
        // Each offset of a batch has a tick of its own.
        let later = last.time.packed().saturating_sub(stamp.time.packed())
            + u64::from(stamp.node <= last.node);
        Ok(offsets.end.saturating_sub(later.max(1)).max(offsets.start))
    }

    /// Offsets and stamp of the first event from `from` on, and before `until`, that is not late.
    fn next_on_time(
        &self,
        log: LogId,
        mut from: u64,
        until: u64,
    ) -> Result<Option<(Range<u64>, Stamp)>, Error> {
        while from < until {
            if self.archived(log, from).is_some() {
                let LogSlice { first, events, .. } = self.read(log, from, SEARCH_STEP, 1)?;
                let on_time = events.iter().find(|it| !it.marks.has(Marks::LATE));
                if let Some(logged) = on_time {
                    let offsets = logged.offset.max(first)..logged.next();
                    return Ok(
                        (offsets.start < until).then_some((offsets, logged.change.event.stamp))
                    );
                }
                from = events.last().map_or(first.max(from + 1), Logged::next);
                continue;
            }
            let Places { first, base, events: places, .. } = self.places(log, from, SEARCH_STEP)?;
            let (first_change, end_change) = self.changes.range();
            let mut next = base;
            for place in &places {
                let offsets = next.max(first)..next + u64::from(place.span());
                next = offsets.end;
                let is_there = (first_change..end_change).contains(&place.sequence());
                if until <= offsets.start || place.marks().has(Marks::LATE) || !is_there {
                    continue;
                }
                match self.changes.pick(&[place.sequence()], 0) {
                    Err(Error::Gap { .. }) => {}
                    found => return Ok(found?.first().map(|change| (offsets, change.event.stamp))),
                }
            }
            if places.is_empty() {
                break;
            }
            from = next;
        }
        Ok(None)
    }

    /// Places from offset `from` on, or from the first one that is kept.
    fn places(&self, log: LogId, from: u64, limit: usize) -> Result<Places, Error> {
        let mut missing = None;
        loop {
            let (first, found, end) = {
                let indexes = read(&self.indexes);
                let Some(index) = indexes.get(&log) else {
                    let end = LogPosition::default();
                    return Ok(Places { first: from, base: from, events: Vec::new(), end });
                };
                let first = from.max(index.first());
                (first, index.find(first, limit), index.end)
            };
            let run = match found {
                Found::Places(base, events) => return Ok(Places { first, base, events, end }),
                Found::Run(run) => run,
            };
            match self.runs.places(run.record) {
                Ok((run_first, places)) if run_first == run.first => {
                    let (base, events) = window(run_first, &places, first, limit);
                    return Ok(Places { first, base, events, end });
                }
                // It was removed meanwhile, and the index begins later.
                Err(Error::Gap { .. }) if missing != Some(run.record) => {
                    missing = Some(run.record);
                }
                Ok(_) | Err(Error::Gap { .. }) => {
                    return Err(Error::corrupt(DIR, 0, "a run is not where the index says"));
                }
                Err(error) => return Err(error),
            }
        }
    }
}
