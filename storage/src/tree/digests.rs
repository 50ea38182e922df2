//! Digests of the keyspaces of a partition: they tell whether two replicas differ.
//!
//! Invariants:
//!
//! - Equal sets of events up to a stamp have equal digests, however they are spread over tables and
//!   memtables.
//! - No payload is copied, and nothing is kept per key.
//! - Once a table has nothing newer than the requested stamp, it is read once per partition: tables
//!   are immutable.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use starling_clock::Stamp;

use super::cursor::{MergeCursor, Source};
use super::table::{Table, TableCursor};
use super::view::{TreeView, is_in, no_internal_key};
use super::{internal_key, marks};
use crate::error::Error;
use crate::types::{Digest, KeyspaceDigest};
use starling_event::{EventId, KeyspaceId};

/// A table's digest of each keyspace in a partition, over all stamps.
type TableDigests = Arc<[(KeyspaceId, Digest)]>;

/// The known digests of a table, by partition. Takes a few bytes per partition and keyspace while
/// the table is open.
#[derive(Debug, Default)]
pub(super) struct KnownDigests {
    partitions: Mutex<BTreeMap<u32, TableDigests>>,
}

impl KnownDigests {
    fn get(&self, partition: u32) -> Option<TableDigests> {
        let partitions = self.partitions.lock().unwrap_or_else(PoisonError::into_inner);
        partitions.get(&partition).cloned()
    }

    fn set(&self, partition: u32, digests: TableDigests) {
        let mut partitions = self.partitions.lock().unwrap_or_else(PoisonError::into_inner);
        partitions.insert(partition, digests);
    }
}

/// Sums over some sources. Each event is in exactly one of them, as an existing event is not
/// inserted again.
struct Sums {
    up_to: Stamp,
    done: BTreeMap<KeyspaceId, (Digest, u64)>,
    /// The current keyspace; sources are sorted by keyspace.
    keyspace: KeyspaceId,
    settled: Digest,
    newer: u64,
}

impl Sums {
    fn new(up_to: Stamp) -> Self {
        let (done, settled) = (BTreeMap::new(), Digest::default());
        Self { up_to, done, keyspace: KeyspaceId(0), settled, newer: 0 }
    }

    fn add(&mut self, internal: &[u8]) -> Result<(), Error> {
        let parts = internal_key::decode(internal).ok_or_else(no_internal_key)?;
        let (keyspace, stamp) = (parts.keyspace, parts.stamp);
        if marks::is_mark(stamp) {
            return Ok(());
        }
        if keyspace != self.keyspace {
            self.store();
            self.keyspace = keyspace;
        }
        if self.up_to < stamp {
            self.newer += 1;
        } else {
            self.settled.add(EventId { keyspace, key: &parts.key, stamp }.hash());
        }
        Ok(())
    }

    fn add_table(&mut self, table: &Arc<Table>, partition: u32) -> Result<(), Error> {
        let cursor = TableCursor::new(Arc::clone(table), true);
        self.add_source(Source::Table(Box::new(cursor)), partition)
    }

    fn add_source(&mut self, source: Source<'_>, partition: u32) -> Result<(), Error> {
        let mut cursor = MergeCursor::new(vec![source]);
        cursor.seek(&partition.to_be_bytes())?;
        while let Some(internal) = cursor.key().filter(|key| is_in(partition, key)) {
            self.add(internal)?;
            cursor.advance()?;
        }
        Ok(())
    }

    fn combine(&mut self, known: &[(KeyspaceId, Digest)]) {
        for (keyspace, digest) in known {
            self.done.entry(*keyspace).or_default().0.combine(*digest);
        }
    }

    fn store(&mut self) {
        let (settled, newer) = (std::mem::take(&mut self.settled), std::mem::take(&mut self.newer));
        if 0 < settled.events + newer {
            let sum = self.done.entry(self.keyspace).or_default();
            sum.0.combine(settled);
            sum.1 += newer;
        }
    }

    fn finish(mut self) -> BTreeMap<KeyspaceId, (Digest, u64)> {
        self.store();
        self.done
    }
}

/// A table's digests of a partition, over all stamps.
fn digests_of(table: &Arc<Table>, partition: u32) -> Result<TableDigests, Error> {
    // A log may have been hidden since. Such a table is rewritten soon.
    if let Some(known) = table.known_digests().get(partition)
        && !table.hidden().has_some_of(partition)
    {
        return Ok(known);
    }
    let mut sums = Sums::new(Stamp::MAX);
    sums.add_table(table, partition)?;
    let digests = sums.finish().into_iter().map(|(keyspace, (digest, _))| (keyspace, digest));
    let digests: TableDigests = digests.collect();
    table.known_digests().set(partition, Arc::clone(&digests));
    Ok(digests)
}

/// The digest of a table's events in a partition, without hidden ones.
pub(super) fn of_partition(table: &Arc<Table>, partition: u32) -> Result<Digest, Error> {
    if !table.hidden().has_some_of(partition) {
        return Ok(table.summary(partition)?.unwrap_or_default().digest);
    }
    let mut digest = Digest::default();
    digests_of(table, partition)?.iter().for_each(|(_, own)| digest.combine(*own));
    Ok(digest)
}

impl TreeView {
    /// A digest of the events up to `up_to` for each keyspace in the partition, ordered by id.
    /// Reads every event in memtables and in tables with newer events.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub(crate) fn keyspace_digests(
        &self,
        partition: u32,
        up_to: Stamp,
    ) -> Result<Vec<KeyspaceDigest>, Error> {
        let mut sums = Sums::new(up_to);
        for memtable in self.snapshot.memtables() {
            sums.add_source(Source::Memtable(memtable, memtable.none()), partition)?;
        }
        for table in self.snapshot.version.tables().iter().filter(|it| it.spans(partition)) {
            if table.bounds().stamp_greatest <= up_to {
                sums.combine(&digests_of(table, partition)?);
            } else {
                sums.add_table(table, partition)?;
            }
        }
        let digest = |(keyspace, (settled, newer))| KeyspaceDigest { keyspace, settled, newer };
        Ok(sums.finish().into_iter().map(digest).collect())
    }
}
