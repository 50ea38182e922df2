//! [`Holding`] tracks where this replica keeps each offset of one log. It does no IO.
//!
//! An offset is *removed* (by its keyspace's rules), *archived*, *recent* (only in the change log),
//! or *missing*. A missing offset is *lacking* while another replica may have it, and *lost* once
//! no other replica had it either.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use starling_clock::Stamp;

use super::offset_set::OffsetSet;
use super::removed_tail::RemovedTail;
use super::segment::Stored;
use crate::partition_log::index::Place;

/// Maximum number of events in a [`Chunk`].
const CHUNK_EVENTS: usize = if cfg!(test) { 8 } else { 1024 };

/// Consecutive recent events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Chunk {
    pub(super) offsets: Range<u64>,
    /// The lowest sequence number among the events. Because of late events, that is not always the
    /// first event's.
    pub(super) least: u64,
    /// How many more events may be added to the chunk.
    pub(super) room: usize,
}

/// The average size of recent offsets.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sample {
    pub(super) offset_bytes: u64,
    /// The size is sampled again once the log has reached this offset.
    pub(super) until: u64,
}

/// The position of a byte in an archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Position {
    /// The first offset of the segment that contains the byte.
    pub(super) segment: u64,
    pub(super) byte: u64,
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Holding {
    /// The offset that the log's next event will get.
    pub(super) next: u64,
    /// The archive's segments, in offset order and without overlaps.
    pub(super) segments: Vec<Arc<Stored>>,
    /// The recent events, in offset order and without overlaps.
    pub(super) chunks: VecDeque<Chunk>,
    /// Retention has removed the offsets before this one.
    pub(super) expired: u64,
    pub(super) removed_tail: RemovedTail,
    /// A client's `DeleteRecords` request has removed the offsets before this one, which may be in
    /// the middle of a batch.
    pub(super) deleted: u64,
    /// The lost offsets, in order and without overlaps.
    pub(super) lost: Vec<Range<u64>>,
    /// The stamp of the first event, if that is known.
    pub(super) oldest: Option<Stamp>,
    /// Set if the log had only holes when it ended at this offset. Until it grows, nothing can expire.
    pub(super) eventless_at: Option<u64>,
    pub(super) sample: Sample,
    /// See [`Self::known_offset_at`].
    pub(super) looked_up: Option<(Position, u64)>,
    /// The log is compacted up to this offset: before it, each key has one record, apart from the
    /// postponed ones.
    pub(super) compacted: u64,
    pub(super) postponed: Postponed,
    /// The lowest offset that was archived since the latest pass of compaction began, or `u64::MAX`
    /// if none was. That pass may have missed the records from there on.
    pub(super) lowest_added: u64,
}

/// Replaced records that a compaction has found, and left for a later pass to remove.
#[derive(Clone, Debug, Default)]
pub(super) struct Postponed {
    pub(super) offsets: OffsetSet,
    /// The pass that compacts the log up to this offset removes them at the latest.
    pub(super) until: u64,
}

impl Holding {
    /// The first offset that is not removed.
    pub(super) fn start(&self) -> u64 {
        self.expired.max(self.deleted)
    }

    /// Removes the offsets before `start`; returns whether there were any.
    pub(super) fn expire(&mut self, start: u64) -> bool {
        let has_moved = self.expired < start;
        if has_moved {
            self.expired = start;
            self.forget_removed();
        }
        has_moved
    }

    pub(super) fn set_deleted(&mut self, start: u64) {
        if std::mem::replace(&mut self.deleted, start) != start {
            self.forget_removed();
        }
    }

    fn forget_removed(&mut self) {
        let start = self.start();
        self.chunks.retain(|chunk| start < chunk.offsets.end);
        self.lost.retain(|lost| start < lost.end);
        self.oldest = None;
    }

    /// Adds the events at `places`, from offset `first` on. Returns whether none of the log's new
    /// offsets is missing.
    pub(super) fn extend(
        &mut self,
        first: u64,
        places: &[Place],
        is_gone: impl Fn(u64) -> bool,
    ) -> bool {
        let mut is_whole = first == self.next;
        let mut free = self.unarchived(first);
        self.next = first;
        for place in places {
            let offsets = self.next..self.next + u64::from(place.span());
            self.next = offsets.end;
            if free.end <= offsets.start {
                free = self.unarchived(offsets.start);
            }
            if offsets.end <= free.start.max(self.start()) {
                continue;
            }
            let least = place.sequence();
            match self.chunks.back_mut() {
                _ if is_gone(least) => is_whole = false,
                Some(last) if last.room > 0 && last.offsets.end == offsets.start => {
                    last.offsets.end = offsets.end;
                    last.least = last.least.min(least);
                    last.room -= 1;
                }
                _ => self.chunks.push_back(Chunk { offsets, least, room: CHUNK_EVENTS - 1 }),
            }
        }
        is_whole
    }

    /// Replaces a chunk with its uncopied `rest`, which ends at the same offset.
    pub(super) fn shorten(&mut self, rest: Chunk) {
        match self.chunks.binary_search_by_key(&rest.offsets.end, |chunk| chunk.offsets.end) {
            Ok(at) if rest.offsets.is_empty() => _ = self.chunks.remove(at),
            Ok(at) => self.chunks[at] = rest,
            Err(_) => {}
        }
    }

