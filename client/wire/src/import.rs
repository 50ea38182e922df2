//! Imports that keep the stamps of their events.

use bincode::{BorrowDecode, Encode};

use crate::Row;
use crate::codec::List;

/// A step of an import. `source` identifies the events that are imported, so that an interrupted
/// import is not continued with others.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum ImportRequest {
    /// Show the import of the keyspace.
    State,
    /// Let the keyspace take old stamps. The caller has checked that it was never written to, and
    /// repeats this until all members have stored it.
    Begin {
        /// What is imported.
        source: u64,
    },
    /// Write events to all home replicas of a partition.
    Events {
        /// What is imported.
        source: u64,
        /// Of one partition, in stamp order, and after those of the request before.
        events: List<Row>,
    },
    /// All events are in their logs.
    End {
        /// What was imported.
        source: u64,
    },
}

/// The import of a keyspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct ImportState {
    /// What is imported.
    pub source: u64,
    /// The hybrid time (packed) at which it began: imported events are older, and all others newer.
    pub began: u64,
    /// Whether it has ended.
    pub is_complete: bool,
}
