//! [`Storage`]: the storage engine of one node. It combines the write-ahead log, the tree
//! (memtables and tables), the change log, the hints and the logs of partitions.
//!
//! Invariants:
//!
//! - An event is in the write-ahead log before it is readable, and durable there before it is in
//!   the change log.
//! - Each applied event has one sequence number and is in the change log exactly once, even after a
//!   crash at any instant: its record in the write-ahead log contains that number, and recovery
//!   appends only what the change log lacks.
//! - A segment of the write-ahead log is removed only once its events are in tables, its named
//!   values are in the state file, and its changes and hints are synced in their own logs. The
//!   changes of a segment that the change log shares need no copy.
//! - After a failed sync no commit succeeds until storage is reopened.
//! - A commit is validated as a whole before any of it is written.
//!
//! Storage decides nothing about replication, and reads no clock.

mod background;
mod blind;
mod commit;
mod decisions;
mod expiries;
pub(crate) mod floors;
mod following;
pub(crate) mod holdings;
mod job;
mod logs;
mod offers;
mod purge;
mod recovery;
mod replica_view;
mod retries;
mod sharing;
mod space;
mod usage;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use starling_clock::{DiskId, NodeId, Stamp};
use starling_mutation::{self as mutation, Mutation};

use crate::changes::ChangeLog;
use crate::erasure_file::ErasureFile;
use crate::hints::Hints;
use crate::identity::{self, Owner};
use crate::partition_log::{ArchiveJob, PartitionLogs, Waiting};
use crate::reserve::Reserve;
use crate::tree::{Addresses, Tree};
use crate::types::CLUSTER_NAME_SIZE_MAX;
use crate::wal::Wal;
use crate::{
    Config, DamageLog, Disk, DiskLock, Error, Event, HintPage, HistoryRetention, Identity,
    KeyspaceId, Lack, LogId, LogPolicy, Lsn, Outcome, Retentions, Status, Sync, View, Write,
};
use background::MemtableDrop;
pub use expiries::Due;
pub use job::Job;
use recovery::{Recovery, prepare_directories, restore_floors};
pub use retries::Earlier;
use retries::RetryDetector;
#[cfg(test)]
pub(crate) use retries::TRACE_LAYOUT;
pub(crate) use retries::copies;
pub use usage::{KeyspaceUsage, LogBytes, Usage};

const WAL_DIR: &str = "wal";
const HINTS_DIR: &str = "hints";

/// What a write added to the write-ahead log.
enum Logged {
    Event {
        index: usize,
        address: usize,
        payload: Range<usize>,
        again: Option<Stamp>,
        provenance: crate::Provenance,
        /// The entries that a batch or an expiry adds to the key index.
        entries: Vec<Event>,
    },
    Hint {
        index: usize,
        payload: Range<usize>,
    },
    /// A cut refers to an event that this replica stores, but does not list as pending.
    Named {
        log: LogId,
        event: Waiting,
    },
}

/// The storage of one node. One thread drives it; any number of threads read through [`View`]s.
pub struct Storage {
    disk: Arc<dyn Disk>,
    disk_id: DiskId,
    config: Config,
    tree: Tree,
    wal: Wal,
    changes: ChangeLog,
    hints: Hints,
    logs: PartitionLogs,
    /// The write-ahead log record of the latest promise or vote.
    voted: Lsn,
    /// For each log whose latest vote may not be durable yet, the record of that vote.
    voted_in: BTreeMap<LogId, Lsn>,
    metas: BTreeMap<String, Bytes>,
    retentions: Retentions,
    recovered: Stamp,
    logged: Vec<Logged>,
    retries: RetryDetector,
    addresses: Addresses,
    sharer: sharing::Sharer,
    /// The log whose schedule of expiries was swept last.
    swept_last: LogId,
    /// For the logs that cuts have asked about: whether the tree may have an event of a lock key.
    /// The writes of the other logs need not look for locks.
    has_had_locks: BTreeMap<LogId, bool>,
    /// Whether other threads run jobs. If so, a commit that finds no room is refused instead of
    /// doing the background work itself.
    has_background_workers: bool,
    /// Whether upkeep has found a job writing the change log, and has had no full turn since.
    is_upkeep_waiting: bool,
    /// See [`Self::allow_blind_writes`].
    allows_blind_writes: bool,
    /// Whether the last write of changes or hints failed for lack of space.
    are_logs_out_of_space: bool,
    /// Whether the last flush or merge job ran out of space.
    are_tables_out_of_space: bool,
    reserve: Reserve,
    space: space::Space,
    /// The archive job that [`Self::upkeep`] is running on the calling thread.
    archive_job: Option<ArchiveJob>,
    drop: MemtableDrop,
    /// Settled stamps by partition.
    settled: BTreeMap<u32, Stamp>,
    tombstones: floors::Tombstones,
    purges: purge::Purges,
    damage: DamageLog,
    /// The lock on the data directory, released when storage is dropped or the process ends.
    _lock: DiskLock,
}

