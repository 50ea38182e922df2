//! [`Compaction`] removes each record from an archive that a later record with the same key has
//! replaced.
//!
//! As in Apache Kafka, a pass first finds the last offset of each key in the part of the log that
//! is not compacted yet. It then surveys the segments up to there, one by one, and rewrites those
//! that have replaced records. It uses only the log, because the tree may have dropped a key or never
//! had it.
//!
//! A backlog of many keys takes several passes, each of which may replace a few records in every
//! segment. So that they do not all copy the whole log, a pass that is not the backlog's last one
//! rewrites only segments that lose half of their records, and *postpones* the removal of the others.
//!
//! Invariants:
//!
//! - The last record of a key stays even if it is a delete, because replicas and consumers that are
//!   far behind need it. Offsets never change: a removed record leaves its offset empty.
//! - A repeat of a write does not replace that write's first event, because queues and consumers that
//!   process each write once skip the repeat.
//! - A rewritten segment replaces the old one by a rename, so a crash loses only the progress of
//!   the pass.
//! - A pass holds at most [`KEYS_MAX`] keys in memory. The next pass continues where it stopped.

use std::collections::BTreeMap;
use std::sync::Arc;

use starling_event::{LogId, Marks, RequestId};
use starling_mutation::{self as mutation, Mutation};
use xxhash_rust::xxh3::xxh3_128;

use super::holding::{Holding, Postponed};
use super::segment::{SegmentWriter, Stored};
use super::store::{Files, Store};
use super::{COPY, dir_of, remove_if_there};
use crate::Error;
use crate::batch::{self, Batch, RecordKeys, SIZE_LIMIT, Writer};
use crate::partition_log::reader::LogsReader;
use crate::partition_log::types::Logged;

const KEYS_MAX: usize = if cfg!(test) { 8 } else { 1 << 19 };
/// Maximum number of events that one step reads.
const STEP_EVENTS: usize = 1 << 13;

/// Decides which records are old enough to replace earlier records. Times are the milliseconds of
/// the records' stamps.
#[derive(Clone, Copy, Debug)]
pub(super) struct AgeCutoffs {
    /// Only records from before this time replace earlier ones.
    pub(super) before_ms: u64,
    /// Records from this time on replace earlier ones only once the change log has dropped them.
    pub(super) spared_ms: u64,
}

/// A pass over one log.
pub(super) struct Compaction {
    pub(super) log: LogId,
    ripe: AgeCutoffs,
    /// By the hash of a key, the offset of its last record.
    last: BTreeMap<u128, u64>,
    /// By the offset of a repeat in `last`, its request.
    repeats: BTreeMap<u64, RequestId>,
    /// `last` covers the offsets from the end of the compacted part to `mapped`, and should grow to
    /// cover those up to `until`.
    mapped: u64,
    until: u64,
    /// The pass is done with the segments before this offset.
    done: u64,
    /// The removals that earlier passes have postponed, as this pass has updated them so far.
    postponed: Postponed,
    segment: Option<SegmentWork>,
    /// Whether the data format lets the pass note its result on the disk.
    may_mark: bool,
}

/// What a pass is doing with a segment.
enum SegmentWork {
    Survey(Survey),
    Rewrite(Box<Rewrite>),
}

/// A segment that is being read to find out whether it is worth a copy.
struct Survey {
    segment: Arc<Stored>,
    /// The offset to read next.
    next: u64,
    /// How many records with keys were read so far, and how many of those are replaced.
    records: u64,
    replaced: u64,
}

/// A segment that is being rewritten, and its new copy.
struct Rewrite {
    old: Arc<Stored>,
    copy: SegmentWriter,
    is_smaller: bool,
}

/// Whether a pass is worth its cost. It is when the uncompacted part of the log is at least as
/// large as the compacted part, so that each byte is rewritten about twice however long the log
/// gets. It also is when the compacted part has at most `cheap` bytes.
pub(super) fn is_worthwhile(holding: &Holding, ripe: AgeCutoffs, cheap: u64) -> bool {
    let dirty = holding.segments_from(holding.compacted).iter();
    let clean = holding.archived_bytes() - dirty.clone().map(|it| it.bytes).sum::<u64>();
    let ripe = dirty.clone().take_while(|it| it.greatest.time.physical_ms() < ripe.before_ms);
    dirty.len() > 0 && clean <= ripe.map(|it| it.bytes).sum::<u64>().max(cheap)
}

