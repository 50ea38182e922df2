//! Validates and drives subscriptions to the agreed logs, and tracks which of them wait for which
//! log.
//!
//! Invariants:
//!
//! - A node serves only partitions of which it is a home replica, and only while its disk is
//!   complete. For any other partition, the consumer is told which nodes have it.
//! - A node whose disk has stalled sends its consumers to the other replicas, if those are healthy.
//! - A node that is cut off serves the events that it has, but lets no consumer wait for more.
//! - The cost of a log's growth depends only on the subscribers of that log, and hardly at all on
//!   those that filter by another key prefix: see `filters.rs`.

use std::collections::BTreeSet;

use bytes::Bytes;
use starling_clock::{HybridTime, NodeId, Stamp};
use starling_event::LogId;
use starling_storage::{KeyspaceId, LogPosition};
use starling_wire::codec::List;
use starling_wire::{LogFrom, LogItem, LogRequest, WireError};

use super::log_subscription::{LogOutput, LogPlan, LogSubscription};
use super::{Subscriptions, backup_pace};
use crate::base::error::Refusal;
use crate::base::limits::FETCHES_MAX;
use crate::base::types::{Instant, Output, SubscriptionId};
use crate::runtime::context::OperationContext;
use crate::runtime::health::Health;
use crate::runtime::kernel::{Kernel, check_prefix};
use crate::runtime::operations::{Next, Operations, RequestPurpose};
use crate::runtime::work::{Mismatch, Replied, Work};

/// How often to ask for the watermarks of logs that do not grow, in milliseconds.
const WATERMARKS_MS: u64 = 100;
/// How often a node that is cut off sends its waiting consumers away, in milliseconds. They come back
/// if no other replica serves them.
const DISMISSALS_MS: u64 = 400;
/// The maximum number of logs whose watermarks are requested at once.
const WATERMARKS_MAX: usize = 256;

/// A client's subscription to the logs of partitions.
#[derive(Debug)]
pub(crate) struct LogSubscriptionWork {
    reader: LogReader,
    pub(super) machine: LogSubscription,
    /// If the reader is a backup, which is throttled: the size of the last item.
    pub(super) backup_bytes: Option<usize>,
    /// The stream has taken that item, but to throttle the backup, the machine is not told until
    /// this time.
    pub(super) paused_until: Option<Instant>,
}

/// Who reads the logs of partitions.
#[derive(Clone, Copy, Debug)]
enum LogReader {
    Client(SubscriptionId),
    /// The keyspace's shared filter, which scans new events for all subscriptions with a prefix.
    Filter(KeyspaceId),
}

impl Work for LogSubscriptionWork {
    fn handle_reply(&mut self, kernel: &Kernel, replied: Replied) -> Result<(), Mismatch> {
        self.machine.handle_storage(kernel.now.mono, replied.reply.into_storage()?);
        Ok(())
    }

    fn handle_timeout(&mut self, kernel: &Kernel) {
        if self.paused_until.take_if(|at| *at <= kernel.now.mono).is_some() {
            self.machine.handle_ready(kernel.now.mono);
        }
        self.machine.handle_timeout(kernel.now.mono);
    }
}

/// Limits how many operations read logs at the same time, because each read may return a large
/// event.
#[derive(Debug, Default)]
pub(super) struct Reads {
    /// The operations that are reading, or have been told that it is their turn.
    open: BTreeSet<u64>,
    /// The operations that wait for a turn. There are some only while `open` is full.
    waiting: BTreeSet<u64>,
    /// The operation that last got a turn. Turns go round in the order of the ids.
    last: u64,
    /// The limit when an operation last wanted to read.
    open_max: usize,
}

impl Reads {
    /// Registers an operation that wants to read. Returns `false` if it has to wait.
    fn begin(&mut self, operation: u64, open_max: usize) -> bool {
        self.open_max = open_max;
        let has_room = self.open.len() < open_max;
        if has_room { &mut self.open } else { &mut self.waiting }.insert(operation);
        has_room
    }

    /// Ends an operation's read, and gives the free slot to the next waiting operation.
    fn end(&mut self, operations: &mut Operations<LogSubscriptionWork>, operation: u64) {
        self.open.remove(&operation);
        self.waiting.remove(&operation);
        while self.open.len() < self.open_max
            && let after = self.waiting.range(self.last + 1..).next()
            && let Some(&next) = after.or_else(|| self.waiting.first())
        {
            self.waiting.remove(&next);
            self.last = next;
            if operations.tell(next).is_some() {
                self.open.insert(next);
            }
        }
    }
}

