//! What a node knows of its own process, apart from the database.

use bincode::{BorrowDecode, Encode};

use crate::codec::Text;

/// A node's HTTP address and memory usage: the answer to
/// [`Request::Process`](crate::Request::Process).
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
#[non_exhaustive]
pub struct NodeProcess {
    /// The URL at which the node serves data over HTTP, such as `https://db-1:7400`; `None` if it
    /// does not.
    pub http_url: Option<Text>,
    /// The memory that the node uses, in bytes. Available only on Linux.
    pub memory_bytes: Option<u64>,
    /// The memory that the node stays within (`node.memory_bytes`), in bytes. Before release 0.6:
    /// that of its machine, or the limit of its container.
    pub memory_bytes_max: Option<u64>,
}
