//! Judges conditional writes, for the replica that makes a cut.
//!
//! Invariants:
//!
//! - A write is taken whole or not at all, and each is judged by what those before it have changed.
//! - An event that its request has made before is not made again.

use std::collections::{BTreeMap, BTreeSet};

use starling_clock::Stamp;
use starling_clock::mutation::{self, Mutation};

use super::Storage;
use super::marks::VERSIONS_STEP;
use crate::tree::{Addresses, Limits};
use crate::{
    Action, ConditionOutcome, ConditionalWrite, Disk, Error, Event, Expected, KeyspaceId,
    PartitionCursor, RequestId,
};

/// What becomes of the conditional writes of a cut.
#[derive(Debug, Default)]
pub(super) struct Judged {
    /// One per write.
    pub(super) outcomes: Vec<ConditionOutcome>,
    /// The events that enter the cut.
    pub(super) taken: Vec<Event>,
    /// The events that those follow: the log must have them first.
    pub(super) followed: BTreeSet<Stamp>,
}

/// The events that are in the cut so far.
#[derive(Default)]
struct Taken<'a> {
    newest: BTreeMap<&'a [u8], &'a Event>,
    made: BTreeMap<(RequestId, &'a [u8]), Stamp>,
}

/// What becomes of one event of a write.
enum Verdict {
    /// It may happen, after this event of the replica.
    New(Option<Stamp>),
    Repeated(Stamp),
    Conflict(Option<Stamp>),
}

impl<D: Disk> Storage<D> {
    /// Decides which conditional writes may happen, in order. This replica must have all earlier
    /// cuts, and what a majority of the replicas has of the keys.
    pub(super) fn judge_writes(&self, writes: &[ConditionalWrite]) -> Result<Judged, Error> {
        let (mut judged, mut taken) = (Judged::default(), Taken::default());
        for write in writes {
            let (mut new, mut repeated, mut conflict) = (Vec::new(), None, None);
            for event in &write.events {
                match self.judge_event(event, write.expected, &taken)? {
                    Verdict::New(followed) => new.push((event, followed)),
                    Verdict::Repeated(stamp) => repeated = repeated.or(Some(stamp)),
                    Verdict::Conflict(newest) => conflict = conflict.max(Some(newest)),
                }
            }
            if let Some(newest) = conflict {
                judged.outcomes.push(ConditionOutcome::Conflict(newest));
                continue;
            }
            let repeated = repeated.filter(|_| new.is_empty());
            judged
                .outcomes
                .push(repeated.map_or(ConditionOutcome::Taken, ConditionOutcome::Repeated));
            for (event, followed) in new {
                taken.newest.insert(&event.key, event);
                taken.made.insert((event.request, &event.key), event.stamp);
                judged.followed.extend(followed);
                judged.taken.push(event.clone());
            }
        }
        Ok(judged)
    }

    fn judge_event(
        &self,
        event: &Event,
        expected: Expected,
        taken: &Taken<'_>,
    ) -> Result<Verdict, Error> {
        let (partition, keyspace, key) = (event.partition, event.keyspace, &event.key[..]);
        let in_cut = taken.newest.get(key).filter(|_| !mutation::is(Mutation::IgnoreSameCut));
        let view = self.tree.view();
        let newest = match in_cut {
            Some(newest) => Some(newest.stamp),
            None => view.newest_stamp(partition, keyspace, key)?,
        };
        let is_older = newest < Some(event.stamp);
        let is_met = match (expected, in_cut) {
            (Expected::Anything, _) => true,
            (Expected::Older, _) => is_older,
            (Expected::Version(expected), _) => is_older && newest == Some(expected),
            (Expected::Absent, Some(newest)) => is_older && newest.action == Action::Delete,
            (Expected::Absent, None) => {
                let found = view.get(partition, keyspace, key, Stamp::MAX)?;
                is_older && found.is_none_or(|it| it.action == Action::Delete)
            }
        };
        // A key that is as it was when it had that version has no later event.
        let is_first = newest.is_none() || (is_met && matches!(expected, Expected::Version(_)));
        if (!is_first || event.repeated) && !mutation::is(Mutation::ForgetInflight) {
            let made = taken.made.get(&(event.request, key)).copied();
            if let Some(before) = made.max(self.earlier_try(event)?) {
                return Ok(Verdict::Repeated(before));
            }
        }
        let followed = newest.filter(|_| is_older && in_cut.is_none());
        Ok(if is_met { Verdict::New(followed) } else { Verdict::Conflict(newest) })
    }

    /// The stamp of the newest event that the same request has made.
    fn earlier_try(&self, event: &Event) -> Result<Option<Stamp>, Error> {
        if !event.request.is_named() {
            return Ok(None);
        }
        let key_hash = Addresses::default().only(event.partition, event.id()).key_hash();
        let key = (event.keyspace, &event.key[..], key_hash);
        let (near, first) = (Some(event.stamp), self.first_change(event.log()));
        let tries = self.changes.attempts(key, event.request, near, first)?;
        // The change log may not keep it any more.
        let (keyspace, key) = (event.keyspace, event.key.clone());
        let after = PartitionCursor { keyspace, key, stamp: Stamp::MAX };
        let limits = Limits { events: VERSIONS_STEP, bytes: usize::MAX };
        let newest =
            self.tree.view().partition_identities(event.partition, Some(&after), limits)?;
        let is_same = |it: &&Event| {
            (it.keyspace, &it.key, it.request) == (keyspace, &event.key, event.request)
        };
        let versions = newest.events.iter().filter(is_same).map(|it| it.stamp);
        Ok(tries.into_iter().chain(versions).max())
    }

    /// How far a client that numbers its requests one by one has come before `next`, as far as the
    /// change log shows: `next` if the request right before it has made an event. Otherwise one past
    /// an earlier request with an event from `since` on, not necessarily the last; 0 if none is
    /// found.
    ///
    /// # Errors
    /// [`Error::Corrupt`] or a failed read.
    pub fn reached(
        &self,
        keyspace: KeyspaceId,
        next: RequestId,
        since: Stamp,
    ) -> Result<u64, Error> {
        // Requests are indexed by hash, so they are probed at growing distances.
        for distance in (0..u64::BITS).map(|bit| 1 << bit) {
            let sequence = next.sequence.saturating_sub(distance);
            let made = self.changes.made_by(keyspace, RequestId { sequence, ..next })?;
            match made {
                Some(stamp) if distance == 1 || since <= stamp => return Ok(sequence + 1),
                None if 0 < sequence => {}
                _ => break,
            }
        }
        Ok(0)
    }
}
