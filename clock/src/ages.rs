//! [`AgeClock`]: the time by which old data expires. It does not trust jumps.
//!
//! Invariants:
//!
//! - It never goes back, and follows the wall clocks only as far as this node, or others, measured
//!   the time to pass.
//! - Anything more that the wall clocks gain, by a jump or while the whole cluster was off, counts
//!   only after it has stood for a week. A jump that is undone before never counts. So wrong clocks
//!   drop nothing, and old data expires eventually.
//! - Jumps within a day are merged, so at most [`JUMPS_MAX`] are pending. The last one of a day
//!   stands for at least six days.

use starling_mutation::{self as mutation, Mutation};

const DAY_MS: u64 = 24 * 3600 * 1000;
/// How long a jump must stand before it counts, in milliseconds.
const STANDS_MS: u64 = 7 * DAY_MS;
/// Maximum number of pending jumps: one per day, including today.
const JUMPS_MAX: usize = 8;
/// Difference between wall clocks and monotonic clock that is not a jump yet, in milliseconds.
const DRIFT_MS_MAX: u64 = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Jump {
    size_ms: u64,
    stood_ms: u64,
}

/// See the module documentation. Times are milliseconds since the Unix epoch; 0 means unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AgeClock {
    now_ms: u64,
    /// Oldest first.
    jumps: Vec<Jump>,
}

impl AgeClock {
    /// The current time for expiry; 0: nothing may expire yet.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Advances the clock by `passed_ms`, as measured by the monotonic clock. `walls_ms` is the
    /// cluster's wall clock time, and `others_ms` the age clock of other nodes, which ran while
    /// this node was down.
    pub fn pass(&mut self, passed_ms: u64, walls_ms: Option<u64>, others_ms: Option<u64>) {
        if self.now_ms == 0 {
            self.now_ms = others_ms.or(walls_ms).unwrap_or(0);
            return;
        }
        for jump in &mut self.jumps {
            jump.stood_ms = jump.stood_ms.saturating_add(passed_ms);
        }
        let before_ms = self.now_ms;
        self.now_ms = self.now_ms.saturating_add(passed_ms);
        while let Some(jump) = self
            .jumps
            .first()
            .filter(|jump| STANDS_MS <= jump.stood_ms || mutation::is(Mutation::AgeByJump))
        {
            self.advance(jump.size_ms);
        }
        if let Some(ahead_ms) = others_ms.and_then(|others| others.checked_sub(self.now_ms)) {
            self.advance(ahead_ms);
        }
        if let Some(walls_ms) = walls_ms {
            self.compare(walls_ms, before_ms);
        }
        assert!(self.jumps.len() <= JUMPS_MAX);
    }

    /// The state to persist: the time, then the size of each jump and how long it has stood, 8
    /// bytes each, little-endian.
    pub fn to_bytes(&self) -> Vec<u8> {
        let jumps = self.jumps.iter().flat_map(|jump| [jump.size_ms, jump.stood_ms]);
        std::iter::once(self.now_ms).chain(jumps).flat_map(u64::to_le_bytes).collect()
    }

