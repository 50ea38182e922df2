//! [`Memory`]: what all of Kafka's clients together may take up at a node.
//!
//! Invariants:
//!
//! - No client holds memory that another waits for, while it takes over [`GRACE_PERIOD`] to send or
//!   receive.
//! - Nor does such a client hold a large request or answer while the node is short of memory.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::error::ConnectionError;
use crate::memory::{MemoryGauge, MemoryPlan};

/// A client is slow if a request or an answer is on its way for longer.
const GRACE_PERIOD: Duration = Duration::from_secs(1);
/// A request or an answer of up to this many bytes counts as a part of its connection.
const SMALL_BYTES_MAX: usize = 64 << 10;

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
    /// Answers for which old events are read at the same time. Their size is not known beforehand.
    backlog_reads: Pool,
    /// Held by the first of those who wait for a turn to read.
    first_reader: Pool,
    pub(super) gauge: Arc<MemoryGauge>,
}

impl Memory {
    pub(in crate::listeners) fn new(plan: &MemoryPlan, gauge: Arc<MemoryGauge>) -> Self {
        let pool_kib = u32::try_from(plan.pool_bytes >> 10).expect("it is far below 4 TiB");
        Self {
            requests_kib: Pool::new(2 * pool_kib),
            metadata_kib: Pool::new(pool_kib / 2),
            fetches: Pool::new(plan.busy_consumers),
            envelopes: Pool::new(plan.busy_consumers),
            slow_kib: Pool::new(2 * pool_kib),
            batches_kib: Pool::new(pool_kib),
            decoders: Pool::new(2),
            backlog_reads: Pool::new(plan.busy_consumers),
            first_reader: Pool::new(1),
            gauge,
        }
    }

    /// Waits until old events may be read for a consumer. The gauge must be told of their size
    /// before the turn ends.
    pub(super) async fn turn_to_read(&self) -> Share {
        // Memory may get short during the wait, so only the first in line looks at the gauge.
        let _first = self.first_reader.take(1).await;
        // While memory is short, each read is counted before the next one begins.
        let turn =
            self.backlog_reads.take(if self.gauge.is_short() { usize::MAX } else { 1 }).await;
        self.gauge.room().await;
        turn
    }

    /// Waits for a client to send or receive `size` bytes, for which it has this share.
    pub(super) async fn transfer<T>(
        &self,
        mut share: Option<&mut Share>,
        size: usize,
        transfer: impl Future<Output = T>,
    ) -> Result<T, ConnectionError> {
        let mut transfer = std::pin::pin!(transfer);
        if share.is_none() && size <= SMALL_BYTES_MAX {
            return Ok(transfer.await);
        }
        loop {
            if let Ok(done) = tokio::time::timeout(GRACE_PERIOD, &mut transfer).await {
                return Ok(done);
            }
            if self.gauge.is_short() {
                return Err(ConnectionError::InTheWay);
            }
            let Some(held) = &mut share else { continue };
            if let Some(slow) = self.slow_kib.try_take(size >> 10) {
                **held = slow;
                share = None;
            } else if Arc::weak_count(&held.waiters) > 0 {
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

    fn memory_that_is_short_from(bytes: u64) -> Memory {
        let plan = MemoryPlan::on_machine(&crate::config::Config::default(), None);
        Memory::new(
            &plan,
            Arc::new(MemoryGauge::new(&MemoryPlan { short_from_bytes: bytes, ..plan })),
        )
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_slow_client_with_a_large_answer_is_dropped_while_memory_is_short() {
        let memory = memory_that_is_short_from(0);
        let stall = |size| memory.transfer(None, size, std::future::pending::<()>());
        tokio::select! {
            biased;
            ended = stall(SMALL_BYTES_MAX) => panic!("its answer is small: {ended:?}"),
            ended = stall(1 << 20) => assert!(matches!(ended, Err(ConnectionError::InTheWay))),
        }
    }

    #[tokio::test]
    async fn a_slow_client_steps_aside_and_is_dropped_if_there_is_no_room_there() {
        let memory = memory_that_is_short_from(u64::MAX);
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
