//! [`Removed`]: digests of the events that flushes and merges have dropped, by log.
//!
//! Replicas drop old versions at different moments, so the digests of what they store differ again
//! and again. With the dropped events added, two replicas that have applied the same events have
//! the same digest, whatever either has merged.
//!
//! Invariant: a digest never counts an event that is still stored, or that was lost to damage. It
//! may count too few, which costs a comparison and nothing else.

use std::collections::BTreeMap;

use starling_clock::Stamp;

use crate::types::Digest;
use crate::{HistoryRetention, KeyspaceId, LogId};

/// Replicas compare their events up to a time shortly before now. So a dropped event is remembered
/// on its own until the tables have events that are this many milliseconds newer.
pub(super) const RECENT_MS: u64 = 10_000;

/// The dropped events of one log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RemovedEvents {
    /// The retention under which they were dropped. With a longer one, other replicas would copy
    /// some of them back, so the digest no longer counts.
    pub(super) retention: HistoryRetention,
    pub(super) digest: Digest,
    /// The time and the hash of the recent ones among them.
    pub(super) recent: Vec<(u64, u64)>,
}

impl RemovedEvents {
    /// The digest of the events up to this stamp's millisecond, and the number of later ones.
    pub(super) fn up_to(&self, stamp: Stamp) -> (Digest, u64) {
        let mut later = Digest::default();
        let is_later = |(ms, _): &&(u64, u64)| *ms > stamp.time.physical_ms();
        self.recent.iter().filter(is_later).for_each(|(_, hash)| later.add(*hash));
        (self.digest.minus(later), later.events)
    }
}

/// See the module documentation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Removed(BTreeMap<(u32, KeyspaceId), RemovedEvents>);

impl Removed {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The entry of a log. It starts anew if it was made under another retention.
    pub(super) fn of(&mut self, log: LogId, retention: HistoryRetention) -> &mut RemovedEvents {
        let events = self.0.entry((log.partition, log.keyspace)).or_default();
        if events.retention != retention {
            *events = RemovedEvents { retention, ..RemovedEvents::default() };
        }
        events
    }

    /// Adds what a job has dropped, and forgets the single events from before `recent_from_ms`.
    pub(super) fn add(&mut self, other: &Self, recent_from_ms: u64) {
        for (log, added) in other.iter() {
            let events = self.of(log, added.retention);
            events.digest.combine(added.digest);
            events.recent.extend(&added.recent);
        }
        for events in self.0.values_mut() {
            events.recent.retain(|(ms, _)| *ms >= recent_from_ms);
            events.recent.shrink_to_fit();
        }
    }

    pub(super) fn retain(&mut self, keep: impl Fn(LogId, &RemovedEvents) -> bool) {
        self.0.retain(|&(partition, keyspace), events| keep(LogId { keyspace, partition }, events));
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (LogId, &RemovedEvents)> {
        self.0
            .iter()
            .map(|(&(partition, keyspace), events)| (LogId { keyspace, partition }, events))
    }

    pub(super) fn in_partition(
        &self,
        partition: u32,
    ) -> impl Iterator<Item = (KeyspaceId, &RemovedEvents)> {
        let logs = self.0.range((partition, KeyspaceId(0))..=(partition, KeyspaceId(u64::MAX)));
        logs.map(|((_, keyspace), events)| (*keyspace, events))
    }
}
