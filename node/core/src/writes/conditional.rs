//! Conditional writes: each is decided by the cut of its partition's log that it would be in. Any
//! node takes one, and passes it to the home replica that makes the cuts.
//!
//! Invariants:
//!
//! - Each is answered exactly once, at the latest at its deadline.
//! - A home replica that cannot decide, because its disk is new or full, says so, and the next one
//!   is asked; so it is if one takes long. Only the answer of the last one that was asked counts.
//! - Once an earlier try may have got into a cut, the event is `repeated`: it is looked for before
//!   the write is judged again.
//! - A node that the write is passed to may stamp it only for a while. Later tries have greater
//!   stamps, so by the time one is judged, every earlier one is in the log or never will be: a
//!   write that was refused does not happen afterwards.

use starling_clock::{HybridTime, NodeId, Stamp};
use starling_storage::{ConditionOutcome, ConditionalWrite, Event};
use starling_wire::codec::{Blob, WireStamp};
use starling_wire::{Header, Response};

use super::{WriteRequest, Writes, event, seen, until};
use crate::cuts::Cuts;
use crate::disks::Stage as DiskStage;
use crate::error::Refusal;
use crate::flights::Purpose;
use crate::kernel::{Asker, Kernel, Phase, check_key};
use crate::limits::CONDITIONAL_BYTES_MAX;
use crate::peer::{ConditionAnswer, PeerMessage};
use crate::peers::check_event;
use crate::quorum::{Count, Homes, Quorum};
use crate::replica::encode_event;
use crate::stamps::Stamps;
use crate::types::{Client, Instant};
use crate::work::Work;

/// Pause before a write is passed on again, in milliseconds.
const RETRY_MS: u64 = 50;
/// How long the first node that a write is passed to may stamp it, in milliseconds; each further
/// one twice as long.
const PASSED_MS: u64 = 500;
/// How long the first home replica may take to decide, in milliseconds; each further one twice as
/// long.
const PATIENCE_MS: u64 = 1_000;
/// How often that time doubles.
const DOUBLINGS_MAX: usize = 3;

/// Who waits for the outcome.
#[derive(Clone, Copy, Debug)]
enum Origin {
    Client(Client),
    Peer { node: NodeId, op: u64 },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// To be started at this time.
    New(Instant),
    /// Another node sees to it, and may stamp it up to this time.
    Passed(NodeId, HybridTime),
    /// It waits for a cut here.
    Queued,
}

/// A conditional write in flight.
#[derive(Debug)]
pub(crate) struct Conditional {
    origin: Origin,
    write: ConditionalWrite,
    /// The greatest time that the client has observed, or that an earlier try may be stamped with.
    seen: HybridTime,
    /// The greatest time that the event may be stamped with.
    until: HybridTime,
    /// How long the next node that it is passed to may stamp it, in milliseconds.
    passed_ms: u64,
    /// How many home replicas could not decide, or took too long.
    refusals: usize,
    /// When to ask another home replica, if there is one.
    patient_until: Instant,
    /// An earlier try of this node may have got into a cut.
    may_happen: bool,
    deadline: Instant,
    stage: Stage,
    /// A majority of the home replicas.
    acks: u8,
    result: Option<Result<ConditionOutcome, Refusal>>,
}

/// A client's conditional write.
pub(super) fn handle(
    writes: &mut Writes,
    kernel: &mut Kernel,
    client: Client,
    header: &Header,
    write: &WriteRequest,
    expected: Option<Stamp>,
) -> Result<(), Refusal> {
    check_key(&write.key)?;
    let keyspace = kernel.keyspace(&write.keyspace)?;
    kernel.check_disk()?;
    let event = event(kernel, &keyspace, header, write);
    if CONDITIONAL_BYTES_MAX < event.data_size() {
        return Err(Refusal::OutOfBounds(
            "a conditional write has at most 1 MiB, with its key and headers: split the value",
        ));
    }
    let limits = (seen(header.observed)?, until(header.until)?, kernel.timeout_ms(header));
    kernel.admit()?;
    if !writes.has_room(kernel, event.data_size()) {
        return Err(Refusal::Overloaded { in_flight: kernel.in_flight });
    }
    kernel.in_flight += 1;
    kernel.counters.writes += 1;
    let write = ConditionalWrite { event, expected };
    launch(writes, kernel, Origin::Client(client), write, limits);
    Ok(())
}

