//! The change log: every event that this replica applied, in order, for consumers. See FORMAT.md,
//! "Change log".
//!
//! Invariants:
//!
//! - A change is written here only after its record in the write-ahead log is durable: after a
//!   crash the write-ahead log has whatever is missing here, never the reverse.
//! - While the change log shares the write-ahead log's segment, changes stay in that file and are
//!   not written a second time (`changes/sharing.rs`).
//! - Sequence numbers grow by one and are never reused. The newest segment is never removed, so the
//!   numbers continue after a restart.
//! - A repair may leave holes between segments. Reading a hole gives an [`Error::Gap`], just like
//!   reading changes that retention has removed.
//! - Each sealed segment has an index: its marks, the bounds of its stamps and its event ids. A
//!   missing or damaged index is rebuilt from its segment.
//! - The newest indexes have Bloom filters, so that a search for an absent event rarely reads them.
//!   An index from before the start gets its filter once it is searched often. Filters take 4 bytes
//!   per change, and at most 45 MiB in total.
//!
//! The change log has its own retention, which removes whole segments. Before a segment is removed,
//! its events are copied to the archives of their partitions' logs (`engine/space.rs`).

mod filter;
pub(crate) mod index;
mod reader;
mod sharing;
mod upkeep;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use starling_clock::Stamp;

pub(crate) use crate::dirs::CHANGES_DIR as DIR;
use crate::log::{
    FrameCache, FrameRef, GivenUp, LogKind, LogOptions, LogSegment, LogWrite, Record, RecordLog,
    Segment,
};
use crate::packed::Arrival;
use crate::tree::Address;
use crate::{Change, Config, Disk, Error, Event, RequestId, packed};
use filter::IndexFilter;
use index::{Ids, IndexHead, IndexPlace, StampBounds, read_index};
pub(crate) use reader::ChangeReader;
use starling_event::{Annotation, EventRef};
use starling_event::{DecodeError, EventId};

/// A segment is sealed at this many changes, however small they are, because its ids are held in
/// memory at 16 bytes each.
const SEGMENT_CHANGES_MAX: usize = 1 << 18;
/// A buffer of `log_buffer_bytes_max` is written in about this many writes.
pub(crate) const WRITES_PER_BUFFER: usize = 8;

/// A write job also syncs once this many buffers are unsynced. This bounds how long a commit waits
/// when the change log must be synced before the write-ahead log is truncated.
const BUFFERS_PER_SYNC: u64 = 4;

/// A search for a request's events covers the segments with stamps within this many milliseconds of
/// the request's, or within `request_age_ms` if that is longer.
const ATTEMPTS_WITHIN_MS: u64 = 60 * 60 * 1000;
/// A search for a request's events covers this many segments, newest first. It covers older ones only
/// until the traces of their requests are saved.
const SEGMENTS_SEARCHED_MAX: usize = 64;
/// This many of the newest indexes have filters. That includes some which are searched only because
/// their traces are still being saved.
const SEGMENTS_FILTERED_MAX: usize = SEGMENTS_SEARCHED_MAX + 8;
/// An index from before the start gets a Bloom filter after this many searches, which together cost
/// about as much as building the filter.
const SEARCHES_UNFILTERED_MAX: u64 = 512;

/// A sealed segment whose index is not written yet.
#[derive(Debug)]
struct Unindexed {
    head: IndexHead,
    /// The ids of the segment's changes, sorted.
    ids: Ids,
    /// Whether the segment was sealed while the time was unknown. The next background step then
    /// sets its time of sealing.
    is_undated: bool,
}

impl Unindexed {
    fn new(head: IndexHead, mut ids: Ids) -> Self {
        ids.sorted();
        Self { head, ids, is_undated: false }
    }
}

/// A sealed segment with an index.
struct Sealed {
    head: IndexHead,
    place: IndexPlace,
    /// How often the index file was searched.
    searches: AtomicU64,
    filter: Option<IndexFilter>,
}

impl Sealed {
    fn new(head: IndexHead, place: IndexPlace) -> Self {
        Self { head, place, searches: AtomicU64::new(0), filter: None }
    }
}

