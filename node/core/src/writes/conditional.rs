//! Conditional writes: each is decided by the cut of its partition's log that it would be in. Any
//! node takes one, and passes it to the home replica that makes the cuts. It is a put or a delete
//! with a condition, an append (`append.rs`), a piece of a producer's batch, or expiries.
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
//! - A write without a condition that finds a newer event of one of its keys is stamped anew: it
//!   wins over what was acknowledged before it began. Plain writes at the same time cannot starve
//!   it, because that happens once.
//! - The stamps of an append are consecutive ticks of one node.

mod admission;

use starling_clock::{HybridTime, NodeId, Stamp};
use starling_storage::{ConditionalWrite, Expected};
use starling_wire::codec::WireStamp;
use starling_wire::{REQUEST_ID_REUSED, Response};

use super::{Writes, ticks};
use crate::asker::Asker;
use crate::batch::Placed;
use crate::cuts::{Cuts, Settled, Verdict};
use crate::disks::Stage as DiskStage;
use crate::error::Refusal;
use crate::flights::{Next, Purpose};
use crate::format;
use crate::kernel::Kernel;
use crate::keyspaces::Keyspace;
use crate::limits::transfer_ms;
use crate::peer::{ConditionAnswer, PeerMessage};
use crate::peer::{encode_event, encode_events};
use crate::quorum::{Count, Homes, Quorum};
use crate::stamps::Stamps;
use crate::types::{Client, Instant};
use crate::work::{Mismatch, PeerEvent, Reply, Work};
pub(crate) use admission::{Passed, append, expire, serve};
pub(super) use admission::{admit, handle, resume};

/// Pause before a write is passed on again, in milliseconds.
const RETRY_MS: u64 = 50;
/// How long the first node that a write is passed to may stamp it, in milliseconds; each further
/// one twice as long.
const PASSED_MS: u64 = 500;
/// How far a try may push the clock of the next node that is asked, in milliseconds.
const PUSH_MS_MAX: u64 = 50;
/// How long the first home replica may take to decide, in milliseconds; each further one twice as
/// long.
const JUDGE_TIMEOUT_MS: u64 = 1_000;
/// How often that time doubles.
const DOUBLINGS_MAX: usize = 3;

/// Who waits for the outcome.
#[derive(Clone, Copy, Debug)]
enum Origin {
    Client(Client),
    Peer { node: NodeId, op: u64 },
    Batch(PieceId),
    Expiries,
}

/// A piece of a producer's batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PieceId {
    /// The flight of the batch.
    pub(crate) flight: u64,
    pub(crate) number: usize,
}

/// What became of a piece; `None`: its batches are not the producer's next ones.
pub(crate) type Appended = (PieceId, Result<Option<Placed>, Refusal>);

/// Between which times a write may be stamped, and how long it may take.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    pub(super) seen: HybridTime,
    pub(super) until: HybridTime,
    pub(super) timeout_ms: u64,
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
    /// When the limit of the last try that was passed on is at most [`PUSH_MS_MAX`] away.
    near_limit_at: Instant,
    /// How many home replicas could not decide, or took too long.
    refusals: usize,
    /// How often another event was between its stamps.
    interleaved: u8,
    /// In a topic, the newest event that its key had in any partition.
    newest: Option<Stamp>,
    /// When to ask another home replica, if there is one.
    judge_deadline: Instant,
    /// An earlier try of this node may have got into a cut.
    may_happen: bool,
    /// Its tries that wait for a verdict of the log.
    queued: usize,
    deadline: Instant,
    stage: Stage,
    /// A majority of the home replicas.
    acks: u8,
    result: Option<Result<Settled, Refusal>>,
}

/// Whether the events of a keyspace get revisions: all of them pass through cuts.
fn has_revisions(kernel: &Kernel, keyspace: &Keyspace) -> bool {
    keyspace.settings.conditional_only && format::APPENDS <= kernel.formats.cluster()
}

/// Whether it is more than a put or a delete with a condition, which all releases know.
fn is_append(write: &ConditionalWrite) -> bool {
    write.is_atomic || !matches!(write.expected[..], [Expected::Absent | Expected::Version(_)])
}

