//! [`Server`]: serves the partitions of one queue that other nodes ask this node about.
//!
//! A node asks the first fit home replica of a partition. Nodes may disagree about that for a while,
//! so any home replica serves whoever asks. The conditional writes of the state, and the checks
//! before each hand-out, keep two servers from undoing each other's work.
//!
//! Invariants:
//!
//! - Every question gets at most one answer. Its asker has a timeout of its own.
//! - Without a question or a lease, a server reads and writes nothing, and soon closes.

mod checks;
mod handouts;
mod io;
mod letters;
mod reopening;
mod slot;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use starling_storage::{KeyspaceId, LogId};
use starling_wire::{ErrorCode, Response, Version, WireError};

use super::records::{self, QueueRecord};
use super::{Asker, HANDOVER_MS, WATCH_MS};
use crate::base::error::Refusal;
use crate::clock::instant::{Instant, earlier};
use crate::consumers::state_table;
use crate::keyspaces::Keyspace;
use crate::local::storage::StorageAnswer;
use crate::peer::{QueueAnswer, QueueAsk, QueueName};
use crate::runtime::kernel::Kernel;
use checks::Checks;
use handouts::{Demand, Handouts, LOADING_MS};
use io::Context;
pub(crate) use io::{Io, LogRead, Purpose, ServerId, Waiter};
use slot::Slot;

/// A partition is forgotten this long after the last question about it, in milliseconds.
const IDLE_MS: u64 = 30_000;
/// While workers wait, the stored state is read again after this many milliseconds, in case another
/// node has changed it unnoticed.
const RECHECK_MS: u64 = 60_000;
/// The same for a paused queue, in case the message that it goes on was lost.
const PAUSED_RECHECK_MS: u64 = 2000;
/// Most takes and watches of one queue.
const DEMANDS_MAX: usize = 16_384;

/// Why a server closes.
#[derive(Debug)]
enum End {
    /// The check that is under way has found no such queue.
    Missing,
    Refused(WireError),
}

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Server {
    pub(super) id: ServerId,
    /// `None` until it is read.
    record: Option<QueueRecord>,
    checks: Checks,
    slots: BTreeMap<u32, Slot>,
    handouts: Handouts,
    /// Where the ids of its leases begin.
    lease_seed: u16,
    end: Option<End>,
    /// This node has lost a partition. The server closes with this error once its leases are stored, or
    /// at this time.
    leaving: Option<(WireError, Instant)>,
    /// When it has to advance next.
    pub(super) wake_at: Option<Instant>,
}

impl Server {
    pub(super) fn new(name: QueueName, serial: u64, lease_seed: u16) -> Self {
        Self {
            id: ServerId { name, serial },
            record: None,
            checks: Checks::default(),
            slots: BTreeMap::new(),
            handouts: Handouts::default(),
            lease_seed,
            end: None,
            leaving: None,
            wake_at: None,
        }
    }

    /// Takes a node's question. `Err` is a refusal that the caller must still send.
    pub(super) fn handle(
        &mut self,
        kernel: &Kernel,
        waiter: Waiter,
        ask: QueueAsk,
    ) -> Result<(), Refusal> {
        let waiter = Waiter { arrived_in: self.checks.begun(), ..waiter };
        let number = match ask {
            QueueAsk::Cancel => {
                self.handouts.cancel(waiter.node, waiter.op);
                return Ok(());
            }
            QueueAsk::Reload => {
                self.checks.want_settings();
                return Ok(());
            }
            QueueAsk::Take { partitions, max } => {
                let demand = self.demand(kernel, waiter, partitions.0, max, LOADING_MS)?;
                self.handouts.add_take(demand);
                return Ok(());
            }
            QueueAsk::Watch { partitions, max, wait_ms } => {
                let demand = self.demand(kernel, waiter, partitions.0, max, wait_ms.into())?;
                self.handouts.add_watch(demand);
                return Ok(());
            }
            QueueAsk::Settle(ref verdicts) => verdicts.first().map_or(0, |(it, _)| it.partition),
            QueueAsk::Remove { partition, .. }
            | QueueAsk::Revive { partition, .. }
            | QueueAsk::Rewind { partition, .. }
            | QueueAsk::Describe(partition) => partition,
        };
        let keyspace = serving(kernel, &self.id.name)?;
        self.open(kernel, &keyspace, number)?;
        let slot = self.slots.get_mut(&number).expect("it was opened");
        if !slot.has_room() {
            return Err(kernel.overloaded());
        }
        let is_unchecked = self
            .record
            .is_some_and(|record| slot.can_serve_unchecked(&self.id.name, record.id, &ask));
        let check = if is_unchecked { 0 } else { self.checks.want(number) };
        slot.add(waiter, ask, check);
        Ok(())
    }

