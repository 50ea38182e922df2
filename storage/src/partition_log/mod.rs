//! This replica's state of each partition's log: its promises and votes, how far it has followed
//! the log, the *pending* events that are not in the log yet, and the places of the logged events
//! in the change log.
//!
//! The home replicas of a partition agree on its log one *cut* (a group of events) at a time;
//! `starling-core` has the protocol. The state here is deterministic: it changes only by
//! [`LogRecord`]s, which are written to the write-ahead log first. Recovery applies them again.
//!
//! Invariants:
//!
//! - Each event applied here is pending until a cut that contains it enters the log, or until the
//!   tombstone floor passes it. A cut may also pass an event that the change log has dropped.
//! - Once a stamp is *closed*, no direct write at or below it is accepted. So a report of the
//!   pending events up to that stamp is complete.
//! - Memory is bounded: it holds about [`LogsConfig::held_max`] pending events. Further pending
//!   events, and the places of older events, go to disk in records called *runs*. Memory keeps one
//!   entry for each run.

pub(crate) mod archive;
pub(crate) mod archive_index;
mod census;
mod codec;
mod counting;
mod index;
mod ordered_write;
mod pending;
mod reader;
mod replica;
mod runs;
mod saved;
mod transaction;
mod types;
mod votes;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use starling_clock::{DiskId, Stamp};
use starling_event::cut::CUT_EVENTS_MAX;
use starling_event::{Ballot, Cut, LogId};
use starling_mutation::{self as mutation, Mutation};

use crate::changes::ChangeReader;
use crate::config::Floors;
use crate::erasures::Erasures;
use crate::log::Kept;
use crate::{Config, DamageLog, Disk, Error, FoundBy, LogPolicy, LogsConfig, Lsn};
use archive::Archive;
pub(crate) use archive::{
    ArchiveJob, DIR as ARCHIVE_DIR, decode as archived_event, filler as archive_filler,
};
pub use archive::{Lack, RemovedTail};
pub use census::Audience;
pub(crate) use codec::{Followed, LogRecord, Run};
pub use counting::{Counting, EventCount};
pub(crate) use index::Place;
use index::{Index, PlaceRun};
pub use ordered_write::{Check, ConditionOutcome, Expected, OrderedWrite, StampedWrite, Variation};
pub(crate) use pending::Waiting;
use pending::{Load, WaitingRun};
pub use reader::LogSlice;
pub(crate) use reader::LogsReader;
use replica::{Entered, Following, Replica};
pub(crate) use runs::DIR;
use runs::Runs;
pub(crate) use saved::{SavedLog, SavedLogs};
pub use transaction::{
    Committed, Effect, LockTerms, Operation, Phase, Step, StepFailure, StepResult, Transacted,
    TransactionWrite,
};
pub use types::{
    Draft, FloorRequest, LogAnswer, LogEnd, LogPage, LogPosition, LogReport, LogRequest, Logged,
    TombstoneFloor,
};
pub(crate) use votes::{Verdict, Votes};

/// Maximum number of events in the reports of one survey. At ten surveys a second, that is more
/// than a node can write.
const SURVEYED_MAX: usize = 4 * CUT_EVENTS_MAX;

/// The index of each log, shared with readers.
type Indexes = Arc<RwLock<BTreeMap<LogId, Index>>>;

