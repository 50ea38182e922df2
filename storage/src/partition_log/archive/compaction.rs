//! [`Compaction`]: removes the records from an archive that a later one of their key has replaced.
//!
//! As in Apache Kafka, a pass first finds the last offset of each key in the part that is new, and
//! then rewrites the segments up to there, one by one. It goes by the log alone: the tree may have
//! lost a key, or never had it.
//!
//! Invariants:
//!
//! - The last record of a key stays, even a delete: replicas and consumers that are far behind need
//!   it. Every other record keeps its offset, or leaves it empty.
//! - A rewritten segment takes the place of the old one by a rename. A crash loses only the pass.
//! - A pass has at most [`KEYS_MAX`] keys in memory. The next one goes on where it has ended.

use std::collections::BTreeMap;

use starling_clock::Stamp;
use starling_clock::mutation::{self, Mutation};
use starling_event::{LogId, Marks};
use xxhash_rust::xxh3::xxh3_128;

use super::record::{PART, REMOVED};
use super::{Archive, Archived, MARKS_THINNED, STEP_BYTES, decode, dir_of, encode};
use crate::Error;
use crate::batch::{self, Batch, RecordKeys, SIZE_LIMIT, Writer};
use crate::changes::ChangeLog;
use crate::disk::Disk;
use crate::log::{Record, RecordLog, remove_durably, segment_path};
use crate::partition_log::{Logged, LogsReader, PartitionLogs, archive_index};

const KEYS_MAX: usize = if cfg!(test) { 8 } else { 1 << 19 };
/// Records that a step reads.
const STEP_RECORDS: usize = 1 << 15;

/// A pass over one log.
pub(super) struct Compaction<D: Disk> {
    pub(super) log: LogId,
    /// By the hash of a key, the offset of its last record.
    last: BTreeMap<u128, u64>,
    /// Those are known up to this offset, and are wanted up to that one.
    mapped: u64,
    until: u64,
    /// The segments that begin before this record are rewritten.
    done: u64,
    rewrite: Option<Rewrite<D>>,
}

/// The copy of a segment.
struct Rewrite<D: Disk> {
    /// The records of the segment.
    first: u64,
    end: u64,
    copy: RecordLog<D>,
    /// Records that were read, and wait for the event of their batch.
    parts: u64,
    is_smaller: bool,
}

impl<D: Disk> PartitionLogs<D> {
    /// Does a step of compaction; returns whether there was any to do.
    ///
    /// # Errors
    /// Damage or failed IO: the pass is given up. [`Error::WriteFailed`]: the archive is unusable
    /// until restart.
    pub(crate) fn compact_some(
        &mut self,
        now_ms: u64,
        changes: &ChangeLog<D>,
    ) -> Result<bool, Error> {
        if self.archive.compaction.is_none() && self.archive.compact_at <= now_ms {
            let reader = self.reader(changes.reader());
            self.archive.begin_compaction(now_ms, &reader)?;
        }
        let Archive { compaction, logs, disk, compact_at, .. } = &mut self.archive;
        let Some(mut pass) = compaction.take() else { return Ok(false) };
        let Some(archived) = logs.get_mut(&pass.log) else { return Ok(false) };
        let stepped = pass.step(&**disk, archived);
        match stepped {
            Ok(true) => *compaction = Some(pass),
            Ok(false) => (archived.compacted, *compact_at) = (pass.mapped, 0),
            // Retention has just removed a segment.
            Err(Error::Gap { .. }) => {}
            Err(error) => {
                // Other logs get their turn, and this one the next when it has grown.
                archived.compacted = pass.until;
                archived.records.abandon_copy()?;
                return Err(error);
            }
        }
        Ok(true)
    }
}

