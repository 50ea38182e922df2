//! Lets a [`RecordLog`] take a segment of the write-ahead log for its own, instead of writing the same
//! records again. See FORMAT.md, "Shared segment".
//!
//! Invariants:
//!
//! - The log has a name of its own for the file (a hard link), and so its own retention.
//! - That is the name of a segment only once the write-ahead log has ended the file. Until then the
//!   write-ahead log alone vouches for the records, and a start finds them there.
//! - No later segment is created before it has that name, so a crash leaves no hole.

use std::collections::BTreeSet;

use super::log_write::Batch;
use super::record_log::{LogSegment, MARK_DISTANCE, Mark, RecordLog};
use super::segment::{Segment, SegmentHead, Use, segment_path, write_failed};
use crate::{Disk, Error};

/// The name of a shared segment ends with this until it is sealed.
const OPEN: &str = ".open";

/// What is known of the shared segment that accepts records.
#[derive(Debug, Default)]
pub(super) struct Sharing {
    /// The marks that readers do not have yet.
    marks: Vec<Mark>,
    /// The frame of the last record, and that of the last mark; 0 before the first.
    frame: u64,
    marked: u64,
    /// Bytes of records since that mark: a frame that repeats another has more than it takes.
    unmarked: u64,
    /// The file has all staged records before this offset.
    len: u64,
}

fn open_path(dir: &str, first: u64) -> String {
    format!("{dir}/{first:020}{OPEN}")
}

impl RecordLog {
    /// Whether the newest segment is shared, and accepts records.
    pub(crate) fn is_sharing(&self) -> bool {
        self.sharing.is_some()
    }

    /// The salts of its shared segments.
    pub(crate) fn shared_salts(&self) -> BTreeSet<u32> {
        let state = super::record_log::read_lock(&self.shared);
        let shared = state.segments.iter().filter(|entry| entry.segment.usage != Use::Own);
        shared.map(|entry| entry.segment.head.salt).collect()
    }

    /// The first record of a shared segment that a start would not find under its name here.
    pub(crate) fn unnamed_from(&self) -> Option<u64> {
        self.unnamed
    }

    /// Removes the names that an earlier process gave segments which it did not seal.
    pub(super) fn remove_open(disk: &dyn Disk, dir: &str, names: &[String]) -> Result<(), Error> {
        for name in names.iter().filter(|name| name.ends_with(OPEN)) {
            let path = format!("{dir}/{name}");
            disk.remove(&path).map_err(Error::io("remove", &path))?;
        }
        Ok(())
    }

    /// `wal` as the segment that follows the records so far.
    pub(crate) fn view_of(&self, wal: &Segment) -> Segment {
        let (first, usage) = (self.next, Use::Changes { next: u64::MAX });
        let (path, head) = (segment_path(&self.dir, first), SegmentHead { first, ..wal.head });
        Segment { path, head, usage, file_len: wal.len, ..wal.clone() }
    }

    /// The next records are the changes in `wal`, from its beginning on.
    ///
    /// # Errors
    /// Failed IO: the log goes on in a segment of its own.
    ///
    /// # Panics
    /// If a segment accepts records, or some are not written.
    pub(crate) fn share(&mut self, wal: &Segment) -> Result<(), Error> {
        assert!(self.active_first().is_none() && self.staged_bytes() + self.pending_bytes() == 0);
        self.name_shared()?;
        let path = open_path(&self.dir, self.next);
        self.disk.link(&wal.path, &path).map_err(Error::io("link", &path))?;
        let next = self.next;
        let segment = Segment { usage: Use::Changes { next }, ..self.view_of(wal) };
        let mut state = self.write_state();
        state.segments.push_back(LogSegment { segment, next, marks: Vec::new() });
        state.active = true;
        drop(state);
        (self.sharing, self.unnamed) = (Some(Sharing::default()), Some(next));
        Ok(())
    }

    /// The record that is staged next has `size` bytes, and is in the frame at `frame` of a file that is
    /// written up to `len`. Does nothing unless the log is sharing.
    pub(crate) fn locate(&mut self, (frame, len): (u64, u64), size: usize) {
        let Some(sharing) = &mut self.sharing else { return };
        let distance = sharing.unmarked.max(frame - sharing.marked);
        if sharing.frame != frame && (sharing.marked == 0 || MARK_DISTANCE <= distance) {
            sharing.marks.push(Mark { number: self.next, offset: frame });
            (sharing.marked, sharing.unmarked) = (frame, 0);
        }
        (sharing.frame, sharing.len) = (frame, len);
        sharing.unmarked += size as u64;
    }

    /// Takes over `count` records that are on disk in the shared segment, from the frame at `frame` on.
    pub(crate) fn adopt(&mut self, place: (u64, u64), count: u64, size: usize) {
        self.locate(place, size);
        self.next += count;
        self.begin_after(self.next);
        self.pass_on();
    }

    /// Lets readers find the published records in the shared segment, and frees their memory.
    pub(super) fn pass_on(&mut self) {
        let Some(sharing) = &mut self.sharing else { return };
        let mut guard = super::record_log::write_lock(&self.shared);
        let state = &mut *guard;
        let next = state.pending.next;
        let entry = state.segments.back_mut().expect("one is active");
        entry.marks.append(&mut sharing.marks);
        entry.next = next;
        let len = entry.segment.len.max(sharing.len);
        let segment = &mut entry.segment;
        (segment.len, segment.file_len, segment.usage) = (len, len, Use::Changes { next });
        let batch =
            std::mem::replace(&mut state.pending, Batch::reusing(state.recent.take(), next));
        state.recent = Some(batch.into());
        (self.pending_bytes, self.synced) = (0, next);
    }

    /// The write-ahead log has ended the shared segment at `len`, and all its records are published.
    /// Returns its first record, if it has any. [`Self::name_shared`] must follow.
    pub(crate) fn end_sharing(&mut self, len: u64) -> Option<u64> {
        self.sharing.as_mut()?.len = len;
        assert_eq!(self.staged_bytes(), 0);
        self.pass_on();
        self.sharing = None;
        let mut state = self.write_state();
        state.active = false;
        state.segments.pop_back_if(|entry| entry.marks.is_empty()).is_none().then_some(())?;
        self.unnamed
    }

    /// Gives the shared segment that has ended its name; returns whether there was one.
    ///
    /// # Errors
    /// [`Error::Full`], [`Error::Io`]: the next call tries again. [`Error::WriteFailed`]: the log is
    /// unusable until restart.
    pub(crate) fn name_shared(&mut self) -> Result<bool, Error> {
        let Some(first) = self.unnamed.filter(|_| !self.is_sharing()) else { return Ok(false) };
        let from = open_path(&self.dir, first);
        if self.with_segment(first, |_| ()).is_some() {
            let to = segment_path(&self.dir, first);
            self.disk.rename(&from, &to).map_err(Error::io("rename", &from))?;
            self.disk.sync_dir(&self.dir).map_err(write_failed("sync", &self.dir))?;
        } else {
            self.disk.remove(&from).map_err(Error::io("remove", &from))?;
        }
        self.unnamed = None;
        Ok(true)
    }
}
