//! Storage settings. Settings are plain data; each documents its consequence.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use starling_clock::Stamp;
use starling_mutation::{self as mutation, Mutation};

use crate::erasures::Erasures;
use crate::expiry::Sweep;
use crate::{KeyspaceId, LogId};
use starling_event::PAYLOAD_SIZE_LIMIT;
use starling_event::cut::CUT_EVENTS_MAX;

/// The largest memtable, in bytes: half of what its arena can address.
pub const MEMTABLE_BYTES_LIMIT: usize = 16 << 30;

/// Settings of one node's storage.
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    /// The largest payload accepted, in bytes. Larger payloads hold up other writes for longer.
    pub payload_size_max: usize,
    /// A memtable is frozen and flushed at this size, in bytes. Larger means fewer merges, more
    /// memory (up to four times this) and a longer recovery. At most [`MEMTABLE_BYTES_LIMIT`].
    pub memtable_bytes_max: usize,
    /// A segment of the write-ahead log is sealed at this size, in bytes, even if the memtable is
    /// not full.
    pub wal_segment_bytes_max: u64,
    /// A segment of the change log is sealed at this size, in bytes. Retention removes whole
    /// segments.
    pub change_segment_bytes_max: u64,
    /// The change log keeps at most about this many bytes; consumers further behind meet a gap. By default
    /// the archives of each keyspace that is no topic keep as many.
    pub change_bytes_max: u64,
    /// The change log keeps changes for at least about this many milliseconds, if there is room. By default
    /// each log keeps its events as long.
    pub change_age_ms_max: u64,
    /// A request is recognized for at least this many milliseconds after it was applied. Beyond the
    /// change log, that takes 64 bytes of disk for each change.
    pub request_age_ms: u64,
    /// The filters of the requests that the change log has dropped take at most this many bytes, and
    /// as much again during a merge. 64 MiB are enough for 50 million requests.
    pub request_filter_bytes_max: u64,
    /// Whether writes to a keyspace with a limited history look up their key's previous stamp for the
    /// change log. Without that they are blind too, and a reader of the change log gets no previous
    /// stamp once the history has dropped both versions.
    pub keeps_previous_stamps: bool,
    /// Hints for one node take at most this many bytes, and about half of the disk's room. A write that
    /// would exceed that fails with `HintsFull`.
    pub hint_bytes_max: u64,
    /// A segment of hints is sealed at this size, in bytes; consumed hints are removed by whole
    /// segments.
    pub hint_segment_bytes_max: u64,
    /// Changes and hints are buffered up to this many bytes before they are written to their own
    /// logs. If jobs write them, writers are slowed down at four times as many and refused at
    /// sixteen times. The tail of each log also stays in memory for its followers.
    pub log_buffer_bytes_max: usize,
    /// Disk space, in bytes, reserved for what must work on a full disk, above all dropping
    /// keyspaces. Events are accepted only while the whole reserve is available. 0: no reserve.
    pub reserve_bytes: u64,
    /// Seed of the checksums of new log segments. The node draws it at random at each start, so
    /// that no client can craft values that look like log records.
    pub log_salt: u32,
    /// Settings of the tables.
    pub tree: TreeConfig,
    /// Settings of the logs of partitions.
    pub logs: LogsConfig,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            payload_size_max: 16 << 20,
            memtable_bytes_max: 64 << 20,
            wal_segment_bytes_max: 128 << 20,
            change_segment_bytes_max: 64 << 20,
            change_bytes_max: 4 << 30,
            change_age_ms_max: 7 * 24 * 60 * 60 * 1000,
            request_age_ms: 60 * 60 * 1000,
            request_filter_bytes_max: 64 << 20,
            keeps_previous_stamps: true,
            hint_bytes_max: 1 << 30,
            hint_segment_bytes_max: 16 << 20,
            log_buffer_bytes_max: 1 << 20,
            reserve_bytes: 8 << 20,
            log_salt: 0,
            tree: TreeConfig::default(),
            logs: if cfg!(test) { LogsConfig::tiny() } else { LogsConfig::default() },
        }
    }
}

