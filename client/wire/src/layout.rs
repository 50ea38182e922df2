//! [`Layout`]: how a keyspace places and keeps its records, beyond its settings.

use bincode::{BorrowDecode, Encode};
use starling_event::Partitioning;

use crate::KeyspaceSettings;

/// What [`KeyspaceSettings`] has no room for. The default places records by their whole keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Layout {
    /// What a key has before this byte picks its partition. It is ASCII punctuation, and a topic has
    /// none.
    pub separator: Option<u8>,
    /// Set if records stay in the partitions that producers send them to.
    pub topic: Option<Topic>,
}

/// A keyspace as Kafka's clients create it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Topic {
    /// The number of its partitions; when it is created, 0 means the default.
    /// [`KeyspaceSettings::partitions`] is the next power of two, and the logs beyond stay empty.
    pub partitions: u32,
    /// How many it began with: writes that name no partition are spread over those. Ignored when it
    /// is created.
    pub first_partitions: u32,
    /// Whether its keys can be read. Otherwise it is only a log.
    pub has_key_index: bool,
    /// Set if its kept logs are compacted: no record goes before it is this old, in milliseconds.
    pub compaction_lag_ms: Option<u64>,
}

impl Topic {
    /// A topic with a key index and without compaction.
    #[must_use]
    pub fn new(partitions: u32) -> Self {
        Self {
            partitions,
            first_partitions: partitions,
            has_key_index: true,
            compaction_lag_ms: None,
        }
    }
}

impl Layout {
    /// The number of partitions that may have records.
    #[must_use]
    pub fn partitions(&self, settings: &KeyspaceSettings) -> u32 {
        self.topic.map_or(settings.partitions, |topic| topic.partitions)
    }

    /// Whether the keys of the keyspace can be read.
    #[must_use]
    pub fn has_key_index(&self) -> bool {
        self.topic.is_none_or(|topic| topic.has_key_index)
    }

    /// Whether its numbers fit to those of the settings.
    #[must_use]
    pub fn fits(&self, settings: &KeyspaceSettings) -> bool {
        self.topic.is_none_or(|Topic { partitions, first_partitions, .. }| {
            (1..=partitions).contains(&first_partitions)
                && partitions.checked_next_power_of_two() == Some(settings.partitions)
        })
    }

    /// The partitioning of a keyspace with these settings, in a ring of this many partitions.
    ///
    /// # Panics
    /// If the keyspace cannot exist in such a ring, or the layout does not [fit](Self::fits).
    #[must_use]
    pub fn partitioning(&self, settings: &KeyspaceSettings, ring: u32) -> Partitioning {
        match self.topic {
            Some(it) => {
                Partitioning::of_topic(&settings.name, it.first_partitions, it.partitions, ring)
            }
            None => Partitioning::new(&settings.name, settings.partitions, ring)
                .with_separator(self.separator),
        }
    }
}