/// See the module documentation.
pub(crate) struct ChangeLog {
    disk: Arc<dyn Disk>,
    log: RecordLog,
    /// The indexed segments, by their first sequence number.
    sealed: BTreeMap<u64, Sealed>,
    /// The sealed segments that still need an index, oldest first.
    unindexed: VecDeque<Unindexed>,
    /// The sealed segments whose indexes could not be read, and must be rebuilt.
    damaged: Mutex<BTreeSet<u64>>,
    /// The ids of the changes after the last sealed segment. They need a lock because a lookup
    /// sorts them.
    open: Mutex<Ids>,
    /// When the newest segment was first seen with a change in it.
    opened_ms: Option<u64>,
    /// The greatest stamp of each sealed segment, for readers that seek by stamp.
    stamps: Arc<RwLock<BTreeMap<u64, Stamp>>>,
    /// The greatest stamp of the segments that were removed since the start.
    greatest_removed: Stamp,
    cache: Arc<FrameCache>,
    /// Changes are buffered until there are this many bytes, so that they compress well.
    write_bytes_min: usize,
    /// A job also syncs once this many bytes are unsynced.
    sync_bytes: u64,
    bytes_max: u64,
    age_ms_max: u64,
    /// See [`ATTEMPTS_WITHIN_MS`].
    attempts_within_ms: u64,
}

