//! Digests of the keyspaces of a partition: they tell whether two replicas differ.
//!
//! Invariants:
//!
//! - Equal sets of events up to a stamp have equal digests, however they are spread over tables and
//!   memtables.
//! - No payload is copied, and nothing is kept per key.
//! - Of a table, only the logs with events newer than the requested stamp are read. The digests of
//!   the others are known: from when the table was written, from the notes, or else from reading it
//!   once, in steps.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use starling_clock::Stamp;

use super::cursor::{MergeCursor, Source};
use super::table::{Table, TableCursor};
use super::view::{TreeView, no_internal_key};
use super::{internal_key, marks};
use crate::error::Error;
use crate::types::{Digest, KeyspaceDigest};
use starling_event::{EventId, KeyspaceId, LogId};

/// The digests of a partition are worth storing if its logs have this many events on average.
const LARGE_LOG_EVENTS: u64 = 64;

/// The events of one log in a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LogDigest {
    pub(super) keyspace: KeyspaceId,
    pub(super) digest: Digest,
    pub(super) greatest: Stamp,
}

/// What is known of one partition in a table.
#[derive(Clone, Debug, Default)]
struct PartitionDigests {
    /// By keyspace. It may have logs that are hidden by now.
    logs: Vec<LogDigest>,
    /// The internal key of the first event that `logs` does not count yet.
    unread: Option<Vec<u8>>,
}

impl PartitionDigests {
    /// Counts the next event, in the order of internal keys.
    fn add(&mut self, keyspace: KeyspaceId, stamp: Stamp, hash: u64) {
        if self.logs.last().is_none_or(|log| log.keyspace != keyspace) {
            self.logs.push(LogDigest { keyspace, digest: Digest::default(), greatest: stamp });
        }
        let log = self.logs.last_mut().expect("there is one now");
        log.digest.add(hash);
        log.greatest = log.greatest.max(stamp);
    }
}

/// The digests of a table that is being written.
#[derive(Debug, Default)]
pub(super) struct WrittenDigests(Vec<(u32, PartitionDigests)>);

impl WrittenDigests {
    /// Counts the next event, in the order of internal keys. `hash` is that of its identity.
    pub(super) fn add(&mut self, log: LogId, stamp: Stamp, hash: u64) {
        if self.0.last().is_none_or(|(partition, _)| *partition != log.partition) {
            self.0.push((log.partition, PartitionDigests::default()));
        }
        let (_, digests) = self.0.last_mut().expect("there is one now");
        digests.add(log.keyspace, stamp, hash);
    }
}

/// The known digests of a table, by partition. Takes a few bytes per partition and keyspace while
/// the table is open.
#[derive(Debug, Default)]
pub(super) struct KnownDigests {
    partitions: Mutex<BTreeMap<u32, PartitionDigests>>,
}

impl KnownDigests {
    /// Takes over the digests that were computed while the table was written.
    pub(super) fn fill(&self, written: WrittenDigests) {
        self.lock().extend(written.0);
    }

    /// The digests of all logs in the partitions that would take long to read again.
    pub(super) fn large(&self) -> Vec<(u32, LogDigest)> {
        let mut large = Vec::new();
        for (partition, PartitionDigests { logs, unread }) in &*self.lock() {
            let events: u64 = logs.iter().map(|log| log.digest.events).sum();
            if unread.is_none() && events >= LARGE_LOG_EVENTS * logs.len() as u64 {
                large.extend(logs.iter().map(|log| (*partition, *log)));
            }
        }
        large
    }

