//! The write-ahead log: the first place a write goes to, and the only one it waits for.
//!
//! Invariants:
//!
//! - A commit takes one write and at most one sync, however many records it has.
//! - Records are numbered without gaps ([`Lsn`]); all records of a segment are on disk before the
//!   next segment is created.
//! - A write or sync with an unknown outcome poisons the log: it accepts nothing until it is
//!   reopened, which reads what is really on disk.
//! - If the disk is full, the file is restored to its previous state, on disk too, or the log is
//!   poisoned.
//! - While small commits are synced one by one, files are reused: a removed segment becomes the
//!   spare file, and the spare file the next segment. Syncing bytes within an existing file needs
//!   no write of the file system's journal (measured 1.3 to 1.5 times as many syncs per second as
//!   with appends). For the same reason zeros are then written ahead.
//! - A shared segment never changes once it has ended, and is never reused: others may have it too.
//!   In it, an event names the payload that its vote has brought, and does not store it again.
//!
//! `record.rs` defines the records; `engine` decides what they do.

mod commit;
pub(crate) mod record;
mod sync;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};

use crate::buffer;
use crate::log::{
    FRAME_HEADER_SIZE, FrameHead, FrameRef, LogKind, Recovered, Segment, SegmentHead, Stretch, Use,
    list_segments, recover, remove_durably, spare_path, write_failed,
};
use crate::packed::Arrival;
use crate::partition_log::LogRecord;
use crate::{Disk, Error, Event, LogId, Lsn};
use commit::{Commit, Content};
use record::{
    HINT_HEADER_SIZE, WalRecordRef, encode_event, encode_hint, encode_hints_done, encode_named,
};
use starling_event::DecodeError;
use sync::Gate;

pub(crate) use sync::WalSync;

/// Maximum number of zeros written ahead; never more than the segment's size.
const AHEAD_BYTES_MAX: u64 = 256 << 10;
/// Zeros are written ahead if the last sync covered at most this many bytes.
const SMALL_SYNC_BYTES: u64 = 32 << 10;

/// In a shared segment, only if the last few covered this many on average: zeros double what is written,
/// and a large vote and its small event take turns.
const SHARED_SYNC_BYTES: u64 = 4 << 10;

/// A sealed segment.
#[derive(Debug)]
struct Sealed {
    path: String,
    last: Lsn,
    len: u64,
    is_shared: bool,
    salt: u32,
}

impl Sealed {
    fn of(segment: &Segment, last: Lsn, len: u64) -> Self {
        let is_shared = segment.usage != Use::Own;
        Self { path: segment.path.clone(), last, len, is_shared, salt: segment.head.salt }
    }
}

/// Bytes that were written, before compression. The payloads that a shared segment would store once
/// count once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tally {
    pub(crate) events: u64,
    pub(crate) all: u64,
}

/// The write-ahead log. See the module documentation.
pub(crate) struct Wal {
    disk: Arc<dyn Disk>,
    dir: &'static str,
    salt: u32,
    sealed: VecDeque<Sealed>,
    active: Segment,
    /// Whether there is a spare file to make the next segment from.
    has_spare: bool,
    /// Number of the next record, after those of the current commit.
    next: u64,
    /// Number of the next record to write.
    written: u64,
    /// Records below this are on disk.
    durable: u64,
    /// Bytes of the newest segment that are on disk.
    durable_len: u64,
    /// Whether the last sync that a commit waited for was small.
    write_ahead: bool,
    /// The moving average of the bytes that those syncs covered.
    usual_sync_bytes: u64,
    commit: Commit,
    gate: Arc<Gate>,
    /// Whether a [`WalSync`] is in progress.
    syncing: bool,
    poisoned: bool,
    /// Since the log was opened, and its `all` when the newest segment began.
    tally: Tally,
    tally_before: u64,
    /// Payloads of this many bytes or more are stored once in a shared segment.
    repeated_from: usize,
    /// Such payloads in the commit's votes, and where they are among its records.
    voting: Vec<((LogId, Stamp), Bytes, Range<usize>)>,
    /// Those in the newest segment whose events have not come yet.
    voted: BTreeMap<(LogId, Stamp), (Bytes, Stretch)>,
}

