//! The versioned log-structured merge tree: memtables in front of sorted tables (O'Neil et al.,
//! 1996).
//!
//! Invariants:
//!
//! - An inserted event is readable until a merge drops it by the rules of `history.rs`.
//! - [`Tree::flushed`] never passes an event that is not in a durable table: the write-ahead log
//!   may drop its records up to there, and no others.
//! - One thread drives a [`Tree`]; any number of threads read through [`TreeView`]s.
//! - A failed sync, or a manifest write with an unknown outcome, is reported as
//!   [`Error::WriteFailed`] once and as [`Error::Poisoned`] from then on: the caller must stop
//!   writing. Reads still work.
//!
//! Architecture invariant: the tree does not know the write-ahead log. It gets positions in it
//! ([`Lsn`]) and returns how far it has flushed; the log's owner checks that the log starts no
//! later than that.
//!
//! Flushes, merges and the removal of files are jobs: `background.rs` and `merges.rs` choose
//! them, `job.rs` defines them.

mod address;
mod background;
mod compaction_filter;
mod cursor;
mod dead_ranges;
mod digests;
mod drop_logs;
mod dropped_keyspaces;
mod flush;
mod footprint;
mod hidden;
mod history;
pub(crate) mod inspect;
mod interleave;
mod internal_key;
mod job;
mod key_order;
mod listing;
mod manifest;
mod marks;
mod memtable;
mod merge;
mod merge_plan;
mod merges;
mod notes;
mod page;
mod pick;
mod purge;
mod reclaim;
mod removed;
mod run_writer;
mod salvage;
mod scan;
pub(crate) mod schedule;
mod span;
mod stored;
mod survey;
mod table;
#[cfg(test)]
mod tests;
mod untouched;
mod values;
mod version;
mod view;
mod words;
mod writes;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use starling_clock::Stamp;

use crate::TreeConfig;
use crate::disk::Disk;
use crate::error::Error;
use crate::lsn::Lsn;
use background::Install;
use dead_ranges::DeadRanges;
use dropped_keyspaces::Sweeps;
use manifest::Manifest;
use memtable::Memtable;
use merge_plan::MergePlan;
use notes::NoteKeeper;
use pick::Picker;
use reclaim::Reclaim;
use removed::Removed;
use run_writer::{TableNumbers, TableSpace};
use starling_event::{Event, LogId};
use table::{BlockCache, Table};
use values::ValueFiles;
use version::Version;

pub(crate) use address::{Address, Addresses};
pub(crate) use drop_logs::is_dropped;
pub(crate) use job::TreeJob;
pub(crate) use manifest::Dropped;
pub(crate) use marks::replaced_mark;
pub(crate) use memtable::Bulk;
pub(crate) use table::Bloom;
pub use table::NotCached;
pub(crate) use values::Placeable;
pub use view::Page;
pub(crate) use view::{Limits, TreeView};
pub use writes::Writes;

/// Everything readable at one moment.
#[derive(Clone)]
pub(crate) struct Snapshot {
    active: Arc<Memtable>,
    /// Newest first.
    frozen: Vec<Arc<Memtable>>,
    version: Arc<Version>,
    /// What was dropped on the way to this version.
    removed: Arc<Removed>,
    /// Shared by all snapshots with this active memtable.
    dead: Arc<Mutex<DeadRanges>>,
}

impl Snapshot {
    fn dead(&self) -> MutexGuard<'_, DeadRanges> {
        self.dead.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn memtables(&self) -> impl Iterator<Item = &Memtable> {
        std::iter::once(&self.active).chain(&self.frozen).map(|memtable| &**memtable)
    }

    /// Memtables in which the log of an internal key, or of its prefix, is not hidden.
    fn memtables_of(&self, internal: &[u8]) -> impl Iterator<Item = &Memtable> {
        self.memtables().filter(|memtable| !memtable.hidden().covers(internal))
    }
}

