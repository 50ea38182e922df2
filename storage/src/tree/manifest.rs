//! The manifest: lists the tables, the position in the write-ahead log up to which they hold
//! everything, and the floors under which tombstones were dropped. See `FORMAT.md`, "Manifest".
//!
//! Invariants:
//!
//! - An edit is one record, and so atomic.
//! - An edit takes effect once [`Manifest::append`] returns: it is synced by then. Tables it adds
//!   are synced before, tables it removes are deleted after.
//! - The floor under which a merge dropped a tombstone is in the same edit as the merge.
//! - Logs are dropped by one edit, which lists the tables with events of them at that moment.
//! - Only the last record can be torn by a crash, and is then truncated. Anything else that does
//!   not parse is damage.
//! - Rewriting creates a new file and renames it: the name always refers to a complete manifest.
//!
//! A flipped bit in the very last record looks like a torn write. It is still detected: the edit's
//! inputs are gone ([`Error::Missing`]), or the write-ahead log starts after the flushed position,
//! which its owner checks.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use starling_clock::Stamp;
use starling_event::{DecodeError, LogId, Reader, array};

use crate::disk::{Disk, OpenFile};
use crate::error::Error;
use crate::lsn::Lsn;
use crate::tree::sync_failed;

/// Bytes before the first record.
pub(crate) const HEADER_SIZE: usize = 16;
/// The first bytes of a manifest.
pub(crate) const MAGIC: [u8; 8] = *b"STARLMAN";
/// The format version written, and the only one read.
pub(crate) const VERSION: u32 = 1;
/// Bytes of a record before its edit.
pub(crate) const RECORD_HEADER_SIZE: usize = 16;
/// A longer manifest is damaged, as it is rewritten long before.
const FILE_SIZE_MAX: u64 = 1 << 28;
/// A manifest this long is rewritten, if that makes it much shorter.
const REWRITE_SIZE: u64 = 64 << 10;

/// Bytes of a dropped log, and of a log that is hidden in a table.
const DROP_SIZE: usize = 28;
const PLACE_SIZE: usize = 20;

const BAD_COUNTS: DecodeError = DecodeError::Corrupt("counts of an edit");

const NAME: &str = "MANIFEST";
const NEW_NAME: &str = "MANIFEST.new";

/// Field name, offset, size of a record's fixed part: the table of `FORMAT.md`, which a test
/// compares.
#[cfg(test)]
pub(crate) const RECORD_LAYOUT: [(&str, usize, usize); 8] = [
    ("crc", 0, 4),
    ("length", 4, 4),
    ("sequence", 8, 8),
    ("flushed", 16, 8),
    ("next table", 24, 8),
    ("removed", 32, 4),
    ("added", 36, 4),
    ("floors", 40, 4),
];

/// A table's entry in the manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TableEntry {
    pub(crate) number: u64,
    /// Tables of one run have disjoint key ranges.
    pub(crate) run: u64,
    /// Size of the file, in bytes.
    pub(crate) size: u64,
}

/// The latest drop of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Dropped {
    /// Records of the write-ahead log up to this one no longer count for it.
    pub(crate) up_to: Lsn,
    /// Events of changes before this one are gone.
    pub(crate) changes: u64,
}

/// A change to the set of tables.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Edit {
    /// Every event of log records up to this one is in tables.
    pub(crate) flushed: Lsn,
    /// Table numbers from this one on are unused.
    pub(crate) next_table: u64,
    pub(crate) removed: Vec<u64>,
    pub(crate) added: Vec<TableEntry>,
    /// Tombstones below these were dropped by this edit, by partition.
    pub(crate) floors: BTreeMap<u32, Stamp>,
    /// Logs dropped by this edit.
    pub(crate) dropped: BTreeMap<LogId, Dropped>,
    /// Tables, with dropped logs in them.
    pub(crate) hidden: BTreeSet<(u64, LogId)>,
}

