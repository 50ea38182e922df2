//! Decides whether a batch is its producer's next one, a repetition, or out of sequence.

use starling_clock::mutation::{self, Mutation};

use super::{CutBuilder, EarlierBatch};
use crate::batch::{Head, SEQUENCES, first_sequence};
use crate::{ConditionOutcome, ConditionalWrite, Error, Event, Expected, sibling};

/// A producer without a batch for this long may begin at any number, in milliseconds.
const RECENT_MS: u64 = 600_000;

fn is_numbered(batch: &Event) -> bool {
    Head::of(&batch.payload).is_ok_and(|head| head.is_numbered())
}

impl CutBuilder<'_> {
    /// Whether the batches of a write may enter a cut that has the events `taken` so far.
    pub(super) fn evaluate_batches(
        &mut self,
        write: &ConditionalWrite,
        taken: &[Event],
    ) -> Result<ConditionOutcome, Error> {
        for (at, batch) in write.events.iter().enumerate() {
            let is_own = |it: &&Event| it.request.client == batch.request.client && it.is_batch();
            let mut in_cut = taken.iter().chain(&write.events[..at]).filter(is_own);
            let (first, is_numbered) = (first_sequence(batch), is_numbered(batch));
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
                let is_same = write.events.len() == 1 && before.span == batch.span();
                let repeated = ConditionOutcome::Repeated { stamp, offset: None, revision: None };
                return Ok(if is_same { repeated } else { ConditionOutcome::Conflict(None) });
            }
            // Later batches may have been in a gap.
            let gap_end = self.replica.gap_end(batch.log());
            let since_ms = batch.stamp.time.physical_ms().saturating_sub(RECENT_MS);
            let is_known = last
                .is_some_and(|(stamp, _)| since_ms <= stamp.time.physical_ms() && gap_end < stamp);
            let may_begin =
                first == 0 || write.expected[at] == Expected::Sequence { may_begin: true };
            let is_mutated =
                mutation::is(Mutation::BatchAfterGap) || mutation::is(Mutation::BatchAgain);
            if (is_known || !may_begin) && !is_mutated {
                return Ok(ConditionOutcome::Conflict(None));
            }
        }
        Ok(ConditionOutcome::Taken)
    }
}
