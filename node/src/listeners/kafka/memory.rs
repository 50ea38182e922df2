//! [`Memory`]: what all of Kafka's clients together may take up at a node.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// See the module documentation. Clones share it.
#[derive(Clone, Debug)]
pub(in crate::listeners) struct Memory {
    /// KiB of large requests.
    pub(super) requests_kib: Pool,
    /// KiB of large lists of topics that are being sent.
    pub(super) metadata_kib: Pool,
    /// Large answers to consumers that are made and sent at the same time. Beyond them, an answer has
    /// what was read first.
    pub(super) fetches: Pool,
    /// KiB of the batches that are being written.
    pub(super) batches_kib: Pool,
    /// Large batches that are decoded at the same time: they may grow a lot, and memory is taken for
    /// what they become.
    pub(super) decoders: Pool,
}

impl Memory {
    pub(in crate::listeners) fn new() -> Self {
        Self {
            requests_kib: Pool::new(128 << 10),
            metadata_kib: Pool::new(64 << 10),
            fetches: Pool::new(32),
            batches_kib: Pool::new(128 << 10),
            decoders: Pool::new(2),
        }
    }
}

/// A part of a [`Pool`]. Dropping it returns it.
pub(super) type Share = OwnedSemaphorePermit;

/// A number of units. Who asks for more than there are gets all of them.
#[derive(Clone, Debug)]
pub(super) struct Pool {
    free: Arc<Semaphore>,
    size: u32,
}

impl Pool {
    fn new(size: u32) -> Self {
        Self { free: Arc::new(Semaphore::new(size as usize)), size }
    }

    /// Waits until so many are free.
    pub(super) async fn take(&self, units: usize) -> Share {
        let share = Arc::clone(&self.free).acquire_many_owned(self.bounded(units)).await;
        share.expect("it is never closed")
    }

    /// Takes so many, if they are free now.
    pub(super) fn try_take(&self, units: usize) -> Option<Share> {
        Arc::clone(&self.free).try_acquire_many_owned(self.bounded(units)).ok()
    }

    fn bounded(&self, units: usize) -> u32 {
        u32::try_from(units).unwrap_or(u32::MAX).min(self.size)
    }
}
