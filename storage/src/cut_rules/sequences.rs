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
    /// The outcome of a batch whose request has an event in the log or among those `in_cut`.
    pub(super) fn earlier_attempt<'a>(
        &mut self,
        batch: &Event,
        mut in_cut: impl Iterator<Item = &'a Event>,
    ) -> Result<Option<Evaluation>, Error> {
        let before = match in_cut.find(|it| it.request == batch.request && it.is_batch()) {
            None => self.replica.same_batch(batch)?,
            found => found.map(EarlierBatch::from),
        };
        Ok(before.filter(|_| !mutation::is(Mutation::BatchAgain)).map(|before| {
            let stamp = sibling(before.stamp, 1 - i64::from(batch.span()));
            if before.span == batch.span() { retry_of(stamp) } else { conflict(None) }
        }))
    }

    /// Decides whether the batches of one write may enter the cut, which already holds `taken`.
    pub(super) fn evaluate_batches(
        &mut self,
        batches: &[Event],
        may_begin: bool,
        taken: &[Event],
    ) -> Result<Evaluation, Error> {
        for (at, batch) in batches.iter().enumerate() {
            let is_own = |it: &&Event| it.request.client == batch.request.client && it.is_batch();
            let in_cut = taken.iter().chain(&batches[..at]).filter(is_own);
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
            if let Some(found) = self.earlier_attempt(batch, in_cut)? {
                return Ok(if batches.len() == 1 { found } else { conflict(None) });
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
