//! Evaluates appends. A cut accepts all events of an append or none, and accepts them only once.

use starling_clock::Stamp;
use starling_mutation::{self as mutation, Mutation};

use super::CutBuilder;
use super::conditions::Verdict;
use super::writes::{Evaluation, Taken, retry_of};
use crate::{
    Annotation, Check, ConditionOutcome, Error, Event, Expected, Part, RequestId, sibling,
};

fn part(event: &Event) -> Part {
    Annotation::of(&event.attributes).part
}

impl CutBuilder<'_> {
    pub(super) fn evaluate_append(
        &self,
        events: &[Event],
        expected: &[Expected],
        aliases: &[RequestId],
        now_ms: u64,
        taken: &Taken,
    ) -> Result<Evaluation, Error> {
        if let Some(repeated) = self.find_reordered(events, aliases, taken)? {
            return Ok((repeated, Vec::new()));
        }
        // If an earlier attempt wrote `event` with `stamp`, gives the stamp of that attempt's first
        // event.
        let first_of = |event: &Event, stamp| sibling(stamp, -i64::from(part(event).before));
        // Search for the last event first: once the change log has dropped an earlier attempt, that
        // event can be found for the longest time.
        if let [_, .., last] = events
            && last.repeated
            && let Some(stamp) = self.made_before(last, taken)?
        {
            return Ok(retry_of(first_of(last, stamp)));
        }
        let mut new = Vec::new();
        let mut conflicting = None;
        for (event, &expected) in events.iter().zip(expected) {
            if part(event).key_before > 0 {
                new.push((event.clone(), None));
                continue;
            }
            match self.evaluate_event(event, expected, now_ms, taken)? {
                Verdict::New(followed) => new.push((event.clone(), followed)),
                Verdict::Repeated(stamp) => return Ok(retry_of(first_of(event, stamp))),
                Verdict::Conflict(newest) => conflicting = conflicting.max(Some(newest)),
            }
        }
        if conflicting.is_some() && !mutation::is(Mutation::AppendTheRest) {
            new.clear();
        }
        Ok((conflicting.map_or(ConditionOutcome::Taken, ConditionOutcome::Conflict), new))
    }

    /// Evaluates the checks of an append, which are conditions on keys. If all hold, returns the
    /// stamps of the stored events that they saw. Otherwise the inner error has the newest stamp of
    /// the first key whose check fails.
    pub(super) fn evaluate_checks(
        &self,
        first: &Event,
        checks: &[Check],
        now_ms: u64,
        taken: &Taken,
    ) -> Result<Result<Vec<Stamp>, Option<Stamp>>, Error> {
        let mut seen = Vec::new();
        for (key, expected) in checks {
            // A check holds if a new request could write the key now under the same condition.
            let request = RequestId { client: 0, sequence: u64::MAX };
            let write = Event { key: key.clone(), request, ..first.clone() };
            match self.evaluate_event(&write, *expected, now_ms, taken)? {
                Verdict::New(followed) => seen.extend(followed),
                Verdict::Conflict(newest) => return Ok(Err(newest)),
                Verdict::Repeated(newest) => return Ok(Err(Some(newest))),
            }
        }
        Ok(Ok(seen))
    }
}
