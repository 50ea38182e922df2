//! [`LogReader::pick`]: reads records that are scattered over a log.
//!
//! Invariants:
//!
//! - However many records of a frame are wanted, it is read and decompressed about once.
//! - Memory is bounded by three times the requested size, one record and the largest frame, besides
//!   the cache.
//! - A record that takes up most of its frame is not copied.

use std::ops::Range;

use bytes::Bytes;

use super::frame::record_span;
use super::frame_cache::{FrameCache, IndexedFrame};
use super::reader::{LogReader, Place};
use super::record_log::{MARK_DISTANCE, Mark, in_memory};
use super::segment::Segment;
use crate::Error;

/// A record behind this many more frames is looked up instead of reading on.
const FRAMES_FAR: u64 = 8;
/// From this many bytes on, the records so far tell the size of the rest. At most that many are reserved for it.
const LARGE_BUFFER: usize = 256 << 10;
const RESERVE_MAX: usize = 32 << 20;

/// Where a record that was read is.
enum Held {
    /// In the common buffer.
    Copied(Range<usize>),
    Shared(Bytes),
}

/// The records read so far.
struct Picked {
    /// Wanted records by number, each with its place in the result. Those before `next` are done.
    wanted: Vec<(u64, usize)>,
    next: usize,
    /// The result ends before this place.
    end: usize,
    /// One past the last place found.
    reached: usize,
    /// Places in the result, and their records.
    found: Vec<(usize, Held)>,
    buffer: Vec<u8>,
    /// Of all records found.
    bytes: usize,
    bytes_max: usize,
}

impl Picked {
    fn new(numbers: &[u64], bytes_max: usize) -> Self {
        let mut wanted: Vec<(u64, usize)> = numbers.iter().copied().zip(0..).collect();
        wanted.sort_unstable();
        let (end, found) = (numbers.len(), Vec::with_capacity(numbers.len()));
        Self { wanted, next: 0, end, reached: 0, found, buffer: Vec::new(), bytes: 0, bytes_max }
    }

    /// The next record to read.
    fn number(&mut self) -> Option<u64> {
        while let Some(&(number, place)) = self.wanted.get(self.next) {
            if place < self.end {
                return Some(number);
            }
            self.next += 1;
        }
        None
    }

    /// Takes a record of `source` if it is wanted; returns the next one to read.
    fn take(&mut self, number: u64, record: &[u8], source: &Bytes) -> Option<u64> {
        while self.number() == Some(number) {
            let place = self.wanted[self.next].1;
            let held = if 2 * source.len() <= 3 * record.len() {
                Held::Shared(source.slice_ref(record))
            } else {
                let start = self.buffer.len();
                self.reserve(record.len());
                self.buffer.extend_from_slice(record);
                Held::Copied(start..self.buffer.len())
            };
            self.found.push((place, held));
            self.bytes += record.len();
            self.reached = self.reached.max(place + 1);
            self.next += 1;
            if self.bytes_max <= self.bytes {
                self.shorten();
            }
        }
        self.number()
    }

    /// Grows a large buffer to its likely final size at once. Each doubling would take new pages from the kernel.
    fn reserve(&mut self, more: usize) {
        let (len, count) = (self.buffer.len(), self.found.len());
        if LARGE_BUFFER <= len && self.buffer.capacity() < len + more {
            let likely = (len / count).saturating_mul(self.end + self.end / 8).min(self.bytes_max);
            self.buffer.reserve(likely.saturating_sub(len).min(RESERVE_MAX) + more);
        }
    }

    /// Takes the next records for as long as they are in this frame.
    fn take_frame(&mut self, frame: &IndexedFrame) {
        while let Some(number) = self.number()
            && let Some(record) = frame.get(number)
        {
            self.take(number, record, &frame.bytes);
        }
    }

    /// Takes the next records for as long as they are cached; returns whether any were.
    fn take_cached(&mut self, cache: &FrameCache) -> bool {
        let first = self.next;
        while let Some(frame) = self.number().and_then(|number| cache.get(number)) {
            self.take_frame(&frame);
        }
        first < self.next
    }

