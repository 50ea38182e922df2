//! Evaluates appends: each is taken whole or not at all, and only once.

use starling_clock::Stamp;
use starling_mutation::{self as mutation, Mutation};

use super::CutBuilder;
use super::conditions::Verdict;
use super::writes::{Evaluation, Taken, repetition};
use crate::{
    Annotation, Check, ConditionOutcome, Error, Event, Expected, Part, RequestId, Role, sibling,
};

fn part(event: &Event) -> Part {
    Annotation::of(&event.attributes).part
}

impl CutBuilder<'_> {
    pub(super) fn evaluate_append(
        &self,
        events: &[Event],
        expected: &[Expected],
        now_ms: u64,
        taken: &Taken,
    ) -> Result<Evaluation, Error> {
        // The first event of the append whose `event` was made before, with this stamp.
        let first_of = |event: &Event, stamp| sibling(stamp, -i64::from(part(event).before));
        // If the change log has dropped an earlier try, its last event is found for longest.
        if let [_, .., last] = events
            && last.repeated
            && let Some(stamp) = self.made_before(last, taken)?
        {
            return Ok(repetition(first_of(last, stamp)));
        }
        let (mut new, mut conflicting) = (Vec::new(), None);
        for (event, &expected) in events.iter().zip(expected) {
            if 0 < part(event).key_before {
                new.push((event.clone(), None));
                continue;
            }
            match self.evaluate_event(event, expected, now_ms, taken)? {
                Verdict::New(followed) => new.push((event.clone(), followed)),
                Verdict::Repeated(stamp) => return Ok(repetition(first_of(event, stamp))),
                Verdict::Conflict(newest) => conflicting = conflicting.max(Some(newest)),
            }
        }
        if conflicting.is_some() && !mutation::is(Mutation::AppendTheRest) {
            new.clear();
        }
        Ok((conflicting.map_or(ConditionOutcome::Taken, ConditionOutcome::Conflict), new))
    }

    /// The stored events that the checks of an append have seen, or the newest event of a key that is not as expected.
    pub(super) fn evaluate_checks(
        &self,
        first: &Event,
        checks: &[Check],
        now_ms: u64,
        taken: &Taken,
    ) -> Result<Result<Vec<Stamp>, Option<Stamp>>, Error> {
        let mut seen = Vec::new();
        for (key, expected) in checks {
            // It holds if a write of that key could happen now, by a request that has made nothing.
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

    /// Whether the append that begins at `first` is known to have other keys, or other numbers of
    /// events. Clients count on from the first stamp, so they would name events that do not exist.
    pub(super) fn differs_from(
        &mut self,
        events: &[Event],
        first: Stamp,
        taken: &[Event],
    ) -> Result<bool, Error> {
        for event in events.iter().filter(|event| part(event).key_before == 0) {
            let stamp = sibling(first, part(event).before.into());
            let is_there = |it: &Event| it.stamp == stamp && it.role() == Role::Plain;
            let mut made = taken.iter().find(|it| is_there(it)).cloned();
            if made.is_none() {
                made = self.replica.version_at(self.log, &event.key, stamp)?.filter(is_there);
            }
            if made.is_none() {
                let logged = self.replica.logged_from(self.log, stamp)?;
                made = logged.map(|logged| logged.change.event).filter(is_there);
            }
            if made.is_some_and(|made| made.key != event.key || part(&made) != part(event)) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