impl Config {
    /// Size of the cache of the change log's frames, in bytes.
    pub(crate) fn frame_cache_bytes(&self) -> u64 {
        (self.tree.block_cache_bytes / 4).min(32 << 20)
    }

    /// # Panics
    /// If a setting is out of range.
    pub(crate) fn check(&self) {
        assert!(self.payload_size_max <= PAYLOAD_SIZE_LIMIT);
        assert!(0 < self.memtable_bytes_max && self.memtable_bytes_max <= MEMTABLE_BYTES_LIMIT);
        assert!(self.wal_segment_bytes_max > 0);
        assert!(self.change_segment_bytes_max > 0);
        assert!(self.hint_segment_bytes_max > 0);
        assert!(self.log_buffer_bytes_max > 0);
        assert!(self.logs.saved_min <= CUT_EVENTS_MAX);
        assert!((1..=CUT_EVENTS_MAX).contains(&self.logs.run_events_max));
    }
}

/// Settings of the logs of partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogsConfig {
    /// About this many pending events are in memory; the others are in runs on disk.
    pub held_max: usize,
    /// New events are assigned to their logs once there are this many.
    pub arrived_max: usize,
    /// The state file has at most about this many places, and pending events, of all logs.
    pub saved_max: usize,
    /// However many logs there are, the state file may have this many of each.
    pub saved_min: usize,
    /// A run has at most this many events; no more than a cut.
    pub run_events_max: usize,
    /// How often to look for events that their keyspaces no longer keep, in milliseconds.
    pub expire_interval_ms: u64,
    /// The change log exceeds its size by up to this many bytes to keep events that wait for a cut.
    pub pending_bytes_max: u64,
}

impl Default for LogsConfig {
    fn default() -> Self {
        Self {
            held_max: 1 << 20,
            arrived_max: 4096,
            saved_max: 1 << 19,
            saved_min: 16,
            run_events_max: CUT_EVENTS_MAX,
            expire_interval_ms: 10 * 1000,
            pending_bytes_max: 1 << 30,
        }
    }
}

impl LogsConfig {
    /// Bounds that a few dozen events reach, for tests and the simulator.
    pub fn tiny() -> Self {
        Self {
            held_max: 20,
            arrived_max: 5,
            saved_max: 10,
            saved_min: 2,
            run_events_max: 6,
            pending_bytes_max: 0,
            ..Self::default()
        }
    }
}

/// When the write-ahead log shares a segment with the change log and the tables. See
/// [`crate::Storage::allow_sharing`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sharing {
    /// Segments are shared once events are this percentage of what the write-ahead log takes. The rest,
    /// such as votes and hints, then stays on disk for as long as the changes do.
    pub begin_percent: u64,
    /// They no longer are once events are less than this percentage.
    pub end_percent: u64,
    /// A payload of this many bytes is not stored again after its vote.
    pub repeated_from: usize,
    /// A payload of this many bytes is not stored again in a table. Reading it costs a frame.
    pub placed_from: usize,
    /// Tables keep a segment while the payloads that they name are this percentage of it.
    pub live_percent: u64,
}

impl Default for Sharing {
    fn default() -> Self {
        Self {
            begin_percent: 75,
            end_percent: 50,
            repeated_from: 512,
            placed_from: 32 << 10,
            live_percent: 50,
        }
    }
}

impl Sharing {
    /// Bounds that small events reach, for tests and the simulator.
    pub fn tiny() -> Self {
        Self {
            begin_percent: 15,
            end_percent: 10,
            repeated_from: 8,
            placed_from: 8,
            live_percent: 1,
        }
    }
}

