//! [`Shortage`]: takes shared memory back from slow clients when others need it.
//!
//! Invariants:
//!
//! - A transfer is slow if it has moved less than [`BYTES_MIN`] in its last [`PERIOD`].
//! - A slow transfer is given up only when somebody finds no room.

use std::pin::pin;
use std::time::Duration;

use starling_client::transport::{BudgetShare, LargeFrameBudget};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

const PERIOD: Duration = Duration::from_secs(2);
const BYTES_MIN: u64 = 512 << 10;
/// How often somebody who waits for room says so.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);

/// Of one pool of memory. Clones share it. Only slow transfers listen.
#[derive(Clone, Debug)]
pub(super) struct Shortage(watch::Sender<()>);

impl Shortage {
    pub(super) fn new() -> Self {
        Self(watch::Sender::new(()))
    }

    /// Somebody has found no room. Returns whether a transfer is given up for that.
    pub(super) fn report(&self) -> bool {
        self.0.send(()).is_ok()
    }

    /// Completes when a transfer has to be given up. `moved` counts its bytes.
    pub(super) async fn evicts(&self, moved: impl Fn() -> u64) {
        let mut is_slow = false;
        loop {
            let before = moved();
            if !is_slow {
                sleep(PERIOD).await;
            } else if timeout(PERIOD, self.0.subscribe().changed()).await.is_ok() {
                return;
            }
            is_slow = moved() - before < BYTES_MIN;
        }
    }
}

/// Memory that clients wait for. Clones share it.
#[derive(Clone, Debug)]
pub(super) struct Pool {
    budget: LargeFrameBudget,
    pub(super) shortage: Shortage,
}

impl Pool {
    pub(super) fn new(bytes: usize) -> Self {
        Self { budget: LargeFrameBudget::of_size(bytes), shortage: Shortage::new() }
    }

    pub(super) fn try_take(&self, size: usize) -> Option<BudgetShare> {
        self.budget.try_take(size)
    }

    /// Waits for room, which slow transfers have to give up.
    pub(super) async fn take(&self, size: usize) -> BudgetShare {
        let mut taking = pin!(self.budget.take(size));
        loop {
            if let Ok(share) = timeout(REPORT_INTERVAL, &mut taking).await {
                return share;
            }
            self.shortage.report();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test]
    async fn only_a_slow_transfer_makes_way_and_only_for_somebody() {
        let (pool, quiet, moved) = (Pool::new(100 << 20), Shortage::new(), Cell::new(0));
        let _share = pool.take(60 << 20).await;
        let fast = || moved.replace(moved.get() + BYTES_MIN);
        tokio::select! {
            biased;
            () = pool.shortage.evicts(fast) => panic!("it is fast"),
            () = quiet.evicts(|| 0) => panic!("nobody needs its room"),
            () = pool.shortage.evicts(|| 0) => {}
            _ = pool.take(60 << 20) => panic!("there is no room"),
        }
    }
}
