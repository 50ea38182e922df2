//! [`ReplicaView`]: all that the rules of cuts know about a replica.

use starling_clock::Stamp;

use crate::{
    Change, Error, Event, Horizon, KeyspaceId, Lock, LogId, Logged, Page, PartitionCursor,
    RequestId,
};

/// The stamp and the number of a producer's last record.
pub(crate) type LastRecord = (Stamp, u64);

/// The result of [`ReplicaView::lock_up_to`].
pub(crate) enum LockSearch {
    Found(Lock),
    Absent,
    /// Too many expired values are in the way. A later search gets further.
    Unfinished,
}

/// Queries about a replica's logs, pending events, keys and requests.
///
/// No method adds or removes an event. Those that take `&mut self` may fill a cache, or sync so that
/// recent events become readable. An error is a failed read or sync.
pub(crate) trait ReplicaView {
    /// The stamp at which the last cut ends. Pending events up to it are late.
    fn logged_up_to(&self, log: LogId) -> Stamp;

    /// The stamp up to which this replica may have missed events; zero if it has not.
    fn gap_end(&self, log: LogId) -> Stamp;

    /// The first event in the log from a stamp on.
    fn logged_from(&mut self, log: LogId, stamp: Stamp) -> Result<Option<Logged>, Error>;

    /// Whether a keyspace is being filled with events that keep their stamps.
    fn is_importing(&self, keyspace: KeyspaceId) -> bool;

    /// For each stamp, whether its event is here and waits for a cut.
    fn are_pending(&mut self, log: LogId, stamps: &[Stamp]) -> Vec<bool>;

    /// The pending events up to a stamp, in order; `None` if they are more than `limit`.
    fn pending_up_to(&mut self, log: LogId, up_to: Stamp, limit: usize) -> Option<Vec<Stamp>>;

    /// The changes of pending events, without those that are not kept. All are readable.
    fn pending_changes(&mut self, log: LogId, stamps: &[Stamp]) -> Result<Vec<u64>, Error>;

    /// Reads these changes in order: at least one, and about `bytes_max` at most.
    fn read_changes(&self, changes: &[u64], bytes_max: usize) -> Result<Vec<Change>, Error>;

    /// Whether any key of the log may be locked. Usually this costs no read.
    fn may_have_locks(&mut self, log: LogId) -> Result<bool, Error>;

    /// Searches for a lock that is held, and was taken at or before `at`.
    fn lock_up_to(&mut self, log: LogId, at: Stamp, now_ms: u64) -> Result<LockSearch, Error>;

    /// The stamp of a key's newest event, pending or not.
    fn newest_stamp(&self, log: LogId, key: &[u8]) -> Result<Option<Stamp>, Error>;

    /// A key's newest event without its payload, which may be far larger than a condition on it.
    fn newest_head(&self, log: LogId, key: &[u8]) -> Result<Option<Event>, Error>;

    /// A key's newest event at or before a stamp, pending or not.
    fn version_at(&self, log: LogId, key: &[u8], at: Stamp) -> Result<Option<Event>, Error>;

    /// How far back a key's versions go, if retention has dropped some.
    fn horizon(&self, log: LogId, key: &[u8]) -> Result<Option<Horizon>, Error>;

    /// At most `limit` events of a partition without their payloads, by key and then newest first.
    fn identities(
        &self,
        partition: u32,
        after: &PartitionCursor,
        limit: usize,
    ) -> Result<Page, Error>;

    /// As [`Self::identities`], but only the older versions of the key of `after`.
    fn older_versions(
        &self,
        partition: u32,
        after: &PartitionCursor,
        limit: usize,
    ) -> Result<Page, Error>;

    /// Whether the request of a pending event has made another one. This costs no read.
    fn has_other_attempt(&self, log: LogId, stamp: Stamp) -> bool;

    /// The events with the request and key of this one that the replica remembers. If there are
    /// many, only the latest to arrive and the one with the greatest stamp are certain to be found.
    fn attempts(&self, event: &Event) -> Result<Vec<Stamp>, Error>;

    /// As [`Self::attempts`], but with a read for each attempt, however many there are.
    fn all_attempts(&self, event: &Event) -> Result<Vec<Stamp>, Error>;

    /// The hash by which the replica remembers that a request has written to a key.
    fn key_hash(&self, log: LogId, key: &[u8]) -> u64;

    /// The first of `events` to whose key `request` has written, and the stamp of what it wrote.
    /// The events are of one write, and each comes with its [`Self::key_hash`].
    fn made_among(
        &self,
        request: RequestId,
        events: &[(u64, &Event)],
    ) -> Result<Option<(usize, Stamp)>, Error>;

    /// The last record that the producer of a batch has in the log.
    fn last_record(&mut self, batch: &Event) -> Result<Option<LastRecord>, Error>;

    /// The newest batch in the log with the request of this one.
    fn same_batch(&mut self, batch: &Event) -> Result<Option<EarlierBatch>, Error>;
}

/// What it takes to recognize the retry of a batch. They are ordered by their stamps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EarlierBatch {
    pub(crate) stamp: Stamp,
    pub(crate) request: RequestId,
    pub(crate) span: u32,
}

impl From<&Event> for EarlierBatch {
    fn from(batch: &Event) -> Self {
        Self { stamp: batch.stamp, request: batch.request, span: batch.span() }
    }
}
