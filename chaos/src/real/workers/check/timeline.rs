//! The facts that a session has learned, in order, and the search for the first impossible one.

use std::fmt;

use starling_sim::check::{Guarantee, Violation};

use super::{evidence, seconds};

/// A fact, and when it was learned.
#[derive(Clone, Copy, Debug)]
pub(in crate::real::workers) struct Step<F> {
    pub(in crate::real::workers) fact: F,
    pub(in crate::real::workers) at_us: u64,
}

impl<F: fmt::Debug> fmt::Display for Step<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at {}: {:?}", seconds(self.at_us), self.fact)
    }
}

/// Passes the facts to `judge` in order, until it says what is wrong with one.
pub(super) fn first_violation<F: Copy + fmt::Debug>(
    guarantee: Guarantee,
    steps: &[Step<F>],
    mut judge: impl FnMut(F) -> Result<(), String>,
) -> Option<Violation> {
    steps.iter().enumerate().find_map(|(index, step)| {
        let what = judge(step.fact).err()?;
        let evidence = evidence(&steps[..=index]);
        Some(Violation { guarantee, at_us: step.at_us, what, evidence })
    })
}