/// Counts and sizes of a tree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TreeStatus {
    /// Memory of all memtables, and memory kept for the next one, in bytes.
    pub(crate) memtable_bytes: u64,
    /// Memtables waiting to be flushed.
    pub(crate) frozen: u64,
    /// Number of tables.
    pub(crate) tables: u64,
    /// Bytes of tables, and of the segments with their large values.
    pub(crate) table_bytes: u64,
    /// Events in tables; an event in two tables counts twice.
    pub(crate) table_events: u64,
    /// Tombstones among them.
    pub(crate) table_deletes: u64,
    /// Memory of indexes and filters, in bytes.
    pub(crate) pinned_bytes: u64,
    /// Memory of cached blocks, in bytes.
    pub(crate) cached_bytes: u64,
}

/// The tree of one node.
pub(crate) struct Tree {
    space: Arc<TableSpace>,
    manifest: Manifest,
    snapshot: Arc<Snapshot>,
    /// Oldest first, each with the tree's position once it is flushed.
    frozen: VecDeque<(Arc<Memtable>, Lsn)>,
    /// The large payloads of those that have any, by that position.
    placeable: BTreeMap<Lsn, Arc<Placeable>>,
    /// Whether the oldest of them is being flushed, or waits to be installed.
    flushing: bool,
    /// Merges that have begun and not ended, and their runs.
    merges: usize,
    merging: BTreeSet<u64>,
    /// Those of them that are between two ranges.
    unfinished: VecDeque<MergePlan>,
    /// Whether one of them takes all runs.
    is_merging_everything: bool,
    /// The free space of the disk when a flush or a merge last began, in bytes.
    free_bytes: u64,
    /// Jobs of [`Tree::work`].
    own_flush: Option<TreeJob>,
    own_merge: Option<TreeJob>,
    merge_turn: bool,
    installs: VecDeque<Install>,
    /// Files that are in no version any more, to be removed.
    obsolete: VecDeque<String>,
    /// Jobs in progress that remove such files.
    removals: usize,
    /// Jobs in progress that [keep all tables open](job::Task::keeps_all_tables_open).
    jobs_with_all_tables: usize,
    /// Runs with an unreadable table: not merged until they are repaired.
    unmergeable: BTreeSet<u64>,
    picker: Picker,
    notes: NoteKeeper,
    /// When nothing was found to merge, and the revision of the retentions at that time.
    looked: Option<(u64, u64)>,
    /// Logs dropped while older jobs are in progress, each with the number of its drop.
    drops: Vec<(u64, BTreeSet<LogId>)>,
    /// Number of all drops, of logs and of keyspaces.
    drops_count: u64,
    sweeps: Sweeps,
    reclaim: Reclaim,
    purge: Option<purge::Purge>,
    /// Merge everything once this position is flushed.
    merge_all: Option<Lsn>,
    poisoned: bool,
}

