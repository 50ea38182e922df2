//! [`CompactionFilter`] writes a sorted stream of events to a run of tables, and leaves out the
//! events that may be dropped. Flushes and merges use it.
//!
//! Invariants:
//!
//! - Internal keys arrive in ascending order, and are written in that order.
//! - The [`DropRules`] are fixed when the stream begins.
//! - The output has no event of a dropped keyspace, and no erased value.
//! - Every dropped tombstone was below the floor reported for its partition.
//! - An erased put is kept as a put would be, although it is stored as a tombstone. While it is the
//!   newest event of its key, it is the only sign that consumers still lack the erasure's delete.
//! - A key that keeps an event has a *horizon*, a mark of its newest dropped version, if this
//!   stream or an earlier one dropped any version. That also holds if the kept events are all
//!   outside this stream.

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::Arc;

use starling_clock::Stamp;
use starling_mutation::{self as mutation, Mutation};

use super::history::{Candidate, History, Verdict};
use super::removed::Removed;
use super::run_writer::{RunWriter, Written};
use super::schedule;
use super::stored::{Stored, StoredRef};
use super::{internal_key, marks};
use crate::error::Error;
use crate::expiry::logged_at;
use crate::{HistoryRetention, Retentions};
use starling_event::{Action, Attributes};

/// A snapshot of the retention settings and the time, which together decide what may be dropped.
#[derive(Clone)]
pub(crate) struct DropRules {
    pub(crate) retentions: Arc<Retentions>,
    /// Milliseconds since the Unix epoch.
    pub(crate) now_ms: u64,
    /// Dropped events from this time on are reported one by one: see `removed.rs`.
    pub(crate) recent_from_ms: u64,
}

impl DropRules {
    pub(crate) fn new(now_ms: u64, retentions: &Retentions) -> Self {
        Self { retentions: Arc::new(retentions.clone()), now_ms, recent_from_ms: 0 }
    }

    /// Whether any tombstone may be dropped.
    pub(crate) fn tombstones_may_go(&self) -> bool {
        self.retentions.has_tombstone_floors() || mutation::is(Mutation::DropTombstoneEarly)
    }
}

/// See the module documentation.
pub(crate) struct CompactionFilter {
    rules: DropRules,
    history: History,
    /// The current key's prefix. The next fields describe the same key.
    prefix: Vec<u8>,
    partition: u32,
    retention: HistoryRetention,
    /// The tombstone floor that applies to the key.
    floor: Stamp,
    /// Whether the keyspace was dropped.
    is_dropped: bool,
    /// The key's events with stamps below this one are erased.
    erased_before: Stamp,
    /// A tombstone that is dropped unless an older version of its key is kept.
    held: Option<(Vec<u8>, Stored)>,
    /// The stamp of the key's newest dropped version, whether this stream or an earlier one dropped
    /// it.
    gone: Option<Stamp>,
    /// The tombstone floor of each partition in which a tombstone was dropped.
    floors: BTreeMap<u32, Stamp>,
    removed: Removed,
}

impl CompactionFilter {
    pub(crate) fn new(rules: DropRules) -> Self {
        Self {
            rules,
            history: History::default(),
            prefix: Vec::new(),
            partition: 0,
            retention: HistoryRetention::default(),
            floor: Stamp::ZERO,
            is_dropped: false,
            erased_before: Stamp::ZERO,
            held: None,
            gone: None,
            floors: BTreeMap::new(),
            removed: Removed::default(),
        }
    }

    /// Takes the next event. `has_older` says whether an older version of its key may exist outside
    /// the stream; it is only called for a tombstone that could be dropped.
    pub(crate) fn pass(
        &mut self,
        internal: &[u8],
        stored: StoredRef<'_>,
        writer: &mut RunWriter,
        has_older: impl FnOnce(Candidate) -> bool,
    ) -> Result<(), Error> {
        let prefix = internal_key::prefix_of(internal);
        if self.prefix != prefix {
            self.next_key(internal, prefix, writer)?;
        }
        let stamp = internal_key::stamp_of(internal).ok_or_else(no_internal_key)?;
        if self.is_dropped {
            return Ok(());
        }
        if schedule::is_schedule(self.partition) {
            let is_swept = |sweep| schedule::is_swept(sweep, internal);
            let is_swept = self.rules.retentions.sweep.as_ref().is_some_and(is_swept);
            return if is_swept { Ok(()) } else { writer.add(internal, stored) };
        }
        if marks::is_mark(stamp) {
            return self.pass_mark(internal, stamp, stored, writer);
        }
        let redacted =
            (stamp < self.erased_before).then(|| redact(internal, stored)).transpose()?;
        let stored = redacted.as_ref().map_or(stored, Stored::borrow);
        let is_erased_put = redacted.as_ref().is_some_and(was_put);
        let candidate = Candidate {
            stamp,
            is_delete: stored.kind.action() == Action::Delete && !is_erased_put,
            request: stored.request,
            retention: self.retention,
        };
        let is_held = candidate.is_delete && self.floor <= logged_at(stamp, stored.split().0);
        let floor = if is_held { Stamp::ZERO } else { self.floor };
        match self.history.evaluate(candidate, floor, self.rules.now_ms, || has_older(candidate)) {
            Verdict::Keep => {
                if let Some((key, tombstone)) = self.held.take() {
                    writer.add(&key, tombstone.borrow())?;
                }
                writer.add(internal, stored)?;
            }
            Verdict::Hold => {
                self.held = Some((internal.to_vec(), stored.to_stored()));
            }
            Verdict::Drop => {
                self.gone = self.gone.max(Some(stamp));
                self.count_removed(internal, stamp);
            }
        }
        Ok(())
    }

