//! [`Replica`]: one stopped data directory, read as its node would recover it, but past damage and
//! without a write.
//!
//! Invariants:
//!
//! - Events of dropped partitions and hints that were delivered are left out.
//! - Files that contradict each other count as damage, as they do at a node's start.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use starling_clock::{DiskId, NodeId, Stamp};

use super::gaps::{Cost, Gaps};
use crate::engine::{floors, holdings};
use crate::log::{LogExtent, LogItem, LogKind, log_end, walk_log};
use crate::offline::examine::file_size;
use crate::offline::logs::{CHANGES_DIR, HINTS_DIR, WAL_DIR, hints_dir};
use crate::offline::tables::{DIR as TABLES_DIR, MANIFEST};
use crate::offline::{Layout, format1};
use crate::state::State;
use crate::tree::inspect::{ManifestState, inspect_manifest, table_number, table_path};
use crate::tree::is_dropped;
use crate::wal::record::WalRecord;
use crate::{Disk, Error, Event, LogId, Lsn, identity, packed};

/// More nodes than any cluster has.
const NODES_MAX: usize = 4096;

/// See the module documentation.
pub struct Replica {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) gaps: Gaps,
    pub(super) manifest: ManifestState,
    /// The size of each table to read, by number.
    pub(super) tables: BTreeMap<u64, u64>,
    owner: Option<(NodeId, String)>,
    disk_id: Option<DiskId>,
    /// With the named values and delivered hints of the write-ahead log.
    state: State,
    floors: BTreeMap<u32, Stamp>,
    /// Logs that it is copying, or has dropped: it lacks events that nobody has removed.
    partial: BTreeSet<LogId>,
    nodes: BTreeSet<NodeId>,
}

/// An event of a log, and whether it is the replica's own and not a hint.
type Visit<'a> = &'a mut dyn FnMut(&Event, bool) -> Result<(), Error>;

impl Replica {
    /// Reads everything but the tables and the hints. The caller must hold the directory's lock.
    ///
    /// # Errors
    /// [`Error::NewerFormat`]. Anything unreadable is recorded in [`Self::gaps`].
    pub fn open(disk: Arc<dyn Disk>, layout: Layout) -> Result<Self, Error> {
        let mut replica = Self {
            disk,
            gaps: Gaps::default(),
            manifest: ManifestState::default(),
            tables: BTreeMap::new(),
            owner: None,
            disk_id: None,
            state: State::default(),
            floors: BTreeMap::new(),
            partial: BTreeSet::new(),
            nodes: BTreeSet::new(),
        };
        replica.read_identity(layout)?;
        let state = match layout {
            Layout::Format1 => format1::read_state(&*replica.disk),
            Layout::Current => State::read(&*replica.disk),
        };
        match state {
            Ok(state) => replica.state = state,
            Err(error) => replica.gaps.add_error("state", error, Cost::Names)?,
        }
        let (wal, changes_end) = replica.scan_wal()?;
        replica.list_tables(wal.map_or(1, |wal| wal.first))?;
        replica.check_wal(wal, changes_end);
        // Only a disk that has caught up has floors under its own id.
        let floors = replica.disk_id.and_then(|id| floors::restore(&replica.state.metas, id));
        replica.floors = floors.iter().flatten().map(|it| (it.partition, it.collected)).collect();
        let Self { state, manifest, .. } = &replica;
        let is_back = |log: &LogId| {
            state.logs.logs.contains_key(log) && !is_dropped(&manifest.dropped, *log, state.up_to)
        };
        let dropped = manifest.dropped.keys().copied().filter(|log| !is_back(log));
        replica.partial = dropped.chain(holdings::restore_learning(&state.metas)).collect();
        Ok(replica)
    }

    /// The node and the name of its cluster; `None` if the identity is unreadable.
    pub fn owner(&self) -> Option<(NodeId, &str)> {
        self.owner.as_ref().map(|(node, cluster)| (*node, cluster.as_str()))
    }

    /// The id of the directory, if it has a readable one.
    pub fn disk_id(&self) -> Option<DiskId> {
        self.disk_id
    }

    /// The named values.
    pub fn metas(&self) -> &BTreeMap<String, Bytes> {
        &self.state.metas
    }

    /// The nodes that have stamped events of the write-ahead log, or that hints were held for.
    pub fn nodes_seen(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().chain(self.state.hints.keys()).copied()
    }

    /// The damage found so far: all of it only after [`super::merge`].
    pub fn gaps(&self) -> &Gaps {
        &self.gaps
    }

