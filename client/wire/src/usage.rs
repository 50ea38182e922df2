//! What a node's disk holds, by kind of file and by keyspace.

use bincode::{BorrowDecode, Encode};

use crate::codec::{List, Text};

/// The answer to [`Request::Usage`](crate::Request::Usage). A file with several names counts once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
#[non_exhaustive]
pub struct NodeUsage {
    /// Bytes by kind of file: `tables`, `changes`, `archives`, `wal`, `hints`, `damaged` and `reserve`. There may be more kinds.
    pub files: List<(Text, u64)>,
    /// Each keyspace, whether or not the node has any of it.
    pub keyspaces: List<KeyspaceUsage>,
    /// Up to 16 topics that do not exist, and that Kafka's clients have wanted to use in the last ten minutes.
    pub missing_topics: List<Text>,
    /// How many erasures the node knows.
    pub erasures: u64,
    /// For how many of them it may still have values on its disk.
    pub erasures_on_disk: u64,
}

/// What one node keeps of a keyspace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
#[non_exhaustive]
pub struct KeyspaceUsage {
    /// Its id.
    pub id: u64,
    /// Its name.
    pub name: Text,
    /// Clients do not see it: it is dropped, or being restored. Another keyspace may have its name.
    pub is_hidden: bool,
    /// Its share of the tables, which have values and histories, in bytes: an estimate.
    pub table_bytes: u64,
    /// Its share of the change log, as far as its logs still need that, in bytes: an estimate.
    pub change_bytes: u64,
    /// The size of its logs' archives, in bytes.
    pub archive_bytes: u64,
    /// When the oldest record of its logs was written, in milliseconds since the Unix epoch. It may be some seconds
    /// out of date.
    pub oldest_ms: Option<u64>,
    /// Its logs keep records for this many milliseconds; `None`: at any age.
    pub age_ms_max: Option<u64>,
    /// Each of its logs keeps this many bytes.
    pub partition_bytes_max: Option<u64>,
    /// Its archives at this node together keep this many bytes.
    pub node_bytes_max: Option<u64>,
    /// One of its bounds is below the default, and was set before data format 4. Until it is set again, the logs
    /// also keep what they would by default.
    pub has_unenforced_bound: bool,
    /// How many of its logs lack records here, which the node is fetching from other replicas.
    pub lacking_logs: u64,
    /// How many files of its archives the node has removed early since its start, because the disk was full.
    pub files_given_up: u64,
}
