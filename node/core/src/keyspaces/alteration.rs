//! [`Alteration`]: a change to an existing keyspace.
//!
//! Invariants:
//!
//! - An alteration that is refused or repeated changes nothing.
//! - A topic never loses partitions, and the start of a log never moves back.

use starling_clock::Stamp;
use starling_storage::KeyspaceId;
use starling_wire::{KeyspaceSetting, RingEdit};

use super::{
    Capacity, Keyspace, KeyspaceSpec, Keyspaces, Kind, RingChange, WriteRule, seal, system,
};
use crate::base::error::Refusal;
use crate::base::limits::{OFFSET_MAX, STARTS_MAX};

/// A change to an existing keyspace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Alteration {
    /// Change these settings together. A new number of replicas begins a change of the ring.
    Settings(Vec<KeyspaceSetting>),
    /// Set [`KeyspaceSpec::ttl_ms`].
    Ttl(Option<u64>),
    /// Refuse to drop it, or no longer.
    Protect(bool),
    /// Give a topic this many partitions.
    Grow(u32),
    /// Compact a topic, or no longer.
    Compact {
        /// See [`Kind::compaction_lag_ms`].
        lag_ms: Option<u64>,
        /// The bound of its history, unless it has one.
        history_ms: u64,
    },
    /// Keep the last event of each key beyond the retention of the logs, or no longer.
    CompactLog {
        /// Whether to keep them.
        is_compacted: bool,
        /// How long nodes keep their changes.
        node_ms: u64,
    },
    /// Set [`super::Enforced::compaction_lag_ms_max`].
    CompactWithin(Option<u64>),
    /// Let the log of this partition begin at this offset.
    DeleteRecords(u32, u64),
    /// Refuse all writes, or no longer.
    ReadOnly(bool),
    /// Put all writes through the logs. `false` only checks that the keyspace is not ordered.
    Ordered(bool),
    /// Make it ordered and refuse writes without a condition, or accept those again.
    ConditionalOnly(bool),
}

impl Alteration {
    /// Whether it may begin a seal, for whose end its client waits.
    pub(crate) fn may_seal(&self) -> bool {
        matches!(self, Self::ReadOnly(true) | Self::Ordered(true) | Self::ConditionalOnly(true))
    }

    /// The number of replicas that it asks for.
    pub(super) fn replication(&self) -> Option<u8> {
        let Self::Settings(changes) = self else { return None };
        changes.iter().rev().find_map(|change| match change {
            KeyspaceSetting::Replication(n) => Some(*n),
            _ => None,
        })
    }
}

impl KeyspaceSpec {
    /// Applies changes, except to the number of replicas, and validates the result.
    fn altered(&self, changes: &[KeyspaceSetting]) -> Result<Self, Refusal> {
        let mut altered = self.clone();
        for &change in changes {
            match change {
                KeyspaceSetting::Replication(_) => {}
                KeyspaceSetting::WriteLevel(level) => altered.write_level = level,
                KeyspaceSetting::ReadLevel(level) => altered.read_level = level,
                KeyspaceSetting::Durability(durability) => altered.durability = durability,
                KeyspaceSetting::HistoryVersionsMax(most) => altered.history_versions_max = most,
                KeyspaceSetting::HistoryAgeMsMax(most) => altered.history_age_ms_max = most,
                KeyspaceSetting::LogRetention(retention) => altered.log_retention = retention,
                KeyspaceSetting::LogBytes(bytes) => altered.log_bytes = bytes,
            }
        }
        altered.check()?;
        Ok(altered)
    }

    /// The change that follows from these: a topic's history is as long as its logs, unless it was
    /// given another length. `node_ms` is how long nodes keep their changes.
    pub(crate) fn implied_change(
        &self,
        changes: &[KeyspaceSetting],
        node_ms: u64,
    ) -> Option<KeyspaceSetting> {
        let before = self.default_history_ms(node_ms);
        let after = self.altered(changes).ok()?.default_history_ms(node_ms);
        let is_named = changes.iter().any(|it| matches!(it, KeyspaceSetting::HistoryAgeMsMax(_)));
        let follows = !is_named && self.history_age_ms_max == before;
        (follows && before != after).then_some(KeyspaceSetting::HistoryAgeMsMax(after))
    }
}

