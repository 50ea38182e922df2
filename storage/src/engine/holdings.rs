//! Which logs this node holds: lists them, drops those that have moved away, and flags those that
//! it is still learning.
//!
//! Invariants:
//!
//! - One edit of the manifest drops logs. It names the last record of the write-ahead log, by which
//!   recovery tells what the state file, that log and the archives have from before.
//! - The flags are on disk before they take effect, and in effect before recovery applies a floor.
//! - A node that drops and flags nothing writes nothing here, so data format 2 can hold its data.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_event::Reader;

use super::Storage;
use crate::tree::Dropped;
use crate::tree::schedule::owner;
use crate::{Error, KeyspaceId, LogId, Sync, Write, varint};

/// Name of the value that holds the flagged logs.
const META_LEARNING: &str = "learning-logs";

impl Storage {
    /// Drops those of the logs in [`Self::log_sizes`] for which `keep` is false: their events,
    /// positions, votes and archives. One small write makes this durable before it returns, and
    /// background work then frees the space. Events applied afterwards are kept and published, even
    /// those that were here before. Tombstone floors, flags and the change log stay as they are.
    /// Concurrent reads may see part of a log. `now_ms` is milliseconds since the Unix epoch.
    ///
    /// # Errors
    /// [`Error::Full`], [`Error::Busy`], [`Error::Io`]: nothing was dropped.
    /// [`Error::WriteFailed`]: all of the logs may or may not be dropped, which a restart decides.
    /// [`Error::Poisoned`]: an earlier write or sync failed.
    pub fn retain_logs(&mut self, keep: impl Fn(LogId) -> bool, now_ms: u64) -> Result<(), Error> {
        self.check_poison()?;
        let mut gone = BTreeSet::new();
        self.visit_logs(|log, _| gone.extend((!keep(owner(log))).then_some(log)))?;
        if gone.is_empty() {
            return Ok(());
        }
        loop {
            let result = self.drop_logs(&gone, now_ms);
            match self.poison_on(result) {
                // Moving logs away is how a full disk gets room.
                Err(Error::Full { .. }) if self.reserve.lend_some()? => {}
                result => return result,
            }
        }
    }

    /// Sets the logs that this node is still copying. No tombstone floor holds for them: copies
    /// below it are taken, their tombstones stay, and surveys leave them out. Once a log has a cut
    /// and no flag, nothing is pending below its floor. A restart remembers the flags.
    ///
    /// # Errors
    /// As [`Self::commit`]. Nothing has changed then.
    pub fn set_learning(&mut self, logs: BTreeSet<LogId>, now_ms: u64) -> Result<(), Error> {
        if logs == *self.learning() {
            return Ok(());
        }
        let write = Write::Meta { name: META_LEARNING.to_owned(), value: encode(&logs) };
        self.commit(vec![write], Sync::Now, now_ms)?;
        self.retentions.set_learning(logs);
        self.logs.drop_below(self.retentions.tombstone_floors());
        Ok(())
    }

    /// The logs of the last [`Self::set_learning`].
    pub fn learning(&self) -> &BTreeSet<LogId> {
        self.retentions.tombstone_floors().learning()
    }

    /// The first change whose event may be here: earlier ones went with the log.
    pub(super) fn first_change(&self, log: LogId) -> u64 {
        self.tree.dropped().get(&log).map_or(0, |dropped| dropped.changes)
    }

    /// Visits each log once for each place where it has something, with its bytes if that is the tree.
    pub(super) fn visit_logs(&self, mut visit: impl FnMut(LogId, u64)) -> Result<(), Error> {
        let mut visit = |log: LogId, bytes| {
            if !self.retentions.is_dropped(log.keyspace) {
                visit(log, bytes);
            }
        };
        self.logs.known().for_each(|log| visit(log, 0));
        self.tree.visit_logs(visit)
    }

    fn drop_logs(&mut self, logs: &BTreeSet<LogId>, now_ms: u64) -> Result<(), Error> {
        if self.tree.is_active(logs) {
            self.make_room_to_freeze(now_ms)?;
            self.rotate_tree()?;
        }
        // The log must not end before the position recorded below, or its numbers would be reused.
        self.sync()?;
        let dropped = Dropped { up_to: self.wal.last(), changes: self.changes.next() };
        self.tree.drop_logs(logs, dropped)?;
        self.logs.handle_dropped(logs, dropped.up_to);
        Ok(())
    }
}

/// The flagged logs in the named values.
pub(crate) fn restore_learning(metas: &BTreeMap<String, Bytes>) -> BTreeSet<LogId> {
    let mut from = Reader(metas.get(META_LEARNING).map_or(&[][..], |value| value));
    std::iter::from_fn(|| decode_keyspace(&mut from)).flatten().collect()
}

fn encode(logs: &BTreeSet<LogId>) -> Bytes {
    let (mut value, logs) = (Vec::new(), Vec::from_iter(logs));
    for logs in logs.chunk_by(|one, next| one.keyspace == next.keyspace) {
        value.extend_from_slice(&logs[0].keyspace.0.to_le_bytes());
        varint::put(logs.len() as u64, &mut value);
        let mut before = 0;
        for log in logs {
            varint::put(u64::from(log.partition - before), &mut value);
            before = log.partition;
        }
    }
    value.into()
}

/// Reads the logs of one keyspace.
fn decode_keyspace(from: &mut Reader<'_>) -> Option<Vec<LogId>> {
    let keyspace = KeyspaceId(from.u64().ok()?);
    let mut number = || u32::try_from(from.varint().ok()?).ok();
    let (mut logs, mut partition) = (Vec::new(), 0_u32);
    for _ in 0..number()? {
        partition = partition.checked_add(number()?)?;
        logs.push(LogId { keyspace, partition });
    }
    Some(logs)
}
