//! [`StallWatch`]: whether this node's disk has stopped answering, or is much slower than the disks
//! of its peers.
//!
//! The watch makes no requests of its own. It times those of the write lane, so it notices a stall
//! a second after anything needs the disk. Time is counted in ticks of this node, so a pause of the
//! whole process is no stall.

use std::collections::BTreeMap;

use crate::base::failover::{LATE_TICKS, SLOW_TICKS, STALL_TICKS, TICK_MS};

/// A request is late once it has waited for [`LATE_TICKS`] and this many round trips to peers. A round
/// trip includes the peer's disk, so no request is late merely because all nodes are busy.
const LATE_ROUND_TRIPS: u64 = 2;
/// A verdict holds for this many ticks after its cause. Without that delay, a slow disk would get its
/// duties back after every answer.
const RECOVERY_TICKS: u64 = 30;

/// How well a node's disk answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskPace {
    Prompt,
    /// Other replicas should do what any replica can do.
    Slow,
    /// Nobody should wait for the disk at all.
    Stalled,
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(crate) struct StallWatch {
    /// The tick at which each unanswered request was made, by its ticket.
    asked: BTreeMap<u64, u64>,
    ticks: u64,
    /// The ticks with a late request less those without, from 0 to [`SLOW_TICKS`].
    late_ticks: u64,
    slow_until_tick: u64,
    stalled_until_tick: u64,
}

impl StallWatch {
    pub(crate) fn note_request(&mut self, ticket: u64) {
        self.asked.insert(ticket, self.ticks);
    }

    pub(crate) fn note_answer(&mut self, ticket: u64) {
        self.asked.remove(&ticket);
    }

    pub(crate) fn tick(&mut self, round_trip_ms: u64) {
        self.ticks += 1;
        let waited_ticks = self.asked.values().min().map_or(0, |asked| self.ticks - asked);
        self.late_ticks = if LATE_TICKS + LATE_ROUND_TRIPS * round_trip_ms / TICK_MS <= waited_ticks
        {
            SLOW_TICKS.min(self.late_ticks + 1)
        } else {
            self.late_ticks.saturating_sub(1)
        };
        if self.late_ticks == SLOW_TICKS {
            self.slow_until_tick = self.ticks + RECOVERY_TICKS;
        }
        if STALL_TICKS <= waited_ticks {
            self.stalled_until_tick = self.ticks + RECOVERY_TICKS;
        }
    }

    pub(crate) fn pace(&self) -> DiskPace {
        if self.ticks < self.stalled_until_tick {
            DiskPace::Stalled
        } else if self.ticks < self.slow_until_tick {
            DiskPace::Slow
        } else {
            DiskPace::Prompt
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets ticks pass until the verdict is `pace`, and returns how many, or at most 100.
    fn ticks_until(watch: &mut StallWatch, pace: DiskPace) -> usize {
        let is_reached = |_: &usize| {
            watch.tick(0);
            watch.pace() == pace
        };
        (1..100).find(is_reached).unwrap_or(100)
    }

    #[test]
    fn one_unanswered_request_is_a_stall_even_if_later_ones_are_answered() {
        let watch = &mut StallWatch::default();
        assert_eq!(ticks_until(watch, DiskPace::Slow), 100);
        watch.note_request(7);
        watch.note_request(8);
        watch.note_answer(8);
        assert_eq!(ticks_until(watch, DiskPace::Slow), 6);
        assert_eq!(ticks_until(watch, DiskPace::Stalled), 4);
        assert_eq!(ticks_until(watch, DiskPace::Prompt), 100);
        watch.note_answer(7);
        assert_eq!(ticks_until(watch, DiskPace::Prompt), 30);
    }

    #[test]
    fn a_disk_is_slow_only_if_the_peers_are_much_quicker() {
        let pace_beside = |round_trip_ms| {
            let mut watch = StallWatch::default();
            for ticket in 3..30 {
                watch.note_request(ticket);
                watch.note_answer(ticket - 3);
                watch.tick(round_trip_ms);
            }
            watch.pace()
        };
        assert_eq!((pace_beside(40), pace_beside(300)), (DiskPace::Slow, DiskPace::Prompt));
    }
}
