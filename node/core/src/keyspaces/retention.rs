//! What a keyspace keeps of its histories and logs, as storage is told.

use std::collections::BTreeMap;

use starling_clock::{HybridTime, Stamp};
use starling_mutation::{self as mutation, Mutation};
use starling_storage::{
    HistoryRetention, KeyspaceId, LogPolicy, LogRetention, LogTrim, RetentionRule,
};
use starling_wire::KeyspaceSetting;

use super::{Alteration, Change, Keyspace, Keyspaces};
use crate::base::limits::OFFSET_MAX;

/// The least time that compaction gets to remove an event, in milliseconds.
const COMPACTION_MS_MIN: u64 = 20_000;

/// How much a keyspace keeps.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// Of its history.
    pub history: HistoryRetention,
    /// Of its logs.
    pub log: LogPolicy,
    /// See [`Keyspace::floor_start`].
    pub floor_start: Option<Stamp>,
    /// What its logs lose otherwise, by partition of the ring.
    pub trims: Vec<(u32, LogTrim)>,
    /// Whether its values may [quote](starling_event::Quote) events, and are erased with them.
    pub has_quotes: bool,
}

/// How much each keyspace keeps.
pub type Retentions = BTreeMap<KeyspaceId, Retention>;

impl Keyspace {
    /// How much history it keeps.
    pub fn retention(&self) -> HistoryRetention {
        // Old versions would be dropped before they are in the log, and then be hidden there. A
        // standby may last for months, and once it has a backup its events arrive with their log.
        if self.is_importing() && self.lifecycle.standby.is_none_or(|it| it.until_ms == 0) {
            return HistoryRetention::default();
        }
        HistoryRetention {
            versions_max: self.settings.history_versions_max,
            age_ms_max: self.settings.history_age_ms_max,
        }
    }

    /// The bounds that it has set for its logs.
    fn own_bounds(&self) -> Option<LogRetention> {
        let age_ms = match self.settings.log_retention {
            starling_wire::LogRetention::Node if self.settings.log_bytes.is_none() => return None,
            starling_wire::LogRetention::AgeMs(ms) => Some(ms),
            _ => None,
        };
        Some(LogRetention {
            age_ms,
            bytes: self.settings.log_bytes.filter(|bytes| *bytes < OFFSET_MAX),
        })
    }

    /// What may remove events from its logs.
    pub fn log_policy(&self) -> LogPolicy {
        let enforced = |own: LogRetention| LogRetention {
            age_ms: own.age_ms.filter(|_| self.settings.enforced.age),
            bytes: own.bytes.filter(|_| self.settings.enforced.bytes),
        };
        let rule = match self.own_bounds() {
            _ if self.settings.has_compacted_log => RetentionRule::Own(LogRetention::default()),
            None if self.is_topic() => RetentionRule::Topic,
            None => RetentionRule::Default,
            Some(own) if enforced(own) == own || mutation::is(Mutation::EnforceOldBounds) => {
                RetentionRule::Own(own)
            }
            Some(own) => RetentionRule::Extended { own, enforced: enforced(own) },
        };
        let ended = self.import.map(|import| {
            let filled = import.ended.or(self.lifecycle.standby.map(|_| import.began));
            filled.map_or(u64::MAX, HybridTime::physical_ms)
        });
        LogPolicy { rule, filled_ms: ended.unwrap_or(0), is_dropped: self.dropped_ms().is_some() }
    }

    /// How long a replaced event stays in its logs at least, and at most, in milliseconds. `node_ms`
    /// is how long nodes keep their changes.
    pub fn compaction_lags(&self, node_ms: u64) -> (Option<u64>, Option<u64>) {
        let spec = &self.settings;
        if !spec.has_compacted_log {
            let least_ms = spec.kind.compaction_lag_ms();
            return (least_ms, least_ms.and(spec.enforced.compaction_lag_ms_max));
        }
        let least_ms = spec.log_age_ms(node_ms);
        // A deadline costs a pass over the whole log, so only an age that somebody chose gets one.
        let own_ms = least_ms.filter(|_| spec.log_retention != starling_wire::LogRetention::Node);
        (least_ms, own_ms.map(|ms| ms.saturating_add(ms.max(COMPACTION_MS_MIN))))
    }

