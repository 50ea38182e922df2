//! The settings that say how long a topic is kept as those of its keyspace, and back.
//!
//! Kafka's clients cannot turn on the compaction of a keyspace that is not a topic. Kafka Connect
//! insists that its topics say `cleanup.policy=compact`, so that is also what such a keyspace's log
//! without any bound is called.

use starling_core::keyspaces::{KeyspaceSpec, Kind};
use starling_wire::LogRetention;

use super::Own;
use super::catalog::{POLICY, RETENTION_BYTES, RETENTION_MS, items};

/// The settings that this is about.
pub(super) const NAMES: [&str; 3] = [POLICY, RETENTION_MS, RETENTION_BYTES];
/// A bound that no log reaches. It tells a topic that deletes nothing from one that is compacted.
const UNREACHED_BYTES: u64 = 1 << 62;

/// How much of its logs a keyspace keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Retention {
    pub(super) age: LogRetention,
    pub(super) bytes: Option<u64>,
    /// `None` if it is not a topic.
    is_compacted: Option<bool>,
}

/// Whether a topic with these settings has this policy, perhaps beside another.
pub(super) fn has_policy(own: &Own, policy: &str) -> bool {
    items(own.get(POLICY).map_or("delete", String::as_str)).any(|word| word == policy)
}

impl Retention {
    pub(super) fn of_keyspace(spec: &KeyspaceSpec) -> Self {
        if spec.has_compacted_log {
            return Self { age: LogRetention::Forever, bytes: None, is_compacted: None };
        }
        let is_compacted = spec.kind.is_topic().then(|| spec.kind.compaction_lag_ms().is_some());
        Self { age: spec.log_retention, bytes: spec.log_bytes, is_compacted }
    }

    /// What a topic with these settings keeps.
    pub(super) fn of_topic(own: &Own, kind: Kind) -> Self {
        let is_compacted = kind.is_topic().then(|| has_policy(own, "compact"));
        // As in Kafka, only the policy `delete` loses a key to a bound.
        if !has_policy(own, "delete") {
            let bytes = (!has_policy(own, "compact")).then_some(UNREACHED_BYTES);
            return Self { age: LogRetention::Forever, bytes, is_compacted };
        }
        // The only negative value is -1: no bound.
        let bound = |name| own.get(name).map(|value| value.parse::<u64>().ok());
        let bytes = bound(RETENTION_BYTES).flatten();
        match bound(RETENTION_MS) {
            None => Self { age: LogRetention::Node, bytes, is_compacted },
            Some(Some(ms)) => Self { age: LogRetention::AgeMs(ms), bytes, is_compacted },
            Some(None) => Self {
                age: LogRetention::Forever,
                bytes: bytes.or(Some(UNREACHED_BYTES)),
                is_compacted,
            },
        }
    }

    /// The fewest settings with which a topic keeps this much.
    pub(super) fn to_own(self) -> Own {
        // Kafka's numbers have a sign.
        let number = |it: u64| it.min(i64::MAX.cast_unsigned()).to_string();
        let is_unbounded = (self.age, self.bytes) == (LogRetention::Forever, None);
        if is_unbounded && self.is_compacted != Some(false) {
            return [(POLICY.to_owned(), "compact".to_owned())].into();
        }
        let policy =
            (self.is_compacted == Some(true)).then(|| (POLICY, "compact,delete".to_owned()));
        let age = match self.age {
            LogRetention::Node => None,
            LogRetention::AgeMs(ms) => Some((RETENTION_MS, number(ms))),
            LogRetention::Forever => Some((RETENTION_MS, "-1".to_owned())),
        };
        let bytes = self.bytes.filter(|bytes| *bytes != UNREACHED_BYTES);
        let bytes = bytes.map(|bytes| (RETENTION_BYTES, number(bytes)));
        [policy, age, bytes]
            .into_iter()
            .flatten()
            .map(|(name, value)| (name.to_owned(), value))
            .collect()
    }

    /// What `retention.ms` is if it was not set, at a node that keeps its changes this long.
    pub(super) fn default_ms(self, node_ms: u64) -> String {
        // A bound of its own size frees a log from the node's age.
        let is_free = self.age == LogRetention::Forever || self.bytes.is_some();
        if is_free { "-1".to_owned() } else { node_ms.to_string() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_are_kept_as_their_settings_say() {
        let kept = |settings: &[(&str, &str)]| {
            let own = settings.iter().map(|it| (it.0.to_owned(), it.1.to_owned())).collect();
            let retention = Retention::of_topic(&own, Kind::PLAIN);
            assert_eq!(Retention::of_topic(&retention.to_own(), Kind::PLAIN), retention);
            (retention.age, retention.bytes)
        };
        let (hour, size) = ((RETENTION_MS, "3600000"), (RETENTION_BYTES, "9"));
        let (an_hour, for_ever) = (LogRetention::AgeMs(3_600_000), LogRetention::Forever);
        assert_eq!(kept(&[("compression.type", "producer")]), (LogRetention::Node, None));
        assert_eq!(kept(&[size]), (LogRetention::Node, Some(9)));
        assert_eq!(kept(&[(RETENTION_MS, "-1")]), (for_ever, Some(UNREACHED_BYTES)));
        assert_eq!(kept(&[hour, (RETENTION_BYTES, "-1")]), (an_hour, None));
        assert_eq!(kept(&[(POLICY, "compact"), hour, size]), (for_ever, None));
        assert_eq!(kept(&[(POLICY, "compact, delete"), hour, size]), (an_hour, Some(9)));
        assert_eq!(kept(&[(POLICY, ""), hour]), (for_ever, Some(UNREACHED_BYTES)));
    }
}
