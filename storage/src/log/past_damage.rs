//! Reads past damage, for logs whose records are independent of each other: the hints.
//!
//! Invariants:
//!
//! - Damage is recorded with its file and offset and skipped; whatever follows is read.
//! - Numbers do not change: a lost record is a gap for readers, but does not stop consumption or
//!   removal.
//! - Only a torn tail is truncated: damaged bytes go with their segment.
//! - A damaged newest segment is sealed: its valid records are rewritten, and the log continues in
//!   a new one.
//!
//! A failed read is not damage: a retry may succeed, so it is an error here as elsewhere.

use std::sync::Arc;

use super::frame::Record;
use super::inspect::find_frame;
use super::reader::{LogReader, Page};
use super::record_log::{LogOptions, LogSegment, Mark, RecordLog, mark, read_lock};
use super::segment::{
    SEGMENT_HEADER_SIZE, Segment, SegmentHead, Use, list_segments, segment_path, write_failed,
};
use crate::{DamageLog, Disk, Error, FoundBy};

/// The result of reading past damage.
pub(crate) struct PastDamage<T> {
    pub(crate) records: Vec<T>,
    /// One past the last number examined.
    pub(crate) next: u64,
    /// Numbers skipped.
    pub(crate) lost: u64,
}

impl RecordLog {
    /// Opens the log in an existing directory, whatever is damaged in it.
    ///
    /// # Errors
    /// [`Error::NewerFormat`] or failed IO.
    pub(crate) fn open_past_damage(
        disk: &Arc<dyn Disk>,
        options: LogOptions,
        damage: &DamageLog,
    ) -> Result<Self, Error> {
        let firsts = list_segments(&**disk, &options.dir)?;
        let start = options.start;
        let mut log = Self::unopened(disk, options, firsts.first().copied().unwrap_or(start));
        log.synced = log.next;
        for (index, &first) in firsts.iter().enumerate() {
            let until = firsts.get(index + 1).copied();
            if until.is_none() {
                match log.open_newest(first, |_| Ok(())) {
                    Ok(()) => break,
                    Err(Error::Corrupt { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
            let entry = log.open_damaged(first, until, start, damage)?;
            log.take_segment(entry)?;
            log.synced = log.next;
        }
        log.begin_after(log.next);
        Ok(log)
    }

    /// Opens a segment as sealed, with the records from `first` to before `until`; `None` if it was
    /// the newest.
    fn open_damaged(
        &self,
        first: u64,
        until: Option<u64>,
        start: u64,
        damage: &DamageLog,
    ) -> Result<LogSegment, Error> {
        let segment = match Segment::open(&*self.disk, &self.dir, self.kind, first) {
            Ok(segment) => segment,
            Err(error @ Error::Corrupt { .. }) => {
                damage.note_error(FoundBy::Start, &error);
                let segment = unreadable(&*self.disk, &self.dir, first)?;
                let next = until.unwrap_or(start.max(first + 1));
                return Ok(LogSegment { segment, next, marks: Vec::new() });
            }
            Err(error) => return Err(error),
        };
        let (marks, next) = scan_past_damage(&segment, until, damage)?;
        if until.is_none() {
            segment.rewrite(0)?;
            segment.file.sync().map_err(write_failed("sync", &segment.path))?;
        }
        // No other segment may get its name.
        let next = until.unwrap_or(next.max(first + 1));
        Ok(LogSegment { segment, next, marks })
    }

    /// Continues with number `start`; the numbers in between are lost.
    ///
    /// # Errors
    /// As [`Self::seal`].
    ///
    /// # Panics
    /// If there are unwritten records, or `start` is already used.
    pub(crate) fn skip_to(&mut self, start: u64) -> Result<(), Error> {
        assert!(self.staged_bytes() == 0 && self.pending_bytes() == 0);
        assert!(self.next <= start);
        self.seal()?;
        if let Some(newest) = self.write_state().segments.back_mut() {
            newest.next = start;
        }
        self.next = start;
        self.synced = start;
        self.begin_after(start);
        Ok(())
    }

    /// The end of the written log: the newest segment's file, and the offset after its last frame.
    pub(crate) fn end(&self) -> Option<(String, u64)> {
        let state = read_lock(&self.shared);
        state.segments.back().map(|entry| (entry.segment.path.clone(), entry.segment.len))
    }
}

/// A segment with a damaged header: nothing in it can be verified.
fn unreadable(disk: &dyn Disk, dir: &str, first: u64) -> Result<Segment, Error> {
    let path = segment_path(dir, first);
    let file = disk.open_read(&path).map_err(Error::io("open", &path))?;
    let head = SegmentHead { salt: 0, first };
    let file_len = file.len().map_err(Error::io("read", &path))?;
    Ok(Segment { file: Arc::from(file), path, head, len: 0, file_len, usage: Use::Own })
}

/// The places of valid frames, and one past the last record in them.
fn scan_past_damage(
    segment: &Segment,
    until: Option<u64>,
    damage: &DamageLog,
) -> Result<(Vec<Mark>, u64), Error> {
    let (mut marks, mut next) = (Vec::new(), segment.head.first);
    let (mut offset, mut number) = (SEGMENT_HEADER_SIZE as u64, segment.head.first);
    loop {
        let mut frames = segment.frames(offset, number).until(until.unwrap_or(u64::MAX));
        let error = loop {
            let offset = frames.offset;
            match frames.next_frame_in() {
                Ok(Some(frame)) => {
                    mark(&mut marks, frame.number, offset);
                    next = frame.next();
                }
                Ok(None) => return Ok((marks, next)),
                Err(error @ Error::Corrupt { .. }) => break error,
                Err(error) => return Err(error),
            }
        };
        let found = next_good(segment, frames.offset, frames.number, until.unwrap_or(u64::MAX));
        // In the newest segment, bytes after the last valid frame are a torn tail.
        if found.is_some() || until.is_some() {
            damage.note_error(FoundBy::Start, &error);
        }
        match found {
            Some(place) => (offset, number) = place,
            None => return Ok((marks, next)),
        }
    }
}

/// Offset and number of the next valid frame after a bad one at `offset`, which should start with
/// record `number`.
fn next_good(segment: &Segment, offset: u64, number: u64, until: u64) -> Option<(u64, u64)> {
    find_frame(segment, offset + 1, |frame| number < frame.number && frame.next() <= until)
}

impl LogReader {
    /// As [`Self::read`], but skips damage, and records for which `decode` returns `None`.
    ///
    /// # Errors
    /// [`Error::Gap`] if `from` is no longer kept, or a failed read.
    pub(crate) fn read_past_damage<T>(
        &self,
        from: u64,
        limit: usize,
        bytes_max: usize,
        damage: &DamageLog,
        mut decode: impl FnMut(Record) -> Option<T>,
    ) -> Result<PastDamage<T>, Error> {
        let mut records = Vec::new();
        let mut lost = 0;
        let decode = |path: &str, offset, record| {
            if let Some(record) = decode(record) {
                records.push(record);
            } else {
                lost += 1;
                let error = Error::corrupt(path, offset, "malformed record");
                damage.note_error(FoundBy::Request, &error);
            }
            Ok(())
        };
        let mut page = Page::new(from, limit, bytes_max, decode);
        let passed = self.fill_past_damage(&mut page, damage)?;
        let next = page.number();
        Ok(PastDamage { records, next, lost: lost + passed })
    }

    /// Fills the page; returns how many numbers it skipped.
    fn fill_past_damage<T>(
        &self,
        page: &mut Page<T, impl FnMut(&str, u64, Record) -> Result<T, Error>>,
        damage: &DamageLog,
    ) -> Result<u64, Error> {
        let mut passed = 0;
        while !page.is_full() {
            if let Some((segment, marks, next)) = self.written_segment(page.number()) {
                let behind = marks.partition_point(|mark| mark.number <= page.number());
                // Without a mark at or before the record, everything before the first mark is
                // damaged.
                let place = marks.get(behind.saturating_sub(1)).copied();
                if let Some(mark) = place {
                    passed += page.skip_to(mark.number);
                    passed += fill_from_segment(page, &segment, mark, next, damage)?;
                }
                if !page.is_full() {
                    passed += page.skip_to(next);
                }
            } else if !self.fill_from_memory(page)? {
                break;
            }
        }
        Ok(passed)
    }

    /// The segment of a written record, the places of its valid frames, and one past its last
    /// record.
    fn written_segment(&self, number: u64) -> Option<(Segment, Vec<Mark>, u64)> {
        let state = read_lock(&self.shared);
        let index = state.segments.partition_point(|entry| entry.segment.head.first <= number);
        let entry = state.segments.get(index.checked_sub(1)?)?;
        (number < entry.next).then(|| (entry.segment.clone(), entry.marks.clone(), entry.next))
    }
}

/// Fills the page from one segment; returns how many numbers it skipped.
fn fill_from_segment<T>(
    page: &mut Page<T, impl FnMut(&str, u64, Record) -> Result<T, Error>>,
    segment: &Segment,
    mark: Mark,
    next: u64,
    damage: &DamageLog,
) -> Result<u64, Error> {
    let (mut offset, mut number, mut passed) = (mark.offset, mark.number, 0);
    loop {
        let mut frames = segment.frames(offset, number).chunked(page.chunk());
        let error = loop {
            if page.is_full() {
                return Ok(passed);
            }
            let offset = frames.offset;
            match frames.next_frame() {
                Ok(Some(frame)) if frame.next() <= page.number() => {}
                Ok(Some(frame)) => {
                    if let Err(error) = page.take_frame(&segment.path, &frame, offset) {
                        damage.note_error(FoundBy::Request, &error);
                        passed += page.skip_to(frame.next());
                    }
                }
                Ok(None) => return Ok(passed),
                Err(error @ Error::Corrupt { .. }) => break error,
                Err(error) => return Err(error),
            }
        };
        // Bytes after the last record are meaningless.
        if next <= frames.number {
            return Ok(passed);
        }
        damage.note_error(FoundBy::Request, &error);
        match next_good(segment, frames.offset, frames.number, next) {
            Some(place) => (offset, number) = place,
            None => return Ok(passed),
        }
        passed += page.skip_to(number);
    }
}