    /// What its logs lose beside their retention, by partition of a ring with this many.
    fn trims(&self, ring: u32, node_ms: u64) -> Vec<(u32, LogTrim)> {
        let (compaction_lag_ms, compaction_lag_ms_max) = self.compaction_lags(node_ms);
        // This runs for all keyspaces whenever one changes, and most have nothing to trim.
        if compaction_lag_ms.is_none() && self.starts.is_empty() {
            return Vec::new();
        }
        let trim = |partition| {
            let start = self.starts.get(&partition).copied().unwrap_or(0);
            let trim = Some(LogTrim { start, compaction_lag_ms, compaction_lag_ms_max })
                .filter(|it| *it != LogTrim::default())?;
            Some((self.partitioning(ring).ring_partition(partition), trim))
        };
        (0..self.partitions()).filter_map(trim).collect()
    }
}

impl Keyspaces {
    /// The retention of each keyspace, in a ring of this many partitions. `node_ms` is how long
    /// nodes keep their changes.
    pub fn retentions(&self, ring: u32, node_ms: u64) -> Retentions {
        let retention = |keyspace: &Keyspace| Retention {
            history: keyspace.retention(),
            log: keyspace.log_policy(),
            floor_start: keyspace.floor_start(),
            trims: keyspace.trims(ring, node_ms),
            has_quotes: keyspace.settings.name.as_str() == super::GROUPS,
        };
        self.by_id.iter().map(|(&id, keyspace)| (id, retention(keyspace))).collect()
    }

    /// Enforces the bounds that a change has just set at `stamp`, even to the values that they had.
    pub(crate) fn enforce(&mut self, change: &Change, stamp: Stamp) {
        let Some(known) = self.get(change.name()) else { return };
        let (sets_age, sets_bytes) = match change {
            // Programs create their keyspaces at each start, which sets nothing if they exist.
            Change::Create(..) if known.created == stamp => (true, true),
            Change::Alter { alteration: Alteration::Settings(settings), .. } => (
                settings.iter().any(|it| matches!(it, KeyspaceSetting::LogRetention(_))),
                settings.iter().any(|it| matches!(it, KeyspaceSetting::LogBytes(_))),
            ),
            _ => return,
        };
        let (own, mut next) = (known.own_bounds().unwrap_or_default(), Keyspace::clone(known));
        let enforced = &mut next.settings.enforced;
        enforced.age = (enforced.age || sets_age) && own.age_ms.is_some();
        enforced.bytes = (enforced.bytes || sets_bytes) && own.bytes.is_some();
        self.update(next, stamp);
    }
}

#[cfg(test)]
mod tests {
    use starling_clock::NodeId;
    use starling_wire::LogRetention::AgeMs;

    use super::*;
    use crate::keyspaces::KeyspaceSpec;

    #[test]
    fn a_bound_from_before_format_4_is_enforced_once_it_is_set_again() {
        let stamp = |ms| Stamp::new(HybridTime::new(ms, 0), NodeId(1));
        let (log_retention, log_bytes) = (AgeMs(5), Some(9));
        let settings = KeyspaceSpec { log_retention, log_bytes, ..KeyspaceSpec::named("k") };
        let (create, mut keyspaces) = (Change::Create(settings), Keyspaces::new(3));
        keyspaces.apply(&create, stamp(1), 3).unwrap();
        let mut rule_after = |change: &Change, ms| {
            keyspaces.apply(change, stamp(ms), 3).unwrap();
            keyspaces.enforce(change, stamp(ms));
            Keyspaces::decode(&keyspaces.encode()).unwrap().get("k").unwrap().log_policy().rule
        };
        let alter = |setting| Change::Alter {
            name: "k".to_owned(),
            id: None,
            alteration: Alteration::Settings(vec![setting]),
        };
        let own = LogRetention { age_ms: Some(5), bytes: Some(9) };
        let extended =
            |bytes| RetentionRule::Extended { own, enforced: LogRetention { age_ms: None, bytes } };
        assert_eq!(rule_after(&create, 2), extended(None));
        assert_eq!(
            rule_after(&alter(KeyspaceSetting::HistoryVersionsMax(Some(1))), 3),
            extended(None)
        );
        assert_eq!(rule_after(&alter(KeyspaceSetting::LogBytes(log_bytes)), 4), extended(Some(9)));
        assert_eq!(
            rule_after(&alter(KeyspaceSetting::LogRetention(log_retention)), 5),
            RetentionRule::Own(own)
        );
    }
}