    /// Takes records from `mark` on, at least the next wanted one: to the end of the segment, or
    /// until the next one is far away.
    fn take_frames(
        &mut self,
        segment: &Segment,
        mark: Mark,
        cache: &FrameCache,
    ) -> Result<(), Error> {
        let frames = segment.frames(mark.offset, mark.number);
        let mut frames = frames.chunked(2 * in_memory(MARK_DISTANCE));
        let first = self.next;
        while let Some(next) = self.number() {
            let offset = frames.offset;
            let Some(frame) = frames.next_frame()? else { break };
            // Large frames have marks of their own, and are costly to pass.
            let is_large = 2 * in_memory(MARK_DISTANCE) < frame.records.len();
            let far = frame.next() + if is_large { 1 } else { FRAMES_FAR * u64::from(frame.count) };
            if next < frame.next() {
                let bad = |_| Error::corrupt(&segment.path, offset, "records of the frame");
                let indexed = IndexedFrame::new(frame).map_err(bad)?;
                self.take_frame(&indexed);
                cache.insert(indexed);
            }
            if first < self.next && self.number().is_some_and(|next| far <= next) {
                break;
            }
        }
        Ok(())
    }

    /// There are enough bytes: reads only what is missing before the last place found. If even that
    /// is too much, because the order of the numbers is another one, gives up half of it.
    fn shorten(&mut self) {
        if self.reached < self.end {
            self.end = self.reached;
        } else if 2 * self.bytes_max <= self.bytes && 1 < self.end {
            self.end /= 2;
            let end = self.end;
            self.found.retain(|(place, _)| *place < end);
            let (mut kept, mut shared) = (Vec::new(), 0);
            for (_, held) in &mut self.found {
                match held {
                    Held::Copied(span) => {
                        let start = kept.len();
                        kept.extend_from_slice(&self.buffer[span.clone()]);
                        *span = start..kept.len();
                    }
                    Held::Shared(record) => shared += record.len(),
                }
            }
            (self.bytes, self.buffer) = (kept.len() + shared, kept);
            self.reached = self.found.iter().map(|(place, _)| place + 1).max().unwrap_or(0);
        }
    }

    /// The records from the first place on, up to the first one that was not found.
    fn finish(mut self) -> Vec<Bytes> {
        self.found.sort_unstable_by_key(|(place, _)| *place);
        let buffer = Bytes::from(self.buffer);
        let found = self.found.into_iter().zip(0..);
        let whole = found.take_while(|((place, _), at)| place == at);
        let record = |((_, held), _)| match held {
            Held::Copied(span) => buffer.slice(span),
            Held::Shared(record) => record,
        };
        whole.map(record).collect()
    }
}

impl LogReader {
    /// The records with these numbers, if all are in memory and have at most `bytes_max` bytes.
    pub(crate) fn pick_recent(&self, numbers: &[u64], mut bytes_max: usize) -> Option<Vec<Bytes>> {
        let state = self.shared.try_read().ok()?;
        let batches = [Some(&state.pending), state.writing.as_deref(), state.recent.as_deref()];
        let pick = |&number: &u64| {
            let record = batches.into_iter().flatten().find(|it| it.has(number))?.get(number);
            bytes_max = bytes_max.checked_sub(record.len())?;
            Some(Bytes::copy_from_slice(record))
        };
        numbers.iter().map(pick).collect()
    }

    /// The records with these numbers, in their order. Ends once they hold `bytes_max` bytes, but
    /// not before the first one, and before a record that is not readable yet.
    ///
    /// # Errors
    /// [`Error::Gap`] if a record is no longer kept, [`Error::Corrupt`] with the place, or a failed
    /// read.
    pub(crate) fn pick(
        &self,
        numbers: &[u64],
        bytes_max: usize,
        cache: &FrameCache,
    ) -> Result<Vec<Bytes>, Error> {
        let mut picked = Picked::new(numbers, bytes_max);
        let last = picked.wanted.last().map_or(0, |(number, _)| *number);
        while let Some(number) = picked.number() {
            // Records in memory are copied, so none after the last wanted one is asked for.
            let records_max = usize::try_from(last - number + 1).unwrap_or(usize::MAX);
            match self.place(number, records_max, in_memory(MARK_DISTANCE))? {
                Place::End => break,
                Place::Memory(records) => {
                    let (mut at, mut offset, mut next) = (number, 0, Some(number));
                    while next.is_some() && offset < records.len() {
                        let (start, end) = record_span(&records, offset).expect("we encoded it");
                        if next == Some(at) {
                            next = picked.take(at, &records[start..end], &records);
                        }
                        (at, offset) = (at + 1, end);
                    }
                }
                Place::Segment(segment, mark) => {
                    if !picked.take_cached(cache) {
                        picked.take_frames(&segment, mark, cache)?;
                    }
                }
            }
        }
        Ok(picked.finish())
    }
}
