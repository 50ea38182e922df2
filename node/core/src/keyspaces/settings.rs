//! The rules for the settings of a keyspace: their defaults, their valid values, and how many
//! replicas a level needs.

use starling_ring::PARTITIONS_MAX;
use starling_storage::TTL_MS_MAX;
use starling_wire::{KEYSPACE_NAME_SIZE_MAX, Level};

use super::{DEFAULT_PARTITIONS, KeyspaceSpec, Kind, WriteRule, default_replication, is_system};
use crate::base::error::Refusal;
use crate::base::limits::REPLICATION_MAX;
use crate::base::quorum::{Homes, Quorum};

/// How many of `replication` replicas a level needs; 0 for [`Level::Any`].
pub fn needed(level: Level, replication: u8) -> u8 {
    match level {
        Level::One => 1,
        Level::Two => 2,
        Level::Quorum => replication / 2 + 1,
        Level::All => replication,
        Level::Count(count) => count,
        Level::Any => 0,
    }
}

/// The quorum of `homes` that a level needs; one replica of each ring for [`Level::Any`].
pub fn quorum(level: Level, homes: Homes) -> Quorum {
    if homes.is_lost() {
        return Quorum::new(Homes::default(), 1);
    }
    Quorum::of(homes, |replicas| {
        needed(level, u8::try_from(replicas).unwrap_or(u8::MAX)).max(1).into()
    })
}

/// Follows the name of a keyspace in that of the topic with its events in Debezium's envelopes.
pub const ENVELOPES_SUFFIX: &str = ".debezium";

/// Checks a keyspace's name: the rules are those of Kafka's topics.
///
/// # Errors
/// [`Refusal::KeyspaceNameInvalid`].
pub fn check_name(name: &str) -> Result<(), Refusal> {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let fits = (1..=KEYSPACE_NAME_SIZE_MAX).contains(&name.len()) && name != "." && name != "..";
    if fits && name.bytes().all(allowed) { Ok(()) } else { Err(Refusal::KeyspaceNameInvalid) }
}

impl KeyspaceSpec {
    /// Fills in the defaults for a cluster of this many members, and validates the result, except
    /// for the [time to live](Self::check_ttl).
    ///
    /// # Errors
    /// A [`Refusal`] that says what is wrong.
    pub fn complete(mut self, members: usize) -> Result<Self, Refusal> {
        if self.replication == 0 {
            self.replication = default_replication(members);
        }
        if self.partitions == 0 {
            self.partitions = DEFAULT_PARTITIONS;
        }
        if let Kind::Topic { first_partitions, .. } = &mut self.kind
            && *first_partitions == 0
        {
            *first_partitions = self.partitions;
        }
        self.check()?;
        let fits = usize::from(self.replication) <= members;
        require(fits, "replication is more than the cluster has members")?;
        self.check_kind()?;
        Ok(self)
    }

    /// Sets the number of replicas, and lowers the levels that would need more.
    pub(crate) fn force_replication(&mut self, replication: u8) {
        self.replication = replication;
        for level in [&mut self.write_level, &mut self.read_level] {
            if replication < needed(*level, replication) {
                *level = Level::All;
            }
        }
        let majority = needed(Level::Quorum, replication);
        if self.writes == WriteRule::Ordered && majority < needed(self.write_level, replication) {
            self.write_level = Level::Quorum;
        }
    }

    /// Checks the settings that every kind has, whatever the cluster.
    pub(super) fn check(&self) -> Result<(), Refusal> {
        check_name(&self.name)?;
        let n = self.replication;
        let within = |level| (1..=n).contains(&needed(level, n));
        require((1..=REPLICATION_MAX).contains(&n), "replication is from 1 to 16")?;
        require(
            self.log_count().is_power_of_two() && self.log_count() <= PARTITIONS_MAX,
            "the number of partitions is a power of two, at most as many as the ring has",
        )?;
        require(
            self.write_level == Level::Any || within(self.write_level),
            "the write level asks for more replicas than there are, or for none",
        )?;
        require(
            self.read_level != Level::Any && within(self.read_level),
            "the read level asks for more replicas than there are, or for none, or is ANY",
        )?;
        require(
            self.writes != WriteRule::Ordered
                || needed(self.write_level, n) <= needed(Level::Quorum, n),
            "an ordered keyspace writes to a majority of its replicas: set the write level to quorum",
        )?;
        require(
            self.history_versions_max != Some(0),
            "a history of no versions: the newest always stays",
        )?;
        self.check_compaction()
    }