    /// The segments that end after `offset`.
    pub(super) fn segments_from(&self, offset: u64) -> &[Arc<Stored>] {
        &self.segments[self.segments.partition_point(|it| it.offsets.end <= offset)..]
    }

    /// The first range of offsets at or after `from` that no segment covers.
    pub(super) fn unarchived(&self, mut from: u64) -> Range<u64> {
        for segment in self.segments_from(from) {
            if from < segment.offsets.start {
                return from..segment.offsets.start;
            }
            from = segment.offsets.end;
        }
        from..u64::MAX
    }

    /// Adds a segment, or replaces the segment that begins at the same offset.
    pub(super) fn put(&mut self, segment: Stored) {
        match self.segments.binary_search_by_key(&segment.offsets.start, |it| it.offsets.start) {
            Ok(at) => self.segments[at] = Arc::new(segment),
            Err(at) => self.segments.insert(at, Arc::new(segment)),
        }
    }

    /// The first offset of the oldest segment, if all offsets of that segment are removed.
    pub(super) fn dead_segment(&self) -> Option<u64> {
        self.segments.first().filter(|it| it.offsets.end <= self.start()).map(|it| it.offsets.start)
    }

    pub(super) fn archived_bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.bytes).sum()
    }

    /// The ranges of recent offsets, without those that are removed.
    pub(super) fn recent(&self) -> impl Iterator<Item = Range<u64>> {
        self.chunks.iter().map(|chunk| chunk.offsets.start.max(self.start())..chunk.offsets.end)
    }

    pub(super) fn recent_offsets(&self) -> u64 {
        self.recent().map(|it| it.end - it.start).sum()
    }

    /// The estimated size of the recent events, before compression.
    pub(super) fn recent_bytes(&self) -> u64 {
        self.recent_offsets() * self.sample.offset_bytes
    }

    /// Where the last `bytes` bytes of archived events begin, or an earlier place; `None` if there are fewer.
    pub(super) fn before_last(&self, mut bytes: u64) -> Option<Position> {
        for segment in self.segments.iter().rev() {
            if let Some(byte) = segment.event_bytes().checked_sub(bytes) {
                return Some(Position { segment: segment.offsets.start, byte });
            }
            bytes -= segment.event_bytes();
        }
        None
    }

    /// The offset at `position`, if that is the position that was looked up last.
    pub(super) fn known_offset_at(&self, position: Position) -> Option<u64> {
        self.looked_up.filter(|(known, _)| *known == position).map(|(_, offset)| offset)
    }

    pub(super) fn missing(&self) -> Vec<Range<u64>> {
        self.missing_beside(&[])
    }

    pub(super) fn lacking(&self) -> Vec<Range<u64>> {
        self.missing_beside(&self.lost)
    }

    fn missing_beside(&self, others: &[Range<u64>]) -> Vec<Range<u64>> {
        let archived = self.segments.iter().map(|segment| segment.offsets.clone());
        uncovered(self.start()..self.next, archived.chain(self.recent()).chain(others.to_vec()))
    }

    /// Marks these offsets as lost: no replica has them.
    pub(super) fn lose(&mut self, offsets: Range<u64>) {
        let all = self.start()..self.next;
        let others = uncovered(all.clone(), self.lost.drain(..).chain([offsets]));
        self.lost = uncovered(all, others.into_iter());
    }

    /// Unmarks lost offsets that this replica has again. Returns whether `lost` changed.
    pub(super) fn forget_found(&mut self) -> bool {
        let before = std::mem::take(&mut self.lost);
        self.lost = self.missing_beside(&self.missing_beside(&before));
        self.lost != before
    }
}

/// The parts of `all` that are in none of `ranges`, in order.
fn uncovered(mut all: Range<u64>, ranges: impl Iterator<Item = Range<u64>>) -> Vec<Range<u64>> {
    let mut ranges: Vec<Range<u64>> = ranges.filter(|range| !range.is_empty()).collect();
    ranges.sort_by_key(|range| range.start);
    let mut parts = Vec::new();
    for range in ranges {
        parts.push(all.start..range.start.min(all.end));
        all.start = all.start.max(range.end);
    }
    parts.push(all);
    parts.retain(|part| !part.is_empty());
    parts
}

#[cfg(test)]
mod tests {
    use starling_event::Marks;

    use super::*;

    #[test]
    fn an_offset_is_lacking_until_it_is_archived_removed_or_lost() {
        let places = [7, 0, 9, 2, 8].map(|sequence| Place::new(sequence, Marks::NONE));
        let mut holding = Holding::default();
        assert!(!holding.extend(10, &places, |change| change < 5));
        assert_eq!(holding.lacking(), [0..10, 11..12, 13..14]);
        holding.put(Stored { offsets: 4..6, ..Stored::default() });
        holding.expire(2);
        holding.lose(11..12);
        holding.lose(8..10);
        assert_eq!(holding.lacking(), [2..4, 6..8, 13..14]);
        assert_eq!(holding.missing(), [2..4, 6..10, 11..12, 13..14]);
    }
}