/// The sum of all edits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) flushed: Lsn,
    pub(crate) next_table: u64,
    pub(crate) tables: BTreeMap<u64, TableEntry>,
    /// By partition: tombstones below may be gone, so no event at or below may be accepted.
    pub(crate) floors: BTreeMap<u32, Stamp>,
    /// By log: its latest drop.
    pub(crate) dropped: BTreeMap<LogId, Dropped>,
    /// Tables, with logs in them whose events are gone.
    pub(crate) hidden: BTreeSet<(u64, LogId)>,
}

impl State {
    /// Applies an edit; `None` if it does not fit: it removes a missing table, adds an existing
    /// one, or moves backwards.
    fn apply(&mut self, edit: &Edit) -> Option<()> {
        if edit.flushed < self.flushed || edit.next_table < self.next_table {
            return None;
        }
        for number in &edit.removed {
            self.tables.remove(number)?;
            self.hidden.retain(|(table, _)| table != number);
        }
        for entry in &edit.added {
            let fresh = entry.number < edit.next_table
                && self.tables.insert(entry.number, *entry).is_none();
            fresh.then_some(())?;
        }
        for (partition, floor) in &edit.floors {
            let known = self.floors.entry(*partition).or_insert(*floor);
            *known = (*known).max(*floor);
        }
        self.dropped.extend(&edit.dropped);
        for hidden in &edit.hidden {
            self.tables.contains_key(&hidden.0).then_some(())?;
            self.hidden.insert(*hidden);
        }
        self.flushed = edit.flushed;
        self.next_table = edit.next_table;
        Some(())
    }

    /// The last log record that is known to exist.
    pub(crate) fn log_end(&self) -> Lsn {
        let dropped = self.dropped.values().map(|dropped| dropped.up_to);
        dropped.fold(self.flushed, Lsn::max)
    }

    fn snapshot(&self) -> Edit {
        Edit {
            flushed: self.flushed,
            next_table: self.next_table,
            removed: Vec::new(),
            added: self.tables.values().copied().collect(),
            floors: self.floors.clone(),
            dropped: self.dropped.clone(),
            hidden: self.hidden.clone(),
        }
    }
}

impl Edit {
    /// Appends the edit as record `sequence`.
    pub(crate) fn encode(&self, sequence: u64, out: &mut Vec<u8>) {
        let count = |items: usize| u32::try_from(items).expect("fewer tables than 2^32");
        let start = out.len();
        out.extend_from_slice(&[0; 8]);
        out.extend_from_slice(&sequence.to_le_bytes());
        out.extend_from_slice(&self.flushed.0.to_le_bytes());
        out.extend_from_slice(&self.next_table.to_le_bytes());
        out.extend_from_slice(&count(self.removed.len()).to_le_bytes());
        out.extend_from_slice(&count(self.added.len()).to_le_bytes());
        out.extend_from_slice(&count(self.floors.len()).to_le_bytes());
        for number in &self.removed {
            out.extend_from_slice(&number.to_le_bytes());
        }
        for entry in &self.added {
            out.extend_from_slice(&entry.number.to_le_bytes());
            out.extend_from_slice(&entry.run.to_le_bytes());
            out.extend_from_slice(&entry.size.to_le_bytes());
        }
        for (partition, floor) in &self.floors {
            out.extend_from_slice(&partition.to_le_bytes());
            out.extend_from_slice(&floor.to_bytes());
        }
        if !self.dropped.is_empty() || !self.hidden.is_empty() {
            self.encode_dropped(out);
        }
        let length = count(out.len() - start - RECORD_HEADER_SIZE);
        out[start + 4..start + 8].copy_from_slice(&length.to_le_bytes());
        let crc = crc32c::crc32c(&out[start + 4..]);
        out[start..start + 4].copy_from_slice(&crc.to_le_bytes());
    }

    fn encode_dropped(&self, out: &mut Vec<u8>) {
        let count = |items: usize| u32::try_from(items).expect("fewer than 2^32");
        out.extend_from_slice(&count(self.dropped.len()).to_le_bytes());
        out.extend_from_slice(&count(self.hidden.len()).to_le_bytes());
        for (log, Dropped { up_to, changes }) in &self.dropped {
            put_log(*log, out);
            out.extend_from_slice(&up_to.0.to_le_bytes());
            out.extend_from_slice(&changes.to_le_bytes());
        }
        for (table, log) in &self.hidden {
            out.extend_from_slice(&table.to_le_bytes());
            put_log(*log, out);
        }
    }

