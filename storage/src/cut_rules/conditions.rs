//! Evaluates conditional writes, for the replica that makes a cut.
//!
//! Invariants:
//!
//! - A write is taken whole or not at all, and each is evaluated by what those before it have changed.
//! - An event that its request has made before is not made again.
//! - No other event of the cut is between those of an append.

use std::collections::{BTreeMap, BTreeSet};

use starling_clock::Stamp;
use starling_clock::mutation::{self, Mutation};

use super::{CutBuilder, VERSIONS_STEP};
use crate::{
    Action, Annotation, ConditionOutcome, ConditionalWrite, Error, Event, Expected,
    PartitionCursor, RequestId, Role, sibling,
};

/// What becomes of the conditional writes of a cut.
#[derive(Debug, Default)]
pub(crate) struct Evaluated {
    /// One per write.
    pub(crate) outcomes: Vec<ConditionOutcome>,
    /// The events that enter the cut.
    pub(crate) taken: Vec<Event>,
    /// The events that those follow: the log must have them first.
    pub(crate) followed: BTreeSet<Stamp>,
}

/// The events that are in the cut so far.
#[derive(Default)]
struct Taken<'a> {
    /// The newest one of each key, and its revision.
    newest: BTreeMap<&'a [u8], (&'a Event, Option<u64>)>,
    made: BTreeMap<(RequestId, &'a [u8]), Stamp>,
}

/// What becomes of one event of a write.
enum Verdict {
    /// It may happen, after this event of the replica.
    New(Option<Stamp>),
    Repeated(Stamp),
    Conflict(Option<Stamp>),
}

/// An event that may happen, and the event of the replica that it follows.
type New<'a> = (&'a Event, Option<Stamp>);

/// Whether one of the `others` would get an offset between two events of an append.
fn is_interleaved(write: &ConditionalWrite, others: &BTreeSet<Stamp>) -> bool {
    write.is_atomic
        && others.range(write.first()..).next().is_some_and(|other| *other < write.last())
        && !mutation::is(Mutation::AppendAroundOthers)
}

