//! [`Memory`]: what all of Kafka's clients together may take up at a node.
//!
//! Invariants:
//!
//! - No client holds memory that another waits for, while it takes over [`PATIENCE`] to send or receive.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::error::ConnectionError;

/// A client is slow if a request or an answer is on its way for longer.
const PATIENCE: Duration = Duration::from_secs(1);

/// A pool for each use of memory. Clones share it.
#[derive(Clone, Debug)]
pub(in crate::listeners) struct Memory {
    /// KiB of large requests.
    pub(super) requests_kib: Pool,
    /// KiB of large lists of topics that are being sent.
    pub(super) metadata_kib: Pool,
    /// Large answers to consumers that are made and sent at the same time. Beyond them, answers are
    /// smaller.
    pub(super) fetches: Pool,
    /// Answers whose envelopes are made at the same time: earlier versions may be much larger than the
    /// events that have replaced them.
    pub(super) envelopes: Pool,
    /// KiB of the requests and answers of slow clients. Nobody waits for these.
    slow_kib: Pool,
    /// KiB of the batches that are being written.
    pub(super) batches_kib: Pool,
    /// Large batches that are decoded at the same time: they may grow a lot, and memory is taken for
    /// what they become.
    pub(super) decoders: Pool,
}

impl Memory {
    pub(in crate::listeners) fn new() -> Self {
        Self {
            requests_kib: Pool::new(256 << 10),
            metadata_kib: Pool::new(64 << 10),
            fetches: Pool::new(32),
            envelopes: Pool::new(32),
            slow_kib: Pool::new(256 << 10),
            batches_kib: Pool::new(128 << 10),
            decoders: Pool::new(2),
        }
    }

    /// Waits for a client to send or receive `size` bytes, for which it has this share.
    pub(super) async fn transfer<T>(
        &self,
        share: Option<&mut Share>,
        size: usize,
        transfer: impl Future<Output = T>,
    ) -> Result<T, ConnectionError> {
        let mut transfer = std::pin::pin!(transfer);
        let Some(share) = share else { return Ok(transfer.await) };
        loop {
            if let Ok(done) = tokio::time::timeout(PATIENCE, &mut transfer).await {
                return Ok(done);
            }
            if let Some(slow) = self.slow_kib.try_take(size >> 10) {
                *share = slow;
                return Ok(transfer.await);
            }
            if 0 < Arc::weak_count(&share.waiters) {
                return Err(ConnectionError::InTheWay);
            }
        }
    }
}

/// A part of a [`Pool`]. Dropping it returns it.
pub(super) struct Share {
    units: OwnedSemaphorePermit,
    waiters: Arc<()>,
}

impl Share {
    /// Returns some of it early.
    pub(super) fn release(&mut self, units: usize) {
        drop(self.units.split(units));
    }
}

/// A number of units. Who asks for more than there are gets all of them.
#[derive(Clone, Debug)]
pub(super) struct Pool {
    free: Arc<Semaphore>,
    size: u32,
    /// Whoever waits has a weak reference.
    waiters: Arc<()>,
}

impl Pool {
    fn new(size: u32) -> Self {
        Self { free: Arc::new(Semaphore::new(size as usize)), size, waiters: Arc::new(()) }
    }

    /// Waits until so many are free.
    pub(super) async fn take(&self, units: usize) -> Share {
        let _waiting = Arc::downgrade(&self.waiters);
        let units = Arc::clone(&self.free).acquire_many_owned(self.bounded(units)).await;
        Share { units: units.expect("it is never closed"), waiters: Arc::clone(&self.waiters) }
    }

    /// Takes so many, if they are free now.
    pub(super) fn try_take(&self, units: usize) -> Option<Share> {
        let units = Arc::clone(&self.free).try_acquire_many_owned(self.bounded(units)).ok()?;
        Some(Share { units, waiters: Arc::clone(&self.waiters) })
    }

    fn bounded(&self, units: usize) -> u32 {
        u32::try_from(units).unwrap_or(u32::MAX).min(self.size)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_slow_client_steps_aside_and_is_dropped_if_there_is_no_room_there() {
        let memory = Memory::new();
        let stall = async || {
            let mut share = memory.requests_kib.take(usize::MAX).await;
            memory.transfer(Some(&mut share), usize::MAX, std::future::pending::<()>()).await
        };
        let others = futures_util::future::join(stall(), memory.requests_kib.take(1));
        tokio::select! {
            biased;
            ended = stall() => panic!("the first one has room: {ended:?}"),
            (second, _) = others => assert!(matches!(second, Err(ConnectionError::InTheWay))),
        }
    }
}
