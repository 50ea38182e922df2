//! A producer's batch as the core takes it, and what may become of it.

use bytes::Bytes;
use starling_clock::Stamp;
use starling_storage::{Action, KeyspaceId, RequestId};

use crate::error::Refusal;

/// Who numbers the records of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Source {
    /// Stands for a producer and the partition that it sends to.
    pub id: u64,
    /// The numbers begin anew with each epoch, and earlier epochs are over.
    pub epoch: i16,
}

/// A record of a producer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Names the record. In a numbered batch, its sequence is the record's number.
    pub request: RequestId,
    /// The key.
    pub key: Bytes,
    /// Put or delete.
    pub action: Action,
    /// The encoded attributes.
    pub attributes: Bytes,
    /// The value.
    pub payload: Bytes,
}

/// Records that a producer has sent together.
#[derive(Clone, Debug)]
pub struct Batch {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// Set if the records are numbered.
    pub source: Option<Source>,
    /// At least one.
    pub records: Vec<Record>,
    /// How long the producer waits, in milliseconds.
    pub timeout_ms: u64,
}

/// Where a batch is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Placed {
    /// The stamp of its first record.
    pub stamp: Stamp,
    /// The offset of that, if it is known that the others follow it in the same log.
    pub offset: Option<u64>,
}

/// Why a batch is not written, or may not be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rejected {
    /// Records before it are missing. Nothing was written.
    OutOfOrder,
    /// Records before it may be missing, or are about to be sent again. Nothing was written.
    Early,
    /// The producer has gone on to a later epoch. Nothing was written.
    Fenced,
    /// The batch is valid, but the cluster's format has no appends yet. Nothing was written.
    OldFormat,
    /// As for any write.
    Refused(Refusal),
}

impl From<Refusal> for Rejected {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}
