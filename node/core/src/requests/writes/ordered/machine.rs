//! [`Coordinator`]: takes one ordered write to a proposer, and to the next if that one fails.
//!
//! Invariants:
//!
//! - The write is answered exactly once, at the latest at its deadline.
//! - A home replica that cannot decide, because its disk is new or full, says so, and the next one
//!   is asked; so it is if one takes long. Only the answer of the last one that was asked counts.
//! - Once an earlier try may have got into a cut, the event is `repeated`: it is looked for before
//!   the write is evaluated again.
//! - A node that the write is forwarded to may stamp it only for a while. Later tries have greater
//!   stamps, so by the time one is evaluated, every earlier one is in the log or never will be: a
//!   write that was refused does not happen afterwards.
//! - A write without a condition that finds a newer event of one of its keys is stamped again: it
//!   wins over what was acknowledged before it began. Plain writes at the same time cannot starve
//!   it, because that happens once. Only an update must never pass an event that it has not seen.

use starling_clock::{HybridTime, NodeId, Stamp};
use starling_storage::{Expected, OrderedWrite, StampedWrite};

use crate::base::error::Refusal;
use crate::base::limits::transfer_ms;
use crate::base::quorum::{Count, Homes, Quorum};
use crate::base::types::Instant;
use crate::logs::cuts::{Settled, Verdict};
use crate::peer::ConditionAnswer;
use crate::peer::ordered::needs_append;

/// Pause before a write is forwarded again, in milliseconds.
const RETRY_MS: u64 = 50;
/// How long the first node that a write is forwarded to may stamp it, in milliseconds; each further
/// one twice as long.
const STAMP_WINDOW_MS: u64 = 500;
/// How far a try may push the clock of the next node that is asked, in milliseconds.
const PUSH_MS_MAX: u64 = 50;
/// How long the first home replica may take to decide, in milliseconds; twice as long after each
/// that has used up its time.
const PROPOSER_TIMEOUT_MS: u64 = 1_000;
/// How often that time doubles.
const DOUBLINGS_MAX: usize = 3;

/// The write may have happened, or may yet.
pub(crate) const LOST: Refusal = Refusal::Lost { acks: 0, needed: 1 };

/// Between which times a write may be stamped, and how long it may take.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    pub(crate) seen: HybridTime,
    pub(crate) until: HybridTime,
    pub(crate) timeout_ms: u64,
}

/// What this node knows when a try begins.
#[derive(Debug)]
pub(super) struct View {
    pub(super) own: NodeId,
    /// The cluster time, in milliseconds.
    pub(super) known_ms: u64,
    /// The last reading of its hybrid clock.
    pub(super) clock: HybridTime,
    pub(super) lacks_room: bool,
    /// `None` if the keyspace was dropped.
    pub(super) homes: Option<Homes>,
    /// The reachable home replicas, in the order in which they are asked.
    pub(super) proposers: Vec<NodeId>,
    pub(super) has_revisions: bool,
}

/// Where a try goes. Answers to earlier tries no longer count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// Stamp the events, and call [`Coordinator::handle_stamped`].
    Local,
    /// Send the write to this node.
    Forward { to: NodeId, until: HybridTime, timeout_ms: u32 },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// To be started at this time.
    New(Instant),
    /// Forwarded to another node, which may stamp it up to this time.
    Forwarded(NodeId, HybridTime),
    /// It waits for a cut here.
    Queued,
}

/// Has no I/O and no clock. After any input, call [`Self::handle_timeout`], then [`Self::begin`] if
/// a try [is due](Self::is_due), then [`Self::poll_result`].
#[derive(Debug)]
pub(super) struct Coordinator {
    pub(super) write: OrderedWrite,
    /// The write began at this node, which therefore picks the proposer.
    is_own: bool,
    has_revisions: bool,
    /// The greatest time that the client has observed, or that an earlier try may be stamped with.
    pub(super) seen: HybridTime,
    /// The greatest time that the event may be stamped with.
    until: HybridTime,
    /// How long the next node that it is forwarded to may stamp it, in milliseconds.
    stamp_window_ms: u64,
    /// When the limit of the last try that was forwarded is at most [`PUSH_MS_MAX`] away.
    near_limit_at: Instant,
    /// How many home replicas could not decide, or took too long.
    refusals: usize,
    /// How many of those took too long.
    timeouts: usize,
    /// How often another event was between its stamps.
    pub(super) interleaved: u8,
    /// When to ask another home replica, if there is one.
    proposer_deadline: Instant,
    /// An earlier try of this node may have got into a cut.
    pub(super) may_happen: bool,
    /// Its tries that wait for a verdict of the log.
    pub(super) queued: usize,
    deadline: Instant,
    stage: Stage,
    /// A majority of the home replicas.
    pub(super) acks: usize,
    result: Option<Result<Settled, Refusal>>,
}

/// The time that a large write gets for its way to another node, in milliseconds.
fn extra_ms(write: &OrderedWrite) -> u64 {
    if needs_append(write) { transfer_ms(write.size()) } else { 0 }
}

