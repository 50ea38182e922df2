//! A producer's batch as the core takes it, and what may become of it.

use bytes::Bytes;
use starling_clock::Stamp;
use starling_storage::{Action, Annotation, KeyspaceId, RequestId, Role};

use crate::base::error::Refusal;
use starling_storage::batch::{Head, KEY, SEQUENCES};

/// Who numbers the records of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Source {
    /// Stands for a producer and the partition that it sends to.
    pub id: u64,
    /// The numbers restart with each epoch, and earlier epochs are over.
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

impl Record {
    /// A batch for a topic, as it came. It must be valid, with its records at the places 0, 1, ..
    /// `client` names its producer, partition and epoch, or else this batch alone.
    #[must_use]
    pub fn of_batch(client: u64, head: &Head, batch: Bytes) -> Self {
        let first = if head.is_numbered() { head.sequence.cast_unsigned() } else { 0 };
        let sequence = (u64::from(first) + u64::from(head.count) - 1) % SEQUENCES;
        Self {
            request: RequestId { client: client.max(1), sequence },
            key: Bytes::from_static(KEY),
            action: Action::Put,
            attributes: Annotation::only(Role::Batch { span: head.count, is_indexed: false }),
            payload: batch,
        }
    }
}

/// Records that a producer has sent together.
#[derive(Clone, Debug)]
pub struct Batch {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// For a topic: the partition. Each record is then a whole [batch](Record::of_batch), and they
    /// enter the log together unless it has some of them.
    pub partition: Option<u32>,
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

/// What became of a [`Batch`]. In a topic, each of the producer's batches in it has an outcome of its own.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Produced {
    /// Where the first ones are.
    pub placed: Vec<Placed>,
    /// What became of the others, if there are any.
    pub rejected: Option<Rejected>,
}

impl Produced {
    /// The outcome of the batch with this index.
    ///
    /// # Errors
    /// It is not written, or may not be.
    ///
    /// # Panics
    /// If there was no such batch.
    pub fn of(&self, index: usize) -> Result<Placed, Rejected> {
        let rejected = || self.rejected.clone().expect("a batch is placed or rejected");
        self.placed.get(index).copied().ok_or_else(rejected)
    }
}

impl From<Result<Placed, Rejected>> for Produced {
    fn from(result: Result<Placed, Rejected>) -> Self {
        Self { placed: result.iter().copied().collect(), rejected: result.err() }
    }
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
    /// The keyspace no longer takes these records, but an earlier attempt may have written some. If
    /// several batches were joined, each has to be sent alone to get its own answer.
    Partly,
    /// As for any write.
    Refused(Refusal),
}

impl From<Refusal> for Rejected {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}
