//! [`KeyspaceFacts`]: what checkers need to know of a keyspace.

use starling_clock::NodeId;
use starling_core::groups::records::GROUPS;
use starling_event::Partitioning;
use starling_ring::{Epoch, Partition, ReplicationFactor, RoutingTable};
use starling_storage::{Config, HistoryRetention, KeyspaceId};
use starling_wire::{Durability, KeyspaceSettings, Level, LogRetention};

/// The least that a keyspace's settings let its logs keep, at any time of the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogPromise {
    /// An event may go at this age, in milliseconds.
    pub age_ms: u64,
    /// It must go soon after this one.
    pub age_ms_max: Option<u64>,
    /// It may go once this many bytes follow it.
    pub bytes: Option<u64>,
    /// The keyspace has had no bounds of its own.
    pub is_default: bool,
}

impl LogPromise {
    /// That of these settings.
    pub fn new(age: LogRetention, bytes: Option<u64>) -> Self {
        let is_default = (age, bytes) == (LogRetention::Node, None);
        let age_ms_max = match age {
            LogRetention::AgeMs(ms) => Some(ms),
            _ => is_default.then(|| Config::default().change_age_ms_max),
        };
        Self { age_ms: age_ms_max.unwrap_or(u64::MAX), age_ms_max, bytes, is_default }
    }

    /// Its age was set before data format 4, and removes nothing that the default would keep.
    pub(crate) fn extend_age(&mut self) {
        self.age_ms = self.age_ms.max(Config::default().change_age_ms_max);
        self.age_ms_max = self.age_ms_max.map(|ms| ms.max(self.age_ms));
    }

    /// Allows whatever `other` does too.
    pub fn weaken(&mut self, other: Self) {
        self.age_ms = self.age_ms.min(other.age_ms);
        self.age_ms_max = self.age_ms_max.zip(other.age_ms_max).map(|(own, other)| own.max(other));
        self.bytes = self.bytes.into_iter().chain(other.bytes).min();
        self.is_default |= other.is_default;
    }
}

/// A keyspace of the run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyspaceFacts {
    /// Its id in events.
    pub id: KeyspaceId,
    /// Number of replicas, in the latest epoch.
    pub replication: u8,
    /// Default level of writes.
    pub write_level: Level,
    /// Default level of reads.
    pub read_level: Level,
    /// Default durability of writes.
    pub durability: Durability,
    /// Its history retention.
    pub retention: HistoryRetention,
    /// What its logs keep.
    pub log: LogPromise,
    /// How it is partitioned.
    pub partitioning: Partitioning,
    /// Home replicas of each partition of the ring, by partition number, in the latest epoch.
    pub homes: Vec<Vec<NodeId>>,
    /// Others write to it than the clients whose operations are recorded.
    pub has_other_writers: bool,
}

impl KeyspaceFacts {
    /// Resolves `settings` on this ring.
    ///
    /// # Panics
    /// If a keyspace cannot have that many replicas.
    pub fn new(epoch: &Epoch, settings: &KeyspaceSettings, id: KeyspaceId) -> Self {
        let factor = ReplicationFactor::new(settings.replication).expect("1 to 5");
        let table = RoutingTable::new(epoch, factor);
        let partitions = 0..epoch.partitions().count();
        Self {
            id,
            replication: settings.replication,
            write_level: settings.write_level,
            read_level: settings.read_level,
            durability: settings.durability,
            retention: HistoryRetention {
                versions_max: settings.history_versions_max,
                age_ms_max: settings.history_age_ms_max,
            },
            log: LogPromise::new(settings.log_retention, settings.log_bytes),
            partitioning: Partitioning::new(
                &settings.name,
                settings.partitions,
                epoch.partitions().count(),
            ),
            homes: partitions.map(|it| table.preference_list(Partition(it)).to_vec()).collect(),
            has_other_writers: settings.name.0 == GROUPS,
        }
    }

    /// Whether retention keeps every event; only tombstones, and what they hide, may be dropped.
    pub fn keeps_all(&self) -> bool {
        self.retention == HistoryRetention::default()
    }
}
