//! [`KeyspaceSpec`]: the description of a keyspace.
//!
//! `settings` validates it, `alteration` changes it, and `codec` converts it to and from the forms
//! that are sent and stored.

use starling_event::Partitioning;
use starling_storage::Ttl;
use starling_wire::codec::Text;
use starling_wire::{Ancestor, Durability, KeyspaceSettings, Level, LogRetention};

use crate::base::limits::OFFSET_MAX;

/// How a keyspace places, replicates and keeps its records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyspaceSpec {
    /// Its name.
    pub name: Text,
    /// What picks the partition of a record.
    pub kind: Kind,
    /// The number of home replicas of each key; 0 asks for the default.
    pub replication: u8,
    /// The number of partitions that may have records; 0 asks for the default.
    pub partitions: u32,
    /// The default level of writes.
    pub write_level: Level,
    /// The default level of reads.
    pub read_level: Level,
    /// The default durability of writes.
    pub durability: Durability,
    /// How its writes are ordered.
    pub writes: WriteRule,
    /// Whether it refuses all writes.
    pub is_read_only: bool,
    /// How many versions of a key it keeps.
    pub history_versions_max: Option<u32>,
    /// How long it keeps a replaced version.
    pub history_age_ms_max: Option<u64>,
    /// How long it keeps its logs.
    pub log_retention: LogRetention,
    /// How much it keeps of each log.
    pub log_bytes: Option<u64>,
    /// Whether its logs keep the last event of each key beyond their retention. Never set for a
    /// topic, which is compacted by the rules of Kafka: see [`Kind::compaction_lag_ms`].
    pub has_compacted_log: bool,
    /// Which bounds hold however little the node has stored.
    pub enforced: Enforced,
    /// The time to live of values that name none.
    pub ttl_ms: Option<u64>,
    /// The keyspaces whose logs it continues, oldest first. Empty unless one of them had fewer
    /// partitions or has lost events. Its logs then have holes.
    pub ancestors: Vec<Ancestor>,
}

/// Which writes of a keyspace are decided by the cuts of its logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteRule {
    /// Puts and deletes without a condition go straight to the replicas, and are logged afterwards.
    Plain,
    /// All writes go through the logs.
    Ordered,
    /// All writes go through the logs, and puts and deletes need a condition.
    ConditionalOnly,
}

/// What picks the partition of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Its key. The number of partitions is a power of two, and fixed.
    Keyed {
        /// If set, only the part of the key before this byte counts.
        separator: Option<u8>,
    },
    /// Its producer.
    Topic {
        /// Writes that name no partition are spread over this many; 0 until the topic is created.
        first_partitions: u32,
        /// Whether its keys can be read. Otherwise it is only a log.
        has_key_index: bool,
        /// Set if its logs are compacted: no record goes before it is this old.
        compaction_lag_ms: Option<u64>,
    },
}

/// The settings that remove records however little the node has stored. Before data format 4 none did, and an
/// upgrade must remove nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Enforced {
    /// The age of its logs.
    pub age: bool,
    /// Their size.
    pub bytes: bool,
    /// See [`starling_storage::LogTrim::compaction_lag_ms_max`].
    pub compaction_lag_ms_max: Option<u64>,
}

impl Kind {
    /// Whole keys pick the partitions.
    pub const PLAIN: Self = Self::Keyed { separator: None };

    /// A new topic without compaction.
    pub fn topic(has_key_index: bool) -> Self {
        Self::Topic { first_partitions: 0, has_key_index, compaction_lag_ms: None }
    }

    /// Whether records stay in the partitions that producers send them to.
    pub fn is_topic(self) -> bool {
        matches!(self, Self::Topic { .. })
    }

    /// Whether keys can be read.
    pub fn has_key_index(self) -> bool {
        !matches!(self, Self::Topic { has_key_index: false, .. })
    }

    /// The byte that ends partition keys.
    pub fn separator(self) -> Option<u8> {
        if let Self::Keyed { separator } = self { separator } else { None }
    }

    /// Set for a compacted topic.
    pub fn compaction_lag_ms(self) -> Option<u64> {
        if let Self::Topic { compaction_lag_ms, .. } = self { compaction_lag_ms } else { None }
    }
}

impl KeyspaceSpec {
    /// A keyspace with the default settings.
    pub fn named(name: &str) -> Self {
        KeyspaceSettings { name: name.into(), ..KeyspaceSettings::default() }.into()
    }

    /// The most ancestors that a keyspace remembers.
    pub const ANCESTORS_MAX: usize = 8;

    /// Whether all its writes go through its logs.
    pub fn is_ordered(&self) -> bool {
        self.writes != WriteRule::Plain
    }

    /// Whether it refuses puts and deletes without a condition.
    pub fn is_conditional_only(&self) -> bool {
        self.writes == WriteRule::ConditionalOnly
    }

    /// Whether it has this many partitions, or had so before it grew.
    pub fn has_had_partitions(&self, count: u32) -> bool {
        self.partitions == count || self.ancestors.iter().any(|it| it.partitions == count)
    }

    /// The number of ring partitions that it occupies. A topic's is rounded up to a power of two,
    /// and the surplus logs stay empty.
    pub fn log_count(&self) -> u32 {
        match self.kind {
            Kind::Keyed { .. } => self.partitions,
            Kind::Topic { .. } => self.partitions.checked_next_power_of_two().unwrap_or(u32::MAX),
        }
    }

