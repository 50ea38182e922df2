//! [`Archive`]: each log's own copy of its events, and the rules for removing events from that
//! copy. See FORMAT.md, "Archive".
//!
//! New events are only in the change log, which all keyspaces share. Before the change log drops a
//! segment, a *handover* copies its events to the archives of their logs.
//!
//! Invariants:
//!
//! - A log loses events only by the rules of its own keyspace: retention, compaction, deleting
//!   records, or a drop. The exception is a full disk, on which logs without a retention of their
//!   own lose their oldest events.
//! - Only decided events are copied, so a record changes only when it is compacted away or erased.
//! - Any other missing offset is reported as *lacking*, until it is fetched or no replica turns out
//!   to have it.
//! - After a start, nothing is removed until the retention policies are known.

mod compacted_marker;
mod compaction;
mod expiry;
mod handover;
mod holding;
mod job;
mod lacks;
mod offset_set;
mod purge;
mod record;
mod recovery;
mod removed_tail;
mod sample;
mod segment;
mod sightings;
mod starts;
mod store;
mod usage;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use starling_event::{KeyspaceId, LogId};

use super::index::Place;
use super::reader::LogsReader;
use super::types::Logged;
use crate::{Config, DamageLog, Disk, Error, LogPolicy, LogTrim, Lsn};
pub(crate) use job::ArchiveJob;
use job::Schedule;
pub use lacks::Lack;
pub(crate) use record::decode;
#[cfg(test)]
pub(crate) use record::encode;
pub use removed_tail::RemovedTail;
pub(crate) use segment::filler;
pub(super) use store::Store;

/// The directory of all archives.
pub(crate) const DIR: &str = crate::dirs::ARCHIVE_DIR;
/// The temporary file name of a segment that is being rewritten.
const COPY: &str = "copy";

/// See the module documentation. This is the state that only the writing thread uses; [`Store`] has
/// the shared state.
pub(crate) struct Archive {
    pub(super) store: Arc<Store>,
    /// `None` during a recovery.
    reader: Option<LogsReader>,
    /// The retention policies; `None` until they are set after a start. A keyspace that is not
    /// listed has the default.
    policies: Option<BTreeMap<KeyspaceId, LogPolicy>>,
    trims: BTreeMap<LogId, LogTrim>,
    schedule: Schedule,
    /// The logs that may lack events.
    suspects: BTreeSet<LogId>,
    /// When the other replicas were last asked for lost offsets, in milliseconds.
    compared_ms: Option<u64>,
    /// The logs that may have files to remove.
    untidy: BTreeSet<LogId>,
    /// Whether the stored start offsets of the logs may be out of date.
    has_new_starts: bool,
    /// Whether the data format allows storing each log's [`RemovedTail`] with its start.
    pub(crate) may_store_tails: bool,
    /// Whether the data format allows the files that say how far each log is compacted.
    pub(crate) may_mark_compactions: bool,
    /// The logs that may have erased values in their files.
    purges: BTreeMap<LogId, purge::Progress>,
}

fn dir_of(log: LogId) -> String {
    format!("{DIR}/{:020}-{:010}", log.keyspace.0, log.partition)
}

fn remove_if_there(disk: &dyn Disk, path: &str) -> Result<(), Error> {
    match disk.remove(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        result => result.map_err(Error::io("remove", path)),
    }
}

impl Archive {
    /// For each log that was ever dropped, `drops` has the last write-ahead log record before its
    /// latest drop.
    pub(super) fn new(
        disk: &Arc<dyn Disk>,
        config: &Config,
        drops: BTreeMap<LogId, Lsn>,
        damage: DamageLog,
    ) -> Self {
        let store = Store::new(Arc::clone(disk), config.clone(), damage);
        store.files().drops.latest = drops;
        Self {
            store: Arc::new(store),
            reader: None,
            policies: None,
            trims: BTreeMap::new(),
            schedule: Schedule::default(),
            suspects: BTreeSet::new(),
            compared_ms: None,
            untidy: BTreeSet::new(),
            has_new_starts: false,
            may_store_tails: false,
            may_mark_compactions: false,
            purges: BTreeMap::new(),
        }
    }

    /// Opens the archives, now that the logs are recovered.
    ///
    /// # Errors
    /// [`Error::NewerFormat`] or failed IO.
    pub(crate) fn open(
        &mut self,
        reader: LogsReader,
        metas: &BTreeMap<String, Bytes>,
    ) -> Result<(), Error> {
        let ends = reader.ends();
        self.store.files().open_all(&ends)?;
        for &log in ends.keys() {
            recovery::find_recent(&reader, log)?;
        }
        starts::restore(&mut self.store.holdings_mut(), metas);
        removed_tail::restore(&mut self.store.holdings_mut(), metas);
        self.reader = Some(reader);
        self.suspects = ends.into_keys().collect();
        self.untidy.extend(&self.store.files().drops.gone);
        self.note_starts();
        Ok(())
    }