impl Coordinator {
    pub(super) fn new(now: Instant, write: OrderedWrite, bounds: Bounds, is_own: bool) -> Self {
        let deadline = now.plus_ms(bounds.timeout_ms);
        Self {
            stamp_window_ms: STAMP_WINDOW_MS + extra_ms(&write),
            write,
            is_own,
            has_revisions: false,
            seen: bounds.seen,
            until: bounds.until,
            near_limit_at: Instant::default(),
            refusals: 0,
            timeouts: 0,
            interleaved: 0,
            proposer_deadline: deadline,
            may_happen: false,
            queued: 0,
            deadline,
            stage: Stage::New(now),
            acks: 0,
            result: None,
        }
    }

    /// Time has passed. Early calls change nothing.
    pub(super) fn handle_timeout(&mut self, now: Instant) {
        let is_under_way = !matches!(self.stage, Stage::New(_));
        if self.deadline <= now {
            // It may still be in a cut that others decide.
            let unknown = Refusal::Timeout { acks: 0, needed: 1 };
            let refusal = if is_under_way || self.may_happen { unknown } else { Refusal::NotAsked };
            self.result.get_or_insert(Err(refusal));
        } else if is_under_way && self.proposer_deadline <= now {
            self.refusals += 1;
            self.timeouts += 1;
            self.move_on(now);
        }
    }

