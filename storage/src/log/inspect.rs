//! Reads the segments of a log from end to end without changing anything, for tools that must not
//! touch what they inspect.
//!
//! Invariants:
//!
//! - Nothing is written, truncated, removed or synced.
//! - Every byte of every segment is read. Damage is reported with its place, and the walk continues
//!   after it.
//! - Memory is bounded by one chunk and one frame, whatever the files claim.
//!
//! A torn tail is told from damage by the same rule as when a log is opened: see FORMAT.md,
//! "Frame".

use std::ops::Range;

use bytes::Bytes;

use super::frame::{FRAME_HEADER_SIZE, Frame, Record, decode_frame, decode_header};
use super::holes::{End, NUMBER_MAX, segments_in};
use super::segment::{LogKind, SEGMENT_HEADER_SIZE, Segment, SegmentHead, Use, segment_path};
use crate::error::reason;
use crate::packed::change_in_record;
use crate::{Disk, Error};

/// Bytes read at once while searching for a valid frame after a bad one.
const SEARCH_CHUNK: usize = 256 << 10;
/// Bytes of frames checked in one search, in addition to eight times the segment: in a hostile file
/// every byte can look like the start of a long frame.
const SEARCH_BUDGET: u64 = 256 << 20;

/// What a walk finds, in log order.
#[derive(Debug)]
pub(crate) enum LogItem<'a> {
    /// The start of a segment.
    Segment { path: &'a str, bytes: u64 },
    /// A valid record.
    Record { path: &'a str, offset: u64, record: &'a Record },
    /// Damaged bytes. At least `lost` records are gone, from `number` on.
    Damaged { path: &'a str, offset: u64, reason: String, number: u64, lost: u64 },
    /// Records missing between two segments.
    Hole { path: &'a str, from: u64, to: u64 },
    /// The newest segment, or any of an archive, ends in bytes that were never acknowledged.
    Torn { path: &'a str, offset: u64, bytes: u64 },
}

/// The extent of a log, as found by a walk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogExtent {
    /// Segments that could be opened.
    pub(crate) segments: u64,
    /// Number of the first record of the oldest segment.
    pub(crate) first: u64,
    /// One past the last valid record; the first record's number if there is none.
    pub(crate) next: u64,
    /// One past the greatest number any record may have had, including damaged ones.
    pub(crate) bound: u64,
}

/// A frame that a log repeats very often, and whose records are all the same. A walk recognizes such
/// a frame without decompressing it, and visits only the frame's last record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Filler {
    /// The compressed payload of the frame.
    pub(crate) frame: &'static [u8],
    pub(crate) record: &'static [u8],
}

/// Walks the log in `dir`. `None` if it has no segments.
///
/// # Errors
/// [`Error::NewerFormat`], a directory that cannot be listed, or any error of `visit`. Failed reads
/// are reported as damage.
pub(crate) fn walk_log(
    disk: &dyn Disk,
    dir: &str,
    kind: LogKind,
    visit: impl FnMut(LogItem<'_>) -> Result<(), Error>,
) -> Result<Option<LogExtent>, Error> {
    walk_log_with_filler(disk, dir, kind, None, visit)
}

/// As [`walk_log`], for a log that may have a [`Filler`].
pub(crate) fn walk_log_with_filler(
    disk: &dyn Disk,
    dir: &str,
    kind: LogKind,
    filler: Option<Filler>,
    mut visit: impl FnMut(LogItem<'_>) -> Result<(), Error>,
) -> Result<Option<LogExtent>, Error> {
    let names = disk.list(dir).map_err(Error::io("list", dir))?;
    let mut extent: Option<LogExtent> = None;
    let mut before = End::Open;
    for (first, end) in segments_in(&names, kind) {
        let before = std::mem::replace(&mut before, end);
        let path = segment_path(dir, first);
        let segment = match Segment::open_read(disk, dir, kind, first) {
            Ok(segment) => segment,
            Err(error @ Error::NewerFormat { .. }) => return Err(error),
            Err(error) => {
                let lost = if let End::At(until) = end { until - first } else { 1 };
                let reason = reason(&error);
                visit(LogItem::Damaged { path: &path, offset: 0, reason, number: first, lost })?;
                let known =
                    extent.get_or_insert(LogExtent { first, next: first, ..LogExtent::default() });
                known.bound = known.bound.max(first.saturating_add(lost));
                continue;
            }
        };
        visit(LogItem::Segment { path: &path, bytes: segment.len })?;
        let known =
            extent.get_or_insert(LogExtent { first, next: first, bound: first, segments: 0 });
        if matches!(before, End::At(until) if known.bound < until) {
            visit(LogItem::Hole { path: &path, from: known.bound, to: first })?;
        }
        let (next, bound) = walk_segment_with_filler(&segment, end, filler, &mut visit)?;
        known.segments += 1;
        known.next = next.max(known.next);
        known.bound = bound.max(known.bound);
    }
    Ok(extent)
}

/// One past the last valid record of the log in `dir`, by its newest segment alone. `None` if that
/// cannot be opened.
pub(crate) fn log_end(disk: &dyn Disk, dir: &str, kind: LogKind) -> Option<u64> {
    let names = disk.list(dir).ok()?;
    let (first, end) = segments_in(&names, kind).pop()?;
    let segment = Segment::open_read(disk, dir, kind, first).ok()?;
    walk_segment(&segment, end, &mut |_| Ok(())).ok().map(|(next, _)| next)
}

/// Walks the records of a segment. Returns one past the last valid record, and one past the last
/// there may have been.
///
/// # Errors
/// Any error of `visit`.
pub(crate) fn walk_segment(
    segment: &Segment,
    end: End,
    visit: &mut impl FnMut(LogItem<'_>) -> Result<(), Error>,
) -> Result<(u64, u64), Error> {
    walk_segment_with_filler(segment, end, None, visit)
}

fn walk_segment_with_filler(
    segment: &Segment,
    end: End,
    filler: Option<Filler>,
    visit: &mut impl FnMut(LogItem<'_>) -> Result<(), Error>,
) -> Result<(u64, u64), Error> {
    let path = segment.path.as_str();
    let (mut offset, mut number) = (SEGMENT_HEADER_SIZE as u64, segment.head.first);
    let (mut next, mut bound) = (number, number);
    let until = if let End::At(until) = end { Some(until) } else { None };
    let limit = until.unwrap_or(u64::MAX);
    // The change log has a shared segment only once that is whole.
    let is_linked = matches!(segment.usage, Use::Changes { .. });
    loop {
        let mut frames = segment.frames(offset, number).until(limit);
        // A reader of changes skips frames by unchecked lengths, so it may fail far behind damage.
        let mut checked = offset;
        let error = loop {
            if matches!(end, End::Within(later) if later <= frames.number) {
                return Ok((next, bound));
            }
            let offset = frames.offset;
            if let Some(filler) = filler.filter(|it| frames.skip_if(it.frame)) {
                let payload = Bytes::from_static(filler.record);
                let record = &Record { number: frames.number - 1, payload };
                visit(LogItem::Record { path, offset, record })?;
                (next, checked) = (frames.number, offset);
                bound = bound.max(next);
                continue;
            }
            match frames.next_frame() {
                Ok(Some(frame)) => {
                    walk_frame(path, offset, &frame, visit)?;
                    (next, checked) = (frame.next(), offset);
                    bound = bound.max(next);
                }
                // A sector of zeros looks like the end of a shared segment.
                Ok(None) if is_linked && find_change(segment, offset, next..limit).is_some() => {
                    break Error::corrupt(path, frames.offset, "frame header");
                }
                Ok(None) => return Ok((next, bound)),
                Err(error) => break error,
            }
        };
        (offset, number) = (frames.offset, frames.number);
        if matches!(end, End::Open | End::Within(_))
            && !is_linked
            && find_frame(segment, offset, |frame| frame.durable > number).is_none()
        {
            if !is_zero(segment, offset) {
                visit(LogItem::Torn { path, offset, bytes: segment.len - offset })?;
            }
            return Ok((next, bound));
        }
        let found = if is_linked {
            find_change(segment, checked + 1, number..limit)
        } else {
            find_frame(segment, offset + 1, |frame| number < frame.number && frame.next() <= limit)
        };
        // A record takes at least one byte, which bounds how many there were in unreadable bytes.
        let most = number.saturating_add(segment.len.saturating_sub(offset));
        let to = found.map_or(until.unwrap_or(most), |(_, number)| number);
        let lost = if found.is_some() || until.is_some() { to - number } else { 1 };
        visit(LogItem::Damaged { path, offset, reason: reason(&error), number, lost })?;
        bound = bound.max(to);
        match found {
            Some(place) => (offset, number) = place,
            None => return Ok((next, bound)),
        }
    }
}

/// The first readable change of a shared segment.
pub(crate) fn first_change(segment: &Segment) -> Option<u64> {
    find_change(segment, SEGMENT_HEADER_SIZE as u64, 1..u64::MAX).map(|(_, sequence)| sequence)
}

/// Offset and first change of the next readable frame of a shared segment, at or after `from`, whose
/// first change is `wanted`.
fn find_change(segment: &Segment, mut from: u64, wanted: Range<u64>) -> Option<(u64, u64)> {
    // Its frames have the numbers of the write-ahead log, whatever its name says.
    let head = SegmentHead { first: 0, ..segment.head };
    let written = Segment { head, usage: Use::Records, ..segment.clone() };
    let wanted = wanted.start..wanted.end.min(NUMBER_MAX);
    while !wanted.is_empty() {
        let (mut offset, number) = find_frame(&written, from, |_| true)?;
        let mut frames = written.frames(offset, number);
        while let Ok(Some(frame)) = frames.next_frame_in() {
            let mut records = frame.records().flatten();
            let first = records.find_map(|(number, it)| change_in_record(number, it).ok()?);
            if let Some((sequence, _)) = first.filter(|(it, _)| wanted.contains(it)) {
                return Some((offset, sequence));
            }
            offset = frames.offset;
        }
        from = offset + 1;
    }
    None
}

/// Visits the records of a frame, malformed ones as damage.
fn walk_frame(
    path: &str,
    offset: u64,
    frame: &Frame,
    visit: &mut impl FnMut(LogItem<'_>) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut number = frame.number;
    for record in frame.records() {
        match record {
            Ok(record) => {
                visit(LogItem::Record { path, offset, record: &record })?;
                number = record.number + 1;
            }
            Err(error) => {
                let (reason, lost) = (error.to_string(), frame.next().saturating_sub(number));
                visit(LogItem::Damaged { path, offset, reason, number, lost })?;
            }
        }
    }
    Ok(())
}

/// Whether the file holds only zeros from `offset` on: preallocated and unused.
fn is_zero(segment: &Segment, offset: u64) -> bool {
    let starts = (offset..segment.len).step_by(SEARCH_CHUNK);
    starts.into_iter().all(|start| {
        let chunk = read(segment, start, SEARCH_CHUNK);
        !chunk.is_empty() && chunk.iter().all(|&byte| byte == 0)
    })
}

/// Offset and number of the first valid frame at or after `from` that is `wanted`.
pub(super) fn find_frame(
    segment: &Segment,
    from: u64,
    wanted: impl Fn(&Frame) -> bool,
) -> Option<(u64, u64)> {
    let mut budget = SEARCH_BUDGET.saturating_add(segment.len.saturating_mul(8));
    let mut at = from;
    while at + FRAME_HEADER_SIZE as u64 <= segment.len {
        // An unreadable stretch holds no readable frame.
        let chunk = read(segment, at, SEARCH_CHUNK + FRAME_HEADER_SIZE - 1);
        let starts = chunk.len().saturating_sub(FRAME_HEADER_SIZE - 1);
        for start in 0..starts {
            let header = &chunk[start..start + FRAME_HEADER_SIZE];
            let offset = at + start as u64;
            let Some(size) = plausible_size(segment, offset, header) else { continue };
            budget = budget.saturating_sub(size as u64);
            if budget == 0 {
                return None;
            }
            let bytes = match chunk.get(start..start + size) {
                Some(_) => chunk.slice(start..start + size),
                None => read(segment, offset, size),
            };
            if let Ok((frame, _)) = decode_frame(segment.head.salt, &bytes)
                && wanted(&frame)
            {
                return Some((offset, frame.number));
            }
        }
        at += SEARCH_CHUNK as u64;
    }
    None
}

/// Size of the frame with this header, if it can be one. Cheap, as this runs at every byte of a
/// damaged stretch.
fn plausible_size(segment: &Segment, offset: u64, header: &[u8]) -> Option<usize> {
    let head = decode_header(header).ok()?;
    let size = FRAME_HEADER_SIZE + head.length;
    let fits = segment.head.first <= head.number && size as u64 <= segment.len - offset;
    // A record takes at least one byte for its length.
    let possible = head.number.saturating_sub(segment.head.first) <= NUMBER_MAX;
    (fits && possible).then_some(size)
}

/// Reads up to `size` bytes; fewer at the end of the file or on errors.
fn read(segment: &Segment, offset: u64, size: usize) -> Bytes {
    let left = usize::try_from(segment.len.saturating_sub(offset)).unwrap_or(usize::MAX);
    let mut bytes = vec![0; size.min(left)];
    let read = segment.file.read_full_at(&mut bytes, offset).unwrap_or(0);
    bytes.truncate(read);
    bytes.into()
}