    /// Checks that its retention allows for its compaction.
    ///
    /// # Errors
    /// [`Refusal::KeyspaceSettingsInvalid`].
    pub fn check_compaction(&self) -> Result<(), Refusal> {
        require(
            !self.has_compacted_log || self.log_bytes.is_none(),
            "a compacted log keeps every key, so its size cannot be bounded",
        )
    }

    pub(super) fn check_kind(&self) -> Result<(), Refusal> {
        match self.kind {
            Kind::Keyed { separator } => check_separator(separator),
            Kind::Topic { .. } => {
                require(!self.is_conditional_only(), "a topic cannot be conditional-only")?;
                require(!self.is_ordered(), "a topic cannot be ordered")
            }
        }?;
        require(
            !self.has_compacted_log || !(self.kind.is_topic() || is_system(&self.name)),
            "the logs of the cluster's own keyspaces cannot be compacted",
        )?;
        require(
            self.kind == Kind::PLAIN || !is_system(&self.name),
            "the cluster's own keyspaces place records by their keys",
        )
    }

    /// Checks that it can have this time to live.
    ///
    /// # Errors
    /// [`Refusal::KeyspaceSettingsInvalid`].
    pub fn check_ttl(&self, ttl_ms: Option<u64>) -> Result<(), Refusal> {
        let Some(ms) = ttl_ms else { return Ok(()) };
        require(is_ttl(ms), "a time to live is from 1 ms to 36,500 days")?;
        require(
            self.kind.has_key_index(),
            "a topic without a key index has no values that could expire: shorten its retention instead",
        )?;
        require(!is_system(&self.name), "the cluster's own keyspaces have no time to live")
    }
}

pub(super) fn check_separator(separator: Option<u8>) -> Result<(), Refusal> {
    let is_valid = separator.is_none_or(|it| it.is_ascii_punctuation());
    require(is_valid, "a key separator is one ASCII punctuation mark")
}

pub(super) fn is_ttl(ms: u64) -> bool {
    (1..=TTL_MS_MAX).contains(&ms)
}

/// Refuses settings that break a rule.
pub(crate) fn require(holds: bool, rule: &'static str) -> Result<(), Refusal> {
    if holds { Ok(()) } else { Err(Refusal::KeyspaceSettingsInvalid(rule)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_rule_refuses() {
        let good = KeyspaceSpec { replication: 3, partitions: 16, ..KeyspaceSpec::named("a") };
        assert_eq!(good.check(), Ok(()));
        for name in ["", ".", "..", "a b", "é", "a/b", &"x".repeat(250)] {
            let settings = KeyspaceSpec { name: name.into(), ..good.clone() };
            assert_eq!(settings.check(), Err(Refusal::KeyspaceNameInvalid), "{name:?}");
        }
        let wrong = [
            KeyspaceSpec { replication: 0, ..good.clone() },
            KeyspaceSpec { replication: 17, ..good.clone() },
            KeyspaceSpec { write_level: Level::Count(4), ..good.clone() },
            KeyspaceSpec { write_level: Level::Count(0), ..good.clone() },
            KeyspaceSpec { read_level: Level::Any, ..good.clone() },
            KeyspaceSpec { replication: 1, read_level: Level::Two, ..good.clone() },
            KeyspaceSpec { history_versions_max: Some(0), ..good.clone() },
            KeyspaceSpec { partitions: 0, ..good.clone() },
            KeyspaceSpec { partitions: 48, ..good.clone() },
            KeyspaceSpec { partitions: 2 * PARTITIONS_MAX, ..good.clone() },
        ];
        for settings in wrong {
            let refused = settings.check();
            assert!(matches!(refused, Err(Refusal::KeyspaceSettingsInvalid(_))), "{settings:?}");
        }
    }
}
