//! [`MemoryGauge`]: tells whether the process is near its bound of memory, and paces large values
//! while it is.
//!
//! Invariants:
//!
//! - Work goes on even if the memory is never freed: large values at [`FULL_BYTES_PER_US`], and a
//!   few connections of each protocol.
//! - Memory that the allocator merely keeps for reuse causes no lasting shortage: it is given back.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;

use super::MemoryPlan;
use crate::io::time::Clock;
use crate::io::{allocator, process};

/// How long a reading is used, in microseconds. A new one costs some system calls.
const FRESH_US: u64 = 2000;
/// While memory is short, the allocator gives freed memory back this often, in microseconds.
const TRIM_INTERVAL_US: u64 = 50_000;
/// A shortage lasts this long beyond the last reading that showed it, in microseconds. Otherwise each
/// short dip would let all waiting values in at once.
const SHORTAGE_US: u64 = 500_000;
/// How often the process is measured if nobody asks.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// The rate of large values while memory is short: 32 MB a second.
const SHORT_BYTES_PER_US: u64 = 32;
/// The rate once the process has reached `full_from_bytes`.
const FULL_BYTES_PER_US: u64 = 8;
/// How long a waiting task sleeps between its checks for room.
const PAUSE: Duration = Duration::from_millis(2);
/// This many connections of each protocol are always accepted, so that operators can get in.
const CONNECTIONS_MIN: usize = 32;

/// See the module documentation.
#[derive(Debug)]
pub(crate) struct MemoryGauge {
    short_from_bytes: u64,
    full_from_bytes: u64,
    clock: Clock,
    /// The latest reading, and until when it is used.
    resident_bytes: AtomicU64,
    fresh_until_us: AtomicU64,
    next_trim_us: AtomicU64,
    short_until_us: AtomicU64,
    /// While memory is short, the next large value may come at this time.
    next_value_us: AtomicU64,
    /// Held by the first of those who wait.
    queue: Mutex<()>,
}

impl MemoryGauge {
    pub(crate) fn new(plan: &MemoryPlan) -> Self {
        Self {
            short_from_bytes: plan.short_from_bytes,
            full_from_bytes: plan.full_from_bytes,
            clock: Clock::start(),
            resident_bytes: AtomicU64::new(0),
            fresh_until_us: AtomicU64::new(0),
            next_trim_us: AtomicU64::new(0),
            short_until_us: AtomicU64::new(0),
            next_value_us: AtomicU64::new(0),
            queue: Mutex::default(),
        }
    }

    /// 0 if the system does not tell.
    fn resident_bytes(&self) -> u64 {
        let now_us = self.clock.mono().0;
        if now_us >= self.fresh_until_us.load(Ordering::Relaxed) {
            self.fresh_until_us.store(now_us + FRESH_US, Ordering::Relaxed);
            self.note_reading(now_us, self.measure(now_us));
        }
        self.resident_bytes.load(Ordering::Relaxed)
    }

    fn note_reading(&self, now_us: u64, bytes: u64) {
        self.resident_bytes.store(bytes, Ordering::Relaxed);
        if bytes >= self.short_from_bytes {
            self.short_until_us.store(now_us + SHORTAGE_US, Ordering::Relaxed);
        }
    }

    fn measure(&self, now_us: u64) -> u64 {
        let bytes = process::resident_bytes().unwrap_or(0);
        if bytes < self.short_from_bytes || now_us < self.next_trim_us.load(Ordering::Relaxed) {
            return bytes;
        }
        self.next_trim_us.store(now_us + TRIM_INTERVAL_US, Ordering::Relaxed);
        allocator::trim();
        process::resident_bytes().unwrap_or(0)
    }

    /// Measures the process regularly, so that it also shrinks after its clients have left.
    pub(crate) async fn watch(self: Arc<Self>) {
        loop {
            tokio::time::sleep(WATCH_INTERVAL).await;
            self.resident_bytes();
        }
    }

    /// Whether large values are paced, and slow clients that hold some are disconnected.
    pub(crate) fn is_short(&self) -> bool {
        self.resident_bytes() >= self.short_from_bytes || self.was_just_short(self.clock.mono().0)
    }