/// Calls `visit` with the key and the offset of each record of a batch that has a key.
fn for_each_record(log: LogId, logged: &Logged, mut visit: impl FnMut(&[u8], u64)) {
    let Ok(batch) = Batch::open(&logged.change.event.payload, SIZE_LIMIT) else { return };
    let reserved = RecordKeys::of_keyspace(log.keyspace);
    for record in batch.records().map_while(Result::ok) {
        if let Some(key) = record.key {
            let offset = logged.offset.saturating_add_signed(record.place);
            visit(&batch::index_key(key, &reserved), offset);
        }
    }
}

impl Compaction {
    /// Begins a pass, and has `holding` track which offsets are added during it.
    pub(super) fn begin(
        log: LogId,
        holding: &mut Holding,
        ripe: AgeCutoffs,
        may_mark: bool,
    ) -> Self {
        holding.lowest_added = u64::MAX;
        let last = BTreeMap::new();
        let until = holding.segments.last().map_or(0, |it| it.offsets.end);
        let repeats = BTreeMap::new();
        let mut postponed = holding.postponed.clone();
        if postponed.offsets.is_empty() {
            postponed.until = until;
        }
        let (mapped, done, segment) = (holding.compacted, 0, None);
        Self { log, ripe, last, repeats, mapped, until, done, postponed, segment, may_mark }
    }

    /// Whether the pass is in the middle of a segment. That segment must not grow meanwhile.
    pub(super) fn is_within_segment(&self) -> bool {
        self.segment.is_some()
    }

    /// Whether the pass stopped short of its goal because it reached [`KEYS_MAX`].
    pub(super) fn is_partial(&self) -> bool {
        self.mapped < self.until
    }

    /// Does one step of the pass; returns whether there is more to do.
    pub(super) fn step(&mut self, reader: &LogsReader) -> Result<bool, Error> {
        let stepped = self.try_step(reader);
        if stepped.is_err() {
            remove_if_there(&*reader.archive.disk, &self.copy_path())?;
        }
        stepped
    }

    fn copy_path(&self) -> String {
        format!("{}/{COPY}", dir_of(self.log))
    }

    fn try_step(&mut self, reader: &LogsReader) -> Result<bool, Error> {
        let store = &*reader.archive;
        if self.mapped < self.until && self.last.len() < KEYS_MAX {
            return self.map(reader).map(|()| true);
        }
        match self.segment.take() {
            None => self.begin_survey(store),
            Some(SegmentWork::Survey(survey)) => self.survey(store, survey),
            Some(SegmentWork::Rewrite(rewrite)) => self.rewrite(store, rewrite).map(|()| true),
        }
    }

    /// Whether a later pass of the same backlog will come to every segment again.
    fn may_postpone(&self) -> bool {
        self.is_partial() && self.mapped < self.postponed.until && !self.postponed.offsets.is_full()
    }

    /// Reads on in a segment, and decides about it at its end. Returns whether the pass goes on.
    fn survey(&mut self, store: &Store, mut survey: Survey) -> Result<bool, Error> {
        let end = survey.segment.offsets.end;
        let events = if survey.next < end { self.read(store, survey.next)? } else { Vec::new() };
        let mut replaced = Vec::new();
        for logged in &events {
            survey.records += self.find_replaced(logged, &mut replaced);
            survey.next = logged.next();
        }
        survey.replaced += replaced.len() as u64;
        let is_halved = events.is_empty() && 2 * survey.replaced >= survey.records;
        if survey.replaced > 0 && (is_halved || !self.may_postpone()) {
            return self.begin_rewrite(store, survey.segment);
        }
        for offset in replaced {
            self.postponed.offsets.insert(offset);
        }
        if events.is_empty() {
            self.done = end;
        } else {
            self.segment = Some(SegmentWork::Survey(survey));
        }
        Ok(true)
    }

    /// Adds the offsets of an event's replaced records to `replaced`. Returns its number of records
    /// with keys.
    fn find_replaced(&self, logged: &Logged, replaced: &mut Vec<u64>) -> u64 {
        let event = &logged.change.event;
        if event.is_hole() {
            return 0;
        }
        if !event.is_batch() {
            replaced.extend(self.is_event_replaced(logged).then_some(logged.offset));
            return 1;
        }
        let mut records = 0;
        for_each_record(self.log, logged, |key, offset| {
            records += 1;
            replaced.extend(self.is_replaced(key, offset).then_some(offset));
        });
        records
    }

