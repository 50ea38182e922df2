//! The notes: what the tree has learned at a cost, stored so that a restart need not learn it again.
//! See `FORMAT.md`, "Notes".
//!
//! Invariants:
//!
//! - The notes only spare work. Missing or damaged notes are no error, nor is a failure to write them.
//! - They are written after the manifest, so they may be behind it but never ahead.
//! - They count only for the disk id that wrote them. After a loss or a restore, that id is new.

use std::collections::BTreeMap;
use std::sync::Arc;

use starling_clock::DiskId;
use starling_event::{DecodeError, Reader};

use super::digests::LogDigest;
use super::pick::{Picker, Settled};
use super::removed::{Removed, RemovedEvents};
use super::run_writer::TableSpace;
use super::{Snapshot, Tree};
use crate::types::Digest;
use crate::{Error, HistoryRetention, KeyspaceId, LogId, Retentions, small_file};

const NAME: &str = "NOTES";
pub(super) const NEW_NAME: &str = "NOTES.new";
const MAGIC: [u8; 8] = *b"STARLNOT";
/// Limits the average rate at which notes are written, in bytes per millisecond.
const BYTES_PER_MS: u64 = 1 << 10;

/// The contents of the file.
#[derive(Debug, Default, PartialEq)]
struct Notes {
    disk: u64,
    picker: Picker,
    removed: Removed,
    /// The digests of logs, by the number and the size of their table.
    digests: BTreeMap<(u64, u64), Vec<(u32, LogDigest)>>,
}

impl Notes {
    fn is_empty(&self) -> bool {
        self.picker == Picker::default() && self.removed.is_empty() && self.digests.is_empty()
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = Writer::default();
        out.u64(self.disk).u64(self.picker.above_percent).count(self.picker.settled.len());
        for (run, settled) in &self.picker.settled {
            out.u64(*run).0.extend([settled.tombstones, settled.versions].map(u8::from));
        }
        out.count(self.removed.iter().count());
        for (log, RemovedEvents { retention, digest, .. }) in self.removed.iter() {
            out.log(log).u32(retention.versions_max.unwrap_or(u32::MAX));
            out.u64(retention.age_ms_max.unwrap_or(u64::MAX)).digest(*digest);
        }
        out.count(self.digests.len());
        for ((table, size), logs) in &self.digests {
            out.u64(*table).u64(*size).count(logs.len());
            for &(partition, LogDigest { keyspace, digest, greatest }) in logs {
                out.log(LogId { keyspace, partition }).digest(digest).0.extend(greatest.to_bytes());
            }
        }
        out.0
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let from = &mut Reader(bytes);
        let (disk, above_percent) = (from.u64()?, from.u64()?);
        let settled = from.list(|from| {
            Ok((from.u64()?, Settled { tombstones: from.u8()? != 0, versions: from.u8()? != 0 }))
        })?;
        let mut removed = Removed::default();
        from.list::<(), ()>(|from| {
            let (log, versions_max, age_ms_max) = (take_log(from)?, from.u32()?, from.u64()?);
            let retention = HistoryRetention {
                versions_max: Some(versions_max).filter(|count| *count != u32::MAX),
                age_ms_max: Some(age_ms_max).filter(|ms| *ms != u64::MAX),
            };
            removed.of(log, retention).digest = take_digest(from)?;
            Ok(())
        })?;
        let digests =
            from.list(|from| Ok(((from.u64()?, from.u64()?), from.list(take_logged)?)))?;
        from.end(Self { disk, picker: Picker { above_percent, settled }, removed, digests })
    }
}

#[derive(Default)]
struct Writer(Vec<u8>);

impl Writer {
    fn u32(&mut self, number: u32) -> &mut Self {
        self.0.extend(number.to_le_bytes());
        self
    }

    fn u64(&mut self, number: u64) -> &mut Self {
        self.0.extend(number.to_le_bytes());
        self
    }

    fn count(&mut self, count: usize) -> &mut Self {
        self.u32(u32::try_from(count).expect("the items are in memory"))
    }

    fn log(&mut self, log: LogId) -> &mut Self {
        self.u64(log.keyspace.0).u32(log.partition)
    }

    fn digest(&mut self, digest: Digest) -> &mut Self {
        self.u64(digest.events).u64(digest.hash)
    }
}

fn take_log(from: &mut Reader<'_>) -> Result<LogId, DecodeError> {
    Ok(LogId { keyspace: KeyspaceId(from.u64()?), partition: from.u32()? })
}

fn take_digest(from: &mut Reader<'_>) -> Result<Digest, DecodeError> {
    Ok(Digest { events: from.u64()?, hash: from.u64()? })
}

fn take_logged(from: &mut Reader<'_>) -> Result<(u32, LogDigest), DecodeError> {
    let LogId { keyspace, partition } = take_log(from)?;
    Ok((partition, LogDigest { keyspace, digest: take_digest(from)?, greatest: from.stamp()? }))
}

/// Decides when the notes are written.
#[derive(Debug, Default)]
pub(super) struct NoteKeeper {
    /// `None` until the notes are loaded.
    disk: Option<DiskId>,
    /// Whether the file has anything that a write must replace.
    has_contents: bool,
    pub(super) is_stale: bool,
    pub(super) is_writing: bool,
    due_ms: u64,
}

