//! [`Floors`]: drives the rounds that let tombstones go, and tells a new disk how far they are
//! gone.
//!
//! Invariants:
//!
//! - Of the home replicas of a partition, the one with the lowest id asks the others. Between
//!   those rounds, any node may hold an early one for partitions whose tombstones slow its scans.
//! - A round ends when a node gets another disk: what the previous one promised is void.
//! - A replica that cannot settle a partition is asked for a cut of its logs there.
//! - A new disk knows the floors of a complete replica before it copies from that.

use std::collections::{BTreeMap, BTreeSet};

use starling_clock::{HybridTime, NodeId, Stamp};
use starling_storage::{FloorRequest, LogAnswer, LogId, LogPosition, LogRequest, TombstoneFloor};

use super::attempt::Ask;
use super::floor::{Behind, Next, Round};
use super::{Cuts, TIMEOUT_MS, renew_bound};
use crate::disks::table::Stage;
use crate::instant::Instant;
use crate::kernel::{Kernel, Phase};
use crate::stamps::Stamps;
use crate::work::Work;

/// Shortest time between early rounds, in milliseconds.
const EARLY_MS: u64 = 1000;

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct Floors {
    round: Option<Round>,
    /// When the next round begins; `None`: never.
    next_at: Option<Instant>,
    /// When the last early round began. The next needs no timer of its own: any timeout will do.
    early_at: Instant,
    /// The node that this new disk is about to copy from, until it has told its floors.
    source: Option<NodeId>,
    ready: Option<Source>,
    /// A log that this node follows no longer had all events.
    has_gap: bool,
}

/// A node to copy from, and its floors; without them if it did not tell them.
pub(crate) type Source = (NodeId, Option<Vec<TombstoneFloor>>);

impl Floors {
    /// The first round begins at once, unless there is to be none.
    pub(super) fn new(interval_ms: Option<u64>) -> Self {
        Self { next_at: interval_ms.map(|_| Instant(0)), ..Self::default() }
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.round.as_ref().map(Round::deadline).or(self.next_at)
    }

    pub(super) fn note_gap(&mut self) {
        self.has_gap = true;
    }

    /// What was agreed with an earlier disk of a node no longer counts.
    pub(super) fn abandon(&mut self) {
        self.round = None;
    }
}

impl Cuts {
    /// Begins a round, if it is time.
    pub(super) fn advance_floors(&mut self, kernel: &mut Kernel, stamps: &mut Stamps) {
        let now = kernel.now.mono;
        let Some(interval_ms) = kernel.limits.floor_interval_ms else { return };
        self.floors.round.take_if(|round| round.deadline() <= now);
        let (partitions, age_ms) = if self.floors.round.is_some() {
            return;
        } else if self.floors.next_at.is_some_and(|at| at <= now) {
            self.floors.next_at = Some(now.plus_ms(interval_ms));
            (None, kernel.limits.floor_age_ms)
        } else if !kernel.littered.is_empty() && self.floors.early_at.plus_ms(EARLY_MS) <= now {
            // Idle nodes can agree only up to the last round, which made them renew their bounds.
            let age_ms = now.since_ms(std::mem::replace(&mut self.floors.early_at, now));
            (Some(std::mem::take(&mut kernel.littered)), age_ms.min(kernel.limits.floor_age_ms))
        } else {
            return;
        };
        // An idle node renews it only for this.
        renew_bound(kernel, stamps);
        let is_ready =
            kernel.phase == Phase::Serving && kernel.disks.is_complete() && !kernel.poisoned;
        let Some(now_ms) = kernel.time.cluster.now_ms(now.0).filter(|_| is_ready) else { return };
        let up_to_ms = now_ms.saturating_sub(age_ms);
        let up_to = Stamp::new(HybridTime::new(up_to_ms, 0), NodeId(0));
        if !self.is_past(kernel, up_to) {
            return;
        }
        let homes = match partitions {
            Some(partitions) => all_homes(kernel, partitions),
            None => led_partitions(kernel),
        };
        let members: BTreeSet<NodeId> = kernel.cluster.members().iter().collect();
        let is_there = |node: &NodeId| kernel.membership.is_reachable(*node);
        let reachable = members.iter().copied().filter(is_there).collect();
        let deadline = now.plus_ms(4 * TIMEOUT_MS);
        let stamps = (up_to, kernel.keyspaces_stamp);
        let (round, next) = Round::new(stamps, homes, members, reachable, deadline);
        self.floors.round = Some(round);
        self.take_next(kernel, next);
    }

    /// Whether this node will store no more events up to this stamp as hints: it gives only later
    /// stamps, also after a restart, and has no earlier write in flight.
    pub(super) fn is_past(&self, kernel: &mut Kernel, up_to: Stamp) -> bool {
        let mut is_past =
            up_to.time < kernel.time.clock.durable_bound() && kernel.take_stamp(up_to).is_ok();
        let waiting = self.conditional.values().flatten();
        is_past &= waiting.map(|(_, write)| write.first()).all(|stamp| up_to < stamp);
        kernel.flights.tell_all(|flight| {
            if let Work::Put(work) = &flight.work {
                is_past &= work.put.stamp().is_none_or(|stamp| up_to < stamp);
            }
            false
        });
        is_past
    }

