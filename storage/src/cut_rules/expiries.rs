//! Decides which expiries enter a cut. An expiry is the delete of a value whose deadline has
//! passed.
//!
//! Invariants:
//!
//! - An expiry enters a cut only if the expired value is the newest version of its key at a replica
//!   that has all events of the log. So the log contains the expiry once, and never after a newer
//!   write of the key.

use starling_mutation::{self as mutation, Mutation};

use super::CutBuilder;
use super::writes::{Evaluation, conflict};
use crate::{Annotation, ConditionOutcome, Error, Event, Role};

impl CutBuilder<'_> {
    /// Selects the expiries that may enter the cut, each with the stamp of the value that it
    /// deletes. `is_held_back` says whether a key is locked, or may have changed, for example by an
    /// earlier write in this cut.
    pub(super) fn evaluate_expiries(
        &self,
        events: &[Event],
        now_ms: u64,
        is_held_back: impl Fn(&[u8]) -> Result<bool, Error>,
    ) -> Result<Evaluation, Error> {
        let mut taken = Vec::new();
        for event in events {
            let Annotation { deadline_ms, role: Role::Expiry { of }, .. } =
                Annotation::of(&event.attributes)
            else {
                continue;
            };
            let is_newest = self.replica.newest_stamp(event.log(), &event.key)? == Some(of)
                && !is_held_back(&event.key)?;
            if deadline_ms <= Some(now_ms) && (is_newest || mutation::is(Mutation::ExpireOverNewer))
            {
                taken.push((event.clone(), Some(of)));
            }
        }
        Ok(if taken.is_empty() { conflict(None) } else { (ConditionOutcome::Taken, taken) })
    }
}
