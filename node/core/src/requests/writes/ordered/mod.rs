//! Ordered writes: conditional writes, appends and other writes whose outcome is decided by a cut
//! of their partition's log. Any node accepts such a write, and forwards it to the home replica
//! that proposes the cuts.
//!
//! This file connects each write's [`Coordinator`] to stamps, cuts, peers and its origin.

mod admission;
mod forwarded;
mod machine;
#[cfg(test)]
mod tests;
mod ticks;
mod waiters;

use starling_clock::{NodeId, Stamp};
use starling_storage::{
    Expected, Lock, LogId, OrderedWrite, Phase, StampedWrite, TransactionWrite,
};
use starling_wire::codec::WireStamp;
use starling_wire::{FirstAnswer, REQUEST_ID_REUSED, Response, Variation};

use super::{Writes, across};
use crate::base::batch::Placed;
use crate::base::error::Refusal;
use crate::base::quorum::{Homes, Quorum};
use crate::base::types::{Client, Instant};
use crate::clock::stamps::Stamps;
use crate::logs::cuts::{Cuts, Settled, Verdict};
use crate::peer::ordered::{Envelope, encode, needs_append};
use crate::peer::{ConditionAnswer, PeerMessage, TransactionAnswer};
use crate::runtime::context::{OperationContext, drive_ready};
use crate::runtime::health::Health;
use crate::runtime::kernel::Kernel;
use crate::runtime::operations::{Next, RequestPurpose};
use crate::runtime::work::{Mismatch, PeerEvent, Replied, Reply, Work};
use crate::topology::format::Features;
pub(super) use admission::{admit, handle, handle_plain};
pub(crate) use admission::{serve, submit};
pub(super) use forwarded::Forwarded;
pub(crate) use machine::{Bounds, LOST};
use machine::{Coordinator, Route, View};
pub(crate) use waiters::Waiters;

/// Who waits for the outcome.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Origin {
    Client(Client),
    Peer {
        node: NodeId,
        op: u64,
    },
    Batch(PieceId),
    Expiries,
    Erasure {
        operation: u64,
    },
    /// A transaction, whose subsystem has given the write this number.
    Transaction(u64),
    /// A seal, which waits for the locks up to this fence.
    Seal(Stamp),
}

/// A piece of a producer's batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PieceId {
    /// The operation of the batch.
    pub(crate) operation: u64,
    pub(crate) number: usize,
}

/// The outcome of a piece. `None` means that its batches are not the next in the producer's
/// sequence.
pub(crate) type Appended = (PieceId, Result<Option<Placed>, Refusal>);

/// The outcome of an erasure's deletes in one log: the erasure's operation, the log, and the first
/// stamp.
pub(crate) type Deleted = (u64, LogId, Result<Stamp, Refusal>);

/// An ordered write in flight.
#[derive(Debug)]
pub(crate) struct OrderedWork {
    machine: Coordinator,
    origin: Origin,
    /// In a topic: the newest event that the write's key had in any partition.
    pub(super) newest: Option<Stamp>,
    /// Set if this is only a probe: the write that goes on unless the probe finds an earlier attempt.
    pub(super) probes_for: Option<Box<across::Waiting>>,
    /// Set if the write only looks for its earlier attempt: the refusal if there is none.
    pub(super) objection: Option<Refusal>,
}

pub(crate) fn launch<'a>(
    writes: &'a mut Writes,
    kernel: &Kernel,
    origin: Origin,
    write: OrderedWrite,
    bounds: Bounds,
) -> &'a mut OrderedWork {
    writes.bytes += write.size();
    let is_own = !matches!(origin, Origin::Peer { .. });
    let machine = Coordinator::new(kernel.now.mono, write, bounds, is_own);
    let work = OrderedWork { machine, origin, newest: None, probes_for: None, objection: None };
    let operation = writes.ordered.launch(work);
    writes.ordered.tell(operation).expect("it was just launched")
}

impl Work for OrderedWork {
    fn handle_reply(&mut self, kernel: &Kernel, replied: Replied) -> Result<(), Mismatch> {
        match replied.reply {
            Reply::Condition(answer) => self.machine.handle_answer(kernel.now.mono, answer),
            // The proposer is unreachable, or the queue of messages to it is full.
            Reply::Unsent => self.machine.give_up(Refusal::NotAsked),
            _ => return Err(Mismatch),
        }
        Ok(())
    }

    fn handle_peer(&mut self, now: Instant, node: NodeId, event: PeerEvent) -> bool {
        event != PeerEvent::Reachable && self.machine.handle_lost(now, node)
    }

    fn handle_degraded(&mut self, kernel: &Kernel, node: NodeId) -> bool {
        self.machine.handle_lost(kernel.now.mono, node)
    }

