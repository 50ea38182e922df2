//! `Tombstones`: drives the rounds that raise the *floor* of a partition, the stamp below which its
//! tombstones may go.
//!
//! Invariants:
//!
//! - Of the home replicas of a partition, the one with the lowest id asks the others. Between
//!   those rounds, any node may hold an early one for partitions whose tombstones slow its scans.
//! - A round ends when a node gets another disk: what the previous one promised is void.
//! - A replica that cannot settle a partition is asked for a cut of its logs there.

pub mod round;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use starling_clock::{HybridTime, NodeId, Stamp};
use starling_storage::{FloorRequest, LogAnswer, LogId, LogPosition, LogRequest, TombstoneFloor};

use crate::base::limits::{LOG_STEP_TIMEOUT_MS, Limits};
use crate::clock::instant::Instant;
use crate::clock::stamps::Stamps;
use crate::logs::cuts::Cuts;
use crate::logs::log_link::{Answered, ReplicaRequest, Requester};
use crate::runtime::kernel::Kernel;
use crate::topology::cluster;
use round::{Behind, Next, Round};
use starling_mutation::{self as mutation, Mutation};

/// Shortest time between early rounds, in milliseconds.
const EARLY_MS: u64 = 1000;

/// The schedule of the rounds that raise floors, and the current one.
#[derive(Debug, Default)]
pub(crate) struct Tombstones {
    round: Option<Round>,
    /// When the next round begins; `None`: never.
    next_at: Option<Instant>,
    /// When the last early round began. The next needs no timer of its own: any timeout will do.
    early_at: Instant,
    /// Ring partitions in which scans pass many deletes.
    heavy: BTreeSet<u32>,
    requests: VecDeque<(Requester, ReplicaRequest)>,
}

impl Tombstones {
    /// The first round begins at once, unless there is to be none.
    pub(crate) fn new(limits: &Limits) -> Self {
        Self { next_at: limits.floor_interval_ms.map(|_| Instant(0)), ..Self::default() }
    }

    pub(crate) fn has_requests(&self) -> bool {
        !self.requests.is_empty()
    }

    /// The next request to a replica.
    pub(crate) fn poll_request(&mut self) -> Option<(Requester, ReplicaRequest)> {
        self.requests.pop_front()
    }

    /// When to call [`Self::handle_timeout`] next.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.round.as_ref().map(Round::deadline).or(self.next_at)
    }

    /// Scans pass many deletes in this ring partition: its floor should rise soon.
    pub(crate) fn note_heavy(&mut self, partition: u32) {
        self.heavy.insert(partition);
    }

    /// What was agreed with an earlier disk of a node, or among other members, no longer counts.
    pub(crate) fn abandon(&mut self) {
        self.round = None;
    }

    /// Begins a round, if it is time.
    pub(crate) fn handle_timeout(
        &mut self,
        kernel: &mut Kernel,
        stamps: &mut Stamps,
        hints: impl FnOnce() -> FutureHints,
    ) {
        let now = kernel.now.mono;
        let Some(interval_ms) = kernel.limits.floor_interval_ms else { return };
        self.round.take_if(|round| round.deadline() <= now);
        let (partitions, age_ms) = if self.round.is_some() {
            return;
        } else if self.next_at.is_some_and(|at| at <= now) {
            self.next_at = Some(now.plus_ms(interval_ms));
            (None, kernel.limits.floor_age_ms)
        } else if !self.heavy.is_empty() && self.early_at.plus_ms(EARLY_MS) <= now {
            // Idle nodes can agree only up to the last round, which made them renew their bounds.
            let age_ms = now.since_ms(std::mem::replace(&mut self.early_at, now));
            (Some(std::mem::take(&mut self.heavy)), age_ms.min(kernel.limits.floor_age_ms))
        } else {
            return;
        };
        // An idle node renews it only for this.
        stamps.renew_bound_if_due(kernel);
        let is_ready = kernel.is_sound();
        let Some(now_ms) = kernel.time.cluster.now_ms(now.0).filter(|_| is_ready) else { return };
        let up_to_ms = now_ms.saturating_sub(age_ms);
        let up_to = Stamp::new(HybridTime::new(up_to_ms, 0), NodeId(0));
        if !hints().are_above(kernel, up_to) {
            return;
        }
        let homes = match partitions {
            Some(partitions) => all_homes(kernel, partitions),
            None => led_partitions(kernel),
        };
        let members: BTreeSet<NodeId> = kernel.cluster.members().collect();
        let reachable = kernel.reachable_members().collect();
        let deadline = now.plus_ms(4 * LOG_STEP_TIMEOUT_MS);
        let (round, next) =
            Round::new(up_to, kernel.keyspaces_stamp, homes, members, reachable, deadline);
        self.round = Some(round);
        self.take_requests(next);
    }

    /// A node has answered [`Requester::Tombstones`]. `is_compared`: this node has compared its data
    /// with all others since it last met a gap in a log.
    pub(crate) fn handle_answer(
        &mut self,
        kernel: &mut Kernel,
        cuts: &mut Cuts,
        is_compared: bool,
        answered: Answered,
    ) {
        let Answered { from, request, answer, .. } = answered;
        let LogRequest::Floor(
            FloorRequest::Hinted { up_to, .. } | FloorRequest::Settle { up_to, .. },
        ) = request
        else {
            return;
        };
        if let Some(LogAnswer::Settled { partitions, logs }) = &answer {
            self.finish_cuts(kernel, cuts, from, partitions, logs);
        }
        let Some(round) = self.round.as_mut().filter(|round| round.up_to() == up_to) else {
            return;
        };
        let homes_of = |log| Some(kernel.homes_of(log)?.iter().collect());
        let mut next = round.handle_answer(from, answer, is_compared, homes_of);
        let behind = std::mem::take(&mut next.behind);
        self.take_requests(next);
        for Behind { log, node, next, source: (source, end) } in behind {
            if node == kernel.node() {
                cuts.catch_up(kernel, log, source, next);
                continue;
            }
            let request = match kernel.own_homes_of(log) {
                // A replica that lacks the cut catches up with the sender's log.
                Some(_) => LogRequest::Decide { log, number: end.cuts, ballot: end.ballot },
                // This node has the partition for other keyspaces only. The replica finds one that is ahead.
                None => LogRequest::Advance { log, number: end.cuts },
            };
            self.requests.push_back((Requester::Nobody, ReplicaRequest::new(node, request)));
        }
    }

    /// Asks a replica for a cut of each log whose partition it has not `settled`. It may have voted
    /// on a cut that was abandoned, which nothing else finishes in an idle log.
    fn finish_cuts(
        &mut self,
        kernel: &mut Kernel,
        cuts: &mut Cuts,
        replica: NodeId,
        settled: &[u32],
        ends: &[(LogId, LogPosition)],
    ) {
        let settled: BTreeSet<u32> = settled.iter().copied().collect();
        for &(log, end) in ends.iter().filter(|(log, _)| !settled.contains(&log.partition)) {
            let number = end.cuts.saturating_add(1);
            if replica != kernel.node() {
                let request = LogRequest::Advance { log, number };
                self.requests.push_back((Requester::Nobody, ReplicaRequest::new(replica, request)));
            } else if kernel.own_homes_of(log).is_some() {
                cuts.advance(kernel, log, &end, number);
            }
        }
    }

    fn take_requests(&mut self, next: Next) {
        self.requests
            .extend(next.requests.into_iter().map(|request| (Requester::Tombstones, request)));
        if next.is_over {
            self.round = None;
        }
    }
}

