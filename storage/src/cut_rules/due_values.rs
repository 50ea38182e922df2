//! Makes the puts of values that have fallen due.
//!
//! Invariant: such a put enters a cut only if the value that is due is its key's newest version. The
//! put then becomes the newest version itself, so a value falls due once, and never after the key was
//! written again.

use starling_mutation::{self as mutation, Mutation};

use super::CutBuilder;
use super::writes::{Evaluation, Taken, conflict};
use crate::{ConditionOutcome, Error, Event, Expected};

impl CutBuilder<'_> {
    /// `events` supply the keys and the stamps for the new puts, and `expected` the due version of each
    /// key. Skipping a value is safe, because the next sweep of the schedule finds it again.
    pub(super) fn evaluate_due_values(
        &self,
        (events, expected): (&[Event], &[Expected]),
        now_ms: u64,
        taken: &mut Taken,
    ) -> Result<Evaluation, Error> {
        if taken.has_read_enough() {
            return Ok((ConditionOutcome::Postponed, Vec::new()));
        }
        let mut puts = Vec::new();
        for (event, expected) in events.iter().zip(expected) {
            let Expected::Version(stamp) = *expected else { continue };
            let is_newest = self.replica.newest_stamp(self.log, &event.key)? == Some(stamp)
                && !taken.newest.contains_key(&event.key);
            if (!is_newest && !mutation::is(Mutation::DueOverNewer))
                || self.lock_of(&event.key, taken)?.is_some()
            {
                continue;
            }
            let Some(value) = self.replica.version_at(self.log, &event.key, stamp)? else {
                continue;
            };
            taken.updated_bytes += value.data_size();
            let is_due = value.borrow().due_ms().is_some_and(|due_ms| due_ms <= now_ms);
            if let Some(put) = value.fallen_due().filter(|_| is_due) {
                puts.push((Event { stamp: event.stamp, ..put }, Some(stamp)));
            }
            if taken.has_read_enough() {
                break;
            }
        }
        Ok(if puts.is_empty() { conflict(None) } else { (ConditionOutcome::Taken, puts) })
    }

    /// Whether `event` is the put of a due value whose write has already fallen due once. That happens
    /// if a plain write gets a new stamp after its value fell due.
    pub(super) fn has_fallen_due_before(&self, event: &Event) -> Result<bool, Error> {
        Ok(event.has_fallen_due() && self.earlier_try(event)?.is_some())
    }
}
