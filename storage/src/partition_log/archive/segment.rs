//! Opens, reads and writes one segment file of an archive. See FORMAT.md, "Archive".
//!
//! Invariants:
//!
//! - A new file gets its final name only once it is synced. Data that is appended later becomes
//!   visible only once it is synced.
//! - The index is written after the sync, so a file that matches its index needs no recovery.

use std::ops::Range;
use std::sync::{Arc, LazyLock};

use starling_clock::Stamp;
use starling_event::{LogId, SHORT_SPAN_MAX};
use starling_mutation::{self as mutation, Mutation};

use super::record::{PART, REMOVED, decode, encode, stamp_in};
use crate::log::{
    FRAME_RECORDS_TARGET, FrameHead, FrameRef, LogKind, Mark, Segment, SegmentHead, Use,
    compressed, encode_frame, encode_segment_header, recover, segment_path, write_failed,
};
use crate::partition_log::archive_index::{self, SegmentIndex};
use crate::partition_log::types::Logged;
use crate::{DamageLog, Disk, Error, FoundBy, varint};

/// The greatest distance in bytes between two marks (the points to which a read can seek), unless
/// one event is larger. Marks are closer together in small files.
const MARK_DISTANCE_MAX: u64 = 256 << 10;
/// Smaller frames gain next to nothing by compression.
const COMPRESS_FROM: usize = 512;
/// Buffered frames are written out at this many bytes, so that one small buffer is enough.
const WRITE_BYTES: usize = 256 << 10;
/// The number of records in a frame that is full of emptied offsets.
const EMPTY_FRAME_OFFSETS: u64 = (FRAME_RECORDS_TARGET / 2) as u64;
/// The records of such a frame, each after its length. Long holes are written and read in whole frames.
static EMPTY_FRAME: [[u8; 2]; FRAME_RECORDS_TARGET / 2] =
    [[1, REMOVED[0]]; FRAME_RECORDS_TARGET / 2];
static EMPTY_PAYLOAD: LazyLock<Vec<u8>> = LazyLock::new(|| compressed(EMPTY_FRAME.as_flattened()));
/// The most that such a frame takes in a file.
const EMPTY_FRAME_BYTES: u64 = 180;
/// The most holes in a row that one read passes in whole frames.
const HOLES_MAX: usize = 32;

/// The frame that an archive repeats for a long run of offsets without events. A failover leaves 16
/// million such offsets in each log, too many to visit one by one.
pub(crate) fn filler() -> crate::log::Filler {
    crate::log::Filler { frame: &EMPTY_PAYLOAD, record: &REMOVED }
}

/// The description of a segment file that is kept in memory. The event at offset n is record n + 1
/// of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Stored {
    pub(super) offsets: Range<u64>,
    pub(super) bytes: u64,
    pub(super) greatest: Stamp,
    pub(super) marks: Vec<Mark>,
    /// Whether the file has more bytes after `offsets`, for example damaged ones. Such a file is
    /// never appended to, and gets no index.
    pub(super) is_ragged: bool,
}

impl Stored {
    /// Describes the segment that begins with record `first`, and makes it durable if a crash
    /// interrupted a write. If the segment is damaged and has no index, describes the part before
    /// the damage.
    pub(super) fn open(
        disk: &dyn Disk,
        dir: &str,
        first: u64,
        damage: &DamageLog,
    ) -> Result<Self, Error> {
        let segment = Segment::open_read(disk, dir, LogKind::Archive, first)?;
        match archive_index::read(disk, &segment)? {
            Some(SegmentIndex { bytes, next, greatest, marks }) if bytes == segment.len => {
                let offsets = first - 1..next - 1;
                return Ok(Self { offsets, bytes, greatest, marks, is_ragged: false });
            }
            Some(index) if segment.len < index.bytes => {
                let error = Error::corrupt(&segment.path, segment.len, "the segment is cut short");
                damage.note_error(FoundBy::Start, &error);
            }
            _ => {}
        }
        disk.sync_dir(dir).map_err(write_failed("sync", dir))?;
        let mut stored = Self { offsets: first - 1..first - 1, ..Self::default() };
        let recovered = recover(disk, (dir, LogKind::Archive, first), true, |_, at, frame| {
            stored.take(at, frame);
            Ok(())
        });
        (stored.bytes, stored.is_ragged) = match recovered {
            Ok(it) => (it.segment.len, it.next - 1 != stored.offsets.end),
            Err(error @ Error::Corrupt { .. }) => {
                // Report the damage, unless the next segment begins where the damage does: then no
                // event is missing.
                let next = segment_path(dir, stored.offsets.end + 1);
                if stored.offsets.is_empty()
                    || !disk.exists(&next).map_err(Error::io("look for", &next))?
                {
                    damage.note_error(FoundBy::Start, &error);
                }
                (segment.len, true)
            }
            Err(error) => return Err(error),
        };
        stored.write_index(disk, &segment.path);
        Ok(stored)
    }