impl ChangeLog {
    /// Opens the change log, whose directory must exist.
    ///
    /// # Errors
    /// [`Error::Corrupt`], [`Error::NewerFormat`] or failed IO.
    pub(crate) fn open(disk: &Arc<dyn Disk>, config: &Config) -> Result<Self, Error> {
        let options = LogOptions {
            dir: DIR.to_owned(),
            kind: LogKind::Changes,
            salt: config.log_salt,
            segment_bytes_max: config.change_segment_bytes_max,
            start: 1,
        };
        let mut sealed = BTreeMap::new();
        let mut collected: BTreeMap<u64, Ids> = BTreeMap::new();
        let known = |segment: &Segment| {
            let Some((head, place, marks)) = read_index(&**disk, segment)? else { return Ok(None) };
            let entry = LogSegment { segment: segment.clone(), next: head.next, marks };
            sealed.insert(head.first, Sealed::new(head, place));
            Ok(Some(entry))
        };
        let visit = |first: u64, frame: FrameRef<'_>| {
            collect_ids(frame, collected.entry(first).or_insert_with(|| Ids::new(first)))
        };
        let log = RecordLog::open(disk, options, known, visit)?;
        let mut changes = Self {
            disk: Arc::clone(disk),
            log,
            sealed,
            unindexed: VecDeque::new(),
            damaged: Mutex::default(),
            open: Mutex::default(),
            opened_ms: None,
            stamps: Arc::default(),
            greatest_removed: Stamp::ZERO,
            cache: Arc::new(FrameCache::new(config.frame_cache_bytes())),
            write_bytes_min: config.log_buffer_bytes_max / WRITES_PER_BUFFER,
            sync_bytes: config.log_buffer_bytes_max as u64 * BUFFERS_PER_SYNC,
            bytes_max: config.change_bytes_max,
            age_ms_max: config.change_age_ms_max,
            attempts_within_ms: config.request_age_ms.max(ATTEMPTS_WITHIN_MS),
        };
        let active = changes.log.active_first();
        let open = active.and_then(|first| collected.remove(&first));
        changes.open = Mutex::new(open.unwrap_or_else(|| Ids::new(changes.log.next())));
        for (first, ids) in collected {
            let head = changes.head(first, 0, &ids);
            changes.unindexed.push_back(Unindexed::new(head, ids));
        }
        while !changes.unindexed.is_empty() {
            match changes.write_index() {
                Ok(()) => {}
                // The ids stay in memory until there is room for the index.
                Err(Error::Full { .. }) => break,
                Err(error) => return Err(error),
            }
        }
        changes.remove_orphans()?;
        let sealed = changes.sealed.values().map(|sealed| &sealed.head);
        let heads = sealed.chain(changes.unindexed.iter().map(|unindexed| &unindexed.head));
        *write(&changes.stamps) = heads.map(|head| (head.first, head.bounds.greatest)).collect();
        Ok(changes)
    }

    fn head(&self, first: u64, sealed_ms: u64, ids: &Ids) -> IndexHead {
        let size = self.log.with_segment(first, |entry| (entry.next, entry.segment.len));
        let (next, bytes) = size.expect("the segment is there");
        IndexHead { first, next, bytes, sealed_ms, bounds: ids.bounds }
    }

    /// Removes the indexes of segments that are gone, and the marker files of holes that are older
    /// than the first retained change.
    fn remove_orphans(&mut self) -> Result<(), Error> {
        let (first, _) = self.log.reader().range();
        let has_segment =
            |digits: &str| digits.parse().is_ok_and(|it: u64| self.sealed.contains_key(&it));
        for name in self.disk.list(DIR).map_err(Error::io("list", DIR))? {
            if name.strip_suffix(".ids").is_some_and(|digits| !has_segment(digits))
                || GivenUp::parse(&name).is_some_and(|hole| hole.end <= first)
            {
                let path = format!("{DIR}/{name}");
                self.disk.remove(&path).map_err(Error::io("remove", &path))?;
            }
        }
        Ok(())
    }

    /// The sequence number of the next change.
    pub(crate) fn next(&self) -> u64 {
        self.log.next()
    }

    /// The greatest stamp of the changes that were removed since the start.
    pub(crate) fn greatest_removed(&self) -> Stamp {
        self.greatest_removed
    }

    /// Bytes on disk and in memory.
    pub(crate) fn bytes(&self) -> u64 {
        let indexes: u64 = self.sealed.values().map(|sealed| sealed.place.end()).sum();
        self.log.bytes() + indexes
    }

    /// Bytes of memory in the filters of indexes.
    pub(crate) fn filter_bytes(&self) -> u64 {
        self.sealed.values().filter_map(|it| it.filter.as_ref()).map(IndexFilter::bytes).sum()
    }

    /// Bytes of memory in cached frames.
    pub(crate) fn cache_bytes(&self) -> u64 {
        self.cache.bytes()
    }

    /// Bytes waiting for the write-ahead log to be synced.
    pub(crate) fn staged_bytes(&self) -> usize {
        self.log.staged_bytes()
    }

    /// Bytes waiting to be written.
    pub(crate) fn pending_bytes(&self) -> usize {
        self.log.pending_bytes()
    }

    /// Adds the next change, which readers do not see until it is published. `change` is the
    /// encoding of `event` as in the write-ahead log.
    pub(crate) fn stage(&mut self, address: Address<'_>, event: &EventRef<'_>, change: &[u8]) {
        let hashes = hashes(event, || address.id_hash);
        unlocked(&mut self.open).take((hashes, event.stamp), self.log.next());
        self.log.stage(change);
    }

    /// Marks the changes staged so far as covered by the write-ahead log sync that is starting.
    pub(crate) fn set_aside(&mut self) {
        self.log.set_aside();
    }

    /// Publishes the changes set aside, now that their sync has completed.
    pub(crate) fn publish_aside(&mut self) {
        self.log.publish_aside();
    }

    /// Publishes all staged changes, now that the write-ahead log is synced.
    pub(crate) fn publish(&mut self) {
        self.log.publish();
    }

    /// Writes published changes if enough are buffered; returns whether it did. Until then they are
    /// in memory and in the write-ahead log.
    ///
    /// # Errors
    /// [`Error::Full`], [`Error::Io`]: nothing changed. [`Error::WriteFailed`]: the log is unusable
    /// until restart.
    pub(crate) fn write_out(&mut self) -> Result<bool, Error> {
        if self.log.pending_bytes() < self.write_bytes_min {
            return Ok(false);
        }
        self.log.write_out()
    }

    /// Whether a [`LogWrite`] is in progress.
    pub(crate) fn is_writing(&self) -> bool {
        self.log.is_writing()
    }

    /// Starts a background write if enough is buffered and no write is running. The write also
    /// syncs if many bytes are unsynced.
    ///
    /// # Errors
    /// As [`Self::write_out`].
    pub(crate) fn begin_write(&mut self) -> Result<Option<LogWrite>, Error> {
        if self.log.is_writing() || self.log.pending_bytes() < self.write_bytes_min {
            return Ok(None);
        }
        let mut write = self.log.begin_write()?;
        if let Some(write) = &mut write
            && self.sync_bytes <= self.log.unsynced_bytes()
        {
            write.with_sync();
        }
        Ok(write)
    }

    /// Completes a write started by [`Self::begin_write`].
    ///
    /// # Errors
    /// [`Error::Full`], [`Error::Io`]: nothing changed. [`Error::WriteFailed`]: the log is unusable
    /// until restart.
    pub(crate) fn finish_write(&mut self, write: LogWrite) -> Result<(), Error> {
        self.log.finish_write(write).map(|_| ())
    }

    /// Writes and syncs everything published.
    ///
    /// # Errors
    /// As [`Self::write_out`].
    pub(crate) fn sync(&mut self) -> Result<(), Error> {
        self.log.sync()
    }

    /// A reader for any thread.
    pub(crate) fn reader(&self) -> ChangeReader {
        let stamps = Arc::clone(&self.stamps);
        let cache = Arc::clone(&self.cache);
        ChangeReader { log: self.log.reader(), stamps, cache }
    }

    /// The latest change that applied this event, if there is one within retention. Costs a few
    /// small reads for each segment whose stamp bounds contain the event's.
    ///
    /// # Errors
    /// [`Error::Corrupt`] or a failed read.
    pub(crate) fn find(&self, id: EventId<'_>) -> Result<Option<u64>, Error> {
        self.find_by(id, id.hash(), u64::MAX)
    }

    /// As [`Self::find`], for an event that may be a batch, among the changes before `end`.
    ///
    /// # Errors
    /// As [`Self::find`].
    pub(crate) fn find_event(&self, event: &Event, end: u64) -> Result<Option<u64>, Error> {
        let hash = if event.is_batch() { event.request.hash() } else { event.id().hash() };
        self.find_by(event.id(), hash, end)
    }

    /// Whether a search for an event with this stamp has to read an index that has no filter.
    pub(crate) fn is_search_slow(&self, stamp: Stamp) -> bool {
        self.sealed.values().any(|it| it.filter.is_none() && it.head.bounds.contains(stamp))
    }

    fn find_by(&self, id: EventId<'_>, hash: u64, end: u64) -> Result<Option<u64>, Error> {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        let mut candidates = open.find(id.stamp, hash, end);
        drop(open);
        for Unindexed { head, ids, .. } in &self.unindexed {
            if head.first < end && head.bounds.contains(id.stamp) {
                candidates.extend(ids.search(hash));
            }
        }
        for (_, sealed) in self.sealed.range(..end) {
            if sealed.head.bounds.contains(id.stamp) {
                candidates.extend(self.find_in_index(sealed, hash)?);
            }
        }
        candidates.retain(|sequence| *sequence < end);
        if candidates.is_empty() {
            return Ok(None);
        }
        let reader = self.reader();
        let (_, published) = reader.range();
        // Try the latest change first: an event may be applied again after its log was dropped.
        candidates.sort_unstable();
        for sequence in candidates.into_iter().rev() {
            // An unpublished change cannot be read, so a matching hash counts as a match.
            if sequence >= published || reader.get(sequence)?.is_some_and(|it| it.event.id() == id)
            {
                return Ok(Some(sequence));
            }
        }
        Ok(None)
    }

    /// Changes of a sealed segment that may have this hash. An index that cannot be read is rebuilt
    /// by [`Self::work`].
    fn find_in_index(&self, sealed: &Sealed, hash: u64) -> Result<Vec<u64>, Error> {
        let Sealed { head, place, searches, filter } = sealed;
        if filter.as_ref().is_some_and(|filter| !filter.may_contain(hash)) {
            return Ok(Vec::new());
        }
        searches.fetch_add(1, Ordering::Relaxed);
        let found = place.find(&*self.disk, head, hash);
        found.inspect_err(|_| {
            let mut damaged = self.damaged.lock().unwrap_or_else(PoisonError::into_inner);
            damaged.insert(head.first);
        })
    }

    /// Builds the Bloom filter of one frequently searched index; returns whether any index needed
    /// one.
    fn build_filter(&mut self) -> bool {
        let mut recent = self.sealed.values_mut().rev().take(SEGMENTS_FILTERED_MAX);
        let Some(sealed) = recent.find(|it| {
            it.filter.is_none() && SEARCHES_UNFILTERED_MAX < it.searches.load(Ordering::Relaxed)
        }) else {
            return false;
        };
        *sealed.searches.get_mut() = 0;
        sealed.filter = sealed.place.filter(&*self.disk, &sealed.head).ok();
        if sealed.filter.is_none() {
            unlocked(&mut self.damaged).insert(sealed.head.first);
        }
        true
    }

    /// Reads the ids of a sealed segment again, and queues the segment for a new index.
    fn rebuild_index(&mut self, first: u64) -> Result<(), Error> {
        let Some(Sealed { head, .. }) = self.sealed.get(&first) else { return Ok(()) };
        let mut ids = Ids::new(first);
        self.reader().visit(first..head.next, |Change { sequence, event, .. }| {
            ids.take((hashes(&event.borrow(), || event.id().hash()), event.stamp), *sequence);
        })?;
        if let Some(Sealed { head, .. }) = self.sealed.remove(&first) {
            self.unindexed.push_back(Unindexed::new(head, ids));
        }
        Ok(())
    }

    /// The sequence numbers of the changes that may have this hash in the index. If `near` is
    /// given, sealed segments with distant stamps are skipped. The caller has the traces of the changes
    /// before `saved_to`, as far as it needs them.
    ///
    /// # Errors
    /// As [`Self::find`].
    pub(crate) fn candidates_of(
        &self,
        hash: u64,
        near: Option<Stamp>,
        saved_to: u64,
    ) -> Result<Vec<u64>, Error> {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        let mut candidates = open.candidates(hash);
        drop(open);
        for unindexed in &self.unindexed {
            candidates.extend(unindexed.ids.search(hash));
        }
        let is_near = |bounds: StampBounds| {
            near.is_none_or(|near| bounds.is_within(near, self.attempts_within_ms))
        };
        let sealed = self.sealed.values().rev().filter(|it| is_near(it.head.bounds));
        for (newer, sealed) in sealed.enumerate() {
            if SEGMENTS_SEARCHED_MAX <= newer && sealed.head.next <= saved_to {
                break;
            }
            candidates.extend(self.find_in_index(sealed, hash)?);
        }
        Ok(candidates)
    }
}