fn lock(disk: &dyn Disk) -> Result<DiskLock, Error> {
    disk.lock("lock").map_err(|error| match error.kind() {
        std::io::ErrorKind::WouldBlock => Error::Locked,
        _ => Error::io("lock", "lock")(error),
    })
}

/// Returns the id of the data directory. A new or copied directory is given the id in `identity`.
fn claim(disk: &dyn Disk, owner: &Owner, identity: &Identity) -> Result<DiskId, Error> {
    match owner {
        Owner::Known(known) => Ok(*known),
        Owner::Nobody | Owner::Copied => identity::write(disk, identity).map(|()| identity.disk),
    }
}

impl Storage {
    /// Opens the data directory, or creates it if it is empty, and recovers from the logs. A new or
    /// copied directory gets the id `identity.disk`: see [`Self::disk_id`].
    ///
    /// # Errors
    /// [`Error::Locked`], [`Error::WrongNode`], [`Error::WrongCluster`], [`Error::NewerFormat`]:
    /// nothing was changed.
    /// [`Error::Corrupt`], [`Error::Missing`]: acknowledged data was lost. [`Error::Full`],
    /// [`Error::Io`],
    /// [`Error::WriteFailed`]: a retry may succeed, and loses nothing.
    ///
    /// # Panics
    /// If a setting is out of range, or the cluster's name is too long.
    #[expect(clippy::needless_pass_by_value, reason = "who opens storage has no more use for it")]
    pub fn open(disk: Arc<dyn Disk>, config: Config, identity: Identity) -> Result<Self, Error> {
        crate::Work::Start.run(|| Self::recover(disk, config, &identity))
    }

    fn recover(disk: Arc<dyn Disk>, config: Config, identity: &Identity) -> Result<Self, Error> {
        config.check();
        assert!(identity.cluster.len() <= CLUSTER_NAME_SIZE_MAX);
        let lock = lock(&*disk)?;
        let owner = identity::check(&*disk, identity)?;
        let is_new = matches!(owner, Owner::Nobody);
        prepare_directories(&*disk, is_new)?;
        let damage = DamageLog::default();
        let mut recovery = Recovery::begin(&disk, &config, &damage)?;
        let wal = Wal::open(&disk, WAL_DIR, config.log_salt, is_new, |lsn, sealed, record| {
            recovery.take(lsn, sealed, record)
        })?;
        recovery.finish(&wal)?;
        if is_new && wal.last() != Lsn(0) {
            return Err(Error::Missing { file: "identity".to_owned() });
        }
        let disk_id = claim(&*disk, &owner, identity)?;
        let Recovery { mut tree, mut changes, mut hints, mut logs, state, greatest, .. } = recovery;
        tree.load_notes(disk_id)?;
        // A new or copied disk has not voted, so forget any recovered votes. The record that says
        // so is written before the disk's first vote.
        drop(logs.begin_votes(disk_id));
        changes.publish();
        hints.publish();
        hints.finish_recovery();
        let (mut retentions, settled) = restore_floors(&state, &tree, disk_id);
        retentions.erasures = logs.archive.erasures().clone();
        let erasures = ErasureFile::read(&*disk, &damage)?;
        let purges = purge::Purges::restore(erasures, &state.metas, &retentions.erasures);
        logs.redact_votes(&retentions.erasures);
        logs.drop_below(retentions.tombstone_floors());
        logs.archive.open(logs.reader(changes.reader()), &state.metas)?;
        let memtable_events = tree.memtable_events();
        // Open the reserve last, so that recovery can use all free space.
        let reserve = Reserve::open(&disk, config.reserve_bytes)?;
        let gone = tree.floors().values().max().copied().unwrap_or(Stamp::ZERO);
        let recovered = greatest.max(tree.tables_greatest()).max(gone);
        logs.end_recovery(disk_id, recovered);
        let retries = RetryDetector::open((&disk, disk_id), &config, &changes, recovered)?;
        Ok(Self {
            disk,
            disk_id,
            config,
            // The clock must also start above accepted cuts, whose events are applied later without a
            // check of their stamps.
            recovered: recovered.max(logs.greatest_accepted()),
            tree,
            wal,
            changes,
            hints,
            logs,
            voted: Lsn(0),
            voted_in: BTreeMap::new(),
            metas: state.metas,
            retentions,
            logged: Vec::new(),
            retries,
            addresses: Addresses::default(),
            sharer: sharing::Sharer::default(),
            swept_last: LogId::default(),
            has_had_locks: BTreeMap::new(),
            has_background_workers: false,
            is_upkeep_waiting: false,
            allows_blind_writes: false,
            are_logs_out_of_space: false,
            are_tables_out_of_space: false,
            reserve,
            space: space::Space::default(),
            archive_job: None,
            drop: MemtableDrop::default(),
            settled,
            tombstones: floors::Tombstones::at_most(memtable_events),
            purges,
            damage,
            _lock: lock,
        })
    }