impl Keyspaces {
    /// Alters the keyspace with this name, and with this id if there is one.
    pub(super) fn alter(
        &mut self,
        capacity: Capacity,
        (name, id): (&str, Option<KeyspaceId>),
        alteration: &Alteration,
        stamp: Stamp,
    ) -> Result<(), Refusal> {
        let known = match id {
            Some(id) => self.get_named(name, id).ok_or(Refusal::KeyspaceDropped),
            None => self.get(name).ok_or_else(|| Refusal::KeyspaceUnknown { name: name.into() }),
        }?;
        // A restore deletes records before clients see them.
        let is_restore =
            known.is_restoring() && matches!(alteration, Alteration::DeleteRecords(..));
        if !known.is_live() && !is_restore {
            return Err(Refusal::KeyspaceDropped);
        }
        let rule = known.settings.writes;
        let altered = match (alteration, rule) {
            (&Alteration::ReadOnly(is_read_only), _) => {
                self.with_access(known, is_read_only, stamp)
            }
            (Alteration::Ordered(true), WriteRule::Plain)
            | (Alteration::ConditionalOnly(false), WriteRule::ConditionalOnly) => {
                seal::with_rule(known, WriteRule::Ordered, stamp)
            }
            (Alteration::Ordered(false), _) => seal::with_rule(known, WriteRule::Plain, stamp),
            (Alteration::ConditionalOnly(true), _) => {
                seal::with_rule(known, WriteRule::ConditionalOnly, stamp)
            }
            _ => self.altered(known, alteration),
        }?;
        let before = self.target_replication(known);
        let replication = alteration.replication().unwrap_or(before);
        if let Alteration::Settings(_) = alteration {
            KeyspaceSpec { replication, ..altered.settings.clone() }.check()?;
        }
        if replication == before {
            self.update(altered, stamp);
            return Ok(());
        }
        let mut next = self.clone();
        next.update(altered, stamp);
        let edit = RingEdit::Replication { keyspace: name.into(), replication };
        // The first protocol has no code for refusals of the ring.
        next.change_ring(capacity, &RingChange::Edit { edit, deaths: None }, stamp)
            .map_err(|why| Refusal::Replication(why.to_string()))?;
        *self = next;
        Ok(())
    }

    /// What an alteration makes of a keyspace at once.
    fn altered(&self, known: &Keyspace, alteration: &Alteration) -> Result<Keyspace, Refusal> {
        let refuse = |why: &str| {
            Err(Refusal::Lifecycle(format!("keyspace {:?} {why}", known.settings.name.0)))
        };
        let mut next = known.clone();
        let spec = &mut next.settings;
        match (alteration, &mut spec.kind) {
            (Alteration::Settings(changes), _) => {
                *spec = known.settings.altered(changes)?;
                system::check_change(&known.settings, spec)?;
            }
            (Alteration::Ttl(Some(_)), _) if known.is_index() => {
                return refuse("is an index, whose entries must not expire");
            }
            (&Alteration::Ttl(ttl_ms), _) => {
                known.settings.check_ttl(ttl_ms)?;
                spec.ttl_ms = ttl_ms;
            }
            (&Alteration::CompactLog { is_compacted, node_ms }, _) => {
                spec.set_compaction(is_compacted, node_ms);
                spec.check()?;
                spec.check_kind()?;
            }
            // The caller has handled these wherever they change something.
            (
                Alteration::ReadOnly(_) | Alteration::Ordered(_) | Alteration::ConditionalOnly(_),
                _,
            ) => {}
            (&Alteration::Protect(is_protected), _) => next.lifecycle.is_protected = is_protected,
            (&Alteration::DeleteRecords(partition, before), _) => {
                if known.partitions() <= partition || OFFSET_MAX < before {
                    return refuse("has no such partition or offset");
                }
                if known.starts.get(&partition).copied().unwrap_or(0) < before {
                    next.starts.insert(partition, before);
                }
                let all: usize = self.by_id.values().map(|it| it.starts.len()).sum();
                if STARTS_MAX <= all && known.starts.len() < next.starts.len() {
                    return refuse(
                        "cannot lose records: the cluster has 3,072 partitions with deleted records. Shorten its retention instead",
                    );
                }
            }
            (_, Kind::Keyed { .. }) => {
                return refuse("is no topic: it places records by their keys");
            }
            (&Alteration::Grow(count), _) => {
                if count < spec.partitions {
                    return refuse("has more partitions already");
                }
                if count != spec.partitions
                    && self.ring().is_some_and(|ring| ring.target().is_some())
                {
                    return refuse(
                        "cannot grow while the ring changes: try again once that has ended",
                    );
                }
                spec.partitions = count;
            }
            (&Alteration::CompactWithin(ms), _) => spec.enforced.compaction_lag_ms_max = ms,
            (
                &Alteration::Compact { lag_ms, history_ms },
                Kind::Topic { compaction_lag_ms, .. },
            ) => {
                let begins = compaction_lag_ms.is_none() && lag_ms.is_some();
                *compaction_lag_ms = lag_ms;
                spec.history_age_ms_max = spec.history_age_ms_max.or(begins.then_some(history_ms));
            }
        }
        Ok(next)
    }
}

#[cfg(test)]
mod tests {
    use starling_clock::{HybridTime, NodeId};
    use starling_storage::{LogRetention, RetentionRule};
    use starling_wire::{KeyspaceSettings, Layout, Topic};

