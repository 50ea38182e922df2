//! Replaces a sealed segment of a [`RecordLog`] with a copy that has as many records.
//!
//! Invariants:
//!
//! - The copy gets the segment's name only once it is whole and on disk.
//! - Readers that have the old file go on reading it.

use std::sync::Arc;

use super::record_log::{LogOptions, LogSegment, RecordLog};
use super::segment::{
    SEGMENT_HEADER_SIZE, Segment, SegmentHead, Use, encode_segment_header, remove_durably,
    segment_path, write_failed,
};
use crate::Error;
use crate::disk::{Disk, DiskFile};

/// The name of the copy until then.
const COPY: &str = "copy";

impl<D: Disk> RecordLog<D> {
    fn copy_path(&self) -> String {
        format!("{}/{COPY}", self.dir)
    }

    /// An empty log for the records of the segment that begins with `first`.
    ///
    /// # Errors
    /// Failed IO.
    pub(crate) fn begin_copy(&self, first: u64) -> Result<Self, Error> {
        self.abandon_copy()?;
        let (path, head) = (self.copy_path(), SegmentHead { salt: self.salt, first });
        let file = self.disk.create(&path).map_err(Error::io("create", &path))?;
        file.write_at(&encode_segment_header(self.kind, head), 0)
            .map_err(Error::io("write", &path))?;
        let (dir, kind, salt) = (self.dir.clone(), self.kind, self.salt);
        let options = LogOptions { dir, kind, salt, segment_bytes_max: u64::MAX, start: first };
        let mut copy = Self::unopened(&self.disk, options, first);
        let len = SEGMENT_HEADER_SIZE as u64;
        let segment =
            Segment { file: Arc::new(file), path, head, len, file_len: len, usage: Use::Own };
        copy.take_segment(LogSegment { segment, next: first, marks: Vec::new() })?;
        copy.write_state().active = true;
        copy.synced = first;
        copy.begin_after(first);
        Ok(copy)
    }

    /// Removes the file of a copy, if there is one.
    ///
    /// # Errors
    /// Failed IO.
    pub(crate) fn abandon_copy(&self) -> Result<(), Error> {
        remove_durably(&*self.disk, &self.dir, &self.copy_path())
    }

    /// Puts a copy in the place of the sealed segment that begins with `first`.
    ///
    /// # Errors
    /// Failed IO: the disk has one or the other.
    ///
    /// # Panics
    /// If there is no such segment, or the copy has other records.
    pub(crate) fn replace(&mut self, first: u64, mut copy: Self) -> Result<(), Error> {
        copy.seal()?;
        let mut new = copy.write_state().segments.pop_front().expect("it has one");
        assert_eq!(self.with_segment(first, |old| old.next), Some(new.next));
        let (from, to) = (self.copy_path(), segment_path(&self.dir, first));
        self.disk.rename(&from, &to).map_err(Error::io("rename", &from))?;
        new.segment.path = to;
        {
            let mut state = self.write_state();
            let at = state.segments.partition_point(|entry| entry.segment.head.first < first);
            (state.segments[at], state.recent) = (new, None);
        }
        self.disk.sync_dir(&self.dir).map_err(write_failed("sync", &self.dir))
    }
}
