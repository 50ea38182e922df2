//! [`CutBuilder`]: the rules that decide which events enter a cut, and which marks they get.
//!
//! A *cut* is the next group of events that a partition's replicas agree to append to its log.
//!
//! ```text
//! writes       the ordered writes of a cut, each by the rule of its kind:
//! conditions   conditional writes and producers' records
//! appends      appends
//! reordered    appends that are repeated with their keys in another order
//! updates      patches of values
//! sequences    producers' batches
//! expiries     values whose time is over
//! transactions the steps of transactions
//! recall       transactions that have happened before
//! locks        finding, finishing and releasing the locks of transactions
//! variations   how a retry varies from the first write under its id
//! marks        late, repeated and hidden events
//! offers       cuts that are made without reports
//! ```
//!
//! Invariants:
//!
//! - The rules see the replica only through [`ReplicaView`], so they can be tested without a disk.
//! - Building a cut stores nothing. Ballots and votes belong to the engine.
//! - The work for a cut's writes is bounded, because all other writes of the node wait for it. The
//!   cut ends before the first write that does not fit, so that write keeps its stamp and its turn.

mod appends;
mod conditions;
mod due_values;
mod expiries;
mod locks;
mod marks;
mod offers;
mod recall;
mod reordered;
mod replica_view;
mod sequences;
mod transactions;
mod updates;
mod variations;
mod writes;

#[cfg(test)]
mod tests;

use starling_clock::Stamp;

use crate::{ConditionOutcome, Cut, Error, LogId, StampedWrite};
pub(crate) use replica_view::{EarlierBatch, LastRecord, LockSearch, ReplicaView};
use writes::Evaluated;

/// Maximum number of late events in one cut, because each costs a few reads. An event is late if
/// the log has already passed its stamp. Further late events wait for the next cut.
const LATE_EVENTS_MAX: usize = 512;
/// Number of versions of a key to read at once.
const VERSIONS_STEP: usize = 16;

/// What a new cut is made of: see [`LogRequest::Propose`](crate::LogRequest::Propose).
#[derive(Clone, Copy)]
pub(crate) struct Proposal<'a> {
    pub(crate) up_to: Stamp,
    pub(crate) events: &'a [Stamp],
    pub(crate) writes: &'a [StampedWrite],
    pub(crate) compared: bool,
}

/// Builds or checks the next cut of one log. The replica must have all earlier cuts.
pub(crate) struct CutBuilder<'a> {
    replica: &'a mut dyn ReplicaView,
    log: LogId,
    /// Total bytes of the events that were read for repeated writes.
    reread_bytes: usize,
}

impl<'a> CutBuilder<'a> {
    pub(crate) fn new(replica: &'a mut dyn ReplicaView, log: LogId) -> Self {
        Self { replica, log, reread_bytes: 0 }
    }

    /// Builds the cut for a proposal whose events are all pending. Also returns the outcome of each
    /// write in the proposal.
    ///
    /// # Errors
    /// Any error of the [`ReplicaView`].
    ///
    /// # Panics
    /// If there are too many events for one cut.
    pub(crate) fn build(
        &mut self,
        proposal: Proposal<'_>,
    ) -> Result<(Cut, Vec<ConditionOutcome>), Error> {
        let Proposal { mut up_to, events, writes, compared } = proposal;
        let known_from = if compared { Stamp::ZERO } else { self.replica.gap_end(self.log) };
        let mut events = events.iter().copied().filter(|stamp| known_from <= *stamp).collect();
        let Evaluated { mut outcomes, mut taken, .. } =
            self.evaluate_among(writes, &mut events, known_from == Stamp::ZERO)?;
        let fitting = self.locate_repeated(writes, &taken, &mut outcomes)?;
        if let Some(postponed) = writes.get(fitting) {
            let before = postponed.write.first().to_bits().saturating_sub(1);
            let end = Stamp::from_bits(before).expect("it is below another stamp");
            up_to = up_to.min(end);
            events.retain(|stamp| *stamp <= end);
            taken.retain(|event| event.stamp <= end);
            outcomes.truncate(fitting);
            outcomes.resize(writes.len(), ConditionOutcome::Postponed);
        }
        let events = &events.into_iter().collect::<Vec<Stamp>>();
        let before = self.replica.logged_up_to(self.log);
        let late = events.partition_point(|stamp| *stamp <= before);
        let cut = if LATE_EVENTS_MAX < late && writes.is_empty() {
            // Events that are on time must wait too, or they would hide the late events that do not
            // fit into this cut.
            self.make_cut(before, &events[..late], taken)?
        } else {
            self.make_cut(up_to, events, taken)?
        };
        Ok((cut, outcomes))
    }
}