impl Tree {
    /// Takes over the notes that this disk has stored, and keeps them up to date from now on.
    ///
    /// # Errors
    /// A failed read.
    pub(crate) fn load_notes(&mut self, disk: DiskId) -> Result<(), Error> {
        self.notes.disk = Some(disk);
        let path = format!("{}/{NAME}", self.space.dir);
        let bytes = match small_file::read(&*self.space.disk, &path, MAGIC) {
            Ok(None) => return Ok(()),
            Err(Error::Corrupt { .. } | Error::NewerFormat { .. }) => None,
            result => result?,
        };
        self.notes.has_contents = true;
        let notes = bytes.and_then(|bytes| Notes::decode(&bytes).ok());
        let Some(mut notes) = notes.filter(|notes| notes.disk == disk.0) else { return Ok(()) };
        let version = &self.snapshot.version;
        for table in version.tables() {
            let logs = notes.digests.remove(&(table.number(), table.size()));
            table.known_digests().restore(logs.unwrap_or_default());
        }
        notes.picker.settled.retain(|run, _| version.runs().iter().any(|it| it.number == *run));
        self.picker = notes.picker;
        self.change_removed(|removed| removed.add(&notes.removed, 0));
        Ok(())
    }

    /// Forgets the dropped events of keyspaces that are gone, or whose retention has changed.
    pub(crate) fn handle_retentions(&mut self, retentions: &Retentions) {
        let is_valid = |log: LogId, events: &RemovedEvents| {
            !retentions.is_dropped(log.keyspace)
                && retentions.history(log.keyspace) == events.retention
        };
        if !self.snapshot.removed.iter().all(|(log, events)| is_valid(log, events)) {
            self.change_removed(|removed| removed.retain(is_valid));
        }
    }

    /// See [`crate::Storage::align_digest`].
    pub(crate) fn align_digest(&mut self, log: LogId, retention: HistoryRetention, excess: Digest) {
        self.change_removed(|removed| {
            let events = removed.of(log, retention);
            events.digest = events.digest.minus(excess);
        });
    }

    /// Changes the digests of dropped events for all later views.
    pub(super) fn change_removed(&mut self, change: impl FnOnce(&mut Removed)) {
        let mut removed = Removed::clone(&self.snapshot.removed);
        change(&mut removed);
        let snapshot = Snapshot { removed: Arc::new(removed), ..Snapshot::clone(&self.snapshot) };
        self.snapshot = Arc::new(snapshot);
        self.notes.is_stale = true;
    }

    /// The contents of the file, if it is time to write it.
    pub(super) fn take_due_notes(&mut self, now_ms: u64) -> Option<Vec<u8>> {
        if !self.notes.is_stale || self.notes.is_writing || now_ms < self.notes.due_ms {
            return None;
        }
        self.notes.is_stale = false;
        let tables = self.snapshot.version.tables().iter();
        let digests =
            tables.map(|table| ((table.number(), table.size()), table.known_digests().large()));
        let notes = Notes {
            disk: self.notes.disk?.0,
            picker: self.picker.clone(),
            removed: Removed::clone(&self.snapshot.removed),
            digests: digests.filter(|(_, logs)| !logs.is_empty()).collect(),
        };
        if notes.is_empty() && !self.notes.has_contents {
            return None;
        }
        let contents = notes.encode();
        self.notes.has_contents = true;
        self.notes.due_ms = now_ms.saturating_add(contents.len() as u64 / BYTES_PER_MS);
        (contents.len() <= small_file::SMALL_FILE_SIZE_MAX).then_some(contents)
    }

    /// Makes the notes durable before a stop.
    pub(crate) fn save_notes(&mut self) {
        if self.poisoned {
            return;
        }
        if let Some(contents) = self.take_due_notes(u64::MAX) {
            write(&self.space, &contents);
        }
        if self.notes.has_contents {
            _ = self.space.disk.sync_dir(&self.space.dir);
        }
    }
}

/// Replaces the file. If that fails, the old notes stay until the next change.
pub(super) fn write(space: &TableSpace, contents: &[u8]) {
    let TableSpace { disk, dir, .. } = space;
    let new = format!("{dir}/{NEW_NAME}");
    let written = disk
        .create(&new)
        .and_then(|file| {
            file.write_at(&small_file::encode(MAGIC, contents), 0)?;
            file.sync()
        })
        .and_then(|()| disk.rename(&new, &format!("{dir}/{NAME}")));
    if written.is_err() {
        _ = disk.remove(&new);
    }
}

#[cfg(test)]
mod tests {
    use starling_clock::{HybridTime, NodeId, Stamp};

    use super::*;

    #[test]
    fn notes_roundtrip_and_a_part_of_them_is_refused() {
        let (keyspace, digest) = (KeyspaceId(7), Digest { events: 2, hash: 0x0a0b });
        let greatest = Stamp::new(HybridTime::new(2000, 0), NodeId(1));
        let mut notes = Notes { disk: 9, ..Notes::default() };
        notes.picker.settled.insert(4, Settled { tombstones: true, versions: false });
        let retention = HistoryRetention { versions_max: Some(1), age_ms_max: None };
        notes.removed.of(LogId { keyspace, partition: 3 }, retention).digest = digest;
        notes.digests.insert((4, 500), vec![(3, LogDigest { keyspace, digest, greatest })]);
        let bytes = notes.encode();
        assert_eq!(Notes::decode(&bytes), Ok(notes));
        assert!((0..bytes.len()).all(|size| Notes::decode(&bytes[..size]).is_err()));
    }
}
