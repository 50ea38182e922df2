//! [`KeyspaceFacts`]: what checkers need to know of a keyspace.

use starling_clock::NodeId;
use starling_core::groups::records::GROUPS;
use starling_event::Partitioning;
use starling_ring::{Epoch, Partition, ReplicationFactor, RoutingTable};
use starling_storage::{HistoryRetention, KeyspaceId};
use starling_wire::{Durability, KeyspaceSettings, Level, LogRetention};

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
    /// Its logs keep each event for at least this many milliseconds, whatever the change logs drop.
    pub log_kept_ms: u64,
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
            log_kept_ms: match (settings.log_retention, settings.log_bytes) {
                (LogRetention::Forever, None) => u64::MAX,
                (LogRetention::AgeMs(age_ms), None) => age_ms,
                _ => 0,
            },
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
