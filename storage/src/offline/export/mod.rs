//! Merges the events of stopped replicas into the histories that their cluster would show.
//!
//! Invariants:
//!
//! - No replica is changed. Temporary files go to a [`Scratch`] disk.
//! - Memory is bounded by three sort buffers and one block of each table that is being read,
//!   however many events, hints or versions of a key there are.
//! - Damage ends nothing: it is recorded in the [`Gaps`] of its replica, and the merge goes on.
//! - An event that only some replicas have counts, unless another one proves that it was removed:
//!   by a horizon, by an erasure, or by lacking it below its tombstone floor.
//!
//! Storage knows neither the keyspaces nor their placement: it asks the [`Sink`].

mod entries;
mod gaps;
mod replica;
mod scratch;
mod table;
mod versions;

pub use gaps::Gaps;
pub use replica::Replica;
pub use scratch::{Scratch, ScratchFile};

use starling_clock::Stamp;

use crate::erasure_file::ErasureFile;
use crate::erasures::Erasures;
use crate::tree::inspect::is_mark_key;
use crate::{DamageLog, Error, Event, KeyspaceId, LogId};
use entries::{Entries, Merged};
use versions::{Fate, Versions};

/// Receives the events of a merge, and answers what only the cluster knows.
pub trait Sink {
    /// Why the sink or the merge failed.
    type Error: From<Error>;

    /// Whether the events of a keyspace are wanted.
    fn wants(&self, keyspace: KeyspaceId) -> bool;

    /// Whether the replica at this index is known to be a home of the log's keys.
    fn is_home(&self, replica: usize, log: LogId) -> bool;

    /// The least tombstone floor that holds for a keyspace. A lower one was agreed on before an
    /// import added events with old stamps.
    fn floor_start(&self, keyspace: KeyspaceId) -> Stamp;

    /// Takes the next event. They come by partition, keyspace and key, each key's oldest first.
    ///
    /// # Errors
    /// Any, which ends the merge.
    fn event(&mut self, event: Event) -> Result<(), Self::Error>;

    /// Reports how many bytes of the replicas' files were read, of [`Replica::bytes`] in all.
    fn progress(&mut self, bytes: u64);
}

/// Passes the union of the replicas' tables, write-ahead logs and undelivered hints to `sink`.
///
/// # Errors
/// [`Error::NewerFormat`], failed IO on the scratch disk, or an error of the sink.
pub fn merge<S: Sink>(
    replicas: &mut [Replica],
    scratch: &Scratch,
    sink: &mut S,
) -> Result<(), S::Error> {
    let mut entries = Entries::open(replicas, scratch, &mut |bytes| sink.progress(bytes))?;
    let mut versions = Versions::new(scratch);
    let erasures = Erasures::default();
    for replica in &*replicas {
        erasures.add(ErasureFile::read(&*replica.disk, &DamageLog::default())?.list());
    }
    while let Some(merged) = entries.next_merged(replicas)? {
        sink.progress(entries.bytes_read());
        let Event { keyspace, ref key, stamp, .. } = merged.event;
        if !sink.wants(keyspace)
            || (stamp < erasures.before(keyspace, key) && !is_mark_key(&merged.key))
        {
            continue;
        }
        if !versions.is_of_key(&merged.event) {
            std::mem::replace(&mut versions, Versions::new(scratch)).finish(sink)?;
        }
        let fate = fate(&merged, replicas, sink);
        versions.take(&merged.key, &merged.event, fate)?;
    }
    versions.finish(sink)
}

/// All homes had the same events up to a tombstone floor. So if one of them lacks an event below
/// its floor, and not through damage, it has removed the event or would refuse it.
fn fate(merged: &Merged, replicas: &[Replica], sink: &impl Sink) -> Fate {
    let Merged { key, event, holders } = merged;
    let floor_least = event.stamp.max(sink.floor_start(event.keyspace));
    let is_witness = |(index, replica): (usize, &Replica)| {
        !holders.contains(&index)
            && floor_least <= replica.floor(event.log())
            && sink.is_home(index, event.log())
            && !replica.gaps().covers(key)
    };
    if !replicas.iter().enumerate().any(is_witness) {
        Fate::Kept
    } else if holders.is_empty() {
        Fate::Refused
    } else {
        Fate::Removed
    }
}
