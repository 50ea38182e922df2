//! [`Expiries`]: gets an expiry into the log for each value whose time is over, and a put for each
//! value that falls due.
//!
//! Every home replica asks its storage what is due. The one that makes the cuts of a log proposes those
//! events as an ordered write. Another one does so only if nothing has happened for a while: the
//! first may have lost its schedule with a damaged table.
//!
//! Invariants:
//!
//! - A log is not swept while such writes of it are in flight here. One that fails is forgotten: storage
//!   finds its values again.
//!
//! The same sweep finds overdue locks. Those go to the subsystem for transactions instead.

use std::collections::BTreeMap;

use starling_clock::Stamp;
use starling_storage::{Due, Lock, LogId};

use crate::base::types::Instant;
use crate::local::storage::{StorageAnswer, StorageRequest};
use crate::requests::writes::Writes;
use crate::requests::writes::ordered::{self, Origin};
use crate::runtime::context::{OperationContext, drive_until_done};
use crate::runtime::health::Health;
use crate::runtime::kernel::Kernel;
use crate::runtime::operations::{Next, OperationIds, Operations, RequestPurpose};
use crate::runtime::work::StorageCall;

/// How often storage is asked while any value is going to expire, and otherwise, in milliseconds.
const SWEEP_MS: u64 = 100;
const IDLE_MS: u64 = 1_000;

/// How long a log with overdue locks is not swept, in milliseconds. Each sweep would find the locks
/// again, and their holders may wait for seconds.
const LOCKS_PAUSE_MS: u64 = 300;

/// How long a replica leaves the expiries of a log to another one, in milliseconds.
const TAKEOVER_MS: u64 = 1_000;

/// How long a write of expiries may take, in milliseconds.
const TIMEOUT_MS: u64 = 5_000;

/// Storage is not asked while this many are in flight.
const WRITES_MAX: usize = 64;

/// The subsystem that finds expired values and proposes their expiries.
#[derive(Debug)]
pub(crate) struct Expiries {
    /// At most one.
    pub(crate) operations: Operations<StorageCall>,
    /// When storage is asked next.
    sweep_at: Instant,
    /// The log of each write that is in flight.
    writing: Vec<LogId>,
    /// The logs that are left to others: until when, and the first value that was due.
    left: BTreeMap<LogId, (Instant, Stamp)>,
}

impl Expiries {
    pub(crate) fn new(now: Instant, ids: &mut OperationIds) -> Self {
        Self {
            operations: Operations::new(ids),
            sweep_at: now.plus_ms(IDLE_MS),
            writing: Vec::new(),
            left: BTreeMap::new(),
        }
    }

    /// When to call [`Self::handle_timeout`] next.
    pub(crate) fn poll_timeout(&self) -> Instant {
        self.sweep_at
    }

    /// Time has passed. Early calls change nothing.
    pub(crate) fn handle_timeout(&mut self, kernel: &Kernel) {
        let now = kernel.now.mono;
        if self.sweep_at <= now {
            self.sweep_at = now.plus_ms(IDLE_MS);
            self.left.retain(|_, (until, _)| now < until.plus_ms(2 * IDLE_MS));
            self.sweep(kernel);
        }
    }

    fn sweep(&mut self, kernel: &Kernel) {
        let is_ready = kernel.is_sound() && kernel.features().has_expiry();
        if is_ready && self.operations.len() == 0 && self.writing.len() < WRITES_MAX {
            self.operations.launch(StorageCall::default());
        }
    }

    /// Takes up the writes that have ended and the answer of storage.
    pub(crate) fn drive(&mut self, kernel: &mut Kernel, writes: &mut Writes) {
        while let Some((log, is_written)) = writes.poll_expired() {
            if let Some(place) = self.writing.iter().position(|writing| *writing == log) {
                self.writing.swap_remove(place);
            }
            // More may be due than one write has room for.
            let wait_ms = if is_written { SWEEP_MS / 10 } else { SWEEP_MS };
            self.sweep_at = self.sweep_at.min(kernel.now.mono.plus_ms(wait_ms));
        }
        while let Some(sweep) = drive_until_done!(self.operations, kernel, |context, sweep| self
            .ask_due(context, sweep))
        {
            if let Some(StorageAnswer::Due(due)) = sweep.work.answer {
                self.handle_due(kernel, writes, due);
            }
        }
    }

    fn ask_due(&self, context: &mut OperationContext<'_>, sweep: &StorageCall) -> Next {
        if sweep.answer.is_some() {
            return Next::Done;
        }
        let now = context.kernel.now;
        let left = self.left.iter().filter(|(_, (until, _))| now.mono < *until);
        let skipped = left.map(|(log, _)| log).chain(&self.writing).copied().collect();
        let now_ms = context.kernel.time.ttl_ms(now);
        context.ask_storage(RequestPurpose::Local, StorageRequest::Due { now_ms, skipped });
        Next::Wait(None)
    }

    fn handle_due(&mut self, kernel: &mut Kernel, writes: &mut Writes, due: Due) {
        let mut turn = None;
        for write in due.writes {
            let log = write.log();
            // The writes of a log follow each other, and the first one decides for all.
            if turn.is_none_or(|(decided, _)| decided != log) {
                let first = write.versions().next().expect("it expects its values");
                turn = Some((log, self.is_own_turn(kernel, log, first)));
            }
            if turn == Some((log, true)) {
                self.writing.push(log);
                ordered::submit(writes, kernel, Origin::Expiries, write, TIMEOUT_MS);
            }
        }
        for locks in due.locks.chunk_by(|one, next| one.log == next.log) {
            let Lock { log, stamp, .. } = locks[0];
            if self.is_own_turn(kernel, log, stamp) {
                writes.overdue.extend_from_slice(locks);
                self.left.insert(log, (kernel.now.mono.plus_ms(LOCKS_PAUSE_MS), stamp));
            }
        }
        if due.is_scheduled {
            self.sweep_at = self.sweep_at.min(kernel.now.mono.plus_ms(SWEEP_MS));
        }
        if due.more {
            self.sweep(kernel);
        }
    }

    /// Whether this node now sees to what is due in a log, which begins with the event stamped `first`.
    /// Otherwise it leaves the log alone for a while.
    fn is_own_turn(&mut self, kernel: &Kernel, log: LogId, first: Stamp) -> bool {
        let now = kernel.now.mono;
        // An import or a restore may yet bring newer versions.
        let keyspace = kernel.keyspaces.get_live(log.keyspace);
        let is_open = keyspace.is_some_and(|it| !it.is_importing() && !it.settings.is_read_only);
        let Some(homes) = kernel.own_homes_of(log).filter(|_| is_open) else {
            // A learner may be the only home replica in a moment.
            let wait_ms = if is_open { TAKEOVER_MS } else { 5 * TAKEOVER_MS };
            self.left.insert(log, (now.plus_ms(wait_ms), first));
            return false;
        };
        if kernel.serves(homes.iter()) {
            return true;
        }
        let before = self.left.insert(log, (now.plus_ms(TAKEOVER_MS), first));
        before.is_some_and(|(_, before)| before == first)
    }
}