    /// Copies the next events of a segment, or finishes the copy.
    fn rewrite(&mut self, store: &Store, mut rewrite: Box<Rewrite>) -> Result<(), Error> {
        let from = rewrite.copy.next();
        let mut events =
            if from < rewrite.old.offsets.end { self.read(store, from)? } else { Vec::new() };
        if events.is_empty() {
            return self.finish(store, *rewrite);
        }
        for logged in &mut events {
            rewrite.is_smaller |= self.compact(logged);
        }
        rewrite.copy.write(&events)?;
        self.segment = Some(SegmentWork::Rewrite(rewrite));
        Ok(())
    }

    fn read(&self, store: &Store, from: u64) -> Result<Vec<Logged>, Error> {
        store.read(self.log, from, STEP_EVENTS, store.config.tree.work_bytes)
    }

    fn map(&mut self, reader: &LogsReader) -> Result<(), Error> {
        let offsets =
            reader.archive.archived(self.log, self.mapped).unwrap_or(self.until..self.until);
        let events = self.read(&reader.archive, offsets.start)?;
        self.mapped = if events.is_empty() { offsets.end } else { offsets.start };
        let (first_change, _) = reader.changes.range();
        for logged in events {
            let ms = logged.change.event.stamp.time.physical_ms();
            let is_spared = self.ripe.spared_ms <= ms && first_change <= logged.change.sequence;
            if self.ripe.before_ms <= ms || is_spared {
                self.until = self.mapped;
                break;
            }
            self.mapped = logged.next();
            // A hidden event replaces nothing, because consumers that keep the last value of each
            // key skip it.
            if !logged.marks.has(Marks::HIDDEN) {
                self.note_keys(&logged);
            }
            if KEYS_MAX <= self.last.len() {
                break;
            }
        }
        Ok(())
    }

    fn note_keys(&mut self, logged: &Logged) {
        let event = &logged.change.event;
        if event.is_batch() {
            for_each_record(self.log, logged, |key, offset| {
                self.last.insert(xxh3_128(key), offset);
            });
            return;
        }
        if let Some(replaced) = self.last.insert(xxh3_128(&event.key), logged.offset) {
            self.repeats.remove(&replaced);
        }
        if logged.marks.has(Marks::AGAIN) {
            self.repeats.insert(logged.offset, event.request);
        }
    }

    /// Begins the survey of the next segment; returns whether there is one.
    fn begin_survey(&mut self, store: &Store) -> Result<bool, Error> {
        let Some(mut files) = store.files_for_job(self.log) else { return Ok(false) };
        let next =
            store.look(self.log, |holding| holding.segments_from(self.done).first().cloned());
        let may_remove = !self.last.is_empty() || !self.postponed.offsets.is_empty();
        let Some(segment) = next.filter(|next| may_remove && next.offsets.start < self.mapped)
        else {
            self.record_progress(&mut files)?;
            return Ok(false);
        };
        let next = segment.offsets.start;
        self.segment = Some(SegmentWork::Survey(Survey { segment, next, records: 0, replaced: 0 }));
        Ok(true)
    }

    /// Records the end of the pass. If records were fetched from another replica meanwhile, the next
    /// pass begins with those.
    fn record_progress(&mut self, files: &mut Files<'_>) -> Result<(), Error> {
        if !self.is_partial() || self.mapped >= self.postponed.until {
            // What is left are offsets whose segments retention or a purge has changed.
            self.postponed.offsets.remove(0..self.mapped);
        }
        // Postponed removals are only in memory, so no marker is written while there are any.
        let may_mark = self.may_mark && self.postponed.offsets.is_empty();
        let has_advanced = files.store.change(self.log, |holding| {
            let compacted = self.mapped.min(holding.lowest_added);
            holding.postponed = std::mem::take(&mut self.postponed);
            std::mem::replace(&mut holding.compacted, compacted) < compacted
        });
        if may_mark && has_advanced { files.mark_compacted(self.log) } else { Ok(()) }
    }

    /// Begins the copy of a segment; returns whether the log is still there.
    fn begin_rewrite(&mut self, store: &Store, old: Arc<Stored>) -> Result<bool, Error> {
        let Some(_files) = store.files_for_job(self.log) else { return Ok(false) };
        let salt = store.config.log_salt;
        let first = old.offsets.start;
        let copy = SegmentWriter::create(&*store.disk, self.copy_path(), salt, first)?;
        let rewrite = Rewrite { old, copy, is_smaller: false };
        self.segment = Some(SegmentWork::Rewrite(Box::new(rewrite)));
        Ok(true)
    }

