//! [`Setbacks`]: keeps a numbered batch from overtaking one that its producer is going to retry.
//!
//! A producer has several batches in flight. If one fails for a transient reason, those behind it
//! follow a gap. Writing them could put them before the retry, and the error for a gap makes clients
//! stop, or renumber records that may be stored. So they get an error that can be retried too.
//!
//! The core notices such gaps only if it has seen the failed batch. A batch can also fail before that,
//! for example because the node has just started and does not know the topic yet.

use std::cell::RefCell;
use std::collections::BTreeMap;

use starling_storage::batch::{Head, SEQUENCES};
use xxhash_rust::xxh3::xxh3_64;

use crate::listeners::kafka::messages::Code;

/// The most partitions with a failed batch that a connection remembers.
const PARTITIONS_MAX: usize = 4096;

/// Where a numbered batch stands among those of its producer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Position {
    /// The hash of the topic's name, and the number of the partition.
    partition: (u64, i32),
    /// The producer's id and epoch.
    producer: (i64, i16),
    sequence: u32,
}

impl Position {
    /// `None` if the batch is malformed or not numbered.
    pub(super) fn of(topic: &str, partition: i32, batch: &[u8]) -> Option<Self> {
        let head = Head::of(batch).ok().filter(Head::is_numbered)?;
        Some(Self {
            partition: (xxh3_64(topic.as_bytes()), partition),
            producer: (head.producer, head.epoch),
            sequence: head.sequence.cast_unsigned(),
        })
    }

    fn is_behind(self, other: Self) -> bool {
        let distance = u64::from(self.sequence.wrapping_sub(other.sequence)) % SEQUENCES;
        self.producer == other.producer && (1..SEQUENCES / 2).contains(&distance)
    }
}

/// For each partition, the last batch of a connection that has failed and can be retried.
#[derive(Debug, Default)]
pub(super) struct Setbacks(RefCell<BTreeMap<(u64, i32), Position>>);

impl Setbacks {
    /// Notes that a batch has failed with this error.
    pub(super) fn note(&self, batch: Position, error: Code) {
        let is_retried = matches!(
            error,
            Code::UnknownTopicOrPartition
                | Code::LeaderNotAvailable
                | Code::NotLeaderOrFollower
                | Code::RequestTimedOut
                | Code::NotEnoughReplicas
                | Code::StorageError
        );
        if is_retried {
            let mut failed = self.0.borrow_mut();
            if PARTITIONS_MAX <= failed.len() {
                failed.pop_first();
            }
            failed.insert(batch.partition, batch);
        }
    }

    /// Whether a batch was sent behind a failed one. Any other batch shows that the producer has
    /// begun its retries, which ends the setback.
    pub(super) fn holds_back(&self, batch: Position) -> bool {
        self.0.borrow_mut().remove(&batch.partition).is_some_and(|failed| batch.is_behind(failed))
    }
}
