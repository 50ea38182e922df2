//! [`Undelivered`]: lets a log go on although no replica has one of its pending events any more.
//!
//! The change log of the only holder may drop an event while no cut can be made. Usually the other
//! replicas then cut without it. If one of them has a new disk, they are too few, and it gets its vote
//! only after further cuts.
//!
//! Invariant: events are given up only once this node has compared its data with all others, after it
//! first missed them. What it still lacks then has been replaced by newer versions everywhere.

use starling_clock::Stamp;

/// Failed fetches in a row after which the node compares its data. The first may be a race with a cut.
const FAILURES_TO_COMPARE: u32 = 2;

/// What the node does about a failed fetch.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Remedy {
    /// It compares its data with all others again.
    Compare,
    /// It votes without these events.
    Forgo(Vec<Stamp>),
}

/// The events that the last attempts could not fetch.
#[derive(Debug, Default)]
pub(super) struct Undelivered {
    stamps: Vec<Stamp>,
    failures: u32,
}

impl Undelivered {
    /// The holder of these events has none of them. `has_compared`: with all others, since the last gap.
    pub(super) fn note(&mut self, stamps: &[Stamp], has_compared: bool) -> Option<Remedy> {
        if self.stamps.first() != stamps.first() {
            *self = Self { stamps: stamps.to_vec(), failures: 0 };
        }
        self.failures = self.failures.saturating_add(1);
        if self.failures == FAILURES_TO_COMPARE {
            return Some(Remedy::Compare);
        }
        let is_final = FAILURES_TO_COMPARE < self.failures && has_compared;
        is_final.then(|| Remedy::Forgo(std::mem::take(self).stamps))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local::replica::testing::stamp;

    #[test]
    fn only_events_from_before_the_comparison_are_given_up_and_only_after_it() {
        let (mut undelivered, more) = (Undelivered::default(), [stamp(2), stamp(3)]);
        assert_eq!(undelivered.note(&[stamp(1)], true), None);
        assert_eq!(undelivered.note(&[stamp(2)], true), None);
        assert_eq!(undelivered.note(&[stamp(2)], true), Some(Remedy::Compare));
        assert_eq!(undelivered.note(&more, false), None);
        assert_eq!(undelivered.note(&more, true), Some(Remedy::Forgo(vec![stamp(2)])));
        assert_eq!(undelivered.note(&more[1..], true), None);
    }
}
