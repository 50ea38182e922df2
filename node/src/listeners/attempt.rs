//! [`Attempt`]: a client's attempt that this node carries out with requests of its own.
//!
//! The node serves HTTP and indexes through the client library (`local.rs`), which retries by
//! itself. Those retries must not outlive the client's attempt, so the library looks the attempt up
//! in the current task. `docs/internals/retries.md` has the rules.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use starling_client::transport::{Caller, Served};
use starling_clock::HybridTime;

use crate::handle::Handle;

/// Work that has not run for this long may have been frozen with its whole process.
const STALL_MS: u64 = 100;
/// How long such work then yields, so that its connection can notice a client that has left.
const YIELD: Duration = Duration::from_millis(1);

tokio::task_local! {
    static ATTEMPT: Attempt;
}

/// See the module documentation. Clones describe the same attempt.
#[derive(Clone, Debug)]
pub(crate) struct Attempt {
    handle: Handle,
    caller: Caller,
    /// The greatest limit of the client's open attempts, as a packed hybrid time.
    after: u64,
    has_left: Arc<AtomicBool>,
}

/// Lives as long as the client of an [`Attempt`] waits for its answer.
#[derive(Debug)]
pub(crate) struct Waiting(Arc<AtomicBool>);

impl Drop for Waiting {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Attempt {
    pub(crate) fn new(handle: Handle, caller: Caller, after: u64) -> (Self, Waiting) {
        let has_left = Arc::new(AtomicBool::new(false));
        let waiting = Waiting(Arc::clone(&has_left));
        (Self { handle, caller, after, has_left }, waiting)
    }

    /// The attempt that the current task carries out.
    pub(crate) fn current() -> Option<Self> {
        ATTEMPT.try_with(Self::clone).ok()
    }

    /// The same, as the client library needs it.
    pub(super) fn served() -> Option<Served> {
        let served = |attempt: &Self| Served {
            caller: attempt.caller,
            after: attempt.after,
            has_left: attempt.has_left.load(Ordering::Relaxed),
        };
        ATTEMPT.try_with(served).ok()
    }

    /// Whether the attempt has a limit that is less than `margin_ms` away, or has passed.
    pub(crate) fn ends_within(&self, margin_ms: u64) -> bool {
        let until = HybridTime::from_packed(self.caller.until).filter(|_| self.caller.until != 0);
        let times = until.zip(self.handle.time_ms());
        times.is_some_and(|(until, now_ms)| until.physical_ms() <= now_ms + margin_ms)
    }

    /// Runs `work`, whose requests then respect this attempt.
    pub(crate) async fn carry_out<F: Future>(self, work: F) -> F::Output {
        let handle = self.handle.clone();
        let mut work = pin!(ATTEMPT.scope(self, work));
        loop {
            let mut polled_at = handle.mono();
            let until_stall = poll_fn(|context| {
                let now = handle.mono();
                if STALL_MS < now.since_ms(std::mem::replace(&mut polled_at, now)) {
                    return Poll::Ready(None);
                }
                work.as_mut().poll(context).map(Some)
            });
            if let Some(output) = until_stall.await {
                return output;
            }
            // After a freeze, timers fire before sockets are read. The work would begin a new
            // attempt for a client that has long given up.
            tokio::time::sleep(YIELD).await;
        }
    }
}
