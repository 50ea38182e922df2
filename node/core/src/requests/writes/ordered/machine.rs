//! [`Coordinator`]: takes one ordered write to a *proposer*, the home replica that puts it into a
//! cut of the partition's log, and to the next proposer if that one fails. Each submission to a
//! proposer is a *try*.
//!
//! Invariants:
//!
//! - The write is answered exactly once, at its deadline at the latest.
//! - The next home replica is asked if one falls silent, takes too long, or says that it cannot
//!   decide because its disk is new, full or stalled. Only the answer of the replica that was asked last counts.
//! - Once an earlier try may have entered a cut, the event is marked `repeated`, so that the
//!   proposer looks for it before evaluating the write again.
//! - A node to which the write is forwarded may stamp it only up to a time limit. Later tries have
//!   greater stamps, so by the time a try is evaluated, every earlier try either is in the log or
//!   never will be. Therefore a write that was refused cannot happen afterwards.
//! - If a write without a condition finds a newer event of one of its keys, it is restamped, so
//!   that it wins over everything that was acknowledged before it began. That happens only once, so
//!   concurrent plain writes cannot starve it. The exception is an update, or a write that gets a
//!   revision: it must never pass an event that it has not seen.
//! - A write whose key is locked waits at its proposer, and tries again when it is woken or after a
//!   pause. A forwarded write goes back to its origin once it may no longer be stamped.

use starling_clock::{HybridTime, NodeId, Stamp};
use starling_storage::{Expected, OrderedWrite, StampedWrite};
use starling_wire::Variation;

use crate::base::error::Refusal;
use crate::base::failover::{PROPOSER_TIMEOUT_MS, STAMP_WINDOW_MS};
use crate::base::limits::transfer_ms;
use crate::base::quorum::{Count, Homes, Quorum};
use crate::base::types::Instant;
use crate::logs::cuts::{Settled, Verdict};
use crate::peer::ConditionAnswer;
use crate::peer::ordered::needs_append;

/// Pause before a write is forwarded again, in milliseconds.
const RETRY_MS: u64 = 50;
/// Pause before a write that waits for a lock tries again, in milliseconds. Usually the release of
/// the lock wakes the write sooner.
const RECHECK_MS: u64 = 50;
/// How far a try may push the next proposer's clock ahead, in milliseconds.
const PUSH_MS_MAX: u64 = 50;
/// The maximum number of times that `PROPOSER_TIMEOUT_MS` doubles.
const DOUBLINGS_MAX: usize = 3;

/// The error for an unknown outcome: the write may have happened, or may still happen.
pub(crate) const LOST: Refusal = Refusal::Lost { acks: 0, needed: 1 };

/// The times between which a write may be stamped, and how long the write may take.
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
    /// The last reading of this node's hybrid clock.
    pub(super) clock: HybridTime,
    pub(super) lacks_room: bool,
    /// This node's disk is slow or stalled, and the other home replicas can do without it.
    pub(super) is_stalled: bool,
    /// `None` if the keyspace was dropped.
    pub(super) homes: Option<Homes>,
    /// The reachable home replicas, in the order in which they are asked.
    pub(super) proposers: Vec<NodeId>,
    pub(super) has_revisions: bool,
}

/// Where a new try goes. From then on, answers to earlier tries are ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// Stamp the events, and call [`Coordinator::handle_stamped`].
    Local,
    /// Send the write to this node.
    Forward { to: NodeId, until: HybridTime, timeout_ms: u32 },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The next try starts at this time.
    New(Instant),
    /// The write was forwarded to another node, which may stamp it up to this time.
    Forwarded(NodeId, HybridTime),
    /// The write is queued for a cut on this node.
    Queued,
    /// The write waits on this node for a lock. The next try starts at this time at the latest.
    Parked(Instant),
}