    /// The size of the files that a merge reads.
    pub fn bytes(&self) -> u64 {
        let logs = self.hint_targets().into_iter().map(hints_dir).chain([WAL_DIR.to_owned()]);
        let segments = logs.flat_map(|dir| {
            let names = self.disk.list(&dir).unwrap_or_default().into_iter();
            names.filter(|name| name != "spare").map(move |name| format!("{dir}/{name}"))
        });
        let sizes =
            segments.map(|path| file_size(&*self.disk, &path)).chain(self.tables.values().copied());
        sizes.fold(0, u64::saturating_add)
    }

    /// The stamp up to which this replica may have dropped tombstones of a log.
    pub fn floor(&self, log: LogId) -> Stamp {
        let floor = self.floors.get(&log.partition).filter(|_| !self.partial.contains(&log));
        floor.copied().unwrap_or(Stamp::ZERO)
    }

    fn read_identity(&mut self, layout: Layout) -> Result<(), Error> {
        if layout == Layout::Format1 {
            self.owner = format1::owner(&*self.disk);
            if self.owner.is_some() {
                return Ok(());
            }
        }
        match identity::read(&*self.disk) {
            Ok(Some(identity)) => {
                self.disk_id = Some(identity.disk);
                self.owner = Some((identity.node, identity.cluster));
            }
            Ok(None) => self.gaps.add("identity", 0, "the file is not there", Cost::Nothing),
            Err(error) => self.gaps.add_error("identity", error, Cost::Nothing)?,
        }
        Ok(())
    }

    /// Brings the state up to date and records the log's damage. Returns the log's extent, and one
    /// past its last change.
    fn scan_wal(&mut self) -> Result<(Option<LogExtent>, Option<u64>), Error> {
        let Self { disk, gaps, state, nodes, .. } = self;
        let mut changes_end = None;
        let walked = walk_log(&**disk, WAL_DIR, LogKind::WriteAhead, |item| {
            let LogItem::Record { path, offset, record } = item else {
                note_damage(gaps, item, 0, Cost::Anything);
                return Ok(());
            };
            match WalRecord::decode(record) {
                Ok(WalRecord::Event { sequence, event, .. }) => {
                    changes_end = Some(sequence.saturating_add(1));
                    nodes.extend((nodes.len() < NODES_MAX).then_some(event.stamp.node));
                }
                Ok(WalRecord::Hint { target, .. }) => {
                    nodes.extend((nodes.len() < NODES_MAX).then_some(target));
                }
                Ok(WalRecord::HintsDone { target, up_to }) => {
                    let mark = state.hints.entry(target).or_default();
                    *mark = mark.delivered(up_to);
                }
                Ok(WalRecord::Meta { name, value }) if state.up_to.0 < record.number => {
                    state.metas.insert(name, Bytes::copy_from_slice(&value));
                }
                Ok(WalRecord::Meta { .. } | WalRecord::Log(_)) => {}
                Err(_) => gaps.add(path, offset, "malformed record", Cost::Anything),
            }
            Ok(())
        });
        match walked {
            Ok(Some(extent)) => return Ok((Some(extent), changes_end)),
            Ok(None) => gaps.add(WAL_DIR, 0, "there is no write-ahead log", Cost::Anything),
            Err(error) => gaps.add_error(WAL_DIR, error, Cost::Anything)?,
        }
        Ok((None, None))
    }

    /// Finds records that are missing at either end of the write-ahead log. Damage to its last
    /// frame looks like a torn write, but other files know better.
    fn check_wal(&mut self, wal: Option<LogExtent>, changes_end: Option<u64>) {
        let Some(wal) = wal else { return };
        if !self.gaps.names && self.state.up_to.0.saturating_add(1) < wal.first {
            self.gaps.add("state", 0, "it ends before the write-ahead log begins", Cost::Names);
        }
        let changes_end = changes_end.or((!self.gaps.names).then_some(self.state.changes.max(1)));
        let published = log_end(&*self.disk, CHANGES_DIR, LogKind::Changes);
        let lacks_changes = changes_end.zip(published).is_some_and(|(own, all)| own < all);
        if lacks_changes || wal.next <= self.manifest.log_end().max(self.state.up_to).0 {
            let what = format!("it ends before record {}, but other files go on", wal.next);
            self.gaps.add(WAL_DIR, 0, what, Cost::Anything);
        }
    }

