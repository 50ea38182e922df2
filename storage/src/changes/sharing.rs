//! The change log while it shares the newest segment of the write-ahead log. `log/shared.rs` has the
//! files, and `engine/sharing.rs` decides when.

use std::collections::BTreeSet;

use super::{ChangeLog, SEGMENT_CHANGES_MAX, collect_ids, unlocked};
use crate::Error;
use crate::log::Segment;

/// A shared segment ends at this many changes. Its memtable ends with it, so they are more than in
/// another segment.
const SHARED_CHANGES_MAX: usize = 4 * SEGMENT_CHANGES_MAX;

impl ChangeLog {
    /// Whether new changes stay in the write-ahead log's segment.
    pub(crate) fn is_sharing(&self) -> bool {
        self.log.is_sharing()
    }

    /// The salts of its shared segments, by which their other owners know them.
    pub(crate) fn shared_salts(&self) -> BTreeSet<u32> {
        self.log.shared_salts()
    }

    /// One past the last change that a start finds here once the log is synced.
    pub(crate) fn own_next(&self) -> u64 {
        self.log.unnamed_from().unwrap_or(self.next())
    }

    /// Says where in the write-ahead log's segment the next change is, which has `size` bytes: the offset
    /// of its frame, and the end of the file.
    pub(crate) fn locate(&mut self, place: (u64, u64), size: usize) {
        self.log.locate(place, size);
    }

    /// Whether the shared segment has to end, by its age or the number of its changes.
    pub(crate) fn is_sharing_over(&mut self, now_ms: u64) -> bool {
        let count = unlocked(&mut self.open).len();
        self.is_sharing() && count > 0 && (self.is_aged(now_ms) || SHARED_CHANGES_MAX <= count)
    }

    /// Seals the newest segment unless it is shared; returns whether the next one can be. All changes
    /// must be published.
    ///
    /// # Errors
    /// As [`Self::write_out`].
    pub(crate) fn prepare_sharing(&mut self) -> Result<bool, Error> {
        // A segment without changes has the name that the next one would get.
        if self.is_sharing() || self.is_writing() || self.log.active_first() == Some(self.next()) {
            return Ok(self.is_sharing());
        }
        let first = self.log.seal()?;
        self.note_sealed(first, None);
        Ok(true)
    }

    /// The next changes stay in `wal`, a new segment. [`Self::prepare_sharing`] must have allowed it.
    ///
    /// # Errors
    /// Failed IO: they are written here instead.
    pub(crate) fn share(&mut self, wal: &Segment) -> Result<(), Error> {
        self.log.share(wal)
    }

    /// The write-ahead log has ended its segment at `len`.
    ///
    /// # Errors
    /// [`Error::Full`], [`Error::Io`]: later work goes on. [`Error::WriteFailed`]: the log is unusable
    /// until restart.
    pub(crate) fn end_sharing(&mut self, len: u64) -> Result<(), Error> {
        let first = self.log.end_sharing(len);
        self.note_sealed(first, None);
        self.log.name_shared().map(drop)
    }

    /// Takes the changes of `wal`, a shared segment that is on disk and begins with the next change, and
    /// goes on sharing it. If that is not possible, they are staged.
    ///
    /// # Errors
    /// [`Error::Corrupt`], a failed read, or [`Error::WriteFailed`].
    pub(crate) fn adopt(&mut self, wal: &Segment) -> Result<(), Error> {
        self.publish();
        let view = self.log.view_of(wal);
        let shared =
            self.prepare_sharing().and_then(|may| if may { self.share(wal) } else { Ok(()) });
        if let Err(error @ Error::WriteFailed { .. }) = shared {
            return Err(error);
        }
        let mut frames = view.all_frames();
        let mut offset = frames.offset;
        while let Some(frame) = frames.next_frame_in()? {
            collect_ids(frame, unlocked(&mut self.open))?;
            if self.is_sharing() {
                self.log.adopt((offset, view.len), frame.count.into(), frame.records.len());
            } else {
                frame.records().flatten().for_each(|(_, change)| self.log.stage(change));
            }
            offset = frames.offset;
        }
        Ok(())
    }
}