/// The state machine for one ordered write. It has no I/O and no clock. After any input, call
/// [`Self::handle_timeout`], then [`Self::begin`] if a try [is due](Self::is_due), then
/// [`Self::poll_result`].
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
    /// How long the next node to which the write is forwarded may stamp it, in milliseconds.
    stamp_window_ms: u64,
    /// When the stamp limit of the last forwarded try will be at most [`PUSH_MS_MAX`] away.
    near_limit_at: Instant,
    /// The proposer of the latest try.
    proposer: NodeId,
    /// The proposer of each try that it could not decide, or that took too long.
    failed: Vec<NodeId>,
    /// A proposer has answered that it does not know the outcome of a try.
    had_unknown: bool,
    /// A try has found a key locked.
    has_waited: bool,
    /// How many tries took too long.
    timeouts: usize,
    /// How many tries failed because another event fell between the write's stamps.
    pub(super) interleaved: u8,
    /// When to ask another home replica, if there is one.
    proposer_deadline: Instant,
    /// A try that this node started may have entered a cut.
    pub(super) may_happen: bool,
    /// The number of tries that are waiting for a verdict from this node's log.
    pub(super) queued: usize,
    deadline: Instant,
    stage: Stage,
    /// The size of a majority of the home replicas, which the answer reports as its acks.
    pub(super) acks: usize,
    result: Option<Result<Settled, Refusal>>,
}

