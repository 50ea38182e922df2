//! Commits: validates writes, decides their outcomes, makes room, and makes logged writes readable.
//!
//! Invariants:
//!
//! - Nothing is written before every write of the commit has been validated and decided.
//! - A later write of a commit sees the earlier ones as applied.
//! - A new event is refused if its stamp is at or below its partition's tombstone floor, because
//!   the tombstone that would hide the event may have been dropped. See `floors`.
//! - If retries of one request wrote several events to a key, all but the event with the greatest
//!   stamp are marked as replaced, in whichever order they arrive. First attempts, which are nearly
//!   all writes, skip the search for other attempts.
//! - A commit never waits for a flush on another thread: it is refused as a whole instead.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};
use starling_mutation::{self as mutation, Mutation};

use super::expiries::schedule;
use super::floors::Tombstones;
use super::retries::new_entries;
use super::{Logged, Storage};
use crate::expiry::logged_at;
use crate::packed::Arrival;
use crate::partition_log::{LogRecord, Waiting};
use crate::tree::TreeView;
use crate::types::{META_COUNT_MAX, META_NAME_SIZE_MAX, META_VALUE_SIZE_MAX};
use crate::{
    ATTRIBUTES_SIZE_MAX, Action, Error, Event, EventId, HistoryRetention, KEY_SIZE_MAX, KeyspaceId,
    Mode, Outcome, Previous, Provenance, RequestId, Write,
};
use starling_event::{Annotation, Role};

/// Maximum number of memtables waiting to be flushed.
pub(super) const FROZEN_MAX: usize = 3;
/// Changes and hints that cannot be written may grow to this multiple of `log_buffer_bytes_max`.
const BACKLOG_FACTOR: usize = 16;
/// With background jobs, buffered changes and hints may grow to this multiple of
/// `log_buffer_bytes_max` before a commit writes them itself.
const WORKERS_FACTOR: usize = 4;
/// Maximum size of all named values and their names, in bytes: the state file is written as a
/// whole.
const META_BYTES_MAX: usize = 64 << 20;
/// A write with a payload of at least this many bytes is accepted even if the replica has already
/// closed its stamp.
const LATE_PAYLOAD_MIN: usize = 64 << 10;

/// For each request and key, the greatest stamp among the events that a commit applies.
type Attempts<'a> = BTreeMap<(RequestId, KeyspaceId, &'a [u8]), Stamp>;

/// Tracks the events of a commit whose outcomes have been decided so far.
struct Planned<'a> {
    /// The index of the next event's address. `sequence` is the next sequence number.
    address: usize,
    sequence: u64,
    /// The hashes of the keys that have several events in the commit, in order.
    repeated_keys: Vec<u64>,
    /// The ids of the events of those keys that will be applied, so that later writes of the commit
    /// see earlier ones.
    ids: BTreeSet<EventId<'a>>,
    /// Whether to fill `attempts`. Only a commit with retried or copied events can contain several
    /// attempts of one request.
    keeps_attempts: bool,
    attempts: Attempts<'a>,
}

impl<'a> Planned<'a> {
    /// Records that the commit will apply this event, whose key has this hash.
    fn add(&mut self, event: &'a Event, key_hash: u64) {
        self.sequence += 1;
        if self.repeated_keys.binary_search(&key_hash).is_ok() {
            self.ids.insert(event.id());
        }
        if self.keeps_attempts {
            let attempt = (event.request, event.keyspace, &event.key[..]);
            let greatest = self.attempts.entry(attempt).or_insert(event.stamp);
            *greatest = event.stamp.max(*greatest);
        }
    }
}

impl Storage {
    /// Refuses writes that exceed a limit, before anything is written.
    pub(super) fn validate(&self, writes: &[Write]) -> Result<(), Error> {
        let mut hints: BTreeMap<NodeId, (u64, u64)> = BTreeMap::new();
        for write in writes {
            match write {
                Write::Apply { event, .. } => self.validate_event(event)?,
                Write::Hint { target, event } => {
                    self.validate_event(event)?;
                    let (count, bytes) = hints.entry(*target).or_default();
                    *count += 1;
                    *bytes += event.encoded_len() as u64;
                }
                Write::HintsDone { .. } => {}
                Write::Meta { name, value } => {
                    check_size("name of a value", name.len(), META_NAME_SIZE_MAX)?;
                    check_size("named value", value.len(), META_VALUE_SIZE_MAX)?;
                }
            }
        }
        for (target, (count, bytes)) in hints {
            self.hints.check_room(target, count, bytes)?;
        }
        self.validate_metas(writes)
    }

