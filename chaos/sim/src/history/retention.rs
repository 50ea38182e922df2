//! [`Inspection`]: what a trial of retention has found at a node.

use std::collections::BTreeMap;
use std::ops::Range;

use starling_clock::NodeId;
use starling_storage::{LogId, LogSlice};

/// A look at one node at one moment.
#[derive(Clone, Debug)]
pub struct Inspection {
    /// When it was.
    pub at_us: u64,
    /// The node.
    pub node: NodeId,
    /// What was found.
    pub what: Inspected,
}

/// Kinds of [`Inspection`].
#[derive(Clone, Debug)]
pub enum Inspected {
    /// The bytes of a node at rest.
    Bytes {
        /// By its own account.
        told: u64,
        /// In the files of its disk. One with several names counts once.
        used: u64,
    },
    /// Its disk was repaired, and it has reached no other replica since.
    Repaired {
        /// The log and the offsets of the records that were damaged.
        damaged: (LogId, Range<u64>),
        /// What it served before the damage.
        before: BTreeMap<LogId, LogSlice>,
        /// What it serves now.
        after: BTreeMap<LogId, LogSlice>,
    },
    /// Its status has just called its disk complete, and it serves this of its logs.
    Complete(BTreeMap<LogId, LogSlice>),
}
