//! [`ArchiveReader`]: reads the archives while the writer appends to them and trims them.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use starling_event::LogId;

use super::dir_of;
use super::record::decode;
use super::record::{PART, REMOVED};
use crate::log::LogReader;
use crate::log::Record;
use crate::partition_log::types::Logged;
use crate::{DamageLog, DiskFile, Error};
use starling_event::SPAN_MAX;

/// A reader of each archive, by log.
type Readers<F> = BTreeMap<LogId, LogReader<F>>;

/// Reads the archives from any thread.
pub(in crate::partition_log) struct ArchiveReader<F> {
    logs: Arc<RwLock<Readers<F>>>,
    /// See [`LogTrim::start`](crate::LogTrim::start).
    starts: Arc<RwLock<BTreeMap<LogId, u64>>>,
    damage: DamageLog,
}

impl<F> Clone for ArchiveReader<F> {
    fn clone(&self) -> Self {
        Self {
            logs: Arc::clone(&self.logs),
            starts: Arc::clone(&self.starts),
            damage: self.damage.clone(),
        }
    }
}

impl<F> ArchiveReader<F> {
    pub(super) fn new(damage: DamageLog) -> Self {
        Self { logs: Arc::default(), starts: Arc::default(), damage }
    }

    pub(in crate::partition_log) fn start(&self, log: LogId) -> u64 {
        self.starts.read().unwrap_or_else(PoisonError::into_inner).get(&log).copied().unwrap_or(0)
    }

    pub(super) fn set_starts(&self, starts: BTreeMap<LogId, u64>) {
        *self.starts.write().unwrap_or_else(PoisonError::into_inner) = starts;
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
    /// they are not here, `first` is the offset after them, and there are no events. There are none
    /// either if the archive ends within the batch that has `from`.
    pub(in crate::partition_log) fn events(
        &self,
        log: LogId,
        from: u64,
        limit: usize,
        bytes_max: usize,
    ) -> Result<(u64, Vec<Logged>), Error> {
        let reader = self.read().get(&log).cloned();
        let Some(reader) = reader else { return Err(Error::Gap { from, first: from }) };
        let mut page = Page {
            log,
            limit,
            first: from,
            next: from,
            parts: 0,
            removed: 0,
            events: Vec::new(),
            has_ended: false,
        };
        // Records without an event have a byte each, so the bytes bound them.
        let mut bytes_max = bytes_max;
        loop {
            let before = page.next;
            reader.read_past_damage(
                before + 1,
                limit.max(SPAN_MAX as usize),
                bytes_max,
                &self.damage,
                |record| page.take(&record),
            )?;
            let is_at_end = reader.range().1 <= page.next + 1;
            if page.has_ended
                || is_at_end
                || (page.parts == 0 && before < page.next)
                || !page.events.is_empty()
            {
                page.end_hole();
                if page.first < page.next - page.parts || page.first != from || is_at_end {
                    return Ok((page.first, page.events));
                }
            }
            if page.has_ended || page.next == before {
                return Err(Error::corrupt(&dir_of(log), 0, "events are damaged"));
            }
            // The event comes after the other records of its batch.
            bytes_max = bytes_max.max(PARTS_STEP);
        }
    }
}

/// Records of a batch that are passed at once.
const PARTS_STEP: usize = 16 << 10;

/// The events of consecutive records.
struct Page {
    log: LogId,
    limit: usize,
    /// The first offset that is not missing.
    first: u64,
    /// The offset of the next record.
    next: u64,
    /// The last records that wait for their batch, and those before them that were removed.
    parts: u64,
    removed: u64,
    events: Vec<Logged>,
    has_ended: bool,
}

impl Page {
    /// `None` if the record is malformed.
    fn take(&mut self, record: &Record) -> Option<()> {
        let offset = record.number - 1;
        let logged = decode(offset, &record.payload).ok()?;
        self.has_ended |= offset != self.next || self.limit <= self.events.len();
        if self.has_ended {
            return Some(());
        }
        if let Some(logged) = logged {
            self.end_hole();
            self.events.push(logged);
            self.parts = 0;
        } else if record.payload[..] == PART {
            self.parts += 1;
        } else if record.payload[..] == REMOVED {
            self.removed += std::mem::take(&mut self.parts) + 1;
        } else if self.events.is_empty() && self.removed == 0 {
            (self.first, self.parts) = (offset + 1, 0);
        } else {
            self.has_ended = true;
            return Some(());
        }
        self.next += 1;
        Some(())
    }

    fn end_hole(&mut self) {
        while 0 < self.removed {
            let span = u32::try_from(self.removed).unwrap_or(SPAN_MAX).min(SPAN_MAX);
            self.events.push(Logged::hole(self.log, self.next - self.parts - self.removed, span));
            self.removed -= u64::from(span);
        }
    }
}