    /// The id of this data directory, assigned when it was created, copied from another, or
    /// repaired with losses. If a node's id changes, its data may be incomplete, and its change log
    /// is a different one.
    pub fn disk_id(&self) -> DiskId {
        self.disk_id
    }

    /// Makes the writes durable together, with one write of the log, and one sync if `sync` or a
    /// write requires it. Outcomes are in the order of the writes; a later write sees the earlier
    /// ones.
    ///
    /// # Errors
    /// [`Error::TooLarge`], [`Error::KeyEmpty`], [`Error::HintsFull`], [`Error::Full`],
    /// [`Error::Busy`],
    /// [`Error::Poisoned`], or a failed read: nothing was written. [`Error::WriteFailed`]: any part
    /// of the commit may reappear after a restart.
    pub fn commit(
        &mut self,
        mut writes: Vec<Write>,
        sync: Sync,
        now_ms: u64,
    ) -> Result<Vec<Outcome>, Error> {
        self.check_poison()?;
        self.validate(&writes)?;
        self.redact_writes(&mut writes);
        let is_small = !writes.iter().any(Write::grows);
        if !is_small {
            self.check_room()?;
        }
        self.address(&writes);
        match self.make_room(now_ms) {
            // Let small writes through: they add nothing to the backlog.
            Err(Error::Full { .. } | Error::Busy { .. }) if is_small => {}
            result => result?,
        }
        for write in &writes {
            if let Write::Hint { target, .. } = write {
                let result = self.hints.prepare(*target);
                self.poison_on(result)?;
            }
        }
        let outcomes = loop {
            match self.log(&writes) {
                Err(Error::Full { .. }) if is_small && self.reserve.lend_some()? => {}
                result => break result?,
            }
        };
        let staged = self.changes.staged_bytes() + self.hints.staged_bytes();
        let synced = sync == Sync::Now
            || writes.iter().any(|write| matches!(write, Write::Meta { .. }))
            || staged > self.buffers_max();
        if synced && let Err(error) = self.wal.sync() {
            self.wal.abandon();
            return Err(error);
        }
        self.apply(writes);
        self.wal.abandon();
        if synced || mutation::is(Mutation::ChangesBeforeLog) {
            self.publish();
        }
        Ok(outcomes)
    }

    /// Decides the outcomes, and writes the commit's records.
    fn log(&mut self, writes: &[Write]) -> Result<Vec<Outcome>, Error> {
        assert!(self.wal.is_empty());
        self.logged.clear();
        let outcomes = self.plan(writes).inspect_err(|_| self.wal.abandon())?;
        if !self.wal.is_empty() {
            self.wal.write()?;
        }
        Ok(outcomes)
    }

    /// Makes everything committed with [`Sync::Later`] durable, and publishes it.
    ///
    /// # Errors
    /// [`Error::WriteFailed`]: unsynced writes may be lost. [`Error::Poisoned`]: an earlier write
    /// or sync failed.
    pub fn sync(&mut self) -> Result<(), Error> {
        self.check_poison()?;
        self.wal.sync()?;
        self.publish();
        Ok(())
    }

    /// Whether there are writes for [`Self::sync`] to sync.
    pub fn unsynced(&self) -> bool {
        self.wal.unsynced() > 0
    }

