//! How long clients waited while a majority of the replicas was sound.

use starling_clock::NodeId;

/// One thing that a client wanted, from its first attempt until it succeeded.
#[derive(Clone, Debug)]
pub struct Wait {
    /// What the client wanted, as a noun with its article.
    pub what: &'static str,
    /// The node that was asked first.
    pub node: NodeId,
    /// When it was first asked for, in microseconds.
    pub from_us: u64,
    /// When it succeeded; `None` if it had not when the run ended.
    pub to_us: Option<u64>,
    /// How long it may take, in microseconds.
    pub bound_us: u64,
    /// The circumstances, and what the failed attempts were told.
    pub notes: Vec<String>,
}
