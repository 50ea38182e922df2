//! [`TtlClock`]: the time by which values expire. It is the cluster time, less its jumps.
//!
//! A deadline is set by this clock and read by it, so it does no harm if the clock stays behind the
//! cluster time for good.
//!
//! Invariants:
//!
//! - It is never ahead of the cluster time.
//! - It does not follow a jump that a node sees while it runs. A time with all nodes off does count.
//! - It follows every member whose clock is further: to a node that was suspended or cut off, the time
//!   only seems to jump.

use starling_mutation::{self as mutation, Mutation};

/// The cluster time may gain this much on the monotonic clock at once without that being a jump, in
/// microseconds.
pub(crate) const STEP_US_MAX: u64 = 100_000;

/// See the module documentation. Times are in microseconds.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TtlClock {
    pub(crate) behind_us: u64,
    /// The monotonic clock and this one at the last look; `None` until this node has learned the time.
    looked: Option<(u64, u64)>,
}

impl TtlClock {
    /// Whether this node has learned the time since its start.
    pub(crate) fn is_set(&self) -> bool {
        self.looked.is_some()
    }

    /// Follows the cluster time. Until that `is_confirmed`, it may be behind by the node's downtime.
    /// `told_us` is the clock of another member.
    pub(crate) fn pass(
        &mut self,
        mono_us: u64,
        cluster_us: u64,
        is_confirmed: bool,
        told_us: Option<u64>,
    ) {
        let carried = self.looked.map(|(at_us, time_us)| time_us + mono_us.saturating_sub(at_us));
        let Some(time_us) = carried.max(told_us) else {
            self.looked =
                is_confirmed.then(|| (mono_us, cluster_us.saturating_sub(self.behind_us)));
            return;
        };
        let behind_us = cluster_us.saturating_sub(time_us);
        if behind_us <= STEP_US_MAX || mutation::is(Mutation::ExpireByJump) {
            self.behind_us = 0;
        } else if behind_us < self.behind_us || self.behind_us + STEP_US_MAX < behind_us {
            self.behind_us = behind_us;
        }
        self.looked = Some((mono_us, cluster_us - self.behind_us));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: u64 = 1_000_000;

    #[test]
    fn a_jump_does_not_count_but_drift_does() {
        let mut clock = TtlClock::default();
        clock.pass(0, 500 * S, true, None);
        clock.pass(S, 501 * S + 900, true, None);
        assert_eq!(clock.behind_us, 0);
        clock.pass(2 * S, 902 * S + 900, true, None);
        assert_eq!(clock.behind_us, 400 * S);
        // The cluster time runs slower once the wall clocks are right again.
        clock.pass(18 * S, 917 * S + 900, true, None);
        assert_eq!(clock.behind_us, 399 * S);
    }

    #[test]
    fn a_time_with_all_nodes_off_counts() {
        let mut clock = TtlClock { behind_us: 7 * S, looked: None };
        clock.pass(0, 500 * S, false, None);
        assert!(!clock.is_set());
        clock.pass(S, 900 * S, true, None);
        assert_eq!((clock.is_set(), clock.behind_us), (true, 7 * S));
    }

    #[test]
    fn the_others_know_whether_it_was_a_jump() {
        let mut missed_it = TtlClock::default();
        missed_it.pass(0, 900 * S, true, Some(500 * S));
        assert_eq!(missed_it.behind_us, 400 * S);

        let mut suspended = TtlClock::default();
        suspended.pass(0, 500 * S, true, None);
        suspended.pass(S, 900 * S, true, None);
        suspended.pass(S, 900 * S, true, Some(900 * S - 300));
        assert_eq!(suspended.behind_us, 0);
    }
}
