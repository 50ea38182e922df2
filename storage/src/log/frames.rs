//! [`Frames`]: reads the frames of a segment in order.
//!
//! Invariants:
//!
//! - A frame is returned whole: with the bytes that it repeats from an earlier one.
//! - Read as a part of the change log, a shared segment yields frames of changes alone, numbered by
//!   their sequences. Those have no gaps, whatever lies between them in the file.

use bytes::Bytes;

use super::frame::{
    FRAME_HEADER_SIZE, FRAME_RECORDS_TARGET, Frame, FrameRef, Stretch, decode_frame_in,
    decode_header, frame_size, is_whole, match_compressed, repeated,
};
use super::segment::{Segment, Use};
use crate::packed::change_in_record;
use crate::{Error, varint};
use starling_event::DecodeError;

/// Bytes read at once when frames are read in order.
const CHUNK_SIZE: usize = 1 << 20;

const _: () = assert!(FRAME_HEADER_SIZE < CHUNK_SIZE);

/// See the module documentation.
pub(crate) struct Frames<'a> {
    segment: &'a Segment,
    buffer: Vec<u8>,
    /// Where in the buffer the next frame starts.
    start: usize,
    /// Decompressed records.
    inflated: Vec<u8>,
    /// Records with the bytes that they repeat.
    whole: Vec<u8>,
    /// The offset and the records of the frame that was repeated from last.
    source: Option<(u64, Bytes)>,
    /// The changes among the records of some frames.
    changes: Vec<u8>,
    /// Where in the file the next frame starts.
    pub(crate) offset: u64,
    /// The number of its first record.
    pub(crate) number: u64,
    until: u64,
    chunk_size: usize,
}

impl<'a> Frames<'a> {
    pub(super) fn new(segment: &'a Segment, offset: u64, number: u64) -> Self {
        Self {
            segment,
            buffer: Vec::new(),
            start: 0,
            inflated: Vec::new(),
            whole: Vec::new(),
            source: None,
            changes: Vec::new(),
            offset,
            number,
            until: if let Use::Changes { next } = segment.usage { next } else { u64::MAX },
            chunk_size: CHUNK_SIZE,
        }
    }

    /// Sets how many bytes to read at once.
    #[must_use]
    pub(crate) fn chunked(mut self, chunk_size: usize) -> Self {
        self.chunk_size = chunk_size.clamp(4 << 10, CHUNK_SIZE);
        self
    }

    /// Stops before record `until`; reports damage if the segment ends earlier.
    #[must_use]
    pub(crate) fn until(mut self, until: u64) -> Self {
        self.until = until;
        self
    }

    /// The next frame; `None` at the end of the segment's valid bytes.
    ///
    /// # Errors
    /// [`Error::Corrupt`] with the offset of the bad frame, or a failed read. Further calls return
    /// the same.
    pub(crate) fn next_frame(&mut self) -> Result<Option<Frame>, Error> {
        if !matches!(self.segment.usage, Use::Changes { .. }) {
            return Ok(self.next_frame_in()?.map(FrameRef::to_frame));
        }
        let Some(FrameRef { number, count, durable, .. }) = self.next_frame_in()? else {
            return Ok(None);
        };
        // A buffer that fits is handed over. One that has grown would hold memory that nobody counts.
        let records = if self.changes.capacity() - self.changes.len() <= self.changes.len() / 8 {
            std::mem::take(&mut self.changes).into()
        } else {
            Bytes::copy_from_slice(&self.changes)
        };
        Ok(Some(Frame { number, count, durable, records }))
    }