    fn is_replaced(&self, key: &[u8], offset: u64) -> bool {
        let last = self.last.get(&xxh3_128(key));
        last.is_some_and(|last| offset < *last || mutation::is(Mutation::CompactLast))
            || self.postponed.offsets.contains(offset)
    }

    /// Whether an event that is no batch is replaced.
    fn is_event_replaced(&self, logged: &Logged) -> bool {
        self.postponed.offsets.contains(logged.offset)
            || (!self.is_repeated_last(logged)
                && self.is_replaced(&logged.change.event.key, logged.offset))
    }

    /// Whether this is the first event of a write whose repeat is the last record of its key.
    fn is_repeated_last(&self, logged: &Logged) -> bool {
        let event = &logged.change.event;
        let last = self.last.get(&xxh3_128(&event.key));
        !logged.marks.has(Marks::AGAIN)
            && last.and_then(|last| self.repeats.get(last)) == Some(&event.request)
    }

    /// Removes the replaced records from an event; returns whether there were any.
    fn compact(&self, logged: &mut Logged) -> bool {
        let event = &logged.change.event;
        let left = match event.is_batch() {
            _ if event.is_hole() => None,
            true => self.surviving_records(logged),
            false => self.is_event_replaced(logged).then_some(None),
        };
        match left {
            None => return false,
            Some(None) => *logged = Logged::hole(self.log, logged.offset, event.span()),
            Some(Some(batch)) => logged.change.event.payload = batch.finish(),
        }
        true
    }

    /// Rebuilds a batch without its replaced records. Returns `None` if the batch stays as it is,
    /// and `Some(None)` if no record is left.
    #[expect(clippy::option_option, reason = "none of them may stay")]
    fn surviving_records(&self, logged: &Logged) -> Option<Option<Writer>> {
        let batch = Batch::open(&logged.change.event.payload, SIZE_LIMIT).ok()?;
        let reserved = RecordKeys::of_keyspace(self.log.keyspace);
        let mut left = None;
        let mut is_whole = true;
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

    /// Replaces the segment with its copy. If the segment has changed meanwhile, the copy is
    /// discarded and the next step starts it again.
    fn finish(&mut self, store: &Store, rewrite: Rewrite) -> Result<(), Error> {
        let Rewrite { old, copy, is_smaller } = rewrite;
        let mut files = store.files();
        if store.look(self.log, |it| it.segments.iter().any(|it| Arc::ptr_eq(it, &old))) {
            self.done = old.offsets.end;
            self.postponed.offsets.remove(old.offsets.clone());
            if is_smaller {
                let installed = files.install(self.log, copy, old.offsets.end);
                store.forget_census(self.log);
                return installed;
            }
        }
        remove_if_there(&*store.disk, &self.copy_path())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use starling_event::{Action, Event, KeyspaceId};

    use super::*;

    /// The offsets that stay of one key's events, each of which is given by its request and marks.
    fn survivors(events: &[(u64, Marks)]) -> Vec<u64> {
        let log = LogId { keyspace: KeyspaceId(7), partition: 3 };
        let put = |(offset, &(client, marks))| {
            let mut logged = Logged { marks, ..Logged::hole(log, offset, 1) };
            logged.change.event = Event {
                key: "k".into(),
                request: RequestId { client, sequence: 1 },
                action: Action::Put,
                attributes: Bytes::new(),
                ..logged.change.event
            };
            logged
        };
        let mut events: Vec<Logged> = (0..).zip(events).map(put).collect();
        let ripe = AgeCutoffs { before_ms: u64::MAX, spared_ms: u64::MAX };
        let mut pass = Compaction::begin(log, &mut Holding::default(), ripe, false);
        for logged in &events {
            pass.note_keys(logged);
        }
        events.retain_mut(|logged| !pass.compact(logged));
        events.iter().map(|logged| logged.offset).collect()
    }

    #[test]
    fn the_first_event_of_the_last_write_stays_beside_its_repeat() {
        let (first, again) = (Marks::NONE, Marks::AGAIN);
        assert_eq!(survivors(&[(1, first), (2, first), (1, again), (1, again)]), [0, 3]);
        assert_eq!(survivors(&[(1, first), (1, again), (2, first)]), [2]);
    }
}