    /// Whether it is time for another try.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.result.is_none() && matches!(self.stage, Stage::New(from) if from <= now)
    }

    /// Picks the proposer of a try; `None` if the write has ended, or has to wait.
    pub(super) fn begin(&mut self, now: Instant, view: View) -> Option<Route> {
        let View { own, known_ms, clock, lacks_room, homes, mut proposers, has_revisions } = view;
        // A replica has probably refused for its clock. Asking another would use up the time that
        // the client has for a retry.
        let time = HybridTime::new(known_ms, 0).max(clock);
        if self.until <= self.seen || (0 < self.refusals && self.until < time) {
            self.give_up(Refusal::NoStamp);
            return None;
        }
        let Some(homes) = homes else {
            self.handle_obstacle(now, Refusal::KeyspaceDropped);
            return None;
        };
        self.has_revisions = has_revisions;
        let Count { nodes: reachable, needed } =
            Quorum::majority(homes.clone()).count(|node| proposers.contains(&node));
        if reachable < needed || homes.is_lost() {
            let reachable = if homes.is_lost() { 0 } else { reachable };
            let replicas = homes.replicas();
            self.handle_obstacle(now, Refusal::Unavailable { reachable, needed, replicas });
            return None;
        }
        self.acks = needed;
        // A try that cannot succeed would use up the client's limit, in every attempt.
        if lacks_room && needed < reachable {
            if !self.is_own {
                self.give_up(Refusal::DiskFull);
                return None;
            }
            proposers.sort_by_key(|node| *node == own);
        }
        if 2 * proposers.len() <= self.refusals && !self.may_happen {
            self.refuse(Refusal::NotAsked);
            return None;
        }
        if 1 < proposers.len() && self.is_own {
            let wait_ms = PROPOSER_TIMEOUT_MS + extra_ms(&self.write);
            self.proposer_deadline = now.plus_ms(wait_ms << self.timeouts.min(DOUBLINGS_MAX));
        }
        let proposer = proposers[self.refusals % proposers.len()];
        let is_local = proposer == own || (!self.is_own && homes.contains(own));
        Some(if is_local { Route::Local } else { self.forward(now, known_ms, proposer) })
    }

    fn forward(&mut self, now: Instant, known_ms: u64, to: NodeId) -> Route {
        let from = HybridTime::new(known_ms.max(self.seen.physical_ms()), 0);
        let until = from.plus_ms(self.stamp_window_ms).min(self.until);
        self.stage = Stage::Forwarded(to, until);
        let ahead_ms = until.physical_ms().saturating_sub(known_ms);
        self.near_limit_at = now.plus_ms(ahead_ms.saturating_sub(PUSH_MS_MAX));
        let timeout_ms = u32::try_from(self.deadline.since_ms(now)).unwrap_or(u32::MAX);
        Route::Forward { to, until, timeout_ms }
    }

    /// The try cannot begin.
    pub(super) fn handle_obstacle(&mut self, now: Instant, refusal: Refusal) {
        if self.may_happen {
            // An earlier try may still get into a cut, so nothing is certain.
            self.stage = Stage::New(now.plus_ms(RETRY_MS));
        } else {
            self.refuse(refusal);
        }
    }

    /// The events have new stamps. Returns the try to queue for a cut, unless they are too late.
    pub(super) fn handle_stamped(&mut self, now_ms: u64) -> Option<StampedWrite> {
        if self.until < self.write.last().time {
            self.give_up(Refusal::NoStamp);
            return None;
        }
        self.queued += 1;
        self.may_happen = true;
        self.stage = Stage::Queued;
        Some(StampedWrite { write: self.write.clone(), has_revisions: self.has_revisions, now_ms })
    }

    /// The log has dealt with the try that has this stamp. Only the last one counts.
    pub(super) fn handle_verdict(&mut self, now: Instant, stamp: Stamp, verdict: Verdict) {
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
            Verdict::Failed if self.is_own => {
                self.refusals += 1;
                self.move_on(now);
            }
            Verdict::Failed => self.refuse(LOST),
        }
    }

    /// The node that the write was forwarded to has answered.
    pub(super) fn handle_answer(&mut self, now: Instant, answer: ConditionAnswer) {
        match answer {
            ConditionAnswer::Written(stamp) => {
                self.finish(Settled::Written { stamp: stamp.0, offset: None, revision: None });
            }
            ConditionAnswer::Appended { stamp, offset, revision } => {
                self.finish(Settled::Written { stamp: stamp.0, offset, revision });
            }
            ConditionAnswer::Conflict(newest) => {
                self.finish(Settled::Conflict(newest.map(|it| it.0)));
            }
            ConditionAnswer::Reused => self.finish(Settled::Reused),
            ConditionAnswer::Updated { stamp, payload } => {
                self.finish(Settled::Updated(stamp.0, payload.0));
            }
            ConditionAnswer::Rejected(rejected) => self.finish(Settled::Rejected(rejected)),
            ConditionAnswer::Refused => {
                self.refusals += 1;
                self.stage = Stage::New(now.plus_ms(RETRY_MS));
            }
            ConditionAnswer::Unknown => {
                self.refusals += 1;
                self.move_on(now);
            }
        }
    }

    /// A node is unreachable, or has another disk. Returns whether it had the write.
    pub(super) fn handle_lost(&mut self, now: Instant, node: NodeId) -> bool {
        let had_write = matches!(self.stage, Stage::Forwarded(to, _) if to == node);
        if had_write {
            self.move_on(now);
        }
        had_write
    }

    /// The ring has changed. Returns whether that has ended the current try.
    pub(super) fn handle_epoch(
        &mut self,
        now: Instant,
        homes: Option<Homes>,
        is_home: bool,
    ) -> bool {
        // After a switch to more replicas, a majority of those has it.
        if let Some(homes) = homes {
            self.acks = Quorum::majority(homes).count(|_| false).needed;
        }
        // A node that it was forwarded to answers in any epoch, and a replica's queue lasts.
        let is_stranded = self.stage == Stage::Queued && !is_home;
        if is_stranded && self.is_own {
            self.move_on(now);
        } else if is_stranded {
            self.give_up(Refusal::NotAsked);
        }
        is_stranded
    }

    /// The outcome, which ends the machine.
    pub(super) fn poll_result(&mut self) -> Option<Result<Settled, Refusal>> {
        self.invariants();
        self.result.take()
    }

    /// When to call [`Self::handle_timeout`] next.
    pub(super) fn poll_timeout(&self, now: Instant) -> Instant {
        match self.stage {
            Stage::New(from) if now < from => from.min(self.deadline),
            Stage::New(_) => self.deadline,
            Stage::Forwarded(..) | Stage::Queued => self.proposer_deadline.min(self.deadline),
        }
    }

    fn finish(&mut self, settled: Settled) {
        match settled {
            Settled::Conflict(newest) if self.is_own && !self.write.has_condition() => {
                self.seen = self.seen.max(newest.unwrap_or_default().time);
                // A revision or an update follows from the newest event, so a majority is asked for it again.
                if !self.has_revisions && !matches!(self.write, OrderedWrite::Update(..)) {
                    let (_, expected) = self.write.parts_mut();
                    expected.fill(Expected::Anything);
                }
                self.stage = Stage::New(Instant::default());
            }
            _ => self.result = Some(Ok(settled)),
        }
    }

    /// Another home replica is asked, although this one may yet decide.
    fn move_on(&mut self, now: Instant) {
        // Whatever comes next is newer than this try.
        let last = match self.stage {
            Stage::Forwarded(_, until) => until,
            Stage::Queued => self.write.last().time,
            Stage::New(_) => HybridTime::ZERO,
        };
        self.seen = self.seen.max(last);
        self.stamp_window_ms = (2 * self.stamp_window_ms).min(u32::MAX.into());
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
        self.write.mark_repeated();
    }

    /// Refuses the write, unless an earlier try may have got into a cut: then nothing is certain.
    pub(super) fn give_up(&mut self, refusal: Refusal) {
        self.refuse(if self.may_happen { LOST } else { refusal });
    }

    pub(super) fn refuse(&mut self, refusal: Refusal) {
        self.result = Some(Err(refusal));
    }

    fn invariants(&self) {
        assert!(self.queued == 0 || self.may_happen, "a queued try may get into a cut");
        assert!(self.proposer_deadline == self.deadline || self.is_own, "only the origin moves on");
        if let Stage::Forwarded(_, until) = self.stage {
            assert!(until <= self.until, "a proposer keeps the client's limit");
        }
    }
}
