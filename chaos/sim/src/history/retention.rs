//! [`Inspection`]: what a trial of retention has found at a node.

use starling_clock::NodeId;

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
}