impl Tree {
    /// Opens the tree in `dir`, which is created if necessary, and removes leftovers of a crash.
    ///
    /// # Errors
    /// [`Error::Corrupt`], [`Error::Missing`], [`Error::NewerFormat`], [`Error::Full`],
    /// [`Error::Io`], or [`Error::WriteFailed`] if a sync failed.
    pub(crate) fn open(disk: Arc<dyn Disk>, dir: &str, config: TreeConfig) -> Result<Self, Error> {
        assert!(2 <= config.merge_width_min && config.merge_width_min <= config.merge_width_max);
        disk.create_dir(dir).map_err(Error::io("create", dir))?;
        // Names left by an earlier process may not be on disk yet.
        for dir in [dir.rsplit_once('/').map_or("", |(parent, _)| parent), dir] {
            disk.sync_dir(dir).map_err(sync_failed(dir))?;
        }
        let manifest = Manifest::open(&*disk, dir)?;
        let state = manifest.state();
        let cache = Arc::new(BlockCache::new(config.block_cache_bytes, config.block_bytes));
        let values = ValueFiles::default();
        let open = |entry: &manifest::TableEntry| {
            let place = (entry.number, entry.run, entry.size);
            Table::open(&*disk, dir, place, Arc::clone(&cache), &values).map(Arc::new)
        };
        let tables: Vec<_> = state.tables.values().map(open).collect::<Result<_, _>>()?;
        drop_logs::hide(&tables, &state.hidden);
        let version = Version::new(tables);
        // Only now: if tables were missing, the manifest might lack an edit, and the tables it does
        // not name might be all that is left.
        for name in disk.list(dir).map_err(Error::io("list", dir))? {
            let number = table::number(&name);
            let orphan = number.is_some_and(|number| !state.tables.contains_key(&number));
            let unused =
                values::number(&name).is_some_and(|it| !version.values().0.contains_key(&it));
            if orphan || unused || manifest::is_leftover(&name) || name == notes::NEW_NAME {
                let path = format!("{dir}/{name}");
                disk.remove(&path).map_err(Error::io("remove", &path))?;
            }
        }
        let snapshot = Snapshot {
            active: Arc::default(),
            frozen: Vec::new(),
            version: Arc::new(version),
            removed: Arc::default(),
            dead: Arc::default(),
        };
        let numbers = TableNumbers::new(state.next_table);
        let free_bytes = disk.free().unwrap_or(u64::MAX);
        let space = TableSpace { disk, dir: dir.to_owned(), config, cache, numbers, values };
        let mut tree = Self {
            space: Arc::new(space),
            manifest,
            snapshot: Arc::new(snapshot),
            frozen: VecDeque::new(),
            placeable: BTreeMap::new(),
            flushing: false,
            merges: 0,
            merging: BTreeSet::new(),
            unfinished: VecDeque::new(),
            is_merging_everything: false,
            free_bytes,
            own_flush: None,
            own_merge: None,
            merge_turn: false,
            installs: VecDeque::new(),
            obsolete: VecDeque::new(),
            removals: 0,
            jobs_with_all_tables: 0,
            unmergeable: BTreeSet::new(),
            picker: Picker::default(),
            notes: NoteKeeper::default(),
            looked: None,
            drops: Vec::new(),
            drops_count: 0,
            sweeps: Sweeps::default(),
            reclaim: Reclaim::default(),
            purge: None,
            merge_all: None,
            poisoned: false,
        };
        tree.sweep_hidden();
        Ok(tree)
    }

    /// Every event of log records up to this one is in durable tables.
    pub(crate) fn flushed(&self) -> Lsn {
        self.manifest.state().flushed
    }

    /// The floors under which tombstones may be gone, by partition.
    pub(crate) fn floors(&self) -> &BTreeMap<u32, Stamp> {
        &self.manifest.state().floors
    }

    /// The last log record that is known to exist.
    pub(crate) fn log_end(&self) -> Lsn {
        self.manifest.state().log_end()
    }

    /// Inserts an event into the active memtable, unless it is already there. It is readable at
    /// once through every view taken since the last [`Self::rotate`].
    pub(crate) fn insert_at(&mut self, address: Address<'_>, event: &Event) {
        let mut dead = self.snapshot.dead();
        dead.remove(internal_key::prefix_of(address.key));
        self.snapshot.active.insert_at(address, event);
    }

    /// Inserts events as [`Self::insert_at`] does.
    pub(crate) fn insert_all(&mut self, events: &[Event]) {
        let mut addresses = Addresses::default();
        // In groups, which wait for memory once and not once for each event.
        for group in key_order::roughly(events).chunks(32) {
            addresses.clear();
            for event in group {
                let number = addresses.push(event.partition, event.id());
                self.snapshot.active.prefetch(addresses.get(number).key_hash());
            }
            for (number, event) in group.iter().enumerate() {
                self.insert_at(addresses.get(number), event);
            }
        }
    }

    /// Marks the event of the same key stamped `replaced` as not counting: a later one of its
    /// request is here.
    pub(crate) fn mark_replaced(&mut self, event: &Event, replaced: Stamp) {
        let mark = replaced_mark(&event.borrow(), replaced).to_event();
        self.insert(&mark);
    }

    /// [`Self::insert_at`] the address of the event.
    pub(crate) fn insert(&mut self, event: &Event) {
        self.insert_at(Addresses::default().only(event.partition, event.id()), event);
    }

    /// Fills the empty active memtable faster than [`Self::insert_at`].
    pub(crate) fn bulk(&self) -> Bulk {
        Bulk::new(Arc::clone(&self.snapshot.active))
    }

    /// Memory of the active memtable, in bytes.
    pub(crate) fn memtable_bytes(&self) -> usize {
        self.snapshot.active.bytes()
    }