    fn demand(
        &mut self,
        kernel: &Kernel,
        waiter: Waiter,
        partitions: Vec<u32>,
        max: u32,
        wait_ms: u64,
    ) -> Result<Demand, Refusal> {
        if DEMANDS_MAX <= self.handouts.len() {
            return Err(kernel.overloaded());
        }
        let keyspace = serving(kernel, &self.id.name)?;
        let until = kernel.now.mono.plus_ms(wait_ms.min(WATCH_MS));
        let is_paused = self.record.is_some_and(|it| it.settings.is_paused);
        let recheck_ms = if is_paused { PAUSED_RECHECK_MS } else { RECHECK_MS };
        for &number in &partitions {
            let slot = self.open(kernel, &keyspace, number)?;
            slot.wanted_until = slot.wanted_until.max(until.plus_ms(LOADING_MS));
            if slot.partition.has_begun() && recheck_ms <= kernel.now.mono.since_ms(slot.checked_at)
            {
                slot.checked_at = kernel.now.mono;
                self.checks.want(number);
            }
        }
        Ok(Demand { waiter, partitions, max: max as usize, until })
    }

    fn open(
        &mut self,
        kernel: &Kernel,
        keyspace: &Keyspace,
        number: u32,
    ) -> Result<&mut Slot, Refusal> {
        let slot = match self.slots.entry(number) {
            Entry::Occupied(known) => known.into_mut(),
            // The topic has grown, and this node has not heard of it yet.
            Entry::Vacant(_) if keyspace.partitions() <= number => {
                return Err(Refusal::KeyspacesMissing);
            }
            Entry::Vacant(place) => {
                check_home(kernel, keyspace, number)?;
                let partition = kernel.cluster.partitioning(keyspace).ring_partition(number);
                let log = LogId { keyspace: keyspace.id, partition };
                // A partition that is opened again must not repeat the ids of its leases.
                self.lease_seed = self.lease_seed.wrapping_mul(31_421).wrapping_add(6927);
                place.insert(Slot::new(number, log, self.checks.want(number), self.lease_seed))
            }
        };
        slot.used_at = kernel.now.mono;
        Ok(slot)
    }

