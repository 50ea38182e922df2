//! Offers a cut when a log has new events, if this node made the log's previous cut. `rounds.rs` decides
//! how soon.
//!
//! Offers only reduce latency: the next periodic survey finds any event that was not offered.

use starling_clock::{HybridTime, NodeId, Stamp};
use starling_storage::{Event, LogId, Mode};

use super::attempt::OfferPlan;
use super::log::{Activity, LogState, Replicas};
use super::{Cuts, least_ballot, proposers_before, replicas_of};
use crate::clock::instant::Instant;
use crate::clock::stamps::Stamps;
use crate::local::storage::StorageRequest;
use crate::repair::anti_entropy::comparing::Comparisons;
use crate::runtime::kernel::Kernel;

/// How far an offer may end ahead of the cluster time, in milliseconds. The nodes' estimates of
/// that time differ by about this much.
const AHEAD_MS: u64 = 5;

impl Cuts {
    /// Notes a request that is about to go to storage, because its direct writes will need cuts.
    pub(crate) fn note_apply(&mut self, request: &StorageRequest) {
        if let StorageRequest::Apply { events, mode: Mode::Direct | Mode::Again, .. } = request {
            self.written.extend(events.iter().map(Event::log));
        }
    }

    /// Whether [`Self::make_offers`] has anything to do.
    pub(crate) fn may_offer(&self, kernel: &Kernel) -> bool {
        !self.written.is_empty() || self.is_round_due(kernel.now.mono)
    }

    /// When the next round of offers begins, if any log waits for it.
    pub(super) fn next_round_at(&self) -> Option<Instant> {
        (!self.fresh.is_empty()).then(|| self.rounds.next_at(self.queued))
    }

    fn is_round_due(&self, now: Instant) -> bool {
        self.next_round_at().is_some_and(|at| at <= now)
    }

    /// Offers cuts for the writes that storage has just been asked to apply, and for the queued
    /// ordered writes.
    pub(crate) fn make_offers(
        &mut self,
        kernel: &mut Kernel,
        stamps: &mut Stamps,
        comparisons: &Comparisons,
    ) {
        while let Some(log) = self.written.pop() {
            self.pace.note_write(kernel, log.keyspace);
            if self.pace.is_eager(kernel, log.keyspace)
                && !self.note_fresh(log)
                && is_proposer(kernel, log)
            {
                self.pace.hurry(kernel);
            }
        }
        let now = kernel.now.mono;
        if !self.is_round_due(now) {
            return;
        }
        stamps.renew_bound_if_due(kernel);
        let mut logs = std::mem::take(&mut self.fresh);
        logs.retain(|&log| {
            let is_offered = self.offer(kernel, comparisons, log);
            if !is_offered {
                self.pace.hurry(kernel);
            }
            is_offered
        });
        self.rounds.begin(now, logs, self.pace.offer_pause_ms(kernel));
    }

    /// Notes that a log has new events. Returns whether they can be offered, either now or after
    /// the cut that is in progress.
    pub(super) fn note_fresh(&mut self, log: LogId) -> bool {
        match self.logs.get_mut(&log) {
            Some(state) if matches!(state.activity, Activity::Proposing(_)) => {
                state.is_fresh = true;
            }
            _ if self.leads.may_offer(log) => _ = self.fresh.insert(log),
            _ => return false,
        }
        true
    }

    /// Whether this node is in a position to offer the next cut of a log to these replicas.
    pub(super) fn can_offer(&self, kernel: &Kernel, log: LogId, replicas: &Replicas) -> bool {
        let own = kernel.node();
        kernel.is_sound()
            && self.pace.is_eager(kernel, log.keyspace)
            && self.leads.may_offer(log)
            && replicas.turn == 0
            && OfferPlan::suits(own, &replicas.quorum)
            && replicas.quorum.is_met(|node| node == own || replicas.others.contains(&node))
    }

    /// Tries to start an offer for a log, and returns whether it did.
    fn offer(&mut self, kernel: &Kernel, comparisons: &Comparisons, log: LogId) -> bool {
        let now_ms = kernel.time.cluster.now_ms(kernel.now.mono.0);
        let Some((now_ms, replicas)) = now_ms.zip(replicas_of(kernel, comparisons, log)) else {
            return false;
        };
        let is_idle = self.logs.get(&log).is_none_or(LogState::is_idle);
        if !is_idle || !self.can_offer(kernel, log, &replicas) {
            return false;
        }
        let Some(position) = self.leads.take(log).filter(|it| least_ballot(kernel) <= it.ballot)
        else {
            return false;
        };
        // Stay within the clock's durable bound: a restarted replica closes everything up to that
        // bound, but nothing beyond it.
        let time =
            HybridTime::new(now_ms, 0).plus_ms(AHEAD_MS).min(kernel.time.clock.durable_bound());
        let up_to_max = Stamp::new(time, NodeId(0));
        self.update(kernel, log, |state, cx| state.offer(cx, replicas, position, up_to_max));
        true
    }
}

/// Whether this node comes first among the proposers of a log.
fn is_proposer(kernel: &Kernel, log: LogId) -> bool {
    kernel.own_homes_of(log).is_some_and(|homes| proposers_before(kernel, &homes) == 0)
}
