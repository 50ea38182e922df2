//! Checks the conditions of writes against the current state of their keys.
//!
//! Invariants:
//!
//! - If a request has already written an event, a retry does not write that event again.

use starling_clock::Stamp;
use starling_mutation::{self as mutation, Mutation};

use super::writes::{Evaluation, Taken, conflict, retry_of};
use super::{CutBuilder, VERSIONS_STEP};
use crate::{
    Action, Annotation, ConditionOutcome, Error, Event, Expected, PartitionCursor, RequestId,
};

/// The result of checking one event of a write.
pub(super) enum Verdict {
    /// The event may be written. The stamp, if any, is that of the stored event that it follows.
    New(Option<Stamp>),
    Repeated(Stamp),
    Conflict(Option<Stamp>),
}

/// Whether a deliberate bug hides the earlier attempts of this event's request.
pub(super) fn forgets_attempts(event: &Event) -> bool {
    (mutation::is(Mutation::AppendAgain) && Annotation::is_in(&event.attributes))
        || mutation::is(Mutation::ForgetInflight)
}

impl CutBuilder<'_> {
    pub(super) fn evaluate_conditional(
        &self,
        event: &Event,
        expected: Expected,
        now_ms: u64,
        taken: &Taken,
    ) -> Result<Evaluation, Error> {
        Ok(match self.evaluate_event(event, expected, now_ms, taken)? {
            Verdict::New(followed) => (ConditionOutcome::Taken, vec![(event.clone(), followed)]),
            Verdict::Repeated(stamp) => retry_of(stamp),
            Verdict::Conflict(newest) => conflict(newest),
        })
    }

    /// Accepts the records that the log does not have yet. If any record conflicts, accepts none.
    pub(super) fn evaluate_records(
        &self,
        events: &[Event],
        expected: &[Expected],
        now_ms: u64,
        taken: &Taken,
    ) -> Result<Evaluation, Error> {
        let mut new = Vec::new();
        let mut repeated = None;
        let mut conflicting = None;
        for (event, &expected) in events.iter().zip(expected) {
            match self.evaluate_event(event, expected, now_ms, taken)? {
                Verdict::New(followed) => new.push((event.clone(), followed)),
                Verdict::Repeated(stamp) => repeated = repeated.or(Some(stamp)),
                Verdict::Conflict(newest) => conflicting = conflicting.max(Some(newest)),
            }
        }
        Ok(match (conflicting, repeated) {
            (Some(newest), _) => conflict(newest),
            (None, Some(stamp)) if new.is_empty() => retry_of(stamp),
            (None, _) => (ConditionOutcome::Taken, new),
        })
    }

    pub(super) fn evaluate_event(
        &self,
        event: &Event,
        expected: Expected,
        now_ms: u64,
        taken: &Taken,
    ) -> Result<Verdict, Error> {
        let log = event.log();
        let key = &event.key[..];
        let in_cut = taken.newest.get(key).filter(|_| !mutation::is(Mutation::IgnoreSameCut));
        let in_cut =
            in_cut.map(|(newest, _)| newest.tombstone().unwrap_or_else(|| Event::clone(newest)));
        let stored = self.replica.newest_stamp(log, key)?;
        // The event in this cut is not always the newest: an append without a condition may be
        // older than a stored plain write.
        let in_cut = in_cut.filter(|it| stored < Some(it.stamp));
        let newest = in_cut.as_ref().map(|it| it.stamp).or(stored);
        // An expired value counts as deleted, even if its expiry is not in the log yet.
        let shown = match (expected, &in_cut) {
            (
                Expected::Absent | Expected::Present | Expected::Version(_) | Expected::Revision(_),
                None,
            ) => self.replica.newest_head(log, key)?,
            _ => in_cut.clone(),
        };
        let now_ms = if mutation::is(Mutation::JudgeExpired) { 0 } else { now_ms };
        let shown = shown.map(|it| it.expired(now_ms).unwrap_or(it));
        let version = shown.as_ref().map(|it| it.stamp).or(newest);
        let is_older = version < Some(event.stamp);
        let is_met = match expected {
            Expected::Anything => true,
            Expected::NotAfter(stamp) => is_older && newest <= Some(stamp),
            Expected::Older => is_older,
            Expected::Never => false,
            Expected::Version(expected) => is_older && version == Some(expected),
            Expected::Revision(expected) => {
                let revision = self.revision(event, taken)?;
                let is_past = Some(expected) < revision && mutation::is(Mutation::AnyLaterRevision);
                // An expiry has the same revision as the value that it deletes, but it still
                // changes the key.
                let has_expired = shown.is_some_and(|it| it.role().is_expiry());
                is_older && !has_expired && (revision == Some(expected) || is_past)
            }
            Expected::Absent => is_older && shown.is_none_or(|it| it.action == Action::Delete),
            Expected::Present => is_older && shown.is_some_and(|it| it.action == Action::Put),
        };
        // If the key has no event, or still has the expected version, no earlier attempt of this
        // request can have changed it. That usually saves the search for one.
        let is_first = newest.is_none() || (is_met && matches!(expected, Expected::Version(_)));
        if (!is_first || event.repeated)
            && let Some(before) = self.made_before(event, taken)?
        {
            return Ok(Verdict::Repeated(before));
        }
        let followed = newest.filter(|_| is_older && in_cut.is_none());
        Ok(if is_met { Verdict::New(followed) } else { Verdict::Conflict(version) })
    }

    /// The revision of the newest event of `event`'s key, if that newest event has a revision.
    pub(super) fn revision(&self, event: &Event, taken: &Taken) -> Result<Option<u64>, Error> {
        let in_cut = taken.newest.get(&event.key[..]);
        if let Some((_, revision)) = in_cut.filter(|_| !mutation::is(Mutation::RevisionOfTree)) {
            return Ok(*revision);
        }
        let newest = self.replica.newest_head(event.log(), &event.key)?;
        Ok(newest.and_then(|newest| Annotation::of(&newest.attributes).revision))
    }

    /// The stamp of the event that `event`'s request has already written to the key, in this cut or
    /// an earlier one.
    pub(super) fn made_before(&self, event: &Event, taken: &Taken) -> Result<Option<Stamp>, Error> {
        if forgets_attempts(event) || event.request == RequestId::default() {
            return Ok(None);
        }
        let made = taken.made.get(&(event.request, event.key.clone())).copied();
        Ok(made.max(self.earlier_try(event)?))
    }

    /// The stamp of the newest stored event that `event`'s request has written to the key.
    pub(super) fn earlier_try(&self, event: &Event) -> Result<Option<Stamp>, Error> {
        if !event.request.is_named() {
            return Ok(None);
        }
        let tries = self.replica.attempts(event)?;
        // The change log may have dropped the earlier attempt, so also search the key's newest
        // versions.
        let keyspace = event.keyspace;
        let key = event.key.clone();
        let after = PartitionCursor { keyspace, key, stamp: Stamp::MAX };
        let newest = self.replica.older_versions(event.partition, &after, VERSIONS_STEP)?.events;
        let versions = newest.iter().filter(|it| it.request == event.request).map(|it| it.stamp);
        Ok(tries.into_iter().chain(versions).max())
    }
}
