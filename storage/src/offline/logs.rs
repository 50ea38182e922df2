//! The part of [`super::verify`] for the logs: write-ahead log, change log with its indexes, hints,
//! archives.

use std::collections::BTreeMap;

use starling_clock::{NodeId, Stamp};

use super::Extent;
use super::examine::{Examiner, LogFacts, NO_START, list_if_present};
use crate::changes::index::{IndexHead, IndexPlace, read_head};
pub(super) use crate::dirs::CHANGES_DIR;
use crate::log::{
    End, LogItem, LogKind, Record, Segment, segment_path, segments_in, walk_log_with_filler,
};
use crate::partition_log::{ARCHIVE_DIR, archive_filler, archive_index, archived_event};
use crate::wal::record::WalRecord;
use crate::{Disk, Error, Event, changes, packed, small_file};

pub(super) const WAL_DIR: &str = "wal";
pub(super) const HINTS_DIR: &str = "hints";

pub(super) fn hints_dir(target: NodeId) -> String {
    format!("{HINTS_DIR}/{:020}", target.0)
}

impl Examiner<'_> {
    /// Walks one log and reports its damage; `examine` checks each record and returns what is wrong
    /// with it. `consequence` says what a damaged record means for the node.
    fn log(
        &mut self,
        dir: &str,
        kind: LogKind,
        consequence: &str,
        mut examine: impl FnMut(&str, &Record) -> Result<(), &'static str>,
    ) -> Result<(LogFacts, Extent), Error> {
        let mut facts = LogFacts::default();
        let mut extent = Extent::default();
        let filler = (kind == LogKind::Archive).then(archive_filler);
        let walked = walk_log_with_filler(self.disk, dir, kind, filler, |item| {
            match item {
                LogItem::Segment { path, bytes } => {
                    (self.progress)(path, self.report.bytes);
                    self.report.read(bytes);
                    extent.segments += 1;
                    extent.bytes += bytes;
                    facts.segments.push((path.to_owned(), true));
                }
                LogItem::Record { path, offset, record } => {
                    facts.records += 1;
                    if let Err(what) = examine(path, record) {
                        facts.spoil(path);
                        self.report.damaged(path, offset, what, consequence);
                    }
                }
                LogItem::Damaged { path, offset, reason, number, lost } => {
                    facts.spoil(path);
                    let what =
                        format!("{reason}: record {number} and {} more", lost.saturating_sub(1));
                    self.report.damaged(path, offset, what, consequence);
                }
                LogItem::Hole { path, from, to } => {
                    // The segment itself is intact, but the ones before it no longer connect to it.
                    facts.damaged = true;
                    let before = facts.segments.len().saturating_sub(1);
                    facts.segments[..before].iter_mut().for_each(|(_, good)| *good = false);
                    let what = format!("records {from} to {} before it are not there", to - 1);
                    let consequence = if kind == LogKind::Changes { NO_START } else { consequence };
                    self.report.damaged(path, 0, what, consequence);
                }
                LogItem::Torn { path, offset, .. }
                    if kind == LogKind::Archive && offset < indexed_bytes(self.disk, path) =>
                {
                    facts.spoil(path);
                    self.report.damaged(path, offset, "a frame that its index knows", consequence);
                }
                LogItem::Torn { path, offset, bytes } => {
                    let what = format!(
                        "{bytes} bytes from {offset} on were never promised: cut off at the next start"
                    );
                    self.report.note(path, what);
                }
            }
            Ok(())
        });
        match walked {
            Ok(walked) => facts.extent = walked,
            Err(Error::Missing { .. }) => {}
            Err(error) => return Err(error),
        }
        if let Some(found) = facts.extent {
            extent.first = found.first;
            extent.end = found.next;
        }
        Ok((facts, extent))
    }

    pub(super) fn wal(&mut self) -> Result<(), Error> {
        let consequence = "the node does not start: writes that were acknowledged are lost here";
        let (mut seen, mut hints) = (None, std::mem::take(&mut self.facts.wal_hints));
        let mut done = std::mem::take(&mut self.facts.wal_hints_done);
        let mut gaps_allowed = false;
        let (wal, extent) = self.log(WAL_DIR, LogKind::WriteAhead, consequence, |_, record| {
            let record = WalRecord::decode(record).map_err(|_| "malformed record")?;
            match record {
                WalRecord::Event { sequence, .. } => {
                    let before = seen.map(|(_, last)| last);
                    let first = seen.map_or(sequence, |(first, _)| first);
                    seen = Some((first, sequence));
                    let follows = before.is_none_or(|last: u64| sequence == last.saturating_add(1));
                    if !follows && !gaps_allowed {
                        gaps_allowed = true;
                        return Err("changes are not numbered one by one");
                    }
                }
                WalRecord::Hint { target, sequence, .. } => {
                    hints.insert(target, sequence);
                }
                WalRecord::HintsDone { target, up_to } => {
                    let known = done.entry(target).or_default();
                    *known = up_to.max(*known);
                }
                WalRecord::Meta { .. } | WalRecord::Log(_) => {}
            }
            Ok(())
        })?;
        if wal.extent.is_none() {
            self.report.damaged(WAL_DIR, 0, "there is no write-ahead log", NO_START);
        }
        self.facts.wal = wal;
        self.facts.wal_changes = seen;
        self.facts.wal_hints = hints;
        self.facts.wal_hints_done = done;
        self.report.wal = extent;
        Ok(())
    }

    pub(super) fn changes(&mut self) -> Result<(), Error> {
        let consequence = "consumers of this node's changes stop there";
        let mut segments: Vec<(String, Indexed)> = Vec::new();
        let (changes, extent) =
            self.log(CHANGES_DIR, LogKind::Changes, consequence, |path, record| {
                if segments.last().is_none_or(|(last, _)| last != path) {
                    segments.push((path.to_owned(), Indexed::default()));
                }
                let (_, indexed) = segments.last_mut().expect("just pushed");
                let change = changes::decode(record).map_err(|_| "malformed record")?;
                indexed.take_event(&change.event, record.number);
                Ok(())
            })?;
        self.report.changes = extent;
        for (path, indexed) in segments {
            let index = path.replace(".log", ".ids");
            (self.progress)(&index, self.report.bytes);
            if !changes.hit.contains(&path) && !self.index(&index, indexed)? {
                self.facts.bad_indexes.push(index);
            }
        }
        self.facts.changes = changes;
        Ok(())
    }

    /// Whether the index is usable or missing.
    fn index(&mut self, path: &str, indexed: Indexed) -> Result<bool, Error> {
        if !self.disk.exists(path).map_err(Error::io("look for", path))? {
            return Ok(true);
        }
        let size = self.disk.open_read(path).and_then(|file| file.len());
        self.report.read(size.map_err(Error::io("read", path))?);
        let Some((head, place, _)) = read_head(self.disk, path)? else {
            self.report.note(path, "not a good index: made anew at the next start");
            return Ok(true);
        };
        let fault = index_fault(self.disk, place, &head, indexed);
        if let Some(what) = fault {
            let consequence = "an event that comes late may be refused as damaged";
            self.report.damaged(path, 0, what, consequence);
        }
        Ok(fault.is_none())
    }

    pub(super) fn archives(&mut self) -> Result<(), Error> {
        if !self.disk.exists(ARCHIVE_DIR).map_err(Error::io("look for", ARCHIVE_DIR))? {
            return Ok(());
        }
        let consequence = "consumers get these events from other replicas";
        for name in self.disk.list(ARCHIVE_DIR).map_err(Error::io("list", ARCHIVE_DIR))? {
            let dir = format!("{ARCHIVE_DIR}/{name}");
            // By segment: one past its last readable record.
            let mut ends: BTreeMap<String, u64> = BTreeMap::new();
            let examine = |path: &str, record: &Record| {
                if let Some(end) = ends.get_mut(path) {
                    *end = record.number + 1;
                } else {
                    ends.insert(path.to_owned(), record.number + 1);
                }
                archived_event(record.number - 1, &record.payload)
                    .map(drop)
                    .map_err(|_| "malformed record")
            };
            let (mut found, _) = self.log(&dir, LogKind::Archive, consequence, examine)?;
            // A walk takes zeros, or a cut between two frames, for the end of a segment.
            for (first, end) in
                segments_in(&self.disk.list(&dir).unwrap_or_default(), LogKind::Archive)
            {
                let path = segment_path(&dir, first);
                let later = if let End::Within(later) = end { later } else { u64::MAX };
                let next = ends.get(&path).copied().unwrap_or(first);
                let is_short =
                    indexed_next(self.disk, &dir, first).is_some_and(|it| next < it.min(later));
                if is_short && !found.hit.contains(&path) {
                    found.spoil(&path);
                    let what = format!("it ends before record {next}, which its index knows");
                    self.report.damaged(&path, 0, what, consequence);
                }
            }
            self.facts.archives.insert(dir, found);
        }
        Ok(())
    }

    pub(super) fn hints(&mut self) -> Result<(), Error> {
        let consequence = "those hints are not delivered: the target is repaired by comparison";
        for name in list_if_present(self.disk, HINTS_DIR)? {
            let Ok(target) = name.parse().map(NodeId) else { continue };
            let dir = hints_dir(target);
            let (found, extent) = self.log(&dir, LogKind::Hints, consequence, |_, record| {
                packed::event(&record.payload).map(drop).map_err(|_| "malformed record")
            })?;
            self.facts.hints.insert(target, found);
            self.report.hints.push((target, extent));
        }
        Ok(())
    }
}

