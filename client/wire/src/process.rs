//! What a node knows of its own process, apart from the database.

use bincode::{BorrowDecode, Encode};

use crate::codec::Text;

/// The answer to [`Request::Process`](crate::Request::Process).
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
#[non_exhaustive]
pub struct NodeProcess {
    /// Where it serves data over HTTP, such as `https://db-1:7400`; `None` if it does not.
    pub http_url: Option<Text>,
    /// The memory that it takes up, in bytes. Only Linux tells.
    pub memory_bytes: Option<u64>,
    /// The memory of its machine, or the limit of its container.
    pub memory_bytes_max: Option<u64>,
}
