//! [`RecordLog`]: the log underneath the change log and the hints. Its records are already durable
//! in the write-ahead log, so no write ever waits for this one.
//!
//! A record is *staged* (not yet readable), perhaps *set aside* while a sync that covers it runs,
//! *published* (readable, in memory), *written* (many in a frame), *synced*.
//!
//! Invariants:
//!
//! - Numbers have no gaps, in memory and on disk, but for the changes that a repair has given up.
//! - A reader on any thread sees only published records, and never waits for a write or a sync.
//! - A failed write changes nothing: the records stay in memory and the same place is written
//!   again. What the failed write left is truncated before the segment is sealed.
//! - Only the oldest segment is removed, one at a time, so that a crash leaves no hole.
//!
//! This file does not interpret records.

use std::collections::VecDeque;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use starling_event::Reader;

use super::frame::{FRAME_RECORDS_TARGET, FrameRef};
use super::holes::GivenUp;
use super::log_write::{Batch, LogWrite, Target, Written};
use super::reader::LogReader;
use super::recover::{Recovered, recover};
use super::segment::{
    LogKind, Segment, SegmentHead, Use, list_segments, remove_durably, write_failed,
};
use super::shared::Sharing;
use crate::{Disk, Error, varint};

/// Distance of marks in bytes: a read starts at most this far before its record. A frame holds
/// about as many bytes of records.
pub(super) const MARK_DISTANCE: u64 = FRAME_RECORDS_TARGET as u64;
/// Records smaller than this in total are not compressed: it would save next to nothing.
pub(super) const COMPRESS_FROM: usize = 512;

/// This many bytes of new records displace from memory those that a shared segment has.
const PASSED_ON_FROM: usize = 256 << 10;

/// Where a record starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mark {
    pub(crate) number: u64,
    pub(crate) offset: u64,
}

impl Mark {
    /// Size in an index file, in bytes.
    pub(crate) const SIZE: usize = 16;

    pub(crate) fn encode_all(marks: &[Self], out: &mut Vec<u8>) {
        out.extend(marks.iter().flat_map(|it| [it.number, it.offset]).flat_map(u64::to_le_bytes));
    }

    /// Ignores an incomplete mark at the end.
    pub(crate) fn decode_all(bytes: &[u8]) -> Vec<Self> {
        let mut from = Reader(bytes);
        let next = || Some(Self { number: from.u64().ok()?, offset: from.u64().ok()? });
        std::iter::from_fn(next).collect()
    }
}

/// A segment and its marks.
#[derive(Debug)]
pub(crate) struct LogSegment {
    pub(crate) segment: Segment,
    /// One past its last record.
    pub(crate) next: u64,
    /// In order; the first is the first record's.
    pub(crate) marks: Vec<Mark>,
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) segments: VecDeque<LogSegment>,
    /// Whether the last segment accepts records.
    pub(super) active: bool,
    /// The last batch written. Followers are rarely further behind, and so need not read, verify
    /// and decompress frames.
    pub(super) recent: Option<Arc<Batch>>,
    /// Published records before `pending` that a [`LogWrite`] is writing.
    pub(super) writing: Option<Arc<Batch>>,
    /// Published records that are not written yet. Its `next` is one past the last published
    /// record.
    pub(super) pending: Batch,
}

/// See the module documentation.
pub(crate) struct RecordLog {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) dir: String,
    pub(super) kind: LogKind,
    /// For new segments.
    pub(super) salt: u32,
    segment_bytes_max: u64,
    pub(super) shared: Arc<RwLock<State>>,
    staged: Vec<u8>,
    staged_marks: Vec<Mark>,
    /// Records before the staged ones, published first.
    aside: Vec<u8>,
    aside_marks: Vec<Mark>,
    /// One past the last record set aside.
    aside_next: u64,
    /// Bytes of published records that are not written yet, readable without the lock.
    pub(super) pending_bytes: usize,
    /// Whether a [`LogWrite`] is in progress.
    writing: bool,
    /// One past the last staged record.
    pub(super) next: u64,
    /// Records below this are on disk.
    pub(super) synced: u64,
    /// Bytes written since the last sync.
    unsynced_bytes: u64,
    /// Set while the newest segment is shared, and accepts records.
    pub(super) sharing: Option<Sharing>,
    /// See [`Self::unnamed_from`].
    pub(super) unnamed: Option<u64>,
}