    use super::*;
    use crate::keyspaces::Change;

    fn stamp(ms: u64) -> Stamp {
        Stamp::new(HybridTime::new(ms, 0), NodeId(1))
    }

    fn create(keyspaces: &mut Keyspaces, layout: Layout) -> Result<(), Refusal> {
        let settings = KeyspaceSettings { name: "t".into(), ..KeyspaceSettings::default() };
        let spec = KeyspaceSpec::from_request(settings, layout, None, 3)?;
        keyspaces.apply(&Change::Create(spec), stamp(1), 3)
    }

    fn alter(keyspaces: &mut Keyspaces, alteration: Alteration) -> Result<(), Refusal> {
        let id = keyspaces.get("t").unwrap().id;
        keyspaces.apply(&Change::Alter { name: "t".into(), id: Some(id), alteration }, stamp(2), 3)
    }

    #[test]
    fn a_topic_only_grows_and_its_logs_only_begin_later() {
        let (mut keyspaces, topic) =
            (Keyspaces::new(3), |count| Layout { separator: None, topic: Some(Topic::new(count)) });
        create(&mut keyspaces, topic(3)).unwrap();
        create(&mut keyspaces, topic(3)).unwrap();
        assert!(matches!(create(&mut keyspaces, topic(4)), Err(Refusal::KeyspaceExists { .. })));
        for refused in [
            Alteration::Grow(2),
            Alteration::DeleteRecords(3, 1),
            Alteration::DeleteRecords(0, u64::MAX),
        ] {
            assert!(alter(&mut keyspaces, refused.clone()).is_err(), "{refused:?}");
        }
        let compact = Alteration::Compact { lag_ms: Some(5), history_ms: 6 };
        for taken in [
            Alteration::Grow(9),
            Alteration::DeleteRecords(8, 70),
            Alteration::DeleteRecords(8, 7),
            compact,
        ] {
            alter(&mut keyspaces, taken).unwrap();
        }
        let known = keyspaces.get("t").unwrap();
        assert_eq!(
            (known.partitions(), known.settings.log_count(), &known.starts),
            (9, 16, &[(8, 70)].into())
        );
        assert_eq!(known.settings.history_age_ms_max, Some(6));
        assert_eq!(Keyspaces::decode(&keyspaces.encode()), Some(keyspaces));
    }

    #[test]
    fn a_compacted_log_loses_only_replaced_events_and_has_no_bound_of_size() {
        let compact = |is_compacted| Alteration::CompactLog { is_compacted, node_ms: 7000 };
        let set = |setting| Alteration::Settings(vec![setting]);
        let kept = |keyspaces: &Keyspaces| {
            let retention = keyspaces.retentions(64, 7000).remove(&keyspaces.get("t").unwrap().id);
            let retention = retention.unwrap();
            (retention.log.rule, retention.trims.first().and_then(|it| it.1.compaction_lag_ms))
        };
        let unbounded = RetentionRule::Own(LogRetention::default());
        for topic in [None, Some(Topic::new(2))] {
            let mut keyspaces = Keyspaces::new(3);
            create(&mut keyspaces, Layout { separator: None, topic }).unwrap();
            alter(&mut keyspaces, compact(true)).unwrap();
            assert_eq!(kept(&keyspaces), (unbounded, Some(7000)));
            assert_eq!(Keyspaces::decode(&keyspaces.encode()), Some(keyspaces));
        }
        let mut keyspaces = Keyspaces::new(3);
        create(&mut keyspaces, Layout::default()).unwrap();
        alter(&mut keyspaces, compact(true)).unwrap();
        assert!(alter(&mut keyspaces, set(KeyspaceSetting::LogBytes(Some(9)))).is_err());
        let short = KeyspaceSetting::LogRetention(starling_wire::LogRetention::AgeMs(5));
        alter(&mut keyspaces, set(short)).unwrap();
        assert_eq!(kept(&keyspaces), (unbounded, Some(5)));
        alter(&mut keyspaces, compact(false)).unwrap();
        assert_eq!(kept(&keyspaces).1, None);
        assert_ne!(kept(&keyspaces).0, unbounded);
    }

    #[test]
    fn a_separator_is_punctuation_and_no_topic_has_one() {
        for (separator, topic) in [(b'a', None), (0, None), (b'#', Some(Topic::new(1)))] {
            let refused =
                create(&mut Keyspaces::new(3), Layout { separator: Some(separator), topic });
            assert!(matches!(refused, Err(Refusal::KeyspaceSettingsInvalid(_))));
        }
        let mut keyspaces = Keyspaces::new(3);
        create(&mut keyspaces, Layout { separator: Some(b'#'), topic: None }).unwrap();
        assert!(alter(&mut keyspaces, Alteration::Grow(32)).is_err());
        assert_eq!(Keyspaces::decode(&keyspaces.encode()), Some(keyspaces));
    }
}
