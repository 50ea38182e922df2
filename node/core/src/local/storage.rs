//! Storage requests and answers as data. [`crate::executor`] executes them on the real engine.
//!
//! Invariants:
//!
//! - Requests run in lanes. Writes are committed in order, all that are queued in one group commit;
//!   a read sees all writes that were answered before it was asked.
//! - Reads of one key do not wait for reads of many.
//! - [`StorageRequest::lane`] is the lane of a request. `io` runs each lane on a thread, the
//!   simulator runs all inline.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_storage::{
    Audience, Change, Erasure, ErasureReport, Event, EventCount, HistoryRetention, Horizon,
    KeyspaceDigest, KeyspaceId, LogAnswer, LogId, LogPosition, LogRequest, Logged, Mode, Outcome,
    Provenance, RemovedTail, RequestId,
};

use crate::base::selector::Selector;
use crate::keyspaces::Retentions;
use crate::peer::{GetAcross, RangeAcross, RangeQuery};
use crate::topology::format::Features;

/// Name of the stored clock state: the clock's bound (8 bytes, the packed time, little-endian),
/// then the age clock ([`starling_clock::AgeClock::to_bytes`]).
pub const META_CLOCK: &str = "clock";

/// Name of the value that says how far the cluster time has jumped: milliseconds, 8 bytes, little-endian.
pub(crate) const META_JUMPED: &str = "clock-jumped";
/// Name of the stored table of all members' disks; see [`crate::disks::DiskTable::encode`].
pub const META_DISKS: &str = "disks";

/// What retention may have dropped on other nodes before this disk copied from them. A disk knows
/// how far back a key's history goes only if it has dropped the versions itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inherited {
    /// The keyspace's retention.
    pub retention: HistoryRetention,
    /// The time that ages are measured by.
    pub age_ms: u64,
}

/// What it takes to tell what the events of a log have replaced.
#[derive(Clone, Copy, Debug)]
pub struct Lineage {
    /// The log.
    pub log: LogId,
    /// When its keyspace was created.
    pub created: Stamp,
    /// Whether this disk may lack versions without knowing that retention has dropped them.
    pub may_lack_versions: bool,
    /// Whether the puts that were due later are passed over, as queues do.
    pub for_jobs: bool,
}