    /// A view for reads on any thread. It also sees later events for as long as it [is
    /// current](Self::is_current).
    pub fn view(&self) -> View {
        let changes = self.changes.reader();
        let mut tree = self.tree.view();
        tree.floors = Some(Arc::clone(self.retentions.tombstone_floors()));
        View::new(tree, changes.clone(), self.logs.reader(changes))
    }

    /// Whether `view` shows everything that a new view would. This saves callers from taking a view
    /// after each commit. A view stops being current when a memtable is frozen, a tombstone floor
    /// rises or a job [is finished](Self::finish_job).
    pub fn is_current(&self, view: &View) -> bool {
        let is_same = |floors| Arc::ptr_eq(floors, self.retentions.tombstone_floors());
        self.tree.is_current(view.tree()) && view.tree().floors.as_ref().is_some_and(is_same)
    }

    /// Sets which keyspaces exist, and how much history each keeps from the next merge on. Must be
    /// called after each start.
    ///
    /// Events of all other keyspaces must no longer be read or written. Background work removes
    /// those events: at once where there are many, even on a full disk, and otherwise with the next
    /// merges.
    pub fn set_keyspaces(&mut self, keyspaces: BTreeMap<KeyspaceId, HistoryRetention>) {
        let is_first = !self.retentions.knows_keyspaces();
        let dropped = self.retentions.set_keyspaces(keyspaces);
        self.tree.handle_retentions(&self.retentions);
        // Keyspaces dropped before a restart may still have events here.
        if is_first || !dropped.is_empty() {
            self.tree.handle_dropped_keyspaces();
            let retentions = &self.retentions;
            self.logs.drop_logs(|log| retentions.is_dropped(log.keyspace));
            self.drop.is_due |= self.tree.is_much_of_memtable(&self.retentions);
        }
    }

    /// Takes `excess` out of the log's [applied digest](View::applied_digests), which then equals that
    /// of another replica. The caller has found that neither replica lacks anything.
    pub fn align_digest(&mut self, log: LogId, excess: crate::Digest) {
        self.tree.align_digest(log, self.retentions.history(log.keyspace), excess);
    }

    /// Stores what spares the next start work. Must be the last call before a stop.
    pub fn save_notes(&mut self) {
        self.tree.save_notes();
    }

    /// Sets the retention of each keyspace's logs. Keyspaces that are left out get the default.
    /// Must be called after each start: until then, neither these logs nor the change log drop
    /// anything.
    pub fn set_log_retentions(&mut self, policies: BTreeMap<KeyspaceId, LogPolicy>) {
        self.logs.archive.set_policies(policies);
    }

    /// Lets each log's [`RemovedTail`](crate::RemovedTail) outlast a restart; must be called after each
    /// start. Releases before data format 6 do not know those named values.
    pub fn allow_storing_removed_tails(&mut self) {
        self.logs.archive.may_store_tails = true;
    }

    /// Lets the progress of each log's compaction outlast a restart; must be called after each start.
    /// Releases before data format 6 would not remove its marker file when they fill a hole in the log.
    pub fn allow_marking_compactions(&mut self) {
        self.logs.archive.may_mark_compactions = true;
    }

    /// The offsets that the caller should fetch from other replicas and pass to
    /// [`crate::LogRequest::Fill`].
    pub fn take_lacks(&mut self, now_ms: u64) -> Vec<Lack> {
        self.logs.archive.take_lacks(now_ms)
    }

    /// For each keyspace, the number of archive segments that were removed since the start because
    /// the disk was full.
    pub fn given_way(&self) -> &BTreeMap<KeyspaceId, u64> {
        &self.space.given_way
    }

    /// The logs that lack events which another replica may have.
    pub fn lacking_logs(&self) -> Vec<LogId> {
        self.logs.archive.lacking_logs()
    }

    /// Sets which logs are trimmed other than by age and size, that is, by compaction or by
    /// deleting records. Must be called after each start.
    pub fn set_log_trims(&mut self, trims: BTreeMap<LogId, crate::LogTrim>) {
        self.logs.archive.set_trims(trims);
    }

    /// Declares that every home replica of `partition` has everything up to `floor`. Merges may
    /// then drop older tombstones, and new events at or below it are refused
    /// ([`Outcome::BelowFloor`], or [`Outcome::Superseded`] for direct writes). The floor never
    /// decreases. A restart remembers the highest floor under which tombstones were dropped. Nodes
    /// use [`crate::FloorRequest::Raise`], which also lasts over a restart.
    pub fn set_tombstone_floor(&mut self, partition: u32, floor: Stamp) {
        self.retentions.set_tombstone_floor(partition, floor);
    }