    /// Its partitioning in a ring of this many partitions.
    pub fn partitioning(&self, ring: u32) -> Partitioning {
        match self.kind {
            Kind::Keyed { separator } => {
                Partitioning::new(&self.name, self.partitions, ring).with_separator(separator)
            }
            Kind::Topic { first_partitions, .. } => {
                Partitioning::of_topic(&self.name, first_partitions, self.partitions, ring)
            }
        }
    }

    /// The partition of a key, unless a producer picks another.
    pub fn partition_of(&self, key: &[u8]) -> u32 {
        self.partitioning(self.log_count()).partition_of(key)
    }

    /// How long it keeps replaced versions by default: a topic as long as its logs, others forever.
    /// `node_ms` is how long nodes keep their changes.
    pub(crate) fn default_history_ms(&self, node_ms: u64) -> Option<u64> {
        let Kind::Topic { compaction_lag_ms, .. } = self.kind else { return None };
        let is_bounded =
            compaction_lag_ms.is_some() || self.log_bytes.is_some_and(|bytes| bytes < OFFSET_MAX);
        match self.log_retention {
            LogRetention::AgeMs(ms) => Some(ms),
            LogRetention::Forever if !is_bounded => None,
            LogRetention::Forever | LogRetention::Node => Some(node_ms),
        }
    }

    /// Turns the compaction of its logs on or off. In a topic, the age of its logs becomes the time
    /// for which replaced records stay. `node_ms` is how long nodes keep their changes.
    pub(crate) fn set_compaction(&mut self, is_compacted: bool, node_ms: u64) {
        let age_ms = self.log_age_ms(node_ms).unwrap_or(node_ms);
        match &mut self.kind {
            Kind::Keyed { .. } => self.has_compacted_log = is_compacted,
            Kind::Topic { compaction_lag_ms, .. } if !is_compacted => *compaction_lag_ms = None,
            Kind::Topic { compaction_lag_ms, .. } => {
                compaction_lag_ms.get_or_insert(age_ms);
                self.log_retention = LogRetention::Forever;
                self.log_bytes = None;
                self.enforced.age = false;
                self.enforced.bytes = false;
            }
        }
    }

    /// The age of its logs in milliseconds; `None` if they are kept forever.
    pub(super) fn log_age_ms(&self, node_ms: u64) -> Option<u64> {
        match self.log_retention {
            LogRetention::Node => Some(node_ms),
            LogRetention::AgeMs(ms) => Some(ms),
            LogRetention::Forever => None,
        }
    }

    /// Describes how it differs from the `wanted` one: in kind, or else in settings, or else in
    /// time to live or compaction.
    pub fn difference(&self, wanted: &Self) -> Option<String> {
        let contrast = |label: &str, own: String, wanted: String| {
            (own != wanted).then(|| format!("{label}{own}, not {wanted}"))
        };
        // Programs that create their keyspaces at each start must still start after a growth.
        let is_met = self.has_had_partitions(wanted.partitions);
        let partitions = if is_met { self.partitions } else { wanted.partitions };
        let wanted = &Self { partitions, ..wanted.clone() };
        let pairs = self.describe_settings().into_iter().zip(wanted.describe_settings());
        let settings: Vec<_> =
            pairs.filter_map(|((label, own), (_, wanted))| contrast(label, own, wanted)).collect();
        let ttl = |spec: &Self| spec.ttl_ms.map_or(Ttl::Forever, Ttl::Ms).to_string();
        contrast("", self.describe_kind(), wanted.describe_kind())
            .or_else(|| (!settings.is_empty()).then(|| settings.join("; ")))
            .or_else(|| contrast("time to live ", ttl(self), ttl(wanted)))
            // Programs that cannot ask for compaction still start after an operator has turned it on.
            .or_else(|| {
                let lacks = wanted.has_compacted_log && !self.has_compacted_log;
                lacks.then(|| "its log is not compacted".to_owned())
            })
            .or_else(|| {
                (wanted.is_ordered() && !self.is_ordered()).then(|| "it is not ordered".to_owned())
            })
    }

    fn describe_kind(&self) -> String {
        match self.kind {
            Kind::Topic { has_key_index, compaction_lag_ms, .. } => format!(
                "a topic of {} partitions{}{}",
                self.partitions,
                if has_key_index { "" } else { " without a key index" },
                compaction_lag_ms.map_or_default(|ms| format!(", compacted after {ms} ms")),
            ),
            Kind::Keyed { separator: Some(separator) } => {
                format!("placed by what precedes {:?}", char::from(separator))
            }
            Kind::Keyed { separator: None } => "placed by whole keys".to_owned(),
        }
    }

    fn describe_settings(&self) -> Vec<(&'static str, String)> {
        let level = |level| match level {
            Level::Count(count) => count.to_string(),
            level => format!("{level:?}").to_uppercase(),
        };
        let most =
            |most: Option<u64>| most.map_or_else(|| "all".to_owned(), |most| most.to_string());
        let log = match self.log_retention {
            LogRetention::Node => "as long as each node keeps its changes".to_owned(),
            LogRetention::AgeMs(ms) => format!("for {ms} ms"),
            LogRetention::Forever => "for ever".to_owned(),
        };
        vec![
            ("replicas: ", self.replication.to_string()),
            ("partitions: ", self.partitions.to_string()),
            ("write level ", level(self.write_level)),
            ("read level ", level(self.read_level)),
            ("durability ", format!("{:?}", self.durability)),
            (
                "writes: ",
                if self.is_conditional_only() { "conditional only" } else { "any" }.to_owned(),
            ),
            ("versions kept: ", most(self.history_versions_max.map(u64::from))),
            ("logs kept ", log),
            ("bytes of each log kept: ", most(self.log_bytes)),
            ("milliseconds of history kept: ", most(self.history_age_ms_max)),
        ]
    }
}
