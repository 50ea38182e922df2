//! Errors of the protocol: a precise code, and one of four kinds that says what the caller should
//! do.

use crate::codec::Text;
use bincode::{BorrowDecode, Encode};

/// What the caller should do about an error (G2 in `GUARANTEES.md`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// Nothing happened. Try again later.
    NothingHappened,
    /// The request may have taken effect, or may still do so. It is safe to repeat it with the same
    /// request id.
    Unknown,
    /// Nothing happened, and the same request will never succeed.
    ChangeRequest,
    /// Nothing happened. Another node may accept the request.
    TryElsewhere,
}

/// Why a request failed. The protocol numbers the variants in this order.
// Programs may match on all variants, so adding one would break them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum ErrorCode {
    /// The key is empty.
    KeyEmpty,
    /// The key is over 4,096 bytes.
    KeyTooLarge,
    /// The payload is over the node's limit.
    PayloadTooLarge,
    /// No keyspace has this name.
    KeyspaceUnknown,
    /// A keyspace of this name already exists, with other settings or other contents.
    KeyspaceExists,
    /// The keyspace name is invalid. A name has 1 to 249 of the characters `A-Z a-z 0-9 - _ .`.
    KeyspaceNameInvalid,
    /// A setting of the keyspace is out of range.
    KeyspaceSettingsInvalid,
    /// The level requires more replicas than the keyspace has, or zero replicas.
    LevelTooLarge,
    /// The level is for writes only.
    LevelNotForReads,
    /// The message does not follow the protocol.
    Malformed,
    /// A limit or a range is out of bounds, or the ring cannot be changed in this way.
    OutOfBounds,
    /// The stamp that the client has seen is too far ahead of the cluster's time.
    ClockSkew,
    /// The request was routed by a different ring epoch than this node's.
    WrongEpoch,
    /// The node is starting or stopping, or its disk is new and the other nodes do not know that
    /// yet.
    NotReady,
    /// A queue is full. The request was not sent to any replica.
    Overloaded,
    /// Fewer replicas are reachable than the level requires. The request was not sent to any
    /// replica.
    Unavailable,
    /// Fewer replicas answered in time than the level requires.
    Timeout,
    /// A read was not answered by enough replicas in time. Reads change nothing.
    ReadTimeout,
    /// The request was sent to the replicas, and too many of them failed for the level to be met.
    Failed,
    /// The disk is full. Nothing was written.
    DiskFull,
    /// Storage stopped after a failed sync; the node must be restarted.
    StoragePoisoned,
    /// Data on this node's disk is damaged and was not served.
    Damaged,
    /// The change log no longer has the requested sequence.
    Gap,
    /// Too many subscriptions on this node.
    SubscriptionsMax,
    /// The keyspace was dropped with all its contents.
    KeyspaceDropped,
    /// Too few replicas have complete data. The others have just started, or are copying what their
    /// new, outdated or repaired disk lacks.
    Incomplete,
    /// The node is not a home replica of the partition.
    NotHome,
    /// The keyspace accepts only conditional writes.
    ConditionalOnly,
    /// The client lacks a right that the request needs.
    Forbidden,
}

impl ErrorCode {
    /// What the caller should do.
    pub fn kind(self) -> ErrorKind {
        // No catch-all: a new code does not compile until it is classified.
        match self {
            Self::KeyEmpty
            | Self::KeyTooLarge
            | Self::PayloadTooLarge
            | Self::KeyspaceUnknown
            | Self::KeyspaceExists
            | Self::KeyspaceNameInvalid
            | Self::KeyspaceSettingsInvalid
            | Self::LevelTooLarge
            | Self::LevelNotForReads
            | Self::Malformed
            | Self::OutOfBounds
            | Self::Gap
            | Self::KeyspaceDropped
            | Self::ConditionalOnly
            | Self::Forbidden => ErrorKind::ChangeRequest,
            Self::Overloaded | Self::Unavailable | Self::ReadTimeout | Self::Incomplete => {
                ErrorKind::NothingHappened
            }
            Self::ClockSkew
            | Self::WrongEpoch
            | Self::NotReady
            | Self::DiskFull
            | Self::StoragePoisoned
            | Self::Damaged
            | Self::SubscriptionsMax
            | Self::NotHome => ErrorKind::TryElsewhere,
            Self::Timeout | Self::Failed => ErrorKind::Unknown,
        }
    }
}

/// An error as a node returns it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode, thiserror::Error)]
#[error("{}", message.as_str())]
pub struct WireError {
    /// The precise reason.
    pub code: ErrorCode,
    /// A human-readable description of what happened and what to do about it.
    pub message: Text,
}

impl WireError {
    /// An error with this message.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: Text(message.into()) }
    }

    /// What the caller should do.
    pub fn kind(&self) -> ErrorKind {
        self.code.kind()
    }
}