    fn handle_epoch(&mut self, kernel: &Kernel) -> bool {
        let log = self.machine.write.log();
        let is_home = kernel.own_homes_of(log).is_some();
        self.machine.handle_epoch(kernel.now.mono, kernel.homes_of(log), is_home)
    }

    fn handle_stamps(&mut self, refusal: Option<Refusal>) {
        if let Some(refusal) = refusal {
            self.machine.refuse(refusal);
        }
    }
}

/// Delivers the logs' verdicts, and drives the writes that are ready.
pub(super) fn drive_all(
    writes: &mut Writes,
    kernel: &mut Kernel,
    stamps: &mut Stamps,
    cuts: &mut Cuts,
) {
    while let Some(dequeued) = cuts.poll_dequeued() {
        if let Some(work) = writes.ordered.tell(dequeued.operation) {
            if let Verdict::Locked(lock) = &dequeued.verdict {
                let write = &work.machine.write;
                let now_ms = kernel.time.known_ms(kernel.now);
                if lock.holder.is_some_and(|it| {
                    writes.waiters.is_older(dequeued.operation, write, now_ms, it)
                }) {
                    writes.contested.push(Lock::clone(lock));
                }
                if is_overdue(kernel, lock, write) {
                    writes.overdue.push(Lock::clone(lock));
                }
            }
            work.machine.handle_verdict(kernel.now.mono, dequeued.stamp, dequeued.verdict);
        }
    }

    drive_ready!(writes.ordered, kernel, |context, work| drive(
        writes, cuts, context, work, stamps
    ));
}

/// Whether a write that has found this lock should check that it was not abandoned. In data format 5, a
/// transaction does not wait for its own lock: an attempt that was given up has left it.
fn is_overdue(kernel: &Kernel, lock: &Lock, write: &OrderedWrite) -> bool {
    let is_own = write.transaction().is_some_and(|it| it.transaction == lock.transaction);
    lock.deadline_ms <= kernel.time.ttl_ms(kernel.now) || (is_own && lock.holder.is_none())
}

/// Whether a transaction's steps were planned for another data format than this node's. Steps of format
/// 5 would not recognize an attempt of format 6, and the reverse would store locks too early.
fn is_of_other_format(kernel: &Kernel, write: &TransactionWrite) -> bool {
    let has_steps = matches!(write.phase, Phase::Apply(_) | Phase::Lock(..));
    has_steps && write.holder.is_some() != kernel.features().has_lock_holders()
}

/// Whether the write could add an event to a log that a seal has closed.
fn is_barred(kernel: &Kernel, write: &OrderedWrite) -> bool {
    let keyspace = kernel.keyspaces.get_id(write.log().keyspace);
    if keyspace.is_none_or(|keyspace| keyspace.accepts_ordered_writes()) {
        return false;
    }
    let Some(transaction) = write.transaction() else {
        return write.parts().1.first() != Some(&Expected::Never);
    };
    let makes_events = match &transaction.phase {
        Phase::Apply(steps) => steps.iter().any(|step| !step.operation.events().is_empty()),
        Phase::Lock(..) => true,
        // The seal waits for the locks that are held, so these must go through.
        Phase::Finish { .. } | Phase::Release(_) | Phase::Recall(..) | Phase::Settle(..) => false,
    };
    makes_events && transaction.steps().iter().all(|step| step.expected != Expected::Never)
}

/// Whether the write frees its keys.
fn ends_locks(write: &TransactionWrite) -> bool {
    matches!(write.phase, Phase::Finish { .. } | Phase::Release(_))
}

/// Lets the writes try again that are next in line for the keys of `write`.
fn wake_next(writes: &mut Writes, write: &OrderedWrite) {
    for operation in writes.waiters.next(write) {
        if let Some(work) = writes.ordered.tell(operation) {
            work.machine.wake();
        }
    }
}