    /// The reverse of [`Self::to_bytes`]; `None` if the bytes are malformed.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (numbers, rest) = bytes.as_chunks::<8>();
        let numbers: Vec<u64> = numbers.iter().copied().map(u64::from_le_bytes).collect();
        let (&now_ms, jumps) = numbers.split_first()?;
        let (jumps, odd) = jumps.as_chunks::<2>();
        let jumps: Vec<Jump> =
            jumps.iter().map(|&[size_ms, stood_ms]| Jump { size_ms, stood_ms }).collect();
        // Each jump must be from another day.
        let is_sound = jumps.iter().all(|jump| jump.size_ms > 0 && jump.stood_ms < STANDS_MS)
            && jumps.is_sorted_by(|before, after| after.stood_ms + DAY_MS <= before.stood_ms);
        (rest.is_empty() && odd.is_empty() && is_sound).then_some(Self { now_ms, jumps })
    }

    /// Advances by part of the pending jumps, or further.
    fn advance(&mut self, by_ms: u64) {
        self.now_ms = self.now_ms.saturating_add(by_ms);
        let mut rest_ms = by_ms;
        for jump in &mut self.jumps {
            let taken_ms = jump.size_ms.min(rest_ms);
            jump.size_ms -= taken_ms;
            rest_ms -= taken_ms;
        }
        self.jumps.retain(|jump| jump.size_ms > 0);
    }

    /// Records a jump of the wall clocks, or the end of one.
    fn compare(&mut self, walls_ms: u64, before_ms: u64) {
        let jumped_ms =
            self.jumps.iter().fold(0, |sum: u64, jump| sum.saturating_add(jump.size_ms));
        let known_ms = self.now_ms.saturating_add(jumped_ms);
        let Some(ahead_ms) = walls_ms.checked_sub(known_ms) else {
            let mut undone_ms = known_ms - walls_ms;
            while let Some(last) = self.jumps.last_mut().filter(|_| undone_ms > 0) {
                let taken_ms = last.size_ms.min(undone_ms);
                last.size_ms -= taken_ms;
                undone_ms -= taken_ms;
                if last.size_ms == 0 {
                    self.jumps.pop();
                }
            }
            // The clock stands still until the wall clocks have caught up.
            self.now_ms = before_ms.max(self.now_ms - undone_ms);
            return;
        };
        if ahead_ms <= DRIFT_MS_MAX {
            return;
        }
        match self.jumps.last_mut().filter(|jump| jump.stood_ms < DAY_MS) {
            Some(last) => last.size_ms += ahead_ms,
            None => self.jumps.push(Jump { size_ms: ahead_ms, stood_ms: 0 }),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const HOUR_MS: u64 = 3600 * 1000;
    const START_MS: u64 = 1_700_000_000_000;

    fn started() -> AgeClock {
        let mut clock = AgeClock::default();
        clock.pass(0, Some(START_MS), None);
        clock
    }

    /// Lets time pass hour by hour while the wall clocks are ahead by `ahead_ms`.
    fn pass(clock: &mut AgeClock, true_ms: &mut u64, hours: u64, ahead_ms: i64) {
        for _ in 0..hours {
            *true_ms += HOUR_MS;
            clock.pass(HOUR_MS, Some(true_ms.saturating_add_signed(ahead_ms)), None);
        }
    }

    #[test]
    fn a_jump_that_is_undone_never_counts() {
        let (mut clock, mut true_ms) = (started(), START_MS);
        for ahead_days in [8, -8, 300] {
            pass(&mut clock, &mut true_ms, 100, ahead_days * DAY_MS.cast_signed());
            assert!(clock.now_ms() <= true_ms);
            pass(&mut clock, &mut true_ms, 400, 0);
        }
        assert!(clock.jumps.len() <= 1);
        pass(&mut clock, &mut true_ms, 200, 0);
        assert_eq!((clock.now_ms(), clock.jumps.len()), (true_ms, 0));
    }

    #[test]
    fn a_month_off_counts_after_a_week() {
        let (mut clock, mut true_ms) = (started(), START_MS);
        let kept = AgeClock::from_bytes(&clock.to_bytes());
        assert_eq!(kept.as_ref(), Some(&clock));
        true_ms += 30 * DAY_MS;
        pass(&mut clock, &mut true_ms, 7 * 24, 0);
        assert_eq!(clock.now_ms(), true_ms - 30 * DAY_MS);
        // Also after a restart.
        let mut clock = AgeClock::from_bytes(&clock.to_bytes()).unwrap();
        pass(&mut clock, &mut true_ms, 1, 0);
        assert_eq!(clock.now_ms(), true_ms);
    }

    #[test]
    fn others_that_ran_meanwhile_are_believed() {
        let mut clock = started();
        let now_ms = START_MS + 30 * DAY_MS;
        clock.pass(10, Some(now_ms), None);
        assert_eq!(clock.now_ms(), START_MS + 10);
        clock.pass(10, Some(now_ms + 10), Some(now_ms + 10));
        assert_eq!((clock.now_ms(), clock.jumps.len()), (now_ms + 10, 0));
    }

    proptest! {
        /// Whatever the wall clocks show, within six days the clock advances no further than time
        /// does.
        #[test]
        fn wrong_clocks_gain_nothing(
            steps in prop::collection::vec((1..HOUR_MS, any::<u32>()), 1..140),
        ) {
            let (mut clock, mut passed_ms) = (started(), 0);
            for (step_ms, wall) in steps {
                passed_ms += step_ms;
                let before_ms = clock.now_ms();
                clock.pass(step_ms, Some(u64::from(wall) * 1000), None);
                prop_assert!(before_ms <= clock.now_ms());
                prop_assert!(clock.now_ms() <= START_MS + passed_ms);
                prop_assert_eq!(AgeClock::from_bytes(&clock.to_bytes()), Some(clock.clone()));
            }
        }

        #[test]
        fn bytes_from_anywhere_are_taken_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            if let Some(mut clock) = AgeClock::from_bytes(&bytes) {
                prop_assert_eq!(clock.to_bytes(), bytes);
                clock.pass(u64::MAX, Some(u64::MAX), Some(u64::MAX));
                clock.pass(1, Some(0), None);
            }
        }
    }
}