/// See the module documentation.
pub(crate) struct PartitionLogs {
    config: LogsConfig,
    replicas: BTreeMap<LogId, Replica>,
    indexes: Indexes,
    runs: Runs,
    pub(crate) archive: Archive,
    /// New events that [`Self::settle`] has not yet assigned to their logs.
    arrived: Vec<(LogId, Waiting)>,
    /// The stamps of pairs of events that two attempts of one request wrote.
    again: Vec<(LogId, [Stamp; 2])>,
    /// Logs with pending events.
    open: BTreeSet<LogId>,
    /// The number of pending events in memory.
    held: usize,
    /// The log at which the next survey begins.
    survey_from: LogId,
    closed: Stamp,
    /// The logs that a cut has closed beyond `closed`, each with its own closed stamp.
    closed_further: BTreeMap<LogId, Stamp>,
    /// The disk that cast the recorded votes.
    disk: DiskId,
    /// Whether the records show a change from one disk to another.
    had_other_disk: bool,
    /// Up to this stamp, a stored event may be neither pending nor in a log. That happens if this
    /// disk was copied or repaired, or has given up pending events.
    unsure: Stamp,
    /// If this disk was copied or repaired: the stamp at which each log ended when storage was
    /// opened.
    inherited: BTreeMap<LogId, Stamp>,
    /// Whether the last survey gave up pending events. The node may not know of that until the next
    /// survey.
    has_given_up: bool,
    /// The first run that the latest saved state refers to. Earlier runs can be removed.
    first_run: u64,
    damage: DamageLog,
}

impl PartitionLogs {
    /// Opens the logs from their saved state. Their directory must exist. For each log that was
    /// ever dropped, `drops` has the last write-ahead log record before its latest drop.
    ///
    /// # Errors
    /// [`Error::Corrupt`], [`Error::NewerFormat`] or failed IO.
    pub(crate) fn open(
        disk: &Arc<dyn Disk>,
        config: &Config,
        saved: SavedLogs,
        drops: BTreeMap<LogId, Lsn>,
        damage: DamageLog,
    ) -> Result<Self, Error> {
        let SavedLogs { closed, disk: voter, logs } = saved;
        let mut opened = Self {
            config: config.logs,
            replicas: BTreeMap::new(),
            indexes: Arc::default(),
            runs: Runs::open(disk, config)?,
            archive: Archive::new(disk, config, drops, damage.clone()),
            arrived: Vec::new(),
            again: Vec::new(),
            open: BTreeSet::new(),
            held: 0,
            survey_from: LogId::default(),
            closed,
            closed_further: BTreeMap::new(),
            disk: voter,
            had_other_disk: false,
            unsure: Stamp::ZERO,
            inherited: BTreeMap::new(),
            has_given_up: false,
            first_run: 0,
            damage,
        };
        let mut indexes = BTreeMap::new();
        for (log, SavedLog { replica, index }) in logs {
            if !replica.pending.is_empty() {
                opened.open.insert(log);
            }
            opened.held += replica.pending.held();
            opened.replicas.insert(log, replica);
            indexes.insert(log, index);
        }
        *write(&opened.indexes) = indexes;
        Ok(opened)
    }

    /// A reader for any thread.
    pub(crate) fn reader(&self, changes: ChangeReader) -> LogsReader {
        let indexes = Arc::clone(&self.indexes);
        let runs = self.runs.reader().clone();
        LogsReader::new(indexes, runs, Arc::clone(&self.archive.store), changes)
    }

    /// Bytes of runs and archives, on disk and in memory.
    pub(crate) fn bytes(&self) -> u64 {
        self.runs.bytes() + self.archive.bytes()
    }

    /// All logs that have any state here. A log may be listed more than once.
    pub(crate) fn known(&self) -> impl Iterator<Item = LogId> {
        let known = self.replicas.keys().chain(self.arrived.iter().map(|(log, _)| log));
        known.copied().chain(self.archive.logs())
    }

    /// Whether any of these changes is a pending event of a log for which `counts` returns true.
    pub(crate) fn awaits(
        &mut self,
        changes: Range<u64>,
        counts: impl Fn(LogId, LogPolicy) -> bool,
    ) -> bool {
        self.settle();
        self.replicas.iter().any(|(log, replica)| {
            replica.pending.has_change_in(&changes)
                && counts(*log, self.archive.policy(log.keyspace))
        })
    }

    /// Redacts erased values in accepted cuts. Those cuts are saved in the state file, and an idle
    /// log may keep its cut for a long time.
    pub(crate) fn redact_votes(&mut self, erasures: &Erasures) {
        self.replicas.values_mut().for_each(|replica| replica.votes.redact(erasures));
    }

