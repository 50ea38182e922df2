//! [`LogsReader`]: reads the logs of partitions, from any thread.
//!
//! Invariants:
//!
//! - Events that are archived are read from the archive, all others from the change log.
//! - Readers see decided cuts only, in offset order, and never wait for a write or a sync.
//! - What is not here is passed over: a page starts at the first offset that is served.
//! - An append whose end is not here is passed over too.
//! - A page reads each frame of the change log about once, and its memory is bounded by its limits.

use std::collections::BTreeMap;
use std::sync::Arc;

use starling_clock::Stamp;
use starling_event::{Annotation, LogId, Marks};

use super::archive::{RemovedTail, Store};
use super::index::{Found, Index, Place, offsets, window};
use super::runs::{DIR, RunReader};
use super::types::{LogPosition, Logged};
use super::{Indexes, read};
use crate::changes::ChangeReader;
use crate::erasures::Erasures;
use crate::log::Kept;
use crate::{Change, Error};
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
    /// Where the log ends here. While the replica catches up, `up_to` is zero.
    pub end: LogPosition,
}

/// See the module documentation.
#[derive(Clone)]
pub(crate) struct LogsReader {
    indexes: Indexes,
    runs: RunReader,
    pub(super) archive: Arc<Store>,
    pub(super) changes: ChangeReader,
}

/// The places of events.
pub(super) struct Places {
    /// The first offset that was asked for and has a place, and where that place begins.
    first: u64,
    pub(super) base: u64,
    pub(super) events: Vec<Place>,
    /// Where the log ends here.
    end: LogPosition,
}

/// The changes of these places, as the events of a log from `offset` on.
pub(super) fn place_all(
    log: LogId,
    mut offset: u64,
    changes: impl IntoIterator<Item = Change>,
    places: &[Place],
) -> impl Iterator<Item = Logged> {
    changes.into_iter().zip(places).map(move |(change, place)| {
        let at = offset;
        offset += u64::from(place.span());
        // A batch of a log that was lost gets into the new one with a single offset.
        if change.event.span() == place.span() {
            Logged { offset: at, marks: place.marks(), change }
        } else {
            Logged::hole(log, at, place.span())
        }
    })
}

impl LogsReader {
    pub(super) fn new(
        indexes: Indexes,
        runs: RunReader,
        archive: Arc<Store>,
        changes: ChangeReader,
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
        // Where the page begins if a batch covers all offsets from there: a repair may have split its records.
        let wanted = from;
        loop {
            let end = read(&self.indexes).get(&log).map_or_default(Index::served_end);
            if let Some(segment) = self.archived(log, from).filter(|it| it.start == from) {
                let mut events = self.archive.read(log, from, limit, bytes_max)?;
                events.retain(|logged| logged.offset < end.next);
                if let Some(first) = events.first().map(|logged| logged.offset.max(wanted)) {
                    events.truncate(limit);
                    return Ok(LogSlice { first, events, end });
                }
                if from < end.next {
                    from = segment.end;
                }
                continue;
            }
            let slice = self.read_changes(log, from, limit, bytes_max)?;
            // This comes second, since the change log may have handed the events over just now.
            match self
                .archived(log, from)
                .filter(|it| from < slice.first && it.start <= slice.first)
            {
                Some(segment) => from = segment.start,
                None => return Ok(slice),
            }
        }
    }