impl Wal {
    /// Opens the log, or creates it if `create` is set and it has no segments. Passes each record
    /// to `take`, with whether it is known to be on disk.
    ///
    /// # Errors
    /// [`Error::Missing`] if there is no log, [`Error::Corrupt`] for damage other than a torn tail,
    /// or failed IO.
    pub(crate) fn open(
        disk: &Arc<dyn Disk>,
        dir: &'static str,
        salt: u32,
        create: bool,
        mut take: impl FnMut(Lsn, bool, &WalRecordRef<'_>) -> Result<(), Error>,
    ) -> Result<Self, Error> {
        let kind = LogKind::WriteAhead;
        let firsts = list_segments(&**disk, dir)?;
        let mut sealed = VecDeque::new();
        for pair in firsts.windows(2) {
            let segment = Segment::open(&**disk, dir, kind, pair[0])?;
            let mut frames = segment.all_frames().until(pair[1]);
            loop {
                let offset = frames.offset;
                let Some(frame) = frames.next_frame_in()? else { break };
                take_records(&segment.path, offset, frame, |lsn, record| take(lsn, true, record))?;
            }
            sealed.push_back(Sealed::of(&segment, Lsn(pair[1] - 1), frames.offset));
        }
        let (active, next) = match firsts.last() {
            Some(&first) => {
                let recovered =
                    recover(&**disk, (dir, kind, first), true, |path, offset, frame| {
                        take_records(path, offset, frame, |lsn, record| take(lsn, false, record))
                    })?;
                let Recovered { segment, next, .. } = recovered;
                (segment, next)
            }
            None if create => {
                let head = SegmentHead { salt: segment_salt(salt, 1), first: 1 };
                (Segment::create(&**disk, dir, kind, head, false)?, 1)
            }
            None => return Err(Error::Missing { file: format!("{dir}/*.log") }),
        };
        let spare = spare_path(dir);
        Ok(Self {
            has_spare: disk.exists(&spare).map_err(Error::io("look for", &spare))?,
            disk: Arc::clone(disk),
            dir,
            salt,
            sealed,
            durable_len: active.len,
            tally: Tally { events: 0, all: active.len },
            tally_before: 0,
            repeated_from: usize::MAX,
            voting: Vec::new(),
            voted: BTreeMap::new(),
            active,
            next,
            written: next,
            durable: next,
            write_ahead: false,
            usual_sync_bytes: 0,
            commit: Commit::default(),
            gate: Arc::default(),
            syncing: false,
            poisoned: false,
        })
    }

    /// The last record written.
    pub(crate) fn last(&self) -> Lsn {
        Lsn(self.written - 1)
    }

    /// Whether a write or sync has failed.
    pub(crate) fn is_poisoned(&self) -> bool {
        self.poisoned || self.gate.has_failed()
    }

    /// Refuses everything until the log is reopened.
    pub(crate) fn poison(&mut self) {
        self.poisoned = true;
    }

    /// Whether a record that was written is on disk.
    pub(crate) fn is_durable(&self, record: Lsn) -> bool {
        record.0 < self.durable
    }

    /// Number of records written but not synced.
    pub(crate) fn unsynced(&self) -> u64 {
        self.written - self.durable
    }

    /// Number of segments, and their bytes.
    pub(crate) fn size(&self) -> (u64, u64) {
        let sealed: u64 = self.sealed.iter().map(|segment| segment.len).sum();
        (self.sealed.len() as u64 + 1, sealed + self.active.len)
    }

    /// Bytes of the spare file, and behind the last record of the newest segment.
    pub(crate) fn unused_bytes(&self) -> u64 {
        let spare = self.has_spare.then(|| self.disk.open_read(&spare_path(self.dir))?.len());
        spare.and_then(Result::ok).unwrap_or(0)
            + self.active.file_len.saturating_sub(self.active.len)
    }

    /// The salt and the bytes of each shared segment.
    pub(crate) fn shared_sizes(&self) -> impl Iterator<Item = (u32, u64)> {
        let sealed = self.sealed.iter().filter(|it| it.is_shared).map(|it| (it.salt, it.len));
        sealed.chain(self.shared().map(|it| (it.head.salt, it.len)))
    }

    /// Bytes of the newest segment.
    pub(crate) fn active_bytes(&self) -> u64 {
        self.active.len
    }

    /// The newest segment, if it is shared.
    pub(crate) fn shared(&self) -> Option<&Segment> {
        (self.active.usage != Use::Own).then_some(&self.active)
    }

    /// What was written since the log was opened.
    pub(crate) fn tally(&self) -> Tally {
        self.tally
    }

    /// How many of those bytes are in the newest segment.
    pub(crate) fn active_tally(&self) -> u64 {
        self.tally.all - self.tally_before
    }

    /// Sets from which size on a shared segment stores the payload of a vote and of its event once.
    pub(crate) fn repeat_from(&mut self, size: usize) {
        self.repeated_from = size.max(1);
    }

    /// The offset of the frame that has a record of the commit, and the end of the commit. It must be
    /// written.
    pub(crate) fn frame_of(&self, record: &Range<usize>) -> (u64, u64) {
        (self.commit.frame_of(record.start), self.active.len)
    }

    /// Where the payload is, of `size` bytes, that ends a record of the commit. It must be written.
    pub(crate) fn payload_of(&self, record: &Range<usize>, size: usize) -> Stretch {
        self.commit.stretch_of(&(record.end - size..record.end))
    }

    /// Whether the newest segment has a record.
    pub(crate) fn active_has_records(&self) -> bool {
        self.active.head.first < self.written
    }

    /// Whether the current commit has no records.
    pub(crate) fn is_empty(&self) -> bool {
        self.commit.records.is_empty()
    }

    /// Bytes of the commit's records.
    pub(crate) fn buffered(&self, range: Range<usize>) -> &[u8] {
        &self.commit.records[range]
    }

    /// Adds an event to the commit, as change `sequence`; returns the range of the packed change in
    /// the buffer.
    pub(crate) fn push_event(
        &mut self,
        sequence: u64,
        arrival: Arrival,
        event: &Event,
    ) -> Range<usize> {
        let (number, mut head) = (self.next, 0);
        let voted = self.voted.remove(&(event.log(), event.stamp));
        // Mostly it is the same memory, which need not be compared.
        let is_same =
            |it: &[u8]| std::ptr::eq(it, &raw const *event.payload) || *it == event.payload;
        let voted = voted.filter(|(payload, _)| is_same(payload));
        let content = voted.map_or(Content::Event, |(_, stretch)| Content::Repeating(stretch));
        let record = self.push_as(content, event.data_size(), |out| {
            head = encode_event(number, sequence, (arrival, event), out);
        });
        record.start + head..record.end
    }

    /// Adds a hint to the commit; returns the range of the packed event in the buffer.
    pub(crate) fn push_hint(
        &mut self,
        target: NodeId,
        sequence: u64,
        event: &Event,
    ) -> Range<usize> {
        let record = self.push(|out| encode_hint(target, sequence, event, out));
        record.start + HINT_HEADER_SIZE..record.end
    }

    /// Adds a record of consumed hints.
    pub(crate) fn push_hints_done(&mut self, target: NodeId, up_to: u64) {
        self.push(|out| encode_hints_done(target, up_to, out));
    }

    /// Adds a named value.
    pub(crate) fn push_meta(&mut self, name: &str, value: &[u8]) {
        self.push(|out| encode_named(name, value, out));
    }

    /// Adds a change of the state of logs of partitions.
    pub(crate) fn push_log(&mut self, record: &LogRecord) {
        let events =
            if let LogRecord::Vote { cut, .. } = record { &cut.conditional[..] } else { &[] };
        let size = events.iter().map(Event::encoded_len).sum();
        let mut end = self.push_as(Content::Other, size, |out| record.encode(out)).end;
        // The events end the record, and each ends with its payload.
        for event in events.iter().rev() {
            let size = event.payload.len();
            if self.repeated_from <= size {
                let id = (event.log(), event.stamp);
                self.voting.push((id, event.payload.clone(), end - size..end));
            }
            end -= event.encoded_len();
        }
    }

    fn push(&mut self, encode: impl FnOnce(&mut Vec<u8>)) -> Range<usize> {
        self.push_as(Content::Other, 0, encode)
    }

    fn push_as(
        &mut self,
        content: Content,
        size_min: usize,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> Range<usize> {
        assert!(!self.poisoned);
        self.next += 1;
        self.commit.push(content, size_min, encode)
    }

    /// Discards the commit being built.
    pub(crate) fn abandon(&mut self) {
        self.commit.clear();
        self.voting.clear();
        self.next = self.written;
    }

    /// Writes the commit in one call. Its records stay in the buffer until [`Self::abandon`].
    ///
    /// # Errors
    /// [`Error::Full`]: nothing was written, and the log is still usable. [`Error::WriteFailed`]:
    /// the log is poisoned.
    pub(crate) fn write(&mut self) -> Result<(), Error> {
        assert!(!self.poisoned);
        let (salt, durable) = (self.active.head.salt, self.durable);
        let head = FrameHead { salt, number: self.written, count: 0, durable };
        self.commit.encode(head, self.active.len, self.active.usage != Use::Own);
        let size = self.commit.frames.len() as u64;
        let end = self.active.len + size;
        if self.write_ahead && self.active.file_len < end {
            let ahead = end.min(AHEAD_BYTES_MAX);
            let padded = usize::try_from(size + ahead).expect("it is in memory");
            buffer::resize(&mut self.commit.frames, padded);
        }
        let padded = size < self.commit.frames.len() as u64;
        let mut result = self.active.file.write_at(&self.commit.frames, self.active.len);
        if is_full(&result) {
            result = self.undo_write().and(result);
            if padded && is_full(&result) {
                // There may still be room for the commit without the zeros.
                self.write_ahead = false;
                self.commit.frames.truncate(usize::try_from(size).expect("it is in memory"));
                result = self.active.file.write_at(&self.commit.frames, self.active.len);
                if is_full(&result) {
                    result = self.undo_write().and(result);
                }
            }
            if is_full(&result) {
                self.abandon();
                return Err(Error::Full { file: self.active.path.clone() });
            }
        }
        if let Err(error) = result {
            self.poisoned = true;
            return Err(write_failed("write", &self.active.path)(error));
        }
        let written = self.active.len + self.commit.frames.len() as u64;
        self.active.file_len = self.active.file_len.max(written);
        self.active.len = end;
        self.written = self.next;
        self.note_written();
        Ok(())
    }

    /// Counts the commit's bytes, and remembers where its votes have payloads.
    fn note_written(&mut self) {
        self.tally.events += self.commit.event_bytes as u64;
        self.tally.all += self.commit.size() as u64;
        for (id, payload, range) in self.voting.drain(..) {
            self.tally.all -= range.len() as u64;
            if self.active.usage != Use::Own {
                self.voted.insert(id, (payload, self.commit.stretch_of(&range)));
            }
        }
    }

    /// Reverts a partial write, and syncs: otherwise whole records of it could reappear after a
    /// crash.
    fn undo_write(&mut self) -> io::Result<()> {
        self.active.file.truncate(self.active.len)?;
        self.active.file_len = self.active.len;
        self.gate.sync(&*self.active.file, &self.active.path).map_err(io::Error::other)
    }

    /// Syncs everything written.
    ///
    /// # Errors
    /// [`Error::WriteFailed`]: the log is poisoned.
    pub(crate) fn sync(&mut self) -> Result<(), Error> {
        assert!(!self.poisoned);
        if self.durable == self.written {
            return Ok(());
        }
        let synced = self.gate.sync(&*self.active.file, &self.active.path);
        synced.inspect_err(|_| self.poisoned = true)?;
        self.note_synced(self.written, self.active.len);
        Ok(())
    }

    /// The records before `up_to`, which end at `len` in the newest segment, are on disk.
    fn note_synced(&mut self, up_to: u64, len: u64) {
        let bytes = len - self.durable_len;
        self.usual_sync_bytes = (7 * self.usual_sync_bytes + bytes) / 8;
        self.write_ahead = bytes <= SMALL_SYNC_BYTES
            && (self.shared().is_none() || self.usual_sync_bytes <= SHARED_SYNC_BYTES);
        (self.durable, self.durable_len) = (up_to, len);
    }

    /// Starts a sync of everything written so far, to run on another thread and return to
    /// [`Self::finish_sync`]; `None` if everything is on disk or a sync is in progress.
    pub(crate) fn begin_sync(&mut self) -> Option<WalSync> {
        assert!(!self.poisoned);
        if self.syncing || self.unsynced() == 0 {
            return None;
        }
        self.syncing = true;
        let Segment { file, path, len, .. } = &self.active;
        let up_to = (self.written, *len);
        Some(WalSync::new(Arc::clone(&self.gate), Arc::clone(file), path.clone(), up_to))
    }

    /// Completes a sync; returns whether it ran.
    ///
    /// # Errors
    /// [`Error::WriteFailed`]: the log is poisoned.
    pub(crate) fn finish_sync(&mut self, sync: WalSync) -> Result<bool, Error> {
        self.syncing = false;
        let (up_to, len) = (sync.up_to, sync.len);
        let Some(outcome) = sync.end() else { return Ok(false) };
        outcome.inspect_err(|_| self.poisoned = true)?;
        // A commit may have synced the same records meanwhile.
        if self.durable < up_to {
            assert!(self.active.head.first <= up_to, "a segment ends with a sync");
            self.note_synced(up_to, len);
        }
        Ok(true)
    }

    /// Continues in a new segment, which may be shared. Everything must be written and synced.
    ///
    /// # Errors
    /// [`Error::Full`], [`Error::Io`]: the log continues in the old segment.
    /// [`Error::WriteFailed`]: it is poisoned.
    pub(crate) fn roll(&mut self, is_shared: bool) -> Result<(), Error> {
        assert!(!self.poisoned);
        assert!(
            self.durable == self.next,
            "a segment's records are on disk before the next is made"
        );
        if self.shared().is_some() {
            self.mark_end()?;
        }
        let kind = if is_shared { LogKind::Shared } else { LogKind::WriteAhead };
        let salt = segment_salt(self.salt, self.next);
        let head = SegmentHead { salt, first: self.next };
        let segment = Segment::create(&*self.disk, self.dir, kind, head, self.has_spare);
        let segment = segment.inspect_err(|error| {
            self.poisoned |= matches!(error, Error::WriteFailed { .. });
        })?;
        self.has_spare = false;
        self.durable_len = segment.len;
        let old = std::mem::replace(&mut self.active, segment);
        self.sealed.push_back(Sealed::of(&old, self.last(), old.len));
        self.tally_before = self.tally.all;
        self.voted.clear();
        Ok(())
    }

    /// Ends the newest segment with a header of zeros, for readers that do not know its last record. They
    /// cannot go by its length: a failed sync may have lost a truncation.
    fn mark_end(&mut self) -> Result<(), Error> {
        let end = self.active.len + FRAME_HEADER_SIZE as u64;
        let Segment { file, path, len, file_len, .. } = &mut self.active;
        *file_len = end.max(*file_len);
        file.write_at(&[0; FRAME_HEADER_SIZE], *len).map_err(Error::io("write", path))?;
        file.truncate(end).map_err(Error::io("truncate", path))?;
        *file_len = end;
        self.gate.sync(&**file, path).inspect_err(|_| self.poisoned = true)
    }

    /// The last record of the oldest sealed segment.
    pub(crate) fn oldest_sealed(&self) -> Option<Lsn> {
        self.sealed.front().map(|segment| segment.last)
    }

    /// Removes the oldest segment, or makes it the spare file if it may and that is useful; the effects of its
    /// records must be durable elsewhere.
    ///
    /// # Errors
    /// Failed IO: the segment is still the oldest, and the next attempt continues with it, so that
    /// there is never a hole.
    pub(crate) fn remove_oldest(&mut self, may_recycle: bool) -> Result<(), Error> {
        let segment = self.sealed.front().expect("the caller asked for the oldest");
        // With large syncs a spare file saves nothing, and takes up space.
        if !may_recycle || self.has_spare || !self.write_ahead || segment.is_shared {
            remove_durably(&*self.disk, self.dir, &segment.path)?;
        } else {
            match self.disk.rename(&segment.path, &spare_path(self.dir)) {
                // An earlier attempt renamed it and then failed.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                result => result.map_err(Error::io("rename", &segment.path))?,
            }
            self.disk.sync_dir(self.dir).map_err(Error::io("sync", self.dir))?;
            self.has_spare = true;
        }
        self.sealed.pop_front();
        Ok(())
    }

    /// Removes the spare file; returns whether there was one.
    ///
    /// # Errors
    /// Failed IO: a retry is safe.
    pub(crate) fn remove_spare(&mut self) -> Result<bool, Error> {
        if !self.has_spare {
            return Ok(false);
        }
        remove_durably(&*self.disk, self.dir, &spare_path(self.dir))?;
        self.has_spare = false;
        Ok(true)
    }
}

fn is_full(result: &io::Result<()>) -> bool {
    result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::StorageFull)
}

/// Each segment has its own salt, so that leftovers of an earlier use of its file are never valid
/// frames.
fn segment_salt(salt: u32, first: u64) -> u32 {
    crc32c::crc32c_append(salt, &first.to_le_bytes())
}

fn take_records(
    path: &str,
    offset: u64,
    frame: FrameRef<'_>,
    mut take: impl FnMut(Lsn, &WalRecordRef<'_>) -> Result<(), Error>,
) -> Result<(), Error> {
    let bad = |error| match error {
        DecodeError::Short => Error::corrupt(path, offset, "record is cut short"),
        DecodeError::Corrupt(reason) => Error::corrupt(path, offset, reason),
    };
    for record in frame.records() {
        let (number, record) = record.map_err(bad)?;
        // Matched by reference: moving the record would take as long as decoding it.
        match &WalRecordRef::decode(number, record) {
            Ok(record) => take(Lsn(number), record)?,
            Err(error) => return Err(bad(*error)),
        }
    }
    Ok(())
}