/// How much of an archive's segment was on disk when its index was written; 0 if there is none.
fn indexed_bytes(disk: &dyn Disk, segment: &str) -> u64 {
    let index = small_file::read(disk, &segment.replace(".log", ".idx"), archive_index::MAGIC);
    index.ok().flatten().and_then(|it| it.first_chunk().copied()).map_or(0, u64::from_le_bytes)
}

/// One past the last record of an archive's segment, according to its index.
fn indexed_next(disk: &dyn Disk, dir: &str, first: u64) -> Option<u64> {
    let segment = Segment::open_read(disk, dir, LogKind::Archive, first).ok()?;
    archive_index::read(disk, &segment).ok()?.map(|index| index.next)
}

/// The events of the segment being read, to compare with its index.
#[derive(Clone, Copy, Default)]
struct Indexed {
    events: u64,
    /// Exclusive or of the hashes of (upper half of an id's hash, number).
    digest: u64,
    bounds: Option<(Stamp, Stamp)>,
}

impl Indexed {
    fn take(&mut self, hash: u64, number: u64) {
        self.events += 1;
        let pair = [hash.to_le_bytes(), number.to_le_bytes()].concat();
        self.digest ^= xxhash_rust::xxh3::xxh3_64(&pair);
    }

    fn take_event(&mut self, event: &Event, number: u64) {
        for hash in changes::hashes(&event.borrow(), || event.id().hash()) {
            self.take(hash >> 32, number);
        }
        let (least, greatest) = self.bounds.unwrap_or((event.stamp, event.stamp));
        self.bounds = Some((least.min(event.stamp), greatest.max(event.stamp)));
    }
}

/// The fault of an index with a valid header.
fn index_fault(
    disk: &dyn Disk,
    place: IndexPlace,
    head: &IndexHead,
    indexed: Indexed,
) -> Option<&'static str> {
    let mut found = Indexed::default();
    let (mut before, mut sorted) = (None, true);
    let read = place.each(disk, head, |hash, number| {
        sorted &= before.is_none_or(|before| before <= (hash, number));
        before = Some((hash, number));
        found.take(hash, number);
    });
    if read.is_err() {
        return Some("a page of its ids");
    }
    if !sorted {
        return Some("its ids are not in order");
    }
    if (found.events, found.digest) != (indexed.events, indexed.digest) {
        return Some("its ids are not those of its segment");
    }
    let (least, greatest) = indexed.bounds.unwrap_or((head.bounds.least, head.bounds.greatest));
    (least < head.bounds.least || head.bounds.greatest < greatest)
        .then_some("events lie outside of its bounds")
}