    fn decode_dropped(&mut self, from: &mut Reader<'_>) -> Result<(), DecodeError> {
        let (dropped, hidden) = (from.u32()? as usize, from.u32()? as usize);
        for _ in 0..dropped {
            let log = from.log()?;
            self.dropped.insert(log, Dropped { up_to: Lsn(from.u64()?), changes: from.u64()? });
        }
        for _ in 0..hidden {
            self.hidden.insert((from.u64()?, from.log()?));
        }
        let are_distinct = self.dropped.len() == dropped && self.hidden.len() == hidden;
        if are_distinct && (dropped > 0 || hidden > 0) { Ok(()) } else { Err(BAD_COUNTS) }
    }

    /// Decodes the payload of a record with a valid checksum.
    fn decode(payload: &[u8]) -> Result<Self, DecodeError> {
        let mut from = Reader(payload);
        let (flushed, next_table) = (Lsn(from.u64()?), from.u64()?);
        let (removed, added, floors) = (from.u32()?, from.u32()?, from.u32()?);
        let mut edit = Self { flushed, next_table, ..Self::default() };
        for _ in 0..removed {
            edit.removed.push(from.u64()?);
        }
        for _ in 0..added {
            let (number, run, size) = (from.u64()?, from.u64()?, from.u64()?);
            edit.added.push(TableEntry { number, run, size });
        }
        for _ in 0..floors {
            edit.floors.insert(from.u32()?, from.stamp()?);
        }
        if !from.0.is_empty() {
            edit.decode_dropped(&mut from)?;
        }
        if edit.floors.len() == floors as usize { from.end(edit) } else { Err(BAD_COUNTS) }
    }
}

/// An open manifest.
pub(crate) struct Manifest {
    dir: String,
    path: String,
    file: OpenFile,
    state: State,
    /// Sequence and offset of the next record.
    sequence: u64,
    end: u64,
    /// Whether a write or sync had an unknown outcome: nothing can be made durable any more.
    poisoned: bool,
}

impl Manifest {
    /// Opens the manifest in `dir`, or creates it if there are no tables.
    ///
    /// # Errors
    /// [`Error::Missing`] if there are tables but no manifest, [`Error::Corrupt`],
    /// [`Error::NewerFormat`], [`Error::Io`].
    pub(crate) fn open(disk: &dyn Disk, dir: &str) -> Result<Self, Error> {
        let path = format!("{dir}/{NAME}");
        if disk.exists(&path).map_err(Error::io("find", &path))? {
            return Self::recover(disk, dir, path);
        }
        let names = disk.list(dir).map_err(Error::io("list", dir))?;
        if names.iter().any(|name| super::table::number(name).is_some()) {
            return Err(Error::Missing { file: path });
        }
        let state = State { next_table: 1, ..State::default() };
        let (file, end) = write_new(disk, dir, &path, &state)?;
        Ok(Self { dir: dir.to_owned(), path, file, state, sequence: 2, end, poisoned: false })
    }

    fn recover(disk: &dyn Disk, dir: &str, path: String) -> Result<Self, Error> {
        let (file, bytes) = read_file(disk.open(&path), &path)?;
        let (state, sequence, end) = replay(&bytes, &path)?;
        if end < bytes.len() {
            file.truncate(end as u64).map_err(Error::io("truncate", &path))?;
        }
        // An earlier process may not have synced its last record, which decides what files are
        // removed. If its sync failed, another one does nothing: the system takes the bytes for
        // written, though they are only in memory.
        file.write_at(&bytes[..end], 0).map_err(write_failed(&path))?;
        file.sync().map_err(sync_failed(&path))?;
        let dir = dir.to_owned();
        Ok(Self { dir, path, file, state, sequence, end: end as u64, poisoned: false })
    }

    /// The current state.
    pub(crate) fn state(&self) -> &State {
        &self.state
    }