    fn validate_event(&self, event: &Event) -> Result<(), Error> {
        if event.key.is_empty() {
            return Err(Error::KeyEmpty);
        }
        check_size("key", event.key.len(), KEY_SIZE_MAX)?;
        check_size("attributes", event.attributes.len(), ATTRIBUTES_SIZE_MAX)?;
        check_size("payload", event.payload.len(), self.config.payload_size_max)
    }

    fn validate_metas(&self, writes: &[Write]) -> Result<(), Error> {
        if !writes.iter().any(|write| matches!(write, Write::Meta { .. })) {
            return Ok(());
        }
        let mut new = BTreeMap::new();
        for write in writes {
            if let Write::Meta { name, value } = write {
                new.insert(name, value.len());
            }
        }
        let kept = self.metas.iter().filter(|(name, _)| !new.contains_key(*name));
        let kept: Vec<usize> = kept.map(|(name, value)| name.len() + value.len()).collect();
        check_size("count of named values", kept.len() + new.len(), META_COUNT_MAX)?;
        let new: usize = new.iter().map(|(name, size)| name.len() + size).sum();
        check_size("total of named values", new + kept.iter().sum::<usize>(), META_BYTES_MAX)
    }

    /// Makes room for a commit. Freezes the memtable and seals the write-ahead log's segment if
    /// either is full. Writes out changes and hints if many are buffered, and refuses the commit if
    /// too many are buffered and cannot be written now.
    pub(super) fn make_room(&mut self, now_ms: u64) -> Result<(), Error> {
        let waiting = self.changes.pending_bytes() + self.hints.pending_bytes();
        if self.are_logs_out_of_space && self.has_background_workers {
            // Background work retries the write; a retry here would only slow the commit.
            if waiting > self.backlog_max() {
                return Err(Error::Full { file: "changes".to_owned() });
            }
        } else if waiting > self.buffers_max() {
            let result = self.write_logs();
            match self.poison_on(result) {
                Ok(_) if self.changes.is_writing() && waiting > self.backlog_max() => {
                    return Err(Error::Busy { waiting: 1 + self.tree.frozen() });
                }
                Err(error) if waiting > self.backlog_max() => {
                    return Err(error);
                }
                Err(error @ Error::WriteFailed { .. }) => return Err(error),
                _ => {}
            }
        }
        let switched = self.switch_sharing(now_ms);
        if let Err(error @ Error::WriteFailed { .. }) = self.poison_on(switched) {
            return Err(error);
        }
        if self.tree.memtable_bytes() < self.config.memtable_bytes_max
            && self.wal.active_bytes() < self.config.wal_segment_bytes_max
        {
            return Ok(());
        }
        self.make_room_to_freeze(now_ms)?;
        self.roll()
    }

    /// The most bytes of changes and hints that may wait for a sync, and also the most that may
    /// wait to be written. Beyond this limit a commit does that work itself. The limit is higher
    /// with background jobs.
    pub(super) fn buffers_max(&self) -> usize {
        let factor = if self.has_background_workers { WORKERS_FACTOR } else { 1 };
        factor * self.config.log_buffer_bytes_max
    }

    /// Commits are refused once more bytes of changes and hints than this wait to be written.
    pub(super) fn backlog_max(&self) -> usize {
        BACKLOG_FACTOR * self.config.log_buffer_bytes_max
    }