    /// Number of pending events, over all logs.
    pub(crate) fn pending(&self) -> u64 {
        let counts = self.replicas.values().map(|replica| replica.pending.count());
        self.arrived.len() as u64 + counts.sum::<u64>()
    }

    /// Direct writes to a log are refused if they are stamped at or below this.
    #[inline]
    pub(crate) fn closed(&self, log: LogId) -> Stamp {
        self.closed_further.get(&log).copied().unwrap_or(self.closed)
    }

    /// Raises the closed stamp of all logs. It never falls.
    pub(crate) fn close(&mut self, stamp: Stamp) {
        if self.closed < stamp {
            self.closed = stamp;
            self.closed_further.retain(|_, closed| stamp < *closed);
        }
    }

    /// Raises the closed stamp of one log.
    pub(crate) fn close_log(&mut self, log: LogId, stamp: Stamp) {
        if self.closed(log) < stamp {
            self.closed_further.insert(log, stamp);
        }
    }

    /// The stamps of a log's pending events up to `up_to`, whether or not that stamp is closed;
    /// `None` if there are more than `limit`.
    pub(crate) fn pending_up_to(
        &mut self,
        log: LogId,
        up_to: Stamp,
        limit: usize,
    ) -> Option<Vec<Stamp>> {
        self.settle();
        if !self.replicas.contains_key(&log) {
            return Some(Vec::new());
        }
        self.with(log, |replica, load| {
            let bounds = (replica.position.up_to, up_to);
            let (pending, left_out) = replica.pending.oldest(bounds, limit, load);
            left_out.is_none().then_some(pending)
        })
    }

    /// Ends recovery. `own` is the id of this disk, and `greatest` the greatest stamp of any stored
    /// event.
    pub(crate) fn end_recovery(&mut self, own: DiskId, greatest: Stamp) {
        if self.had_other_disk || self.disk != own {
            self.inherited =
                self.replicas.iter().map(|(log, it)| (*log, it.position.up_to)).collect();
            self.unsure = self.inherited.values().copied().fold(greatest, Stamp::max);
        }
        if mutation::is(Mutation::ForgetVotes) {
            for Replica { votes, .. } in self.replicas.values_mut() {
                *votes = Votes { from: votes.from, ..Votes::default() };
            }
        }
    }

    /// Whether the log had already passed this stamp when the disk was repaired or copied, so that
    /// the event with the stamp may have been lost.
    pub(crate) fn may_have_lost(&self, log: LogId, stamp: Stamp) -> bool {
        self.inherited.get(&log).is_some_and(|up_to| stamp <= *up_to)
    }

    /// Forgets the votes if they were cast by another disk than `own`. In that case, returns the
    /// record that must be written before any new vote.
    pub(crate) fn begin_votes(&mut self, own: DiskId) -> Option<LogRecord> {
        if self.disk == own {
            return None;
        }
        self.replicas.values_mut().for_each(|replica| replica.votes = Votes::default());
        Some(LogRecord::Disk(own))
    }

    /// Adds a newly applied event as pending. `again` is the stamp of another event that the same
    /// request wrote.
    #[inline]
    pub(crate) fn take(&mut self, log: LogId, event: Waiting, again: Option<Stamp>) {
        self.arrived.push((log, event));
        if let Some(again) = again {
            self.again.push((log, [event.stamp, again]));
        }
        if self.config.arrived_max <= self.arrived.len() {
            self.settle();
        }
    }

    /// Assigns the new events to their logs.
    fn settle(&mut self) {
        let mut arrived = std::mem::take(&mut self.arrived);
        for events in arrived.chunk_by(|one, next| one.0 == next.0) {
            self.with(events[0].0, |replica, _| {
                for (_, event) in events {
                    replica.take(*event);
                }
            });
        }
        arrived.clear();
        self.arrived = arrived;
        for (log, stamps) in std::mem::take(&mut self.again) {
            self.with(log, |replica, _| replica.pending.note_again(stamps));
        }
        if self.config.held_max < self.held {
            self.store_pending(self.config.held_max / 2);
        }
    }

