//! [`ArchiveReader`]: reads the archives while the writer appends to them and trims them.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use starling_event::LogId;

use super::dir_of;
use super::record::decode;
use crate::log::LogReader;
use crate::partition_log::types::Logged;
use crate::{DamageLog, DiskFile, Error};

/// A reader of each archive, by log.
type Readers<F> = BTreeMap<LogId, LogReader<F>>;

/// Reads the archives from any thread.
pub(in crate::partition_log) struct ArchiveReader<F> {
    logs: Arc<RwLock<Readers<F>>>,
    damage: DamageLog,
}

impl<F> Clone for ArchiveReader<F> {
    fn clone(&self) -> Self {
        Self { logs: Arc::clone(&self.logs), damage: self.damage.clone() }
    }
}

impl<F> ArchiveReader<F> {
    pub(super) fn new(damage: DamageLog) -> Self {
        Self { logs: Arc::default(), damage }
    }

    pub(super) fn read(&self) -> RwLockReadGuard<'_, Readers<F>> {
        self.logs.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn write(&self) -> RwLockWriteGuard<'_, Readers<F>> {
        self.logs.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<F: DiskFile> ArchiveReader<F> {
    /// The first offset in the archive of a log, and one past the last.
    pub(in crate::partition_log) fn range(&self, log: LogId) -> Option<(u64, u64)> {
        let (first, next) = self.read().get(&log)?.range();
        Some((first - 1, next - 1)).filter(|(first, next)| first < next)
    }

    /// Events from offset `from` on, which must be in the archive; see `LogsReader::read`. If
    /// they are not here, `first` is the offset after them, and there are no events.
    pub(in crate::partition_log) fn events(
        &self,
        log: LogId,
        from: u64,
        limit: usize,
        bytes_max: usize,
    ) -> Result<(u64, Vec<Logged>), Error> {
        let reader = self.read().get(&log).cloned();
        let Some(reader) = reader else { return Err(Error::Gap { from, first: from }) };
        let read = reader.read_past_damage(from + 1, limit, bytes_max, &self.damage, |record| {
            let offset = record.number - 1;
            decode(offset, &record.payload).ok().map(|logged| (offset, logged))
        })?;
        let (mut first, mut events) = (from, Vec::new());
        for (offset, logged) in read.records {
            match logged {
                _ if offset != first + events.len() as u64 => break,
                Some(logged) => events.push(logged),
                None if events.is_empty() => first += 1,
                None => break,
            }
        }
        if first == from && events.is_empty() {
            return Err(Error::corrupt(&dir_of(log), 0, "events are damaged"));
        }
        Ok((first, events))
    }
}
