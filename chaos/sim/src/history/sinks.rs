//! [`Sink`]: what a consumer is left with that keeps the last event of each key.

use std::collections::BTreeMap;

use bytes::Bytes;

/// A consumer that has read all logs of a keyspace from their beginning.
#[derive(Clone, Debug, Default)]
pub struct Sink {
    /// The name of the keyspace.
    pub keyspace: &'static str,
    /// When it began to read.
    pub from_us: u64,
    /// By key and partition, the value of the last event that it got; `None` for a delete.
    pub last: BTreeMap<Bytes, BTreeMap<u32, Option<Bytes>>>,
    /// What a scan showed in the end; `None` if the run did not get that far.
    pub table: Option<BTreeMap<Bytes, Bytes>>,
}
