//! [`Stamps`]: assigns stamps to writes, and exchanges the time with the other members.
//!
//! Invariants (G5 in `GUARANTEES.md`):
//!
//! - Stamps follow the cluster time, never this node's wall clock. They never exceed the clock's
//!   *bound*, an upper limit that is stored on disk ahead of time.
//! - A write that cannot be stamped yet waits, and is refused if the wait would be too long. It may
//!   wait for the first time report of another member after a start, for a new bound to reach the
//!   disk, or for the cluster time to catch up with the clock or with what the client has seen.
//!
//! After a restart the clock resumes at the stored bound, which is up to one window ahead of the
//! last stamp. Over several quick restarts that lead would add up until peers refuse this node's
//! stamps. So the node assigns no stamp that is ahead by more than half of the skew bound. The
//! other half covers the differences between the nodes' clocks.
//!
//! Each member sends its time to the others once a second (in a large cluster, to a few of them in
//! turn), and immediately on a new connection and after the time jumps. The bound is stored at
//! least every 10 s, together with the clock by which retention measures age, so that a restarted
//! node knows what time it was when it stopped.

use std::collections::{BTreeSet, VecDeque};

use starling_clock::{HybridTime, NodeId, SkewError, Stamp, TimeReport};
use starling_mutation::{self as mutation, Mutation};

use crate::base::error::Refusal;
use crate::base::limits::TIME_TOLD_MAX;
use crate::base::types::{Instant, Now};
use crate::clock::time::{KeptClock, Timekeeper};
use crate::local::storage::{META_CLOCK, META_JUMPED};
use crate::local::storage::{StorageAnswer, StorageFailure, StorageRequest};
use crate::peer::PeerMessage;
use crate::runtime::context::{OperationContext, drive_ready};
use crate::runtime::kernel::{Kernel, Phase};
use crate::runtime::operations::{Next, OperationIds, Operations, RequestPurpose};
use crate::runtime::work::StorageCall;

/// The name by which the setting `log.level` selects this module.
const LOG_TARGET: &str = "starling_core::stamps";
/// How often the time is sent to others, in milliseconds.
const TELL_INTERVAL_MS: u64 = 1_000;
/// How often the bound is stored even if nothing is stamped, in milliseconds.
const KEEP_INTERVAL_MS: u64 = 10_000;
/// The verdict on the wall clock changes only after this many consecutive samples, one a second.
const WALL_CLOCK_LOOKS: u8 = 3;
/// The longest that a write waits for the cluster time to catch up with the clock, in milliseconds.
const CATCHING_UP_MS_MAX: u64 = 5_000;

/// Assigns stamps to writes, and exchanges the time with the other members.
#[derive(Debug)]
pub(crate) struct Stamps {
    /// The write of a new bound to disk. At most one is in flight.
    pub(crate) operations: Operations<StorageCall<HybridTime>>,
    /// Operations of other subsystems that wait for a stamp.
    waiting: BTreeSet<u64>,
    /// Operations whose wait is over. Each may ask again, unless it comes with a refusal.
    woken: VecDeque<(u64, Option<Refusal>)>,
    /// When the cluster time will have caught up with the clock, if an operation is waiting for
    /// that.
    caught_up_at: Option<Instant>,
    /// When to store the bound even if nothing is stamped.
    keep_at: Instant,
    /// When to update the cluster time and send it.
    tell_at: Instant,
    /// The last member that was sent the time. In a large cluster the next round continues after
    /// it.
    told_last: NodeId,
    /// The wall clock is wrong, and a warning has been logged.
    is_wrong: bool,
    /// The number of consecutive samples that have contradicted `is_wrong`.
    changed_for: u8,
    /// The total of the cluster time's jumps as last stored, in milliseconds.
    kept_jumped_ms: u64,
}

impl Stamps {
    pub(crate) fn new(kernel: &Kernel, ids: &mut OperationIds) -> Self {
        let now = kernel.now.mono;
        Self {
            operations: Operations::new(ids),
            waiting: BTreeSet::new(),
            woken: VecDeque::new(),
            caught_up_at: None,
            keep_at: now.plus_ms(KEEP_INTERVAL_MS),
            tell_at: now.plus_ms(TELL_INTERVAL_MS),
            told_last: NodeId(0),
            is_wrong: false,
            changed_for: 0,
            kept_jumped_ms: kernel.time.cluster.jumped_ms(),
        }
    }