/// Whether it may end in a conflict.
fn has_condition(write: &ConditionalWrite) -> bool {
    write.expected.iter().any(|it| !matches!(it, Expected::Older | Expected::Anything))
}

fn launch(
    writes: &mut Writes,
    kernel: &mut Kernel,
    origin: Origin,
    write: ConditionalWrite,
    bounds: Bounds,
) -> u64 {
    let Bounds { seen, until, timeout_ms } = bounds;
    let now = kernel.now.mono;
    writes.bytes += write.size();
    let (deadline, stage) = (now.plus_ms(timeout_ms), Stage::New(now));
    let work = Conditional {
        origin,
        passed_ms: PASSED_MS + if is_append(&write) { transfer_ms(write.size()) } else { 0 },
        write,
        seen,
        until,
        refusals: 0,
        interleaved: 0,
        newest: None,
        judge_deadline: deadline,
        near_limit_at: Instant::default(),
        may_happen: false,
        queued: 0,
        deadline,
        stage,
        acks: 0,
        result: None,
    };
    writes.conditionals.launch(work)
}

impl Work for Conditional {
    fn handle_reply(
        &mut self,
        kernel: &Kernel,
        _: NodeId,
        _: Purpose,
        reply: Reply,
    ) -> Result<(), Mismatch> {
        match reply {
            Reply::Condition(answer) => self.handle_answer(kernel.now.mono, Some(answer)),
            // The node that it was to be passed to cannot be reached, or the queue to it is full.
            Reply::Unsent => self.give_up(Refusal::NotAsked),
            _ => return Err(Mismatch),
        }
        Ok(())
    }

    fn handle_peer(&mut self, now: Instant, node: NodeId, event: PeerEvent) -> bool {
        let is_there = matches!(self.stage, Stage::Passed(to, _) if to == node);
        let is_lost = is_there && event != PeerEvent::Reachable;
        if is_lost {
            self.handle_answer(now, None);
        }
        is_lost
    }

    fn handle_epoch(&mut self, kernel: &Kernel) -> bool {
        // After a switch to more replicas, a majority of those has it.
        if let Some(homes) = kernel.homes_of(self.write.log()) {
            let needed = Quorum::majority(homes).count(|_| false).needed;
            self.acks = u8::try_from(needed).expect("a key has at most 16 home replicas");
        }
        // A node that it was passed to answers in any epoch, and a replica's queue lasts.
        let is_stranded =
            self.stage == Stage::Queued && kernel.own_homes_of(self.write.log()).is_none();
        if is_stranded && self.is_own() {
            self.move_on(kernel.now.mono);
        } else if is_stranded {
            self.give_up(Refusal::NotAsked);
        }
        is_stranded
    }

    fn handle_stamps(&mut self, refusal: Option<Refusal>) {
        if let Some(refusal) = refusal {
            self.refuse(refusal);
        }
    }
}

impl Conditional {
    /// The log has dealt with the try that has this stamp. Only the last one counts.
    fn handle_verdict(&mut self, now: Instant, stamp: Stamp, verdict: Verdict) {
        self.queued -= 1;
        if self.stage != Stage::Queued || self.write.first() != stamp {
            return;
        }
        match verdict {
            Verdict::Settled(settled) => self.finish(settled),
            Verdict::Passed => {
                self.note_open();
                self.stage = Stage::New(Instant::default());
            }
            Verdict::Interleaved => {
                self.interleaved = self.interleaved.saturating_add(1);
                self.note_open();
                self.stage = Stage::New(Instant::default());
            }
            Verdict::Failed if self.is_own() => {
                self.refusals += 1;
                self.move_on(now);
            }
            Verdict::Failed => self.refuse(Refusal::Lost { acks: 0, needed: 1 }),
        }
    }

    fn finish(&mut self, settled: Settled) {
        match settled {
            Settled::Conflict(newest) if self.is_own() && !has_condition(&self.write) => {
                self.seen = self.seen.max(newest.unwrap_or_default().time);
                // A revision follows that of the newest event, so a majority is asked for it again.
                if !self.write.has_revisions {
                    self.write.expected.fill(Expected::Anything);
                }
                self.stage = Stage::New(Instant::default());
            }
            _ => self.result = Some(Ok(settled)),
        }
    }

