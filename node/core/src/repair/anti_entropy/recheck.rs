//! [`Recheck`]: decides whether to compare a partition's digests again before a *walk*, which
//! compares its events one by one.
//!
//! Most differences go away by themselves. A replica that has just restarted, or that is slow, gets
//! the missing events from hints and logs within seconds. A walk reads the whole partition at both
//! replicas, however few events are missing, so it is cheaper to wait while the difference changes.

use std::collections::BTreeMap;

use starling_storage::KeyspaceId;

use super::Difference;

/// The pause before the digests are requested again, in milliseconds.
pub(super) const RECHECK_MS: u64 = 2000;
/// A walk over fewer events than this is not worth a pause.
pub(super) const RECHECK_EVENTS_MIN: u64 = 32 << 10;
/// The most pauses in a session. A replica that always lags must not put off every repair.
pub(super) const RECHECKS_MAX: u32 = 30;

/// The rechecks of one session.
#[derive(Debug, Default)]
pub(super) struct Recheck {
    /// How many pauses the session has made.
    count: u32,
    /// The partition and its differences before the latest pause.
    latest: Option<(u32, BTreeMap<KeyspaceId, Difference>)>,
}

impl Recheck {
    /// Whether the partition's differences have changed since the latest pause began.
    pub(super) fn has_changed(
        &self,
        partition: u32,
        differences: &BTreeMap<KeyspaceId, Difference>,
    ) -> bool {
        self.latest.as_ref().is_some_and(|(of, before)| *of == partition && before != differences)
    }

    /// Whether to pause instead of walking over the `events` of the keyspaces that differ. If so, it
    /// counts the pause and remembers the `differences`.
    pub(super) fn should_pause(
        &mut self,
        partition: u32,
        differences: BTreeMap<KeyspaceId, Difference>,
        events: u64,
    ) -> bool {
        let found = Some((partition, differences));
        if events < RECHECK_EVENTS_MIN || self.count == RECHECKS_MAX || self.latest == found {
            return false;
        }
        self.count += 1;
        self.latest = found;
        true
    }
}
