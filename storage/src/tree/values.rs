//! Large payloads stay in the write-ahead log segment to which they were first written. Tables
//! store only their locations (*places*), so merges do not copy the payloads. See FORMAT.md, "Large
//! values".
//!
//! Invariants:
//!
//! - The tree has its own hard link to such a segment. The link is created before the manifest
//!   lists a table that uses the segment, and stays until no table uses it.
//! - A segment is *sparse* if most of its payloads are no longer in use. The tables that point to
//!   it are then rewritten with the remaining payloads inline, which bounds the wasted space.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use bytes::Bytes;

use super::run_writer::TableSpace;
use super::stored::{Stored, StoredRef};
use super::table::Table;
use crate::log::{LogKind, Segment, Stretch};
use crate::{Disk, Error};
use starling_event::{array, put_array};

const SUFFIX: &str = ".values";

/// The path of the tree's link to the segment that begins with record `segment`.
pub(crate) fn path(dir: &str, segment: u64) -> String {
    format!("{dir}/{segment:020}{SUFFIX}")
}

/// Parses the segment number from the file name of a link; `None` for any other file.
pub(crate) fn number(name: &str) -> Option<u64> {
    let segment = name.strip_suffix(SUFFIX)?.parse().ok()?;
    (format!("{segment:020}{SUFFIX}") == name).then_some(segment)
}

/// Where a payload is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    /// The number of the segment's first record.
    pub(crate) segment: u64,
    pub(crate) payload: Stretch,
}

impl Place {
    /// Encoded size in bytes.
    pub(crate) const SIZE: usize = 8 + Stretch::SIZE;

    fn to_bytes(self) -> [u8; Self::SIZE] {
        let mut bytes = [0; Self::SIZE];
        put_array(&mut bytes, 0, self.segment.to_le_bytes());
        put_array(&mut bytes, 8, self.payload.to_bytes());
        bytes
    }

    pub(crate) fn from_bytes(bytes: &[u8; Self::SIZE]) -> Self {
        let payload = Stretch::from_bytes(&array(bytes, 8));
        Self { segment: u64::from_le_bytes(array(bytes, 0)), payload }
    }

    /// Bytes of the payload.
    pub(crate) fn size(self) -> usize {
        self.payload.length as usize
    }
}

/// How much of one segment a table uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Share {
    /// Bytes of the payloads.
    pub(crate) bytes: u64,
    /// The segment is sparse once all tables together use fewer bytes of it than this.
    pub(crate) least: u64,
}

/// Bytes of an entry in a table's list of segments.
const SHARE_SIZE: usize = 24;

/// Encodes a table's block of values, which lists the segments that the table uses.
pub(crate) fn encode_shares(shares: &BTreeMap<u64, Share>) -> Vec<u8> {
    let fields = shares.iter().flat_map(|(segment, share)| [*segment, share.bytes, share.least]);
    fields.flat_map(u64::to_le_bytes).collect()
}

/// The reverse of [`encode_shares`]; `None` if the bytes are malformed.
pub(crate) fn decode_shares(bytes: &[u8]) -> Option<BTreeMap<u64, Share>> {
    let (entries, []) = bytes.as_chunks::<SHARE_SIZE>() else { return None };
    let decode = |entry: &[u8; SHARE_SIZE]| {
        let field = |at| u64::from_le_bytes(array(entry, at));
        (field(0), Share { bytes: field(8), least: field(16) })
    };
    Some(entries.iter().map(decode).collect())
}

/// The open segments, so that all tables share one file descriptor for each.
#[derive(Default)]
pub(crate) struct ValueFiles(Mutex<BTreeMap<u64, Weak<Segment>>>);

impl ValueFiles {
    /// # Errors
    /// [`Error::Missing`], [`Error::Corrupt`], [`Error::NewerFormat`], or [`Error::Io`].
    pub(crate) fn open(
        &self,
        disk: &dyn Disk,
        dir: &str,
        segment: u64,
    ) -> Result<Arc<Segment>, Error> {
        let mut open = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = open.get(&segment).and_then(Weak::upgrade) {
            return Ok(known);
        }
        let path = path(dir, segment);
        let file = disk.open_read(&path).map_err(Error::io("open", &path))?;
        let opened = Arc::new(Segment::of_file(file, path, LogKind::Shared, segment)?);
        if open.len().is_power_of_two() {
            open.retain(|_, file| file.strong_count() > 0);
        }
        open.insert(segment, Arc::downgrade(&opened));
        Ok(opened)
    }
}

/// The open segments that one or more tables use, each with the share in use.
#[derive(Default)]
pub(crate) struct Values(pub(crate) BTreeMap<u64, (Share, Arc<Segment>)>);

impl Values {
    /// Adds up the shares of these tables.
    pub(crate) fn of(tables: &[Arc<Table>]) -> Self {
        let mut all = Self::default();
        for (segment, (share, file)) in tables.iter().flat_map(|table| &table.values().0) {
            let none = || (Share { bytes: 0, ..*share }, Arc::clone(file));
            let (sum, _) = all.0.entry(*segment).or_insert_with(none);
            sum.bytes = sum.bytes.saturating_add(share.bytes);
        }
        all
    }

    /// Bytes of the payloads.
    pub(crate) fn bytes(&self) -> u64 {
        self.0.values().fold(0, |sum, (share, _)| sum.saturating_add(share.bytes))
    }