    /// Whether this node has taken the write from a client, and so picks the home replica to ask.
    fn is_own(&self) -> bool {
        !matches!(self.origin, Origin::Peer { .. })
    }

    /// The node that the write was passed to has answered; `None`: it could not be asked.
    fn handle_answer(&mut self, now: Instant, answer: Option<ConditionAnswer>) {
        match answer {
            Some(ConditionAnswer::Written(stamp)) => {
                self.finish(Settled::Written { stamp: stamp.0, offset: None, revision: None });
            }
            Some(ConditionAnswer::Appended { stamp, offset, revision }) => {
                self.finish(Settled::Written { stamp: stamp.0, offset, revision });
            }
            Some(ConditionAnswer::Conflict(newest)) => {
                self.finish(Settled::Conflict(newest.map(|it| it.0)));
            }
            Some(ConditionAnswer::Reused) => self.finish(Settled::Reused),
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
            Stage::Queued => self.write.last().time,
            Stage::New(_) => HybridTime::ZERO,
        };
        self.seen = self.seen.max(last);
        self.passed_ms = (2 * self.passed_ms).min(u32::MAX.into());
        self.note_open();
        // No cut takes the next try before that time anyway. Stamping it sooner would push a clock so far
        // ahead that other writes are refused.
        let is_hopeless = self.until <= self.seen;
        let from = if is_hopeless { now } else { self.near_limit_at };
        self.stage = Stage::New(from.max(now.plus_ms(RETRY_MS)));
    }

    /// A try may get into a cut although nobody has said so.
    fn note_open(&mut self) {
        self.may_happen = true;
        self.write.events.iter_mut().for_each(|event| event.repeated = true);
    }

    /// Refuses the write, unless an earlier try may have got into a cut: then nothing is certain.
    fn give_up(&mut self, refusal: Refusal) {
        let lost = Refusal::Lost { acks: 0, needed: 1 };
        self.refuse(if self.may_happen { lost } else { refusal });
    }

    fn refuse(&mut self, refusal: Refusal) {
        self.result = Some(Err(refusal));
    }
}

/// Passes on what the logs have decided, and drives the writes that are ready.
pub(super) fn drive_all(
    writes: &mut Writes,
    kernel: &mut Kernel,
    stamps: &mut Stamps,
    cuts: &mut Cuts,
) {
    while let Some(judged) = cuts.poll_dequeued() {
        if let Some(work) = writes.conditionals.tell(judged.flight) {
            work.handle_verdict(kernel.now.mono, judged.stamp, judged.verdict);
        }
    }

    while let Some(mut flight) = writes.conditionals.next_ready() {
        let (mut asker, work) = Asker::of(&mut flight, kernel);
        let next = drive(writes, cuts, &mut asker, work, stamps);
        writes.conditionals.put_back(flight, next);
    }
}

fn drive(
    writes: &mut Writes,
    cuts: &mut Cuts,
    asker: &mut Asker<'_>,
    work: &mut Conditional,
    stamps: &mut Stamps,
) -> Next {
    let now = asker.kernel.now.mono;
    if !matches!(work.stage, Stage::New(_)) && work.judge_deadline <= now && now < work.deadline {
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
        writes.bytes -= work.write.size();
        if 0 < work.queued {
            cuts.withdraw(asker.kernel, work.write.log(), asker.id);
        }
        answer(writes, asker.kernel, work, result);
        return Next::Done;
    }
    let timer = match work.stage {
        Stage::New(from) if now < from => from.min(work.deadline),
        Stage::New(_) => work.deadline,
        Stage::Passed(..) | Stage::Queued => work.judge_deadline.min(work.deadline),
    };
    Next::Wait(Some(timer))
}