    /// Makes room for another frozen memtable.
    pub(super) fn make_room_to_freeze(&mut self, now_ms: u64) -> Result<(), Error> {
        while self.tree.frozen() >= FROZEN_MAX {
            if self.has_background_workers && self.are_tables_out_of_space {
                return Err(Error::Full { file: "tables".to_owned() });
            }
            if self.has_background_workers {
                return Err(Error::Busy { waiting: self.tree.frozen() });
            }
            match self.work_tree(now_ms) {
                // The tree sets aside tables that it cannot read, and continues with the others.
                Ok(_) | Err(Error::Corrupt { .. } | Error::Missing { .. }) => {}
                result => {
                    self.poison_on(result)?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn roll(&mut self) -> Result<(), Error> {
        if !self.wal.active_has_records() {
            return Ok(());
        }
        self.rotate_tree()
    }

    /// Freezes the memtable, and seals the write-ahead log's segment if that has records.
    pub(super) fn rotate_tree(&mut self) -> Result<(), Error> {
        self.sync()?;
        let rolled = if self.wal.active_has_records() { self.roll_wal() } else { Ok(None) };
        let payloads = self.poison_on(rolled)?;
        self.tree.rotate(self.wal.last());
        self.tree.place(self.wal.last(), payloads);
        self.tombstones = Tombstones::default();
        Ok(())
    }

    /// Computes the memtable address of each event, and prefetches the memory that deciding its
    /// outcome will read. The cache misses of a commit then overlap.
    pub(super) fn address(&mut self, writes: &[Write]) {
        let view = self.tree.view();
        self.addresses.clear();
        for write in writes {
            if let Write::Apply { event, .. } = write {
                let address = self.addresses.push(event.partition, event.id());
                view.prefetch(self.addresses.get(address));
            }
        }
    }

    /// Decides the outcome of each write, and adds its records to the write-ahead log's buffer.
    /// [`Self::address`] must have been called for these writes.
    pub(super) fn plan(&mut self, writes: &[Write]) -> Result<Vec<Outcome>, Error> {
        let view = self.tree.view();
        let first =
            |write: &Write| !matches!(write, Write::Apply { mode, .. } if *mode != Mode::Direct);
        let mut planned = Planned {
            address: 0,
            sequence: self.changes.next(),
            repeated_keys: self.addresses.repeated_key_hashes(),
            ids: BTreeSet::new(),
            keeps_attempts: 1 < writes.len() && !writes.iter().all(first),
            attempts: Attempts::new(),
        };
        let mut hints: BTreeMap<NodeId, u64> = BTreeMap::new();
        let mut outcomes = Vec::with_capacity(writes.len());
        for (index, write) in writes.iter().enumerate() {
            outcomes.push(match write {
                Write::Apply { event, provenance, mode } => {
                    self.plan_event(&view, &mut planned, index, event, *mode, *provenance)?
                }
                Write::Hint { target, event } => {
                    let next = hints.entry(*target).or_insert_with(|| self.hints.next(*target));
                    let payload = self.wal.push_hint(*target, *next, event);
                    self.logged.push(Logged::Hint { index, payload });
                    *next += 1;
                    Outcome::Hinted { sequence: *next - 1 }
                }
                Write::HintsDone { target, up_to } => {
                    self.wal.push_hints_done(*target, *up_to);
                    Outcome::Done
                }
                Write::Meta { name, value } => {
                    self.wal.push_meta(name, value);
                    Outcome::Done
                }
            });
        }
        Ok(outcomes)
    }

    /// Decides the outcome of the event of write `index`, and logs the event if it is new.
    fn plan_event<'a>(
        &mut self,
        view: &TreeView,
        planned: &mut Planned<'a>,
        index: usize,
        event: &'a Event,
        mode: Mode,
        provenance: Provenance,
    ) -> Result<Outcome, Error> {
        let Planned { address, sequence, .. } = *planned;
        planned.address += 1;
        let outcome =
            self.evaluate(view, &planned.ids, (address, event), (mode, provenance), sequence)?;
        let mut outcome = self.unless_closed(outcome, event, mode);
        let is_late = mode != Mode::Copy
            && event.stamp <= self.logs.closed(event.log())
            && !mutation::is(Mutation::TakeClosed);
        if let Outcome::Applied { previous, .. } = outcome {
            let role = event.role();
            let again = if role.is_logged_version()
                && (previous != Previous::Absent || self.may_follow_dropped(event))
            {
                self.other_attempt(event, mode, &planned.attempts)?
            } else {
                None
            };
            self.retries.note_planned(event, mode);
            let is_back = role.is_logged_version()
                && mode == Mode::Copy
                && self.was_lost(event, provenance)?;
            let provenance = if is_back { Provenance::Forgotten } else { provenance };
            if role == Role::Record {
                self.retries.batches.note_copied(event.stamp);
            }
            // For a batch or an expiry, a `previous` stamp tells recovery to check which of the
            // index entries are in the tree already.
            let previous = match role {
                Role::Batch { .. } => self
                    .retries
                    .batches
                    .may_have_records(event)
                    .then_some(event.first_stamp())
                    .into(),
                Role::Expiry { of } => Previous::Known(of),
                Role::Plain | Role::Record | Role::Expired { .. } | Role::Lock => previous,
            };
            let entries = new_entries(view, event, previous != Previous::Absent);
            let arrival = Arrival { provenance, previous, again };
            let payload = self.wal.push_event(sequence, arrival, event);
            self.logged.push(Logged::Event { index, address, payload, again, provenance, entries });
            planned.add(event, self.addresses.get(address).key_hash());
            if Some(event.stamp) < again {
                outcome = Outcome::Replaced;
            }
        } else if outcome == Outcome::Duplicate
            && provenance == Provenance::ReadRepair
            && view.is_replaced(event.partition, event.id())?
        {
            outcome = Outcome::Replaced;
        } else if outcome == Outcome::Duplicate
            && provenance == Provenance::Log
            && !event.is_hole()
            // An event that this same commit applies will be pending anyway.
            && !planned.ids.contains(&event.id())
        {
            self.name(event)?;
        }
        let is_here = matches!(outcome, Outcome::Applied { .. } | Outcome::Duplicate);
        Ok(if is_late && is_here { Outcome::Late } else { outcome })
    }

    /// Replaces `outcome` with [`Outcome::Closed`] if this replica no longer accepts direct writes
    /// with the event's stamp. [`Outcome::Superseded`] is kept, because it is more useful: the
    /// coordinator must choose a stamp above the key's newer event anyway.
    fn unless_closed(&self, outcome: Outcome, event: &Event, mode: Mode) -> Outcome {
        let closed = self.logs.closed(event.log());
        let is_taken = mode == Mode::Copy
            || closed < event.stamp
            || LATE_PAYLOAD_MIN <= event.payload.len()
            || matches!(outcome, Outcome::Superseded { .. });
        if is_taken || mutation::is(Mutation::TakeClosed) {
            outcome
        } else {
            Outcome::Closed { closed }
        }
    }

    /// Handles a cut that refers to `event`, which this replica already stores. Unless the event is
    /// pending or certainly in the log, records that this replica may vote on it.
    fn name(&mut self, event: &Event) -> Result<(), Error> {
        let log = event.log();
        let stamp = event.stamp;
        if self.logs.find(log, &[stamp]) == [None] && !self.logs.note_named(log, stamp) {
            let sequence = self.published(event)?.unwrap_or(0);
            let event = Waiting { stamp, sequence };
            self.wal.push_log(&LogRecord::Named { log, event });
            self.logged.push(Logged::Named { log, event });
        }
        Ok(())
    }

    fn evaluate(
        &self,
        view: &TreeView,
        batch: &BTreeSet<EventId<'_>>,
        (address, event): (usize, &Event),
        (mode, provenance): (Mode, Provenance),
        sequence: u64,
    ) -> Result<Outcome, Error> {
        let id = event.id();
        if event.role().is_log_only() {
            let floor = self.floor_for(event.log(), mode, provenance);
            return if batch.contains(&id) {
                Ok(Outcome::Duplicate)
            } else {
                self.evaluate_log_only(event, floor, sequence)
            };
        }
        let of_key = EventId { stamp: Stamp::ZERO, ..id }..=EventId { stamp: Stamp::MAX, ..id };
        let in_batch = batch.range(of_key).next_back().map(|id| id.stamp);
        let previous = self.previous(view, (self.addresses.get(address), event), in_batch)?;
        let restamp = !mutation::is(Mutation::NoRestamp);
        let floor = self.floor_for(event.log(), mode, provenance);
        let below = event.stamp <= floor
            && logged_at(event.stamp, &event.attributes) <= floor
            && (mode == Mode::Copy || restamp);
        let Some(newest) = previous.known().filter(|newest| *newest >= event.stamp) else {
            if !below {
                return Ok(Outcome::Applied { sequence, newest: true, previous });
            }
            // A scan of deletes offers every tombstone that only this replica has dropped so far.
            // Searching the change log for each one would leave no time for writes.
            if (mode, provenance) == (Mode::Copy, Provenance::ReadRepair) {
                return Ok(Outcome::BelowFloor { floor });
            }
            return Ok(match (self.published(event)?, mode) {
                (Some(_), _) => Outcome::Duplicate,
                (None, Mode::Direct | Mode::Again) => Outcome::Superseded { newest: floor },
                (None, Mode::Copy) => Outcome::BelowFloor { floor },
            });
        };
        // The coordinator must learn of the newer event, even if this replica already has the
        // write, which may have arrived as a copy.
        if mode != Mode::Copy && newest > event.stamp && restamp {
            return Ok(Outcome::Superseded { newest });
        }
        let known =
            newest == event.stamp || batch.contains(&id) || view.contains(event.partition, id)?;
        // Retention may have dropped the event from the tree, and it must not be published again.
        if known || self.was_dropped(view, event, (mode, provenance))? {
            if provenance == Provenance::Hint && mutation::is(Mutation::HintTwice) {
                return Ok(Outcome::Applied { sequence, newest: false, previous });
            }
            return Ok(Outcome::Duplicate);
        }
        if below {
            return Ok(Outcome::BelowFloor { floor });
        }
        assert!(
            mode == Mode::Copy || !restamp,
            "a direct write is superseded, or the newest itself"
        );
        Ok(Outcome::Applied { sequence, newest: !restamp, previous })
    }

    /// Whether an earlier attempt of the event's request may have been dropped from the tree,
    /// together with all other versions of the key.
    fn may_follow_dropped(&self, event: &Event) -> bool {
        event.repeated
            && Stamp::ZERO < self.retentions.tombstone_floor(event.partition)
            && (event.action == Action::Delete
                || self.retentions.history(event.keyspace) != HistoryRetention::default())
    }

    /// The greatest stamp among the other events that `event`'s request has written to the same key
    /// at this replica.
    fn other_attempt(
        &self,
        event: &Event,
        mode: Mode,
        attempts: &Attempts<'_>,
    ) -> Result<Option<Stamp>, Error> {
        let is_first = self.retries.is_first(event, mode);
        if is_first || !event.request.is_named() || mutation::is(Mutation::CountAttempts) {
            return Ok(None);
        }
        if event.is_write_of_its_own() {
            return Ok(None);
        }
        let before = self.attempts_of(event)?;
        let beside = attempts.get(&(event.request, event.keyspace, &event.key[..])).copied();
        Ok(before.into_iter().filter(|stamp| *stamp != event.stamp).chain(beside).max())
    }

    /// Applies a commit that is in the write-ahead log: makes its events readable, and passes them
    /// to the change log and the hints.
    pub(super) fn apply(&mut self, writes: Vec<Write>) {
        for logged in &self.logged {
            match logged {
                Logged::Event { index, address, payload, again, provenance, entries } => {
                    if let Write::Apply { event, .. } = &writes[*index] {
                        let address = self.addresses.get(*address);
                        let sequence = self.changes.next();
                        self.retries.note_applied(sequence, event, address.key_hash());
                        let role = event.role();
                        if role == Role::Lock {
                            self.has_had_locks.insert(event.log(), true);
                        }
                        if role.is_log_only() {
                            self.tree.insert_all(entries);
                        } else {
                            self.tree.insert_at(address, event);
                            if self.sharer.is_large(event) && self.wal.shared().is_some() {
                                let size = event.payload.len();
                                self.sharer.place(address, self.wal.payload_of(payload, size));
                            }
                        }
                        for new in entries.iter().chain([event]) {
                            if new.action == Action::Put {
                                schedule(&mut self.tree, self.retentions.sweep.as_mut(), new);
                            } else if !new.role().is_log_only() {
                                self.tombstones.add(logged_at(new.stamp, &new.attributes));
                                if new.stamp < self.retentions.erasures.obsolete(new.keyspace) {
                                    self.purges.reopen(new);
                                }
                            }
                        }
                        if let Some(again) = *again {
                            self.tree.mark_replaced(event, again.min(event.stamp));
                        }
                        if awaits_cut(&event.attributes, *provenance) {
                            let arrived = Waiting { stamp: event.stamp, sequence };
                            self.logs.take(event.log(), arrived, *again);
                        }
                        let change = self.wal.buffered(payload.clone());
                        self.changes.locate(self.wal.frame_of(payload), change.len());
                        self.changes.stage(address, &event.borrow(), change);
                    }
                }
                Logged::Hint { index, payload } => {
                    if let Write::Hint { target, .. } = &writes[*index] {
                        self.hints.stage(*target, self.wal.buffered(payload.clone()));
                    }
                }
                Logged::Named { log, event } => {
                    self.logs.apply(LogRecord::Named { log: *log, event: *event });
                }
            }
        }
        self.retries.note_published(self.changes.reader().range().1);
        // Drop the index entries now, because they keep the buffers of their batches alive.
        self.logged.clear();
        for write in writes {
            match write {
                Write::Apply { .. } | Write::Hint { .. } => {}
                Write::HintsDone { target, up_to } => self.hints.consume(target, up_to),
                Write::Meta { name, value } => {
                    self.metas.insert(name, Bytes::copy_from_slice(&value));
                }
            }
        }
    }
}

/// Whether a newly applied event is pending, that is, must wait for a cut to enter its log.
pub(super) fn awaits_cut(attributes: &[u8], provenance: Provenance) -> bool {
    provenance != Provenance::Forgotten
        && (!Annotation::of(attributes).role.is_derived() || mutation::is(Mutation::RecordsAgain))
}

fn check_size(what: &'static str, size: usize, limit: usize) -> Result<(), Error> {
    if size > limit { Err(Error::TooLarge { what, size, limit }) } else { Ok(()) }
}