    pub(crate) fn set_policies(&mut self, policies: BTreeMap<KeyspaceId, LogPolicy>) {
        self.policies = Some(policies);
        self.schedule.hurry();
    }

    pub(crate) fn set_trims(&mut self, trims: BTreeMap<LogId, LogTrim>) {
        for (&log, trim) in trims.iter().filter(|(_, trim)| trim.start > 0) {
            self.store.change(log, |holding| holding.set_deleted(trim.start));
        }
        // This is called whenever any keyspace changes, and what follows looks at every log.
        if trims == self.trims {
            return;
        }
        self.schedule.cancel(|log| trims.get(&log) != self.trims.get(&log));
        self.schedule.hurry();
        self.trims = trims;
        self.note_starts();
    }

    pub(crate) fn policies(&self) -> impl Iterator<Item = (&KeyspaceId, &LogPolicy)> {
        self.policies.iter().flatten()
    }

    pub(crate) fn policy(&self, keyspace: KeyspaceId) -> LogPolicy {
        self.policies.as_ref().and_then(|all| all.get(&keyspace)).copied().unwrap_or_default()
    }

    /// Notes that a log has new events at `places`, from offset `first` on. `indexed` is the first
    /// offset that the log's index now has.
    pub(super) fn extend(&mut self, log: LogId, first: u64, places: &[Place], indexed: u64) {
        let Some(reader) = &self.reader else { return };
        let kept = reader.changes.kept();
        let is_whole = self.store.change(log, |holding| {
            if holding.next < indexed {
                holding.chunks.clear();
            }
            holding.extend(first, places, |change| kept.is_gone(change))
        });
        self.suspects.extend((!is_whole).then_some(log));
    }

    /// Archives and syncs events that were fetched from another replica. They must be in offset
    /// order.
    ///
    /// # Errors
    /// [`Error::Full`], [`Error::Io`]: a retry may succeed. [`Error::WriteFailed`]: a sync failed.
    pub(crate) fn add(&mut self, log: LogId, events: &[Logged]) -> Result<(), Error> {
        self.store.change(log, |holding| (holding.oldest, holding.eventless_at) = (None, None));
        self.store.files().add(log, events)
    }

    /// Removes the offsets before `start`, as the retention of another replica has done. A log without
    /// bounds of its own keeps them, because that replica may only have been short of space.
    pub(crate) fn adopt_start(&mut self, log: LogId, start: u64) {
        if self.policy(log.keyspace).is_chosen() && self.store.start(log) < start {
            self.store.change(log, |holding| holding.expire(start));
            self.note_starts();
        }
    }

    /// Whether all logs have archived what they need of the changes before `change`.
    pub(crate) fn has_all_before(&self, change: u64) -> bool {
        self.policies.is_some()
            && self.store.holdings().values().flat_map(|it| &it.chunks).all(|it| change <= it.least)
    }

    /// Forgets the logs that are gone.
    pub(super) fn drop_logs(&mut self, is_gone: impl Fn(LogId) -> bool) {
        let mut files = self.store.files();
        files.drop_logs(&is_gone);
        self.untidy.extend(&files.drops.gone);
        self.schedule.cancel(is_gone);
        self.has_new_starts = true;
    }

    /// Notes that logs were dropped after the record `up_to` of the write-ahead log.
    pub(super) fn note_drops(&mut self, logs: &BTreeSet<LogId>, up_to: Lsn) {
        self.store.files().drops.latest.extend(logs.iter().map(|log| (*log, up_to)));
    }

    /// Call this when the start of any log may have advanced. Schedules removing dead segments and
    /// storing the new starts.
    fn note_starts(&mut self) {
        let holdings = self.store.holdings();
        let untidy = holdings.iter().filter(|(_, holding)| holding.dead_segment().is_some());
        self.untidy.extend(untidy.map(|(log, _)| *log));
        self.has_new_starts = true;
    }

    /// Returns the named values to write so that a restart knows where each log begins. If the
    /// write fails, the same values are returned again after the next change of a start.
    pub(crate) fn take_starts(&mut self, metas: &BTreeMap<String, Bytes>) -> Vec<(String, Bytes)> {
        if !std::mem::take(&mut self.has_new_starts) {
            return Vec::new();
        }
        let holdings = self.store.holdings();
        let mut values = starts::changed(&holdings, metas);
        if self.may_store_tails {
            values.extend(removed_tail::changed(&holdings, metas));
        }
        values
    }

    /// Removes one file that no log needs; returns whether there may be more to do.
    ///
    /// # Errors
    /// Failed IO: the next attempt continues.
    pub(crate) fn tidy(&mut self) -> Result<bool, Error> {
        let Some(&log) = self.untidy.first() else { return Ok(false) };
        let Some(mut files) = self.store.try_files() else { return Ok(false) };
        if files.drops.gone.contains(&log) {
            files.remove_dropped(log)?;
        } else if let Some(first) = self.store.look(log, holding::Holding::dead_segment) {
            files.remove(log, first)?;
        } else {
            self.untidy.remove(&log);
        }
        Ok(true)
    }
}