/// Options for opening a log.
pub(crate) struct LogOptions {
    pub(crate) dir: String,
    pub(crate) kind: LogKind,
    /// For new segments.
    pub(crate) salt: u32,
    pub(crate) segment_bytes_max: u64,
    /// Number of the first record, if there are no segments.
    pub(crate) start: u64,
}

impl RecordLog {
    /// Opens the log in an existing directory. `known` may supply the marks of a sealed segment;
    /// all other segments are read, and their frames passed to `visit`.
    ///
    /// # Errors
    /// [`Error::Corrupt`] for damage other than a torn tail, a hole between segments, or failed IO.
    pub(crate) fn open(
        disk: &Arc<dyn Disk>,
        options: LogOptions,
        mut known: impl FnMut(&Segment) -> Result<Option<LogSegment>, Error>,
        mut visit: impl FnMut(u64, FrameRef<'_>) -> Result<(), Error>,
    ) -> Result<Self, Error> {
        let firsts = list_segments(&**disk, &options.dir)?;
        let first = firsts.first().copied().unwrap_or(options.start);
        let mut log = Self::unopened(disk, options, first);
        log.synced = first;
        let mut given_up = GivenUp::default();
        if log.kind == LogKind::Changes {
            let names = disk.list(&log.dir).map_err(Error::io("list", &log.dir))?;
            Self::remove_open(&**disk, &log.dir, &names)?;
            given_up = GivenUp::of(&names);
        }
        for &first in &firsts {
            if (given_up.end_before(first)..first).contains(&log.next) {
                log.next = first;
            }
            let is_newest = Some(&first) == firsts.last();
            // Only the change log can end with a sealed segment: a shared one.
            let segment = (!is_newest || log.kind == LogKind::Changes)
                .then(|| Segment::open(&**disk, &log.dir, log.kind, first))
                .transpose()?;
            let Some(segment) = segment.filter(|it| !is_newest || it.usage != Use::Own) else {
                log.open_newest(first, |frame| visit(first, frame))?;
                break;
            };
            let entry = match known(&segment)? {
                Some(entry) => entry,
                None => scan(segment, |frame| visit(first, frame))?,
            };
            log.take_segment(entry)?;
            log.synced = log.next;
        }
        log.begin_after(log.next);
        Ok(log)
    }

    /// A log without segments, whose first record will be `next`.
    pub(super) fn unopened(disk: &Arc<dyn Disk>, options: LogOptions, next: u64) -> Self {
        let LogOptions { dir, kind, salt, segment_bytes_max, .. } = options;
        Self {
            disk: Arc::clone(disk),
            dir,
            kind,
            salt,
            segment_bytes_max,
            shared: Arc::new(RwLock::new(State {
                segments: VecDeque::new(),
                active: false,
                recent: None,
                writing: None,
                pending: Batch::default(),
            })),
            staged: Vec::new(),
            staged_marks: Vec::new(),
            aside: Vec::new(),
            aside_marks: Vec::new(),
            aside_next: 0,
            pending_bytes: 0,
            writing: false,
            next,
            synced: 0,
            unsynced_bytes: 0,
            sharing: None,
            unnamed: None,
        }
    }

    /// Makes `next` the first record to be published.
    pub(super) fn begin_after(&self, next: u64) {
        self.write_state().pending.next = next;
    }

    pub(super) fn open_newest(
        &mut self,
        first: u64,
        mut visit: impl FnMut(FrameRef<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut marks = Vec::new();
        let disk = Arc::clone(&self.disk);
        let place = (self.dir.as_str(), self.kind, first);
        // No sync: until this log is synced, the write-ahead log keeps the same records.
        let recovered = recover(&*disk, place, false, |_, offset, frame| {
            mark(&mut marks, frame.number, offset);
            visit(frame)
        })?;
        let Recovered { segment, next, durable } = recovered;
        self.take_segment(LogSegment { segment, next, marks })?;
        self.synced = durable;
        self.write_state().active = true;
        Ok(())
    }

    pub(super) fn take_segment(&mut self, mut entry: LogSegment) -> Result<(), Error> {
        if entry.segment.head.first != self.next {
            return Err(Error::corrupt(&entry.segment.path, 0, "records before it are missing"));
        }
        self.next = entry.next;
        if let Use::Changes { next } = &mut entry.segment.usage {
            *next = entry.next;
        }
        self.write_state().segments.push_back(entry);
        Ok(())
    }

    /// The number of the next record.
    pub(crate) fn next(&self) -> u64 {
        self.next
    }

    /// Bytes of unpublished records.
    pub(crate) fn staged_bytes(&self) -> usize {
        self.aside.len() + self.staged.len()
    }

    /// Bytes of published records that are not written yet.
    pub(crate) fn pending_bytes(&self) -> usize {
        self.pending_bytes
    }

    /// Bytes of segments and of records in memory.
    pub(crate) fn bytes(&self) -> u64 {
        let state = self.read_state();
        let written: u64 = state.segments.iter().map(|entry| entry.segment.len).sum();
        written + (self.pending_bytes + self.staged_bytes()) as u64
    }

    /// A reader for any thread.
    pub(crate) fn reader(&self) -> LogReader {
        LogReader { shared: Arc::clone(&self.shared) }
    }

    /// Adds a record. Readers do not see it yet.
    pub(crate) fn stage(&mut self, record: &[u8]) {
        mark(&mut self.staged_marks, self.next, self.staged.len() as u64);
        varint::put(record.len() as u64, &mut self.staged);
        self.staged.extend_from_slice(record);
        self.next += 1;
    }

    /// Sets the staged records aside, to publish them before any that are staged from now on.
    pub(crate) fn set_aside(&mut self) {
        append(
            (&mut self.aside, &mut self.aside_marks),
            (&mut self.staged, &mut self.staged_marks),
        );
        self.aside_next = self.next;
    }

    /// Publishes the records set aside.
    pub(crate) fn publish_aside(&mut self) {
        if self.aside.is_empty() {
            return;
        }
        // Behind pending records they would be copied once more.
        if PASSED_ON_FROM <= self.aside.len() && self.pending_bytes > 0 {
            self.pass_on();
        }
        let mut state = write_lock(&self.shared);
        let before = state.pending.records.len();
        let Batch { records, marks, next, .. } = &mut state.pending;
        append((records, marks), (&mut self.aside, &mut self.aside_marks));
        *next = self.aside_next;
        self.pending_bytes += records.len() - before;
    }

    /// Publishes all records.
    pub(crate) fn publish(&mut self) {
        self.set_aside();
        self.publish_aside();
    }

    /// Writes the published records; returns whether there were any.
    ///
    /// # Errors
    /// [`Error::Full`], [`Error::Io`]: nothing changed. [`Error::WriteFailed`]: a sync of a new
    /// segment failed.
    pub(crate) fn write_out(&mut self) -> Result<bool, Error> {
        let Some(mut write) = self.begin_write()? else { return Ok(false) };
        write.run();
        self.finish_write(write)
    }

    /// Bytes written but not synced since the log was opened.
    pub(crate) fn unsynced_bytes(&self) -> u64 {
        self.unsynced_bytes
    }

    /// Whether a [`LogWrite`] is in progress: until it finishes, nothing else is written to the
    /// log.
    pub(crate) fn is_writing(&self) -> bool {
        self.writing
    }

    /// Starts a write of the published records, to run on any thread and return to
    /// [`Self::finish_write`]; `None` if there is nothing to write.
    ///
    /// # Errors
    /// As [`Self::write_out`].
    ///
    /// # Panics
    /// If another write is in progress.
    pub(crate) fn begin_write(&mut self) -> Result<Option<LogWrite>, Error> {
        assert!(!self.writing, "one write of a log at a time");
        if self.pending_bytes == 0 {
            return Ok(None);
        }
        if self.is_sharing() {
            self.pass_on();
            return Ok(None);
        }
        self.activate()?;
        let mut state = write_lock(&self.shared);
        let next = state.pending.next;
        let pending = Batch::after(next);
        let batch = Arc::new(std::mem::replace(&mut state.pending, pending));
        state.writing = Some(Arc::clone(&batch));
        self.writing = true;
        let segment = &state.segments.back().expect("one is active").segment;
        let target = Target {
            file: Arc::clone(&segment.file),
            path: segment.path.clone(),
            offset: segment.len,
            salt: segment.head.salt,
            durable: self.synced,
        };
        Ok(Some(LogWrite::new(batch, target)))
    }

    /// Creates a segment, unless one accepts records.
    ///
    /// # Errors
    /// As [`Self::write_out`].
    pub(crate) fn activate(&mut self) -> Result<(), Error> {
        if !self.read_state().active {
            self.name_shared()?;
            let first = self.read_state().memory_first();
            let head = SegmentHead { salt: self.salt, first };
            let segment = Segment::create(&*self.disk, &self.dir, self.kind, head, false)?;
            let mut state = self.write_state();
            state.segments.push_back(LogSegment { segment, next: first, marks: Vec::new() });
            state.active = true;
        }
        Ok(())
    }

    /// Completes a write; returns whether it ran.
    ///
    /// # Errors
    /// [`Error::Full`], [`Error::Io`]: nothing changed. [`Error::WriteFailed`] if its sync failed:
    /// the log is unusable until restart.
    pub(crate) fn finish_write(&mut self, write: LogWrite) -> Result<bool, Error> {
        let mut guard = write_lock(&self.shared);
        let state = &mut *guard;
        let entry = state.segments.back_mut().expect("one is active");
        let (batch, outcome) = write.end();
        state.writing = None;
        self.writing = false;
        if let Some(Ok(Written { bytes, marks, is_synced })) = outcome {
            for Mark { number, offset } in marks {
                mark(&mut entry.marks, number, entry.segment.len + offset);
            }
            entry.segment.len += bytes;
            entry.segment.file_len = entry.segment.file_len.max(entry.segment.len);
            entry.next = batch.next;
            self.unsynced_bytes += bytes;
            if is_synced {
                (self.synced, self.unsynced_bytes) = (batch.next, 0);
            }
            state.recent = Some(batch);
            self.pending_bytes = state.pending.records.len();
            return Ok(true);
        }
        let mut before = Arc::into_inner(batch).expect("readers copy what they want of it");
        let Batch { records, marks, next, .. } = &mut state.pending;
        append((&mut before.records, &mut before.marks), (records, marks));
        before.next = *next;
        state.pending = before;
        let Some(Err(error)) = outcome else { return Ok(false) };
        // The next attempt may be shorter: sealing the segment truncates what this one left.
        entry.segment.file_len = u64::MAX;
        Err(error)
    }

    /// Writes and syncs the published records.
    ///
    /// # Errors
    /// As [`Self::write_out`]; [`Error::WriteFailed`] if the sync fails: the log is unusable until
    /// restart.
    pub(crate) fn sync(&mut self) -> Result<(), Error> {
        self.name_shared()?;
        self.write_out()?;
        let (published, active) = {
            let state = self.read_state();
            let segment = state.segments.back().map(|entry| entry.segment.clone());
            (state.pending.next, segment.filter(|_| state.active))
        };
        if self.synced < published {
            let segment = active.expect("what is not synced is in the active segment");
            segment.file.sync().map_err(write_failed("sync", &segment.path))?;
            (self.synced, self.unsynced_bytes) = (published, 0);
        }
        Ok(())
    }

    /// Whether the newest segment has reached its size limit.
    pub(crate) fn is_segment_full(&self) -> bool {
        let state = self.read_state();
        let newest = state.segments.back().filter(|_| state.active);
        newest.is_some_and(|entry| entry.segment.len >= self.segment_bytes_max)
    }

    /// Whether the newest segment accepts records and has some.
    pub(crate) fn has_open_segment(&self) -> bool {
        let state = self.read_state();
        state.active && state.segments.back().is_some_and(|entry| !entry.marks.is_empty())
    }

    /// Syncs and seals the newest segment; the next record starts a new one. Returns the sealed
    /// segment's first record.
    ///
    /// # Errors
    /// As [`Self::sync`].
    pub(crate) fn seal(&mut self) -> Result<Option<u64>, Error> {
        assert!(!self.is_sharing(), "the write-ahead log ends a shared segment");
        self.write_out()?;
        let newest = self.read_state().segments.back().map(|entry| entry.segment.clone());
        if let Some(segment) = newest.filter(|segment| segment.len < segment.file_len) {
            segment.file.truncate(segment.len).map_err(Error::io("truncate", &segment.path))?;
            segment.file.sync().map_err(write_failed("sync", &segment.path))?;
            let mut state = self.write_state();
            let entry = state.segments.back_mut().expect("there is one");
            entry.segment.file_len = segment.len;
        }
        self.sync()?;
        let mut state = self.write_state();
        if !state.active {
            return Ok(None);
        }
        state.active = false;
        Ok(state.segments.back().map(|entry| entry.segment.head.first))
    }

    /// Number of segments that a start would find.
    pub(crate) fn segments(&self) -> usize {
        let state = self.read_state();
        let newest = state.segments.back().map(|entry| entry.segment.head.first);
        state.segments.len() - usize::from(newest.is_some() && newest == self.unnamed)
    }

    /// The first record of the segment that accepts records.
    pub(crate) fn active_first(&self) -> Option<u64> {
        let state = self.read_state();
        state.segments.back().filter(|_| state.active).map(|entry| entry.segment.head.first)
    }

    /// Removes all records and continues with number `start`.
    ///
    /// # Errors
    /// As [`Self::seal`] and [`Self::remove_oldest`].
    ///
    /// # Panics
    /// If there are unwritten records, or `start` is already used.
    pub(crate) fn restart(&mut self, start: u64) -> Result<(), Error> {
        assert!(self.staged_bytes() == 0 && self.pending_bytes() == 0);
        assert!(self.next <= start);
        self.seal()?;
        while self.oldest_sealed().is_some() {
            self.remove_oldest()?;
        }
        self.next = start;
        self.synced = start;
        self.write_state().recent = None;
        self.begin_after(start);
        Ok(())
    }

    /// The oldest segment, if it is sealed: (first record, one past the last).
    pub(crate) fn oldest_sealed(&self) -> Option<(u64, u64)> {
        let state = self.read_state();
        let sealed = state.segments.len() - usize::from(state.active);
        let oldest = state.segments.front().filter(|_| sealed > 0)?;
        Some((oldest.segment.head.first, oldest.next))
    }

    /// Removes the oldest segment, which must be sealed.
    ///
    /// # Errors
    /// Failed IO: the segment is still the oldest, and the next attempt continues with it, so that
    /// there is never a hole.
    pub(crate) fn remove_oldest(&mut self) -> Result<(), Error> {
        assert!(self.oldest_sealed().is_some());
        let path = self.read_state().segments.front().map(|entry| entry.segment.path.clone());
        remove_durably(&*self.disk, &self.dir, &path.expect("asserted above"))?;
        self.write_state().segments.pop_front();
        Ok(())
    }

    /// Calls `look` with the segment that starts at `first`, if there is one.
    pub(crate) fn with_segment<T>(
        &self,
        first: u64,
        look: impl FnOnce(&LogSegment) -> T,
    ) -> Option<T> {
        let state = self.read_state();
        state.segments.iter().find(|entry| entry.segment.head.first == first).map(look)
    }

    fn read_state(&self) -> RwLockReadGuard<'_, State> {
        read_lock(&self.shared)
    }

    pub(super) fn write_state(&self) -> RwLockWriteGuard<'_, State> {
        write_lock(&self.shared)
    }
}