    /// When to call [`Self::handle_timeout`] next.
    pub(crate) fn poll_timeout(&self) -> Instant {
        self.caught_up_at.map_or(self.tell_at, |at| at.min(self.tell_at))
    }

    /// The number of operations that wait for a stamp.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// The operation `id` no longer waits for a stamp.
    pub(crate) fn forget(&mut self, id: u64) {
        self.waiting.remove(&id);
    }

    /// Gives the operation `id` a stamp above `seen`, the greatest time that its client has
    /// observed. Returns `None` if the operation must wait; [`Self::poll_woken`] then says when to
    /// ask again.
    pub(crate) fn give(
        &mut self,
        kernel: &mut Kernel,
        id: u64,
        seen: HybridTime,
    ) -> Result<Option<Stamp>, Refusal> {
        let stamp = self.stamp(kernel, seen)?;
        if stamp.is_none() {
            self.waiting.insert(id);
        }
        Ok(stamp)
    }

    fn stamp(&mut self, kernel: &mut Kernel, seen: HybridTime) -> Result<Option<Stamp>, Refusal> {
        kernel.check_disk()?;
        let now = kernel.now;
        let poisoned = kernel.storage_health.is_poisoned();
        let mono = now.mono;
        let wall_ms = now.wall_ms;
        let time = &mut kernel.time;
        // The client's time is at most the skew bound ahead, so the cluster time has passed this.
        let passed_ms = seen.physical_ms().saturating_sub(time.skew_ms_max());
        time.cluster.hear_client(HybridTime::new(passed_ms, 0), mono.0, wall_ms);
        let now_ms = match time.cluster.now_ms(mono.0) {
            _ if mutation::is(Mutation::SkewedCopyStays) => wall_ms,
            Some(now_ms) => now_ms,
            None if time.cluster.is_waiting(mono.0) => return Ok(None),
            None => return Err(Refusal::Starting),
        };
        if let Err(error) = time.clock.observe(seen, now_ms) {
            let may_come = time.may_reach(now, seen);
            return if may_come { Ok(None) } else { Err(Refusal::ClockSkew(error)) };
        }
        let limit_ms = time.skew_ms_max() / 2;
        let ahead_ms = time.clock.ahead_ms(now_ms);
        if CATCHING_UP_MS_MAX < ahead_ms.saturating_sub(limit_ms) {
            return Err(Refusal::ClockAhead(SkewError { ahead_ms, limit_ms }));
        }
        if limit_ms < ahead_ms {
            self.caught_up_at = Some(mono.plus_ms(ahead_ms - limit_ms));
            return Ok(None);
        }
        let stamp = match time.clock.tick(now_ms) {
            // The clock has reached its greatest value, so a new bound would not help.
            Err(error) if error.wanted <= time.clock.durable_bound() => {
                return Err(Refusal::NoStamp);
            }
            stamp => stamp.ok(),
        };
        if stamp.is_none() && poisoned {
            return Err(Refusal::StoragePoisoned);
        }
        if stamp.is_none() || time.clock.poll_bound(now_ms).is_some() {
            self.renew_bound(kernel);
        }
        if stamp.is_none() {
            kernel.check_duties()?;
        }
        Ok(stamp)
    }

    /// Stores a new bound for the clock, unless one is already being stored.
    pub(crate) fn renew_bound(&mut self, kernel: &mut Kernel) {
        let Some(now_ms) = kernel.time.cluster.now_ms(kernel.now.mono.0) else { return };
        if self.operations.len() > 0 || kernel.storage_health.is_poisoned() {
            return;
        }
        self.keep_at = kernel.now.mono.plus_ms(KEEP_INTERVAL_MS);
        self.operations.launch(StorageCall::new(kernel.time.clock.wanted_bound(now_ms)));
    }