/// The operations that wait for each log.
#[derive(Debug, Default)]
pub(super) struct Followers {
    all: BTreeSet<(LogId, u64)>,
    /// The keyspaces of the operations that have just begun to wait.
    newly_followed: Vec<KeyspaceId>,
    /// The operations that need watermarks even if the log does not grow.
    watching: BTreeSet<(LogId, u64)>,
    /// When to ask for watermarks next.
    watch_at: Instant,
    /// The last log whose watermark was requested. The next round continues after it.
    watched: LogId,
    /// The next pause between two requests for watermarks, while it is shorter than usual; 0 stands
    /// for the first such pause. A consumer that reads to the end is waiting for a watermark, which
    /// healthy replicas have as soon as their closing lag has passed.
    hurry_ms: Option<u64>,
    /// When waiting consumers may next be sent away, while this node is cut off.
    dismiss_at: Instant,
}

impl Followers {
    fn add(&mut self, now: Instant, operation: u64, machine: &LogSubscription) {
        if machine.waits() {
            self.all.extend(machine.logs().map(|log| (log, operation)));
            self.newly_followed.extend(machine.logs().next().map(|log| log.keyspace));
        }
        if machine.wants_watermarks() {
            self.watching.extend(machine.logs().map(|log| (log, operation)));
            self.watch_at = now;
            if !machine.follows() {
                self.hurry_ms = Some(0);
            }
        }
    }

    pub(super) fn remove(&mut self, operation: u64, machine: &LogSubscription) {
        for log in machine.logs() {
            self.all.remove(&(log, operation));
            self.watching.remove(&(log, operation));
        }
    }

    fn of(&self, log: LogId) -> impl Iterator<Item = u64> {
        self.all.range((log, 0)..=(log, u64::MAX)).map(|&(_, operation)| operation)
    }

    /// The logs whose watermarks to ask for now. If there are too many, they take turns.
    fn take_watched(&mut self, now: Instant, lag_ms: u64) -> BTreeSet<LogId> {
        let mut logs = BTreeSet::new();
        if self.watching.is_empty() || now < self.watch_at {
            return logs;
        }
        let hurry_ms = self.hurry_ms.map(|ms| if ms == 0 { lag_ms + 1 } else { ms });
        let hurry_ms = hurry_ms.filter(|ms| *ms < WATERMARKS_MS);
        self.watch_at = now.plus_ms(hurry_ms.unwrap_or(WATERMARKS_MS));
        self.hurry_ms = hurry_ms.map(|ms| 2 * ms);
        let after = self.watching.range((self.watched, u64::MAX)..).chain(&self.watching);
        for (log, _) in after {
            if logs.len() == WATERMARKS_MAX {
                break;
            }
            if logs.insert(*log) {
                self.watched = *log;
            }
        }
        logs
    }
}

impl Subscriptions {
    pub(crate) fn handle_subscribe_logs(
        &mut self,
        kernel: &mut Kernel,
        id: SubscriptionId,
        request: LogRequest,
        is_fetch: bool,
    ) {
        let is_stored = wants_stored(&request.partitions);
        match self.plan_logs(kernel, request, is_fetch) {
            Ok(plan) => {
                let mut machine = LogSubscription::new(kernel.now.mono, plan);
                if is_fetch {
                    machine.stop_reading_ahead();
                }
                let operation = self.launch(kernel, LogReader::Client(id), machine);
                self.open.insert(id, operation);
                if is_fetch {
                    self.fetches.insert(id);
                } else if is_stored && let Some(work) = self.logs.tell(operation) {
                    work.backup_bytes = Some(0);
                }
            }
            Err(refusal) => {
                let item = LogItem::Error(WireError::from(refusal)).into();
                kernel.outputs.push_back(Output::LogItem { subscription: id, item });
            }
        }
    }

    /// Starts a subscription, and registers it to wake up at new events.
    fn launch(&mut self, kernel: &mut Kernel, reader: LogReader, machine: LogSubscription) -> u64 {
        let now = kernel.now.mono;
        let work = LogSubscriptionWork { reader, machine, backup_bytes: None, paused_until: None };
        let operation = self.logs.launch(work);
        let Some(work) = self.logs.get(operation) else { return operation };
        if !work.machine.can_be_filtered() {
            self.followers.add(now, operation, &work.machine);
        } else if self.filters.add(operation, &work.machine) {
            let (keyspace, _) = work.machine.filter();
            self.start_filter(kernel, keyspace);
        }
        operation
    }

