//! [`Server`]: serves those partitions of one queue for which this node gets requests.
//!
//! Nodes send their requests to the first healthy *home replica* of a partition, that is, of the
//! nodes that are assigned to store it. They may disagree for a while about which replica that is,
//! so every home replica serves any request that reaches it. Two servers cannot undo each other's
//! work, because they write the partition's state conditionally, and run a check before they hand
//! out jobs.
//!
//! Terms:
//!
//! - A *check* reads the queue's stored settings and the stored states of some partitions again.
//! - A *take* is a request for jobs. A *watch* is a request to be told when jobs are ready.
//! - A *lease* reserves a job for one worker for a limited time.
//! - A *dead letter* is the record of a job that has failed permanently.
//!
//! Invariants:
//!
//! - Every request gets at most one response. Its sender has a timeout of its own.
//! - A server that has no requests and no leases reads and writes nothing, and soon closes.

mod checks;
mod driver;
mod handouts;
mod inspections;
mod io;
mod letters;
mod reopening;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use starling_storage::{KeyspaceId, LogId};
use starling_wire::{ErrorCode, Response, Version, WireError};

use super::records::{self, QueueRecord};
use super::{HANDOVER_MS, TableRequester, WATCH_MS};
use crate::base::error::Refusal;
use crate::base::selector::Selector;
use crate::clock::instant::{Instant, earlier};
use crate::consumers::state_table;
use crate::keyspaces::Keyspace;
use crate::local::storage::StorageAnswer;
use crate::peer::{QueueAnswer, QueueName, ServerRequest};
use crate::runtime::kernel::Kernel;
use checks::Checks;
use driver::PartitionDriver;
use handouts::{Handouts, JobRequest, LOADING_MS};
use io::Context;
pub(crate) use io::{Io, LogRead, ServerId, TablePurpose, Waiter};

/// An idle partition is dropped from memory this long after the last request for it, in
/// milliseconds.
const IDLE_MS: u64 = 30_000;
/// The same for a partition that knows why jobs have failed, which an operator may want to see.
const IDLE_WITH_ERRORS_MS: u64 = 3_600_000;
/// While workers are waiting, the stored state is read again after this many milliseconds, in case
/// another node has changed it.
const RECHECK_MS: u64 = 60_000;
/// The shorter interval for such reads while the queue is paused, in case the message that it has
/// been resumed was lost.
const PAUSED_RECHECK_MS: u64 = 2000;
/// The maximum number of pending takes and watches for one queue.
const DEMANDS_MAX: usize = 16_384;

/// Why a server closes.
#[derive(Debug)]
enum End {
    /// The current check has found that the queue does not exist.
    Missing,
    Refused(WireError),
}

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Server {
    pub(super) id: ServerId,
    /// The queue's id and settings. `None` until the first check has read them.
    record: Option<QueueRecord>,
    /// The parsed filter of that record.
    selector: Arc<Selector>,
    checks: Checks,
    drivers: BTreeMap<u32, PartitionDriver>,
    handouts: Handouts,
    /// The state of the pseudorandom generator that picks the first lease id of each partition.
    lease_seed: u16,
    end: Option<End>,
    /// Set when this node is no longer a home replica of one of the partitions. The server then
    /// closes with this error as soon as its leases are stored, or at this time at the latest.
    leaving: Option<(WireError, Instant)>,
    /// When the server must be advanced next.
    pub(super) wake_at: Option<Instant>,
}

impl Server {
    pub(super) fn new(name: QueueName, serial: u64, lease_seed: u16) -> Self {
        Self {
            id: ServerId { name, serial },
            record: None,
            selector: Arc::default(),
            checks: Checks::default(),
            drivers: BTreeMap::new(),
            handouts: Handouts::default(),
            lease_seed,
            end: None,
            leaving: None,
            wake_at: None,
        }
    }

