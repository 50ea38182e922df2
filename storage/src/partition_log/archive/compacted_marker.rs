//! The marker file that says how far a log's archive is compacted. See FORMAT.md, "Archive".
//!
//! Without the marker, the first compaction after each start would read the whole archive.
//!
//! Invariant: no marker on the disk names an offset beyond
//! [`Holding::compacted`](super::holding::Holding::compacted). A missing marker only costs a pass.

use starling_event::LogId;

use super::store::Files;
use super::{dir_of, remove_if_there};
use crate::Error;
use crate::log::write_failed;

const PREFIX: &str = "compacted-";

/// The offset in the name of a marker file; `None` for any other file.
pub(super) fn offset_in(name: &str) -> Option<u64> {
    name.strip_prefix(PREFIX)?.parse().ok()
}

impl Files<'_> {
    /// Notes on the disk that each key has one record before `offset`.
    pub(super) fn mark_compacted(&mut self, log: LogId, offset: u64) -> Result<(), Error> {
        self.remove_markers(log)?;
        let path = format!("{}/{PREFIX}{offset:020}", dir_of(log));
        self.store.disk.create(&path).map_err(Error::io("create", &path))?;
        self.sync_markers(log)
    }

    /// Withdraws that note. Must be called before records are added to the compacted part.
    pub(super) fn unmark_compacted(&mut self, log: LogId) -> Result<(), Error> {
        self.remove_markers(log)?;
        self.sync_markers(log)
    }

    fn remove_markers(&self, log: LogId) -> Result<(), Error> {
        let (disk, dir) = (&*self.store.disk, dir_of(log));
        let names = disk.list(&dir).map_err(Error::io("list", &dir))?;
        let mut markers = names.iter().filter(|name| offset_in(name).is_some());
        markers.try_for_each(|name| remove_if_there(disk, &format!("{dir}/{name}")))
    }

    fn sync_markers(&self, log: LogId) -> Result<(), Error> {
        let dir = dir_of(log);
        self.store.disk.sync_dir(&dir).map_err(write_failed("sync", &dir))
    }
}
