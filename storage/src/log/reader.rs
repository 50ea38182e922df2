//! [`LogReader`]: reads a [`super::RecordLog`] from any thread.
//!
//! Invariants:
//!
//! - A reader sees only published records, and never waits for a write or a sync.
//! - Memory is bounded by the requested size and the largest frame.

use std::ops::Range;
use std::sync::{Arc, RwLock};

use bytes::Bytes;

use super::frame::{Frame, Record, record_span};
use super::record_log::{MARK_DISTANCE, Mark, State, in_memory, read_lock};
use super::segment::Segment;
use crate::Error;

/// See the module documentation.
#[derive(Clone, Debug)]
pub(crate) struct LogReader {
    pub(super) shared: Arc<RwLock<State>>,
}

/// Which records a log had at one moment.
#[derive(Clone, Debug)]
pub(crate) struct Kept {
    first: u64,
    holes: Vec<Range<u64>>,
}

impl Kept {
    /// Whether retention has dropped the record, or a repair has given it up.
    pub(crate) fn is_gone(&self, number: u64) -> bool {
        number < self.first || self.holes.iter().any(|hole| hole.contains(&number))
    }

    /// No record from this one on is gone.
    pub(crate) fn whole_from(&self) -> u64 {
        self.holes.last().map_or(self.first, |hole| hole.end)
    }
}

/// The records read so far, and the limits that remain.
pub(super) struct Page<T, D> {
    out: Vec<T>,
    limit: usize,
    bytes_left: usize,
    /// The next record to read.
    number: u64,
    decode: D,
}

impl<T, D: FnMut(&str, u64, Record) -> Result<T, Error>> Page<T, D> {
    /// Records from `number` on; see [`LogReader::read`].
    pub(super) fn new(number: u64, limit: usize, bytes_max: usize, decode: D) -> Self {
        Self { out: Vec::new(), limit, bytes_left: bytes_max, number, decode }
    }

    /// The next record to read.
    pub(super) fn number(&self) -> u64 {
        self.number
    }

    /// Bytes of a segment to read at once.
    pub(super) fn chunk(&self) -> usize {
        self.bytes_left.saturating_add(in_memory(MARK_DISTANCE))
    }

    /// Skips ahead to record `number`; returns how many records were skipped.
    pub(super) fn skip_to(&mut self, number: u64) -> u64 {
        let passed = number.saturating_sub(self.number);
        self.number += passed;
        passed
    }

    pub(super) fn is_full(&self) -> bool {
        self.out.len() == self.limit || (self.bytes_left == 0 && !self.out.is_empty())
    }

    fn take(&mut self, path: &str, payload: Bytes, offset: u64) -> Result<(), Error> {
        self.bytes_left = self.bytes_left.saturating_sub(payload.len());
        let record = Record { number: self.number, payload };
        self.out.push((self.decode)(path, offset, record)?);
        self.number += 1;
        Ok(())
    }

    /// Adds records from memory until the page is full.
    fn take_memory(&mut self, records: &Bytes) -> Result<(), Error> {
        let mut offset = 0;
        while offset < records.len() && !self.is_full() {
            let (start, end) = record_span(records, offset).expect("we encoded it");
            self.take("memory", records.slice(start..end), 0)?;
            offset = end;
        }
        Ok(())
    }

    /// Adds the requested records of a frame.
    pub(super) fn take_frame(
        &mut self,
        path: &str,
        frame: &Frame,
        offset: u64,
    ) -> Result<(), Error> {
        for record in frame.records() {
            let record =
                record.map_err(|_| Error::corrupt(path, offset, "records of the frame"))?;
            if self.is_full() {
                break;
            }
            if record.number == self.number {
                self.take(path, record.payload, offset)?;
            }
        }
        Ok(())
    }
}

/// Where to continue reading.
pub(super) enum Place {
    /// There is nothing more to read yet.
    End,
    /// Records in memory, length-prefixed, starting with the requested one.
    Memory(Bytes),
    /// A segment, and a mark at or before the requested record.
    Segment(Segment, Mark),
}

impl LogReader {
    /// The first record kept, and one past the last readable one.
    pub(crate) fn range(&self) -> (u64, u64) {
        let state = read_lock(&self.shared);
        (state.first(), state.pending.next)
    }