    /// A node answered a question about floors.
    pub(super) fn handle_floors(
        &mut self,
        kernel: &mut Kernel,
        from: NodeId,
        request: &LogRequest,
        answer: Option<LogAnswer>,
    ) {
        match request {
            LogRequest::Floor(FloorRequest::Hinted { up_to, .. })
            | LogRequest::Floor(FloorRequest::Settle { up_to, .. }) => {
                if let Some(LogAnswer::Settled { partitions, logs }) = &answer {
                    self.finish_cuts(kernel, from, partitions, logs);
                }
                let round = self.floors.round.as_mut().filter(|round| round.up_to() == *up_to);
                let Some(round) = round else { return };
                let next = round.handle_answer(from, answer, |log| homes_of(kernel, log));
                self.take_next(kernel, next);
            }
            LogRequest::Floor(FloorRequest::List) => {
                if self.floors.source.take_if(|source| *source == from).is_none() {
                    return;
                }
                let floors = if let Some(LogAnswer::Floors(floors)) = answer {
                    Some(floors).filter(|floors| are_valid(kernel, floors))
                } else {
                    // An incomplete replica has none to tell.
                    let is_complete = kernel.disks.table().stage(from) == Some(Stage::Complete);
                    (!is_complete).then(Vec::new)
                };
                self.floors.ready = Some((from, floors));
            }
            _ => {}
        }
    }

    /// Asks a replica for a cut of each log whose partition it has not `settled`. It may have voted
    /// on a cut that was abandoned, which nothing else finishes in an idle log.
    fn finish_cuts(
        &mut self,
        kernel: &mut Kernel,
        replica: NodeId,
        settled: &[u32],
        ends: &[(LogId, LogPosition)],
    ) {
        let settled: BTreeSet<u32> = settled.iter().copied().collect();
        for &(log, end) in ends.iter().filter(|(log, _)| !settled.contains(&log.partition)) {
            let number = end.cuts.saturating_add(1);
            if replica != kernel.node() {
                let request = LogRequest::Advance { log, number };
                self.ask(Ask { to: replica, copies: Vec::new(), request });
            } else if super::homes(kernel, log).is_some() {
                self.advance(log, &end, number);
            }
        }
    }

    fn take_next(&mut self, kernel: &Kernel, next: Next) {
        next.asks.into_iter().for_each(|ask| self.ask(ask));
        for Behind { log, node, next, source: (source, end) } in next.behind {
            if node == kernel.node() {
                self.follow(kernel, log, source, next);
            } else {
                // A replica that lacks the cut follows the sender's log.
                let request = LogRequest::Decide { log, number: end.cuts, ballot: end.ballot };
                self.ask(Ask { to: node, copies: Vec::new(), request });
            }
        }
        if next.is_over {
            self.floors.round = None;
        }
    }

    /// This new disk is about to copy from a node: asks for its floors first. Then drain
    /// [`Self::poll_source`].
    pub(crate) fn ask_floors(&mut self, from: NodeId) {
        self.floors.source = Some(from);
        self.ask(Ask {
            to: from,
            copies: Vec::new(),
            request: LogRequest::Floor(FloorRequest::List),
        });
    }

    /// The node that this new disk can copy from now.
    pub(crate) fn poll_source(&mut self) -> Option<Source> {
        self.floors.ready.take()
    }

    /// Whether this node must compare itself with the others again.
    pub(crate) fn poll_gap(&mut self) -> bool {
        std::mem::take(&mut self.floors.has_gap)
    }

    /// A member has another disk.
    pub(crate) fn handle_replaced(&mut self) {
        self.floors.abandon();
    }
}

/// The partitions that this node asks the others about, each with its home replicas. Those without
/// data count too: merges look at the least floor of all partitions.
fn led_partitions(kernel: &mut Kernel) -> BTreeMap<u32, BTreeSet<NodeId>> {
    let mut led = all_homes(kernel, 0..kernel.cluster.epoch().partitions().count());
    led.retain(|_, homes| homes.first() == Some(&kernel.node()));
    led
}

/// The home replicas of each partition, over all keyspaces.
fn all_homes(
    kernel: &mut Kernel,
    partitions: impl IntoIterator<Item = u32>,
) -> BTreeMap<u32, BTreeSet<NodeId>> {
    let factors: BTreeSet<u8> =
        kernel.keyspaces.iter().map(|keyspace| keyspace.settings.replication).collect();
    let mut homes: BTreeMap<u32, BTreeSet<NodeId>> = BTreeMap::new();
    for partition in partitions {
        for &n in &factors {
            homes.entry(partition).or_default().extend(kernel.cluster.homes(n, partition).iter());
        }
    }
    homes
}

fn homes_of(kernel: &mut Kernel, log: LogId) -> Option<Vec<NodeId>> {
    let n = kernel.keyspaces.get_id(log.keyspace)?.settings.replication;
    let is_partition = log.partition < kernel.cluster.epoch().partitions().count();
    is_partition.then(|| kernel.cluster.homes(n, log.partition).iter().collect())
}

/// Whether floors of a peer name partitions that exist.
pub(super) fn are_valid(kernel: &Kernel, floors: &[TombstoneFloor]) -> bool {
    let partitions = kernel.cluster.epoch().partitions().count();
    floors.iter().all(|floor| floor.partition < partitions)
}
