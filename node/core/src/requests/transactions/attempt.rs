//! [`Attempt`]: one try of a client's transaction at this node. Each retry by the client is a new
//! attempt.

use std::sync::{Mutex, MutexGuard};

use starling_clock::HybridTime;
use starling_event::Holder;
use starling_storage::{Phase, TransactionWrite};

use super::calls::TransactionCall;
use super::locker::Locker;
use super::plan::{Part, Plan};
use crate::base::types::Instant;
use crate::requests::writes::ordered::Bounds;
use crate::runtime::kernel::Kernel;

/// An attempt's writes time out this many milliseconds before the attempt itself. The client then
/// gets a write's specific error, rather than a general timeout that leaves the outcome unknown.
const MARGIN_MS: u64 = 1;

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) plan: Plan,
    /// Whether this is a retry, and an earlier attempt may have taken effect.
    pub(super) is_retry: bool,
    /// The client requires the timestamp of the commit decision to be after `seen`, and no later
    /// than `until`.
    pub(super) seen: HybridTime,
    pub(super) until: HybridTime,
    /// When the attempt arrived at this node, by this node's estimate of the cluster's time.
    pub(super) arrived: HybridTime,
    /// Identifies the attempt in its locks. It includes when the transaction's first attempt began,
    /// because older transactions get locks first.
    pub(super) holder: Holder,
    pub(super) deadline: Instant,
    /// The state of this attempt's locks. It is in a mutex because both the attempt's task and the
    /// handlers of lock messages from other nodes use it.
    pub(super) locker: Mutex<Locker>,
}

impl Attempt {
    /// The state of the attempt's locks.
    pub(super) fn locker(&self) -> MutexGuard<'_, Locker> {
        self.locker.lock().expect("a panic ends the core")
    }

    /// The range of allowed timestamps and the timeout for a write that starts now.
    pub(super) fn bounds(&self, kernel: &Kernel) -> Bounds {
        let timeout_ms = self.deadline.since_ms(kernel.now.mono).saturating_sub(MARGIN_MS);
        // A read-only attempt cannot overwrite anything if it runs late, so the client's limit does
        // not apply.
        let until = if self.plan.only_reads { HybridTime::MAX } else { self.until };
        Bounds { seen: self.seen, until, timeout_ms }
    }

    /// Builds the call that runs one phase of the transaction in the log of `part`. `waits` says
    /// whether the call waits if a key is locked, or fails at once.
    pub(super) fn call(
        &self,
        part: &Part,
        phase: Phase,
        waits: bool,
        bounds: Bounds,
    ) -> TransactionCall {
        let mut write = TransactionWrite::new(part.log, self.plan.status, phase);
        write.holder = self.plan.is_format_6.then_some(self.holder);
        write.waits = waits;
        write.repeated = self.is_retry && part.writes();
        TransactionCall::Write(write, bounds)
    }
}