    /// As [`Self::read`], but first from the change log: a replica that is a little behind needs every event, even
    /// if readers no longer get it.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub(crate) fn read_for_replica(
        &self,
        log: LogId,
        from: u64,
        limit: usize,
        bytes_max: usize,
    ) -> Result<LogSlice, Error> {
        let is_recent = |it: Places| {
            it.first == from
                && it.events.iter().any(|it| !self.changes.kept().is_gone(it.sequence()))
        };
        if self.places(log, from, 1).is_ok_and(is_recent)
            && let Ok(slice) = self.read_changes(log, from, limit, bytes_max)
            && slice.first == from
            && !slice.events.is_empty()
        {
            return Ok(slice);
        }
        self.read(log, from, limit, bytes_max)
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
        let end = index.served_end();
        drop(indexes);
        let is_archived = self.archive.archived(log, from).is_some();
        if first != from || from + offsets(&places) != end.next || is_archived {
            return None;
        }
        let sequences: Vec<u64> = places.iter().map(|place| place.sequence()).collect();
        let changes = self.changes.pick_recent(&sequences, bytes_max.min(RECENT_BYTES_MAX))?;
        Some(LogSlice { first, events: place_all(log, first, changes, &places).collect(), end })
    }

    /// The node's erasures. It does not apply them itself.
    pub(crate) fn erasures(&self) -> &Erasures {
        &self.archive.erasures
    }

    /// Where a log ends here.
    pub(crate) fn end(&self, log: LogId) -> LogPosition {
        read(&self.indexes).get(&log).map_or_default(|index| index.end)
    }

    /// Where each log ends here.
    pub(super) fn ends(&self) -> BTreeMap<LogId, u64> {
        read(&self.indexes).iter().map(|(log, index)| (*log, index.end.next)).collect()
    }

    /// The first offset of a log that its keyspace has not removed.
    pub(crate) fn start(&self, log: LogId) -> u64 {
        self.archive.start(log)
    }

    /// See [`crate::View::removed_tail`].
    pub(crate) fn removed_tail(&self, log: LogId) -> RemovedTail {
        self.archive.removed_tail(log)
    }

    /// See [`crate::View::log_offsets`].
    pub(crate) fn offsets(&self, log: LogId) -> Range<u64> {
        self.archive.first_kept(log)..self.end(log).next
    }

    /// Whether some of these offsets are not here, and may be at another replica.
    pub(crate) fn lacks(&self, log: LogId, offsets: Range<u64>) -> bool {
        self.archive.lacks(log, offsets)
    }

    /// The next offsets from `from` on that are in one segment of the archive.
    fn archived(&self, log: LogId, from: u64) -> Option<Range<u64>> {
        // A page of another replica is archived before the log has it.
        let offsets = self.archive.archived(log, from)?;
        Some(offsets.start..offsets.end.min(self.end(log).next)).filter(|it| !it.is_empty())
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
        let mut count = limit;
        loop {
            let Places { first, base, events: places, end } = self.places(log, from, count)?;
            let (kept, (_, end_change)) = (self.changes.kept(), self.changes.range());
            let is_gone = |place: &&Place| kept.is_gone(place.sequence());
            let gone = places.iter().take_while(is_gone).count();
            let offset = base + offsets(&places[..gone]);
            let first = first.max(offset);
            if gone > 0 && gone == places.len() {
                (from, count) = (first, usize::MAX);
                continue;
            }
            let changes = places[gone..].iter().take(limit).map(|place| place.sequence());
            let is_there = |change: &u64| *change < end_change && !kept.is_gone(*change);
            let changes: Vec<u64> = changes.take_while(is_there).collect();
            let changes = match self.changes.pick(&changes, bytes_max) {
                // Retention has just dropped some.
                Err(Error::Gap { .. }) => continue,
                result => result?,
            };
            let mut events: Vec<Logged> =
                place_all(log, offset, changes, &places[gone..]).collect();
            if let Some(left) = self.before_torn(log, &events, &kept)? {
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
        kept: &Kept,
    ) -> Result<Option<usize>, Error> {
        let Some(last) = events.last() else { return Ok(None) };
        let part = Annotation::of(&last.change.event.attributes).part;
        if part.after == 0 || last.marks.has(Marks::LATE) {
            return Ok(None);
        }
        let rest = self.places(log, last.next(), part.after.into())?.events;
        let is_archived = |offset| self.archived(log, offset).is_some_and(|it| it.start == offset);
        let mut rest = rest.iter().zip(last.next()..);
        let is_torn =
            rest.any(|(place, offset)| kept.is_gone(place.sequence()) && !is_archived(offset));
        Ok(is_torn.then(|| events.len().saturating_sub(usize::from(part.before) + 1)))
    }

    /// The offset of the first event that is stamped `stamp` or later and not marked late; the end
    /// of the log if there is none.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub(crate) fn seek(&self, log: LogId, stamp: Stamp) -> Result<u64, Error> {
        if stamp.time == Stamp::MAX.time {
            return Ok(self.end(log).next);
        }
        self.seek_from(log, self.after_older(log, stamp)?, stamp)
    }

    /// The offset after the last event here that is stamped before `stamp` and not marked late; 0 if there is none.
    /// All events before it are older too.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub(crate) fn after_older(&self, log: LogId, stamp: Stamp) -> Result<u64, Error> {
        // Events that are not late are in stamp order.
        let (mut low, mut high) = (0, self.end(log).next);
        while low < high {
            let middle = u64::midpoint(low, high);
            match self.next_on_time(log, middle, high)? {
                Some((offsets, found)) if found < stamp => low = offsets.end,
                _ => high = middle,
            }
        }
        Ok(low)
    }

    /// The rest of [`Self::seek`], from [`Self::after_older`] on.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub(crate) fn seek_from(&self, log: LogId, mut from: u64, stamp: Stamp) -> Result<u64, Error> {
        let end = self.end(log);
        let mut found = self.next_on_time(log, from, end.next)?;
        // The log may have grown since.
        while let Some((offsets, _)) = found.as_ref().filter(|(_, found)| *found < stamp) {
            from = offsets.end;
            found = self.next_on_time(log, from, end.next)?;
        }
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
        let mut limit = 1;
        while from < until {
            // The index tells which recent events are late, without a read of each.
            if self.archived(log, from).is_none()
                && let Places { first, base, events, .. } = self.places(log, from, SEARCH_STEP)?
                && let late @ 1.. =
                    events.iter().take_while(|it| it.marks().has(Marks::LATE)).count()
                && first == from
            {
                from = base + offsets(&events[..late]);
                continue;
            }
            let LogSlice { first, events, .. } = self.read(log, from, limit, RECENT_BYTES_MAX)?;
            if let Some(logged) = events.iter().find(|it| !it.marks.has(Marks::LATE)) {
                let offsets = logged.offset.max(first)..logged.next();
                return Ok((offsets.start < until).then_some((offsets, logged.change.event.stamp)));
            }
            (from, limit) = (events.last().map_or(first.max(from + 1), Logged::next), SEARCH_STEP);
        }
        Ok(None)
    }

    /// The first offset of each part of a log's index.
    pub(super) fn run_starts(&self, log: LogId) -> Vec<u64> {
        let indexes = read(&self.indexes);
        let Some(index) = indexes.get(&log) else { return Vec::new() };
        index.runs.iter().map(|run| run.first).chain([index.tail_first()]).collect()
    }

    /// The places of these offsets, which end with an event; fewer if the index begins later.
    pub(super) fn all_places(
        &self,
        log: LogId,
        mut wanted: Range<u64>,
    ) -> Result<Vec<Place>, Error> {
        let mut all = Vec::new();
        while !wanted.is_empty() {
            let limit = usize::try_from(wanted.end - wanted.start).unwrap_or(usize::MAX);
            let Places { first, base, events, .. } = self.places(log, wanted.start, limit)?;
            if events.is_empty() || wanted.start < first {
                all.clear();
            }
            wanted.start = if events.is_empty() { wanted.end } else { base };
            for place in events {
                wanted.start += u64::from(place.span());
                all.extend((wanted.start <= wanted.end).then_some(place));
            }
        }
        Ok(all)
    }

    /// Places from offset `from` on, or from the first one that is kept.
    pub(super) fn places(&self, log: LogId, from: u64, limit: usize) -> Result<Places, Error> {
        let mut missing = None;
        loop {
            let (first, found, end) = {
                let indexes = read(&self.indexes);
                let Some(index) = indexes.get(&log) else {
                    let end = LogPosition::default();
                    return Ok(Places { first: from, base: from, events: Vec::new(), end });
                };
                let first = from.max(index.first());
                (first, index.find(first, limit), index.served_end())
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