/// A write that another node passes on.
pub(crate) fn serve(
    writes: &mut Writes,
    kernel: &mut Kernel,
    (node, op, epoch): (NodeId, u64, u64),
    event: &Blob,
    expected: Option<WireStamp>,
    (seen, until, timeout_ms): (u64, u64, u32),
) {
    let event = check_event(kernel, node, event).ok();
    let times = HybridTime::from_packed(seen).zip(HybridTime::from_packed(until));
    let fits = |event: &Event| {
        event.data_size() <= CONDITIONAL_BYTES_MAX && writes.has_room(kernel, event.data_size())
    };
    let is_ready = kernel.phase == Phase::Serving
        && !kernel.poisoned
        && kernel.disks.is_complete()
        && epoch == kernel.cluster.epoch().number();
    let asked = event.zip(times).filter(|(event, _)| is_ready && fits(event));
    match asked.filter(|_| kernel.serve(node)) {
        Some((event, (seen, until))) => {
            let write = ConditionalWrite { event, expected: expected.map(|it| it.0) };
            let timeout_ms = u64::from(timeout_ms).min(kernel.limits.request_timeout_ms_max);
            launch(writes, kernel, Origin::Peer { node, op }, write, (seen, until, timeout_ms));
        }
        None => kernel.send(node, PeerMessage::Judged { op, answer: ConditionAnswer::Refused }),
    }
}

fn launch(
    writes: &mut Writes,
    kernel: &mut Kernel,
    origin: Origin,
    write: ConditionalWrite,
    (seen, until, timeout_ms): (HybridTime, HybridTime, u64),
) {
    let now = kernel.now.mono;
    writes.bytes += write.event.data_size();
    let (deadline, stage) = (now.plus_ms(timeout_ms), Stage::New(now));
    let work = Conditional {
        origin,
        write,
        seen,
        until,
        passed_ms: PASSED_MS,
        refusals: 0,
        patient_until: deadline,
        may_happen: false,
        deadline,
        stage,
        acks: 0,
        result: None,
    };
    kernel.launch(Work::Conditional(Box::new(work)));
}

impl Conditional {
    /// The cut that the write depended on is decided; `stamp` is the try's.
    pub(crate) fn settle(&mut self, stamp: Stamp, outcome: ConditionOutcome) {
        if self.is_queued(stamp) {
            self.result = Some(Ok(outcome));
        }
    }

    /// Whether this try is the last one.
    fn is_queued(&self, stamp: Stamp) -> bool {
        self.stage == Stage::Queued && self.write.event.stamp == stamp
    }

    /// No cut could be made.
    pub(crate) fn handle_failed(&mut self, now: Instant, stamp: Stamp) {
        if !self.is_queued(stamp) {
            return;
        }
        if matches!(self.origin, Origin::Client(_)) {
            self.refusals += 1;
            self.move_on(now);
        } else {
            self.refuse(Refusal::Lost { acks: 0, needed: 1 });
        }
    }

    /// The write has to begin anew, now with a later stamp.
    pub(crate) fn restart(&mut self, stamp: Stamp) {
        if self.is_queued(stamp) {
            self.note_open();
            self.stage = Stage::New(Instant::default());
        }
    }

    /// The node that the write was passed to has answered; `None`: it could not be asked.
    pub(crate) fn handle_answer(&mut self, now: Instant, answer: Option<ConditionAnswer>) {
        match answer {
            Some(ConditionAnswer::Written(stamp)) => {
                self.result = Some(Ok(ConditionOutcome::Repeated(stamp.0)));
            }
            Some(ConditionAnswer::Conflict(newest)) => {
                self.result = Some(Ok(ConditionOutcome::Conflict(newest.map(|it| it.0))));
            }
            Some(ConditionAnswer::Refused) => {
                self.refusals += 1;
                self.stage = Stage::New(now.plus_ms(RETRY_MS));
            }
            Some(ConditionAnswer::Unknown) | None => {
                self.refusals += usize::from(answer.is_some());
                self.move_on(now);
            }
        }
    }

