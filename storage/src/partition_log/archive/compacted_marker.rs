//! The marker file that says how far a log's archive is compacted. See FORMAT.md, "Archive".
//!
//! Without the marker, the first compaction after each start would read the whole archive.
//!
//! Invariants:
//!
//! - No marker on the disk names an offset beyond [`Holding::compacted`].
//! - A new marker does not reach past a hole in the archive. A repair may fill that hole while the
//!   node is stopped, and knows nothing of markers.

use std::ops::Range;

use starling_event::LogId;

use super::holding::Holding;
use super::store::Files;
use super::{dir_of, remove_if_there};
use crate::Error;
use crate::log::write_failed;

const PREFIX: &str = "compacted-";

/// The offset in the name of a marker file; `None` for any other file.
pub(super) fn offset_in(name: &str) -> Option<u64> {
    name.strip_prefix(PREFIX)?.parse().ok()
}

/// Where the first hole in the archive begins, or else where the archive ends.
fn first_hole(holding: &Holding) -> u64 {
    let start = holding.start();
    let adjoin = |reached, offsets: &Range<u64>| {
        if offsets.start <= reached { offsets.end } else { reached }
    };
    holding.segments_from(start).iter().map(|segment| &segment.offsets).fold(start, adjoin)
}

impl Files<'_> {
    /// Replaces the log's marker by one for the part that is compacted now.
    pub(super) fn mark_compacted(&mut self, log: LogId) -> Result<(), Error> {
        let offset = self.store.look(log, |holding| holding.compacted.min(first_hole(holding)));
        self.remove_markers(log)?;
        let path = format!("{}/{PREFIX}{offset:020}", dir_of(log));
        self.store.disk.create(&path).map_err(Error::io("create", &path))?;
        self.sync_dir_of(log)
    }

    /// Removes the marker durably. Must be called before records are added to the compacted part.
    pub(super) fn unmark_compacted(&mut self, log: LogId) -> Result<(), Error> {
        self.remove_markers(log)?;
        self.sync_dir_of(log)
    }

    fn remove_markers(&self, log: LogId) -> Result<(), Error> {
        let (disk, dir) = (&*self.store.disk, dir_of(log));
        let names = disk.list(&dir).map_err(Error::io("list", &dir))?;
        let mut markers = names.iter().filter(|name| offset_in(name).is_some());
        markers.try_for_each(|name| remove_if_there(disk, &format!("{dir}/{name}")))
    }

    fn sync_dir_of(&self, log: LogId) -> Result<(), Error> {
        let dir = dir_of(log);
        self.store.disk.sync_dir(&dir).map_err(write_failed("sync", &dir))
    }
}