impl<D: Disk> Archive<D> {
    fn begin_compaction(&mut self, now_ms: u64, reader: &LogsReader<D::File>) -> Result<(), Error> {
        self.compact_at =
            now_ms.saturating_add(self.expire_interval_ms.min(self.change_age_ms_max));
        for (&log, trim) in &self.trims {
            let Some((lag_ms, archived)) = trim.compaction_lag_ms.zip(self.logs.get_mut(&log))
            else {
                continue;
            };
            // As with retention, consumers lose nothing that the change log keeps anyway.
            let is_old = |greatest: Stamp, next: u64| {
                let age_ms = now_ms.saturating_sub(greatest.time.physical_ms());
                let is_dropped =
                    || reader.read_changes(log, next - 1, 1, 0).is_ok_and(|it| next <= it.first);
                lag_ms < age_ms && (self.change_age_ms_max < age_ms || is_dropped())
            };
            if archived.records.has_open_segment() {
                // Under steady writes the last record is never old, and the segment may take long to fill.
                let open_ms = now_ms.saturating_sub(*archived.opened_ms.get_or_insert(now_ms));
                if lag_ms.max(self.change_age_ms_max) < open_ms
                    || is_old(archived.greatest, archived.records.next() - 1)
                {
                    archived.seal(&*self.disk)?;
                }
            }
            let (mut clean, mut dirty, mut until) = (0, 0, 0);
            for (&first, &greatest) in &archived.sealed {
                let segment =
                    archived.records.with_segment(first, |it| (it.next - 1, it.segment.len));
                let Some((next, bytes)) = segment.filter(|(next, _)| 0 < *next) else { break };
                if next <= archived.compacted {
                    clean += bytes;
                } else if is_old(greatest, next) {
                    (dirty, until) = (dirty + bytes, next);
                } else {
                    break;
                }
            }
            // Each byte is then rewritten about twice, however long the log gets.
            if 0 < dirty && clean <= dirty.max(self.segment_bytes_max) {
                let mapped = archived.compacted.max(archived.records.reader().range().0 - 1);
                self.compaction = Some(Compaction {
                    log,
                    last: BTreeMap::new(),
                    mapped,
                    until,
                    done: 0,
                    rewrite: None,
                });
                break;
            }
        }
        Ok(())
    }
}

impl<D: Disk> Compaction<D> {
    /// Returns whether there is more to do.
    fn step(&mut self, disk: &D, archived: &mut Archived<D>) -> Result<bool, Error> {
        if self.mapped < self.until && self.last.len() < KEYS_MAX {
            return self.map(archived).map(|()| true);
        }
        let Some(mut rewrite) = self.rewrite.take() else {
            let next = archived.sealed.range(self.done..).next().map(|(first, _)| *first);
            let Some(first) = next.filter(|first| *first <= self.mapped) else { return Ok(false) };
            let Some(end) = archived.records.with_segment(first, |it| it.next) else {
                return Ok(false);
            };
            let copy = archived.records.begin_copy(first)?;
            self.rewrite = Some(Rewrite { first, end, copy, parts: 0, is_smaller: false });
            return Ok(true);
        };
        let from = rewrite.copy.next() + rewrite.parts;
        if from < rewrite.end {
            for record in read(archived, from, rewrite.end)? {
                self.copy(&mut rewrite, &record)?;
            }
            rewrite.copy.publish();
            rewrite.copy.write_out()?;
            self.rewrite = Some(rewrite);
        } else {
            self.done = rewrite.end;
            self.finish(disk, archived, rewrite)?;
        }
        Ok(true)
    }

    fn map(&mut self, archived: &Archived<D>) -> Result<(), Error> {
        let reserved = RecordKeys::of_keyspace(self.log.keyspace);
        for record in read(archived, self.mapped + 1, self.until + 1)? {
            self.mapped = record.number;
            // Those who keep the last value of each key skip hidden events.
            let Some(logged) = self.decode(&record)?.filter(|it| !it.marks.has(Marks::HIDDEN))
            else {
                continue;
            };
            let event = &logged.change.event;
            if !event.is_batch() {
                self.last.insert(xxh3_128(&event.key), logged.offset);
            } else if let Ok(batch) = Batch::open(&event.payload, SIZE_LIMIT) {
                let keyed = batch
                    .records()
                    .map_while(Result::ok)
                    .filter_map(|it| Some((it.key?, it.place)));
                let last = |(key, place)| {
                    (
                        xxh3_128(&batch::index_key(key, &reserved)),
                        logged.offset.saturating_add_signed(place),
                    )
                };
                self.last.extend(keyed.map(last));
            }
            if KEYS_MAX <= self.last.len() {
                break;
            }
        }
        Ok(())
    }

