//! The one account of bytes: by kind of file, by keyspace and by log.
//!
//! A file with several names counts once: for the change log if that has it, and otherwise for the tables.

use std::collections::BTreeMap;

use starling_clock::Stamp;
use starling_mutation::{self as mutation, Mutation};

use super::Storage;
use crate::tree::schedule::owner;
use crate::{Error, KeyspaceId, LogBounds, LogId};

/// What the disk holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// How far erased values have left it.
    pub erasures: crate::ErasureReport,
    /// Bytes by kind of file.
    pub files: Vec<(&'static str, u64)>,
    /// Each keyspace that has a policy.
    pub keyspaces: BTreeMap<KeyspaceId, KeyspaceUsage>,
}

/// What the disk holds of a keyspace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyspaceUsage {
    /// Of all its logs.
    pub bytes: LogBytes,
    /// About how much of its tables holds replaced versions, in percent.
    pub old_version_percent: u64,
    /// The least stamp of the first events of its logs.
    pub oldest: Option<Stamp>,
    /// Its own bounds, or else those of the node.
    pub bounds: LogBounds,
    /// It keeps more than those say.
    pub is_extended: bool,
    /// Its logs that lack events which another replica may have.
    pub lacking: Vec<LogId>,
    /// The segments that it has given up for lack of space since the start.
    pub given_way: u64,
}

/// Bytes of a log by kind of file. Tables and the change log mix logs, so those two are estimates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogBytes {
    /// Its versions.
    pub tables: u64,
    /// Its events that are not archived yet.
    pub changes: u64,
    /// Its archive.
    pub archive: u64,
}

/// Shrinks sizes from before compression, so that they are no more than `total` together.
fn fit<'a>(sizes: impl Iterator<Item = &'a mut u64>, total: u64) {
    let sizes: Vec<&mut u64> = sizes.collect();
    let sum: u64 = sizes.iter().map(|size| **size).sum();
    for size in sizes.into_iter().filter(|_| total < sum) {
        let share = (u128::from(*size) * u128::from(total)).div_ceil(sum.into());
        *size = u64::try_from(share).expect("it is less than it was");
    }
}

impl Storage {
    /// The size of tables, change log and archives.
    pub(super) fn used_bytes(&self) -> u64 {
        self.table_bytes() + self.changes.bytes() + self.logs.bytes()
    }

    fn table_bytes(&self) -> u64 {
        self.tree.status().table_bytes.saturating_sub(self.linked_bytes().0)
    }

    fn wal_bytes(&self) -> u64 {
        (self.wal.size().1 + self.wal.unused_bytes()).saturating_sub(self.linked_bytes().1)
    }

    /// Every log of which this node has events, a position, votes or an archive, with about how many bytes it takes,
    /// its versions before compression.
    /// Dropped keyspaces are left out. Costs a search for each log in each table that is new since the last call,
    /// and a few reads for each log that has grown much.
    ///
    /// # Errors
    /// A failed read.
    pub fn log_sizes(&self) -> Result<BTreeMap<LogId, u64>, Error> {
        let logs = self.log_bytes()?.into_iter();
        Ok(logs.map(|(log, it)| (log, it.tables + it.changes + it.archive)).collect())
    }

    fn log_bytes(&self) -> Result<BTreeMap<LogId, LogBytes>, Error> {
        let mut logs: BTreeMap<LogId, LogBytes> = BTreeMap::new();
        self.visit_logs(|log, bytes| logs.entry(owner(log)).or_default().tables += bytes)?;
        for (log, bytes) in &mut logs {
            (bytes.archive, bytes.changes) = self.logs.archive.bytes_of(*log);
        }
        fit(logs.values_mut().map(|bytes| &mut bytes.changes), self.changes.bytes());
        Ok(logs)
    }

    /// About how much of each keyspace's tables holds replaced versions, in percent. A keyspace that
    /// has no partition of a table to itself is left out.
    ///
    /// # Errors
    /// A failed read.
    pub fn old_version_percents(&self) -> Result<BTreeMap<KeyspaceId, u64>, Error> {
        self.tree.old_version_percents()
    }

    /// Costs as much as [`Self::log_sizes`].
    ///
    /// # Errors
    /// A failed read.
    pub fn usage(&self) -> Result<Usage, Error> {
        let archive = &self.logs.archive;
        let empty = archive.policies().map(|(&id, policy)| {
            let usage = KeyspaceUsage {
                bounds: policy.bounds(&self.config)[0],
                is_extended: policy.is_extended(&self.config),
                given_way: self.space.given_way.get(&id).copied().unwrap_or(0),
                ..KeyspaceUsage::default()
            };
            (id, usage)
        });
        let mut keyspaces: BTreeMap<KeyspaceId, KeyspaceUsage> = empty.collect();
        for (log, bytes) in self.log_bytes()? {
            let Some(usage) = keyspaces.get_mut(&log.keyspace) else { continue };
            usage.bytes.changes += bytes.changes;
            usage.bytes.archive += bytes.archive;
            usage.oldest = usage.oldest.into_iter().chain(archive.oldest(log)).min();
            usage.lacking.extend(archive.is_lacking(log).then_some(log));
        }
        for (id, bytes) in self.table_bytes_by_keyspace()? {
            keyspaces.entry(id).and_modify(|usage| usage.bytes.tables = bytes);
        }
        for (id, percent) in self.old_version_percents()? {
            keyspaces.entry(id).and_modify(|usage| usage.old_version_percent = percent);
        }
        fit(keyspaces.values_mut().map(|usage| &mut usage.bytes.tables), self.table_bytes());
        let files = vec![
            ("tables", self.table_bytes()),
            ("changes", self.changes.bytes() + self.retries.bytes()),
            (
                "archives",
                if mutation::is(Mutation::ArchivesUncounted) { 0 } else { self.logs.bytes() },
            ),
            ("wal", self.wal_bytes()),
            ("hints", self.hints.targets().iter().map(|(_, _, bytes)| bytes).sum()),
            ("damaged", self.space.damaged(&*self.disk).bytes()),
            ("reserve", self.config.reserve_bytes),
        ];
        Ok(Usage { erasures: self.erasure_report(), files, keyspaces })
    }
}
