//! What a node's disk holds, by kind of file and by keyspace.

use bincode::{BorrowDecode, Encode};

use crate::codec::{List, Text};

/// A node's disk usage: the answer to [`Request::Usage`](crate::Request::Usage). A file with
/// several hard links counts once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
#[non_exhaustive]
pub struct NodeUsage {
    /// Bytes by kind of file: `tables`, `changes`, `archives`, `wal`, `hints`, `damaged` and
    /// `reserve`. More kinds may be added.
    pub files: List<(Text, u64)>,
    /// The usage of every keyspace, including those of which the node stores nothing.
    pub keyspaces: List<KeyspaceUsage>,
    /// Up to 16 topics that do not exist, and that Kafka clients have tried to use in the last ten
    /// minutes.
    pub missing_topics: List<Text>,
    /// How many erasures the node knows.
    pub erasures: u64,
    /// The number of those erasures whose values may still be on the node's disk.
    pub erasures_on_disk: u64,
}

/// How much of a keyspace one node stores, and the retention limits that apply there.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
#[non_exhaustive]
pub struct KeyspaceUsage {
    /// The id of the keyspace.
    pub id: u64,
    /// The name of the keyspace.
    pub name: Text,
    /// Whether clients cannot see the keyspace, because it is dropped or being restored. Another
    /// keyspace may then have the same name.
    pub is_hidden: bool,
    /// The keyspace's estimated share of the tables, which hold values and histories, in bytes.
    pub table_bytes: u64,
    /// The keyspace's estimated share of the node's change log, in bytes, counting only what its
    /// partition logs still need.
    pub change_bytes: u64,
    /// The size of the archives of the keyspace's logs, in bytes.
    pub archive_bytes: u64,
    /// When the oldest record in the keyspace's logs was written, in milliseconds since the Unix
    /// epoch. May be a few seconds out of date.
    pub oldest_ms: Option<u64>,
    /// The age up to which the logs keep records, in milliseconds; `None` if there is no age limit.
    pub age_ms_max: Option<u64>,
    /// The size limit of each partition's log, in bytes.
    pub partition_bytes_max: Option<u64>,
    /// The size limit of all the keyspace's archives at this node together, in bytes.
    pub node_bytes_max: Option<u64>,
    /// Whether one of the limits is not enforced, because it is below the default and was set
    /// before data format 4. Until that limit is set again, the logs also keep what they would keep
    /// by default.
    pub has_unenforced_bound: bool,
    /// The number of the keyspace's logs that lack records at this node. The node is fetching those
    /// records from other replicas.
    pub lacking_logs: u64,
    /// The number of archive files that the node has deleted early since it started, because the
    /// disk was full.
    pub files_given_up: u64,
}