/// The extra time allowed for sending a large write to another node, in milliseconds.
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
            proposer: NodeId::default(),
            failed: Vec::new(),
            had_unknown: false,
            has_waited: false,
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
        let is_under_way = !matches!(self.stage, Stage::New(_) | Stage::Parked(_));
        if self.deadline <= now {
            // A try may still be in a cut that other nodes decide, so the outcome is unknown.
            let unknown = Refusal::Timeout { acks: 0, needed: 1 };
            let refusal = if is_under_way || self.may_happen {
                unknown
            } else {
                self.unless_locked(Refusal::NotAsked)
            };
            self.result.get_or_insert(Err(refusal));
        } else if is_under_way && self.proposer_deadline <= now {
            self.failed.push(self.proposer);
            self.timeouts += 1;
            if matches!(self.stage, Stage::Forwarded(..)) {
                self.stamp_window_ms = (2 * self.stamp_window_ms).min(u32::MAX.into());
            }
            self.move_on(now);
        }
    }

    /// Whether it is time for another try.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.result.is_none()
            && matches!(self.stage, Stage::New(from) | Stage::Parked(from) if from <= now)
    }

    /// Whether the write waits on this node for a lock.
    pub(super) fn is_parked(&self) -> bool {
        self.result.is_none() && matches!(self.stage, Stage::Parked(_))
    }

    /// Lets a write that waits for a lock try again now.
    pub(super) fn wake(&mut self) {
        if self.is_parked() {
            self.stage = Stage::New(Instant::default());
        }
    }

    /// Handles a try that has found a key locked, or reserved for an older transaction.
    pub(super) fn handle_locked(&mut self, now: Instant) {
        self.has_waited = true;
        self.stage = Stage::Parked(now.plus_ms(RECHECK_MS));
        if self.write.transaction().is_some_and(|it| !it.waits) {
            self.give_up(Refusal::KeyLocked);
        }
    }

    /// The refusal for a write whose time is up: `refusal`, unless a lock has used up the time.
    fn unless_locked(&self, refusal: Refusal) -> Refusal {
        if self.has_waited { Refusal::KeyLocked } else { refusal }
    }

    /// Picks the proposer for the next try. Returns `None` if the write has failed or has to wait.
    pub(super) fn begin(&mut self, now: Instant, view: View) -> Option<Route> {
        let View { own, known_ms, clock, lacks_room, is_stalled, has_revisions, .. } = view;
        let View { homes, mut proposers, .. } = view;
        // If the stamp limit has passed and a replica has refused, the limit was probably the
        // reason. Asking another replica would only use up the time that the client has for a
        // retry.
        let time = HybridTime::new(known_ms, 0).max(clock);
        let has_tried = !self.failed.is_empty() || self.has_waited;
        if self.until <= self.seen || (has_tried && self.until < time) {
            self.give_up(self.unless_locked(Refusal::NoStamp));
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
        // Avoid proposing on a full disk if the others can form a majority. Such a try cannot
        // succeed, and would use up the client's stamp limit in every attempt.
        if lacks_room && needed < reachable {
            if !self.is_own {
                self.give_up(Refusal::DiskFull);
                return None;
            }
            proposers.sort_by_key(|node| *node == own);
        }
        if is_stalled && !self.is_own {
            self.give_up(Refusal::DiskStalled);
            return None;
        }
        if 2 * proposers.len() <= self.failed.len() && !self.may_happen {
            self.refuse(Refusal::NotAsked);
            return None;
        }
        if 1 < proposers.len() && self.is_own {
            let wait_ms = PROPOSER_TIMEOUT_MS + extra_ms(&self.write);
            self.proposer_deadline = now.plus_ms(wait_ms << self.timeouts.min(DOUBLINGS_MAX));
        }
        // The order may have changed since the last try, so an index into it could skip a proposer.
        let failures = |node: &NodeId| self.failed.iter().filter(|it| *it == node).count();
        let proposer = proposers.into_iter().min_by_key(failures).expect("a majority is reachable");
        self.proposer = proposer;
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

    /// Handles a try that cannot begin.
    pub(super) fn handle_obstacle(&mut self, now: Instant, refusal: Refusal) {
        if self.may_happen {
            // An earlier try may still enter a cut, so a refusal might be untrue. Try again
            // instead.
            self.stage = Stage::New(now.plus_ms(RETRY_MS));
        } else {
            self.refuse(refusal);
        }
    }

    /// Handles the events' new stamps. Returns the try to queue for a cut, or `None` if the stamps
    /// are past the client's limit.
    pub(super) fn handle_stamped(&mut self, now_ms: u64) -> Option<StampedWrite> {
        if self.until < self.write.last().time {
            self.give_up(self.unless_locked(Refusal::NoStamp));
            return None;
        }
        self.queued += 1;
        self.may_happen = true;
        self.stage = Stage::Queued;
        let (write, has_revisions) = (self.write.clone(), self.has_revisions);
        Some(StampedWrite { write, has_revisions, now_ms, schema: None })
    }

    /// Handles the log's verdict on the try with this stamp. Only the latest try counts.
    pub(super) fn handle_verdict(&mut self, now: Instant, stamp: Stamp, verdict: Verdict) {
        self.queued -= 1;
        if self.stage != Stage::Queued || self.write.first() != stamp {
            return;
        }
        match verdict {
            Verdict::Settled(settled) => self.finish(settled),
            Verdict::Locked(_) => {
                // The cut would have recognized an earlier try, and none can enter a later cut.
                self.may_happen = self.queued > 0;
                self.handle_locked(now);
            }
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
                self.failed.push(self.proposer);
                self.move_on(now);
            }
            Verdict::Failed => self.refuse(LOST),
        }
    }

    /// Handles the answer of the node to which the write was forwarded.
    pub(super) fn handle_answer(&mut self, now: Instant, answer: ConditionAnswer) {
        match answer {
            ConditionAnswer::Written(stamp) => {
                let variation = Variation::default();
                self.finish(Settled::Written {
                    stamp: stamp.0,
                    offset: None,
                    revision: None,
                    variation,
                });
            }
            ConditionAnswer::Appended { stamp, offset, revision } => {
                let variation = Variation::default();
                self.finish(Settled::Written { stamp: stamp.0, offset, revision, variation });
            }
            ConditionAnswer::Repeated { stamp, offset, revision, variation } => {
                self.finish(Settled::Written { stamp: stamp.0, offset, revision, variation });
            }
            ConditionAnswer::Conflict(newest) => {
                self.finish(Settled::Conflict(newest.map(|it| it.0)));
            }
            ConditionAnswer::Reused => self.finish(Settled::Reused),
            ConditionAnswer::Updated { stamp, payload } => {
                self.finish(Settled::Updated(stamp.0, payload.0));
            }
            ConditionAnswer::Rejected(rejected) => self.finish(Settled::Rejected(rejected)),
            ConditionAnswer::Unfit(violation) => self.finish(Settled::Unfit(violation)),
            ConditionAnswer::Transacted(answer) => self.finish(Settled::Transacted(answer)),
            ConditionAnswer::Locked => {
                self.handle_locked(now);
                // The proposer does the waiting, so the write goes back there with a later limit.
                self.stage = Stage::New(now.plus_ms(1));
            }
            ConditionAnswer::Refused => {
                self.failed.push(self.proposer);
                self.stage = Stage::New(now.plus_ms(RETRY_MS));
            }
            ConditionAnswer::Unknown => {
                // The proposer is alive, and was probably just busy. At any other replica, the write
                // would compete with that proposer's cuts.
                if std::mem::replace(&mut self.had_unknown, true) {
                    self.failed.push(self.proposer);
                }
                self.move_on(now);
            }
        }
    }

    /// Handles a node that is unreachable or degraded, or has another disk. Returns whether the
    /// write had been forwarded to that node.
    pub(super) fn handle_lost(&mut self, now: Instant, node: NodeId) -> bool {
        let had_write = matches!(self.stage, Stage::Forwarded(to, _) if to == node);
        if had_write {
            self.move_on(now);
        }
        had_write
    }

    /// Handles a change of the ring. Returns whether the change has ended the current try.
    pub(super) fn handle_epoch(
        &mut self,
        now: Instant,
        homes: Option<Homes>,
        is_home: bool,
    ) -> bool {
        // After a switch to more replicas, the write is on a majority of the new set.
        if let Some(homes) = homes {
            self.acks = Quorum::majority(homes).count(|_| false).needed;
        }
        // A forwarded try is answered in any epoch, and a queued try survives as long as this node
        // is still a home replica.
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
            Stage::New(from) | Stage::Parked(from) if now < from => from.min(self.deadline),
            Stage::New(_) | Stage::Parked(_) => self.deadline,
            Stage::Forwarded(..) | Stage::Queued => self.proposer_deadline.min(self.deadline),
        }
    }

    fn finish(&mut self, settled: Settled) {
        match settled {
            Settled::Conflict(newest) if self.is_own && !self.write.has_condition() => {
                self.seen = self.seen.max(newest.unwrap_or_default().time);
                // A revision or an update is computed from the newest event, so those writes must
                // check for it again. Any other write now goes ahead unconditionally.
                if !self.has_revisions && !matches!(self.write, OrderedWrite::Update(..)) {
                    let (_, expected) = self.write.parts_mut();
                    expected.fill(Expected::Anything);
                }
                self.stage = Stage::New(Instant::default());
            }
            _ => self.result = Some(Ok(settled)),
        }
    }

    /// Moves on to another home replica, although the current one may still decide the write.
    fn move_on(&mut self, now: Instant) {
        // Every later try must be stamped after this one.
        let last = match self.stage {
            Stage::Forwarded(_, until) => until,
            Stage::Queued => self.write.last().time,
            Stage::New(_) | Stage::Parked(_) => HybridTime::ZERO,
        };
        self.seen = self.seen.max(last);
        self.note_open();
        // Wait until the previous try's limit is near. No cut could take the next try sooner
        // anyway, and stamping it sooner would push a clock so far ahead that other writes are
        // refused.
        let is_hopeless = self.until <= self.seen;
        let from = if is_hopeless { now } else { self.near_limit_at };
        self.stage = Stage::New(from.max(now.plus_ms(RETRY_MS)));
    }

    /// Notes that a try may enter a cut without this node hearing of it.
    fn note_open(&mut self) {
        self.may_happen = true;
        self.write.mark_repeated();
    }

    /// Fails the write with `refusal`, or with an unknown outcome if an earlier try may have
    /// entered a cut.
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