/// One request to storage.
#[derive(Clone, Debug)]
pub enum StorageRequest {
    /// Write lane: apply events. Answer: [`StorageAnswer::Applied`], one outcome per event.
    Apply {
        /// The events.
        events: Vec<Event>,
        /// How they arrived.
        provenance: Provenance,
        /// Whether to refuse superseded events.
        mode: Mode,
        /// Answer only when they are on disk.
        sync: bool,
    },
    /// Write lane: store an event as a hint for peers that are away. Answer: `Done`.
    Hint {
        /// The peers.
        targets: Vec<NodeId>,
        /// The event.
        event: Event,
        /// Answer only when it is on disk.
        sync: bool,
    },
    /// Write lane: hints up to and including this sequence were delivered. Answer: `Done`.
    HintsDelivered {
        /// The peer.
        target: NodeId,
        /// The last delivered sequence.
        up_to: u64,
    },
    /// Write lane: store a small named value (clock bound, gossip register), durable before the
    /// answer. Answer: `Done`.
    Meta {
        /// Its name.
        name: String,
        /// Its value.
        value: Bytes,
    },
    /// Write lane: the existing keyspaces and their retention. Merges drop events of all others.
    /// Answer: `Done`.
    Keyspaces(Retentions),
    /// Write lane: drop the logs of these keyspaces that are not listed, and flag the ones that are
    /// being copied, durably. Answer: `Done`.
    Hold {
        /// By keyspace, the ring partitions that stay.
        keep: BTreeMap<KeyspaceId, BTreeSet<u32>>,
        /// No floor applies to these.
        learning: BTreeSet<LogId>,
    },
    /// Write lane: what this node has of each log. Answer: `LogSizes`.
    LogSizes,
    /// Answer: `Usage`.
    Usage,
    /// Write lane: the current time, for data that is dropped by age. Answer: `Done`.
    AgeTime {
        /// Milliseconds since the Unix epoch.
        now_ms: u64,
        /// What the data format lets storage write by now.
        features: Features,
    },
    /// Read lane: the greatest event of a key at or before a stamp. Answer: `Event`. If the payload
    /// is longer than `payload_size_max`, the event comes without it and `cut` is set (a digest
    /// read).
    Get {
        /// Partition of the key.
        partition: u32,
        /// Keyspace.
        keyspace: KeyspaceId,
        /// Key.
        key: Bytes,
        /// [`Stamp::MAX`]: the newest.
        at: Stamp,
        /// Longest payload to return.
        payload_size_max: usize,
        /// What may be missing from the key's history without a trace on this disk.
        inherited: Option<Inherited>,
    },
    /// Read lane: events of a key in stamp order. Answer: `Events`.
    Versions {
        /// Partition of the key.
        partition: u32,
        /// Keyspace.
        keyspace: KeyspaceId,
        /// Key.
        key: Bytes,
        /// First stamp.
        from: Stamp,
        /// Last stamp.
        to: Stamp,
        /// Newest first.
        descending: bool,
        /// Most events.
        limit: usize,
        /// Bytes after which it ends; at least one event is returned.
        bytes_max: usize,
        /// Set if the disk may lack versions without knowing that retention has dropped them.
        inherited: Option<Inherited>,
    },
    /// Read lane: the newest event of each key, including deletes, in every `step`th partition of
    /// `first..=last`, ordered by (partition, key). Answer: `Scanned`.
    Scan {
        /// First partition.
        first: u32,
        /// Last partition.
        last: u32,
        /// The distance between two partitions of the keyspace in the ring.
        step: u32,
        /// Keyspace.
        keyspace: KeyspaceId,
        /// Only keys with this prefix.
        prefix: Bytes,
        /// In the first partition, only keys after this one.
        after: Option<Bytes>,
        /// About how many live keys to return. Deleted keys are returned too, and do not count.
        rows: usize,
        /// Whether deletes below the tombstone floor are returned too.
        all_deletes: bool,
        /// Bytes after which it ends; at least one key is returned.
        bytes_max: usize,
    },
    /// Read lane: the newest event of each key of a range in one partition, including deletes.
    /// Answer: `Ranged`.
    Range(Box<RangeQuery>),
    /// Read lane: as `Range`, in several partitions. Answer: `Ranged`.
    RangeAcross(Box<RangeAcross>),
    /// Read lane: the greatest of what `Get` finds in each of several partitions. Answer: `Event`.
    GetAcross(Box<GetAcross>, Option<Inherited>),
    /// Read lane: as `Log`, with an event for each record of a batch. Answer: `Log`.
    Records {
        /// The log.
        log: LogId,
        /// The first offset.
        from: u64,
    },
    /// Read lane: as `Records`, and tells which of the events are no jobs. Answer: `Jobs`.
    Jobs {
        /// The log.
        lineage: Lineage,
        /// The first offset.
        from: u64,
        /// The filter of the queue.
        selector: Arc<Selector>,
    },
    /// Read lane: what the events at these offsets have replaced. Answer: `Replaced`.
    Replaced(Lineage, Vec<u64>),
    /// Read lane: the values of a log that are due later, the earliest first. Answer: `DueValues`.
    DueValues {
        /// The log.
        log: LogId,
        /// Only those after this place.
        after: starling_wire::SchedulePlace,
        /// Most values.
        limit: usize,
        /// Only those that this filter may select.
        selector: Arc<Selector>,
    },
    /// Read lane: the change log from a sequence on. Answer: `Changes` or `ChangesGap`.
    Changes {
        /// First sequence.
        from: u64,
        /// Most changes.
        limit: usize,
        /// Bytes after which it ends; at least one change is returned.
        bytes_max: usize,
    },
    /// Read lane: the first sequence whose event is at or after a stamp. Answer: `Sequence`.
    ChangesAt {
        /// The stamp.
        stamp: Stamp,
    },
    /// Write lane, because the writer owns the hints: the hints for a peer. Answer: `Hints`.
    Hints {
        /// The peer.
        target: NodeId,
        /// After this sequence.
        after: u64,
        /// Bytes after which it ends; at least one hint is returned.
        bytes_max: usize,
    },
    /// Read lane: digests of the partitions `first..=last`. Answer: `Digests`.
    Digests {
        /// First partition.
        first: u32,
        /// Last partition.
        last: u32,
    },
    /// Read lane: digests of each keyspace in a partition, for events up to a stamp. Answer:
    /// `KeyspaceDigests`.
    KeyspaceDigests {
        /// Partition.
        partition: u32,
        /// The greatest stamp included.
        up_to: Stamp,
    },
    /// Read lane: the same, but the digests also count the events that retention has dropped.
    /// Answer: `KeyspaceDigests`.
    AppliedDigests {
        /// Partition.
        partition: u32,
        /// The greatest stamp included.
        up_to: Stamp,
    },
    /// Write lane: see [`starling_storage::Storage::align_digest`]. Answer: `Done`.
    AlignDigest {
        /// The log.
        log: LogId,
        /// By how much this replica's digest differs from the other's.
        excess: starling_storage::Digest,
    },
    /// Read lane: events of one partition in internal order, for anti-entropy and transfers.
    /// Answer: `PartitionEvents`.
    PartitionEvents {
        /// Partition.
        partition: u32,
        /// Only events after this (keyspace, key, stamp).
        after: Option<(KeyspaceId, Bytes, Stamp)>,
        /// Most events.
        limit: usize,
        /// Bytes after which it ends; at least one event is returned.
        bytes_max: usize,
        /// Without payloads, for comparisons.
        ids_only: bool,
    },
    /// Write lane: refuse direct writes stamped at or below `close` from now on, then serve these
    /// requests about logs of partitions. Votes are on disk before the answer. Answer: `Logs`.
    Logs {
        /// [`Stamp::ZERO`]: leave it as it is. It never falls.
        close: Stamp,
        /// At most one proposal, vote or page of each log.
        requests: Vec<LogRequest>,
    },
    /// Read lane: the log of a partition from an offset on. Answer: `Log`.
    Log {
        /// The log.
        log: LogId,
        /// The first offset.
        from: u64,
        /// Most events.
        limit: usize,
        /// Bytes after which it ends; at least one event is returned.
        bytes_max: usize,
    },
    /// Read lane: the offset of the first event in a log that is stamped `stamp` or later and not
    /// marked late. Answer: `Sequence`.
    LogAt {
        /// The log.
        log: LogId,
        /// The stamp.
        stamp: Stamp,
    },
    /// Read lane: see [`starling_storage::View::count_log`]. Answer: `Counts`.
    Count {
        /// Offsets of logs.
        ranges: Vec<(LogId, Range<u64>)>,
        /// Whose events count.
        audience: Audience,
        /// See [`starling_storage::Counting::is_plain`].
        is_plain: bool,
    },
    /// Write lane, because the writer owns the counters: counts and sizes. Answer: `Status`.
    Status,
    /// Write lane, because the writer owns the index of requests: the newest event of a key without
    /// its payload, then the event that a request made. Answer: `Events`, whose horizon has the
    /// stamp of that event if nothing else is left of it.
    Attempt {
        /// Partition of the key.
        partition: u32,
        /// Keyspace.
        keyspace: KeyspaceId,
        /// Key.
        key: Bytes,
        /// The request.
        request: RequestId,
    },
    /// Write lane, for the same reason: how far a producer has come, as
    /// [`starling_storage::Storage::reached`] says. Answer: `Reached`.
    Reached {
        /// Keyspace.
        keyspace: KeyspaceId,
        /// The request of the producer's next record.
        next: RequestId,
        /// Older events do not show a gap.
        since: Stamp,
    },
    /// Write lane: what has to expire, as [`starling_storage::Storage::due`] says. Answer: `Due`.
    Due {
        /// The time by which values expire, in milliseconds.
        now_ms: u64,
        /// The logs that are left out.
        skipped: BTreeSet<LogId>,
    },
    /// Write lane: see [`starling_storage::Storage::erase`]. Answer: `Erasures`, without any.
    Erase {
        /// Perhaps none.
        erasures: Vec<Erasure>,
        /// Whether to purge all that there are at once.
        hurry: bool,
    },
    /// Write lane: a page of the erasures after so many. Answer: `Erasures`.
    Erasures(u64),
    /// Read lane: see [`starling_storage::View::hide`]. Answer: `Done`.
    Hide(Vec<Erasure>),
}