fn drive(
    writes: &mut Writes,
    cuts: &mut Cuts,
    context: &mut OperationContext<'_>,
    work: &mut OrderedWork,
    stamps: &mut Stamps,
) -> Next {
    let now = context.kernel.now.mono;
    let machine = &mut work.machine;
    let log = machine.write.log();
    machine.handle_timeout(now);
    if machine.is_due(now)
        && let Some(route) = machine.begin(now, view(context.kernel, log))
    {
        context.requests.forget_all();
        if let Route::Forward { to, until, timeout_ms } = route {
            writes.waiters.leave(context.id, &machine.write);
            let epoch = context.kernel.epoch();
            let seen = machine.seen.packed();
            let until = until.packed();
            context.ask_peer(to, RequestPurpose::Logs, |op| {
                encode(&machine.write, Envelope { op, epoch, seen, until, timeout_ms })
            });
        } else if machine
            .write
            .transaction()
            .is_some_and(|it| is_of_other_format(context.kernel, it))
        {
            machine.give_up(Refusal::NotAsked);
        } else if is_barred(context.kernel, &machine.write) {
            machine.give_up(Refusal::Sealing);
        } else if writes.waiters.is_behind_others(context.id, &machine.write) {
            machine.handle_locked(now);
        } else if let Err(refusal) = queue(cuts, context, machine, stamps) {
            machine.handle_obstacle(now, refusal);
        } else if machine.write.transaction().is_some_and(ends_locks) {
            // The waiters get later stamps, so the same cut can hand the keys over.
            wake_next(writes, &machine.write);
        }
    }
    if machine.is_parked() {
        writes.waiters.enter(
            context.id,
            &machine.write,
            context.kernel.time.known_ms(context.kernel.now),
        );
    }
    let Some(result) = machine.poll_result() else {
        return Next::Wait(Some(machine.poll_timeout(now)));
    };
    if writes.waiters.leave(context.id, &machine.write) {
        wake_next(writes, &machine.write);
    }
    stamps.forget(context.id);
    writes.bytes -= machine.write.size();
    if machine.queued > 0 {
        cuts.withdraw(context.kernel, log, context.id);
    }
    match work.probes_for.take() {
        Some(write) if matches!(result, Ok(Settled::Conflict(_))) => {
            write.proceed(writes, context.kernel);
        }
        _ => work.answer(writes, context.kernel, result),
    }
    Next::Done
}

fn view(kernel: &Kernel, log: LogId) -> View {
    let keyspace = kernel.keyspaces.get_id(log.keyspace);
    let homes = keyspace.map(|keyspace| kernel.cluster.homes(keyspace, log.partition));
    let mut proposers = kernel.ranked(homes.iter().flat_map(Homes::iter));
    // A degraded replica is not worth a try if the others can decide: they may just be busy.
    if homes.clone().is_some_and(|homes| Quorum::majority(homes).is_met(|it| kernel.is_healthy(it)))
    {
        proposers.retain(|&node| !kernel.is_degraded(node));
    }
    View {
        own: kernel.node(),
        known_ms: kernel.time.known_ms(kernel.now),
        clock: kernel.time.clock.last(),
        lacks_room: kernel.storage_health.lacks_room(kernel.now.mono),
        is_stalled: homes.clone().is_some_and(|homes| kernel.leaves_to_others(homes)),
        homes,
        proposers,
        // Revisions can be counted only where all events pass through cuts.
        has_revisions: keyspace.is_some_and(|keyspace| keyspace.settings.is_ordered())
            && kernel.features().has_appends(),
    }
}

/// Stamps the write, and queues it for a cut on this node.
fn queue(
    cuts: &mut Cuts,
    context: &mut OperationContext<'_>,
    machine: &mut Coordinator,
    stamps: &mut Stamps,
) -> Result<(), Refusal> {
    let kernel = &mut *context.kernel;
    // The stamp must be newer than the versions that the write expects, and than anything that this
    // node has reported as closed. Either may be ahead of this node's clock.
    let reported = Some(cuts.reported()).filter(|it| kernel.time.clock.last() < it.time);
    if let Some(after) = machine.write.versions().max().max(reported) {
        kernel.take_stamp(after).map_err(|outcome| Refusal::Refused { outcome })?;
    }
    if kernel.storage_health.is_full() {
        return Err(Refusal::DiskFull);
    }
    if ticks::stamp(context, stamps, &mut machine.write, machine.seen, machine.interleaved)?
        && let Some(stamped) =
            machine.handle_stamped(context.kernel.time.ttl_ms(context.kernel.now))
    {
        let keyspace = context.kernel.keyspaces.get_id(stamped.write.log().keyspace);
        let schema = keyspace.and_then(|keyspace| keyspace.schema().cloned());
        cuts.queue(context.kernel, context.id, StampedWrite { schema, ..stamped });
    }
    Ok(())
}

/// Tells the outcome of a forwarded write, as far as the cluster's data format can.
fn answer_to_peer(features: Features, write: &OrderedWrite, settled: Settled) -> ConditionAnswer {
    let reused = if features.has_reused_id_outcome() {
        ConditionAnswer::Reused
    } else {
        ConditionAnswer::Refused
    };
    match settled {
        Settled::Written { stamp, offset, revision, variation } => {
            let stamp = WireStamp(stamp);
            if variation != Variation::default() && features.has_variations() {
                ConditionAnswer::Repeated { stamp, offset, revision, variation }
            } else if !variation.places.is_empty() {
                // Without the places, the client would derive wrong stamps.
                reused
            } else if needs_append(write) {
                ConditionAnswer::Appended { stamp, offset, revision }
            } else {
                ConditionAnswer::Written(stamp)
            }
        }
        Settled::Conflict(newest) => ConditionAnswer::Conflict(newest.map(WireStamp)),
        Settled::Reused => reused,
        Settled::Updated(stamp, payload) => {
            ConditionAnswer::Updated { stamp: stamp.into(), payload: payload.into() }
        }
        Settled::Rejected(rejected) => ConditionAnswer::Rejected(rejected),
        Settled::Unfit(violation) => ConditionAnswer::Unfit(violation),
        Settled::Transacted(TransactionAnswer::RefusedFor { place, reason, .. })
            if !features.has_found_values() =>
        {
            ConditionAnswer::Transacted(TransactionAnswer::Refused { place, reason })
        }
        Settled::Transacted(answer) => ConditionAnswer::Transacted(answer),
    }
}

