//! [`PublishedTime`]: the core's cluster time, for any thread to read without asking the core.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use starling_clock::SLOWER;
use starling_core::types::Instant;

/// See the module documentation. Clones share the time.
///
/// Between two publications, the time advances at the slowest rate at which the cluster time can
/// run. So a time that has passed here has passed in the core too.
#[derive(Clone, Debug, Default)]
pub(crate) struct PublishedTime {
    /// The cluster time that corresponds to the monotonic time 0, in milliseconds; 0 if unknown.
    origin_ms: Arc<AtomicU64>,
}

impl PublishedTime {
    pub(super) fn publish(&self, time_ms: u64, at: Instant) {
        self.origin_ms.store(time_ms.saturating_sub(slowest_ms(at)), Ordering::Relaxed);
    }

    /// The cluster time in milliseconds; `None` while the core does not know it.
    pub(super) fn read_ms(&self, now: Instant) -> Option<u64> {
        let origin_ms = self.origin_ms.load(Ordering::Relaxed);
        (origin_ms != 0).then(|| origin_ms + slowest_ms(now))
    }
}

fn slowest_ms(mono: Instant) -> u64 {
    (mono.0 - mono.0 / SLOWER) / 1000
}
