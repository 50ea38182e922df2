//! Decides whether a producer's batch is the next in sequence, a duplicate, or out of sequence.

use starling_mutation::{self as mutation, Mutation};

use super::writes::{Evaluation, conflict, retry_of};
use super::{CutBuilder, EarlierBatch};
use crate::batch::{Head, SEQUENCES, first_sequence};
use crate::{ConditionOutcome, Error, Event, sibling};

/// A producer that has written no batch for this many milliseconds is treated like a new one, and
/// may be allowed to start at any sequence number.
const RECENT_MS: u64 = 600_000;

fn is_numbered(batch: &Event) -> bool {
    Head::of(&batch.payload).is_ok_and(|head| head.is_numbered())
}

impl CutBuilder<'_> {
    /// Decides whether the batches of one write may enter the cut, which already holds `taken`.
    pub(super) fn evaluate_batches(
        &mut self,
        batches: &[Event],
        may_begin: bool,
        taken: &[Event],
    ) -> Result<Evaluation, Error> {
        for (at, batch) in batches.iter().enumerate() {
            let is_own = |it: &&Event| it.request.client == batch.request.client && it.is_batch();
            let mut in_cut = taken.iter().chain(&batches[..at]).filter(is_own);
            let first = first_sequence(batch);
            let is_numbered = is_numbered(batch);
            let last = match in_cut.clone().next_back() {
                Some(last) => Some((last.stamp, last.request.sequence)),
                None if is_numbered => self.replica.last_record(batch)?,
                None => None,
            };
            if last.is_some_and(|(_, last)| (last + 1) % SEQUENCES == first) {
                continue;
            }
            let before = match in_cut.find(|it| it.request == batch.request) {
                None => self.replica.same_batch(batch)?,
                found => found.map(EarlierBatch::from),
            };
            if let Some(before) = before.filter(|_| !mutation::is(Mutation::BatchAgain)) {
                let stamp = sibling(before.stamp, 1 - i64::from(batch.span()));
                let is_same = batches.len() == 1 && before.span == batch.span();
                return Ok(if is_same { retry_of(stamp) } else { conflict(None) });
            }
            // If this replica's log has a gap after the producer's last known batch, it may have
            // missed later batches.
            let gap_end = self.replica.gap_end(batch.log());
            let since_ms = batch.stamp.time.physical_ms().saturating_sub(RECENT_MS);
            let is_known = last
                .is_some_and(|(stamp, _)| since_ms <= stamp.time.physical_ms() && gap_end < stamp);
            let may_begin = may_begin || first == 0;
            let is_mutated =
                mutation::is(Mutation::BatchAfterGap) || mutation::is(Mutation::BatchAgain);
            if (is_known || !may_begin) && !is_mutated {
                return Ok(conflict(None));
            }
        }
        Ok((ConditionOutcome::Taken, batches.iter().map(|batch| (batch.clone(), None)).collect()))
    }
}