/// Adds the ids of a frame's changes.
fn collect_ids(frame: FrameRef<'_>, ids: &mut Ids) -> Result<(), Error> {
    for record in frame.records() {
        let change = record.and_then(|(sequence, change)| {
            let event = packed::change_in(change)?.1;
            Ok((sequence, hashes(&event, || event.id().hash()), event.stamp))
        });
        let (sequence, hashes, stamp) = change.map_err(|_| bad_record(DIR, 0))?;
        ids.take((hashes, stamp), sequence);
    }
    Ok(())
}

fn unlocked<T>(mutex: &mut Mutex<T>) -> &mut T {
    mutex.get_mut().unwrap_or_else(PoisonError::into_inner)
}

fn bad_record(file: &str, offset: u64) -> Error {
    Error::corrupt(file, offset, "record of the change log")
}

/// The two hashes under which the index lists a change: that of its event id, and that of its
/// request. The request alone identifies a batch, so a batch is listed under its producer instead
/// of its event id.
pub(crate) fn hashes(event: &EventRef<'_>, id_hash: impl FnOnce() -> u64) -> [u64; 2] {
    let is_batch = Annotation::of(event.attributes).role.is_batch();
    [if is_batch { producer_hash(event.request.client) } else { id_hash() }, event.request.hash()]
}

/// The hash under which the index lists all batches of a producer. It uses a sequence number that
/// no record has.
pub(crate) fn producer_hash(client: u64) -> u64 {
    RequestId { client, sequence: u64::MAX }.hash()
}

fn write<T>(lock: &RwLock<T>) -> std::sync::RwLockWriteGuard<'_, T> {
    lock.write().unwrap_or_else(PoisonError::into_inner)
}

/// Decodes the change in a record of the change log.
pub(crate) fn decode(record: &Record) -> Result<Change, DecodeError> {
    let (arrival, event) = packed::change(&record.payload)?;
    Ok(change(record.number, arrival, event))
}

pub(crate) fn change(sequence: u64, arrival: Arrival, event: Event) -> Change {
    let Arrival { provenance, previous, again } = arrival;
    Change { sequence, event, provenance, previous, again }
}
