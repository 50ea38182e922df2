//! [`Error`]: why an indexer or a request has failed.

use starling_core::Refusal;
use starling_wire::{ErrorCode, WireError};

/// See the module documentation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// An error that a client can be given as it is.
    #[error("{0}")]
    Refused(WireError),
    /// The condition of an append has failed, because another writer has changed the same partition.
    #[error("another indexer has changed the index")]
    Conflict,
    /// Any other failure, such as a timeout. A write may have happened.
    #[error("{0}")]
    Failed(String),
}

impl Error {
    pub(crate) fn refused(code: ErrorCode, problem: impl Into<String>) -> Self {
        Self::Refused(WireError::new(code, problem))
    }

    /// The stored state of an index cannot be decoded.
    pub fn corrupt_state() -> Self {
        Self::refused(
            ErrorCode::Malformed,
            "something else has written to the keyspace of the index: drop the index, and create it again",
        )
    }

    /// The error of a node whose disk is stalled.
    pub fn stalled(code: ErrorCode) -> Self {
        Self::refused(code, "the node's disk is stalled: use another node")
    }

    /// A node has answered with a response of the wrong kind.
    pub(crate) fn unexpected_response() -> Self {
        Self::Failed("a node has sent an unexpected response".to_owned())
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal.into())
    }
}
