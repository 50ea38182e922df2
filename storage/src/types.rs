//! The input and output of storage, as data: [`Write`], [`Outcome`], [`Change`], [`Status`].
//!
//! None of these types is a disk format; the files that own a format define its layout.

use bytes::Bytes;
use starling_clock::{DiskId, NodeId, Stamp};

use crate::{Event, KeyspaceId, Previous, Provenance};

/// The owner of a data directory. Stored in the directory; another node's directory is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster's name, at most [`CLUSTER_NAME_SIZE_MAX`] bytes.
    pub cluster: String,
    /// The node.
    pub node: NodeId,
    /// The directory itself: drawn at random by the caller when it is created or was copied, then
    /// kept.
    pub disk: DiskId,
}

/// The longest cluster name, in bytes.
pub const CLUSTER_NAME_SIZE_MAX: usize = 255;
/// The longest name of a [`Write::Meta`], in bytes.
pub const META_NAME_SIZE_MAX: usize = 255;
/// The longest value of a [`Write::Meta`], in bytes.
pub const META_VALUE_SIZE_MAX: usize = 2 << 20;
/// The largest number of [`Write::Meta`] names.
pub const META_COUNT_MAX: usize = 4096;

/// One write to make durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// Apply the event on this replica. Answered by `Applied`, `Duplicate`, `Replaced`,
    /// `Superseded` or `BelowFloor`.
    Apply {
        /// The event.
        event: Event,
        /// How the event arrived.
        provenance: Provenance,
        /// Whether a newer event of the key supersedes it.
        mode: Mode,
    },
    /// Hold the event for `target`, which did not answer. Answered by `Hinted`.
    Hint {
        /// The node the hint is for.
        target: NodeId,
        /// The event.
        event: Event,
    },
    /// `target` has its hints up to and including this sequence. Answered by `Done`.
    HintsDone {
        /// The node that has them.
        target: NodeId,
        /// The last hint it has.
        up_to: u64,
    },
    /// Keep a small named value (clock bound, cursor, register). Always synced. Answered by `Done`.
    Meta {
        /// At most [`META_NAME_SIZE_MAX`] bytes.
        name: String,
        /// At most [`META_VALUE_SIZE_MAX`] bytes.
        value: Bytes,
    },
}

impl Write {
    /// Whether it takes space for as long as the data lives. Other writes are small, few, and must
    /// work on a full disk too.
    pub fn grows(&self) -> bool {
        matches!(self, Self::Apply { .. } | Self::Hint { .. })
    }
}

/// What to do with an event whose key has a newer one here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Refuse it as `Superseded`: its coordinator advances its clock past the newer event and
    /// stamps it again.
    Direct,
    /// As `Direct`, for a restamped or repeated write: its request may have an earlier event here.
    Again,
    /// Apply it: it is a copy from another replica.
    Copy,
}

/// When a commit must be on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sync {
    /// Before it is answered.
    Now,
    /// By the next commit with `Now` or the next call of `sync`. Readable at once, published once
    /// it is on disk.
    Later,
}

/// The result of one [`Write`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The event is in the log.
    Applied {
        /// Its sequence in the change log.
        sequence: u64,
        /// Whether it is the newest of its key.
        newest: bool,
        /// The key's newest stamp before it.
        previous: Previous,
    },
    /// The event was already here. Nothing was written.
    Duplicate,
    /// The event is in the log, or was already here and came as a read repair. A later event of its
    /// request is here, so this one does not count.
    Replaced,
    /// The key has a newer event. Nothing was written; the event may already be here, as a copy.
    Superseded {
        /// The newer event's stamp.
        newest: Stamp,
    },
    /// The event is in the log, or was already here, but is stamped at or below what the replica
    /// has closed. Only large events are taken then: they are not worth sending twice.
    Late,
    /// The replica takes no direct write stamped at or below `closed` any more: it has reported
    /// what it has. Nothing was written; the event may already be here, as a copy.
    Closed {
        /// The closed stamp.
        closed: Stamp,
    },
    /// The event is a copy that this replica lacks, stamped at or below its partition's tombstone
    /// floor. All replicas have settled that time, and a tombstone that hid the event may be gone.
    /// Nothing was written.
    BelowFloor {
        /// The floor.
        floor: Stamp,
    },
    /// The hint is in the log.
    Hinted {
        /// Its number among the target's hints.
        sequence: u64,
    },
    /// Done.
    Done,
}

