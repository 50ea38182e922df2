//! The conditional writes that wait for a cut of their log at this node.
//!
//! Invariants:
//!
//! - They are in stamp order, and get into cuts in that order.
//! - A write stays here until a decided cut has judged it, or its flight has moved on.

use starling_clock::Stamp;
use starling_event::cut::CUT_EVENTS_MAX;
use starling_storage::{ConditionalWrite, LogId};

use super::attempt::Attempt;
use super::{Cuts, closing};
use crate::kernel::Kernel;
use crate::limits::{APPEND_EVENTS_MAX, CONDITIONAL_BYTES_MAX};
use crate::replica::predecessor;
use crate::work::Work;
use crate::writes::conditional::Settled;

/// Most events of conditional writes in a cut.
const EVENTS_MAX: usize = 1536;

const _: () = assert!(APPEND_EVENTS_MAX <= EVENTS_MAX && 2 * EVENTS_MAX < CUT_EVENTS_MAX);

impl Cuts {
    /// The next cuts of its log decide about this write.
    pub(crate) fn queue(&mut self, kernel: &Kernel, flight: u64, write: ConditionalWrite) {
        self.conditional.entry(write.log()).or_default().push((flight, write));
        self.note_awaited(kernel.now.mono);
        self.note_news(kernel);
        let wait_ms = (kernel.lag.ms() + 1).max(kernel.limits.cut_awaited_ms);
        self.survey_at = self.survey_at.min(kernel.now.mono.plus_ms(wait_ms));
    }

    /// Gives back the conditional writes that were tried in vain: another node may decide on them.
    pub(super) fn give_up(&mut self, kernel: &mut Kernel, log: LogId) {
        let Some(queue) = self.conditional.get_mut(&log) else { return };
        let now = kernel.now.mono;
        for (flight, write) in queue.extract_if(.., |(_, write)| write.events[0].repeated) {
            if let Some(Work::Conditional(work)) = kernel.flights.tell(flight) {
                work.handle_failed(now, write.first());
            }
        }
    }

    /// The conditional writes that the next cut, after `up_to`, may have, and where it must end so
    /// as not to pass those that do not fit.
    pub(super) fn closed_writes(
        &mut self,
        kernel: &mut Kernel,
        log: LogId,
        up_to: Stamp,
    ) -> (Vec<ConditionalWrite>, Stamp) {
        let closed = closing(kernel);
        let Some(queue) = self.conditional.get_mut(&log) else { return (Vec::new(), Stamp::MAX) };
        queue.retain(|(flight, write)| {
            let is_open = matches!(kernel.flights.get(*flight), Some(Work::Conditional(_)));
            let is_passed = write.first() <= up_to;
            if is_open
                && is_passed
                && let Some(Work::Conditional(work)) = kernel.flights.tell(*flight)
            {
                work.restart(write.first());
            }
            is_open && !is_passed
        });
        let (mut writes, mut up_to_max) = (Vec::new(), Stamp::MAX);
        let (mut events, mut bytes) = (0, 0);
        for (_, write) in queue.iter_mut().take_while(|(_, write)| write.last() <= closed) {
            (events, bytes) = (events + write.events.len(), bytes + write.size());
            if !writes.is_empty() && (EVENTS_MAX < events || CONDITIONAL_BYTES_MAX < bytes) {
                up_to_max = predecessor(write.first());
                break;
            }
            writes.push(write.clone());
            write.events.iter_mut().for_each(|event| event.repeated = true);
        }
        if queue.is_empty() {
            self.conditional.remove(&log);
        }
        (writes, up_to_max)
    }
}

/// Tells the writes that an attempt has judged what became of them.
pub(super) fn settle(
    kernel: &mut Kernel,
    queue: &mut Vec<(u64, ConditionalWrite)>,
    attempt: &Attempt,
) {
    for &(stamp, outcome) in attempt.outcomes() {
        let Some(place) = queue.iter().position(|(_, it)| it.first() == stamp) else { continue };
        let (flight, write) = queue.remove(place);
        if let Some(Work::Conditional(work)) = kernel.flights.tell(flight) {
            work.settle(stamp, Settled::of(outcome, stamp, attempt.offset_of(&write)));
        }
    }
}