    fn start_filter(&mut self, kernel: &mut Kernel, id: KeyspaceId) {
        let keyspace = kernel.keyspace_with(id).expect("a subscription was planned");
        let partitioning = kernel.cluster.partitioning(&keyspace);
        let partitions = (0..partitioning.count()).filter_map(|partition| {
            let ring_partition = partitioning.ring_partition(partition);
            let is_here = kernel.cluster.homes_of(&keyspace, partition).contains(&kernel.node());
            is_here.then_some((partition, ring_partition, LogFrom::Latest))
        });
        let plan = LogPlan {
            keyspace: id,
            partitions: partitions.collect(),
            refused: Vec::new(),
            prefix: Bytes::new(),
            action: None,
            hidden: true,
            unpacks: false,
            holes: false,
            watermarks: false,
            follow: true,
            complete_to: Stamp::ZERO,
        };
        let machine = LogSubscription::new(kernel.now.mono, plan);
        let operation = self.launch(kernel, LogReader::Filter(id), machine);
        self.filters.start(id, operation);
    }

    /// Ends the keyspace's shared filter. Its subscriptions go back to reading for themselves.
    fn end_filter(&mut self, kernel: &Kernel, keyspace: KeyspaceId) {
        let now = kernel.now.mono;
        for operation in self.filters.end(keyspace) {
            if let Some(work) = self.logs.tell(operation) {
                self.followers.add(now, operation, &work.machine);
                work.machine.handle_unfiltered(now);
            }
        }
    }

    /// Unregisters a subscription that has ended, and ends the shared filter if no other
    /// subscription uses it.
    pub(super) fn forget(&mut self, operation: u64, machine: &LogSubscription) {
        self.followers.remove(operation, machine);
        self.reads.end(&mut self.logs, operation);
        if machine.can_be_filtered()
            && let Some(filter) = self.filters.remove(operation, machine)
            && let Some(unused) = self.logs.remove(filter)
        {
            self.forget(filter, &unused.machine);
        }
    }

    fn plan_logs(
        &self,
        kernel: &Kernel,
        request: LogRequest,
        is_fetch: bool,
    ) -> Result<LogPlan, Refusal> {
        kernel.check_serving()?;
        let LogRequest { keyspace, partitions, prefix, action, hidden, watermarks, follow } =
            request;
        check_prefix(&prefix.0)?;
        if !kernel.answers_reads() {
            return Err(Refusal::Incomplete);
        }
        let id = KeyspaceId(keyspace);
        let keyspace = kernel.keyspace_with(id)?;
        keyspace.check_past()?;
        let (open, most) = if is_fetch {
            (self.fetches.len(), FETCHES_MAX)
        } else {
            (self.len(), kernel.limits.subscriptions_max)
        };
        if open >= most {
            return Err(Refusal::SubscriptionsMax(open));
        }
        let partitioning = kernel.cluster.partitioning(&keyspace);
        let partitions = in_order(partitions, partitioning.count())?;
        let holes = wants_stored(&partitions);
        let unpacks = keyspace.is_topic() && !holes;
        let mut served = Vec::new();
        let mut refused = Vec::new();
        for (partition, from) in partitions {
            let ring_partition = partitioning.ring_partition(partition);
            let from = match from {
                // This disk replaces a lost one, or was repaired with losses, so other replicas may
                // have earlier events. Asking for offset 0 produces a gap, which sends the consumer
                // to those replicas.
                LogFrom::Earliest if kernel.disks.has_predecessor() => LogFrom::Offset(0),
                from => from,
            };
            // During a ring change, only the old home replicas serve consumers until the switch.
            let homes = kernel.cluster.homes_of(&keyspace, partition);
            if homes.contains(&kernel.node()) {
                served.push((partition, ring_partition, from));
            } else {
                let homes = homes.to_vec();
                refused.push((partition, Refusal::NotHome { partition, homes }.into()));
            }
        }
        let logs = served.iter().map(|&(_, partition, _)| LogId { keyspace: id, partition });
        if is_left_to_others(kernel, logs) {
            return Err(Refusal::DiskStalled);
        }
        // A consumer that asks only for the ends of the logs does not wait for earlier writes.
        let is_read = served.iter().any(|(.., from)| *from != LogFrom::Latest);
        // Also use the cluster time: the clock of an isolated node has not seen the latest writes.
        let passed_ms = kernel.time.known_ms(kernel.now).saturating_sub(1);
        let passed = HybridTime::new(passed_ms.min(HybridTime::PHYSICAL_MS_MAX), 0);
        let now = Stamp::new(kernel.time.clock.last().max(passed), NodeId(u64::MAX));
        Ok(LogPlan {
            keyspace: id,
            partitions: served,
            refused,
            prefix: prefix.0,
            action,
            hidden,
            unpacks,
            holes,
            watermarks,
            follow,
            complete_to: if is_read && !follow { now } else { Stamp::ZERO },
        })
    }

