//! [`Attempt`]: one sending of a client's transaction to this node.

use starling_clock::HybridTime;
use starling_event::Holder;
use starling_storage::{Phase, TransactionWrite};

use super::plan::{Part, Plan};
use super::turn::Call;
use crate::base::types::Instant;
use crate::requests::writes::ordered::Bounds;
use crate::runtime::kernel::Kernel;

/// The writes of an attempt time out this long before the attempt does, in milliseconds. Their errors
/// say more than a timeout of the attempt, which has to leave the outcome open.
const MARGIN_MS: u64 = 1;

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) plan: Plan,
    /// An earlier attempt may have taken effect.
    pub(super) is_repetition: bool,
    /// The times between which the client allows the transaction to be decided.
    pub(super) seen: HybridTime,
    pub(super) until: HybridTime,
    /// When it arrived, in cluster time.
    pub(super) arrived: HybridTime,
    /// Names it in its locks. It has the age of the transaction's first attempt.
    pub(super) holder: Holder,
    pub(super) deadline: Instant,
}

impl Attempt {
    /// The bounds of a write that begins now.
    pub(super) fn bounds(&self, kernel: &Kernel) -> Bounds {
        let timeout_ms = self.deadline.since_ms(kernel.now.mono).saturating_sub(MARGIN_MS);
        // A late attempt that only reads can undo nothing.
        let until = if self.plan.only_reads { HybridTime::MAX } else { self.until };
        Bounds { seen: self.seen, until, timeout_ms }
    }

    /// The call that carries out a phase in the log of a part. `waits` says whether it waits for locks.
    pub(super) fn call(&self, part: &Part, phase: Phase, waits: bool, bounds: Bounds) -> Call {
        let mut write = TransactionWrite::new(part.log, self.plan.status, phase);
        write.holder = self.plan.is_format_6.then_some(self.holder);
        write.waits = waits;
        write.repeated = self.is_repetition && part.writes();
        Call::Write(write, bounds)
    }
}