/// Settings of the tables.
#[derive(Clone, Debug, PartialEq)]
pub struct TreeConfig {
    /// Approximate size of a table's blocks before compression, in bytes. Smaller blocks make point
    /// reads cheaper, larger ones compress better.
    pub block_bytes: usize,
    /// Bloom filter bits per key. 10 gives about 1 % of needless table reads.
    pub bloom_bits_per_key: usize,
    /// Size of the block cache, in bytes. The change log's cache takes a quarter as much again.
    pub block_cache_bytes: u64,
    /// A merge takes at least this many tables of similar size. Smaller means cheaper reads and
    /// more writing.
    pub merge_width_min: usize,
    /// A merge takes at most this many tables.
    pub merge_width_max: usize,
    /// A flush or a merge starts a new table at this size, in bytes, and earlier on a small disk.
    pub table_bytes_max: u64,
    /// One step of background work handles about this many bytes; smaller steps let commits in
    /// sooner.
    pub work_bytes: usize,
}

impl Default for TreeConfig {
    fn default() -> Self {
        Self {
            block_bytes: 4 << 10,
            bloom_bits_per_key: 10,
            block_cache_bytes: 64 << 20,
            merge_width_min: 4,
            merge_width_max: 8,
            table_bytes_max: 1 << 30,
            work_bytes: 1 << 20,
        }
    }
}

/// How much history a keyspace keeps of its keys. The newest version is always kept; the default
/// keeps all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistoryRetention {
    /// At most this many versions of a key.
    pub versions_max: Option<u32>,
    /// A version may be dropped this many milliseconds after it was replaced.
    pub age_ms_max: Option<u64>,
}

impl HistoryRetention {
    /// What is kept of a key in a keyspace with this retention. Nobody reads the history of a lock.
    #[must_use]
    pub fn of_key(self, key: &[u8]) -> Self {
        if starling_event::is_lock_key(key) {
            Self { versions_max: Some(1), age_ms_max: None }
        } else {
            self
        }
    }
}

/// The tombstone floors.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Floors {
    /// Of each partition that has one.
    by_partition: BTreeMap<u32, Stamp>,
    /// See [`crate::Storage::set_floor_starts`].
    pub(crate) starts: BTreeMap<KeyspaceId, Stamp>,
    /// See [`crate::Storage::set_learning`].
    learning: Arc<BTreeSet<LogId>>,
}

impl Floors {
    /// The logs for which no floor holds yet.
    pub(crate) fn learning(&self) -> &BTreeSet<LogId> {
        &self.learning
    }

    /// The floor that holds for a keyspace in a partition; [`Stamp::ZERO`] if none does.
    pub(crate) fn of(&self, partition: u32, keyspace: KeyspaceId) -> Stamp {
        let is_learning = self.learning.contains(&LogId { keyspace, partition });
        if is_learning { Stamp::ZERO } else { self.once_learned(partition, keyspace) }
    }

    /// As [`Self::of`], whether or not the log is being learned.
    pub(crate) fn once_learned(&self, partition: u32, keyspace: KeyspaceId) -> Stamp {
        self.limit(self.by_partition.get(&partition).copied().unwrap_or_default(), keyspace)
    }

    /// A partition's floor, or [`Stamp::ZERO`] if it does not hold for the keyspace.
    pub(crate) fn limit(&self, floor: Stamp, keyspace: KeyspaceId) -> Stamp {
        let holds = self.starts.get(&keyspace).is_none_or(|start| *start <= floor);
        if holds { floor } else { Stamp::ZERO }
    }
}

/// What merges may drop. The node sets it after each start; until then everything is kept. Events
/// at or below a tombstone floor are not accepted.
#[derive(Clone, Debug, Default)]
pub struct Retentions {
    keyspaces: BTreeMap<KeyspaceId, HistoryRetention>,
    /// Whether `keyspaces` is complete.
    knows_all: bool,
    tombstone_floors: Arc<Floors>,
    /// Counts changes.
    revision: u64,
    /// How far values have expired; `None` until the schedule was first looked at.
    pub(crate) sweep: Option<Sweep>,
    pub(crate) erasures: Erasures,
}

