//! Tells whether this process's small reads wait for a disk, or come from the page cache.
//!
//! The answer only decides how many threads read: no result depends on it.

use std::sync::atomic::{AtomicU64, Ordering};

use super::os::uptime;

/// Longer reads take a while even from the page cache.
const SMALL_READ_BYTES: usize = 32 << 10;
/// Reads are slow if they take this many nanoseconds on average. Waking a thread takes a few thousand.
const SLOW_NS: u64 = 20_000;
/// A read counts with at most this many nanoseconds, so that one interrupted thread decides nothing.
const COUNTED_NS_MAX: u64 = 500_000;
/// The average covers about this many reads.
const READS_AVERAGED: u64 = 64;

static AVERAGE_NS: AtomicU64 = AtomicU64::new(0);

/// Whether the latest small reads have waited for a disk.
pub fn are_reads_slow() -> bool {
    AVERAGE_NS.load(Ordering::Relaxed) >= SLOW_NS
}

/// Runs a read of `bytes`, and notes how long it takes.
pub(super) fn timed<T>(bytes: usize, read: impl FnOnce() -> T) -> T {
    if bytes > SMALL_READ_BYTES {
        return read();
    }
    let began = uptime();
    let result = read();
    let ns = u64::try_from(uptime().saturating_sub(began).as_nanos()).unwrap_or(u64::MAX);
    // A concurrent read may be lost from the average, which does no harm.
    let others = AVERAGE_NS.load(Ordering::Relaxed) * (READS_AVERAGED - 1);
    AVERAGE_NS.store((others + ns.min(COUNTED_NS_MAX)) / READS_AVERAGED, Ordering::Relaxed);
    result
}
