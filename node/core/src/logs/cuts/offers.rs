//! Offers a cut as soon as a log has new events, if this node made the log's previous cut.
//!
//! Offers only reduce latency: the next periodic survey finds any event that was not offered.

use starling_clock::{HybridTime, NodeId, Stamp};
use starling_storage::{Event, LogId, Mode};

use super::attempt::OfferPlan;
use super::log::Activity;
use super::{Cuts, least_ballot, proposers_before, replicas_of};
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
        !self.written.is_empty() || (!self.fresh.is_empty() && self.pace.may_offer(kernel.now.mono))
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
        if self.fresh.is_empty() || !self.pace.try_begin_offers(kernel.now.mono) {
            return;
        }
        stamps.renew_bound_if_due(kernel);
        for log in std::mem::take(&mut self.fresh) {
            if !self.offer(kernel, comparisons, log) {
                self.pace.hurry(kernel);
            }
        }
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

    /// Tries to start an offer for a log, and returns whether it did.
    fn offer(&mut self, kernel: &Kernel, comparisons: &Comparisons, log: LogId) -> bool {
        let is_ready = kernel.is_sound() && self.pace.is_eager(kernel, log.keyspace);
        let now_ms = kernel.time.cluster.now_ms(kernel.now.mono.0).filter(|_| is_ready);
        let Some((now_ms, replicas)) = now_ms.zip(replicas_of(kernel, comparisons, log)) else {
            return false;
        };
        let own = kernel.node();
        if self.logs.get(&log).is_some_and(|state| !state.is_idle())
            || replicas.turn > 0
            || !OfferPlan::suits(own, &replicas.quorum)
            || !replicas.quorum.is_met(|node| node == own || replicas.others.contains(&node))
        {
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