    /// Bytes of the files.
    pub(crate) fn file_bytes(&self) -> u64 {
        self.0.values().map(|(_, file)| file.len).sum()
    }

    /// Selects sparse segments to empty: the one with the fewest live bytes, and then further ones
    /// as long as all their live bytes fit into `room`. `self` must cover all tables.
    pub(crate) fn sparse(&self, room: impl FnOnce() -> u64) -> BTreeSet<u64> {
        let sparse = self.0.iter().filter(|(_, (share, _))| share.bytes < share.least);
        let mut sparse: Vec<_> =
            sparse.map(|(segment, (share, _))| (share.bytes, *segment)).collect();
        sparse.sort_unstable();
        let mut room = sparse.first().map(|(bytes, _)| room().max(*bytes));
        let fitting = sparse.into_iter().map_while(|(bytes, segment)| {
            room = room?.checked_sub(bytes);
            room.map(|_| segment)
        });
        fitting.collect()
    }

    /// Reads the payload at `place`, and returns `stored` with that payload. `table` names the
    /// table in errors.
    ///
    /// # Errors
    /// [`Error::Corrupt`] or a failed read.
    pub(crate) fn read(
        &self,
        table: &str,
        stored: StoredRef<'_>,
        place: Place,
    ) -> Result<Stored, Error> {
        let unknown = || Error::corrupt(table, 0, "the place of a large value");
        let (_, file) = self.0.get(&place.segment).ok_or_else(unknown)?;
        Ok(stored.with_payload(file.stretch(place.payload)?))
    }
}

/// The locations of a memtable's large payloads in a sealed segment.
#[derive(Debug)]
pub(crate) struct Placeable {
    segment: u64,
    /// The segment's path in the write-ahead log, which keeps the file until the memtable is
    /// flushed.
    path: String,
    least: u64,
    /// The location of each payload, by internal key.
    payloads: BTreeMap<Vec<u8>, Stretch>,
}

impl Placeable {
    /// `None` if the segment would soon be sparse: see [`Share::least`].
    pub(crate) fn new(
        segment: u64,
        path: String,
        least: u64,
        payloads: BTreeMap<Vec<u8>, Stretch>,
    ) -> Option<Self> {
        let bytes: u64 = payloads.values().map(|payload| u64::from(payload.length)).sum();
        (least + least / 3 < bytes).then_some(Self { segment, path, least, payloads })
    }
}

/// Decides, for a flush or a merge, whether each payload goes into the table or stays in its
/// segment.
#[derive(Default)]
pub(crate) struct Placer {
    /// In a flush: the payloads that may stay in their segment.
    fresh: Option<Arc<Placeable>>,
    /// Whether the tree has linked the segment of `fresh`.
    is_linked: bool,
    /// In a merge: the segments that the input tables use. Payloads are moved out of those in
    /// `sparse`.
    sources: Values,
    sparse: BTreeSet<u64>,
    /// A buffer for the body of the last event, if that body had to be changed.
    body: Bytes,
}

impl Placer {
    pub(crate) fn of_flush(fresh: Option<Arc<Placeable>>) -> Self {
        Self { fresh, ..Self::default() }
    }

    pub(crate) fn of_merge(sources: Values, sparse: BTreeSet<u64>) -> Self {
        Self { sources, sparse, ..Self::default() }
    }

    /// Returns the event as the new table should store it. If its payload stays in a segment, also
    /// returns that segment's [`Share::least`], and otherwise 0.
    ///
    /// # Errors
    /// [`Error::Corrupt`] or a failed read.
    #[inline]
    pub(crate) fn pass<'a>(
        &'a mut self,
        space: &TableSpace,
        internal: &[u8],
        stored: StoredRef<'a>,
    ) -> Result<(StoredRef<'a>, u64), Error> {
        if let Some(place) = stored.place() {
            let source = self.sources.0.get(&place.segment);
            if let Some((share, _)) = source.filter(|_| !self.sparse.contains(&place.segment)) {
                return Ok((stored, share.least));
            }
            self.body = self.sources.read("a table in a merge", stored, place)?.body;
            return Ok((StoredRef::new(stored.kind, stored.request, &self.body), 0));
        }
        let size = stored.split().1.len();
        let found = self.fresh.as_ref().and_then(|it| Some((it, *it.payloads.get(internal)?)));
        let Some((fresh, payload)) = found.filter(|(_, it)| it.length as usize == size) else {
            return Ok((stored, 0));
        };
        if !self.is_linked {
            let path = path(&space.dir, fresh.segment);
            match space.disk.link(&fresh.path, &path) {
                Ok(()) => {}
                // An earlier attempt has created the link.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                // Store the payloads in the table instead. The file system may not support hard
                // links, or the two directories may be on different file systems.
                Err(_) => {
                    self.fresh = None;
                    return Ok((stored, 0));
                }
            }
            self.is_linked = true;
        }
        let place = Place { segment: fresh.segment, payload }.to_bytes();
        self.body = [&stored.body[..stored.body.len() - size], &place].concat().into();
        Ok((StoredRef { body: &self.body, is_placed: true, ..stored }, fresh.least))
    }

    /// The segment that this placer has linked, if any.
    pub(crate) fn linked(&self) -> Option<u64> {
        self.fresh.as_ref().filter(|_| self.is_linked).map(|fresh| fresh.segment)
    }
}