    /// Calls `act` with the mutable state of a log, and then updates `held` and `open`.
    fn with<T>(&mut self, log: LogId, act: impl FnOnce(&mut Replica, Load<'_>) -> T) -> T {
        let reader = self.runs.reader();
        let damage = &self.damage;
        let load = |run: &WaitingRun| {
            let events = reader.waiting(run.record);
            events.inspect_err(|error| _ = damage.note_error(FoundBy::Request, error))
        };
        let replica = self.replicas.entry(log).or_default();
        let held = replica.pending.held();
        let was_open = !replica.pending.is_empty();
        let result = act(replica, &load);
        self.held = self.held + replica.pending.held() - held;
        match (was_open, !replica.pending.is_empty()) {
            (false, true) => _ = self.open.insert(log),
            (true, false) => _ = self.open.remove(&log),
            _ => {}
        }
        result
    }

    /// Moves pending events to runs on disk, until at most about `held_max` remain in memory.
    fn store_pending(&mut self, held_max: usize) {
        let LogsConfig { saved_min, run_events_max, .. } = self.config;
        let share = (held_max / self.open.len().max(1)).clamp(saved_min, CUT_EVENTS_MAX);
        let Self { replicas, runs, held, .. } = self;
        for log in &self.open {
            let replica = replicas.get_mut(log).expect("it has pending events");
            *held -= replica.pending.held();
            let put = |events| runs.put(&Run::Waiting { log: *log, events });
            replica.pending.store(share, run_events_max, put);
            *held += replica.pending.held();
        }
    }

    /// The position at which a log ends at this replica.
    pub(crate) fn position(&self, log: LogId) -> LogPosition {
        self.replicas.get(&log).map_or_default(|replica| replica.position)
    }

    /// The stamp up to which this replica may have missed events of a log; zero if it has not.
    pub(crate) fn gap_end(&self, log: LogId) -> Stamp {
        self.replicas.get(&log).map_or_default(|replica| replica.settled)
    }

    /// Whether this replica may vote on a cut.
    pub(crate) fn evaluate(&self, log: LogId, ballot: Ballot, number: u64) -> Verdict {
        let Some(replica) = self.replicas.get(&log) else {
            return Replica::default().votes.evaluate(ballot, number, 1);
        };
        replica.votes.evaluate(ballot, number, replica.next_cut().unwrap_or(0))
    }

    /// The highest ballot that this replica has promised.
    pub(crate) fn promised(&self, log: LogId) -> Ballot {
        self.replicas.get(&log).map_or_default(|replica| replica.votes.promised)
    }

    /// The number of the first cut that this disk may vote on.
    pub(crate) fn votes_from(&self, log: LogId) -> u64 {
        self.replicas.get(&log).map_or(0, |replica| replica.votes.from)
    }

    /// Whether this replica is partway through copying the log from another replica.
    pub(crate) fn is_following(&self, log: LogId) -> bool {
        self.replicas.get(&log).is_some_and(|replica| replica.following.is_some())
    }

    /// Whether this replica is partway through copying the log, and has skipped events that the
    /// other replica no longer had.
    pub(crate) fn is_after_gap(&self, log: LogId) -> bool {
        self.replicas.get(&log).is_some_and(|replica| replica.following == Some(Following::Gap))
    }

    /// The cut that was accepted in `ballot`.
    pub(crate) fn cut_of(&self, log: LogId, ballot: Ballot) -> Option<&Cut> {
        self.replicas.get(&log)?.votes.cut_of(ballot)
    }

    /// The cut that this replica has accepted, if that is cut `number` in `ballot`.
    pub(crate) fn accepted(&self, log: LogId, (number, ballot): (u64, Ballot)) -> Option<&Cut> {
        let replica = self.replicas.get(&log)?;
        replica.votes.cut_of(ballot).filter(|_| replica.has_accepted(number))
    }

    /// The greatest stamp of an ordered write in any accepted cut.
    pub(crate) fn greatest_accepted(&self) -> Stamp {
        let cuts = self.replicas.values().filter_map(|replica| replica.votes.accepted.as_ref());
        let last_events = cuts.filter_map(|(_, cut)| cut.conditional.last());
        last_events.map(|event| event.stamp).max().unwrap_or(Stamp::ZERO)
    }

    /// Whether this replica has accepted cut `number` in `ballot`, and has all events of that cut.
    pub(crate) fn has_accepted(&mut self, log: LogId, (number, ballot): (u64, Ballot)) -> bool {
        let Some(cut) = self.accepted(log, (number, ballot)) else { return false };
        let conditional: Vec<Stamp> = cut.conditional.iter().map(|event| event.stamp).collect();
        conditional.is_empty() || !self.find(log, &conditional).contains(&None)
    }

    /// The sequence number in the change log of each of these events; `None` for an event that is
    /// not pending.
    pub(crate) fn find(&mut self, log: LogId, stamps: &[Stamp]) -> Vec<Option<u64>> {
        self.settle();
        if !self.replicas.contains_key(&log) {
            return vec![None; stamps.len()];
        }
        self.with(log, |replica, load| {
            replica.pending.fetch(stamps, load);
            stamps.iter().map(|stamp| replica.pending.find(*stamp)).collect()
        })
    }

    /// Whether a stored event with this stamp is certain to be either pending or in the log.
    pub(crate) fn accounts_for(&self, log: LogId, stamp: Stamp) -> bool {
        self.gap_end(log).max(self.unsure) < stamp
    }

    /// Notes that another replica refers to an event that is stored here but is not pending.
    /// Returns whether the event is certainly in the log: see [`Self::accounts_for`].
    pub(crate) fn note_named(&mut self, log: LogId, stamp: Stamp) -> bool {
        let is_logged = self.accounts_for(log, stamp);
        self.with(log, |replica, _| {
            if is_logged {
                replica.pending.note_logged(stamp);
            }
            is_logged
        })
    }

    /// Whether an event is known to be in the log, although other replicas report it as pending.
    pub(crate) fn is_logged(&self, log: LogId, stamp: Stamp) -> bool {
        self.replicas.get(&log).is_some_and(|replica| replica.pending.logged.contains(&stamp))
    }

    /// Whether the request that wrote this pending event has also written another event, by a
    /// retry.
    pub(crate) fn is_again(&self, log: LogId, stamp: Stamp) -> bool {
        self.replicas.get(&log).is_some_and(|replica| replica.pending.again.contains(&stamp))
    }

    /// Reports this replica's state for the next cut, with at most `events_max` pending events.
    pub(crate) fn report(&mut self, log: LogId, events_max: usize) -> LogReport {
        self.settle();
        let closed = self.closed(log);
        if !self.replicas.contains_key(&log) {
            return LogReport { log, up_to: closed, ..LogReport::default() };
        }
        let is_lacking = self.archive.is_lacking(log);
        self.with(log, |replica, load| {
            let bounds = (replica.position.up_to, closed);
            let (pending, left_out) = replica.pending.oldest(bounds, events_max, load);
            LogReport {
                log,
                position: replica.position,
                votes_from: replica.votes.from,
                promised: replica.votes.promised,
                accepted: replica.votes.accepted.clone(),
                pending,
                up_to: left_out.map_or(closed, before),
                is_lacking,
            }
        })
    }

    /// Gives up the late pending events that the change log no longer has.
    pub(crate) fn give_up_lost(&mut self, kept: &Kept) {
        self.has_given_up = false;
        if kept.whole_from() <= 1 {
            return;
        }
        for log in self.open.clone() {
            if let Some(last) = self.with(log, |replica, _| replica.give_up(kept)) {
                self.unsure = self.unsure.max(last);
                self.has_given_up = true;
            }
        }
    }

    /// See [`LogRequest::Withdraw`].
    pub(crate) fn withdraw(&mut self, log: LogId, stamps: &[Stamp]) {
        self.settle();
        self.with(log, |replica, _| {
            let is_named = |event: &mut Waiting| stamps.binary_search(&event.stamp).is_ok();
            replica.pending.give_up(replica.position.up_to, is_named);
        });
    }

    /// Reports the logs that have pending events with closed stamps, except the logs in `learning`.
    /// If the reports do not all fit into one answer, the next survey continues where this one
    /// stopped.
    pub(crate) fn survey(&mut self, learning: &BTreeSet<LogId>) -> LogAnswer {
        self.settle();
        let from = self.survey_from;
        let logs = self.open.range(from..).chain(self.open.range(..from));
        let logs: Vec<LogId> = logs.filter(|log| !learning.contains(log)).copied().collect();
        let mut reports = Vec::new();
        let mut more = false;
        let mut left = SURVEYED_MAX;
        let mut skipped = BTreeSet::new();
        for (index, &log) in logs.iter().enumerate() {
            let (least, count) = self.with(log, |replica, _| {
                replica.pending.sort();
                (replica.pending.least(), replica.pending.count())
            });
            if least.is_none_or(|least| self.closed(log) < least) {
                more = true;
                continue;
            }
            if left < usize::try_from(count).unwrap_or(usize::MAX).min(CUT_EVENTS_MAX) {
                self.survey_from = log;
                more = true;
                skipped.extend(&logs[index..]);
                break;
            }
            let report = self.report(log, CUT_EVENTS_MAX);
            let accepted = report.accepted.as_ref().map_or(0, |(_, cut)| cut.events.len());
            left = left.saturating_sub(report.pending.len().max(1) + accepted);
            more |= (report.pending.len() as u64) < count;
            reports.push(report);
        }
        reports.sort_unstable_by_key(|report| report.log);
        let has_given_up = self.has_given_up;
        LogAnswer::Open { reports, skipped, more: more || has_given_up, has_given_up }
    }

    /// The *late* events of a log: those that are pending although the log has passed their stamps.
    /// `None` if there are more than a cut can hold.
    pub(crate) fn late(&mut self, log: LogId) -> Option<Vec<Stamp>> {
        self.settle();
        let up_to = self.position(log).up_to;
        if !self.replicas.contains_key(&log) {
            return Some(Vec::new());
        }
        self.with(log, |replica, load| {
            let late = replica.pending.oldest((Stamp::ZERO, up_to), CUT_EVENTS_MAX, load);
            late.1.is_none().then_some(late.0)
        })
    }

    /// The stamp up to which a log has all events, according to the tombstone floors.
    ///
    /// If all copies of a log are lost, the log starts again from the events in the tree. While
    /// that may be the case, the floor counts only up to the end of the log.
    pub(crate) fn floor(&self, log: LogId, floors: &Floors) -> Stamp {
        let floor = floors.of(log.partition, log.keyspace);
        let position = self.position(log);
        let may_be_anew = position.cuts == 0 || self.votes_from(log) == 1;
        if may_be_anew { floor.min(position.up_to) } else { floor }
    }

    /// Drops the pending events at or below the tombstone floors. Those events are already in their
    /// logs, and the other replicas would refuse a cut that contains them. Only two kinds of
    /// replica have such events: a learner, and one whose disk was copied or repaired, which may
    /// get back tombstones that it had dropped.
    pub(crate) fn drop_below(&mut self, floors: &Floors) {
        self.settle();
        let open: Vec<LogId> = self.open.iter().copied().collect();
        for log in open {
            self.drop_below_in(log, floors);
        }
    }

    /// [`Self::drop_below`] for one log.
    pub(crate) fn drop_below_in(&mut self, log: LogId, floors: &Floors) {
        let floor = self.floor(log, floors);
        if floor == Stamp::ZERO {
            return;
        }
        self.with(log, |replica, load| {
            replica.pending.sort();
            if replica.pending.least().is_some_and(|least| least <= floor) {
                replica.pending.settle(floor, &[], load);
            }
        });
    }

    /// Returns the `partitions` whose logs may still get events stamped at or below `up_to`, and
    /// the end of each log of `partitions`.
    ///
    /// If `up_to` is not closed yet, that is true of every partition, and no ends are returned. It
    /// is also true of a log that has had a gap, until this replica has been `compared` with the
    /// others.
    pub(crate) fn settle_up_to(
        &mut self,
        up_to: Stamp,
        partitions: &BTreeSet<u32>,
        compared: bool,
    ) -> (BTreeSet<u32>, Vec<(LogId, LogPosition)>) {
        self.settle();
        if self.closed < up_to {
            return (partitions.clone(), Vec::new());
        }
        let ends = self.replicas.iter().filter(|(log, _)| partitions.contains(&log.partition));
        let ends: Vec<_> = ends.map(|(log, replica)| (*log, replica.position)).collect();
        let mut open = BTreeSet::new();
        let compared = compared && !self.has_given_up;
        for (log, _) in &ends {
            let may_lack = |replica: &Replica| !compared && Stamp::ZERO < replica.settled;
            if self.with(*log, |replica, _| may_lack(replica) || replica.may_get(up_to)) {
                open.insert(log.partition);
            }
        }
        (open, ends)
    }

    /// Applies a record that is in the write-ahead log. A record that does not fit the current
    /// state is ignored: if a repair has discarded the state file, the write-ahead log may continue
    /// from state that is lost.
    pub(crate) fn apply(&mut self, record: LogRecord) {
        self.settle();
        if let Some((log, stamp)) = record.closes() {
            self.close_log(log, stamp);
        }
        match record {
            LogRecord::Disk(disk) => {
                self.had_other_disk |= ![DiskId::default(), disk].contains(&self.disk);
                self.disk = disk;
                self.replicas.values_mut().for_each(|replica| replica.votes = Votes::default());
            }
            LogRecord::Promise { log, ballot } => self.with(log, |replica, _| {
                replica.votes.promised = ballot.max(replica.votes.promised);
            }),
            LogRecord::Vote { log, ballot, number, cut } => self.with(log, |replica, _| {
                if replica.next_cut() == Some(number) {
                    replica.votes.accept(ballot, cut);
                }
            }),
            LogRecord::Decided { log, number } => {
                let entered = self.with(log, |replica, load| {
                    if replica.has_accepted(number) { replica.decide(load) } else { None }
                });
                self.enter(log, entered);
            }
            LogRecord::Page { log, page } => {
                let entered = self.with(log, |replica, load| replica.follow(page, load));
                self.enter(log, Some(entered));
            }
            LogRecord::Named { log, event } => self.with(log, |replica, load| {
                replica.pending.fetch(&[event.stamp], load);
                if replica.pending.find(event.stamp).is_none() {
                    replica.pending.name(event);
                }
            }),
        }
    }

    /// Adds events to the index of a log.
    fn enter(&mut self, log: LogId, entered: Option<Entered>) {
        let Some(Entered { first, places }) = entered else { return };
        let end = self.position(log);
        // Hold the lock until the archive is updated too: a reader that passes a new gap must find
        // that those offsets are lacking.
        let mut indexes = write(&self.indexes);
        let index = indexes.entry(log).or_default();
        if first < index.end.next {
            self.archive.store.forget_census(log);
        }
        index.extend(first, &places, end);
        index.is_following = self.is_following(log);
        self.archive.extend(log, first, &places, index.first());
    }

    /// Forgets the logs that are gone.
    pub(crate) fn drop_logs(&mut self, is_gone: impl Fn(LogId) -> bool) {
        self.settle();
        self.replicas.retain(|log, _| !is_gone(*log));
        self.open.retain(|log| !is_gone(*log));
        self.inherited.retain(|log, _| !is_gone(*log));
        self.held = self.replicas.values().map(|replica| replica.pending.held()).sum();
        write(&self.indexes).retain(|log, _| !is_gone(*log));
        self.archive.drop_logs(is_gone);
    }

    /// Forgets logs that were dropped after record `up_to` of the write-ahead log. This replica may
    /// get the same logs again later.
    pub(crate) fn handle_dropped(&mut self, logs: &BTreeSet<LogId>, up_to: Lsn) {
        self.drop_logs(|log| logs.contains(&log));
        self.archive.note_drops(logs, up_to);
    }

    /// Writes runs that are in memory, if there are many.
    ///
    /// # Errors
    /// [`Error::Full`], [`Error::Io`]: nothing changed. [`Error::WriteFailed`]: the runs are
    /// unusable until restart.
    pub(crate) fn write_out(&mut self) -> Result<bool, Error> {
        self.runs.write_out()
    }

    /// Returns the state to store in the state file of the disk `own`. Lists that are too long for
    /// that file are moved to runs, which are synced. `first_change` is the oldest change that the
    /// change log still has.
    ///
    /// # Errors
    /// As [`Self::write_out`].
    pub(crate) fn save(&mut self, own: DiskId, first_change: u64) -> Result<SavedLogs, Error> {
        self.settle();
        let indexes = Arc::clone(&self.indexes);
        let mut indexes = write(&indexes);
        indexes.values_mut().for_each(|index| index.retain(first_change));
        self.free_oldest(&indexes);
        let LogsConfig { saved_max, saved_min, run_events_max, .. } = self.config;
        self.store_pending(saved_max);
        let share = (saved_max / indexes.len().max(1)).clamp(saved_min, CUT_EVENTS_MAX);
        for (log, index) in indexes.iter_mut().filter(|(_, index)| share < index.tail().len()) {
            let mut first = index.tail_first();
            for places in index.take_tail().chunks(run_events_max) {
                let greatest = places.iter().map(|place| place.sequence()).max().unwrap_or(0);
                let record =
                    self.runs.put(&Run::Places { log: *log, first, places: places.to_vec() });
                index.runs.push_back(PlaceRun { first, record, greatest });
                first += index::offsets(places);
            }
        }
        self.runs.sync()?;
        let logs = self.replicas.iter().map(|(log, replica)| {
            let index = indexes.get(log).cloned().unwrap_or_default();
            (*log, SavedLog { replica: replica.clone(), index })
        });
        let closed = self.closed_further.values().copied().fold(self.closed, Stamp::max);
        // Keep the old disk id until this disk has voted, so that a disk that is still being
        // refilled sees at each start that it was repaired.
        let disk = if self.disk == DiskId::default() { own } else { self.disk };
        let saved = SavedLogs { closed, disk, logs: logs.collect() };
        self.first_run = saved.first_run().unwrap_or(u64::MAX);
        Ok(saved)
    }

    /// If only pending events keep the oldest segment of runs alive, loads those events. They are
    /// then written to a later segment, and the oldest one can be removed.
    ///
    /// That waits until half of all runs are dead. Otherwise a learner, at which a whole copied table is
    /// pending, would move all of it at every save.
    fn free_oldest(&mut self, indexes: &BTreeMap<LogId, Index>) {
        let Some(end) = self.runs.oldest_end() else { return };
        let mut oldest = indexes.values().filter_map(|index| index.runs.front());
        if oldest.any(|run| run.record < end) {
            return;
        }
        let waiting = self.replicas.values().map(|replica| replica.pending.stored.len());
        let live: usize = waiting.chain(indexes.values().map(|index| index.runs.len())).sum();
        if self.runs.count() < 2 * live as u64 {
            return;
        }
        for log in self.open.clone() {
            self.with(log, |replica, load| replica.pending.load_before(end, load));
        }
    }

    /// Removes the runs that the last saved state does not refer to. That state must be on disk.
    ///
    /// # Errors
    /// Failed IO: the next attempt continues.
    pub(crate) fn remove_old(&mut self) -> Result<(), Error> {
        self.runs.remove_before(self.first_run)
    }
}

/// The stamp right before `stamp`.
fn before(stamp: Stamp) -> Stamp {
    Stamp::from_bits(stamp.to_bits().saturating_sub(1)).unwrap_or_default()
}

fn read(indexes: &Indexes) -> RwLockReadGuard<'_, BTreeMap<LogId, Index>> {
    indexes.read().unwrap_or_else(PoisonError::into_inner)
}

fn write(indexes: &Indexes) -> RwLockWriteGuard<'_, BTreeMap<LogId, Index>> {
    indexes.write().unwrap_or_else(PoisonError::into_inner)
}
