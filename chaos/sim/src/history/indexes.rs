//! [`Indexing`]: the writes to a keyspace with secondary indexes, and the queries of those indexes.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use bytes::Bytes;
use starling_clock::Stamp;

/// See the module documentation. A write is named by its position in `writes`.
#[derive(Clone, Debug, Default)]
pub struct Indexing {
    /// The indexed keyspace, and then those that store its indexes. Empty in a run without indexes.
    pub keyspaces: Vec<String>,
    /// How long the keyspace's log keeps a change, in milliseconds; `None` if for ever.
    pub log_age_ms: Option<u64>,
    /// Puts and deletes, in the order in which they began.
    pub writes: Vec<IndexedWrite>,
    /// In the order in which they began.
    pub queries: Vec<RecordedQuery>,
    /// The writes whose values a scan has found after the cluster had healed.
    pub final_values: Option<BTreeSet<usize>>,
}

/// A put or a delete at QUORUM, with one attempt.
#[derive(Clone, Debug)]
pub struct IndexedWrite {
    /// Its key.
    pub key: Bytes,
    /// For each index, the numbers in the indexed field. A delete has none.
    pub fields: [Vec<u32>; 2],
    /// When it was sent.
    pub from_us: u64,
    /// How it was answered.
    pub outcome: WriteOutcome,
}

/// How an [`IndexedWrite`] was answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteOutcome {
    /// It may take effect at any time, or never.
    Unknown,
    /// The node has said that nothing happened.
    Refused,
    /// It was acknowledged.
    Acked {
        /// When.
        at_us: u64,
        /// With this stamp.
        stamp: Stamp,
        /// The answer said neither `late` nor `superseded`.
        is_on_time: bool,
    },
}

/// A query with `Freshness::Now`, with all its pages.
#[derive(Clone, Debug)]
pub struct RecordedQuery {
    /// Which index it queries, as a position in [`IndexedWrite::fields`].
    pub index: usize,
    /// The numbers that match.
    pub range: RangeInclusive<u32>,
    /// When its first page was first asked for.
    pub from_us: u64,
    /// When its last page was answered, if it was.
    pub to_us: Option<u64>,
    /// The write of each returned value.
    pub rows: Vec<usize>,
    /// It began after [`Indexing::final_values`] were read.
    pub is_final: bool,
}

impl RecordedQuery {
    /// Whether the value of this write matches.
    pub fn matches(&self, write: &IndexedWrite) -> bool {
        write.fields[self.index].iter().any(|number| self.range.contains(number))
    }
}