    /// Which records are there. The range alone does not tell, once a repair has left holes.
    pub(crate) fn kept(&self) -> Kept {
        let state = read_lock(&self.shared);
        let pairs = state.segments.iter().zip(state.segments.iter().skip(1));
        let between = pairs.map(|(one, next)| one.next..next.segment.head.first);
        Kept { first: state.first(), holes: between.filter(|it| !it.is_empty()).collect() }
    }

    /// Records from `from` on: at most `limit`, and none after they hold `bytes_max` bytes. Empty
    /// at the end. `decode` gets the file and offset of each record, to report errors in it.
    /// A page ends before a hole.
    ///
    /// # Errors
    /// [`Error::Gap`] if `from` is no longer kept, [`Error::Corrupt`] with the place, or a failed
    /// read.
    pub(crate) fn read<T>(
        &self,
        from: u64,
        limit: usize,
        bytes_max: usize,
        decode: impl FnMut(&str, u64, Record) -> Result<T, Error>,
    ) -> Result<Vec<T>, Error> {
        let mut page = Page::new(from, limit, bytes_max, decode);
        while !page.is_full() {
            let records_max = page.limit - page.out.len();
            let place = match self.place(page.number, records_max, page.bytes_left) {
                // The next read meets it.
                Err(Error::Gap { .. }) if !page.out.is_empty() => break,
                place => place?,
            };
            match place {
                Place::End => break,
                Place::Memory(records) => page.take_memory(&records)?,
                Place::Segment(segment, mark) => {
                    let mut frames = segment.frames(mark.offset, mark.number);
                    frames = frames.chunked(page.chunk());
                    let mut offset = frames.offset;
                    while !page.is_full()
                        && let Some(frame) = frames.next_frame()?
                    {
                        if page.number < frame.next() {
                            page.take_frame(&segment.path, &frame, offset)?;
                        }
                        offset = frames.offset;
                    }
                }
            }
        }
        Ok(page.out)
    }

    /// Fills the page with records that are not written yet. Returns false at the end of the log.
    ///
    /// # Errors
    /// [`Error::Gap`], or an error of the page's decoder.
    pub(super) fn fill_from_memory<T>(
        &self,
        page: &mut Page<T, impl FnMut(&str, u64, Record) -> Result<T, Error>>,
    ) -> Result<bool, Error> {
        match self.place(page.number, page.limit - page.out.len(), page.bytes_left)? {
            Place::End => return Ok(false),
            Place::Memory(records) => page.take_memory(&records)?,
            Place::Segment(..) => {}
        }
        Ok(true)
    }

    /// Where to read record `number`: from memory at most `records_max` records and about
    /// `bytes_max` bytes.
    pub(super) fn place(
        &self,
        number: u64,
        records_max: usize,
        bytes_max: usize,
    ) -> Result<Place, Error> {
        let state = read_lock(&self.shared);
        let first = state.first();
        if number < first {
            return Err(Error::Gap { from: number, first });
        }
        let batches = [state.writing.as_deref(), state.recent.as_deref()];
        Ok(if number >= state.pending.next {
            Place::End
        } else if number >= state.pending.first() {
            Place::Memory(state.pending.from(number, records_max, bytes_max))
        } else if let Some(batch) = batches.into_iter().flatten().find(|batch| batch.has(number)) {
            Place::Memory(batch.from(number, records_max, bytes_max))
        } else {
            let (segment, mark) = state.written(number)?;
            Place::Segment(segment, mark)
        })
    }
}

impl State {
    fn first(&self) -> u64 {
        self.segments.front().map_or(self.pending.first(), |entry| entry.segment.head.first)
    }

    /// The segment of a written record, and a mark at or before the record.
    fn written(&self, number: u64) -> Result<(Segment, Mark), Error> {
        let index = self.segments.partition_point(|entry| entry.segment.head.first <= number) - 1;
        let entry = &self.segments[index];
        if entry.next <= number {
            let next = self.segments.get(index + 1).expect("a segment follows each hole");
            return Err(Error::Gap { from: number, first: next.segment.head.first });
        }
        let mark = entry.marks.partition_point(|mark| mark.number <= number) - 1;
        Ok((entry.segment.clone(), entry.marks[mark]))
    }
}