impl Retentions {
    /// The history that `keyspace` keeps.
    pub fn history(&self, keyspace: KeyspaceId) -> HistoryRetention {
        self.keyspaces.get(&keyspace).copied().unwrap_or_default()
    }

    /// Tombstones of `partition` below this stamp may be dropped; [`Stamp::ZERO`] if none may.
    pub fn tombstone_floor(&self, partition: u32) -> Stamp {
        self.tombstone_floors.by_partition.get(&partition).copied().unwrap_or(Stamp::ZERO)
    }

    /// All floors. A change replaces the map if it is shared.
    pub(crate) fn tombstone_floors(&self) -> &Arc<Floors> {
        &self.tombstone_floors
    }

    /// Whether tombstones of any partition may be dropped.
    pub(crate) fn has_tombstone_floors(&self) -> bool {
        !self.tombstone_floors.by_partition.is_empty()
    }

    /// The lowest tombstone floor of the partitions `first..=last`, if any has one and none has a
    /// log that is being learned: a merge would leave that log's tombstones, and not be repeated.
    pub(crate) fn least_tombstone_floor(&self, first: u32, last: u32) -> Option<Stamp> {
        let is_among = |log: &LogId| (first..=last).contains(&log.partition);
        if self.tombstone_floors.learning.iter().any(is_among)
            && !mutation::is(Mutation::CollectWhileCopying)
        {
            return None;
        }
        self.tombstone_floors.by_partition.range(first..=last).map(|(_, floor)| *floor).min()
    }

    /// Whether any keyspace keeps less than all history.
    pub(crate) fn has_limits(&self) -> bool {
        self.keyspaces.values().any(|retention| *retention != HistoryRetention::default())
    }

    /// The longest `age_ms_max` of any keyspace that has one.
    pub(crate) fn greatest_age_ms_max(&self) -> Option<u64> {
        self.keyspaces.values().filter_map(|retention| retention.age_ms_max).max()
    }

    /// Differs after each change.
    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    /// Whether the keyspace was dropped, so that all its data may go.
    pub fn is_dropped(&self, keyspace: KeyspaceId) -> bool {
        self.knows_all && !self.keyspaces.contains_key(&keyspace)
    }

    /// Whether the list of keyspaces is known.
    pub(crate) fn knows_keyspaces(&self) -> bool {
        self.knows_all
    }

    /// Sets the existing keyspaces and what each keeps. Returns those that no longer exist.
    pub fn set_keyspaces(
        &mut self,
        keyspaces: BTreeMap<KeyspaceId, HistoryRetention>,
    ) -> Vec<KeyspaceId> {
        self.revision += 1;
        self.knows_all = true;
        let before = std::mem::replace(&mut self.keyspaces, keyspaces);
        before.into_keys().filter(|&keyspace| self.is_dropped(keyspace)).collect()
    }

    /// Sets the history that `keyspace` keeps.
    #[cfg(test)]
    pub(crate) fn set_history(&mut self, keyspace: KeyspaceId, retention: HistoryRetention) {
        self.revision += 1;
        self.keyspaces.insert(keyspace, retention);
    }

    /// Sets the stamp below which tombstones of `partition` may be dropped. It never decreases.
    pub fn set_tombstone_floor(&mut self, partition: u32, floor: Stamp) {
        self.revision += 1;
        let floors = Arc::make_mut(&mut self.tombstone_floors);
        let known = floors.by_partition.entry(partition).or_insert(Stamp::ZERO);
        *known = floor.max(*known);
    }

    /// See [`crate::Storage::set_floor_starts`].
    pub(crate) fn set_floor_starts(&mut self, starts: BTreeMap<KeyspaceId, Stamp>) {
        self.revision += 1;
        Arc::make_mut(&mut self.tombstone_floors).starts = starts;
    }

    /// See [`crate::Storage::set_learning`].
    pub(crate) fn set_learning(&mut self, logs: BTreeSet<LogId>) {
        self.revision += 1;
        Arc::make_mut(&mut self.tombstone_floors).learning = Arc::new(logs);
    }
}