/// Each lane has threads of its own. Only the write lane keeps the order of its requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// Served by the `Writer`, which owns hints and counters too, in order with the writes.
    Write,
    /// Reads of one key, which are quick.
    Point,
    /// Reads of key ranges, histories and the change log.
    Range,
}

impl StorageRequest {
    /// Whether the `Writer` serves it, not a `Reader`.
    pub fn is_write_lane(&self) -> bool {
        self.lane() == Lane::Write
    }

    /// The lane that it runs in.
    pub fn lane(&self) -> Lane {
        match self {
            Self::Apply { .. }
            | Self::Hint { .. }
            | Self::HintsDelivered { .. }
            | Self::Meta { .. }
            | Self::Keyspaces(_)
            | Self::Hold { .. }
            | Self::LogSizes
            | Self::Usage
            | Self::AgeTime { .. }
            | Self::AlignDigest { .. }
            | Self::Hints { .. }
            | Self::Attempt { .. }
            | Self::Reached { .. }
            | Self::Due { .. }
            | Self::Erase { .. }
            | Self::Erasures(_)
            | Self::Logs { .. }
            | Self::Status => Lane::Write,
            Self::Get { .. } | Self::GetAcross(..) | Self::Hide(_) => Lane::Point,
            Self::Versions { .. }
            | Self::Scan { .. }
            | Self::Range(_)
            | Self::RangeAcross(_)
            | Self::Records { .. }
            | Self::Jobs { .. }
            | Self::Replaced(..)
            | Self::DueValues { .. }
            | Self::Changes { .. }
            | Self::ChangesAt { .. }
            | Self::Log { .. }
            | Self::LogAt { .. }
            | Self::Count { .. }
            | Self::Digests { .. }
            | Self::KeyspaceDigests { .. }
            | Self::AppliedDigests { .. }
            | Self::PartitionEvents { .. } => Lane::Range,
        }
    }
}