    /// Makes an edit durable.
    ///
    /// # Errors
    /// [`Error::WriteFailed`]: the outcome is unknown, and all later edits fail with
    /// [`Error::Poisoned`]. After any other error the edit has not happened and should be retried.
    /// A crash before that may still bring it about, so keep the tables it adds and removes until
    /// then.
    ///
    /// # Panics
    /// If the edit does not fit the state.
    pub(crate) fn append(&mut self, disk: &dyn Disk, edit: &Edit) -> Result<(), Error> {
        if self.poisoned {
            return Err(Error::Poisoned);
        }
        let mut state = self.state.clone();
        state.apply(edit).expect("an edit of what is there");
        let result = if self.is_long() { self.rewrite(disk, &state) } else { self.write(edit) };
        self.poisoned = matches!(result, Err(Error::WriteFailed { .. }));
        result?;
        self.state = state;
        Ok(())
    }

    fn write(&mut self, edit: &Edit) -> Result<(), Error> {
        let mut bytes = Vec::new();
        edit.encode(self.sequence, &mut bytes);
        self.file.write_at(&bytes, self.end).map_err(write_failed(&self.path))?;
        self.file.sync().map_err(sync_failed(&self.path))?;
        self.sequence += 1;
        self.end += bytes.len() as u64;
        Ok(())
    }

    fn rewrite(&mut self, disk: &dyn Disk, state: &State) -> Result<(), Error> {
        let (file, end) = write_new(disk, &self.dir, &self.path, state)?;
        self.file = file;
        self.sequence = 2;
        self.end = end;
        Ok(())
    }

    fn is_long(&self) -> bool {
        let entries = 24 * self.state.tables.len()
            + 20 * self.state.floors.len()
            + DROP_SIZE * self.state.dropped.len()
            + PLACE_SIZE * self.state.hidden.len();
        let snapshot = HEADER_SIZE + RECORD_HEADER_SIZE + 28 + entries;
        REWRITE_SIZE.max(4 * snapshot as u64) < self.end
    }
}

/// Reads the whole file and checks its header.
fn read_file(opened: io::Result<OpenFile>, path: &str) -> Result<(OpenFile, Vec<u8>), Error> {
    let file = opened.map_err(Error::io("open", path))?;
    let size = file.len().map_err(Error::io("measure", path))?;
    if FILE_SIZE_MAX < size {
        return Err(Error::corrupt(path, FILE_SIZE_MAX, "the manifest is too long"));
    }
    let mut bytes = vec![0; usize::try_from(size).expect("bounded by FILE_SIZE_MAX")];
    let read = file.read_full_at(&mut bytes, 0).map_err(Error::io("read", path))?;
    bytes.truncate(read);
    check_header(&bytes, path)?;
    Ok((file, bytes))
}

/// Reads the manifest without changing it; returns its state, the end of its valid part, and its
/// size.
///
/// # Errors
/// As [`Manifest::open`].
pub(crate) fn inspect(disk: &dyn Disk, dir: &str) -> Result<(State, u64, u64), Error> {
    let path = format!("{dir}/{NAME}");
    let (_, bytes) = read_file(disk.open_read(&path), &path)?;
    let (state, _, end) = replay(&bytes, &path)?;
    Ok((state, end as u64, bytes.len() as u64))
}

/// Replaces the manifest durably with one that holds only `state`.
///
/// # Errors
/// [`Error::Full`], [`Error::Io`]: it is unchanged. [`Error::WriteFailed`]: it is the old or the
/// new one.
pub(crate) fn replace(disk: &dyn Disk, dir: &str, state: &State) -> Result<(), Error> {
    write_new(disk, dir, &format!("{dir}/{NAME}"), state).map(drop)
}

/// Whether this is the name of a file left by an interrupted rewrite.
pub(crate) fn is_leftover(name: &str) -> bool {
    name == NEW_NAME
}