    /// Handles a change of placement. Ends the subscriptions to logs that this node has lost, and
    /// also the shared filters, which do not cover the logs that it has gained.
    pub(crate) fn handle_layout(&mut self, kernel: &Kernel) {
        self.logs.tell_all(|operation| {
            let LogSubscriptionWork { reader, machine, .. } = &mut operation.work;
            let (id, _) = machine.filter();
            let Some(keyspace) = kernel.keyspaces.get_id(id) else { return false };
            let partitioning = kernel.cluster.partitioning(keyspace);
            let partitions =
                machine.logs().filter_map(|log| partitioning.partition_at(log.partition));
            let mut homes = partitions.map(|it| (it, kernel.cluster.homes_of(keyspace, it)));
            let lost = homes.find(|(_, homes)| !homes.contains(&kernel.node()));
            drop(homes);
            let refusal = match (lost, reader) {
                (Some((partition, homes)), _) => {
                    Refusal::NotHome { partition, homes: homes.to_vec() }
                }
                (None, LogReader::Filter(_)) => Refusal::Stopping,
                (None, LogReader::Client(_)) => return false,
            };
            machine.handle_dropped(kernel.now.mono, id, refusal.into());
            true
        });
    }

    /// Ends the subscriptions to logs that no longer grow here, because this node's disk has stalled.
    pub(crate) fn handle_stall(&mut self, kernel: &Kernel) {
        self.logs.tell_all(|operation| {
            let LogSubscriptionWork { reader, machine, .. } = &mut operation.work;
            let ends =
                matches!(reader, LogReader::Client(_)) && is_left_to_others(kernel, machine.logs());
            if ends {
                let (keyspace, _) = machine.filter();
                machine.handle_dropped(kernel.now.mono, keyspace, Refusal::DiskStalled.into());
            }
            ends
        });
    }

    /// Ends the subscriptions that wait for logs which cannot grow here, because this node is cut off.
    pub(crate) fn handle_cut_off(&mut self, kernel: &Kernel) {
        let now = kernel.now.mono;
        if now < self.followers.dismiss_at {
            return;
        }
        self.followers.dismiss_at = now.plus_ms(DISMISSALS_MS);
        let is_stuck =
            |log| kernel.homes_of(log).is_some_and(|homes| kernel.is_cut_off_from(homes));
        self.logs.tell_all(|operation| {
            let LogSubscriptionWork { reader, machine, .. } = &mut operation.work;
            let ends = matches!(reader, LogReader::Client(_))
                && machine.is_idle()
                && machine.logs().any(is_stuck);
            if ends {
                let (keyspace, _) = machine.filter();
                machine.handle_dropped(now, keyspace, Refusal::CutOff.into());
            }
            ends
        });
    }

    /// Wakes the subscriptions of a log that has grown here, or whose watermark has advanced.
    pub(crate) fn handle_log_grew(&mut self, kernel: &Kernel, log: LogId, position: LogPosition) {
        let now = kernel.now.mono;
        for operation in self.followers.of(log) {
            if let Some(work) = self.logs.tell(operation) {
                work.machine.handle_grew(now, log, position);
            }
        }
    }

    /// Whether a subscription waits for this log.
    pub(crate) fn is_followed(&self, log: LogId) -> bool {
        self.followers.of(log).next().is_some()
    }

    /// The logs that at least one subscription waits for.
    pub(crate) fn followed_logs(&self) -> BTreeSet<LogId> {
        self.followers.all.iter().map(|(log, _)| *log).collect()
    }