/// The result of a step of background work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// There is no work before the next commit, or before time passes.
    Idle,
    /// It did a step; there may be more.
    Did,
}

/// One event as this replica applied it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// Number of the change on this replica, from 1, without gaps; never reused.
    pub sequence: u64,
    /// The event.
    pub event: Event,
    /// How the event arrived.
    pub provenance: Provenance,
    /// The key's newest stamp here before this change.
    pub previous: Previous,
    /// The greatest stamp of earlier events of the same request in this log, if any. Consumers that
    /// count or act on writes have already seen this one; those that keep the value with the
    /// greatest stamp can ignore this field.
    pub again: Option<Stamp>,
}

/// A summary of a set of events: equal sets have equal digests, and different sets almost always
/// different ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digest {
    /// Number of events.
    pub events: u64,
    /// Exclusive or of their [`crate::EventId::hash`].
    pub hash: u64,
}

impl Digest {
    /// Adds an event.
    pub fn add(&mut self, hash: u64) {
        self.combine(Self { events: 1, hash });
    }

    /// Adds a disjoint set of events.
    pub fn combine(&mut self, other: Self) {
        self.events = self.events.wrapping_add(other.events);
        self.hash ^= other.hash;
    }

    /// Takes a set of events away. The number of events counts modulo 2^64.
    #[must_use]
    pub fn minus(self, other: Self) -> Self {
        Self { events: self.events.wrapping_sub(other.events), hash: self.hash ^ other.hash }
    }
}

/// The most events of old tables that one request for [`KeyspaceDigest`]s reads, because other reads
/// wait for it. Release 0.4 expects an answer at once for partitions up to this size.
pub const DIGEST_STEP_EVENTS: u64 = 1 << 16;

/// A summary of a keyspace's events in a partition, as of a stamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyspaceDigest {
    /// Keyspace.
    pub keyspace: KeyspaceId,
    /// Digest of the events up to and including the stamp.
    pub settled: Digest,
    /// Number of newer events.
    pub newer: u64,
}

/// How far back a key's versions go, after retention dropped some.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Horizon {
    /// The newest dropped version. The key's value before `oldest` is unknown.
    pub gone: Stamp,
    /// The oldest version after that.
    pub oldest: Stamp,
}

/// The order of versions or keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Oldest version first, smallest key first.
    Ascending,
    /// Newest version first, greatest key first.
    Descending,
}

/// The time by which a page should end. Storage reads no clock, so the caller provides this.
pub trait Deadline: std::fmt::Debug {
    /// Whether that time has come.
    fn has_passed(&self) -> bool;
}

/// A query of [`crate::View::scan_page`]: one version of each key in
/// a range.
#[derive(Clone, Copy, Debug)]
pub struct Scan<'a> {
    /// Partition.
    pub partition: u32,
    /// Keyspace.
    pub keyspace: KeyspaceId,
    /// Only keys with this prefix.
    pub prefix: &'a [u8],
    /// Only keys after this one, in the requested order.
    pub after: Option<&'a [u8]>,
    /// Only this key and greater ones.
    pub from: &'a [u8],
    /// Only keys that are less than this one.
    pub before: Option<&'a [u8]>,
    /// The newest event at or before this stamp; [`Stamp::MAX`] for the newest of all.
    pub at: Stamp,
    /// The order of keys.
    pub order: Order,
    /// At most this many events.
    pub limit: usize,
    /// Which events suffice, besides the limits.
    pub budget: ScanBudget,
    /// Stop once keys, attributes and payloads take this many bytes, after at least one event.
    pub bytes_max: usize,
    /// Stop after skipping this many events: this bounds the time of a page that meets many deletes
    /// or versions.
    pub steps_max: usize,
    /// Stop soon after this has passed, though not before a few events: this bounds the time of a
    /// page on a slow disk.
    pub deadline: Option<&'a dyn Deadline>,
    /// Omit deletes below the tombstone floor, as if they were dropped already. A run of them takes
    /// steps only the first time. Applies to scans of the newest events.
    pub skips_dead: bool,
}