impl OrderedWork {
    fn answer(&self, writes: &mut Writes, kernel: &mut Kernel, result: Result<Settled, Refusal>) {
        let write = &self.machine.write;
        match self.origin {
            Origin::Client(client) => match result.and_then(|it| self.response(kernel, it)) {
                Ok(response) => kernel.answer(client, response),
                Err(refusal) => kernel.refuse(client, refusal),
            },
            Origin::Peer { node, op } => {
                let answer = match result {
                    Ok(settled) => answer_to_peer(kernel.features(), write, settled),
                    Err(_) if self.machine.may_happen => ConditionAnswer::Unknown,
                    Err(Refusal::KeyLocked) => ConditionAnswer::Locked,
                    Err(_) => ConditionAnswer::Refused,
                };
                kernel.send(node, PeerMessage::Judged { op, answer });
                kernel.served(node);
            }
            Origin::Transaction(number) => writes.transacted.push_back((number, result)),
            Origin::Seal(fence) => writes.settled.push((write.log(), fence, result.is_ok())),
            Origin::Expiries => {
                let is_written = matches!(result, Ok(Settled::Written { .. }));
                writes.expired.push_back((write.log(), is_written));
            }
            Origin::Erasure { operation } => {
                writes.forget_contents();
                let stamp = result.and_then(|settled| match settled {
                    Settled::Written { stamp, .. } => Ok(stamp),
                    Settled::Transacted(TransactionAnswer::Done { first, .. }) => Ok(first.0),
                    _ => Err(LOST),
                });
                writes.deleted.push_back((operation, write.log(), stamp));
            }
            Origin::Batch(piece) => {
                let placed = result.map(|settled| match settled {
                    Settled::Written { stamp, offset, .. } => Some(Placed { stamp, offset }),
                    Settled::Conflict(_)
                    | Settled::Reused
                    | Settled::Updated(..)
                    | Settled::Rejected(_)
                    | Settled::Unfit(_)
                    | Settled::Transacted(_) => None,
                });
                writes.appended.push_back((piece, placed));
            }
        }
    }

    fn response(&self, kernel: &Kernel, settled: Settled) -> Result<Response, Refusal> {
        match (settled, &self.machine.write) {
            (Settled::Written { stamp, offset, revision, variation }, OrderedWrite::Append(..)) => {
                let log = self.machine.write.log();
                // If the keyspace has been dropped, the partition is unknown, but the write did
                // happen. So the error must not say that nothing happened.
                let keyspace = kernel.keyspaces.get_id(log.keyspace).ok_or(LOST)?;
                let partitioning = kernel.cluster.partitioning(keyspace);
                let partition = partitioning.partition_at(log.partition).ok_or(LOST)?;
                Ok(FirstAnswer::Appended { partition, stamp: stamp.into(), offset, revision }
                    .with(variation))
            }
            (Settled::Updated(stamp, payload), _) => {
                Ok(Response::Updated { stamp: stamp.into(), payload: Some(payload.into()) })
            }
            (Settled::Written { stamp, variation, .. }, OrderedWrite::Update(..)) => {
                Ok(FirstAnswer::Updated { stamp: stamp.into() }.with(variation))
            }
            (Settled::Rejected(rejected), _) => Ok(Response::Rejected(rejected)),
            (Settled::Unfit(violation), _) => Err(Refusal::Unfit(violation)),
            (Settled::Written { stamp, variation, .. }, _) => {
                let acks = u8::try_from(self.machine.acks).expect("a key has at most 16 homes");
                let stamp = stamp.into();
                Ok(FirstAnswer::Written { stamp, superseded: false, acks, late: false }
                    .with(variation))
            }
            (Settled::Conflict(_), _) if let Some(objection) = &self.objection => {
                Err(objection.clone())
            }
            (Settled::Conflict(newest), _) => {
                Ok(Response::Conflict { newest: newest.max(self.newest).map(WireStamp) })
            }
            // Only a peer that does not follow the protocol gives this answer to a client's write.
            (Settled::Transacted(_), _) => Err(LOST),
            (Settled::Reused, _) => Err(Refusal::Malformed(REQUEST_ID_REUSED)),
        }
    }
}
