//! The values that keys had before events of a log.

use bincode::{BorrowDecode, Encode};

use crate::Version;
use crate::codec::List;

/// Most offsets in a [`PreviousRequest`].
pub const PREVIOUS_OFFSETS_MAX: usize = 1000;

/// Asks a home replica of a partition what events of its log have replaced.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct PreviousRequest {
    /// The id of the keyspace.
    pub keyspace: u64,
    /// The partition.
    pub partition: u32,
    /// The offsets of the events. The answer may cover only the first ones, but at least one.
    pub offsets: List<u64>,
    /// Whether to pass over the puts that were due later, as queues do.
    pub for_jobs: bool,
}

/// What a key had before an event.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum Replaced {
    /// No value.
    Nothing,
    /// This put.
    Value(Version),
    /// Unknown, because retention or an erasure has removed that part of the key's history.
    NotKept,
}

impl Replaced {
    /// Bytes of its attributes and payload.
    pub fn size(&self) -> usize {
        match self {
            Self::Value(version) => version.attributes.len() + version.payload.len(),
            Self::Nothing | Self::NotKept => 0,
        }
    }
}
