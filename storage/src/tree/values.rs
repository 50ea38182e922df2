//! Large payloads that stay in the segment of the write-ahead log that they came in. Tables name their
//! places, and merges move only those. See FORMAT.md, "Large values".
//!
//! Invariants:
//!
//! - The tree has a name of its own for such a segment (a hard link), from before the manifest names a
//!   table that uses it until no table does.
//! - A segment whose payloads are mostly gone is *sparse*. Its tables are rewritten with the rest in them,
//!   which bounds the space that is wasted.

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

/// The tree's name for the segment that begins with record `segment`.
pub(crate) fn path(dir: &str, segment: u64) -> String {
    format!("{dir}/{segment:020}{SUFFIX}")
}

/// The segment in a file name; `None` if it is another file.
pub(crate) fn number(name: &str) -> Option<u64> {
    let segment = name.strip_suffix(SUFFIX)?.parse().ok()?;
    (format!("{segment:020}{SUFFIX}") == name).then_some(segment)
}

/// Where a payload is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    /// The first record of its segment.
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

/// What a table has in one segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Share {
    /// Bytes of the payloads.
    pub(crate) bytes: u64,
    /// The segment is sparse once all tables together have fewer.
    pub(crate) least: u64,
}

/// Bytes of an entry in a table's list of segments.
const SHARE_SIZE: usize = 24;

/// The contents of a table's block of values.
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

/// The open segments, so that tables share the descriptors.
pub(crate) struct ValueFiles(Mutex<BTreeMap<u64, Weak<Segment>>>);

impl Default for ValueFiles {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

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
            open.retain(|_, file| 0 < file.strong_count());
        }
        open.insert(segment, Arc::downgrade(&opened));
        Ok(opened)
    }
}

/// Some segments, open, with what their owner has in each.
pub(crate) struct Values(pub(crate) BTreeMap<u64, (Share, Arc<Segment>)>);

impl Default for Values {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl Values {
    /// What these tables have.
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

    /// The sparse segments, if these are the values of all tables: the one with the fewest bytes left,
    /// and the next ones while all those bytes fit into `room`.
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

    /// An event of the table at `table`, with the payload that is at `place`.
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

/// The large payloads of a memtable, in a segment that has ended.
#[derive(Debug)]
pub(crate) struct Placeable {
    segment: u64,
    /// Its name in the write-ahead log, which keeps it until the memtable is flushed.
    path: String,
    least: u64,
    /// By internal key.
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

/// Decides for a flush or a merge where the payloads of its events go.
pub(crate) struct Placer {
    /// Of a flush.
    fresh: Option<Arc<Placeable>>,
    /// Whether the tree has a name for that segment.
    is_linked: bool,
    /// Of a merge: those of its inputs, and the ones among them to leave.
    sources: Values,
    sparse: BTreeSet<u64>,
    /// The body of the last event, if that was changed.
    body: Bytes,
}

impl Default for Placer {
    fn default() -> Self {
        let (sources, sparse) = (Values::default(), BTreeSet::new());
        Self { fresh: None, is_linked: false, sources, sparse, body: Bytes::new() }
    }
}

impl Placer {
    pub(crate) fn of_flush(fresh: Option<Arc<Placeable>>) -> Self {
        Self { fresh, ..Self::default() }
    }

    pub(crate) fn of_merge(sources: Values, sparse: BTreeSet<u64>) -> Self {
        Self { sources, sparse, ..Self::default() }
    }

    /// The event as the new table gets it, and the [`Share::least`] of its segment if it has a place.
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
                // An earlier try has left it.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                // The file system may have no links, or the directories may be on different ones.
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

    /// The segment that it has given a name.
    pub(crate) fn linked(&self) -> Option<u64> {
        self.fresh.as_ref().filter(|_| self.is_linked).map(|fresh| fresh.segment)
    }
}
