//! [`CutBuilder`]: the rules for what enters a cut, and with which marks.
//!
//! ```text
//! writes       the ordered writes of a cut, each by the rule of its kind:
//! conditions   conditional writes and producers' records
//! appends      appends
//! updates      patches of values
//! sequences    producers' batches
//! expiries     values whose time is over
//! marks        late, repeated and hidden events
//! offers       cuts that are made without reports
//! ```
//!
//! Invariants:
//!
//! - The rules see the replica only through [`ReplicaView`], so they can be tested without a disk.
//! - Building a cut stores nothing. Ballots and votes belong to the engine.

mod appends;
mod conditions;
mod expiries;
mod marks;
mod offers;
mod replica_view;
mod sequences;
mod updates;
mod writes;

#[cfg(test)]
mod tests;

use starling_clock::Stamp;

use crate::{ConditionOutcome, Cut, Error, LogId, StampedWrite};
pub(crate) use replica_view::{EarlierBatch, LastRecord, ReplicaView};
use writes::Evaluated;

/// Late events in a cut: each costs a few reads. The others wait for the next one.
const LATE_EVENTS_MAX: usize = 512;
/// Versions of a key read at once.
const VERSIONS_STEP: usize = 16;

/// What a new cut is made of: see [`LogRequest::Propose`](crate::LogRequest::Propose).
#[derive(Clone, Copy)]
pub(crate) struct Proposal<'a> {
    pub(crate) up_to: Stamp,
    pub(crate) events: &'a [Stamp],
    pub(crate) writes: &'a [StampedWrite],
    pub(crate) compared: bool,
}

/// Makes or checks the next cut of one log, at a replica that has all earlier cuts.
pub(crate) struct CutBuilder<'a> {
    replica: &'a mut dyn ReplicaView,
    log: LogId,
}

impl<'a> CutBuilder<'a> {
    pub(crate) fn new(replica: &'a mut dyn ReplicaView, log: LogId) -> Self {
        Self { replica, log }
    }

    /// The cut for a proposal whose events are all pending, and the outcome of each of its writes.
    ///
    /// # Errors
    /// Those of the [`ReplicaView`].
    ///
    /// # Panics
    /// If the events are too many.
    pub(crate) fn build(
        &mut self,
        proposal: Proposal<'_>,
    ) -> Result<(Cut, Vec<ConditionOutcome>), Error> {
        let Proposal { up_to, events, writes, compared } = proposal;
        let known_from = if compared { Stamp::ZERO } else { self.replica.gap_end(self.log) };
        let mut events = events.iter().copied().filter(|stamp| known_from <= *stamp).collect();
        let Evaluated { mut outcomes, taken, .. } =
            self.evaluate_among(writes, &mut events, known_from == Stamp::ZERO)?;
        self.locate_repeated(writes, &taken, &mut outcomes)?;
        let events = &events.into_iter().collect::<Vec<Stamp>>();
        let before = self.replica.logged_up_to(self.log);
        let late = events.partition_point(|stamp| *stamp <= before);
        let cut = if LATE_EVENTS_MAX < late && writes.is_empty() {
            // Events on time wait too: they would hide the late ones that do not fit.
            self.make_cut(before, &events[..late], taken)?
        } else {
            self.make_cut(up_to, events, taken)?
        };
        Ok((cut, outcomes))
    }
}