/// Writes `state` to a new file and renames it to `path`.
fn write_new(
    disk: &dyn Disk,
    dir: &str,
    path: &str,
    state: &State,
) -> Result<(OpenFile, u64), Error> {
    let mut bytes = Vec::new();
    encode_header(&mut bytes);
    state.snapshot().encode(1, &mut bytes);
    let new_path = format!("{dir}/{NEW_NAME}");
    if disk.exists(&new_path).map_err(Error::io("find", &new_path))? {
        disk.remove(&new_path).map_err(Error::io("remove", &new_path))?;
    }
    let file = disk.create(&new_path).map_err(Error::io("create", &new_path))?;
    file.write_at(&bytes, 0).map_err(write_failed(&new_path))?;
    file.sync().map_err(sync_failed(&new_path))?;
    disk.rename(&new_path, path).map_err(write_failed(path))?;
    disk.sync_dir(dir).map_err(sync_failed(dir))?;
    Ok((file, bytes.len() as u64))
}

pub(crate) fn encode_header(out: &mut Vec<u8>) {
    out.extend_from_slice(&MAGIC);
    out.extend_from_slice(&VERSION.to_le_bytes());
    out.extend_from_slice(&crc32c::crc32c(&out[out.len() - 12..]).to_le_bytes());
}

fn check_header(bytes: &[u8], path: &str) -> Result<(), Error> {
    let damaged = || Error::corrupt(path, 0, "the manifest's header");
    let header = bytes.first_chunk::<HEADER_SIZE>().ok_or_else(damaged)?;
    let version = u32::from_le_bytes(array(header, 8));
    let crc = u32::from_le_bytes(array(header, 12));
    if header[..8] != MAGIC || crc != crc32c::crc32c(&header[..12]) {
        return Err(damaged());
    }
    if version != VERSION {
        let file = path.to_owned();
        return Err(Error::NewerFormat { file, found: version, supported: VERSION });
    }
    Ok(())
}

/// Applies the records in order. Returns the state, and the sequence and offset of the next record.
fn replay(bytes: &[u8], path: &str) -> Result<(State, u64, usize), Error> {
    let mut state = State::default();
    let (mut sequence, mut at) = (1, HEADER_SIZE);
    while at < bytes.len() {
        let Some((found, payload)) = record(&bytes[at..]).filter(|record| record.0 == sequence)
        else {
            // The first record was written before the file got its name, so it cannot be torn.
            if sequence == 1 || has_record_after(&bytes[at..], sequence) {
                return Err(Error::corrupt(path, at as u64, "a manifest record"));
            }
            return Ok((state, sequence, at));
        };
        let applied = Edit::decode(payload).ok().and_then(|edit| state.apply(&edit));
        applied.ok_or_else(|| Error::corrupt(path, at as u64, "a manifest edit"))?;
        at += RECORD_HEADER_SIZE + payload.len();
        sequence = found + 1;
    }
    if sequence == 1 {
        return Err(Error::corrupt(path, at as u64, "a manifest without records"));
    }
    Ok((state, sequence, at))
}

/// Sequence and payload of the record at the start of `bytes`.
fn record(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let mut from = Reader(bytes);
    let (crc, length) = (from.u32().ok()?, from.u32().ok()? as usize);
    let (sequence, payload) = (from.u64().ok()?, from.take(length).ok()?);
    (crc32c::crc32c(&bytes[4..RECORD_HEADER_SIZE + length]) == crc).then_some((sequence, payload))
}

/// Whether `bytes` holds a valid record with a higher sequence. If so, earlier bytes were not torn
/// by a crash, as records are synced one by one.
fn has_record_after(bytes: &[u8], sequence: u64) -> bool {
    (1..bytes.len()).any(|at| {
        let found = Reader(bytes.get(at + 8..).unwrap_or_default()).u64();
        let plausible = found.is_ok_and(|found| sequence < found && found - sequence < 1 << 20);
        plausible && record(&bytes[at..]).is_some()
    })
}

/// For `map_err`: a failed write. Only a full disk leaves a known state, so that the write may be
/// repeated.
fn write_failed(file: &str) -> impl FnOnce(io::Error) -> Error {
    move |source| match source.kind() {
        io::ErrorKind::StorageFull => Error::Full { file: file.to_owned() },
        _ => Error::WriteFailed { operation: "write", file: file.to_owned(), source },
    }
}

fn put_log(log: LogId, out: &mut Vec<u8>) {
    out.extend_from_slice(&log.keyspace.0.to_le_bytes());
    out.extend_from_slice(&log.partition.to_le_bytes());
}