    /// Its size without what its holes may take. Limits on the size of a log go by this, so that a long
    /// hole does not push out events.
    pub(super) fn event_bytes(&self) -> u64 {
        let frames = (self.offsets.end - self.offsets.start) / EMPTY_FRAME_OFFSETS;
        self.bytes.saturating_sub(frames * EMPTY_FRAME_BYTES)
    }

    /// Whether it may have a hole of many kilobytes.
    pub(super) fn may_have_long_hole(&self) -> bool {
        self.event_bytes() + (64 << 10) < self.bytes
    }

    fn take(&mut self, at: u64, frame: FrameRef<'_>) {
        self.mark(frame.number, at);
        for (number, record) in frame.records().map_while(Result::ok).filter(|it| *it.1 != PART) {
            self.offsets.end = number;
            self.greatest = self.greatest.max(stamp_in(record).unwrap_or_default());
        }
    }

    fn mark(&mut self, number: u64, offset: u64) {
        let distance = (offset / 8).min(MARK_DISTANCE_MAX);
        if self.marks.last().is_none_or(|last| last.offset + distance <= offset) {
            self.marks.push(Mark { number, offset });
        }
    }

    /// The last mark at or before an offset of the log.
    pub(super) fn mark_before(&self, offset: u64) -> Mark {
        self.marks[self.marks.partition_point(|mark| mark.number <= offset + 1) - 1]
    }

    /// The first offset of the frame that contains this byte, or an earlier offset if the file is
    /// unreadable.
    pub(super) fn offset_at(&self, byte: u64, file: Option<&Segment>) -> u64 {
        let marks = self.marks.iter().take_while(|mark| mark.offset <= byte);
        let Some(&Mark { mut number, offset }) = marks.last() else { return self.offsets.start };
        if let Some(mut frames) = file.map(|file| file.frames(offset, number)) {
            while matches!(frames.next_frame_in(), Ok(Some(_))) && frames.offset <= byte {
                number = frames.number;
            }
        }
        (number - 1).min(self.offsets.end)
    }

    pub(super) fn write_index(&self, disk: &dyn Disk, path: &str) {
        if !self.is_ragged && !self.offsets.is_empty() {
            let next = self.offsets.end + 1;
            let contents = archive_index::encode(self.bytes, next, self.greatest, &self.marks);
            // A failure is harmless: without an index, the next start reads the segment.
            let _ = archive_index::write(disk, path, &contents);
        }
    }

    /// Reads at most `limit` consecutive events from offset `from` on, and stops once they hold
    /// `bytes_max` bytes. Records that stand for missing events are skipped at the beginning of the
    /// page, and end the page anywhere else.
    pub(super) fn read(
        &self,
        file: &Segment,
        (log, from): (LogId, u64),
        (limit, bytes_max): (usize, usize),
    ) -> Result<Vec<Logged>, Error> {
        let mark = self.mark_before(from);
        let chunk = bytes_max.saturating_add(2 * FRAME_RECORDS_TARGET);
        let mut frames = file.frames(mark.offset, mark.number).chunked(chunk);
        let mut events = Vec::new();
        let mut bytes = 0;
        // The offsets after `events` that compaction has emptied.
        let mut empty = from..from;
        'frames: loop {
            let at = frames.offset;
            let is_inside = frames.number + EMPTY_FRAME_OFFSETS <= self.offsets.end;
            if is_inside && frames.skip_if(&EMPTY_PAYLOAD) {
                let room = (limit - events.len()).min(HOLES_MAX) as u64;
                let end_max = empty.start + room * u64::from(SHORT_SPAN_MAX);
                empty.end = (frames.number - 1).clamp(empty.end, end_max);
                if empty.end == end_max {
                    break;
                }
                continue;
            }
            let frame = match frames.next_frame_in() {
                Ok(Some(frame)) if frame.next() <= from + 1 => continue,
                Ok(Some(frame)) => frame.to_frame(),
                Err(error) if empty.end == from => return Err(error),
                Ok(None) | Err(_) => break,
            };
            let bad = |_| Error::corrupt(&file.path, at, "record of an archive");
            for record in frame.records() {
                let record = record.map_err(bad)?;
                let next = record.number;
                if next <= from || record.payload[..] == PART {
                    continue;
                }
                if let Some(logged) = decode(next - 1, &record.payload).map_err(bad)? {
                    events.extend(holes(log, std::mem::replace(&mut empty, next..next)));
                    events.push(logged);
                    bytes += record.payload.len();
                } else if record.payload[..] == REMOVED {
                    empty.end = next;
                } else if events.is_empty() && empty.is_empty() {
                    empty = next..next;
                } else {
                    break 'frames;
                }
                let is_full = limit <= events.len() || bytes_max.max(1) <= bytes;
                let is_long = u64::from(SHORT_SPAN_MAX) <= empty.end - empty.start;
                if is_full || is_long || self.offsets.end <= next {
                    break 'frames;
                }
            }
        }
        events.extend(holes(log, empty));
        Ok(events)
    }
}