    /// Takes the tables from the manifest. If that does not fit the other files, it lacks an edit,
    /// and all tables that are there count.
    fn list_tables(&mut self, wal_first: u64) -> Result<(), Error> {
        let names = self.disk.list(TABLES_DIR).unwrap_or_default();
        let there: BTreeSet<u64> = names.iter().filter_map(|name| table_number(name)).collect();
        match inspect_manifest(&*self.disk, TABLES_DIR) {
            Ok((manifest, ..)) => {
                self.tables = manifest.tables.values().map(|it| (it.number, it.size)).collect();
                self.manifest = manifest;
                if self.manifest.flushed.0.saturating_add(1) < wal_first {
                    let what = "it ends before the write-ahead log begins";
                    self.gaps.add(MANIFEST, 0, what, Cost::Events);
                } else if self.tables.keys().all(|number| there.contains(number)) {
                    return Ok(());
                }
            }
            // A directory from which nothing was flushed yet may have none.
            Err(Error::Missing { .. }) if wal_first == 1 && there.is_empty() => {}
            Err(error) => self.gaps.add_error(MANIFEST, error, Cost::Events)?,
        }
        for number in there {
            let size = file_size(&*self.disk, &table_path(TABLES_DIR, number));
            self.tables.entry(number).or_insert(size);
        }
        Ok(())
    }

    fn hint_targets(&self) -> BTreeSet<NodeId> {
        let names = self.disk.list(HINTS_DIR).unwrap_or_default();
        let named = names.iter().filter_map(|name| name.parse().ok().map(NodeId));
        named.chain(self.state.hints.keys().copied()).collect()
    }

    /// Visits the events that are in no table, and the undelivered hints, some of them twice.
    /// `read` is called with the size of each segment.
    ///
    /// # Errors
    /// [`Error::NewerFormat`] or any error of `visit`.
    pub(super) fn read_logs(
        &mut self,
        read: &mut dyn FnMut(u64),
        visit: Visit<'_>,
    ) -> Result<(), Error> {
        let visit = &mut |event: &Event, is_applied: bool| {
            if !event.role().is_log_only() {
                return visit(event, is_applied);
            }
            crate::batch::index_entries(event).iter().try_for_each(|entry| visit(entry, is_applied))
        };
        for target in self.hint_targets() {
            self.read_hints(target, read, visit)?;
        }
        if self.disk.list(WAL_DIR).is_err() {
            return Ok(());
        }
        let Self { disk, state, manifest, .. } = self;
        let done = |target| state.hints.get(&target).map_or(0, |mark| mark.done);
        // Its damage is known since it was opened.
        let walked = walk_log(&**disk, WAL_DIR, LogKind::WriteAhead, |item| match item {
            LogItem::Segment { bytes, .. } => {
                read(bytes);
                Ok(())
            }
            LogItem::Record { record, .. } => match WalRecord::decode(record) {
                Ok(WalRecord::Event { event, .. })
                    if manifest.flushed.0 < record.number
                        && !is_dropped(&manifest.dropped, event.log(), Lsn(record.number)) =>
                {
                    visit(&event, true)
                }
                Ok(WalRecord::Hint { target, sequence, event, .. }) if done(target) < sequence => {
                    visit(&event, false)
                }
                _ => Ok(()),
            },
            _ => Ok(()),
        });
        walked.map(drop)
    }

    fn read_hints(
        &mut self,
        target: NodeId,
        read: &mut dyn FnMut(u64),
        visit: Visit<'_>,
    ) -> Result<(), Error> {
        let Self { disk, gaps, state, .. } = self;
        let (dir, mark) =
            (hints_dir(target), state.hints.get(&target).copied().unwrap_or_default());
        let mut extent = None;
        if disk.list(&dir).is_ok() {
            extent = walk_log(&**disk, &dir, LogKind::Hints, |item| {
                match item {
                    LogItem::Segment { bytes, .. } => read(bytes),
                    LogItem::Record { record, .. } if record.number <= mark.done => {}
                    LogItem::Record { path, offset, record } => {
                        match packed::event(&record.payload) {
                            Ok(event) => visit(&event, false)?,
                            Err(_) => gaps.add(path, offset, "malformed record", Cost::Hints),
                        }
                    }
                    item => note_damage(gaps, item, mark.done, Cost::Hints),
                }
                Ok(())
            })?;
        }
        let begins_late = extent.is_some_and(|it| mark.done.saturating_add(1) < it.first);
        if begins_late || mark.is_short(extent.map_or(1, |it| it.bound)) {
            gaps.add(&dir, 0, "hints are missing", Cost::Hints);
        }
        Ok(())
    }
}

/// Records an item of a log if it is damage. Records up to `needless` cost nothing.
fn note_damage(gaps: &mut Gaps, item: LogItem<'_>, needless: u64, cost: Cost) {
    match item {
        LogItem::Damaged { path, offset, reason, .. } => gaps.add(path, offset, reason, cost),
        LogItem::Hole { path, from, to } if needless < to - 1 => {
            gaps.add(path, 0, format!("records {from} to {} are not there", to - 1), cost);
        }
        _ => {}
    }
}