impl State {
    /// The first published record that is not written yet; one past the last if all are.
    pub(super) fn memory_first(&self) -> u64 {
        self.writing.as_ref().map_or(self.pending.first(), |batch| batch.first())
    }
}

pub(super) fn in_memory(offset: u64) -> usize {
    usize::try_from(offset).expect("it is in memory")
}

// The state is consistent whenever the lock is free, so a poisoned lock is harmless.
pub(super) fn read_lock<T>(lock: &RwLock<T>) -> RwLockReadGuard<'_, T> {
    lock.read().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn write_lock<T>(lock: &RwLock<T>) -> RwLockWriteGuard<'_, T> {
    lock.write().unwrap_or_else(PoisonError::into_inner)
}

/// Moves length-prefixed records, and the marks that point into them, to the end of another buffer.
fn append(
    (to, to_marks): (&mut Vec<u8>, &mut Vec<Mark>),
    (from, from_marks): (&mut Vec<u8>, &mut Vec<Mark>),
) {
    if to.is_empty() {
        std::mem::swap(to, from);
        std::mem::swap(to_marks, from_marks);
        return;
    }
    let base = to.len() as u64;
    to.extend_from_slice(from);
    for Mark { number, offset } in from_marks.drain(..) {
        mark(to_marks, number, base + offset);
    }
    from.clear();
}

pub(super) fn mark(marks: &mut Vec<Mark>, number: u64, offset: u64) {
    if marks.last().is_none_or(|last| last.offset + MARK_DISTANCE <= offset) {
        marks.push(Mark { number, offset });
    }
}

/// Reads an entire sealed segment.
pub(crate) fn scan(
    segment: Segment,
    mut visit: impl FnMut(FrameRef<'_>) -> Result<(), Error>,
) -> Result<LogSegment, Error> {
    let mut marks = Vec::new();
    let mut frames = segment.all_frames();
    let mut offset = frames.offset;
    while let Some(frame) = frames.next_frame_in()? {
        if segment.usage == Use::Own {
            mark(&mut marks, frame.number, offset);
        } else {
            marks.push(Mark { number: frame.number, offset });
        }
        visit(frame)?;
        offset = frames.offset;
    }
    let next = frames.number;
    Ok(LogSegment { segment, next, marks })
}