    /// Schedules a full compaction.
    pub fn request_full_merge(&mut self) {
        self.tree.request_full_merge();
    }

    /// The value of [`Write::Meta`] with this name.
    pub fn meta(&self, name: &str) -> Option<Bytes> {
        self.metas.get(name).cloned()
    }

    /// All named values whose names start with `prefix`, sorted by name.
    pub fn metas(&self, prefix: &str) -> Vec<(String, Bytes)> {
        let from = self.metas.range(prefix.to_owned()..);
        let found = from.take_while(|(name, _)| name.starts_with(prefix));
        found.map(|(name, value)| (name.clone(), value.clone())).collect()
    }

    /// The greatest stamp of any event found when storage was opened, or [`Stamp::ZERO`] if there
    /// was none. The node's clock must continue above this stamp.
    pub fn recovered_stamp(&self) -> Stamp {
        self.recovered
    }

    /// Each node that has undelivered hints, with the number and the total bytes of its hints.
    pub fn hint_targets(&self) -> Vec<(NodeId, u64, u64)> {
        self.hints.targets()
    }

    /// Reads the hints for `target` after number `after`, oldest first. Stops once the page holds
    /// `bytes_max` bytes, but returns at least one hint if there is any. Damaged hints are recorded
    /// in [`Self::damage_log`] and skipped.
    ///
    /// # Errors
    /// A failed read.
    pub fn hints(&self, target: NodeId, after: u64, bytes_max: usize) -> Result<HintPage, Error> {
        let mut page = self.hints.read(target, after, bytes_max)?;
        self.retentions.erasures.redact_all(page.hints.iter_mut().map(|(_, event)| event));
        Ok(page)
    }

    /// The sequence number of the oldest retained change, and one past that of the last readable
    /// change.
    pub fn change_range(&self) -> (u64, u64) {
        self.changes.reader().range()
    }

    /// Damage found since storage was opened: what storage skipped, and what its callers record.
    pub fn damage_log(&self) -> DamageLog {
        self.damage.clone()
    }

    /// Counts and sizes.
    pub fn status(&self) -> Status {
        let tree = self.tree.status();
        let (wal_segments, wal_bytes) = self.wal.size();
        let (changes_first, changes_end) = self.change_range();
        let targets = self.hints.targets();
        let free_bytes = self.disk.free().unwrap_or(u64::MAX);
        let unwritten = self.changes.pending_bytes() as u64;
        Status {
            memtable_bytes: tree.memtable_bytes,
            memtable_bytes_max: ((1 + commit::FROZEN_MAX) * self.config.memtable_bytes_max) as u64,
            cache_bytes: tree.cached_bytes + self.changes.cache_bytes(),
            cache_bytes_max: self.config.tree.block_cache_bytes + self.config.frame_cache_bytes(),
            index_bytes: tree.pinned_bytes
                + self.changes.filter_bytes()
                + self.retries.filter_bytes(),
            tables: tree.tables,
            table_bytes: tree.table_bytes,
            wal_segments,
            wal_bytes,
            wal_next: self.wal.last().0 + 1,
            changes_first,
            changes_end,
            change_bytes: self.changes.bytes(),
            change_age_ms_max: self.config.change_age_ms_max,
            hints: targets.iter().map(|(_, count, _)| count).sum(),
            hint_bytes: targets.iter().map(|(_, _, bytes)| bytes).sum(),
            log_bytes: self.logs.bytes(),
            pending_events: self.logs.pending(),
            pressure: self.pressure(),
            poisoned: self.wal.is_poisoned(),
            is_reclaiming: self.space.is_reclaiming(),
            free_bytes,
            full: !self.reserve.is_whole() || free_bytes <= tree.memtable_bytes + unwritten,
        }
    }

    fn check_poison(&self) -> Result<(), Error> {
        if self.wal.is_poisoned() { Err(Error::Poisoned) } else { Ok(()) }
    }

    fn poison_on<T>(&mut self, result: Result<T, Error>) -> Result<T, Error> {
        if matches!(result, Err(Error::WriteFailed { .. } | Error::Poisoned)) {
            self.wal.poison();
        }
        result
    }

    fn publish(&mut self) {
        let early = mutation::is(Mutation::ChangesBeforeLog);
        assert!(self.wal.unsynced() == 0 || early, "only what is on disk is published");
        self.changes.publish();
        self.hints.publish();
    }
}