    /// Stores a new bound if the time is near the one on disk, because a replica cannot close
    /// stamps above the stored bound.
    pub(crate) fn renew_bound_if_due(&mut self, kernel: &mut Kernel) {
        if let Some(now_ms) = kernel.time.cluster.now_ms(kernel.now.mono.0)
            && kernel.time.clock.poll_bound(now_ms).is_some()
        {
            self.renew_bound(kernel);
        }
    }

    /// Lets the operations that wait for a stamp ask again.
    pub(crate) fn wake_waiting(&mut self) {
        self.serve_waiting(None);
    }

    pub(crate) fn has_woken(&self) -> bool {
        !self.woken.is_empty()
    }

    /// The next operation whose wait for a stamp is over, with a refusal if it will get no stamp.
    pub(crate) fn poll_woken(&mut self) -> Option<(u64, Option<Refusal>)> {
        self.woken.pop_front()
    }

    /// Moves the clock past all stamps that this node assigned with its previous disk. `above` is
    /// the greatest such time that other members have seen.
    pub(crate) fn start_above(&mut self, kernel: &mut Kernel, above: HybridTime) {
        // With the previous disk, the node may have stamped up to one window beyond that.
        let window_ms = kernel.time.clock.config().bound_window_ms;
        kernel.time.clock.start_above(above.plus_ms(window_ms));
        self.renew_bound(kernel);
    }

    /// Drives the operations that are ready.
    pub(crate) fn drive(&mut self, kernel: &mut Kernel) {
        drive_ready!(self.operations, kernel, |context, work| self.drive_bound(context, work));
    }

    /// Stores the bound together with the age clock.
    fn drive_bound(
        &mut self,
        context: &mut OperationContext<'_>,
        bound: &StorageCall<HybridTime>,
    ) -> Next {
        if let Some(answer) = &bound.answer {
            self.handle_bound(context.kernel, bound.state, answer);
            return Next::Done;
        }
        let kept =
            KeptClock { bound: bound.state, ages: context.kernel.time.cluster.ages().clone() };
        let request = StorageRequest::Meta { name: META_CLOCK.to_owned(), value: kept.to_bytes() };
        context.ask_storage(RequestPurpose::Local, request);
        Next::Wait(None)
    }

    /// Handles storage's answer to the write of a bound.
    fn handle_bound(&mut self, kernel: &mut Kernel, bound: HybridTime, answer: &StorageAnswer) {
        kernel.storage_health.note_bound(answer);
        let refusal = match answer {
            StorageAnswer::Failed(StorageFailure::Poisoned) => Some(Refusal::StoragePoisoned),
            StorageAnswer::Failed(StorageFailure::Full) => Some(Refusal::DiskFull),
            StorageAnswer::Failed(StorageFailure::Busy | StorageFailure::OutOfFiles) => {
                Some(Refusal::NoStamp)
            }
            StorageAnswer::Failed(_) => Some(Refusal::Damaged),
            _ => None,
        };
        if refusal.is_none() {
            kernel.time.clock.handle_bound_durable(bound);
        }
        self.serve_waiting(refusal.as_ref());
    }

    /// Lets the operations that wait for a stamp ask again, or passes them the refusal.
    fn serve_waiting(&mut self, refusal: Option<&Refusal>) {
        let waiting = std::mem::take(&mut self.waiting);
        self.woken.extend(waiting.into_iter().map(|id| (id, refusal.cloned())));
    }

    /// Time has passed. Early calls change nothing.
    pub(crate) fn handle_timeout(&mut self, kernel: &mut Kernel) {
        let Now { mono: now, wall_ms } = kernel.now;
        if self.tell_at <= now {
            self.tell_at = now.plus_ms(TELL_INTERVAL_MS);
            kernel.time.cluster.reckon(now.0, wall_ms);
            self.tell_some(kernel);
            tell_storage(kernel);
            self.look_at_wall_clock(&kernel.time);
            self.keep_jumped(kernel);
            if self.keep_at <= now {
                self.renew_bound(kernel);
            }
        } else if self.caught_up_at.is_none_or(|at| now < at) {
            return;
        }
        self.caught_up_at = None;
        self.serve_waiting(None);
    }