    fn decode(&self, record: &Record) -> Result<Option<Logged>, Error> {
        decode(record.number - 1, &record.payload)
            .map_err(|_| Error::corrupt(&dir_of(self.log), 0, "record of an archive"))
    }

    fn is_replaced(&self, key: &[u8], offset: u64) -> bool {
        let last = self.last.get(&xxh3_128(key));
        last.is_some_and(|last| offset < *last || mutation::is(Mutation::CompactLast))
    }

    /// Adds what stays of a record to the copy.
    fn copy(&self, rewrite: &mut Rewrite<D>, record: &Record) -> Result<(), Error> {
        let is_last = record.number + 1 == rewrite.end;
        if record.payload[..] == PART && !is_last {
            rewrite.parts += 1;
            return Ok(());
        }
        let mut kept = record.payload.clone();
        if let Some(mut logged) = self.decode(record)? {
            let event = &logged.change.event;
            let left = if event.is_batch() {
                self.thin(&logged)
            } else {
                self.is_replaced(&event.key, logged.offset).then_some(None)
            };
            rewrite.is_smaller |= left.is_some();
            match left {
                None => {}
                Some(None) => kept = REMOVED.to_vec().into(),
                Some(Some(batch)) => {
                    let mut out = Vec::new();
                    logged.change.event.payload = batch.finish();
                    encode(&logged, &mut out);
                    kept = out.into();
                }
            }
        }
        let filler = if kept[..] == REMOVED { REMOVED } else { PART };
        (0..std::mem::take(&mut rewrite.parts)).for_each(|_| rewrite.copy.stage(&[&filler]));
        rewrite.copy.stage(&[&kept]);
        Ok(())
    }

    /// The records of a batch that stay, if that is not all of them.
    #[expect(clippy::option_option, reason = "none of them may stay")]
    fn thin(&self, logged: &Logged) -> Option<Option<Writer>> {
        let batch = Batch::open(&logged.change.event.payload, SIZE_LIMIT).ok()?;
        let reserved = RecordKeys::of_keyspace(self.log.keyspace);
        let (mut left, mut is_whole) = (None, true);
        for record in batch.records() {
            let record = record.ok()?;
            let place = u64::try_from(record.place).ok()?;
            let key = record.key.map(|key| batch::index_key(key, &reserved));
            if key.is_some_and(|key| self.is_replaced(&key, logged.offset + place)) {
                is_whole = false;
            } else {
                left.get_or_insert_with(|| Writer::like(&batch.head, record.time_ms))
                    .copy(place, &record);
            }
        }
        if let Some(left) = &mut left {
            left.extend_to(logged.next() - logged.offset - 1);
        }
        (!is_whole).then_some(left)
    }

    /// Puts the copy in the place of its segment.
    fn finish(
        &self,
        disk: &D,
        archived: &mut Archived<D>,
        rewrite: Rewrite<D>,
    ) -> Result<(), Error> {
        let Rewrite { first, copy, is_smaller, .. } = rewrite;
        let Some(&greatest) = archived.sealed.get(&first).filter(|_| is_smaller) else {
            return archived.records.abandon_copy();
        };
        let dir = dir_of(self.log);
        remove_durably(disk, &dir, &archive_index::path(&segment_path(&dir, first)))?;
        archived.records.replace(first, copy)?;
        archived.records.thin_marks(first, MARKS_THINNED);
        archived.write_index(disk, first, greatest)
    }
}

/// Some records from `from` on, and before `end`: at least one.
fn read<D: Disk>(archived: &Archived<D>, from: u64, end: u64) -> Result<Vec<Record>, Error> {
    let limit = usize::try_from(end - from).unwrap_or(usize::MAX).min(STEP_RECORDS);
    archived.records.reader().read(from, limit, STEP_BYTES, |_, _, record| Ok(record))
}