    /// The logs whose watermarks the caller should ask for now, because a subscription needs them
    /// even if the logs do not grow.
    pub(crate) fn take_watched_logs(&mut self, now: Instant, lag_ms: u64) -> BTreeSet<LogId> {
        self.followers.take_watched(now, lag_ms)
    }

    /// When to call [`Self::take_watched_logs`].
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        (!self.followers.watching.is_empty()).then_some(self.followers.watch_at)
    }

    /// The next keyspace whose events a consumer has begun to wait for.
    pub(crate) fn poll_newly_followed(&mut self) -> Option<KeyspaceId> {
        self.followers.newly_followed.pop()
    }

    pub(super) fn drive_logs(
        &mut self,
        context: &mut OperationContext<'_>,
        work: &mut LogSubscriptionWork,
    ) -> Next {
        let LogSubscriptionWork { reader, machine, backup_bytes, paused_until } = work;
        let mut done = false;
        let mut is_its_turn = machine.is_postponed() && self.reads.open.contains(&context.id);
        if is_its_turn {
            machine.resume();
        }
        while let Some(output) = machine.poll_output() {
            match (output, *reader) {
                (LogOutput::Storage(request), _) => {
                    if !std::mem::take(&mut is_its_turn) {
                        // Operations that are waiting get their turn before this one reads its next
                        // page.
                        self.reads.end(&mut self.logs, context.id);
                        if !self.reads.begin(context.id, context.kernel.limits.log_reads_max) {
                            machine.postpone(request);
                            continue;
                        }
                    }
                    context.ask_storage(RequestPurpose::Local, request);
                }
                (LogOutput::Item(item), LogReader::Client(subscription)) => {
                    *backup_bytes = backup_bytes.map(|_| backup_pace::size_of(&item));
                    context.kernel.outputs.push_back(Output::LogItem { subscription, item });
                }
                (LogOutput::Item(item), LogReader::Filter(keyspace)) => {
                    if let LogItem::Batches(batches) = &*item {
                        self.filters.handle_batches(
                            context.kernel.now.mono,
                            &mut self.logs,
                            keyspace,
                            batches,
                        );
                        machine.handle_ready(context.kernel.now.mono);
                    } else {
                        done = true;
                        self.end_filter(context.kernel, keyspace);
                    }
                }
            }
        }
        if !machine.is_reading() {
            self.reads.end(&mut self.logs, context.id);
        }
        done |= machine.is_finished();
        let tell_at = match *reader {
            LogReader::Client(subscription) if done => {
                self.open.remove(&subscription);
                self.fetches.remove(&subscription);
                None
            }
            LogReader::Client(_) => *paused_until,
            LogReader::Filter(keyspace) => {
                self.filters.tell_moved(context.kernel.now.mono, &mut self.logs, keyspace)
            }
        };
        if done {
            self.forget(context.id, machine);
        }
        Next::new(done, machine.poll_timeout().into_iter().chain(tell_at).min())
    }
}

/// Whether this node has given up its duties, and other replicas can serve each of these logs.
fn is_left_to_others(kernel: &Kernel, logs: impl Iterator<Item = LogId>) -> bool {
    let is_left = |log| kernel.homes_of(log).is_some_and(|homes| kernel.leaves_to_others(homes));
    let mut logs = logs.peekable();
    kernel.has_given_up_duties && logs.peek().is_some() && logs.all(is_left)
}

/// Whether the reader wants producers' batches as they are stored, as backups and Kafka's consumers
/// do.
fn wants_stored(partitions: &[(u32, LogFrom)]) -> bool {
    partitions.iter().any(|(_, from)| matches!(from, LogFrom::Stored { .. }))
}

/// Sorts the partitions, and checks that there is at least one, that all exist, and that none is
/// named twice.
fn in_order(partitions: List<(u32, LogFrom)>, count: u32) -> Result<Vec<(u32, LogFrom)>, Refusal> {
    let mut partitions = partitions.0;
    partitions.sort_unstable_by_key(|(partition, _)| *partition);
    let is_fine = partitions.is_sorted_by(|(one, _), (next, _)| one < next)
        && partitions.last().is_some_and(|(last, _)| *last < count);
    if is_fine {
        Ok(partitions)
    } else {
        Err(Refusal::OutOfBounds("name existing partitions, each once"))
    }
}