    /// Makes [`Self::pass`] drop the next event, which has this internal key, and all older
    /// versions of its key.
    pub(crate) fn condemn(&mut self, internal: &[u8], writer: &mut RunWriter) -> Result<(), Error> {
        let prefix = internal_key::prefix_of(internal);
        if self.prefix != prefix {
            self.next_key(internal, prefix, writer)?;
        }
        self.history.drop_rest();
        Ok(())
    }

    /// Keeps or drops a mark. Marks sort after the versions of their key, so it is already known
    /// which versions are kept.
    fn pass_mark(
        &mut self,
        internal: &[u8],
        stamp: Stamp,
        stored: StoredRef<'_>,
        writer: &mut RunWriter,
    ) -> Result<(), Error> {
        if let Some(gone) = marks::gone(stamp, stored) {
            self.gone = self.gone.max(Some(gone));
        } else if self.held.is_none() && self.gone < marks::named(stored) {
            writer.add(internal, stored)?;
        }
        Ok(())
    }

    /// Whether the last event was dropped with its keyspace.
    pub(crate) fn is_dropped(&self) -> bool {
        self.is_dropped
    }

    /// Ends the stream, and finishes its tables.
    pub(crate) fn finish(&mut self, writer: &mut RunWriter) -> Result<Written, Error> {
        self.end_key(writer)?;
        let (floors, removed) = (take(&mut self.floors), take(&mut self.removed));
        Ok(Written { floors, removed, ..writer.finish()? })
    }

    fn count_removed(&mut self, internal: &[u8], stamp: Stamp) {
        let log = internal_key::log_of(internal).expect("the key has been decoded");
        let (ms, hash) = (stamp.time.physical_ms(), internal_key::id_hash(internal));
        let events = self.removed.of(log, self.rules.retentions.history(log.keyspace));
        events.digest.add(hash);
        if ms >= self.rules.recent_from_ms {
            events.recent.push((ms, hash));
        }
    }

    fn next_key(
        &mut self,
        internal: &[u8],
        prefix: &[u8],
        writer: &mut RunWriter,
    ) -> Result<(), Error> {
        self.end_key(writer)?;
        let parts = internal_key::decode(internal).ok_or_else(no_internal_key)?;
        self.prefix.clear();
        self.prefix.extend_from_slice(prefix);
        self.partition = parts.partition;
        self.retention = self.rules.retentions.history(parts.keyspace).of_key(&parts.key);
        let floors = self.rules.retentions.tombstone_floors();
        self.floor = if mutation::is(Mutation::CollectWhileCopying) {
            floors.once_learned(parts.partition, parts.keyspace)
        } else {
            floors.of(parts.partition, parts.keyspace)
        };
        self.is_dropped = self.rules.retentions.is_dropped(parts.keyspace);
        let erasures = &self.rules.retentions.erasures;
        self.erased_before = if erasures.is_erased_quote(parts.keyspace, &parts.key) {
            Stamp::MAX
        } else {
            erasures.before(parts.keyspace, &parts.key)
        };
        self.history.next_key();
        Ok(())
    }

    /// Ends the current key.
    fn end_key(&mut self, writer: &mut RunWriter) -> Result<(), Error> {
        let gone = self.gone.take();
        if let Some((tombstone, _)) = self.held.take() {
            let stamp = internal_key::stamp_of(&tombstone).ok_or_else(no_internal_key)?;
            self.count_removed(&tombstone, stamp);
            // Nothing older was kept, so the tombstone hides nothing, and the key disappears.
            if Stamp::ZERO < self.floor {
                self.floors.insert(self.partition, self.floor);
            }
        } else if let Some(gone) = gone {
            let (internal, stored) = marks::horizon(&self.prefix, gone);
            writer.add(&internal, stored)?;
        }
        Ok(())
    }
}

#[cold]
fn redact(internal: &[u8], stored: StoredRef<'_>) -> Result<Stored, Error> {
    let attributes = &stored.body[..stored.body.len() - stored.split().1.len()];
    let event =
        StoredRef::new(stored.kind, stored.request, attributes).to_stored().into_event(internal);
    let mut event = event.ok_or_else(no_internal_key)?;
    let mut body = Vec::new();
    event.redact();
    event.borrow().put_body(&mut body);
    Ok(Stored { kind: event.borrow().kind(), request: stored.request, body: body.into() })
}

/// Whether a redacted event was a put.
#[cold]
fn was_put(redacted: &Stored) -> bool {
    let (attributes, _) = redacted.clone().split();
    Attributes::decode(&attributes).is_ok_and(|it| it.is_erased_put())
}

/// The error for a malformed internal key. The checksum was valid, so only a bug in the writer can
/// cause it.
fn no_internal_key() -> Error {
    Error::corrupt("a table in a merge", 0, "malformed internal key")
}
