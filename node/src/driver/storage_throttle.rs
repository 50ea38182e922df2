//! [`Throttle`]: limits the disk traffic of merges and other background jobs.
//!
//! Invariant: the limit does not apply while storage slows writers down. Otherwise a low limit would
//! let tables pile up, or the disk fill.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use starling_core::types::Instant;
use starling_storage::Work;

/// The kinds of work that count against the limit.
const LIMITED: [Work; 3] = [Work::Merge, Work::Archive, Work::RequestIds];
/// The longest pause, after which a thread asks again.
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// Up to this many unused microseconds carry over, so that short stalls do not lower the mean rate.
const CATCH_UP_US: u64 = 100_000;
/// One step that reads far more than usual holds up later work for at most this many microseconds.
const DEBT_US_MAX: u64 = 20_000_000;

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Throttle {
    /// 0: no limit.
    bytes_per_second: u64,
    is_behind: AtomicBool,
    account: Mutex<Account>,
}

#[derive(Debug, Default)]
struct Account {
    /// The bytes that have been charged so far.
    charged: u64,
    /// When those bytes are paid for.
    paid_at: Instant,
}

impl Throttle {
    pub(super) fn new(bytes_per_second: u64) -> Self {
        let account = Account { charged: limited_bytes(), ..Account::default() };
        Self { bytes_per_second, is_behind: AtomicBool::new(false), account: Mutex::new(account) }
    }

    /// Records whether storage is so far behind that it slows writers down.
    pub(super) fn set_behind(&self, is_behind: bool) {
        self.is_behind.store(is_behind, Ordering::Relaxed);
    }

    /// How long limited work must pause now; `None` if it may take its next step.
    pub(super) fn pause(&self, now: Instant) -> Option<Duration> {
        (self.bytes_per_second > 0).then(|| self.pause_after(limited_bytes(), now))?
    }

    /// As [`Self::pause`], when limited work has read and written `total` bytes so far.
    fn pause_after(&self, total: u64, now: Instant) -> Option<Duration> {
        let mut account = self.account.lock().expect("nobody panics with this lock");
        let bytes = total.saturating_sub(account.charged);
        account.charged += bytes;
        if self.is_behind.load(Ordering::Relaxed) {
            account.paid_at = now;
            return None;
        }
        let cost_us = bytes.saturating_mul(1_000_000) / self.bytes_per_second;
        let paid_at_us = account.paid_at.0.max(now.0.saturating_sub(CATCH_UP_US)) + cost_us;
        account.paid_at.0 = paid_at_us.min(now.0 + DEBT_US_MAX);
        let owed = Duration::from_micros(account.paid_at.0.saturating_sub(now.0));
        (!owed.is_zero()).then(|| owed.min(PAUSE_MAX))
    }
}

fn limited_bytes() -> u64 {
    LIMITED.iter().map(|work| work.traffic()).map(|it| it.read + it.written).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// The MiB that work in steps of 1 MiB and 1 ms gets done in ten seconds.
    fn done_in_ten_seconds(throttle: &Throttle) -> u64 {
        let start = throttle.account.lock().unwrap().charged;
        let (mut now, mut steps) = (Instant(0), 0);
        while now < Instant(0).plus_ms(10_000) {
            let pause = throttle.pause_after(start + steps * MIB, now);
            steps += u64::from(pause.is_none());
            now.0 += pause.map_or(1000, |pause| u64::try_from(pause.as_micros()).unwrap());
        }
        steps
    }

    #[test]
    fn one_large_step_does_not_stop_the_work_for_minutes() {
        let throttle = Throttle::new(MIB);
        let total = throttle.account.lock().unwrap().charged + 500 * MIB;
        assert!(throttle.pause_after(total, Instant(0)).is_some());
        assert_eq!(throttle.pause_after(total, Instant(DEBT_US_MAX)), None);
    }

    #[test]
    fn work_keeps_to_the_rate_unless_storage_is_behind() {
        assert!((79..=81).contains(&done_in_ten_seconds(&Throttle::new(8 * MIB))));
        let throttle = Throttle::new(8 * MIB);
        throttle.set_behind(true);
        assert_eq!(done_in_ten_seconds(&throttle), 10_000);
    }
}