fn holes(log: LogId, offsets: Range<u64>) -> impl Iterator<Item = Logged> {
    offsets.clone().step_by(SHORT_SPAN_MAX as usize).map(move |offset| {
        let span =
            u32::try_from(offsets.end - offset).unwrap_or(SHORT_SPAN_MAX).min(SHORT_SPAN_MAX);
        Logged::hole(log, offset, span)
    })
}

/// Appends events to a file.
pub(super) struct SegmentWriter {
    file: Segment,
    stored: Stored,
    /// The records before this number were already on disk when the writer was created.
    durable: u64,
    /// The encoded records of the next frame. `count` says how many there are.
    records: Vec<u8>,
    count: u64,
    frames: Vec<u8>,
}

impl SegmentWriter {
    /// Begins a file at offset `first`, under a temporary name.
    pub(super) fn create(
        disk: &dyn Disk,
        path: String,
        salt: u32,
        first: u64,
    ) -> Result<Self, Error> {
        super::remove_if_there(disk, &path)?;
        let file = Arc::from(disk.create(&path).map_err(Error::io("create", &path))?);
        let head = SegmentHead { salt, first: first + 1 };
        let file = Segment { file, path, head, len: 0, file_len: 0, usage: Use::Own };
        let mut writer = Self::resume(file, Stored { offsets: first..first, ..Stored::default() });
        writer.frames.extend(encode_segment_header(LogKind::Archive, head));
        Ok(writer)
    }

    pub(super) fn resume(file: Segment, stored: Stored) -> Self {
        let durable = stored.offsets.end + 1;
        Self { file, stored, durable, records: Vec::new(), count: 0, frames: Vec::new() }
    }

    /// The next offset.
    pub(super) fn next(&self) -> u64 {
        self.stored.offsets.end
    }

    /// Writes events, each of which must end at a later offset than the one before.
    pub(super) fn write(&mut self, events: &[Logged]) -> Result<(), Error> {
        let mut record = Vec::new();
        let before = self.stored.bytes;
        for logged in events {
            if WRITE_BYTES <= self.frames.len() {
                self.write_frames(before)?;
            }
            // A gap occurs only when compaction copies a segment that an earlier release wrote.
            self.fill(logged.offset, &super::record::MISSING);
            if logged.change.event.is_hole() {
                self.fill_hole(logged.next());
                continue;
            }
            self.fill(logged.next() - 1, &PART);
            let size = logged.change.event.data_size();
            if FRAME_RECORDS_TARGET < size {
                // It gets a frame of its own whatever its exact size, so it is encoded in place.
                self.end_frame();
                varint::put_prefixed_about(size, &mut self.records, |out| encode(logged, out));
                self.count_record();
            } else {
                record.clear();
                encode(logged, &mut record);
                self.push(&record);
            }
            self.stored.greatest = self.stored.greatest.max(logged.change.event.stamp);
        }
        self.end_frame();
        self.write_frames(before)
    }