    /// Another home replica is asked, although this one may yet decide.
    fn move_on(&mut self, now: Instant) {
        // Whatever comes next is newer than this try.
        let last = match self.stage {
            Stage::Passed(_, until) => until,
            Stage::Queued => self.write.event.stamp.time,
            Stage::New(_) => HybridTime::ZERO,
        };
        self.seen = self.seen.max(last);
        self.passed_ms *= 2;
        self.note_open();
        self.stage = Stage::New(now.plus_ms(RETRY_MS));
    }

    /// A try may get into a cut although nobody has said so.
    fn note_open(&mut self) {
        self.may_happen = true;
        self.write.event.repeated = true;
    }

    /// The node that it was to be passed to cannot be reached, or the queue to it is full.
    pub(crate) fn handle_unsent(&mut self) {
        self.give_up(Refusal::NotAsked);
    }

    /// Refuses the write, unless an earlier try may have got into a cut: then nothing is certain.
    fn give_up(&mut self, refusal: Refusal) {
        let lost = Refusal::Lost { acks: 0, needed: 1 };
        self.refuse(if self.may_happen { lost } else { refusal });
    }

    /// `node` cannot be reached any more. Returns whether that affects the write.
    pub(crate) fn handle_unreachable(&mut self, now: Instant, node: NodeId) -> bool {
        let is_there = matches!(self.stage, Stage::Passed(to, _) if to == node);
        if is_there {
            self.handle_answer(now, None);
        }
        is_there
    }

    /// No stamp can be given.
    pub(crate) fn refuse(&mut self, refusal: Refusal) {
        self.result = Some(Err(refusal));
    }
}

pub(crate) fn drive(
    writes: &mut Writes,
    cuts: &mut Cuts,
    asker: &mut Asker<'_>,
    work: &mut Conditional,
    stamps: &mut Stamps,
) -> (bool, Option<Instant>) {
    let now = asker.kernel.now.mono;
    if !matches!(work.stage, Stage::New(_)) && work.patient_until <= now && now < work.deadline {
        work.refusals += 1;
        work.move_on(now);
    }
    if let Stage::New(from) = work.stage
        && from <= now
        && now < work.deadline
        && work.result.is_none()
        && let Err(refusal) = begin(cuts, asker, work, stamps)
    {
        if work.may_happen {
            // An earlier try may still get into a cut, so nothing is certain.
            work.stage = Stage::New(now.plus_ms(RETRY_MS));
        } else {
            work.refuse(refusal);
        }
    }
    if work.result.is_none() && work.deadline <= now {
        let is_certain = matches!(work.stage, Stage::New(_)) && !work.may_happen;
        // It may still be in a cut that others decide.
        let unknown = Refusal::Timeout { acks: 0, needed: 1 };
        work.refuse(if is_certain { Refusal::NotAsked } else { unknown });
    }
    if let Some(result) = work.result.take() {
        stamps.forget(asker.id);
        writes.bytes -= work.write.event.data_size();
        answer(asker.kernel, work, result);
        return (true, None);
    }
    let timer = match work.stage {
        Stage::New(from) if now < from => from.min(work.deadline),
        Stage::New(_) => work.deadline,
        Stage::Passed(..) | Stage::Queued => work.patient_until.min(work.deadline),
    };
    (false, Some(timer))
}