/// The answer to a [`StorageRequest`].
#[derive(Clone, Debug)]
pub enum StorageAnswer {
    /// To `Apply`: one outcome per event.
    Applied(Vec<Outcome>),
    /// To an `Apply` of several direct writes whose joint commit has failed: one result per event.
    PartlyApplied(Vec<Result<Outcome, StorageFailure>>),
    /// The request was carried out.
    Done,
    /// To `Get`.
    Event {
        /// The event, if there is one.
        event: Option<Event>,
        /// The payload was too long and was left out.
        cut: bool,
        /// Set if retention has dropped versions of the key. Never set for reads of the newest one.
        horizon: Option<Horizon>,
    },
    /// To `Versions`.
    Events {
        /// The events.
        events: Vec<Event>,
        /// There may be more.
        more: bool,
        /// Set if retention has dropped versions in the range; nothing older than those is
        /// returned.
        horizon: Option<Horizon>,
    },
    /// To `Scan`.
    Scanned {
        /// Newest event of each key.
        events: Vec<Event>,
        /// The last place that was scanned; `None`: the whole range. An empty key is the place
        /// before the partition's first key.
        covered: Option<(u32, Bytes)>,
    },
    /// To `Range`.
    Ranged {
        /// Newest event of each key, in the order that was asked for.
        events: Vec<Event>,
        /// The last key that was looked at; `None`: the whole range.
        covered: Option<Bytes>,
        /// The stamp that the log of each partition had reached before the keys were read.
        logged: Vec<Stamp>,
    },
    /// To `Changes`.
    Changes {
        /// In sequence order.
        changes: Vec<Change>,
        /// One past the newest readable sequence.
        end: u64,
    },
    /// To `Changes`: retention has passed the requested sequence.
    ChangesGap {
        /// The oldest sequence still available.
        first: u64,
        /// One past the newest.
        end: u64,
    },
    /// To `Due`.
    Due(starling_storage::Due),
    /// To `Erase` and `Erasures`.
    Erasures(Vec<Erasure>, ErasureReport),
    /// To `Reached`.
    Reached(u64),
    /// To `Logs`: one per request.
    Logs(Vec<LogAnswer>),
    /// To `Log`.
    Log {
        /// The first offset, from the requested one on, that this replica serves. Retention has
        /// dropped those before it.
        first: u64,
        /// What is known about the last of those.
        removed: RemovedTail,
        /// In offset order from `first` on, without a gap.
        events: Vec<Logged>,
        /// Where the log ends here.
        end: LogPosition,
    },
    /// To `Count`: one for each range.
    Counts(Vec<EventCount>),
    /// To `Jobs`.
    Jobs {
        /// The events, as an answer of the kind `Log`.
        page: Box<StorageAnswer>,
        /// The offsets of the events that the queue passes over.
        unselected: BTreeSet<u64>,
    },
    /// To `Replaced`: one for each of the first offsets. Empty if the log has not reached the first.
    Replaced(Vec<starling_wire::Replaced>),
    /// To `DueValues`.
    DueValues {
        /// The values.
        values: Vec<starling_wire::DueValue>,
        /// The place up to which the schedule was read; `None` if it was read to its end.
        reached: Option<starling_wire::SchedulePlace>,
    },
    /// To `ChangesAt` and `LogAt`.
    Sequence(u64),
    /// To `Hints`.
    Hints {
        /// Sequence and event, in order.
        hints: Vec<(u64, Event)>,
        /// The last sequence covered: readable hints up to it are included, all others are damaged
        /// and lost. The requested sequence, if none is readable.
        up_to: u64,
        /// The number of hints that the peer is not known to have, including those that are
        /// readable only after the next sync.
        held: u64,
    },
    /// To `Digests`: (partition, events, hash) of each partition that has events.
    Digests(Vec<(u32, u64, u64)>),
    /// To `KeyspaceDigests`.
    KeyspaceDigests(Vec<KeyspaceDigest>),
    /// To `PartitionEvents`.
    PartitionEvents {
        /// In internal order.
        events: Vec<Event>,
        /// There may be more.
        more: bool,
    },
    /// To `LogSizes`.
    LogSizes {
        /// Roughly, in bytes.
        sizes: BTreeMap<LogId, u64>,
        /// Free space on the disk, in bytes; 0 if it is full or about to be.
        free_bytes: u64,
    },
    /// To `Status`.
    Status(Box<StorageReport>),
    /// What the disk holds.
    Usage(starling_storage::Usage),
    /// To `AgeTime`, if logs lack any events.
    Lacks(Vec<starling_storage::Lack>),
    /// The request failed.
    Failed(StorageFailure),
}

