//! [`Decoded`]: a producer's batch as the core takes it.
//!
//! Invariants:
//!
//! - The records of a numbered batch have the same request ids whenever and wherever they are sent
//!   again, in every release.

use starling_core::producers::{Record, Source};
use starling_storage::batch::Head;
use xxhash_rust::xxh3::xxh3_64;

use super::write::Target;
use crate::listeners::kafka::memory::Share;

/// A batch, with the memory for it.
pub(super) struct Decoded {
    pub(super) numbers: Numbers,
    /// At least one. For a topic, the only one is the whole batch.
    pub(super) records: Vec<Record>,
    /// `None` if it takes up no more than its request.
    pub(super) _share: Option<Share>,
}

/// How the records of a batch are named.
#[derive(Clone, Copy)]
pub(super) struct Numbers {
    /// Set if the producer numbers them.
    pub(super) source: Option<Source>,
    /// The client in their request ids.
    pub(super) client: u64,
    /// The number of the first one.
    pub(super) first: u64,
    /// How many there are.
    pub(super) count: u64,
}

impl Numbers {
    pub(super) fn of(target: &Target<'_>, head: &Head) -> Self {
        let hash = |epoch: i16| {
            let place = u64::from(target.partition) << 16 | u64::from(epoch.cast_unsigned());
            let parts = [head.producer.cast_unsigned(), target.keyspace.id.0, place];
            xxh3_64(parts.map(u64::to_le_bytes).as_flattened())
        };
        let (source, client, first) = if head.is_numbered() {
            let source = Source { id: hash(0), epoch: head.epoch };
            (Some(source), hash(head.epoch), head.sequence.cast_unsigned().into())
        } else {
            (None, target.kafka.handle.draw(), 0)
        };
        // No client has the id 0.
        Self { source, client: client.max(1), first, count: head.count.into() }
    }

    /// Whether the batch can be written in one go with the one before it.
    pub(super) fn follows(&self, before: &Self) -> bool {
        self.source == before.source
            && (self.source.is_none() || before.first + before.count == self.first)
    }
}
