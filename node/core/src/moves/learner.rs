//! [`Learner`]: copies the logs that this node gains, a few at a time.
//!
//! Invariants:
//!
//! - Each log has at most one transfer, and none outlives its epoch. The next one resumes.
//! - Nothing is copied to a disk that is incomplete or nearly full.

use std::collections::{BTreeMap, BTreeSet};

use starling_clock::NodeId;
use starling_storage::LogId;

use super::holdings::Holdings;
use super::standstill::Obstacle;
use super::throttle::{self, Throttle};
use super::transfer::{Event, Transfer};
use crate::clock::instant::Instant;
use crate::local::storage::{StorageAnswer, StorageRequest};
use crate::repair::anti_entropy::comparing::Comparisons;
use crate::runtime::context::{OperationContext, drive_ready};
use crate::runtime::kernel::Kernel;
use crate::runtime::operations::{Next, OperationIds, Operations, RequestPurpose};
use crate::runtime::work::{Mismatch, PeerEvent, Replied, Work};

/// Most logs that are copied at a time.
const TRANSFERS_MAX: usize = 4;
/// How often the places of the transfers are stored and the free space is looked at, in milliseconds.
const CHECK_MS: u64 = 1000;
/// How often a transfer that may not go on looks again, in milliseconds.
const PAUSE_MS: u64 = 200;

/// The transfers of the logs that this node gains.
#[derive(Debug)]
pub(crate) struct Learner {
    pub(crate) operations: Operations<Task>,
    /// The logs that it has not followed to their ends yet, with the operation of each that is
    /// being copied.
    left: BTreeMap<LogId, Option<u64>>,
    running: usize,
    done: BTreeSet<LogId>,
    /// Logs whose sources have the first offset, but all lack a later one: their trees are copied.
    broken: BTreeSet<LogId>,
    throttle: Throttle,
    limit: Option<u64>,
    check_at: Instant,
    is_short_of_room: bool,
    /// Since when this node's own disk has kept it from copying anything.
    blocked_since: Option<Instant>,
}

/// What a learner has in flight.
#[derive(Debug)]
pub(crate) enum Task {
    Transfer(Box<Transfer>),
    /// A look at the free space, and storage's answer.
    Check(Option<StorageAnswer>),
}

impl Work for Task {
    fn handle_reply(&mut self, kernel: &Kernel, replied: Replied) -> Result<(), Mismatch> {
        let Replied { purpose, reply, .. } = replied;
        match self {
            Self::Transfer(transfer) => transfer.handle_reply(kernel, purpose, reply),
            Self::Check(answer) => *answer = Some(reply.into_storage()?),
        }
        Ok(())
    }

    fn handle_peer(&mut self, now: Instant, node: NodeId, event: PeerEvent) -> bool {
        let Self::Transfer(transfer) = self else { return false };
        let is_lost = event != PeerEvent::Reachable && transfer.is_asking(node);
        if is_lost {
            transfer.fail(now);
        }
        is_lost
    }
}

impl Learner {
    pub(super) fn new(ids: &mut OperationIds) -> Self {
        Self {
            operations: Operations::new(ids),
            left: BTreeMap::new(),
            running: 0,
            done: BTreeSet::new(),
            broken: BTreeSet::new(),
            throttle: Throttle::new(),
            limit: None,
            check_at: Instant::default(),
            is_short_of_room: false,
            blocked_since: None,
        }
    }

    /// The logs that it has not followed to their ends yet.
    pub(crate) fn left(&self) -> impl Iterator<Item = LogId> {
        self.left.keys().copied()
    }

    /// Those that it has.
    pub(super) fn done(&self) -> &BTreeSet<LogId> {
        &self.done
    }

    /// How many bytes it copies in a second.
    pub(crate) fn rate(&self) -> u64 {
        if self.left.is_empty() { 0 } else { self.throttle.rate() }
    }

    pub(super) fn is_short_of_room(&self) -> bool {
        self.is_short_of_room
    }

    /// What keeps logs from being copied. A pause that the operator has ordered is no obstacle.
    pub(super) fn obstacles(&self, kernel: &Kernel) -> impl Iterator<Item = Obstacle> {
        let reason = if self.is_short_of_room {
            "this node's disk is nearly full"
        } else if kernel.storage_health.is_stalled() {
            "this node's disk does not answer"
        } else {
            "this node's disk is not ready to take it"
        };
        let blocked = self.blocked_since.zip(self.left().next());
        let blocked =
            blocked.map(|(since, log)| Obstacle { log, since, reason: reason.to_owned() });
        let stuck = self.operations.iter().filter_map(|task| match task {
            Task::Transfer(transfer) => transfer.obstacle(),
            Task::Check(_) => None,
        });
        let is_paused = self.limit == Some(0);
        blocked.into_iter().chain(stuck).filter(move |_| !is_paused)
    }

    /// Whether writes are slow at some member.
    pub(super) fn note_strain(&mut self, is_strained: bool) {
        self.throttle.is_strained = is_strained;
    }

