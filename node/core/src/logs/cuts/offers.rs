//! Offers a cut as soon as a log has news, where this node has made the last one.
//!
//! It is only about speed: whatever is not offered is found by the next survey.

use starling_clock::{HybridTime, NodeId, Stamp};
use starling_storage::{Event, LogId, Mode};

use super::attempt::OfferPlan;
use super::log::Activity;
use super::{Cuts, least_ballot, replicas_of};
use crate::clock::stamps::Stamps;
use crate::local::storage::StorageRequest;
use crate::repair::anti_entropy::comparing::Comparisons;
use crate::runtime::kernel::Kernel;

/// How far an offer may end ahead of the cluster time, in milliseconds. Nodes differ that much about it.
const AHEAD_MS: u64 = 5;

impl Cuts {
    /// This request is about to go to storage. Its direct writes need cuts.
    pub(crate) fn note_apply(&mut self, request: &StorageRequest) {
        if let StorageRequest::Apply { events, mode: Mode::Direct | Mode::Again, .. } = request {
            self.written.extend(events.iter().map(Event::log));
        }
    }

    /// Whether [`Self::make_offers`] has anything to do.
    pub(crate) fn may_offer(&self, kernel: &Kernel) -> bool {
        !self.written.is_empty() || (!self.fresh.is_empty() && self.pace.may_offer(kernel.now.mono))
    }

    /// Offers cuts of what storage has just been asked to apply, and of the ordered writes that wait.
    pub(crate) fn make_offers(
        &mut self,
        kernel: &mut Kernel,
        stamps: &mut Stamps,
        comparisons: &Comparisons,
    ) {
        while let Some(log) = self.written.pop() {
            self.pace.note_write(kernel.now.mono);
            if self.pace.is_eager(kernel) && !self.note_fresh(log) && is_proposer(kernel, log) {
                self.pace.hurry(kernel);
            }
        }
        if self.fresh.is_empty() || !self.pace.begin_offers(kernel.now.mono) {
            return;
        }
        stamps.renew_bound_if_due(kernel);
        for log in std::mem::take(&mut self.fresh) {
            if !self.offer(kernel, comparisons, log) {
                self.pace.hurry(kernel);
            }
        }
    }

    /// A log has news. Returns whether it may be offered, now or after the cut that is under way.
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

    /// Returns whether an offer has begun.
    fn offer(&mut self, kernel: &Kernel, comparisons: &Comparisons, log: LogId) -> bool {
        let is_ready = kernel.is_sound() && self.pace.is_eager(kernel);
        let now_ms = kernel.time.cluster.now_ms(kernel.now.mono.0).filter(|_| is_ready);
        let Some((now_ms, replicas)) = now_ms.zip(replicas_of(kernel, comparisons, log)) else {
            return false;
        };
        let own = kernel.node();
        if self.logs.get(&log).is_some_and(|state| !state.is_idle())
            || 0 < replicas.turn
            || !OfferPlan::suits(own, &replicas.quorum)
            || !replicas.quorum.is_met(|node| node == own || replicas.others.contains(&node))
        {
            return false;
        }
        let Some(position) = self.leads.take(log).filter(|it| least_ballot(kernel) <= it.ballot)
        else {
            return false;
        };
        // After a restart, this replica closes all up to the bound.
        let time =
            HybridTime::new(now_ms, 0).plus_ms(AHEAD_MS).min(kernel.time.clock.durable_bound());
        let up_to_max = Stamp::new(time, NodeId(0));
        self.update(kernel, log, |state, cx| state.offer(cx, replicas, position, up_to_max));
        true
    }
}

/// Whether this node is the first home replica of a log that can be reached.
fn is_proposer(kernel: &Kernel, log: LogId) -> bool {
    let Some(homes) = kernel.own_homes_of(log) else { return false };
    let own = kernel.node();
    homes.iter().take_while(|&node| node != own).all(|node| !kernel.membership.is_reachable(node))
}