/// Queues the write for the next cut, or passes it to the node that makes cuts.
fn begin(
    cuts: &mut Cuts,
    asker: &mut Asker<'_>,
    work: &mut Conditional,
    stamps: &mut Stamps,
) -> Result<(), Refusal> {
    // A replica has probably refused for its clock. Asking on would use the client's time for a retry.
    let time = &asker.kernel.time;
    let now = HybridTime::new(time.known_ms(asker.kernel.now), 0).max(time.clock.last());
    if work.until <= work.seen || (0 < work.refusals && work.until < now) {
        work.give_up(Refusal::NoStamp);
        return Ok(());
    }
    let kernel = &mut *asker.kernel;
    let log = work.write.log();
    let keyspace = kernel.keyspaces.get_id(log.keyspace).ok_or(Refusal::KeyspaceDropped)?;
    let homes: Homes = kernel.cluster.homes(keyspace, log.partition);
    work.write.has_revisions = has_revisions(kernel, keyspace);
    let is_reachable = |node| kernel.membership.is_reachable(node);
    let quorum = Quorum::majority(homes.clone());
    let Count { nodes: reachable, needed } = quorum.count(is_reachable);
    if reachable < needed || homes.is_lost() {
        let reachable = if homes.is_lost() { 0 } else { reachable };
        let replicas = homes.replicas();
        return Err(Refusal::Unavailable { reachable, needed, replicas });
    }
    work.acks = u8::try_from(needed).expect("a key has at most 16 home replicas");
    let is_complete =
        |node: &NodeId| kernel.disks.table().stage(*node) == Some(DiskStage::Complete);
    let (mut judges, others): (Vec<NodeId>, Vec<NodeId>) =
        homes.iter().filter(|&node| is_reachable(node)).partition(is_complete);
    judges.extend(others);
    // A try that cannot succeed would use up the client's limit, in every attempt.
    if kernel.lacks_room() && needed < reachable {
        if !work.is_own() {
            work.give_up(Refusal::DiskFull);
            return Ok(());
        }
        judges.sort_by_key(|node| *node == kernel.node());
    }
    if 2 * judges.len() <= work.refusals && !work.may_happen {
        work.refuse(Refusal::NotAsked);
        return Ok(());
    }
    let judge = judges[work.refusals % judges.len()];
    // Earlier answers do not count any more.
    asker.questions.forget_all();
    if 1 < judges.len() && work.is_own() {
        let extra_ms = if is_append(&work.write) { transfer_ms(work.write.size()) } else { 0 };
        let wait_ms = (JUDGE_TIMEOUT_MS + extra_ms) << work.refusals.min(DOUBLINGS_MAX);
        work.judge_deadline = kernel.now.mono.plus_ms(wait_ms);
    }
    let is_passed_on = !work.is_own() && homes.contains(kernel.node());
    if judge == kernel.node() || is_passed_on {
        return queue(cuts, asker, work, stamps);
    }
    pass_on(asker, work, judge);
    Ok(())
}

fn pass_on(asker: &mut Asker<'_>, work: &mut Conditional, judge: NodeId) {
    let kernel = &*asker.kernel;
    let (epoch, now) = (kernel.cluster.epoch().number(), kernel.now.mono);
    let timeout_ms = u32::try_from(work.deadline.since_ms(now)).unwrap_or(u32::MAX);
    let now_ms = kernel.time.known_ms(kernel.now).max(work.seen.physical_ms());
    let until = HybridTime::new(now_ms, 0).plus_ms(work.passed_ms).min(work.until);
    work.stage = Stage::Passed(judge, until);
    let ahead_ms = until.physical_ms().saturating_sub(kernel.time.known_ms(kernel.now));
    work.near_limit_at = now.plus_ms(ahead_ms.saturating_sub(PUSH_MS_MAX));
    let (seen, until) = (work.seen.packed(), until.packed());
    let ConditionalWrite { events, expected, is_atomic, .. } = &work.write;
    asker.ask_peer(judge, Purpose::Logs, |op| {
        if is_append(&work.write) {
            let (events, is_atomic) = (encode_events(events), *is_atomic);
            let expected = expected.iter().map(|&expected| expected.into()).collect();
            PeerMessage::Append { op, epoch, events, expected, is_atomic, seen, until, timeout_ms }
        } else {
            let (event, expected) = (encode_event(&events[0]), version(expected[0]).map(WireStamp));
            PeerMessage::Judge { op, epoch, event, expected, seen, until, timeout_ms }
        }
    });
}

fn version(expected: Expected) -> Option<Stamp> {
    if let Expected::Version(stamp) = expected { Some(stamp) } else { None }
}