    /// The holdings have been reviewed; `epoch_changed`: not just for a change of the keyspaces.
    pub(super) fn review(&mut self, holdings: &Holdings, epoch_changed: bool) {
        self.blocked_since = None;
        self.done.retain(|log| holdings.copied().contains(log));
        self.broken.retain(|log| holdings.gained().contains(log));
        let mut before = std::mem::take(&mut self.left);
        for &log in holdings.gained().difference(&self.done) {
            self.left.insert(
                log,
                before.get_mut(&log).filter(|_| !epoch_changed).and_then(Option::take),
            );
        }
        for operation in before.into_values().flatten() {
            self.operations.remove(operation);
            self.running -= 1;
        }
    }

    /// Time has passed.
    pub(super) fn tick(&mut self, kernel: &Kernel, holdings: &mut Holdings) {
        let now = kernel.now.mono;
        self.throttle.tick(now);
        if self.left.is_empty() {
            self.throttle.end_change();
        }
        if std::mem::replace(&mut self.limit, throttle::limit(kernel)) != self.limit {
            self.throttle.forgive();
        }
        if !self.left.is_empty() && self.check_at <= now && self.operations.len() == self.running {
            self.check_at = now.plus_ms(CHECK_MS);
            self.operations.launch(Task::Check(None));
            if self.throttle.rate() > 0 {
                holdings.save();
            }
        }
        self.start(kernel, holdings);
        let is_blocked = !self.left.is_empty() && (self.is_short_of_room || self.running == 0);
        self.blocked_since = is_blocked.then(|| self.blocked_since.unwrap_or(now));
    }

    /// Starts transfers while there is room for them.
    fn start(&mut self, kernel: &Kernel, holdings: &mut Holdings) {
        if !kernel.is_sound() || !kernel.has_reported_keyspaces() {
            return;
        }
        for (&log, operation) in self.left.iter_mut().filter(|(_, operation)| operation.is_none()) {
            let transfer = if TRANSFERS_MAX <= self.running {
                return;
            } else if !kernel.transition.learning().contains(&log) {
                Transfer::follow(log)
            } else if holdings.may_copy(log) {
                Transfer::copy(log, holdings.begin(log), self.broken.contains(&log))
            } else {
                continue;
            };
            *operation = Some(self.operations.launch(Task::Transfer(Box::new(transfer))));
            self.running += 1;
        }
    }

    /// Drives the operations that are ready.
    pub(super) fn drive(
        &mut self,
        kernel: &mut Kernel,
        holdings: &mut Holdings,
        comparisons: &mut Comparisons,
    ) {
        drive_ready!(self.operations, kernel, |context, task| match task {
            Task::Transfer(transfer) => {
                self.drive_transfer(context, transfer, holdings, comparisons)
            }
            Task::Check(None) => {
                context.ask_storage(RequestPurpose::Local, StorageRequest::Status);
                Next::Wait(None)
            }
            Task::Check(Some(answer)) => {
                self.is_short_of_room = matches!(answer, StorageAnswer::Status(it)
                        if it.storage.full || it.storage.free_bytes < it.storage.memtable_bytes_max);
                Next::Done
            }
        });
        self.start(kernel, holdings);
    }

    pub(super) fn invariants(&self, holdings: &Holdings) {
        assert!(self.running <= TRANSFERS_MAX.min(self.left.len()), "one transfer for a log");
        let checks = self.operations.len().checked_sub(self.running);
        assert!(matches!(checks, Some(0 | 1)), "no transfer outlives its log or its epoch");
        assert!(self.left.len() <= holdings.gained().len(), "it copies what it gains");
    }

    fn drive_transfer(
        &mut self,
        context: &mut OperationContext<'_>,
        transfer: &mut Transfer,
        holdings: &mut Holdings,
        comparisons: &mut Comparisons,
    ) -> Next {
        let (log, now, limit) =
            (transfer.log(), context.kernel.now.mono, throttle::limit(context.kernel));
        loop {
            while let Some(event) = transfer.poll_event() {
                match event {
                    Event::Received(bytes) => {
                        context.kernel.counters.bytes_copied += bytes;
                        self.throttle.charge(now, limit, bytes);
                        continue;
                    }
                    Event::Reached(place) => {
                        holdings.note_place(log, place);
                        continue;
                    }
                    Event::Gap => {
                        comparisons.handle_gap(context.kernel);
                        continue;
                    }
                    Event::Copied => holdings.note_copied(context.kernel, log),
                    Event::NeedsFullCopy => {
                        holdings.start_over(log);
                        self.broken.insert(log);
                    }
                    Event::Followed => _ = self.done.insert(log),
                }
                self.running -= 1;
                self.left.remove(&log);
                self.left.extend((!self.done.contains(&log)).then_some((log, None)));
                return Next::Done;
            }
            let opens_at = self.throttle.opens_at(limit).filter(|_| !self.is_short_of_room);
            let opens_at =
                opens_at.map_or(now.plus_ms(PAUSE_MS), |at| at.min(now.plus_ms(PAUSE_MS)));
            if let Some(until) = transfer.ask(context, opens_at) {
                return Next::Wait(Some(until));
            }
        }
    }
}