    /// Takes over what [`Self::large`] has returned before a restart.
    pub(super) fn restore(&self, logs: Vec<(u32, LogDigest)>) {
        let mut partitions = self.lock();
        for (partition, log) in logs {
            partitions.entry(partition).or_default().logs.push(log);
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u32, PartitionDigests>> {
        self.partitions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The events of a source whose internal keys begin with a prefix, without marks and hidden logs.
struct Identities<'a> {
    cursor: MergeCursor<'a>,
    prefix: Vec<u8>,
}

impl<'a> Identities<'a> {
    /// Begins at the internal key `from`, or else at the prefix.
    fn new(source: Source<'a>, prefix: Vec<u8>, from: Option<&[u8]>) -> Result<Self, Error> {
        let mut cursor = MergeCursor::new(vec![source]);
        cursor.seek(from.unwrap_or(&prefix))?;
        Ok(Self { cursor, prefix })
    }

    /// Passes keyspace, stamp and hash of the events to `take`, and subtracts their number from
    /// `budget`. If that runs out, returns the internal key of the next event.
    fn read(
        mut self,
        budget: &mut u64,
        mut take: impl FnMut(KeyspaceId, Stamp, u64),
    ) -> Result<Option<Vec<u8>>, Error> {
        while let Some(internal) = self.cursor.key().filter(|key| key.starts_with(&self.prefix)) {
            if !marks::is_mark_key(internal) {
                if *budget == 0 {
                    return Ok(Some(internal.to_vec()));
                }
                *budget -= 1;
                let parts = internal_key::decode(internal).ok_or_else(no_internal_key)?;
                let (keyspace, stamp) = (parts.keyspace, parts.stamp);
                take(keyspace, stamp, EventId { keyspace, key: &parts.key, stamp }.hash());
            }
            self.cursor.advance()?;
        }
        Ok(None)
    }
}

/// Sums over some sources. Each event is in exactly one of them, as an existing event is not
/// inserted again.
struct Sums {
    up_to: Stamp,
    keyspaces: BTreeMap<KeyspaceId, KeyspaceDigest>,
}

impl Sums {
    fn of(&mut self, keyspace: KeyspaceId) -> &mut KeyspaceDigest {
        let none = KeyspaceDigest { keyspace, settled: Digest::default(), newer: 0 };
        self.keyspaces.entry(keyspace).or_insert(none)
    }

    /// Adds the events whose internal keys begin with `prefix`.
    fn add_source(&mut self, source: Source<'_>, prefix: Vec<u8>) -> Result<(), Error> {
        let mut budget = u64::MAX;
        Identities::new(source, prefix, None)?.read(&mut budget, |keyspace, stamp, hash| {
            if self.up_to < stamp {
                self.of(keyspace).newer += 1;
            } else {
                self.of(keyspace).settled.add(hash);
            }
        })?;
        Ok(())
    }
}

fn source_of(table: &Arc<Table>) -> Source<'static> {
    Source::Table(Box::new(TableCursor::new(Arc::clone(table), true)))
}

/// A table's digests of the logs of a partition that are not hidden. Reads the events that no
/// earlier call has read, and returns `None` if they are more than `budget`.
fn digests_of(
    table: &Arc<Table>,
    partition: u32,
    budget: &mut u64,
) -> Result<Option<Vec<LogDigest>>, Error> {
    let prefix = partition.to_be_bytes().to_vec();
    let known = table.known_digests().lock().get(&partition).cloned();
    let mut known = known
        .unwrap_or_else(|| PartitionDigests { logs: Vec::new(), unread: Some(prefix.clone()) });
    if let Some(from) = known.unread.take() {
        let identities = Identities::new(source_of(table), prefix, Some(&from))?;
        let unread =
            identities.read(budget, |keyspace, stamp, hash| known.add(keyspace, stamp, hash))?;
        known.unread = unread;
        table.known_digests().lock().insert(partition, known.clone());
    }
    known.logs.retain(|log| !table.hidden().has(LogId { keyspace: log.keyspace, partition }));
    Ok(known.unread.is_none().then_some(known.logs))
}

/// The digest of a table's events in a partition, without hidden ones.
pub(super) fn of_partition(table: &Arc<Table>, partition: u32) -> Result<Digest, Error> {
    let is_known = |known: &PartitionDigests| known.unread.is_none();
    let is_in_memory = table.known_digests().lock().get(&partition).is_some_and(is_known);
    if !is_in_memory && !table.hidden().has_some_of(partition) {
        return Ok(table.summary(partition)?.unwrap_or_default().digest);
    }
    let mut budget = u64::MAX;
    let mut digest = Digest::default();
    for log in digests_of(table, partition, &mut budget)?.expect("the budget has no limit") {
        digest.combine(log.digest);
    }
    Ok(digest)
}

impl TreeView {
    /// A digest of the events up to `up_to` for each keyspace in the partition, ordered by id.
    /// Reads the partition's events in memtables, and the logs with newer events in tables.
    ///
    /// Tables whose digests are unknown must be read once. If that takes more than `budget` events,
    /// the result is `None`, and the next call continues there.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub(crate) fn keyspace_digests(
        &self,
        partition: u32,
        up_to: Stamp,
        mut budget: u64,
    ) -> Result<Option<Vec<KeyspaceDigest>>, Error> {
        let mut sums = Sums { up_to, keyspaces: BTreeMap::new() };
        let mut with_newer = Vec::new();
        for table in self.snapshot.version.tables().iter().filter(|it| it.spans(partition)) {
            let Some(logs) = digests_of(table, partition, &mut budget)? else { return Ok(None) };
            for LogDigest { keyspace, digest, greatest } in logs {
                if greatest <= up_to {
                    sums.of(keyspace).settled.combine(digest);
                } else {
                    with_newer.push((table, LogId { keyspace, partition }));
                }
            }
        }
        for (table, log) in with_newer {
            sums.add_source(source_of(table), internal_key::before_log(log))?;
        }
        for memtable in self.snapshot.memtables() {
            let source = Source::Memtable(memtable, memtable.none());
            sums.add_source(source, partition.to_be_bytes().to_vec())?;
        }
        Ok(Some(sums.keyspaces.into_values().collect()))
    }

    /// Adds the dropped events to the result of [`Self::keyspace_digests`].
    pub(crate) fn with_removed(
        &self,
        partition: u32,
        up_to: Stamp,
        stored: Vec<KeyspaceDigest>,
    ) -> Vec<KeyspaceDigest> {
        let keyspaces = stored.into_iter().map(|digest| (digest.keyspace, digest)).collect();
        let mut sums = Sums { up_to, keyspaces };
        for (keyspace, removed) in self.snapshot.removed.in_partition(partition) {
            let (settled, newer) = removed.up_to(up_to);
            let sum = sums.of(keyspace);
            sum.settled.combine(settled);
            sum.newer += newer;
        }
        sums.keyspaces.into_values().collect()
    }
}