    /// Handles a node's request. On `Err`, the caller must send the refusal to that node.
    pub(super) fn handle(
        &mut self,
        kernel: &Kernel,
        waiter: Waiter,
        request: ServerRequest,
    ) -> Result<(), Refusal> {
        let waiter = Waiter { arrived_in: self.checks.begun(), ..waiter };
        let number = match request {
            ServerRequest::Cancel => {
                self.handouts.cancel(waiter.node, waiter.op);
                return Ok(());
            }
            ServerRequest::Reload => {
                self.checks.want_settings();
                return Ok(());
            }
            ServerRequest::Take { partitions, max } => {
                let wanted = self.job_request(kernel, waiter, partitions.0, max, LOADING_MS)?;
                self.handouts.add_take(wanted);
                return Ok(());
            }
            ServerRequest::Watch { partitions, max, wait_ms } => {
                let wanted = self.job_request(kernel, waiter, partitions.0, max, wait_ms.into())?;
                self.handouts.add_watch(wanted);
                return Ok(());
            }
            ServerRequest::Settle(ref verdicts) => {
                verdicts.first().map_or(0, |(receipt, _)| receipt.partition)
            }
            ServerRequest::Remove { partition, .. }
            | ServerRequest::Revive { partition, .. }
            | ServerRequest::Rewind { partition, .. }
            | ServerRequest::List { partition, .. }
            | ServerRequest::ListDue { partition, .. }
            | ServerRequest::RunNow(partition, _)
            | ServerRequest::GiveUp(partition, _)
            | ServerRequest::Describe(partition) => partition,
        };
        let keyspace = serving(kernel, &self.id.name)?;
        self.open(kernel, &keyspace, number)?;
        let driver = self.drivers.get_mut(&number).expect("it was opened");
        if !driver.has_room() {
            return Err(kernel.overloaded());
        }
        let is_unchecked = self
            .record
            .as_ref()
            .is_some_and(|record| driver.can_serve_unchecked(&self.id.name, record.id, &request));
        let check = if is_unchecked { 0 } else { self.checks.want(number) };
        driver.add(waiter, request, check);
        Ok(())
    }

    fn job_request(
        &mut self,
        kernel: &Kernel,
        waiter: Waiter,
        partitions: Vec<u32>,
        max: u32,
        wait_ms: u64,
    ) -> Result<JobRequest, Refusal> {
        if DEMANDS_MAX <= self.handouts.len() {
            return Err(kernel.overloaded());
        }
        let keyspace = serving(kernel, &self.id.name)?;
        let until = kernel.now.mono.plus_ms(wait_ms.min(WATCH_MS));
        let is_paused = self.record.as_ref().is_some_and(|record| record.settings.is_paused);
        let recheck_ms = if is_paused { PAUSED_RECHECK_MS } else { RECHECK_MS };
        for &number in &partitions {
            let driver = self.open(kernel, &keyspace, number)?;
            driver.wanted_until = driver.wanted_until.max(until.plus_ms(LOADING_MS));
            if driver.partition.has_begun()
                && recheck_ms <= kernel.now.mono.since_ms(driver.checked_at)
            {
                driver.checked_at = kernel.now.mono;
                self.checks.want(number);
            }
        }
        Ok(JobRequest { waiter, partitions, max: max as usize, until })
    }

    fn open(
        &mut self,
        kernel: &Kernel,
        keyspace: &Keyspace,
        number: u32,
    ) -> Result<&mut PartitionDriver, Refusal> {
        let driver = match self.drivers.entry(number) {
            Entry::Occupied(known) => known.into_mut(),
            // The topic has gained partitions, and this node has not learned of that yet.
            Entry::Vacant(_) if keyspace.partitions() <= number => {
                return Err(Refusal::KeyspacesMissing);
            }
            Entry::Vacant(place) => {
                check_home(kernel, keyspace, number)?;
                let partition = kernel.cluster.partitioning(keyspace).ring_partition(number);
                let log = LogId { keyspace: keyspace.id, partition };
                // Use a new seed, so that a partition that is opened again does not reuse its
                // earlier lease ids.
                self.lease_seed = self.lease_seed.wrapping_mul(31_421).wrapping_add(6927);
                place.insert(PartitionDriver::new(
                    number,
                    log,
                    self.checks.want(number),
                    self.lease_seed,
                ))
            }
        };
        driver.used_at = kernel.now.mono;
        Ok(driver)
    }

    /// Calls `work` with the context that the server's components share. Does nothing if the
    /// queue's settings have not been read yet, or if the keyspace no longer exists.
    fn with_context(
        &mut self,
        kernel: &Kernel,
        io: &mut Io,
        work: impl FnOnce(&mut Context<'_>, &mut BTreeMap<u32, PartitionDriver>, &mut Handouts),
    ) {
        let Self { id, record, selector, checks, drivers, handouts, leaving, .. } = self;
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
            selector,
            checks,
            io,
        };
        work(&mut context, drivers, handouts);
    }

