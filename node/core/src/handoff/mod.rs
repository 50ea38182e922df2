//! `Handoff`: the peers whose hints are being delivered, and those whose hints are due.
//!
//! Invariants:
//!
//! - While the node serves, no hints wait for a reachable peer.

pub mod replay;

use starling_clock::NodeId;
use starling_storage::Provenance;

use crate::flights::Purpose;
use crate::handoff::replay::{Deliveries, Replay, ReplayOutput};
use crate::instant::Instant;
use crate::kernel::{Asker, Kernel, Phase};
use crate::limits::HINT_BATCH_BYTES_MAX;
use crate::storage::StorageRequest;
use crate::work::Work;

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Handoff {
    deliveries: Deliveries,
}

impl Handoff {
    /// All members are due: an earlier run may have left hints for any of them.
    pub(super) fn new(members: impl Iterator<Item = NodeId>) -> Self {
        Self { deliveries: Deliveries::new(members) }
    }

    /// Storage is asked to store a hint for `target`.
    pub(super) fn note_hint(&mut self, target: NodeId) {
        self.deliveries.note_hint(target);
    }

    /// Starts to deliver hints to all reachable peers that may have some. Returns whether there are
    /// any.
    pub(super) fn start(&mut self, kernel: &mut Kernel) -> bool {
        let mut started = false;
        while let Some(target) = self.next(kernel) {
            self.deliveries.begin(target);
            let (timeout_ms, retry_ms) =
                (kernel.limits.hint_batch_timeout_ms, kernel.limits.retry_ms);
            kernel.launch(Work::Replay(Replay::new(target, timeout_ms, retry_ms)));
            started = true;
        }
        started
    }

    /// A reachable peer for which storage may hold hints that nobody delivers.
    pub(super) fn next(&self, kernel: &Kernel) -> Option<NodeId> {
        if kernel.phase != Phase::Serving {
            return None;
        }
        self.deliveries.due().find(|&target| kernel.membership.is_reachable(target))
    }

    pub(super) fn drive(
        &mut self,
        asker: &mut Asker<'_>,
        replay: &mut Replay,
    ) -> (bool, Option<Instant>) {
        let target = replay.target();
        while let Some(output) = replay.poll_output() {
            match output {
                ReplayOutput::Read { after } => {
                    let bytes_max = HINT_BATCH_BYTES_MAX;
                    let request = StorageRequest::Hints { target, after, bytes_max };
                    asker.ask_storage(Purpose::Local, request);
                }
                ReplayOutput::Send { batch, events } => {
                    asker.questions.forget_writes();
                    asker.ask_copy(target, batch, events, Provenance::Hint);
                }
                ReplayOutput::Delivered { up_to, events } => {
                    asker.kernel.counters.hints_delivered += events;
                    asker.kernel.store(StorageRequest::HintsDelivered { target, up_to });
                }
            }
        }
        if replay.is_over() {
            self.deliveries.end(replay);
        }
        (replay.is_over(), replay.poll_timeout())
    }
}