/// What this node may still store as hints.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FutureHints {
    /// Hints of any age may become hints for other nodes.
    pub(crate) is_readdressing: bool,
    /// The stamp of its oldest write in flight.
    pub(crate) oldest_write: Option<Stamp>,
}

impl FutureHints {
    /// Whether all have stamps above `up_to`, including those that it gives after a restart.
    pub(crate) fn are_above(self, kernel: &mut Kernel, up_to: Stamp) -> bool {
        !self.is_readdressing
            && up_to.time < kernel.time.clock.durable_bound()
            && kernel.take_stamp(up_to).is_ok()
            && self.oldest_write.is_none_or(|oldest| up_to < oldest)
    }
}

/// The partitions that this node asks the others about, each with its home replicas. Those without
/// data count too: merges look at the least floor of all partitions.
fn led_partitions(kernel: &Kernel) -> BTreeMap<u32, BTreeSet<NodeId>> {
    let mut led = all_homes(kernel, 0..kernel.cluster.epoch().partitions().count());
    led.retain(|_, homes| homes.first() == Some(&kernel.node()));
    led
}

/// The home replicas of each partition, over all keyspaces, also those that are dropped and may come
/// back. A partition that moves is left out: a delete could come and go while a learner holds the put.
fn all_homes(
    kernel: &Kernel,
    partitions: impl IntoIterator<Item = u32>,
) -> BTreeMap<u32, BTreeSet<NodeId>> {
    let Kernel { cluster, keyspaces, .. } = kernel;
    // Keyspaces with the same replication have the same homes.
    let kinds = keyspaces
        .stored()
        .map(|it| ((it.settings.replication, keyspaces.target_replication(it)), it));
    let kinds: BTreeMap<_, _> = kinds.collect();
    let stays = |&partition: &u32| {
        let mut sides = kinds.values().map(|keyspace| cluster.sides(keyspace, partition));
        sides.all(|(old, new)| !cluster::differ(old, new))
            || mutation::is(Mutation::FloorWithoutLearners)
    };
    let homes = |partition| {
        let mut all = BTreeSet::new();
        for keyspace in kinds.values() {
            all.extend(cluster.homes(keyspace, partition).iter());
        }
        (partition, all)
    };
    partitions.into_iter().filter(stays).map(homes).collect()
}

/// Whether floors of a peer name partitions that exist.
pub(crate) fn are_valid(kernel: &Kernel, floors: &[TombstoneFloor]) -> bool {
    let partitions = kernel.cluster.epoch().partitions().count();
    floors.iter().all(|floor| floor.partition < partitions)
}
