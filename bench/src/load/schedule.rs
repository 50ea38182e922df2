//! Says when the requests of an open loop are due.
//!
//! Tokio's timers fire about a millisecond late, and that delay would count as the servers' latency. A
//! thread that sleeps is late by only some tens of microseconds.

use std::time::{Duration, Instant};

use tokio::sync::mpsc;

use super::{now, to_f64};

/// Requests that are due and not yet taken. Later ones are yielded late, but keep their due times.
const BACKLOG_MAX: usize = 1024;

/// Yields the number of each of `count` requests when it is due, with the time at which it was due.
/// `rate` is in requests per second.
#[expect(clippy::disallowed_methods, reason = "no runtime is running on the thread that sleeps")]
pub(super) fn at_rate(rate: u32, count: u64) -> mpsc::Receiver<(u64, Instant)> {
    let (sender, receiver) = mpsc::channel(BACKLOG_MAX);
    std::thread::spawn(move || {
        let began = now();
        for number in 0..count {
            let due = began + Duration::from_secs_f64(to_f64(number) / f64::from(rate));
            std::thread::sleep(due.saturating_duration_since(now()));
            if sender.blocking_send((number, due)).is_err() {
                return;
            }
        }
    });
    receiver
}