    /// Like [`Self::with_context`], but for one partition. Does nothing if that partition is no
    /// longer open.
    fn with_driver(
        &mut self,
        kernel: &Kernel,
        io: &mut Io,
        partition: u32,
        work: impl FnOnce(&mut Context<'_>, &mut PartitionDriver),
    ) {
        self.with_context(kernel, io, |context, drivers, _| {
            if let Some(driver) = drivers.get_mut(&partition) {
                work(context, driver);
            }
        });
    }

    /// Handles the database's response to one of this server's requests.
    pub(super) fn handle_answer(
        &mut self,
        kernel: &Kernel,
        io: &mut Io,
        purpose: TablePurpose,
        answer: Response,
    ) {
        let now = kernel.now.mono;
        let result = match (purpose, answer) {
            (TablePurpose::WriteState { partition, version }, answer) => {
                return self.with_driver(kernel, io, partition, |context, driver| {
                    driver.handle_write(context, version, &answer);
                });
            }
            (TablePurpose::WriteLetter { partition, write }, answer) => {
                return self.with_driver(kernel, io, partition, |_, driver| {
                    driver.handle_letter_write(now, write, &answer);
                });
            }
            (TablePurpose::ListLetters { partition, sweep }, answer) => {
                return self.with_driver(kernel, io, partition, |context, driver| {
                    driver.letters.handle_page(context, &mut driver.partition, sweep, answer);
                });
            }
            (TablePurpose::ReadRevived { partition, offset, erasures }, answer) => {
                let answer = (erasures == io.erasures).then_some(answer);
                return self.with_driver(kernel, io, partition, |context, driver| {
                    driver.handle_revived(context, offset, answer);
                });
            }
            (TablePurpose::ReadSettings, Response::Value { version }) => {
                self.handle_settings(version.as_ref().map(|version| &version.payload[..]))
            }
            (TablePurpose::ReadState { partition, known }, Response::Value { version }) => {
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
        let Some(driver) = self.drivers.get_mut(&partition) else { return Ok(()) };
        let version = read.map_or(Some(0), |read| driver.handle_state(kernel.times(), read));
        // The stored state is older than one that this server has already seen. Either the queue is
        // being dropped, or the database has lost most of its disks, and writes with them.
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
        match &self.record {
            Some(known) if known.id != record.id => {
                self.end = Some(End::Refused(has_changed()));
                return Ok(());
            }
            Some(_) => {}
            None => {
                let selector =
                    Selector::new(record.filter.clone()).map_err(|_| unknown_layout())?;
                self.selector = Arc::new(selector);
            }
        }
        self.record = Some(record);
        Ok(())
    }

    /// Handles storage's response to a read of a log. The result is discarded if values may have
    /// been erased during the read.
    pub(super) fn handle_read(
        &mut self,
        kernel: &Kernel,
        io: &mut Io,
        read: &LogRead,
        answer: StorageAnswer,
    ) {
        let answer = (read.erasures == io.erasures).then_some(answer);
        self.with_driver(kernel, io, read.partition, |context, driver| {
            driver.handle_read(context, read.purpose, answer);
        });
    }

    /// Records that a partition's log has grown. Returns whether workers are waiting for jobs from
    /// that partition.
    pub(super) fn handle_grew(&mut self, kernel: &Kernel, partition: u32, end: u64) -> bool {
        let Some(driver) = self.drivers.get_mut(&partition) else { return false };
        driver.partition.handle_grew(Some(end));
        kernel.now.mono <= driver.wanted_until
    }

    /// Called when a new version of the ring (an epoch) takes effect. The server begins to close if
    /// this node is no longer a home replica of one of its partitions.
    pub(super) fn handle_epoch(&mut self, kernel: &Kernel) {
        let Ok(keyspace) = kernel.keyspace_with(KeyspaceId(self.id.name.keyspace)) else { return };
        for (&number, driver) in &mut self.drivers {
            // The new epoch may have ended a request that made the log grow, before the growth was
            // reported. So treat the end of the log as unknown.
            driver.partition.handle_grew(None);
            if let Err(refusal) = check_home(kernel, &keyspace, number) {
                self.leaving.get_or_insert((refusal.into(), kernel.now.mono.plus_ms(HANDOVER_MS)));
            }
        }
    }

    pub(super) fn forget_events(&mut self) {
        for driver in self.drivers.values_mut() {
            driver.partition.forget_events();
        }
    }

    /// Drops the cached events, and the errors that may quote them.
    pub(super) fn forget_values(&mut self) {
        for driver in self.drivers.values_mut() {
            driver.partition.forget_values();
        }
    }

    pub(super) fn value_bytes(&self) -> usize {
        self.drivers.values().map(|driver| driver.partition.value_bytes()).sum()
    }

    /// Whether a lease or the error message of a dead letter exists only in memory, and would be
    /// lost if another node took over now.
    pub(super) fn has_unstored_work(&self) -> bool {
        self.handouts.has_chosen()
            || self.drivers.values().any(|driver| driver.partition.has_unstored_work())
    }

    /// Whether any worker is waiting for new events.
    pub(super) fn is_watched(&self) -> bool {
        self.handouts.is_watched()
    }

    /// Makes as much progress as possible. Returns `false` if the server must be
    /// [closed](Self::close).
    pub(super) fn advance(&mut self, kernel: &Kernel, io: &mut Io) -> bool {
        let now = kernel.now.mono;
        if let Err(refusal) = serving(kernel, &self.id.name) {
            self.end = Some(End::Refused(refusal.into()));
        }
        if let (None, Some(error)) = (&self.record, &self.checks.error) {
            self.end = Some(End::Refused(error.clone()));
        }
        self.drivers.retain(|_, driver| {
            let idle_ms =
                if driver.partition.has_last_errors() { IDLE_WITH_ERRORS_MS } else { IDLE_MS };
            now.since_ms(driver.used_at) < idle_ms || !driver.is_idle()
        });
        if self.end.is_some() || self.drivers.is_empty() || self.has_left(now) {
            return false;
        }
        let mut wake_at = Some(self.leaving.as_ref().map_or(now.plus_ms(IDLE_MS), |(_, at)| *at));
        self.with_context(kernel, io, |context, drivers, handouts| {
            for driver in drivers.values_mut() {
                driver.advance(context);
            }
            handouts.advance(context, drivers);
            for driver in drivers.values_mut() {
                driver.read(context);
                wake_at = earlier(wake_at, driver.poll_timeout(now));
            }
            wake_at = earlier(wake_at, handouts.poll_timeout(now));
        });
        self.check(now, io);
        self.wake_at = earlier(wake_at, self.checks.poll_timeout());
        !self.has_left(now)
    }

    /// Whether a server that has lost a partition may close now, because its leases are stored or
    /// its time is up. If so, records the reason for closing.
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
            io.table.ask(TableRequester::Server(self.id.clone(), purpose), state_table::get(key));
        };
        get(TablePurpose::ReadSettings, records::queue_key(&self.id.name));
        let Some(record) = &self.record else { return };
        for partition in partitions {
            let known =
                self.drivers.get(&partition).map_or(0, |driver| driver.partition.stored().version);
            let key = records::jobs_key(self.id.name.keyspace, record.id, partition);
            get(TablePurpose::ReadState { partition, known }, key);
        }
    }

    /// Closes the server, and responds to all pending requests.
    pub(super) fn close(self, io: &mut Io) {
        let waiters = self.drivers.into_values().flat_map(PartitionDriver::into_waiters);
        for waiter in waiters.chain(self.handouts.into_waiters()) {
            let answer = match &self.end {
                // Report a missing queue only to requests that arrived before the check began. For
                // a later request, the queue may have been created in the meantime.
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

/// Returns the queue's keyspace, or a refusal if this node is currently unable to serve its logs.
fn serving(kernel: &Kernel, queue: &QueueName) -> Result<Arc<Keyspace>, Refusal> {
    kernel.check_serving()?;
    kernel.check_duties()?;
    if !kernel.answers_reads() {
        return Err(Refusal::Incomplete);
    }
    // The sender knows the keyspace, so this node may merely be behind. If the keyspace has really
    // been dropped, the sender will soon learn that too.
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