    /// Calls `work` with what the parts share, if the settings are known and the keyspace exists.
    fn with_context(
        &mut self,
        kernel: &Kernel,
        io: &mut Io,
        work: impl FnOnce(&mut Context<'_>, &mut BTreeMap<u32, Slot>, &mut Handouts),
    ) {
        let Self { id, record, checks, slots, handouts, leaving, .. } = self;
        let is_handing_over = leaving.is_some() || io.stops_at.is_some();
        let keyspace = kernel.keyspaces.get_live(KeyspaceId(id.name.keyspace));
        let (Some(record), Some(keyspace)) = (record, keyspace) else { return };
        let ServerId { name, serial } = id;
        let now = kernel.times();
        let mut context = Context {
            kernel,
            keyspace,
            now,
            name,
            serial: *serial,
            is_handing_over,
            record,
            checks,
            io,
        };
        work(&mut context, slots, handouts);
    }

    /// As [`Self::with_context`], for a partition that is still open.
    fn with_slot(
        &mut self,
        kernel: &Kernel,
        io: &mut Io,
        partition: u32,
        work: impl FnOnce(&mut Context<'_>, &mut Slot),
    ) {
        self.with_context(kernel, io, |context, slots, _| {
            if let Some(slot) = slots.get_mut(&partition) {
                work(context, slot);
            }
        });
    }

    /// Takes the database's answer to a request.
    pub(super) fn handle_answer(
        &mut self,
        kernel: &Kernel,
        io: &mut Io,
        purpose: Purpose,
        answer: Response,
    ) {
        let now = kernel.now.mono;
        let result = match (purpose, answer) {
            (Purpose::WriteState { partition, version }, answer) => {
                return self.with_slot(kernel, io, partition, |context, slot| {
                    slot.handle_write(context, version, &answer);
                });
            }
            (Purpose::WriteLetter { partition, write }, answer) => {
                return self.with_slot(kernel, io, partition, |_, slot| {
                    slot.letters.handle_write(now, &mut slot.partition, write, &answer);
                });
            }
            (Purpose::ListLetters { partition, sweep }, answer) => {
                return self.with_slot(kernel, io, partition, |context, slot| {
                    slot.letters.handle_page(context, &mut slot.partition, sweep, answer);
                });
            }
            (Purpose::ReadRevived { partition, offset, erasures }, answer) => {
                let answer = (erasures == io.erasures).then_some(answer);
                return self.with_slot(kernel, io, partition, |context, slot| {
                    slot.handle_revived(context, offset, answer);
                });
            }
            (Purpose::ReadSettings, Response::Value { version }) => {
                self.handle_settings(version.as_ref().map(|it| &it.payload[..]))
            }
            (Purpose::ReadState { partition, known }, Response::Value { version }) => {
                self.handle_state(kernel, partition, known, version.as_ref())
            }
            (_, Response::Error(error)) => Err(error),
            _ => Err(unknown_layout()),
        };
        self.checks.handle_read(now, result);
    }

    fn handle_state(
        &mut self,
        kernel: &Kernel,
        partition: u32,
        known: u64,
        read: Option<&Version>,
    ) -> Result<(), WireError> {
        let Some(slot) = self.slots.get_mut(&partition) else { return Ok(()) };
        let version = read.map_or(Some(0), |read| slot.handle_state(kernel.times(), read));
        // The queue is being dropped, or the database has lost writes with most of its disks.
        if version.ok_or_else(unknown_layout)? < known {
            self.end.get_or_insert(End::Refused(has_changed()));
        }
        Ok(())
    }

    fn handle_settings(&mut self, value: Option<&[u8]>) -> Result<(), WireError> {
        let Some(value) = value else {
            self.end = Some(End::Missing);
            return Ok(());
        };
        let record = QueueRecord::decode(value).ok_or_else(unknown_layout)?;
        if self.record.is_some_and(|known| known.id != record.id) {
            self.end = Some(End::Refused(has_changed()));
        } else {
            self.record = Some(record);
        }
        Ok(())
    }

    /// Takes storage's answer to a read of a log.
    pub(super) fn handle_read(
        &mut self,
        kernel: &Kernel,
        io: &mut Io,
        read: &LogRead,
        answer: StorageAnswer,
    ) {
        let answer = (read.erasures == io.erasures).then_some(answer);
        self.with_slot(kernel, io, read.partition, |context, slot| {
            slot.handle_read(context, read.purpose, answer);
        });
    }

    /// Notes that a log has grown. Returns whether workers wait for it.
    pub(super) fn handle_grew(&mut self, kernel: &Kernel, partition: u32, end: u64) -> bool {
        let Some(slot) = self.slots.get_mut(&partition) else { return false };
        slot.partition.handle_grew(Some(end));
        kernel.now.mono <= slot.wanted_until
    }

    /// Another epoch has begun. The server closes if this node has lost one of its partitions.
    pub(super) fn handle_epoch(&mut self, kernel: &Kernel) {
        let Ok(keyspace) = kernel.keyspace_with(KeyspaceId(self.id.name.keyspace)) else { return };
        for (&number, slot) in &mut self.slots {
            // The request that made a log grow may have ended with the epoch.
            slot.partition.handle_grew(None);
            if let Err(refusal) = check_home(kernel, &keyspace, number) {
                self.leaving.get_or_insert((refusal.into(), kernel.now.mono.plus_ms(HANDOVER_MS)));
            }
        }
    }

    /// Drops the events in memory.
    pub(super) fn forget_events(&mut self) {
        for slot in self.slots.values_mut() {
            slot.partition.forget_events();
        }
    }

    pub(super) fn event_bytes(&self) -> usize {
        self.slots.values().map(|slot| slot.partition.event_bytes()).sum()
    }

    /// Whether a node that took over now would lack a lease or the error of a dead letter.
    pub(super) fn has_unstored_work(&self) -> bool {
        self.handouts.has_chosen()
            || self.slots.values().any(|slot| slot.partition.has_unstored_work())
    }

    /// Whether a worker waits for new events.
    pub(super) fn is_watched(&self) -> bool {
        self.handouts.is_watched()
    }

    /// Does all that can be done now. Returns `false` if the server has to be [closed](Self::close).
    pub(super) fn advance(&mut self, kernel: &Kernel, io: &mut Io) -> bool {
        let now = kernel.now.mono;
        if let Err(refusal) = serving(kernel, &self.id.name) {
            self.end = Some(End::Refused(refusal.into()));
        }
        if let (None, Some(error)) = (self.record, &self.checks.error) {
            self.end = Some(End::Refused(error.clone()));
        }
        self.slots.retain(|_, slot| now.since_ms(slot.used_at) < IDLE_MS || !slot.is_idle());
        if self.end.is_some() || self.slots.is_empty() || self.has_left(now) {
            return false;
        }
        let mut wake_at = Some(self.leaving.as_ref().map_or(now.plus_ms(IDLE_MS), |(_, at)| *at));
        self.with_context(kernel, io, |context, slots, handouts| {
            for slot in slots.values_mut() {
                slot.advance(context);
            }
            handouts.advance(context, slots);
            for slot in slots.values_mut() {
                slot.read(context);
                wake_at = earlier(wake_at, slot.poll_timeout(now));
            }
            wake_at = earlier(wake_at, handouts.poll_timeout(now));
        });
        self.check(now, io);
        self.wake_at = earlier(wake_at, self.checks.poll_timeout());
        !self.has_left(now)
    }

    /// Ends the server if it has lost a partition, and its handover is complete.
    fn has_left(&mut self, now: Instant) -> bool {
        let Some((error, at)) = &self.leaving else { return false };
        let has_left = *at <= now || !self.has_unstored_work();
        if has_left {
            self.end = Some(End::Refused(error.clone()));
        }
        has_left
    }

    fn check(&mut self, now: Instant, io: &mut Io) {
        let Some(partitions) = self.checks.begin(now, self.record.is_some()) else { return };
        let mut get = |purpose, key| {
            io.table.ask(Asker::Server(self.id.clone(), purpose), state_table::get(key));
        };
        get(Purpose::ReadSettings, records::queue_key(&self.id.name));
        let Some(record) = self.record else { return };
        for partition in partitions {
            let known = self.slots.get(&partition).map_or(0, |it| it.partition.stored().version);
            let key = records::jobs_key(self.id.name.keyspace, record.id, partition);
            get(Purpose::ReadState { partition, known }, key);
        }
    }

    /// Answers everybody who waits.
    pub(super) fn close(self, io: &mut Io) {
        let waiters = self.slots.into_values().flat_map(Slot::into_waiters);
        for waiter in waiters.chain(self.handouts.into_waiters()) {
            let answer = match &self.end {
                // The queue may have been created for a question that came during the check.
                Some(End::Missing) if waiter.arrived_in < self.checks.begun() => {
                    QueueAnswer::Missing
                }
                Some(End::Refused(error)) => QueueAnswer::Refused(error.clone()),
                Some(End::Missing) | None => QueueAnswer::Refused(has_changed()),
            };
            io.answer(waiter, answer);
        }
    }
}

/// The keyspace of a queue, if this node may serve its logs.
fn serving(kernel: &Kernel, queue: &QueueName) -> Result<Arc<Keyspace>, Refusal> {
    kernel.check_serving()?;
    kernel.check_duties()?;
    if !kernel.answers_reads() {
        return Err(Refusal::Incomplete);
    }
    // The asker knows the keyspace. If it is really gone, the asker will soon know that too.
    let keyspace = kernel.keyspaces.get_live(KeyspaceId(queue.keyspace));
    keyspace.cloned().ok_or(Refusal::KeyspacesMissing)
}

fn check_home(kernel: &Kernel, keyspace: &Keyspace, partition: u32) -> Result<(), Refusal> {
    let homes = kernel.cluster.homes_of(keyspace, partition);
    if homes.contains(&kernel.node()) {
        Ok(())
    } else {
        Err(Refusal::NotHome { partition, homes: homes.to_vec() })
    }
}

fn has_changed() -> WireError {
    WireError::new(ErrorCode::Unavailable, "the queue was being created or dropped: try again")
}

fn unknown_layout() -> WireError {
    WireError::new(ErrorCode::Damaged, "a record cannot be decoded")
}