impl<'a> Scan<'a> {
    /// All keys with this prefix in ascending order, as of now, with deletes and without limits.
    pub fn new(partition: u32, keyspace: KeyspaceId, prefix: &'a [u8]) -> Self {
        Self {
            partition,
            keyspace,
            prefix,
            after: None,
            from: &[],
            before: None,
            at: Stamp::MAX,
            order: Order::Ascending,
            limit: usize::MAX,
            budget: ScanBudget::ALL,
            bytes_max: usize::MAX,
            steps_max: usize::MAX,
            deadline: None,
            skips_dead: false,
        }
    }
}

/// A [`Scan`] stops once both bounds are reached. Deletes count towards `bytes`, but not towards
/// `live`. This is for readers that show `live` rows; a page full of deletes still ends by the
/// other limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanBudget {
    /// This many events other than deletes were found.
    pub live: usize,
    /// All events found hold this many bytes of keys, attributes and payloads.
    pub bytes: usize,
}

impl ScanBudget {
    /// Never enough.
    pub const ALL: Self = Self { live: usize::MAX, bytes: 0 };
}

/// The result of a [`Scan`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanPage {
    /// The events, in key order.
    pub events: Vec<Event>,
    /// A limit ended the scan: there may be more.
    pub more: bool,
    /// The last key examined, if there may be more: the next page starts after it. Its own event
    /// may have been skipped.
    pub resume: Option<Bytes>,
}

/// The result of a [`Scan`] of several partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpanPage {
    /// The events, by partition and key.
    pub events: Vec<Event>,
    /// If there may be more: the last partition and key examined. The key is empty if none of that
    /// partition was.
    pub resume: Option<(u32, Bytes)>,
}

/// A position among a partition's events, in internal order: keyspace, key, stamp descending.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionCursor {
    /// Keyspace.
    pub keyspace: KeyspaceId,
    /// Key.
    pub key: Bytes,
    /// Stamp.
    pub stamp: Stamp,
}

/// The result of [`crate::Storage::hints`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HintPage {
    /// Number and event, oldest first.
    pub hints: Vec<(u64, Event)>,
    /// Everything up to this number was examined; the requested number if there is nothing more. A
    /// target that has the page's hints has all up to here: [`Write::HintsDone`].
    pub up_to: u64,
    /// Number of damaged hints that were skipped; [`crate::Storage::damage_log`] has their places.
    pub lost: u64,
    /// Number of hints not yet delivered, including those that become readable only with the next
    /// sync. An empty page means that there are no hints only if this is 0.
    pub held: u64,
}

/// Counts, and sizes in bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// Bytes of the memtables, and of memory kept for the next one.
    pub memtable_bytes: u64,
    /// The most that the memtables may take while flushes are behind, in bytes.
    pub memtable_bytes_max: u64,
    /// Size of the cached blocks of tables and frames of the change log, in bytes.
    pub cache_bytes: u64,
    /// The most that those may take, in bytes.
    pub cache_bytes_max: u64,
    /// Memory of the tables' top-level indexes and the change log's filters, in bytes.
    pub index_bytes: u64,
    /// Number of sorted tables.
    pub tables: u64,
    /// Bytes of sorted tables.
    pub table_bytes: u64,
    /// Segments of the write-ahead log.
    pub wal_segments: u64,
    /// Bytes of the write-ahead log.
    pub wal_bytes: u64,
    /// Number of the next record of the write-ahead log.
    pub wal_next: u64,
    /// The oldest sequence kept in the change log.
    pub changes_first: u64,
    /// One past the newest readable sequence.
    pub changes_end: u64,
    /// Bytes of the change log.
    pub change_bytes: u64,
    /// How long the change log keeps a change at most, in milliseconds.
    pub change_age_ms_max: u64,
    /// Hints not yet consumed, over all targets.
    pub hints: u64,
    /// Bytes of hints, over all targets.
    pub hint_bytes: u64,
    /// Bytes of the indexes of partitions' logs.
    pub log_bytes: u64,
    /// The disk is short, and the change log is being shortened for that.
    pub is_reclaiming: bool,
    /// Events that are in no cut of their partition's log yet.
    pub pending_events: u64,
    /// How far background work is behind: from 0, not at all, to 100, commits are refused.
    pub pressure: u8,
    /// Whether writes are refused until storage is reopened.
    pub poisoned: bool,
    /// Free space on the disk, in bytes; `u64::MAX` if the system does not say.
    pub free_bytes: u64,
    /// Whether writes fail for lack of space, or will soon, since the memtables do not fit on the
    /// disk.
    pub full: bool,
}
