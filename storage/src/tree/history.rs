//! What a merge keeps of a key, by history retention and tombstone rules.
//!
//! Invariants:
//!
//! - The newest version of a key is kept, whatever the retention, unless it is a tombstone that may
//!   be dropped.
//! - A version's age counts from when it was replaced, not written: a read as of any time within
//!   the retention finds what was current then.
//! - If a version is dropped, so are all older ones: history has no holes.
//! - Writes are counted, not events: a restamped write counts once.
//! - A tombstone is dropped only if its stamp is below its partition's floor, no older version is
//!   kept anywhere, and the merge has no newer version; with one it is part of the history.
//!
//! A merge sees only some versions of a key. Those it drops would also be dropped if it saw all, as
//! more versions can only push them further back.

use starling_clock::Stamp;
use starling_mutation::{self as mutation, Mutation};

use crate::{HistoryRetention, RequestId, Writes};

/// The decision about an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Keep,
    Drop,
    /// A tombstone: dropped if every older version in the merge is.
    Hold,
}

/// One event of a merge, as seen by retention.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate {
    pub(crate) stamp: Stamp,
    pub(crate) is_delete: bool,
    pub(crate) request: RequestId,
    /// What the event's keyspace keeps.
    pub(crate) retention: HistoryRetention,
}

/// Evaluates the versions of one key after another, newest first.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// Writes of the current key that were kept or held.
    rank: u32,
    writes: Writes,
    /// The previous write, which replaced the next one.
    newer: Option<Stamp>,
    /// The previous version.
    last: Option<Stamp>,
    /// Whether the previous version was dropped, and so the rest are too.
    dropping: bool,
}

impl History {
    /// Starts over, for the next key.
    pub(crate) fn next_key(&mut self) {
        *self = Self::default();
    }

    /// Evaluates the next older version of the key, whose tombstone floor is `floor`.
    /// `has_older_elsewhere` is only called for a tombstone that could be dropped.
    pub(crate) fn evaluate(
        &mut self,
        candidate: Candidate,
        floor: Stamp,
        now_ms: u64,
        has_older_elsewhere: impl FnOnce() -> bool,
    ) -> Verdict {
        let last = self.last.replace(candidate.stamp);
        assert!(last.is_none_or(|last| candidate.stamp < last));
        let newer = self.newer;
        self.dropping = self.drops_next(candidate.retention, now_ms);
        if self.dropping {
            return Verdict::Drop;
        }
        let HistoryRetention { versions_max, age_ms_max } = candidate.retention;
        let keeps_all = versions_max.is_none() && age_ms_max.is_none();
        if keeps_all || self.writes.take(candidate.request) {
            self.rank += 1;
            self.newer = Some(candidate.stamp);
        }
        let may_go = candidate.is_delete
            && newer.is_none()
            && (candidate.stamp < floor || mutation::is(Mutation::DropTombstoneEarly))
            && !has_older_elsewhere();
        if may_go { Verdict::Hold } else { Verdict::Keep }
    }

    /// Whether the next older version goes, whatever it is.
    pub(crate) fn drops_next(&self, retention: HistoryRetention, now_ms: u64) -> bool {
        self.dropping || self.newer.is_some_and(|newer| self.exceeds(retention, newer, now_ms))
    }

    /// Versions outside the merge have pushed out the rest of the key.
    pub(crate) fn drop_rest(&mut self) {
        self.dropping = true;
    }

    fn exceeds(&self, retention: HistoryRetention, newer: Stamp, now_ms: u64) -> bool {
        let replaced_ms = newer.time.physical_ms();
        retention.versions_max.is_some_and(|versions_max| versions_max <= self.rank)
            || retention.age_ms_max.is_some_and(|age| replaced_ms.saturating_add(age) < now_ms)
    }
}