    /// A member of the cluster reported its time.
    pub(crate) fn handle_told(&mut self, kernel: &mut Kernel, from: NodeId, told: TimeReport) {
        let now = kernel.now;
        let before_ms = kernel.time.cluster.now_ms(now.mono.0);
        if kernel.cluster.voters().homes().contains(from) {
            kernel.time.cluster.hear(from, told, now.mono.0, now.wall_ms);
        } else {
            kernel.time.cluster.follow(told.time_ms, now.mono.0, now.wall_ms);
            kernel.time.cluster.follow_ttl(told.ttl_ms, now.mono.0);
        }
        let after_ms = kernel.time.cluster.now_ms(now.mono.0);
        let skew_ms_max = kernel.time.skew_ms_max();
        match before_ms {
            // Storage must know the time as soon as the core does.
            None => tell_storage(kernel),
            // The sooner all members know of a jump, the sooner they accept each other's stamps.
            Some(before_ms) if Some(before_ms + skew_ms_max) < after_ms => self.tell_some(kernel),
            Some(_) => return,
        }
        self.serve_waiting(None);
    }

    /// Sends the time to the next few reachable members.
    fn tell_some(&mut self, kernel: &mut Kernel) {
        if kernel.phase == Phase::Stopped {
            return;
        }
        let is_there = |&peer: &NodeId| kernel.membership.is_reachable(peer);
        let mut members: Vec<NodeId> = kernel.cluster.peers().filter(is_there).collect();
        members.sort_unstable();
        let next = members.partition_point(|&member| member <= self.told_last);
        members.rotate_left(next);
        members.truncate(TIME_TOLD_MAX);
        for &member in &members {
            tell_time(kernel, member);
            self.told_last = member;
        }
    }

    /// Stores how far the cluster time has jumped, so that the jumps do not make values expire
    /// early after a restart.
    fn keep_jumped(&mut self, kernel: &mut Kernel) {
        let jumped_ms = kernel.time.cluster.jumped_ms();
        let is_due = self.keep_at <= kernel.now.mono && self.kept_jumped_ms != jumped_ms;
        if (self.kept_jumped_ms < jumped_ms || is_due) && kernel.features().has_expiry() {
            self.kept_jumped_ms = jumped_ms;
            let value = jumped_ms.to_le_bytes().to_vec().into();
            kernel.store(StorageRequest::Meta { name: META_JUMPED.to_owned(), value });
        }
    }

    /// Logs once that the wall clock is wrong, and once that it is right again.
    fn look_at_wall_clock(&mut self, time: &Timekeeper) {
        let ahead_ms = time.cluster.wall_ahead_ms();
        let is_wrong = time.skew_ms_max() < ahead_ms.unsigned_abs();
        self.changed_for = if is_wrong == self.is_wrong { 0 } else { self.changed_for + 1 };
        // A single sample can mislead: after a pause, the node must first hear from the others.
        if self.changed_for < WALL_CLOCK_LOOKS {
            return;
        }
        self.is_wrong = is_wrong;
        self.changed_for = 0;
        if is_wrong {
            tracing::warn!(
                target: LOG_TARGET,
                ahead_ms,
                "this node's clock differs from the cluster's: set it; until then the node goes by the cluster's"
            );
        } else {
            tracing::info!(target: LOG_TARGET, ahead_ms, "this node's clock agrees with the cluster's again");
        }
    }
}

pub(crate) fn tell_time(kernel: &mut Kernel, to: NodeId) {
    let TimeReport { wall_ms, time_ms, age_ms, ttl_ms } = kernel.time.told(kernel.now);
    let message = if kernel.features().has_expiry() {
        PeerMessage::Times { wall_ms, time_ms, age_ms, ttl_ms }
    } else {
        PeerMessage::Time { wall_ms, time_ms, age_ms }
    };
    kernel.send(to, message);
}

/// Tells storage the time, for retention by age, and what the data format allows.
pub(crate) fn tell_storage(kernel: &mut Kernel) {
    let now_ms = kernel.time.age_ms(kernel.now);
    kernel.store(StorageRequest::AgeTime { now_ms, features: kernel.features() });
}
