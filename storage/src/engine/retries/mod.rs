//! [`RetryDetector`]: recognizes what this replica has applied before. Every query about an
//! earlier request is answered from one lookup, [`RetryDetector::find`].
//!
//! ```text
//! requests     the events that a request has made
//! batches      the batches of a producer
//! duplicates   copies of an event that the tree has dropped
//! trace        what is remembered of a change
//! last_writes  the traces of the newest changes, in memory
//! files        the traces of old segments of the change log, on disk
//! gaps         the requests that those files are known to lack
//! job, upkeep  saving, merging and removing those files
//! copies       the requests whose first attempt may still arrive
//! ```
//!
//! Invariants:
//!
//! - A request is found for at least `request_age_ms` after it was applied, whatever the change log
//!   drops, and across restarts.
//! - A trace has nothing of a value or of its headers, so an erasure need not touch it.
//! - A first attempt of a plain write costs no lookup. That of an ordered write reads no file of
//!   traces, except after a false positive of a filter.

mod batches;
pub(crate) mod copies;
mod duplicates;
mod files;
mod gaps;
mod job;
mod last_writes;
mod requests;
mod trace;
mod upkeep;

use std::cmp::Reverse;
use std::sync::Arc;

use starling_clock::{DiskId, Stamp};

use crate::changes::ChangeLog;
use crate::tree::Addresses;
use crate::{Config, Disk, Error, Event, Mode};
use batches::Batches;
pub(super) use batches::new_entries;
use copies::Copies;
use files::{Depth, TraceFiles};
pub(super) use job::TraceJob;
use last_writes::LastWrites;
pub use requests::Earlier;
#[cfg(test)]
pub(crate) use trace::TRACE_LAYOUT;
pub(super) use trace::key_hash;
use trace::{Trace, Wanted};

/// Maximum number of changes to read in a lookup that needs only the latest attempts.
const CHANGES_READ_MAX: usize = 16;

/// A query for [`RetryDetector::find`].
#[derive(Clone, Copy, Debug)]
struct Search {
    wanted: Wanted,
    /// A stamp close to the wanted ones. Segments with distant stamps are skipped.
    near: Option<Stamp>,
    /// Earlier changes do not count: their log was dropped since.
    first: u64,
    depth: Depth,
    /// How many changes are read at most, latest first. The search of a file of traces also stops
    /// once it has found this many.
    reads_max: usize,
}

impl Search {
    /// A search for the latest attempts.
    fn new(wanted: Wanted, near: Option<Stamp>, first: u64, depth: Depth) -> Self {
        Self { wanted, near, first, depth, reads_max: CHANGES_READ_MAX }
    }
}

/// See the module documentation.
pub(super) struct RetryDetector {
    last_writes: LastWrites,
    files: TraceFiles,
    /// Recent requests that arrived with `Mode::Again`.
    repeated: Copies,
    /// The requests of the newest events that arrived with `Mode::Copy`, and of events that arrived
    /// with `Mode::Again` before the last restart.
    copied: Copies,
    pub(super) batches: Batches,
    /// The first change since storage was opened.
    first_since_start: u64,
}

impl RetryDetector {
    /// All of `changes` must be published. `greatest` is an upper bound on the stamps of all stored
    /// events.
    ///
    /// # Errors
    /// A failed read.
    pub(super) fn open(
        (disk, disk_id): (&Arc<dyn Disk>, DiskId),
        config: &Config,
        changes: &ChangeLog,
        greatest: Stamp,
    ) -> Result<Self, Error> {
        Ok(Self {
            last_writes: LastWrites::default(),
            files: TraceFiles::open(disk, config, changes.next())?,
            repeated: Copies::default(),
            copied: Copies::recall(&**disk, disk_id, changes)?,
            batches: Batches::new(greatest),
            first_since_start: changes.next(),
        })
    }

    /// Saves the requests whose first attempt may still arrive. `end` is the next change.
    pub(super) fn save(&self, disk: &dyn Disk, disk_id: DiskId, end: u64) {
        self.copied.joined(&self.repeated).save(disk, disk_id, end);
    }

    /// Bytes on disk.
    pub(super) fn bytes(&self) -> u64 {
        self.files.bytes()
    }

    /// Bytes of memory in filters.
    pub(super) fn filter_bytes(&self) -> u64 {
        self.files.filter_bytes()
    }

    /// Notes how an event has arrived that a commit is about to apply.
    pub(super) fn note_planned(&mut self, event: &Event, mode: Mode) {
        match mode {
            Mode::Direct => {}
            Mode::Again => self.repeated.add(event.request, event.stamp),
            Mode::Copy => self.copied.add(event.request, event.stamp),
        }
    }

    /// Whether no other event of the request can be here. Even a first attempt may follow its
    /// retry, or a copy of the retry.
    pub(super) fn is_first(&self, event: &Event, mode: Mode) -> bool {
        mode == Mode::Direct
            && !self.repeated.contains(event.request)
            && !self.copied.contains(event.request)
    }

    /// Notes that `event`, whose key has this hash, has become change number `sequence`.
    pub(super) fn note_applied(&mut self, sequence: u64, event: &Event, key_hash: u64) {
        if event.is_batch() {
            self.batches.note_applied(event);
        }
        self.last_writes.push(Trace::new(sequence, event, key_hash));
    }

    /// Notes that the changes before `end` can be read from the change log.
    pub(super) fn note_published(&mut self, end: u64) {
        self.last_writes.trim(end);
    }

    /// Notes that the change log has dropped the changes before `end`.
    pub(super) fn note_dropped(&mut self, end: u64) {
        self.last_writes.note_dropped(end);
    }

    /// The traces of the wanted requests, in no order, and some of them twice. If there are many,
    /// the result has the latest to arrive and the greatest stamp. Costs a few small reads for each
    /// segment and file that may have any.
    ///
    /// # Errors
    /// [`Error::Corrupt`] or a failed read.
    fn find(&self, changes: &ChangeLog, search: Search) -> Result<Vec<Trace>, Error> {
        let Search { wanted, near, first, depth, reads_max } = search;
        let mut traces = self.find_dropped(wanted, depth, reads_max)?;
        let mut candidates = changes.candidates_of(wanted.hash(), near, self.files.saved_to())?;
        if !candidates.is_empty() {
            let reader = changes.reader();
            let (kept, end) = reader.range();
            candidates.retain(|sequence| first.max(kept) <= *sequence);
            candidates.sort_unstable_by_key(|sequence| Reverse(*sequence));
            let unpublished = candidates.partition_point(|sequence| end <= *sequence);
            let (unpublished, published) = candidates.split_at(unpublished);
            traces.extend(unpublished.iter().filter_map(|it| self.last_writes.get(*it)));
            let mut addresses = Addresses::default();
            for &sequence in published.iter().take(reads_max) {
                if let Some(change) = reader.get(sequence)? {
                    let trace = Trace::of(&change, &mut addresses);
                    traces.push(trace);
                    // Each change also stores the greatest stamp of the earlier attempts, which
                    // this loop may not reach.
                    traces.extend(change.again.map(|stamp| Trace { stamp, ..trace }));
                }
            }
        }
        traces.retain(|trace| first <= trace.change && wanted.requests().contains(&trace.request));
        Ok(traces)
    }

    /// The part of [`Self::find`] that does not depend on the change log.
    fn find_dropped(
        &self,
        wanted: Wanted,
        depth: Depth,
        enough: usize,
    ) -> Result<Vec<Trace>, Error> {
        let mut traces = self.files.find(wanted, depth, enough)?;
        traces.extend(self.last_writes.dropped(&wanted.requests()));
        Ok(traces)
    }
}