    fn was_just_short(&self, now_us: u64) -> bool {
        now_us < self.short_until_us.load(Ordering::Relaxed)
    }

    /// Whether a protocol that has `open` connections may take another.
    pub(crate) fn admits_connection(&self, open: usize) -> bool {
        open < CONNECTIONS_MIN || self.resident_bytes() < self.full_from_bytes
    }

    /// Whether a large value may come into memory now. If one does, call [`Self::count`].
    pub(crate) fn has_room(&self) -> bool {
        self.clock.mono().0 >= self.next_value_us.load(Ordering::Relaxed) || !self.is_short()
    }

    /// Waits until [`Self::has_room`].
    pub(crate) async fn room(&self) {
        let _first = self.queue.lock().await;
        while !self.has_room() {
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Notes that a value of `size` bytes comes into memory.
    pub(crate) fn count(&self, size: usize) {
        let is_full = self.resident_bytes() >= self.full_from_bytes;
        let rate = if is_full { FULL_BYTES_PER_US } else { SHORT_BYTES_PER_US };
        let (now_us, cost_us) = (self.clock.mono().0, size as u64 / rate);
        // Answers to reads are counted when they arrive, often many at once, so their times add up.
        // While there is room, only the latest value counts.
        let is_short = self.is_short();
        _ = self.next_value_us.try_update(Ordering::Relaxed, Ordering::Relaxed, |next_us| {
            let from_us = if is_short { next_us.max(now_us) } else { now_us };
            Some(from_us.saturating_add(cost_us))
        });
    }

    /// Counts a value of `size` bytes if it may come into memory now, and returns whether it may.
    pub(crate) fn try_admit(&self, size: usize) -> bool {
        let has_room = self.has_room();
        if has_room {
            self.count(size);
        }
        has_room
    }

    /// Waits until a value of `size` bytes may come into memory, and counts it.
    pub(crate) async fn admit(&self, size: usize) {
        self.room().await;
        self.count(size);
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::config::Config;

    fn gauge(short_from_bytes: u64, full_from_bytes: u64) -> MemoryGauge {
        let plan = MemoryPlan::on_machine(&Config::default(), None);
        MemoryGauge::new(&MemoryPlan { short_from_bytes, full_from_bytes, ..plan })
    }

    #[test]
    fn nothing_waits_while_the_process_is_small_enough() {
        let gauge = gauge(1 << 50, 1 << 50);
        gauge.count(usize::MAX);
        assert!(!gauge.is_short() && gauge.admits_connection(1 << 20));
        assert_eq!(gauge.admit(1).now_or_never(), Some(()));
    }

    #[tokio::test]
    async fn a_shortage_that_never_ends_lets_values_through_one_by_one() {
        let gauge = gauge(1 << 20, 1 << 50);
        assert!(gauge.is_short() && gauge.admits_connection(1 << 20));
        gauge.admit(1 << 20).await;
        gauge.admit(usize::MAX).await;
        assert_eq!(gauge.admit(1).now_or_never(), None);
    }

    #[test]
    fn values_that_arrive_together_in_a_shortage_all_count() {
        let gauge = gauge(1 << 20, 1 << 50);
        for _ in 0..1000 {
            gauge.count(32_000_000);
        }
        assert!(gauge.next_value_us.load(Ordering::Relaxed) >= 1_000_000_000);
    }

    #[test]
    fn a_shortage_outlasts_a_short_dip() {
        let gauge = gauge(1 << 50, 1 << 50);
        // So far ahead that the real clock does not reach the end of the shortage during the test.
        let short_at_us = 1 << 40;
        gauge.note_reading(short_at_us, 1 << 50);
        gauge.note_reading(short_at_us + FRESH_US, 0);
        assert!(gauge.is_short());
        assert!(!gauge.was_just_short(short_at_us + SHORTAGE_US));
    }

    #[test]
    fn a_node_that_is_full_takes_only_a_few_connections() {
        let gauge = gauge(1 << 20, 1 << 20);
        assert!(gauge.admits_connection(0) && !gauge.admits_connection(CONNECTIONS_MIN));
    }
}