    /// As [`Self::next_frame`], borrowed from a buffer that the next call reuses.
    ///
    /// # Errors
    /// As [`Self::next_frame`].
    pub(crate) fn next_frame_in(&mut self) -> Result<Option<FrameRef<'_>>, Error> {
        if self.is_at_end() {
            return Ok(None);
        }
        if matches!(self.segment.usage, Use::Changes { .. }) {
            return self.next_changes();
        }
        let (number, until) = (self.number, self.until);
        let frame = self.take(|frame, _| {
            let fits = frame.number == number && frame.next() <= until;
            if fits { Ok(frame.next()) } else { Err(DecodeError::Corrupt("frame number")) }
        });
        frame.map(Some)
    }

    /// Goes past the next frame without decompressing it, if it has this compressed payload. Returns
    /// whether it has. Whatever is wrong with a frame is left for [`Self::next_frame_in`] to report.
    pub(crate) fn skip_if(&mut self, payload: &[u8]) -> bool {
        if self.is_at_end() || (!is_whole(&self.buffer[self.start..]) && self.fill(true).is_err()) {
            return false;
        }
        let found = match_compressed(self.segment.head.salt, &self.buffer[self.start..], payload);
        let Some((_, count)) = found.filter(|(number, _)| *number == self.number) else {
            return false;
        };
        self.number += u64::from(count);
        self.start += FRAME_HEADER_SIZE + payload.len();
        self.offset += (FRAME_HEADER_SIZE + payload.len()) as u64;
        true
    }

    fn is_at_end(&self) -> bool {
        self.number == self.until || (self.until == u64::MAX && self.offset == self.segment.len)
    }

    /// Reads the frame at `offset`, and goes past it if `check` returns the number that follows.
    /// `check` gets the bytes that it repeats separately. Only the write-ahead log gets them back joined.
    fn take(
        &mut self,
        check: impl FnOnce(FrameRef<'_>, &[u8]) -> Result<u64, DecodeError>,
    ) -> Result<FrameRef<'_>, Error> {
        if !is_whole(&self.buffer[self.start..]) {
            self.fill(true)?;
        }
        let (segment, offset) = (self.segment, self.offset);
        let bad = |error| bad_frame(&segment.path, offset, error);
        let rest = &self.buffer[self.start..];
        let read = decode_frame_in(segment.head.salt, rest, &mut self.inflated);
        let (mut frame, size) = read.map_err(bad)?;
        let mut tail = Bytes::new();
        if let Some(stretch) = repeated(rest) {
            let source = match self.source.take() {
                Some((at, records)) if at == stretch.frame => records,
                _ => segment.records_at(stretch.frame)?,
            };
            tail = cut(&source, stretch).map_err(bad)?;
            self.source = Some((stretch.frame, source));
        }
        self.number = check(frame, &tail).map_err(bad)?;
        if !tail.is_empty() && !matches!(segment.usage, Use::Changes { .. }) {
            self.whole.clear();
            self.whole.extend_from_slice(frame.records);
            self.whole.extend_from_slice(&tail);
            frame.records = &self.whole;
        }
        self.start += size;
        self.offset += size as u64;
        Ok(frame)
    }

    /// The changes of the next frames of a shared segment, about as many as one frame holds.
    fn next_changes(&mut self) -> Result<Option<FrameRef<'_>>, Error> {
        let (mut changes, number) = (std::mem::take(&mut self.changes), self.number);
        changes.clear();
        let mut gathered = Ok(true);
        while matches!(gathered, Ok(true))
            && changes.len() < FRAME_RECORDS_TARGET
            && !self.is_at_end()
        {
            let before = changes.len();
            gathered = self.gather(&mut changes).inspect_err(|_| changes.truncate(before));
        }
        self.changes = changes;
        // Damage behind some changes is met again by the next call.
        if number == self.number {
            return gathered.map(|_| None);
        }
        let count = u16::try_from(self.number - number).expect("changes are not that small");
        Ok(Some(FrameRef { number, count, durable: 0, records: &self.changes }))
    }

    /// Adds the changes of the next frame, unless that is large and not the first; returns whether it
    /// did.
    fn gather(&mut self, changes: &mut Vec<u8>) -> Result<bool, Error> {
        if self.buffer.len() - self.start < FRAME_HEADER_SIZE {
            self.fill(false)?;
        }
        if self.until == u64::MAX && self.buffer[self.start..].starts_with(&[0; FRAME_HEADER_SIZE])
        {
            self.until = self.number;
            return Ok(false);
        }
        let header = decode_header(&self.buffer[self.start..]);
        let header = header.map_err(|error| bad_frame(&self.segment.path, self.offset, error))?;
        let size = FRAME_HEADER_SIZE + header.length;
        if !changes.is_empty() && 2 * FRAME_RECORDS_TARGET < size {
            return Ok(false);
        }
        // If this header is damaged, the next one is no header, or a change is missing.
        if header.has_no_events && self.offset + size as u64 <= self.segment.len {
            self.start = self.buffer.len().min(self.start + size);
            self.offset += size as u64;
            return Ok(true);
        }
        let (mut next, until) = (self.number, self.until);
        let copy = |frame: FrameRef<'_>, tail: &[u8]| {
            changes.reserve(frame.records.len() + tail.len());
            for record in frame.records_without(tail.len()) {
                let (number, record) = record?;
                let tail = if number + 1 == frame.next() { tail } else { &[] };
                let Some((sequence, change)) = change_in_record(number, record)? else { continue };
                if sequence != next || until <= next || 4 * FRAME_RECORDS_TARGET < changes.len() {
                    return Err(DecodeError::Corrupt("number of a change"));
                }
                // The shortest change is longer, which bounds their number.
                if change.len() < 8 {
                    return Err(DecodeError::Short);
                }
                varint::put((change.len() + tail.len()) as u64, changes);
                changes.extend_from_slice(change);
                changes.extend_from_slice(tail);
                next += 1;
            }
            Ok(next)
        };
        self.take(copy).map(|_| true)
    }

    /// Reads a chunk from `offset` on, and with `is_wanted` at least the frame that starts there.
    fn fill(&mut self, is_wanted: bool) -> Result<(), Error> {
        let segment = self.segment;
        let left = segment.len.saturating_sub(self.offset);
        let wanted = |size: usize| self.offset + left.min(size as u64);
        let known = frame_size(&self.buffer[self.start..]).ok().filter(|_| is_wanted);
        let size = known.map_or(self.chunk_size, |frame| frame.max(self.chunk_size));
        self.start = 0;
        segment.read_into(&mut self.buffer, self.offset, wanted(size))?;
        if let Ok(frame) = frame_size(&self.buffer)
            && is_wanted
            && wanted(size) < wanted(frame)
        {
            segment.read_into(&mut self.buffer, self.offset, wanted(frame))?;
        }
        Ok(())
    }
}