impl CutBuilder<'_> {
    /// Evaluates the writes of a cut that has these `events`, and adds the pending ones that they
    /// follow: an event may have come since this replica told what it has.
    pub(super) fn evaluate_among(
        &mut self,
        writes: &[ConditionalWrite],
        events: &mut BTreeSet<Stamp>,
        has_all: bool,
    ) -> Result<Evaluated, Error> {
        if writes.is_empty() {
            return Ok(Evaluated::default());
        }
        let mut others = events.clone();
        loop {
            let evaluated = self.evaluate_writes(writes, &others, has_all)?;
            let followed: Vec<Stamp> = evaluated.followed.iter().copied().collect();
            let pending = self.replica.are_pending(self.log, &followed).into_iter().zip(followed);
            let mut pending: BTreeSet<Stamp> =
                pending.filter_map(|(is_pending, stamp)| is_pending.then_some(stamp)).collect();
            let is_split =
                |write| is_interleaved(write, &pending) && !is_interleaved(write, &others);
            if !writes.iter().any(is_split) {
                events.append(&mut pending);
                return Ok(evaluated);
            }
            others.append(&mut pending);
        }
    }

    /// Decides which conditional writes may happen, in order. This replica must have all earlier
    /// cuts, and what a majority of the replicas has of the keys. The cut also has the `others`.
    /// Unless the replica `has_all` events of those cuts, it takes no expiries.
    pub(crate) fn evaluate_writes(
        &mut self,
        writes: &[ConditionalWrite],
        others: &BTreeSet<Stamp>,
        has_all: bool,
    ) -> Result<Evaluated, Error> {
        let (mut evaluated, mut taken) = (Evaluated::default(), Taken::default());
        for write in writes {
            let (outcome, new) = if write.is_batches() {
                let outcome = self.evaluate_batches(write, &evaluated.taken)?;
                let new = write.events.iter().filter(|_| outcome == ConditionOutcome::Taken);
                (outcome, new.map(|batch| (batch, None)).collect())
            } else if write.is_expiries() {
                let new = self
                    .evaluate_expiries(write, |key| !has_all || taken.newest.contains_key(key))?;
                let none = ConditionOutcome::Conflict(None);
                (if new.is_empty() { none } else { ConditionOutcome::Taken }, new)
            } else {
                self.evaluate_write(write, &taken)?
            };
            if outcome == ConditionOutcome::Taken && is_interleaved(write, others) {
                evaluated.outcomes.push(ConditionOutcome::Interleaved);
                continue;
            }
            evaluated.outcomes.push(outcome);
            for (event, followed) in new {
                let (mut made, mut revision) = (event.clone(), None);
                if write.has_revisions {
                    let before = self.revision(event, &taken)?;
                    // An expiry takes no number: a write may come before the log has it.
                    let next = if write.is_expiries() {
                        before
                    } else {
                        Some(before.map_or(0, |before| before.saturating_add(1)))
                    };
                    let annotation =
                        Annotation { revision: next, ..Annotation::of(&event.attributes) };
                    // The headers of a put may leave no room. Then it has no revision.
                    if let Some(attributes) = annotation.attach(&event.attributes) {
                        (made.attributes, revision) = (attributes, next);
                    }
                }
                taken.newest.insert(&event.key, (event, revision));
                taken.made.insert((event.request, &event.key), event.stamp);
                evaluated.followed.extend(followed);
                evaluated.taken.push(made);
            }
        }
        Ok(evaluated)
    }

    /// What becomes of a write, and the events that it makes.
    fn evaluate_write<'a>(
        &self,
        write: &'a ConditionalWrite,
        taken: &Taken<'_>,
    ) -> Result<(ConditionOutcome, Vec<New<'a>>), Error> {
        let repetition = |stamp| ConditionOutcome::Repeated { stamp, offset: None, revision: None };
        // The first event of the append whose `event` was made before, with this stamp.
        let first_of = |event: &Event, stamp| {
            repetition(sibling(stamp, -i64::from(Annotation::of(&event.attributes).part.before)))
        };
        // If the change log has dropped an earlier try, its last event is found for longest.
        if let [_, .., last] = &write.events[..]
            && write.is_atomic
            && last.repeated
            && let Some(stamp) = self.made_before(last, taken)?
        {
            return Ok((first_of(last, stamp), Vec::new()));
        }
        let (mut new, mut repeated, mut conflict) = (Vec::new(), None, None);
        for (event, &expected) in write.events.iter().zip(&write.expected) {
            if write.is_atomic && 0 < Annotation::of(&event.attributes).part.key_before {
                new.push((event, None));
                continue;
            }
            match self.evaluate_event(event, expected, write.now_ms, taken)? {
                Verdict::New(followed) => new.push((event, followed)),
                Verdict::Repeated(stamp) if write.is_atomic => {
                    return Ok((first_of(event, stamp), Vec::new()));
                }
                Verdict::Repeated(stamp) => repeated = repeated.or(Some(stamp)),
                Verdict::Conflict(newest) => conflict = conflict.max(Some(newest)),
            }
        }
        if let Some(newest) = conflict {
            new.retain(|_| write.is_atomic && mutation::is(Mutation::AppendTheRest));
            return Ok((ConditionOutcome::Conflict(newest), new));
        }
        let repeated = repeated.filter(|_| new.is_empty());
        Ok((repeated.map_or(ConditionOutcome::Taken, repetition), new))
    }

    fn evaluate_event(
        &self,
        event: &Event,
        expected: Expected,
        now_ms: u64,
        taken: &Taken<'_>,
    ) -> Result<Verdict, Error> {
        let (log, key) = (event.log(), &event.key[..]);
        let in_cut = taken.newest.get(key).filter(|_| !mutation::is(Mutation::IgnoreSameCut));
        let in_cut =
            in_cut.map(|(newest, _)| newest.tombstone().unwrap_or_else(|| Event::clone(newest)));
        let stored = self.replica.newest_stamp(log, key)?;
        // An append without a condition may be older than a plain write.
        let in_cut = in_cut.filter(|it| stored < Some(it.stamp));
        let newest = in_cut.as_ref().map(|it| it.stamp).or(stored);
        // A value whose time is over counts as deleted, although the log may not say so yet.
        let shown = match (expected, &in_cut) {
            (Expected::Absent | Expected::Version(_) | Expected::Revision(_), None) => {
                self.replica.version_at(log, key, Stamp::MAX)?
            }
            _ => in_cut.clone(),
        };
        let now_ms = if mutation::is(Mutation::JudgeExpired) { 0 } else { now_ms };
        let shown = shown.map(|it| it.expired(now_ms).unwrap_or(it));
        let version = shown.as_ref().map(|it| it.stamp).or(newest);
        let is_older = version < Some(event.stamp);
        let is_met = match expected {
            Expected::Anything | Expected::Sequence { .. } => true,
            Expected::NotAfter(stamp) => is_older && newest <= Some(stamp),
            Expected::Older => is_older,
            Expected::Never => false,
            Expected::Version(expected) => is_older && version == Some(expected),
            Expected::Revision(expected) => {
                let revision = self.revision(event, taken)?;
                let is_past = Some(expected) < revision && mutation::is(Mutation::AnyLaterRevision);
                // An expiry repeats the revision of its value, but is a change.
                let has_expired = shown.is_some_and(|it| it.role().is_expiry());
                is_older && !has_expired && (revision == Some(expected) || is_past)
            }
            Expected::Absent => is_older && shown.is_none_or(|it| it.action == Action::Delete),
        };
        // A key that is as it was when it had that version has no later event.
        let is_first = newest.is_none() || (is_met && matches!(expected, Expected::Version(_)));
        if (!is_first || event.repeated)
            && let Some(before) = self.made_before(event, taken)?
        {
            return Ok(Verdict::Repeated(before));
        }
        let followed = newest.filter(|_| is_older && in_cut.is_none());
        Ok(if is_met { Verdict::New(followed) } else { Verdict::Conflict(version) })
    }

    /// The revision of the newest event of the key that `event` is for, if it has one.
    fn revision(&self, event: &Event, taken: &Taken<'_>) -> Result<Option<u64>, Error> {
        let in_cut = taken.newest.get(&event.key[..]);
        if let Some((_, revision)) = in_cut.filter(|_| !mutation::is(Mutation::RevisionOfTree)) {
            return Ok(*revision);
        }
        let newest = self.replica.version_at(event.log(), &event.key, Stamp::MAX)?;
        Ok(newest.and_then(|newest| Annotation::of(&newest.attributes).revision))
    }

    /// The stamp of the event that the same request has made, in this cut or an earlier one.
    fn made_before(&self, event: &Event, taken: &Taken<'_>) -> Result<Option<Stamp>, Error> {
        let is_forgotten =
            mutation::is(Mutation::AppendAgain) && Annotation::is_in(&event.attributes);
        if is_forgotten || mutation::is(Mutation::ForgetInflight) {
            return Ok(None);
        }
        let made = taken.made.get(&(event.request, &event.key[..])).copied();
        Ok(made.max(self.earlier_try(event)?))
    }

    /// Finds out where the appends are that earlier cuts have taken, so that their repetitions get
    /// the same answer. `taken`: the conditional events of this cut.
    pub(super) fn locate_repeated(
        &mut self,
        writes: &[ConditionalWrite],
        taken: &[Event],
        outcomes: &mut [ConditionOutcome],
    ) -> Result<(), Error> {
        for (write, outcome) in writes.iter().zip(outcomes).filter(|(write, _)| write.is_atomic) {
            if let ConditionOutcome::Repeated { stamp, .. } = *outcome
                && !write.is_batches()
                && self.differs_from(write, stamp, taken)?
            {
                *outcome = ConditionOutcome::Reused;
            }
            let ConditionOutcome::Repeated { stamp, offset, revision } = outcome else { continue };
            let (log, key) = (write.log(), &write.events[0].key);
            let logged = self.replica.logged_from(log, *stamp)?;
            let first = match logged.filter(|logged| logged.change.event.first_stamp() == *stamp) {
                Some(logged) => {
                    *offset = Some(logged.offset);
                    Some(logged.change.event)
                }
                None => self.replica.version_at(log, key, *stamp)?,
            };
            let first = first.filter(|first| first.stamp == *stamp);
            *revision = first.and_then(|first| Annotation::of(&first.attributes).revision);
        }
        Ok(())
    }

    /// Whether the append that begins at `first` is known to have other keys, or other numbers of
    /// events. Clients count on from the first stamp, so they would name events that do not exist.
    fn differs_from(
        &mut self,
        write: &ConditionalWrite,
        first: Stamp,
        taken: &[Event],
    ) -> Result<bool, Error> {
        let part = |event: &Event| Annotation::of(&event.attributes).part;
        for event in write.events.iter().filter(|event| part(event).key_before == 0) {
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

    /// The stamp of the newest event that the same request has made.
    fn earlier_try(&self, event: &Event) -> Result<Option<Stamp>, Error> {
        if !event.request.is_named() {
            return Ok(None);
        }
        let tries = self.replica.attempts(event)?;
        // The change log may not keep it any more.
        let (keyspace, key) = (event.keyspace, event.key.clone());
        let after = PartitionCursor { keyspace, key, stamp: Stamp::MAX };
        let newest = self.replica.identities(event.partition, &after, VERSIONS_STEP)?;
        let is_same = |it: &&Event| {
            (it.keyspace, &it.key, it.request) == (keyspace, &event.key, event.request)
        };
        let versions = newest.events.iter().filter(is_same).map(|it| it.stamp);
        Ok(tries.into_iter().chain(versions).max())
    }
}
