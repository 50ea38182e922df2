//! [`Sealed`]: a keyspace that was made read-only or ordered while clients wrote to it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_clock::{NodeId, Stamp};

/// A keyspace with one partition, whose keys are each written once.
#[derive(Clone, Debug, Default)]
pub struct Sealed {
    /// Whether it was made read-only. Otherwise it was made ordered.
    pub is_read_only: bool,
    /// When the request for that was answered.
    pub at_us: u64,
    /// The keys whose writes were acknowledged, each with the time of that.
    pub acknowledged: BTreeMap<Bytes, u64>,
    /// The keys whose writes were refused because the keyspace was read-only.
    pub refused: BTreeSet<Bytes>,
    /// The events in the log of each running home replica at `at_us`.
    pub logged: BTreeMap<NodeId, BTreeMap<Bytes, Stamp>>,
    /// The events that any node had anywhere once the cluster had healed.
    pub stored: BTreeMap<Bytes, Stamp>,
}
