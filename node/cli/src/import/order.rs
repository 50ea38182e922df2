//! [`Order`]: which rows of an import are written one after the other.

use starling_client::KeyspaceDefinition;
use xxhash_rust::xxh3::xxh3_64;

use crate::rows::Row;

/// See the module documentation.
pub(super) enum Order {
    /// Those of a key.
    Key,
    /// Those of a partition of this keyspace, whose consumers then get them in file order.
    Partition(KeyspaceDefinition),
}

impl Order {
    /// `has_records`: the rows come from a topic.
    pub(super) fn new(target: &KeyspaceDefinition, has_records: bool) -> Self {
        if has_records || target.is_topic() { Self::Partition(target.clone()) } else { Self::Key }
    }

    /// Keeps a record without a key in its partition of a topic. Keys pick partitions, so this adds
    /// a number to the one that was made up for it, until that picks the right one.
    pub(super) fn place(&self, row: &mut Row) {
        let (Self::Partition(target), Some(partition)) = (self, row.keyless_in) else { return };
        let Some(topic) = target.layout().topic else { return };
        let (name, mut tries) = (row.key.clone(), 0_u64);
        // No key picks a partition that the topic has gained.
        while target.partition_of(&row.key) != partition % topic.first_partitions {
            tries += 1;
            row.key = [&name[..], format!("/{tries}").as_bytes()].concat().into();
        }
    }

    /// The same number for rows that must not overtake each other.
    pub(super) fn group(&self, row: &Row) -> u64 {
        match self {
            Self::Key => xxh3_64(&row.key),
            Self::Partition(target) => target.partition_of(&row.key).into(),
        }
    }
}