impl StorageAnswer {
    /// Whether the answer is `Done`.
    pub fn is_done(&self) -> bool {
        matches!(self, Self::Done)
    }
}

/// The contents of `Status`.
#[derive(Clone, Debug, Default)]
pub struct StorageReport {
    /// Counts and sizes, for the wire.
    pub storage: starling_wire::StorageStatus,
    /// Hints held: (target, pending, bytes).
    pub hints: Vec<(NodeId, u64, u64)>,
    /// The damage found, for the wire.
    pub damage: starling_wire::DamageStatus,
    /// The disk is short, and the change log is being shortened for that.
    pub is_reclaiming: bool,
    /// The logs that lack events which another replica may have.
    pub lacking: Vec<LogId>,
}

/// Why a request failed, as far as the core cares; io logs the details.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StorageFailure {
    /// No room on the disk, or a hint queue is full. Nothing was written.
    Full,
    /// Flushes are too far behind. Nothing was written.
    Busy,
    /// The process has no file descriptor left. That passes, and says nothing about the disk.
    OutOfFiles,
    /// A sync failed; writes are refused until the node is restarted. This write MAY be on disk.
    Poisoned,
    /// A log lacks the requested events here, and another replica may have them.
    Lacking,
    /// The requested data is damaged and was not served.
    Damaged,
    /// The request exceeds a limit of the engine. Nothing was written.
    Invalid,
}