/// Stamps the write, and lets it wait for a cut of this node.
fn queue(
    cuts: &mut Cuts,
    asker: &mut Asker<'_>,
    work: &mut Conditional,
    stamps: &mut Stamps,
) -> Result<(), Refusal> {
    let kernel = &mut *asker.kernel;
    // The event must be newer than the one that it follows, which may be ahead of this node's time.
    // So may a watermark.
    let reported = Some(cuts.reported()).filter(|it| kernel.time.clock.last() < it.time);
    let expected = work.write.expected.iter().filter_map(|&it| version(it)).max();
    if let Some(after) = expected.max(reported) {
        kernel.take_stamp(after).map_err(|outcome| Refusal::Refused { outcome })?;
    }
    if kernel.is_full {
        return Err(Refusal::DiskFull);
    }
    if !ticks::stamp(asker, stamps, &mut work.write, work.seen, work.interleaved)? {
        return Ok(());
    }
    if work.until < work.write.last().time {
        work.give_up(Refusal::NoStamp);
        return Ok(());
    }
    work.write.now_ms = asker.kernel.time.ttl_ms(asker.kernel.now);
    cuts.queue(asker.kernel, asker.id, work.write.clone());
    work.queued += 1;
    work.may_happen = true;
    work.stage = Stage::Queued;
    Ok(())
}

fn answer(
    writes: &mut Writes,
    kernel: &mut Kernel,
    work: &Conditional,
    result: Result<Settled, Refusal>,
) {
    match work.origin {
        Origin::Client(client) => match result {
            Ok(Settled::Written { stamp, offset, revision }) if work.write.is_atomic => {
                let (log, stamp) = (work.write.log(), stamp.into());
                let keyspace = kernel.keyspaces.get_id(log.keyspace);
                let partitioning = keyspace.map(|keyspace| kernel.cluster.partitioning(keyspace));
                match partitioning.and_then(|it| it.partition_at(log.partition)) {
                    Some(partition) => {
                        kernel.answer(
                            client,
                            Response::Appended { partition, stamp, offset, revision },
                        );
                    }
                    // Its keyspace is gone, but it did happen.
                    None => kernel.refuse(client, Refusal::Lost { acks: 0, needed: 1 }),
                }
            }
            Ok(Settled::Written { stamp, .. }) => {
                let (stamp, acks) = (stamp.into(), work.acks);
                let written = Response::Written { stamp, superseded: false, acks, late: false };
                kernel.answer(client, written);
            }
            Ok(Settled::Conflict(newest)) => {
                kernel.answer(
                    client,
                    Response::Conflict { newest: newest.max(work.newest).map(WireStamp) },
                );
            }
            Ok(Settled::Reused) => kernel.refuse(client, Refusal::Malformed(REQUEST_ID_REUSED)),
            Err(refusal) => kernel.refuse(client, refusal),
        },
        Origin::Peer { node, op } => {
            let answer = match result {
                Ok(Settled::Written { stamp, offset, revision }) if is_append(&work.write) => {
                    ConditionAnswer::Appended { stamp: stamp.into(), offset, revision }
                }
                Ok(Settled::Written { stamp, .. }) => ConditionAnswer::Written(stamp.into()),
                Ok(Settled::Conflict(newest)) => ConditionAnswer::Conflict(newest.map(WireStamp)),
                Ok(Settled::Reused) if format::REUSED_IDS <= kernel.formats.cluster() => {
                    ConditionAnswer::Reused
                }
                Err(_) if work.may_happen => ConditionAnswer::Unknown,
                Ok(Settled::Reused) | Err(_) => ConditionAnswer::Refused,
            };
            kernel.send(node, PeerMessage::Judged { op, answer });
            kernel.served(node);
        }
        Origin::Expiries => {
            writes
                .expired
                .push_back((work.write.log(), matches!(result, Ok(Settled::Written { .. }))));
        }
        Origin::Batch(piece) => {
            let placed = result.map(|settled| match settled {
                Settled::Written { stamp, offset, .. } => Some(Placed { stamp, offset }),
                Settled::Conflict(_) | Settled::Reused => None,
            });
            writes.appended.push_back((piece, placed));
        }
    }
}