/// Queues the write for the next cut, or passes it to the node that makes cuts.
fn begin(
    cuts: &mut Cuts,
    asker: &mut Asker<'_>,
    work: &mut Conditional,
    stamps: &mut Stamps,
) -> Result<(), Refusal> {
    if work.until <= work.seen {
        work.give_up(Refusal::NoStamp);
        return Ok(());
    }
    let kernel = &mut *asker.kernel;
    let event = &mut work.write.event;
    let keyspace = kernel.keyspaces.get_id(event.keyspace).ok_or(Refusal::KeyspaceDropped)?;
    let homes: Homes = kernel.cluster.homes(keyspace.settings.replication, event.partition);
    let is_reachable = |node| kernel.membership.is_reachable(node);
    let quorum = Quorum::majority(homes.clone());
    let Count { nodes: reachable, needed } = quorum.count(is_reachable);
    if reachable < needed {
        let replicas = homes.iter().count();
        return Err(Refusal::Unavailable { reachable, needed, replicas });
    }
    work.acks = u8::try_from(needed).expect("a key has at most 16 home replicas");
    let is_complete =
        |node: &NodeId| kernel.disks.table().stage(*node) == Some(DiskStage::Complete);
    let (mut judges, others): (Vec<NodeId>, Vec<NodeId>) =
        homes.iter().filter(|&node| is_reachable(node)).partition(is_complete);
    judges.extend(others);
    if 2 * judges.len() <= work.refusals && !work.may_happen {
        work.refuse(Refusal::NotAsked);
        return Ok(());
    }
    let judge = judges[work.refusals % judges.len()];
    // Earlier answers do not count any more.
    asker.questions.forget_all();
    if 1 < judges.len() && matches!(work.origin, Origin::Client(_)) {
        let wait_ms = PATIENCE_MS << work.refusals.min(DOUBLINGS_MAX);
        work.patient_until = kernel.now.mono.plus_ms(wait_ms);
    }
    let is_passed_on = matches!(work.origin, Origin::Peer { .. }) && homes.contains(kernel.node());
    if judge != kernel.node() && !is_passed_on {
        let (epoch, now) = (kernel.cluster.epoch().number(), kernel.now.mono);
        let (event, expected) = (encode_event(event), work.write.expected.map(WireStamp));
        let timeout_ms = (work.deadline.0 - now.0) / 1000;
        let timeout_ms = u32::try_from(timeout_ms).unwrap_or(u32::MAX);
        let seen = work.seen.packed();
        let now_ms = kernel.time.known_ms(kernel.now).max(work.seen.physical_ms());
        let until = HybridTime::new(now_ms, 0).plus_ms(work.passed_ms).min(work.until);
        work.stage = Stage::Passed(judge, until);
        let until = until.packed();
        asker.ask_peer(judge, Purpose::Logs, |op| PeerMessage::Judge {
            op,
            epoch,
            event,
            expected,
            seen,
            until,
            timeout_ms,
        });
        return Ok(());
    }
    // The event must be newer than the one that it follows, which may be ahead of this node's time.
    // So may a watermark.
    let reported = Some(cuts.reported()).filter(|it| kernel.time.clock.last() < it.time);
    if let Some(after) = work.write.expected.max(reported) {
        kernel.take_stamp(after).map_err(|outcome| Refusal::Refused { outcome })?;
    }
    if kernel.is_full {
        return Err(Refusal::DiskFull);
    }
    if let Some(stamp) = stamps.give(kernel, asker.id, work.seen)? {
        if work.until < stamp.time {
            work.give_up(Refusal::NoStamp);
            return Ok(());
        }
        event.stamp = stamp;
        cuts.queue(kernel, asker.id, work.write.clone());
        work.may_happen = true;
        work.stage = Stage::Queued;
    }
    Ok(())
}

fn answer(kernel: &mut Kernel, work: &Conditional, result: Result<ConditionOutcome, Refusal>) {
    let own = work.write.event.stamp;
    match work.origin {
        Origin::Client(client) => {
            kernel.in_flight -= 1;
            let written = |stamp: Stamp| Response::Written {
                stamp: stamp.into(),
                superseded: false,
                acks: work.acks,
                late: false,
            };
            match result {
                Ok(ConditionOutcome::Taken) => kernel.answer(client, written(own)),
                Ok(ConditionOutcome::Repeated(stamp)) => kernel.answer(client, written(stamp)),
                Ok(ConditionOutcome::Conflict(newest)) => {
                    let newest = newest.map(WireStamp);
                    kernel.answer(client, Response::Conflict { newest });
                }
                Err(refusal) => kernel.refuse(client, refusal),
            }
        }
        Origin::Peer { node, op } => {
            let answer = match result {
                Ok(ConditionOutcome::Taken) => ConditionAnswer::Written(own.into()),
                Ok(ConditionOutcome::Repeated(stamp)) => ConditionAnswer::Written(stamp.into()),
                Ok(ConditionOutcome::Conflict(newest)) => {
                    ConditionAnswer::Conflict(newest.map(WireStamp))
                }
                Err(_) if work.may_happen => ConditionAnswer::Unknown,
                Err(_) => ConditionAnswer::Refused,
            };
            kernel.send(node, PeerMessage::Judged { op, answer });
            kernel.served(node);
        }
    }
}