    /// Freezes the active memtable, to be flushed. It and earlier ones must hold exactly the events
    /// of log records up to `up_to`.
    ///
    /// # Panics
    /// If `up_to` is lower than in an earlier call.
    pub(crate) fn rotate(&mut self, up_to: Lsn) {
        let before = self.frozen.back().map_or(self.flushed(), |(_, up_to)| *up_to);
        assert!(before <= up_to);
        self.frozen.push_back((Arc::clone(&self.snapshot.active), up_to));
        let next = Arc::new(self.snapshot.active.successor());
        self.publish(next, Arc::clone(&self.snapshot.version));
    }

    /// Lets the tables of the memtable that was frozen at `up_to` name these payloads.
    pub(crate) fn place(&mut self, up_to: Lsn, payloads: Option<Placeable>) {
        self.placeable.extend(payloads.map(|payloads| (up_to, Arc::new(payloads))));
    }

    /// A view of everything readable now. It does not see inserts after the next [`Self::rotate`].
    pub(crate) fn view(&self) -> TreeView {
        TreeView::new(Arc::clone(&self.snapshot))
    }

    /// Whether a new view would show the same as `view`.
    pub(crate) fn is_current(&self, view: &TreeView) -> bool {
        Arc::ptr_eq(&self.snapshot, &view.snapshot)
    }

    /// Memory of all memtables, in bytes.
    pub(crate) fn unflushed_bytes(&self) -> u64 {
        self.snapshot.memtables().map(|memtable| memtable.bytes() as u64).sum()
    }

    /// Memtables waiting to be flushed.
    pub(crate) fn frozen(&self) -> usize {
        self.frozen.len()
    }

    /// Number of sorted runs.
    pub(crate) fn runs(&self) -> usize {
        self.snapshot.version.runs().len()
    }

    /// The greatest stamp of an event in tables.
    pub(crate) fn tables_greatest(&self) -> Stamp {
        let first = self.snapshot.version.tables().first();
        first.map_or(Stamp::ZERO, |table| table.bounds().stamp_greatest)
    }

    /// Schedules a merge of all runs, including those of frozen memtables, so that everything that
    /// may be dropped is.
    pub(crate) fn request_full_merge(&mut self) {
        self.looked = None;
        self.merge_all = Some(self.frozen.back().map_or(self.flushed(), |(_, up_to)| *up_to));
    }

    /// Counts and sizes.
    pub(crate) fn status(&self) -> TreeStatus {
        let memtables = self.snapshot.memtables().map(Memtable::allocated_bytes);
        let memtable_bytes = memtables.sum::<usize>() + self.snapshot.active.spare_bytes();
        let mut status = TreeStatus {
            memtable_bytes: memtable_bytes as u64,
            frozen: self.frozen.len() as u64,
            cached_bytes: self.space.cache.bytes(),
            table_bytes: self.snapshot.version.values().file_bytes(),
            ..TreeStatus::default()
        };
        for table in self.snapshot.version.tables() {
            status.tables += 1;
            status.table_bytes += table.size();
            status.table_events += table.bounds().events;
            status.table_deletes += table.bounds().deletes;
            status.pinned_bytes += table.pinned_bytes() as u64;
        }
        status
    }

    fn publish(&mut self, active: Arc<Memtable>, version: Arc<Version>) {
        let frozen = self.frozen.iter().rev().map(|(memtable, _)| Arc::clone(memtable)).collect();
        let dead = if Arc::ptr_eq(&active, &self.snapshot.active) {
            Arc::clone(&self.snapshot.dead)
        } else {
            Arc::new(Mutex::new(self.snapshot.dead().clone()))
        };
        let removed = Arc::clone(&self.snapshot.removed);
        self.snapshot = Arc::new(Snapshot { active, frozen, version, removed, dead });
    }
}

/// For `map_err`: a failed sync. Anything written since the last one may be lost, so the writer
/// must stop.
fn sync_failed(file: &str) -> impl FnOnce(std::io::Error) -> Error {
    move |source| Error::WriteFailed { operation: "sync", file: file.to_owned(), source }
}