impl Segment {
    /// Reads some bytes of a frame.
    ///
    /// # Errors
    /// [`Error::Corrupt`] or a failed read.
    pub(crate) fn stretch(&self, stretch: Stretch) -> Result<Bytes, Error> {
        let records = self.records_at(stretch.frame)?;
        cut(&records, stretch).map_err(|error| bad_frame(&self.path, stretch.frame, error))
    }

    /// The records of the frame at `offset`, without what that repeats.
    fn records_at(&self, offset: u64) -> Result<Bytes, Error> {
        let bad = |error| bad_frame(&self.path, offset, error);
        let read = |size: usize| {
            let end = offset.checked_add(size as u64).filter(|end| *end <= self.len);
            self.read_bytes(offset, end.ok_or_else(|| bad(DecodeError::Short))?)
        };
        let stored_size = frame_size(&read(FRAME_HEADER_SIZE)?).map_err(bad)?;
        let _turn = crate::buffer::turn_to_fill(stored_size);
        let stored = read(stored_size)?;
        let mut inflated = Vec::new();
        let (frame, size) = decode_frame_in(self.head.salt, &stored, &mut inflated).map_err(bad)?;
        let length = frame.records.len();
        Ok(if inflated.is_empty() { stored.slice(size - length..size) } else { inflated.into() })
    }
}

fn cut(records: &Bytes, stretch: Stretch) -> Result<Bytes, DecodeError> {
    let (start, length) = (stretch.start as usize, stretch.length as usize);
    let fits = start.checked_add(length).is_some_and(|end| end <= records.len());
    if fits { Ok(records.slice(start..start + length)) } else { Err(DecodeError::Short) }
}

fn bad_frame(path: &str, offset: u64, error: DecodeError) -> Error {
    let reason = match error {
        DecodeError::Short => "frame is cut short",
        DecodeError::Corrupt(reason) => reason,
    };
    Error::corrupt(path, offset, reason)
}
