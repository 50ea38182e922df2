//! [`StallWatch`]: whether this node's disk has stopped answering.
//!
//! The watch makes no requests of its own. It times those of the write lane, so it notices a stall
//! a second after anything needs the disk. Time is counted in ticks of this node, so a pause of the
//! whole process is no stall.

use std::collections::BTreeMap;

/// The disk is stalled if a request has waited for this many ticks.
const STALL_TICKS: u64 = 10;
/// A stall is over once no request has waited that long for this many ticks. Without that delay, a
/// slow disk would get its duties back after every answer.
const RECOVERY_TICKS: u64 = 30;

/// See the module documentation.
#[derive(Debug, Default)]
pub(crate) struct StallWatch {
    /// The tick at which each unanswered request was made, by its ticket.
    asked: BTreeMap<u64, u64>,
    ticks: u64,
    stalled_until_tick: u64,
}

impl StallWatch {
    pub(crate) fn note_request(&mut self, ticket: u64) {
        self.asked.insert(ticket, self.ticks);
    }

    pub(crate) fn note_answer(&mut self, ticket: u64) {
        self.asked.remove(&ticket);
    }

    pub(crate) fn tick(&mut self) {
        self.ticks += 1;
        if self.asked.values().any(|asked| asked + STALL_TICKS <= self.ticks) {
            self.stalled_until_tick = self.ticks + RECOVERY_TICKS;
        }
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.ticks < self.stalled_until_tick
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets ticks pass until the verdict is `is_stalled`, and returns how many, or at most 100.
    fn ticks_until(watch: &mut StallWatch, is_stalled: bool) -> usize {
        let is_reached = |_: &usize| {
            watch.tick();
            watch.is_stalled() == is_stalled
        };
        (1..100).find(is_reached).unwrap_or(100)
    }

    #[test]
    fn one_unanswered_request_is_a_stall_even_if_later_ones_are_answered() {
        let watch = &mut StallWatch::default();
        assert_eq!(ticks_until(watch, true), 100);
        watch.note_request(7);
        watch.note_request(8);
        watch.note_answer(8);
        assert_eq!(ticks_until(watch, true), 10);
        assert_eq!(ticks_until(watch, false), 100);
        watch.note_answer(7);
        assert_eq!(ticks_until(watch, false), 30);
    }
}