    /// Writes the buffered frames. If that fails, truncates the file to `before` bytes.
    fn write_frames(&mut self, before: u64) -> Result<(), Error> {
        let Segment { file, path, .. } = &self.file;
        if let Err(error) = file.write_at(&self.frames, self.stored.bytes) {
            // The disk may be full, so free the space that the partial write took.
            let _ = file.truncate(before);
            return Err(Error::io("write", path)(error));
        }
        self.stored.bytes += self.frames.len() as u64;
        self.frames.clear();
        Ok(())
    }

    fn fill(&mut self, until: u64, record: &[u8]) {
        (self.next()..until).for_each(|_| self.push(record));
    }

    fn fill_hole(&mut self, until: u64) {
        while self.next() + EMPTY_FRAME_OFFSETS <= until {
            self.end_frame();
            self.records.extend_from_slice(EMPTY_FRAME.as_flattened());
            self.count = EMPTY_FRAME_OFFSETS;
            self.stored.offsets.end += EMPTY_FRAME_OFFSETS;
            self.end_frame();
        }
        self.fill(until, &REMOVED);
    }

    fn push(&mut self, record: &[u8]) {
        // Start a new frame, so that reading the small records does not mean reading a large one
        // too.
        if FRAME_RECORDS_TARGET < self.records.len() + record.len() {
            self.end_frame();
        }
        varint::put(record.len() as u64, &mut self.records);
        self.records.extend_from_slice(record);
        self.count_record();
    }

    fn count_record(&mut self) {
        self.count += 1;
        self.stored.offsets.end += 1;
    }

    fn end_frame(&mut self) {
        let count = std::mem::take(&mut self.count);
        if count > 0 {
            let number = self.next() + 1 - count;
            self.stored.mark(number, self.stored.bytes + self.frames.len() as u64);
            let head =
                FrameHead { salt: self.file.head.salt, number, count, durable: self.durable };
            encode_frame(head, &self.records, COMPRESS_FROM, &mut self.frames);
            self.records.clear();
        }
    }

    /// Syncs the file. Returns its current path and its description.
    pub(super) fn finish(self) -> Result<(String, Stored), Error> {
        let Segment { file, path, file_len, .. } = self.file;
        if self.stored.bytes < file_len {
            file.truncate(self.stored.bytes).map_err(Error::io("truncate", &path))?;
        }
        if !mutation::is(Mutation::ArchiveUnsynced) {
            file.sync().map_err(write_failed("sync", &path))?;
        }
        Ok((path, self.stored))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SimDisk;
    use crate::log::{LogItem, walk_log_with_filler};

    #[test]
    fn a_long_hole_takes_few_reads_and_counts_for_no_size() {
        const END: u64 = 1 << 24;
        let (disk, log) = (SimDisk::new(1), LogId::default());
        let mut writer = SegmentWriter::create(&disk, "hole".to_owned(), 0, 0).unwrap();
        writer.write(&holes(log, 0..END).collect::<Vec<_>>()).unwrap();
        let file = Segment { len: writer.stored.bytes, ..writer.file.clone() };
        let (_, stored) = writer.finish().unwrap();
        assert!(stored.event_bytes() == 0 && stored.may_have_long_hole(), "{}", stored.bytes);
        let (mut next, mut reads) = (5, 0);
        while next < END {
            let page = stored.read(&file, (log, next), (100, 1 << 20)).unwrap();
            assert!(page[0].offset == next && page.iter().all(|it| it.change.event.is_hole()));
            (next, reads) = (page.last().unwrap().next(), reads + 1);
        }
        assert!(next == END && reads <= 6, "{next} after {reads} reads");
    }

    #[test]
    fn an_examination_of_a_long_hole_visits_one_record_of_each_frame() {
        const END: u64 = 1 << 24;
        let disk = SimDisk::new(1);
        disk.create_dir("log").unwrap();
        let mut writer = SegmentWriter::create(&disk, segment_path("log", 1), 0, 0).unwrap();
        writer.write(&holes(LogId::default(), 0..END).collect::<Vec<_>>()).unwrap();
        writer.finish().unwrap();
        let (mut visits, mut last) = (0, 0);
        let extent = walk_log_with_filler(&disk, "log", LogKind::Archive, Some(filler()), |item| {
            match item {
                LogItem::Record { record, .. } => (visits, last) = (visits + 1, record.number),
                other => assert!(matches!(other, LogItem::Segment { .. }), "{other:?}"),
            }
            Ok(())
        });
        assert_eq!((extent.unwrap().unwrap().next, last), (END + 1, END));
        assert_eq!(visits, END / EMPTY_FRAME_OFFSETS);
    }
}
